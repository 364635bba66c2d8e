//! Splits a physical plan into stages at shuffle boundaries.
//!
//! ```text
//!  RepartitionExec         ends a stage, whose outputs have one part per target partition
//!  CoalescePartitionsExec  ends the stage below it; the consumer reads all outputs
//!  SortPreservingMergeExec ends the stage below it; it stays in the plan, and merges the outputs as streams
//!  HashJoinExec            ends the stage of its build side, if probe-side scans get a key filter
//!  UnionExec               with very many small inputs ends a stage for each group of inputs
//! ```
//!
//! A persisted table is a stage that has already run. A recursive query is not split, because its plan runs many times
//! and cannot be encoded, so the client runs it. The client also runs operators whose partitions wait for each other.

use std::sync::Arc;

use datafusion::error::{DataFusionError, Result};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::joins::{HashJoinExec, PiecewiseMergeJoinExec};
use datafusion::physical_plan::limit::{GlobalLimitExec, LocalLimitExec};
use datafusion::physical_plan::memory::LazyMemoryExec;
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, Partitioning, replace_children_if_necessary};

use super::key_filters::{FilterKey, KeySetExec, choose_filter_keys, with_key_filter};
use super::single_partition::SinglePartitionExec;
use crate::exec::exchange::{ExchangeRead, ExchangeSourceExec};
use crate::exec::stored::StoredExec;

/// The largest number of small inputs that a union has in one stage.
const UNION_INPUTS_MAX: usize = 128;

/// The plan without a repartition at its root.
pub(crate) fn stage_body(plan: &Arc<dyn ExecutionPlan>) -> &Arc<dyn ExecutionPlan> {
    plan.downcast_ref::<RepartitionExec>().map_or(plan, RepartitionExec::input)
}

/// The number of tasks that run the plan of a stage.
pub(crate) fn task_count(plan: &Arc<dyn ExecutionPlan>) -> usize {
    stage_body(plan).output_partitioning().partition_count()
}

/// Splits a plan into stages. `add` is called with each stage in dependency order, and returns the stage's number, by
/// which exchanges refer to it. Returns the number of the last stage, whose outputs are the plan's partitions.
pub(crate) fn split_into_stages(
    plan: &Arc<dyn ExecutionPlan>,
    add: impl FnMut(Arc<dyn ExecutionPlan>) -> Result<u32>,
) -> Result<u32> {
    let mut splitter = StageSplitter { add };
    let last = splitter.split(plan)?;
    (splitter.add)(last)
}

/// Adds a per-partition limit. In one process all partitions stop once a global limit is reached, but tasks cannot.
pub(crate) fn with_local_limit(input: &Arc<dyn ExecutionPlan>, rows: Option<usize>) -> Arc<dyn ExecutionPlan> {
    match rows {
        Some(rows) if input.fetch().is_none_or(|fetch| fetch > rows) => {
            Arc::new(LocalLimitExec::new(Arc::clone(input), rows))
        }
        _ => Arc::clone(input),
    }
}

struct StageSplitter<A> {
    add: A,
}

impl<A: FnMut(Arc<dyn ExecutionPlan>) -> Result<u32>> StageSplitter<A> {
    /// Returns the plan with its upstream stages replaced by exchanges.
    fn split(&mut self, plan: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        if plan.is::<RecursiveQueryExec>() {
            return Err(DataFusionError::NotImplemented("workers cannot run recursive queries".to_owned()));
        }
        if plan.is::<PiecewiseMergeJoinExec>() {
            return Err(DataFusionError::NotImplemented(format!("workers cannot run {}", plan.name())));
        }
        if plan.is::<LazyMemoryExec>() && plan.schema().fields().is_empty() {
            // The encoding has no projection, so the decoded plan would have more columns.
            let what = "a table function cannot be sent to a worker if none of its columns is read".to_owned();
            return Err(DataFusionError::NotImplemented(what));
        }
        if plan.is::<StoredExec>() {
            let per_output = plan.output_partitioning().clone();
            return self.exchange(plan, Arc::clone(plan), ExchangeRead::Each, per_output);
        }
        let children = match plan.downcast_ref::<HashJoinExec>() {
            Some(join) => self.split_join_inputs(join)?,
            None => plan.children().into_iter().map(|child| self.split(child)).collect::<Result<Vec<_>>>()?,
        };
        if plan.is::<UnionExec>() && children.len() > UNION_INPUTS_MAX && task_count(plan) == children.len() {
            return self.split_union(&children);
        }
        let plan = replace_children_if_necessary(Arc::clone(plan), children)?;
        if let Some(single) = plan.downcast_ref::<SinglePartitionExec>() {
            return Ok(Arc::clone(single.input()));
        }
        if let Some(repartition) = plan.downcast_ref::<RepartitionExec>() {
            let partitions = repartition.partitioning().partition_count();
            if partitions == 1 && repartition.input().output_partitioning().partition_count() == 1 {
                return Ok(Arc::clone(repartition.input()));
            }
            let read = if repartition.preserve_order() { ExchangeRead::MergePart } else { ExchangeRead::Part };
            return self.exchange(&plan, Arc::clone(&plan), read, repartition.partitioning().clone());
        }
        if let Some(coalesce) = plan.downcast_ref::<CoalescePartitionsExec>()
            && coalesce.input().output_partitioning().partition_count() > 1
        {
            let single = Partitioning::UnknownPartitioning(1);
            let input = with_local_limit(coalesce.input(), coalesce.fetch());
            let gathered = self.exchange(&plan, input, ExchangeRead::Gather, single)?;
            return Ok(match coalesce.fetch() {
                Some(fetch) => Arc::new(GlobalLimitExec::new(gathered, 0, Some(fetch))),
                None => gathered,
            });
        }
        if let Some(merge) = plan.downcast_ref::<SortPreservingMergeExec>()
            && let outputs = merge.input().output_partitioning().partition_count()
            && outputs > 1
        {
            let per_output = Partitioning::UnknownPartitioning(outputs);
            let limited = with_local_limit(merge.input(), merge.fetch());
            let input = self.exchange(merge.input(), limited, ExchangeRead::Each, per_output)?;
            return replace_children_if_necessary(plan, vec![input]);
        }
        Ok(plan)
    }

    /// Groups a union's single-partition inputs into stages. Each task decodes its whole stage, so one stage would take
    /// quadratic time. For larger inputs, that is still cheaper than materializing their rows.
    fn split_union(&mut self, inputs: &[Arc<dyn ExecutionPlan>]) -> Result<Arc<dyn ExecutionPlan>> {
        let groups = inputs
            .chunks(inputs.len().isqrt() / 2)
            .map(|group| self.isolate_stage(&UnionExec::try_new(group.to_vec())?));
        UnionExec::try_new(groups.collect::<Result<_>>()?)
    }

    /// Splits the inputs of a join. The build side comes first, so that probe-side scans can read its keys.
    fn split_join_inputs(&mut self, join: &HashJoinExec) -> Result<Vec<Arc<dyn ExecutionPlan>>> {
        let filter_keys = choose_filter_keys(join)?;
        let (mut left, mut right) = (self.split(join.left())?, Arc::clone(join.right()));
        if !filter_keys.is_empty() && !left.is::<ExchangeSourceExec>() {
            left = self.isolate_stage(&left)?;
        }
        // A broadcast build side is small, so each task builds the key set itself.
        let is_gathered =
            left.downcast_ref().is_some_and(|source: &ExchangeSourceExec| source.read == ExchangeRead::Gather);
        for FilterKey { left: column, right: probe_column } in filter_keys {
            let set: Arc<dyn ExecutionPlan> = Arc::new(KeySetExec::try_new(Arc::clone(&left), column)?);
            let set = if is_gathered { set } else { self.isolate_stage(&set)? };
            right = with_key_filter(&right, probe_column, &set)?;
        }
        Ok(vec![left, self.split(&right)?])
    }

    /// Makes `plan` a stage of its own, and returns an exchange with the same partitions.
    fn isolate_stage(&mut self, plan: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let (read, partitioning) = match plan.output_partitioning() {
            partitioned if partitioned.partition_count() > 1 => (ExchangeRead::Each, partitioned.clone()),
            _ => (ExchangeRead::Gather, Partitioning::UnknownPartitioning(1)),
        };
        self.exchange(plan, Arc::clone(plan), read, partitioning)
    }

    /// Adds a stage, and returns the exchange that replaces `replaced` in the consuming plan.
    fn exchange(
        &mut self,
        replaced: &Arc<dyn ExecutionPlan>,
        stage: Arc<dyn ExecutionPlan>,
        read: ExchangeRead,
        partitioning: Partitioning,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let outputs = task_count(&stage) as u32;
        let number = (self.add)(stage)?;
        let equivalence = replaced.equivalence_properties().clone();
        Ok(Arc::new(ExchangeSourceExec::new(number, outputs, read, equivalence, partitioning)))
    }
}
