//! Resolves unqualified references to the key of a `USING` join.
//!
//! In `WHERE` and `ON` DataFusion rejects such a name as ambiguous, and in a subquery it binds it to the outer query's
//! column. There is no planner hook for names, so [`KeyMarker`] wraps them in an operator that [`BareKeys`] plans.

use std::collections::HashSet;

use datafusion::common::{Column, DFSchema};
use datafusion::error::Result;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::sql::sqlparser::ast::{self, AccessExpr, BinaryOperator, FunctionArg, FunctionArguments};
use parking_lot::Mutex;

use super::{MARK, has_using};
use crate::sql::syntax_tree::{Rewriter, visit_part};

/// Marks the bare names in each `SELECT` that has a `USING` join.
#[derive(Default)]
pub(super) struct KeyMarker {
    /// For each query and `SELECT` around the current expression, whether its names are marked.
    scopes: Vec<bool>,
}

impl Rewriter for KeyMarker {
    fn enter_query(&mut self, _: &mut ast::Query) -> Result<()> {
        self.scopes.push(false);
        Ok(())
    }

    fn leave_query(&mut self, _: &mut ast::Query) -> Result<()> {
        self.scopes.pop();
        Ok(())
    }

    fn enter_select(&mut self, select: &mut ast::Select) -> Result<()> {
        self.scopes.push(select.from.iter().any(has_using));
        Ok(())
    }

    fn leave_select(&mut self, select: &mut ast::Select) -> Result<()> {
        if self.scopes.pop() == Some(true) {
            unmark_output_names(select)?;
        }
        Ok(())
    }

    fn leave_expr(&mut self, expr: &mut ast::Expr) -> Result<()> {
        match expr {
            ast::Expr::Identifier(_) if self.scopes.last() == Some(&true) => {
                let (left, right) = (Box::new(expr.clone()), Box::new(ast::Expr::value(ast::Value::Null)));
                *expr = ast::Expr::BinaryOp { left, op: BinaryOperator::Custom(MARK.to_owned()), right };
            }
            // The names of tables, fields and arguments are not columns.
            ast::Expr::CompoundFieldAccess { root, access_chain } => {
                unmark(root);
                for access in access_chain {
                    if let AccessExpr::Dot(field) = access {
                        unmark(field);
                    }
                }
            }
            ast::Expr::Function(ast::Function { args: FunctionArguments::List(list), .. }) => {
                for argument in &mut list.args {
                    if let FunctionArg::ExprNamed { name, .. } = argument {
                        unmark(name);
                    }
                }
            }
            // DataFusion plans a tuple only if it begins with a name or a constant.
            ast::Expr::Tuple(values) => values.iter_mut().take(1).for_each(unmark),
            _ => {}
        }
        Ok(())
    }
}

/// In the clauses after `WHERE`, `id` means the `b.id` or the `... AS id` of the select list if that has one.
fn unmark_output_names(select: &mut ast::Select) -> Result<()> {
    let names = select.projection.iter().filter_map(|item| match item {
        ast::SelectItem::ExprWithAlias { alias, .. } => Some(alias),
        ast::SelectItem::UnnamedExpr(ast::Expr::CompoundIdentifier(parts)) => parts.last(),
        _ => None,
    });
    let mut names = OutputNames(names.map(|name| name.value.to_lowercase()).collect());
    visit_part(&mut select.group_by, &mut names)?;
    visit_part(&mut select.having, &mut names)?;
    visit_part(&mut select.qualify, &mut names)?;
    visit_part(&mut select.distinct, &mut names)
}

/// Takes the marks off these names.
struct OutputNames(HashSet<String>);

impl Rewriter for OutputNames {
    fn leave_expr(&mut self, expr: &mut ast::Expr) -> Result<()> {
        if let ast::Expr::BinaryOp { left, .. } = &*expr
            && matches!(&**left, ast::Expr::Identifier(name) if self.0.contains(&name.value.to_lowercase()))
        {
            unmark(expr);
        }
        Ok(())
    }
}

fn is_mark(op: &BinaryOperator) -> bool {
    matches!(op, BinaryOperator::Custom(name) if name == MARK)
}

fn unmark(expr: &mut ast::Expr) {
    if let ast::Expr::BinaryOp { left, op, .. } = expr
        && is_mark(op)
    {
        *expr = ast::Expr::clone(left);
    }
}

/// The keys of the `USING` joins planned so far. Each lists its same-named columns; the first holds the merged value.
#[derive(Debug, Default)]
pub(super) struct BareKeys(Mutex<HashSet<Vec<Column>>>);

impl BareKeys {
    pub(super) fn insert(&self, columns: Vec<Column>) {
        self.0.lock().insert(columns);
    }
}

impl ExprPlanner for BareKeys {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        if !is_mark(&expr.op) {
            return Ok(PlannerResult::Original(expr));
        }
        let (Expr::Column(column) | Expr::OuterReferenceColumn(_, column)) = &expr.left else {
            return Ok(PlannerResult::Planned(expr.left));
        };
        let keys = self.0.lock();
        let key = keys.get(&schema.columns_with_unqualified_name(&column.name)).and_then(|columns| columns.first());
        Ok(PlannerResult::Planned(key.cloned().map_or(expr.left, Expr::Column)))
    }
}
