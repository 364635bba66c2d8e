//! Flattens long operator chains, as in machine-generated SQL, before DataFusion plans them.
//!
//! The parser makes `a + b + c ...` a tree with a level for each term. DataFusion derives the type and the name of each
//! level from all levels below it, which takes quadratic time or more, and recurses without checking its stack.
//!
//! | chain | becomes |
//! |---|---|
//! | `OR` | a balanced tree |
//! | `UNION` | one operator |
//! | `AND` | a balanced tree of a few groups. The optimizer would rebuild a chain from all terms that it can see. |
//! | arithmetic, concatenation | one `operator_chain` call. Reassociating would change rounding and coercion. |
//!
//! Terms keep their order, and columns their names.

mod function;
#[cfg(test)]
mod tests;
mod unions;

use datafusion::error::Result;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Query, UnaryOperator};

use self::function::{NAME, symbol_of};
pub(crate) use self::function::{chain_function, check_steps, is_chain, with_lazy_terms};
use self::unions::balance_union;
pub(crate) use self::unions::merge_unions;
use super::syntax_tree::{Rewriter, contains, function_call, string_literal, take_expr, visit};
use crate::recursion;

/// Chains of up to this many terms stay as they are.
const SHORT_TERMS_MAX: usize = 100;

/// The number of groups of a long `AND`, and the number of its equalities that stay outside of them.
const GROUPS: usize = 32;

/// Flattens all long chains. Returns false if there are none.
///
/// # Errors
/// The statement is still too deep after flattening.
pub(crate) fn flatten(statement: &mut Statement) -> Result<bool> {
    let mut flattener = Flattener::default();
    visit(statement, &mut flattener)?;
    Ok(flattener.has_changed)
}

#[derive(Default)]
struct Flattener {
    has_changed: bool,
    /// For each ancestor of the current expression, the `AND` or `OR` chain that it belongs to.
    parents: Vec<Option<BinaryOperator>>,
}

impl Rewriter for Flattener {
    fn enter_query(&mut self, query: &mut Query) -> Result<()> {
        self.has_changed |= balance_union(&mut query.body);
        recursion::check_set_operations(&query.body)
    }

    fn enter_expr(&mut self, expr: &mut Expr) -> Result<()> {
        let parent = self.parents.last().cloned().flatten();
        let connective = match expr {
            Expr::Nested(_) => parent,
            Expr::Function(call) if parent.is_some() && call.name.to_string() == NAME => parent,
            Expr::BinaryOp { op: op @ (BinaryOperator::And | BinaryOperator::Or), .. } => {
                let op = op.clone();
                if parent.as_ref() != Some(&op) {
                    self.has_changed |= balance_condition(expr, &op);
                }
                Some(op)
            }
            // The optimizer would rewrite this to an `AND` chain.
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => {
                if is_long(expr, &BinaryOperator::Or) && !contains(expr, is_subquery) {
                    **expr = opaque_group(take_expr(expr));
                }
                None
            }
            _ => {
                self.has_changed |= flatten_arithmetic(expr);
                None
            }
        };
        self.parents.push(connective);
        recursion::check_nesting(self.parents.len())
    }

    fn leave_expr(&mut self, _: &mut Expr) -> Result<()> {
        self.parents.pop();
        Ok(())
    }
}

fn flatten_arithmetic(expr: &mut Expr) -> bool {
    let left_spine = std::iter::successors(Some(&*expr), |expr| match expr {
        Expr::BinaryOp { left, op, .. } if symbol_of(op).is_some() => Some(&**left),
        Expr::Nested(inner) => Some(&**inner),
        _ => None,
    });
    if left_spine.take(SHORT_TERMS_MAX + 1).count() <= SHORT_TERMS_MAX {
        return false;
    }
    // Both lists are filled from the last term to the first.
    let (mut symbols, mut args) = (Vec::new(), Vec::new());
    let mut rest = take_expr(expr);
    let first = loop {
        rest = match rest {
            Expr::BinaryOp { left, op, right } if symbol_of(&op).is_some() => {
                symbols.extend(symbol_of(&op));
                args.push(*right);
                *left
            }
            Expr::Nested(inner) => *inner,
            first => break first,
        };
    };
    symbols.reverse();
    args.extend([first, string_literal(&symbols.join(" "))]);
    *expr = function_call(NAME, args.into_iter().rev());
    true
}

fn is_long(expr: &Expr, connective: &BinaryOperator) -> bool {
    let (mut pending, mut terms) = (vec![expr], 0);
    while let Some(expr) = pending.pop() {
        match expr {
            Expr::BinaryOp { left, op, right } if op == connective => pending.extend([&**left, &**right]),
            Expr::Nested(inner) => pending.push(inner),
            _ => terms += 1,
        }
    }
    terms > SHORT_TERMS_MAX
}

fn balance_condition(expr: &mut Expr, connective: &BinaryOperator) -> bool {
    if !is_long(expr, connective) {
        return false;
    }
    let (mut pending, mut terms) = (vec![take_expr(expr)], Vec::new());
    while let Some(expr) = pending.pop() {
        match expr {
            Expr::BinaryOp { left, op, right } if op == *connective => pending.extend([*right, *left]),
            Expr::Nested(inner) => pending.push(*inner),
            // The definition of a view is printed from this tree.
            term @ Expr::BinaryOp { op: BinaryOperator::Or, .. } => terms.push(Expr::Nested(Box::new(term))),
            term => terms.push(term),
        }
    }
    let terms = if *connective == BinaryOperator::And { group_conjuncts(terms) } else { terms };
    if let Some(tree) = connect_terms(terms, connective) {
        *expr = tree;
    }
    true
}

/// Groups neighbouring terms. The optimizer must still see subqueries and the keys of joins, and should see the
/// equalities that prune files.
fn group_conjuncts(terms: Vec<Expr>) -> Vec<Expr> {
    let group_len = terms.len().div_ceil(GROUPS);
    let (mut grouped, mut current_group, mut equalities) = (Vec::new(), Vec::new(), 0);
    for mut term in terms {
        let is_equality = matches!(term, Expr::BinaryOp { op: BinaryOperator::Eq, .. });
        equalities += usize::from(is_equality);
        let is_ungrouped =
            (is_equality && equalities <= GROUPS) || is_join_key(&term) || contains(&mut term, is_subquery);
        if is_ungrouped || current_group.len() == group_len {
            grouped.extend(connect_terms(std::mem::take(&mut current_group), &BinaryOperator::And).map(opaque_group));
        }
        if is_ungrouped { grouped.push(term) } else { current_group.push(term) }
    }
    grouped.extend(connect_terms(current_group, &BinaryOperator::And).map(opaque_group));
    grouped
}

fn is_join_key(term: &Expr) -> bool {
    let is_column = |expr: &Expr| matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
    match term {
        Expr::BinaryOp { left, op: BinaryOperator::Eq | BinaryOperator::Spaceship, right }
        | Expr::IsNotDistinctFrom(left, right) => is_column(left) && is_column(right),
        _ => false,
    }
}

fn is_subquery(expr: &Expr) -> bool {
    matches!(expr, Expr::Subquery(_) | Expr::InSubquery { .. } | Expr::Exists { .. })
}

/// Wraps a term in a one-element chain, which is opaque to the optimizer.
fn opaque_group(term: Expr) -> Expr {
    function_call(NAME, [string_literal(""), term])
}

fn connect_terms(terms: Vec<Expr>, connective: &BinaryOperator) -> Option<Expr> {
    balanced_tree(terms, |left, right| Expr::BinaryOp { left, op: connective.clone(), right })
}

/// Joins neighbours until one tree is left; `None` without terms.
fn balanced_tree<T>(mut terms: Vec<T>, join: impl Fn(Box<T>, Box<T>) -> T) -> Option<T> {
    while terms.len() > 1 {
        let mut level = std::mem::take(&mut terms).into_iter();
        while let Some(left) = level.next() {
            terms.push(match level.next() {
                Some(right) => join(Box::new(left), Box::new(right)),
                None => left,
            });
        }
    }
    terms.pop()
}
