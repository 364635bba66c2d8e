//! Keeps a branch of `CASE` from being computed for rows that do not reach it.
//!
//! DataFusion simplifies a boolean `CASE WHEN k <> 0 THEN 100 / k > 1 END` to `k <> 0 AND 100 / k > 1`, and computes
//! both terms for all rows. It leaves `CASE true WHEN k <> 0 THEN ...` alone, which means the same.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::{BinaryExpr, Case, Expr, ExprSchemable, LogicalPlan, Operator, lit};

use super::{has_expr, rewrite_exprs};
use crate::deep;

/// Rewrites each `CASE` of the node that would be simplified although it guards something that can fail.
pub(super) fn keep_guards(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, |expr| matches!(expr, Expr::Case(_)))? {
        return Ok(Transformed::no(node));
    }
    rewrite_exprs(node, |expr, schema| Ok(rewrite(expr, schema)?.0))
}

/// The rewritten expression, and whether a part of it can fail.
fn rewrite(expr: Expr, schema: &DFSchema) -> Result<(Transformed<Expr>, bool)> {
    let mut fallible = Vec::new();
    let mut expr = expr.map_children(|child| {
        let (child, can_fail) = deep::step(|| rewrite(child, schema))?;
        fallible.push(can_fail);
        Ok(child)
    })?;
    // The first child is the first condition, which all rows reach.
    if let Expr::Case(case @ Case { expr: None, .. }) = &mut expr.data
        && fallible.iter().skip(1).any(|can_fail| *can_fail)
        && may_be_simplified(case, schema)
    {
        case.expr = Some(Box::new(lit(true)));
        expr.transformed = true;
    }
    let can_fail = fallible.contains(&true) || can_fail(&expr.data);
    Ok((expr, can_fail))
}

/// A `CASE` of constants becomes a boolean one when it is compared with a constant.
fn may_be_simplified(case: &Case, schema: &DFSchema) -> bool {
    let mut results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
    results.clone().next().is_some_and(|first| matches!(first.get_type(schema), Ok(DataType::Boolean)))
        || results.all(|result| !result.any_column_refs())
}

fn can_fail(expr: &Expr) -> bool {
    use Operator::{Divide, Modulo, RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
    match expr {
        Expr::BinaryExpr(BinaryExpr { op, .. }) => {
            matches!(op, Divide | Modulo | RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch)
        }
        Expr::Cast(cast) => !matches!(*cast.expr, Expr::Literal(..)),
        Expr::ScalarFunction(_) => true,
        _ => false,
    }
}
