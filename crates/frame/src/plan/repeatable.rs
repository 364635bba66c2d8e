//! Determinism of plans: whether one execution can stand in for two.

use std::sync::Arc;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::logical_expr::{Signature, Volatility};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::async_func::AsyncFuncExec;

use crate::codec::converter::{window_exprs, window_function_of};
use crate::codec::round_trip::aggregate_of;
use crate::python::PartitionFilesExec;
use crate::recursion;
use crate::write::WriteFilesExec;

/// True if the plan returns the same rows in every execution within a statement: its functions are immutable or stable,
/// and it writes nothing. Async functions may call external systems, so they count as volatile.
pub(crate) fn is_repeatable(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    if plan.is::<WriteFilesExec>()
        || plan.is::<PartitionFilesExec>()
        || plan.is::<AsyncFuncExec>()
        || calls_volatile(plan)
    {
        return Ok(false);
    }
    let mut has_volatile = false;
    plan.apply_expressions(&mut |expr| {
        has_volatile |= is_volatile(expr);
        Ok(TreeNodeRecursion::Continue)
    })?;
    if has_volatile {
        return Ok(false);
    }
    for child in plan.children() {
        if !recursion::grow_stack(|| is_repeatable(child))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// True if one of the operator's aggregate or window functions is volatile. They are not expressions.
fn calls_volatile(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let has_volatile_signature = |signature: &Signature| signature.volatility == Volatility::Volatile;
    let aggregates = plan.downcast_ref::<AggregateExec>().map(AggregateExec::aggr_expr).unwrap_or_default();
    aggregates.iter().any(|aggregate| has_volatile_signature(aggregate.fun().signature()))
        || window_exprs(plan).iter().any(|expr| {
            window_function_of(expr).is_some_and(|function| has_volatile_signature(function.fun().signature()))
                || aggregate_of(expr).is_some_and(|aggregate| has_volatile_signature(aggregate.fun().signature()))
        })
}
