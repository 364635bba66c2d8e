//! Preserves the NULL semantics of `IN` lists.
//!
//! DataFusion merges two lists for the same value as if they were sets of constants:
//! `k NOT IN (1, 2) OR k NOT IN (3, 4)` becomes true, also where `k` is NULL, and a NULL or a column in a list is an
//! element that equals no other. It takes `k = 1 OR k = 2` for a list too. It does not look into a `CASE` or `IS TRUE`.

use std::collections::HashMap;

use datafusion::common::DFSchema;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, case, lit};

use super::null_context::NullContext;
use super::{has_expr, input_schema, rewrite_exprs};
use crate::recursion;

/// Hides the node's lists whose merging would change the answer.
pub(super) fn keep_nulls(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, |expr| ListTest::of(expr).is_some())? {
        return Ok(Transformed::no(node));
    }
    let is_condition = matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_) | LogicalPlan::TableScan(_));
    let schema = input_schema(&node)?;
    rewrite_exprs(node, |expr| {
        let mut lists = HashMap::new();
        expr.apply(|part| {
            let Some(test) = ListTest::of(part) else { return Ok(TreeNodeRecursion::Continue) };
            *lists.entry(test.value.clone()).or_default() += 1;
            Ok(if matches!(part, Expr::InList(_)) { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Jump })
        })?;
        rewrite(expr, if is_condition { NullContext::Conjunct } else { NullContext::Value }, &lists, &schema)
    })
}

/// `lists` has the number of lists for each value.
fn rewrite(
    expr: Expr,
    position: NullContext,
    lists: &HashMap<Expr, usize>,
    schema: &DFSchema,
) -> Result<Transformed<Expr>> {
    if let Some(test) = ListTest::of(&expr) {
        let shows_null = position == NullContext::Value || (position == NullContext::Monotone && test.is_negated);
        if (shows_null || !test.is_plain) && lists.get(test.value) > Some(&1) {
            return hide_list(expr, schema).map(Transformed::yes);
        }
        if !matches!(expr, Expr::InList(_)) {
            return Ok(Transformed::no(expr));
        }
    }
    let below = position.below(&expr);
    let hides_operands = matches!(expr, Expr::Case(_) | Expr::IsTrue(_));
    expr.map_children(|child| {
        if hides_operands && ListTest::of(&child).is_some() {
            return Ok(Transformed::no(child));
        }
        recursion::grow_stack(|| rewrite(child, below, lists, schema))
    })
}

/// An expression with the same value, which is nullable only if the test is.
fn hide_list(test: Expr, schema: &DFSchema) -> Result<Expr> {
    if matches!(test.nullable(schema), Ok(false)) {
        return Ok(test.is_true());
    }
    case(test).when(lit(true), lit(true)).when(lit(false), lit(false)).end()
}

/// `IN` with a list, or an `OR` that DataFusion turns into that.
struct ListTest<'a> {
    value: &'a Expr,
    is_negated: bool,
    /// True if all elements are literals other than NULL.
    is_plain: bool,
}

impl<'a> ListTest<'a> {
    fn of(expr: &'a Expr) -> Option<ListTest<'a>> {
        match expr {
            Expr::InList(test) => {
                let is_plain = |element| without_casts(element).as_literal().is_some_and(|value| !value.is_null());
                let is_plain = test.list.iter().all(is_plain);
                Some(ListTest { value: without_casts(&test.expr), is_negated: test.negated, is_plain })
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                let (right, left) = (ListTest::of_term(right)?, ListTest::of_term(left)?);
                (left.value == right.value).then_some(ListTest { is_plain: left.is_plain && right.is_plain, ..left })
            }
            _ => None,
        }
    }

    fn of_term(term: &'a Expr) -> Option<ListTest<'a>> {
        let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = term else {
            return recursion::grow_stack(|| ListTest::of(term)).filter(|test| !test.is_negated);
        };
        match (without_casts(left), without_casts(right)) {
            (value @ Expr::Column(_), other) | (other, value @ Expr::Column(_)) if !other.any_column_refs() => {
                Some(ListTest { value, is_negated: false, is_plain: true })
            }
            _ => None,
        }
    }
}

fn without_casts(mut expr: &Expr) -> &Expr {
    while let Expr::Cast(cast) = expr {
        expr = &cast.expr;
    }
    expr
}
