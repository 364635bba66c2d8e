//! Cuts a physical plan into stages, where rows move to another partition.
//!
//! ```text
//!  RepartitionExec         ends a stage, whose outputs have a part for each partition
//!  CoalescePartitionsExec  ends the stage below it; its reader takes all outputs
//!  SortPreservingMergeExec ends the stage below it; it stays, and merges the outputs as streams
//!  HashJoinExec            ends the stage of its left side, if scans of its right side are to know its keys
//!  UnionExec               of very many small inputs ends a stage for each group of them
//! ```
//!
//! The partitions of a persisted table are the outputs of a stage that has already run. A recursive query is not cut,
//! since the plan below it runs many times. It cannot be encoded, so the client runs it. The client also runs operators
//! whose partitions wait for each other.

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

use super::key_filters::{KeySetExec, WantedKey, wanted_keys, with_key_filter};
use super::single_partition::SinglePartitionExec;
use crate::exec::exchange::{ExchangeRead, ExchangeSourceExec};
use crate::exec::stored::StoredExec;

/// The largest number of small inputs that a union has in one stage.
const UNION_INPUTS_MAX: usize = 128;

/// The plan without a repartition at its root.
pub(crate) fn body(plan: &Arc<dyn ExecutionPlan>) -> &Arc<dyn ExecutionPlan> {
    plan.downcast_ref::<RepartitionExec>().map_or(plan, RepartitionExec::input)
}

/// The number of tasks that run the plan of a stage.
pub(crate) fn tasks_of(plan: &Arc<dyn ExecutionPlan>) -> usize {
    body(plan).output_partitioning().partition_count()
}

/// Cuts a plan into stages. `add` gets the plan of each stage after those that it reads, and returns the stage's
/// number. An exchange has the number of the stage whose outputs it reads. Returns the number of the last stage, which
/// has the plan's own partitions.
pub(crate) fn cut(
    plan: &Arc<dyn ExecutionPlan>,
    add: impl FnMut(Arc<dyn ExecutionPlan>) -> Result<u32>,
) -> Result<u32> {
    let mut cutter = Cutter { add };
    let last = cutter.cut(plan)?;
    (cutter.add)(last)
}

/// Limits each partition of an input to this many rows. Partitions in one process stop each other when there are enough
/// rows; tasks cannot.
pub(crate) fn limited(input: &Arc<dyn ExecutionPlan>, rows: Option<usize>) -> Arc<dyn ExecutionPlan> {
    match rows {
        Some(rows) if input.fetch().is_none_or(|fetch| fetch > rows) => {
            Arc::new(LocalLimitExec::new(Arc::clone(input), rows))
        }
        _ => Arc::clone(input),
    }
}

struct Cutter<A> {
    add: A,
}

impl<A: FnMut(Arc<dyn ExecutionPlan>) -> Result<u32>> Cutter<A> {
    /// The plan in which leaves replace the stages that were cut off.
    fn cut(&mut self, plan: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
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
            let each = plan.output_partitioning().clone();
            return self.exchange(plan, Arc::clone(plan), ExchangeRead::Each, each);
        }
        let children = match plan.downcast_ref::<HashJoinExec>() {
            Some(join) => self.cut_sides(join)?,
            None => plan.children().into_iter().map(|child| self.cut(child)).collect::<Result<Vec<_>>>()?,
        };
        if plan.is::<UnionExec>() && children.len() > UNION_INPUTS_MAX && tasks_of(plan) == children.len() {
            return self.cut_union(&children);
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
            let input = limited(coalesce.input(), coalesce.fetch());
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
            let each = Partitioning::UnknownPartitioning(outputs);
            let limited = limited(merge.input(), merge.fetch());
            let input = self.exchange(merge.input(), limited, ExchangeRead::Each, each)?;
            return replace_children_if_necessary(plan, vec![input]);
        }
        Ok(plan)
    }

    /// Makes stages of groups of a union's inputs, which have one partition each. A task decodes its whole stage, so that
    /// one stage would take quadratic time. For larger inputs that costs less than storing their rows.
    fn cut_union(&mut self, inputs: &[Arc<dyn ExecutionPlan>]) -> Result<Arc<dyn ExecutionPlan>> {
        let groups =
            inputs.chunks(inputs.len().isqrt() / 2).map(|group| self.apart(&UnionExec::try_new(group.to_vec())?));
        UnionExec::try_new(groups.collect::<Result<_>>()?)
    }

    /// Cuts the sides of a join. The left one comes first, so that scans of the right one can read its keys.
    fn cut_sides(&mut self, join: &HashJoinExec) -> Result<Vec<Arc<dyn ExecutionPlan>>> {
        let wanted = wanted_keys(join)?;
        let (mut left, mut right) = (self.cut(join.left())?, Arc::clone(join.right()));
        if !wanted.is_empty() && !left.is::<ExchangeSourceExec>() {
            left = self.apart(&left)?;
        }
        // Rows that go to every worker anyway are few, so each task makes their set itself.
        let is_gathered = left.downcast_ref().is_some_and(|of: &ExchangeSourceExec| of.read == ExchangeRead::Gather);
        for WantedKey { left: column, right: filtered } in wanted {
            let set: Arc<dyn ExecutionPlan> = Arc::new(KeySetExec::try_new(Arc::clone(&left), column)?);
            let set = if is_gathered { set } else { self.apart(&set)? };
            right = with_key_filter(&right, filtered, &set)?;
        }
        Ok(vec![left, self.cut(&right)?])
    }

    /// Makes a stage of a plan, and returns the leaf that has the same partitions.
    fn apart(&mut self, plan: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let (read, partitioning) = match plan.output_partitioning() {
            several if several.partition_count() > 1 => (ExchangeRead::Each, several.clone()),
            _ => (ExchangeRead::Gather, Partitioning::UnknownPartitioning(1)),
        };
        self.exchange(plan, Arc::clone(plan), read, partitioning)
    }

    /// Adds a stage, and returns the leaf that takes the place of `replaced` in the plan that reads its outputs.
    fn exchange(
        &mut self,
        replaced: &Arc<dyn ExecutionPlan>,
        stage: Arc<dyn ExecutionPlan>,
        read: ExchangeRead,
        partitioning: Partitioning,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let outputs = tasks_of(&stage) as u32;
        let number = (self.add)(stage)?;
        let equivalence = replaced.equivalence_properties().clone();
        Ok(Arc::new(ExchangeSourceExec::new(number, outputs, read, equivalence, partitioning)))
    }
}
