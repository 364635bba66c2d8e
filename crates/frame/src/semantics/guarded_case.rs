//! Keeps a branch of `CASE` from being computed for rows that do not reach it.
//!
//! DataFusion simplifies a boolean `CASE WHEN k <> 0 THEN 100 / k > 1 END` to `k <> 0 AND 100 / k > 1`, and computes
//! both terms for all rows. It leaves `CASE true WHEN k <> 0 THEN ...` alone, which means the same.
//!
//! It also computes the argument of an aggregate for the rows that its `FILTER` drops, so that gets such a `CASE`.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{BinaryExpr, Case, Expr, ExprSchemable, LogicalPlan, Operator, lit};

use super::{has_expr, rewrite_exprs};
use crate::deep;

/// Rewrites each `CASE` of the node that would be simplified although it guards something that can fail.
pub(super) fn keep_guards(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let has_guard = |expr: &Expr| match expr {
        Expr::AggregateFunction(call) => call.params.filter.is_some(),
        expr => matches!(expr, Expr::Case(_)),
    };
    if !has_expr(&node, has_guard)? {
        return Ok(Transformed::no(node));
    }
    let schema = merge_schema(&node.inputs());
    rewrite_exprs(node, |expr| Ok(rewrite(expr, &schema)?.0))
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
    if let Expr::AggregateFunction(call) = &mut expr.data
        && let Some(filter) = call.params.filter.as_ref().filter(|filter| !filter.is_volatile())
    {
        for (arg, _) in
            call.params.args.iter_mut().zip(&fallible).filter(|(arg, can_fail)| **can_fail && arg.any_column_refs())
        {
            let branch = (filter.clone(), Box::new(std::mem::take(arg)));
            *arg = Expr::Case(Case::new(Some(Box::new(lit(true))), vec![branch], None));
            expr.transformed = true;
        }
    }
    let can_fail = fallible.contains(&true) || can_fail(&expr.data, schema);
    Ok((expr, can_fail))
}

/// A `CASE` of constants becomes a boolean one when it is compared with a constant.
fn may_be_simplified(case: &Case, schema: &DFSchema) -> bool {
    let mut results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
    results.clone().next().is_some_and(|first| matches!(first.get_type(schema), Ok(DataType::Boolean)))
        || results.all(|result| !result.any_column_refs())
}

fn can_fail(expr: &Expr, schema: &DFSchema) -> bool {
    use Operator::{Divide, Modulo, RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
    match expr {
        Expr::BinaryExpr(BinaryExpr { op, .. }) => {
            matches!(op, Divide | Modulo | RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch)
        }
        Expr::Cast(cast) => match (&*cast.expr, cast.field.data_type()) {
            (Expr::Literal(..), _) => false,
            (column @ Expr::Column(_), DataType::Int64) => {
                !column.get_type(schema).is_ok_and(|from| from.is_signed_integer())
            }
            (column @ Expr::Column(_), DataType::Float64) => {
                !column.get_type(schema).is_ok_and(|from| from.is_numeric())
            }
            _ => true,
        },
        Expr::ScalarFunction(_) => true,
        _ => false,
    }
}
