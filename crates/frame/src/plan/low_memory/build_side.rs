//! Swaps the inputs of a hash join whose build side is large in this partition, while its probe side is not. The
//! planner chooses one build side for all partitions, but a frequent key makes one partition much larger on one side.

use std::sync::Arc;

use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryLimit;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};

use super::merge_join::{NO_ORIGIN, replace_hash_joins};
use crate::exec::exchange::ExchangeSourceExec;
use crate::exec::slice::PlanSlice;
use crate::semantics::OpaqueExec;

/// A build side is large if it exceeds the operators' memory divided by this.
const MEMORY_DIVISOR: usize = 8;

/// `None` if no join of the partition's plan should be swapped.
pub(crate) fn with_small_build_sides(slice: &PlanSlice, context: &TaskContext) -> Result<Option<PlanSlice>> {
    let MemoryLimit::Finite(memory) = context.memory_pool().memory_limit() else { return Ok(None) };
    let should_swap = |join: &HashJoinExec| {
        let build = input_nbytes(join.left(), context).filter(|nbytes| *nbytes > (memory / MEMORY_DIVISOR) as u64);
        let is_larger = |build: u64| input_nbytes(join.right(), context).is_some_and(|probe| probe < build / 2);
        build.is_some_and(is_larger) && can_swap(join)
    };
    replace_hash_joins(slice, &should_swap, &swap)
}

/// True if nothing relies on which input is the probe side.
pub(crate) fn can_swap(join: &HashJoinExec) -> bool {
    let has_no_order = join.properties().output_ordering().is_none() && join.fetch().is_none();
    has_no_order
        && !join.null_aware
        && join.join_type().supports_swap()
        && join.dynamic_expressions_produced().is_empty()
}

/// The size of the task's inputs from which one side of a join takes its rows; `None` if it computes them.
fn input_nbytes(plan: &Arc<dyn ExecutionPlan>, context: &TaskContext) -> Option<u64> {
    if plan.is::<ProjectionExec>() || plan.is::<FilterExec>() || plan.is::<OpaqueExec>() {
        return input_nbytes(plan.children().pop()?, context);
    }
    let source = plan.downcast_ref::<ExchangeSourceExec>()?;
    source.nbytes(context).filter(|_| plan.output_partitioning().partition_count() == 1)
}

fn swap(join: &HashJoinExec, left: PlanSlice, right: PlanSlice, origin: u32) -> Result<PlanSlice> {
    // The inputs contain no join, so they are still those of `join`.
    let plan = join.swap_inputs(*join.partition_mode())?;
    let projection = (!plan.is::<HashJoinExec>()).then_some(NO_ORIGIN);
    let origins = projection.into_iter().chain([origin]).chain(right.origins).chain(left.origins).collect();
    Ok(PlanSlice { plan, origins })
}
