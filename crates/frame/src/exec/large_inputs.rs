//! Partitions of a join that do not fit in memory, as with a key that has half of the rows.
//!
//! A task starts only when all its inputs are on its worker, and fetched inputs are in memory. So the client waits for
//! the stages before a join, and reads the sizes of their parts. For a task whose parts are too large, *spill tasks*
//! fetch a few of them at a time, and write them to the disk of one worker. The task runs there and streams them.
//!
//! ```text
//!  outputs 0..3  -- part p -->  spill task --\
//!  outputs 3..5  -- part p -->  spill task ----> task p of the join         all on one worker
//! ```

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::physical_plan::joins::{HashJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use starling_bag::partition_size::partition_bytes_of;
use starling_client::Cluster;
use starling_runtime::parts::Parts;
use starling_runtime::task::{Call, Future};
use starling_runtime::value::Buffer;

use super::exchange::ExchangeSourceExec;
use super::failure::from_client_error;
use super::inspection::outputs::{Measure, measure_outputs};
use super::mesh_exec::gather_metrics;
use super::metrics::StageMetrics;
use super::slice::for_each_leaf;
use super::stage::{ExchangeInputs, StageCall, stage};
use crate::codec;
use crate::plan::cardinality::PlanEstimate;
use crate::plan::low_memory::bytes_read;
use crate::plan::statement::{PlanStages, QueryStage, StageOutputs};

/// The parts that a task fetches may take a thread's memory divided by this.
const MEMORY_DIVISOR: u64 = 4;

/// The assumed size in bytes of a variable-length value.
const VARIABLE_WIDTH_BYTES: usize = 32;

/// These tasks start before the others of their stage, since they end last.
const PRIORITY: i32 = 1;

/// True if the plan has a join, and reads enough for a partition to be too large.
pub(super) fn may_have_large_inputs(plan: &Arc<dyn ExecutionPlan>, cluster: &Cluster) -> Result<bool> {
    let Some(memory) = cluster.memory_per_thread() else { return Ok(false) };
    let mut nbytes = 0_u64;
    for_each_leaf(plan, None, &mut |leaf, _| {
        let schema = leaf.schema();
        let widths = schema.fields().iter().map(|it| it.data_type().primitive_width().unwrap_or(VARIABLE_WIDTH_BYTES));
        let by_rows = PlanEstimate::of(leaf).map_or(0.0, |leaf| leaf.rows) * widths.sum::<usize>() as f64;
        nbytes = nbytes.saturating_add(bytes_read(leaf).max(by_rows as u64));
        Ok(())
    })?;
    Ok(nbytes > memory / MEMORY_DIVISOR && has_join(plan))
}

fn has_join(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.exists(|node| Ok(node.is::<HashJoinExec>() || node.is::<SortMergeJoinExec>())).unwrap_or(false)
}

/// The exchanges of which each task of a join reads the part with its own number.
fn partitioned_inputs(stage: &QueryStage) -> Result<BTreeMap<u32, Arc<dyn ExecutionPlan>>> {
    let (mut sources, mut others) = (BTreeMap::new(), Vec::new());
    if stage.tasks > 1 && has_join(stage.body()) {
        for_each_leaf(stage.body(), Some(stage.tasks - 1), &mut |leaf, partition| {
            let Some(source) = leaf.downcast_ref::<ExchangeSourceExec>() else { return Ok(()) };
            let is_aligned = leaf.output_partitioning().partition_count() == stage.tasks && partition.is_some();
            if is_aligned && source.read.reads_one_part() {
                sources.insert(source.exchange, Arc::clone(leaf));
            } else {
                others.push(source.exchange);
            }
            Ok(())
        })?;
    }
    sources.retain(|exchange, _| !others.contains(exchange));
    Ok(sources)
}

/// Orders stages so that each is submitted before any wait that it does not depend on.
pub(super) fn sort_by_waits(stages: &mut [&Arc<QueryStage>]) -> Result<()> {
    let mut waits = BTreeMap::<u32, usize>::new();
    for stage in stages.iter() {
        let before = stage.inputs.iter().filter_map(|input| waits.get(input)).max().copied().unwrap_or(0);
        waits.insert(stage.number, before + usize::from(!partitioned_inputs(stage)?.is_empty()));
    }
    stages.sort_by_key(|stage| waits.get(&stage.number).copied());
    Ok(())
}

/// The inputs of a task that spill tasks have written to a worker's disk.
pub(super) struct SpilledInputs {
    worker: String,
    /// The outputs of the spill tasks, by the exchange that they replace. Each has one part.
    pub(super) outputs: StageOutputs,
}

impl SpilledInputs {
    /// Makes the call run on the worker that has the inputs.
    pub(super) fn place(&self, call: Call<Parts>) -> Call<Parts> {
        call.workers([self.worker.clone()]).allow_other_workers().priority(PRIORITY)
    }
}

/// Submits the spill tasks of a stage.
pub(super) struct Spiller<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) stages: &'a PlanStages,
    /// The outputs of earlier stages, whose last parts are metrics.
    pub(super) outputs: &'a StageOutputs,
    pub(super) settings: &'a Arc<Vec<(String, String)>>,
    pub(super) label: &'a str,
}

/// An exchange that a join reads.
struct JoinInput<'a> {
    source: &'a ExchangeSourceExec,
    outputs: &'a [Future<Parts>],
    /// The number of parts in each output, without the metrics.
    parts: usize,
}

impl JoinInput<'_> {
    async fn total_metrics(&self, cluster: &Cluster) -> Result<StageMetrics> {
        let sums = self.metrics(cluster, Measure::MetricsSum { part: self.parts as u32 }, self.outputs.len()).await?;
        let mut total = StageMetrics::default();
        for sum in sums {
            total.merge(sum);
        }
        Ok(total)
    }

    async fn metrics_by_output(&self, cluster: &Cluster) -> Result<Vec<StageMetrics>> {
        self.metrics(cluster, Measure::Metrics { part: self.parts as u32 }, 1).await
    }

    /// If the workers cannot measure the outputs, tasks sum their metrics over groups of this length.
    async fn metrics(&self, cluster: &Cluster, measure: Measure, group_len: usize) -> Result<Vec<StageMetrics>> {
        if let Some(metrics) = Box::pin(measure_outputs(cluster, self.outputs, measure)).await? {
            return Ok(metrics);
        }
        let call = |outputs: &[Future<Parts>]| gather_metrics::task(outputs.to_vec(), self.parts as u32);
        let calls = self.outputs.chunks(group_len).map(|outputs| call(outputs).part(self.parts, self.parts + 1, 0));
        let tasks: Vec<_> = calls.map(|call| cluster.submit(call)).collect();
        cluster.gather(&tasks).await.map_err(from_client_error)
    }
}

impl Spiller<'_> {
    /// Waits for the inputs of a join. Returns the spilled inputs of those tasks that need them, by task.
    pub(super) async fn spill_large_inputs(&self, stage: &QueryStage) -> Result<BTreeMap<usize, SpilledInputs>> {
        let leaves = partitioned_inputs(stage)?;
        let mut inputs = Vec::new();
        for leaf in leaves.values() {
            let Some(source) = leaf.downcast_ref::<ExchangeSourceExec>() else { continue };
            let producer = self.stages.get(source.exchange).zip(self.outputs.get(&source.exchange));
            let Some((producer, outputs)) = producer.filter(|(_, outputs)| !outputs.is_empty()) else { continue };
            let input = JoinInput { source, outputs, parts: producer.parts() };
            let total = input.total_metrics(self.cluster).await?;
            inputs.push((input, total));
        }
        let (mut spilled, mut workers) = (BTreeMap::new(), self.cluster.worker_infos());
        let Some(memory) = self.cluster.memory_per_thread() else { return Ok(spilled) };
        let nbytes_max = memory / MEMORY_DIVISOR;
        let is_large = |task: &usize| inputs.iter().map(|(_, it)| it.part_nbytes(*task)).sum::<u64>() > nbytes_max;
        workers.retain(|worker| worker.nthreads > 0);
        // A limit of 0 is no limit.
        workers.sort_by_key(|worker| std::cmp::Reverse(worker.memory_limit.wrapping_sub(1)));
        for (task, worker) in (0..stage.tasks).filter(is_large).zip(workers.iter().cycle()) {
            spilled.insert(task, SpilledInputs { worker: worker.node.hex(), outputs: StageOutputs::new() });
        }
        for (input, total) in &inputs {
            let share = nbytes_max / inputs.len() as u64;
            let tasks: Vec<_> = spilled.iter_mut().filter(|(task, _)| total.part_nbytes(**task) > share).collect();
            if tasks.is_empty() {
                continue;
            }
            let by_output = input.metrics_by_output(self.cluster).await?;
            for (part, spilled) in tasks {
                let sizes: Vec<u64> = by_output.iter().map(|metrics| metrics.part_nbytes(*part)).collect();
                let mut outputs = Vec::new();
                for range in group_by_size(&sizes, partition_bytes_of(memory) / 2) {
                    outputs.push(self.cluster.submit(spilled.place(self.spill_call(input, range, *part)?)));
                }
                spilled.outputs.insert(input.source.exchange, outputs);
            }
        }
        Ok(spilled)
    }

    /// The call that writes one part of these outputs to disk.
    fn spill_call(&self, input: &JoinInput<'_>, range: Range<usize>, part: usize) -> Result<Call<Parts>> {
        let plan: Arc<dyn ExecutionPlan> = Arc::new(input.source.slice().with_spilling(true));
        let (exchange, outputs) = (input.source.exchange, range.len() as u32);
        let call = StageCall {
            plan: Some(Buffer(codec::encode(&plan)?.to_wire_bytes()?)),
            settings: Arc::clone(self.settings),
            partition: 0,
            tasks: 1,
            exchanges: vec![ExchangeInputs { exchange, outputs, part: part as u32, is_parted: true }],
            wants_metrics: false,
            write: None,
        };
        let (plans, wholes) = (Vec::<Future<Buffer>>::new(), Vec::<Future<Parts>>::new());
        let call = stage::task(call, plans, wholes, input.outputs[range].to_vec());
        Ok(call.part(part, input.parts + 1, 0).label(format!("{}, spill a large input", self.label)))
    }
}

/// Divides items into consecutive ranges of at most `nbytes_max`. A larger item is a range of its own.
fn group_by_size(sizes: &[u64], nbytes_max: u64) -> Vec<Range<usize>> {
    let (mut ranges, mut nbytes) = (Vec::<Range<usize>>::new(), 0);
    for (index, size) in sizes.iter().enumerate() {
        nbytes += size;
        match ranges.last_mut() {
            Some(range) if nbytes <= nbytes_max => range.end += 1,
            _ => {
                ranges.push(index..index + 1);
                nbytes = *size;
            }
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_cover_all_items_and_respect_the_limit() {
        assert_eq!(group_by_size(&[4, 6, 1, 30, 0, 5], 10), [0..2, 2..3, 3..4, 4..6]);
        assert!(group_by_size(&[], 10).is_empty());
    }
}
