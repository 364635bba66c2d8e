//! Preserves the short-circuit evaluation of `CASE`.
//!
//! DataFusion simplifies a boolean `CASE WHEN k <> 0 THEN 100 / k > 1 END` to `k <> 0 AND 100 / k > 1`, and evaluates
//! both terms on all rows. It does not simplify the equivalent `CASE true WHEN k <> 0 THEN ...`, so this rule rewrites
//! to that form. `coalesce` and similar functions are expanded to `CASE` first.
//!
//! DataFusion also evaluates an aggregate's argument on rows that its `FILTER` drops, so the argument is wrapped in
//! such a `CASE`. And it evaluates the one-sided parts of a join filter on all rows of that side.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{BinaryExpr, Case, Expr, ExprSchemable, LogicalPlan, Operator, lit};
use datafusion::physical_expr::expressions::CaseExpr;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::NestedLoopJoinExec;
use datafusion::physical_plan::projection::remove_unnecessary_projections;

use super::{has_expr, input_schema, rewrite_exprs};
use crate::recursion;

/// Rewrites each `CASE` of the node that would be simplified although it guards something that can fail.
pub(super) fn keep_guards(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, |expr| matches!(expr, Expr::Case(Case { expr: None, .. })) || abbreviates_case(expr))? {
        return Ok(Transformed::no(node));
    }
    let schema = input_schema(&node)?;
    rewrite_exprs(node, |expr| Ok(rewrite(expr, &schema)?.0))
}

/// Puts each argument that can fail under the `FILTER` of its aggregate.
pub(super) fn guard_filtered_arguments(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, |expr| aggregate_filter(expr).is_some())? {
        return Ok(Transformed::no(node));
    }
    let schema = input_schema(&node)?;
    rewrite_exprs(node, |expr| expr.transform_up(|part| guard_arguments(part, &schema)))
}

fn aggregate_filter(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::AggregateFunction(call) => call.params.filter.as_deref(),
        Expr::WindowFunction(call) => call.params.filter.as_deref(),
        _ => None,
    }
}

fn guard_arguments(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let Some(filter) = aggregate_filter(&expr).filter(|filter| !filter.is_volatile()).cloned() else {
        return Ok(Transformed::no(expr));
    };
    let arguments: Vec<&mut Expr> = match &mut expr {
        Expr::AggregateFunction(call) => {
            call.params.args.iter_mut().chain(call.params.order_by.iter_mut().map(|key| &mut key.expr)).collect()
        }
        Expr::WindowFunction(call) => call.params.args.iter_mut().collect(),
        _ => Vec::new(),
    };
    let mut is_guarded = false;
    for argument in arguments {
        if argument.any_column_refs() && argument.exists(|part| Ok(can_fail(part, schema)))? {
            let branch = (Box::new(filter.clone()), Box::new(std::mem::take(argument)));
            *argument = Expr::Case(Case::new(None, vec![branch], None));
            is_guarded = true;
        }
    }
    Ok(Transformed::new_transformed(expr, is_guarded))
}

/// The rewritten expression, and whether a part of it can fail.
fn rewrite(expr: Expr, schema: &DFSchema) -> Result<(Transformed<Expr>, bool)> {
    let mut fallible = Vec::new();
    let mut expr = expr.map_children(|child| {
        let (child, can_fail) = recursion::grow_stack(|| rewrite(child, schema))?;
        fallible.push(can_fail);
        Ok(child)
    })?;
    let can_fail = fallible.contains(&true) || can_fail(&expr.data, schema);
    // The first child is the first condition, which all rows reach.
    if fallible.iter().skip(1).any(|can_fail| *can_fail)
        && let Some(case) = simplifiable_case(&expr.data, schema)?
    {
        let is_two_valued = is_boolean(&expr.data, schema) && matches!(expr.data.nullable(schema), Ok(false));
        let case = Expr::Case(Case { expr: Some(Box::new(lit(true))), ..case });
        // In this form DataFusion no longer sees that the conditions exclude NULL, on which the nodes above rely.
        expr = Transformed::yes(if is_two_valued { case.is_true() } else { case });
    }
    Ok((expr, can_fail))
}

/// The expression as a `CASE`, if DataFusion may turn it into `AND` and `OR`.
fn simplifiable_case(expr: &Expr, schema: &DFSchema) -> Result<Option<Case>> {
    Ok(match expr {
        Expr::Case(case @ Case { expr: None, .. }) if may_be_simplified(case, schema) => Some(case.clone()),
        Expr::ScalarFunction(call) if abbreviates_case(expr) && is_boolean(expr, schema) => {
            match call.func.simplify(call.args.clone(), &SimplifyContext::builder().build())? {
                ExprSimplifyResult::Simplified(Expr::Case(case)) => Some(case),
                _ => None,
            }
        }
        _ => None,
    })
}

fn abbreviates_case(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if matches!(call.name(), "coalesce" | "nvl" | "nvl2"))
}

fn is_boolean(expr: &Expr, schema: &DFSchema) -> bool {
    matches!(expr.get_type(schema), Ok(DataType::Boolean))
}

/// A `CASE` of constants becomes a boolean one when it is compared with a constant.
fn may_be_simplified(case: &Case, schema: &DFSchema) -> bool {
    let mut results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
    results.clone().next().is_some_and(|first| is_boolean(first, schema))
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
        Expr::ScalarFunction(_) | Expr::HigherOrderFunction(_) => !abbreviates_case(expr),
        _ => false,
    }
}

/// Wraps DataFusion's projection pushdown, so that it leaves join filters alone if one contains a `CASE`.
#[derive(Debug)]
pub(crate) struct CaseSafeProjectionPushdown(pub(crate) Arc<dyn PhysicalOptimizerRule + Send + Sync>);

impl PhysicalOptimizerRule for CaseSafeProjectionPushdown {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, options: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let has_case = plan.exists(|node| {
            let filter = node.downcast_ref::<NestedLoopJoinExec>().and_then(NestedLoopJoinExec::filter);
            filter.map_or(Ok(false), |filter| filter.expression().exists(|part| Ok(part.is::<CaseExpr>())))
        })?;
        if has_case {
            plan.transform_down(remove_unnecessary_projections).data()
        } else {
            self.0.optimize(plan, options)
        }
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}
