//! The worker-side task that executes one partition of a stage.

use std::sync::Arc;

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryLimit;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use starling_client::CurrentNode;
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::value::{Buffer, Value};

use super::cancellation::{unless_cancelled, with_cancellation};
use super::exchange::{ExchangeSourceExec, TaskInputs};
use super::fingerprint::{attach_fingerprint, emits_states};
use super::memory::{FrameNode, OutputBudget, with_memory_advice};
use super::metrics::StageMetrics;
use super::node::{with_node_state, with_runtime};
use super::sink::OutputSink;
use super::slice::{PlanSlice, slice};
use crate::codec;
use crate::files::{self, FinalCheck};
use crate::functions::node_context;
use crate::plan::low_memory::build_side::with_small_build_sides;
use crate::plan::low_memory::merge_join::{is_out_of_memory, with_merge_joins};
use crate::plan::stages::stage_body;
use crate::read::bad_files::name_corrupt_file;
use crate::read::named_casts::with_named_casts;
use crate::read::parquet_adapter::with_row_selections;
use crate::read::parquet_scan::with_filtered_scans;
use crate::recursion;
use crate::write::{WriteTask, copy_context};

/// The arguments of a stage's task, apart from its inputs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StageCall {
    /// The stage's plan; `None` if the task's first input is the plan.
    pub(crate) plan: Option<Buffer>,
    /// The settings of the query's session that differ from the defaults.
    pub(crate) settings: Arc<Vec<(String, String)>>,
    /// The partition of the plan that the task runs.
    pub(crate) partition: u32,
    /// The number of tasks in the stage.
    pub(crate) tasks: u32,
    /// The exchanges of the inputs: first those in `wholes` (full outputs), then those in `parted` (single parts).
    pub(crate) exchanges: Vec<ExchangeInputs>,
    /// If set, the output has one more part with the operators' metrics.
    pub(crate) wants_metrics: bool,
    /// The id of the write attempt, if the stage writes files.
    pub(crate) write: Option<u64>,
}

/// The inputs of a task that come from one exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExchangeInputs {
    pub(crate) exchange: u32,
    /// The number of outputs.
    pub(crate) outputs: u32,
    /// The part that the task reads of each output.
    pub(crate) part: u32,
    /// True if only that part of each output was fetched.
    pub(crate) is_parted: bool,
}

/// A session extension: the partition of its stage that a task runs. In the sliced plan that is partition 0.
#[derive(Debug)]
pub(crate) struct TaskPartition(pub(crate) u32);

impl FrameNode {
    fn context(&self, call: &StageCall, inputs: TaskInputs, mode: MemoryMode) -> Result<Arc<TaskContext>> {
        let mut config = self.config.clone();
        for (key, value) in call.settings.iter() {
            config.options_mut().set(key, value)?;
        }
        if let (MemoryMode::LowMemory, MemoryLimit::Finite(bytes)) = (mode, self.runtime.memory_pool.memory_limit()) {
            config.options_mut().execution.sort_spill_reservation_bytes = bytes / LOW_MEMORY_SORT_DIVISOR;
        }
        let mut config =
            config.with_extension(Arc::new(inputs)).with_extension(Arc::new(TaskPartition(call.partition)));
        if let Some(write) = call.write {
            config.set_extension(Arc::new(WriteTask { write, partition: call.partition }));
        }
        Ok(Arc::new(node_context(config, Arc::clone(&self.runtime))?))
    }
}

/// Runs one partition of a stage.
///
/// The version of the task is DataFusion's, followed by two digits for our own encoding of plans and batches. Nodes
/// with another version must not run stages of the same query: they could hash rows to other partitions, and would
/// misread plans.
#[task(crate = starling_runtime, json = false, version = 55_02_00_03, module = "starling_collections::frame::stage")]
pub(crate) fn stage(
    call: &StageCall,
    plan: Vec<Arc<Buffer>>,
    wholes: Vec<Arc<Parts>>,
    parted: Vec<Arc<Parts>>,
) -> Result<Parts> {
    let plan = plan.first().map(|plan| &**plan).or(call.plan.as_ref());
    let plan = plan.ok_or_else(|| DataFusionError::Internal("a stage's task has no plan".to_owned()))?;
    let inputs = inputs_of(call, wholes, parted)?;
    let run = |mode| {
        let context = with_node_state(|state| state.context(call, inputs.clone(), mode))?;
        recursion::with_task_stack(plan.len(), || run(plan, call, &context, mode))
    };
    let outcome = match run(MemoryMode::Normal) {
        Err(error) if is_out_of_memory(&error) => run(MemoryMode::LowMemory),
        outcome => outcome,
    };
    outcome.map_err(|error| match CurrentNode::get() {
        Some(node) => with_memory_advice(error, node.memory()),
        None => error,
    })
}

/// In low-memory mode, a sort reserves the operators' memory divided by this for merging.
const LOW_MEMORY_SORT_DIVISOR: usize = 6;

/// How a partition trades speed for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemoryMode {
    /// As planned, which is fastest.
    Normal,
    /// The retry after memory was exhausted: with sort-merge joins, and with sorts that spill earlier.
    LowMemory,
}

/// Assigns the inputs to their exchanges.
fn inputs_of(call: &StageCall, wholes: Vec<Arc<Parts>>, parted: Vec<Arc<Parts>>) -> Result<TaskInputs> {
    let (mut wholes, mut parted) = (wholes.into_iter(), parted.into_iter());
    let mut exchanges = Vec::with_capacity(call.exchanges.len());
    for exchange in &call.exchanges {
        let inputs = if exchange.is_parted { &mut parted } else { &mut wholes };
        let outputs: Vec<Arc<Parts>> = inputs.take(exchange.outputs as usize).collect();
        if outputs.len() != exchange.outputs as usize {
            return Err(DataFusionError::Internal("a stage's task has too few inputs".to_owned()));
        }
        exchanges.push((exchange.exchange, exchange.part as usize, outputs));
    }
    Ok(TaskInputs { exchanges })
}

fn run(plan: &Buffer, call: &StageCall, context: &Arc<TaskContext>, mode: MemoryMode) -> Result<Parts> {
    let plan = &codec::decode(plan, context)?;
    let partitioning = plan.downcast_ref::<RepartitionExec>().map(RepartitionExec::partitioning);
    let partition = call.partition as usize;
    let sliced = slice(stage_body(plan), partition)?;
    let adapted = match mode {
        MemoryMode::Normal => with_small_build_sides(&sliced, context)?,
        MemoryMode::LowMemory => with_merge_joins(&sliced)?,
    };
    let PlanSlice { plan, origins } = adapted.unwrap_or(sliced);
    if plan.output_partitioning().partition_count() != 1 {
        return Err(DataFusionError::Internal("a slice has more than one partition".to_owned()));
    }
    let batch_size = context.session_config().batch_size();
    let budget = CurrentNode::get().and_then(|node| OutputBudget::of(node.memory(), node.store()));
    let is_spilling = plan.downcast_ref::<ExchangeSourceExec>().is_some_and(|source| source.is_spilling);
    let budget = if is_spilling { budget.map(OutputBudget::without_memory) } else { budget };
    let sink = OutputSink::new(&plan.schema(), partitioning, batch_size, partition, call.tasks as usize, budget)?;
    let mut sink = sink.with_fingerprint(partitioning, emits_states(&plan));
    let final_check = Arc::new(FinalCheck::new(files::check(&plan, &context.runtime_env())?));
    let write_context = call.write.map(|_| {
        let config = context.session_config().clone().with_extension(Arc::clone(&final_check));
        Arc::new(copy_context(context).with_session_config(config))
    });
    let context = write_context.as_ref().unwrap_or(context);
    let plain_plan = Arc::clone(&plan);
    let plan = with_cancellation(&with_filtered_scans(with_named_casts(with_row_selections(plan)?)?)?)?;
    with_runtime(|runtime| {
        runtime.block_on(unless_cancelled(async {
            let outcome = drain_into_sink(&mut sink, &plan, context).await;
            // A file that changed during the run may have caused any other error.
            final_check.run().await?;
            match outcome {
                Ok(()) => Ok(()),
                Err(error) => Err(Box::pin(name_corrupt_file(error, &plain_plan, context)).await),
            }
        }))
    })??;
    let fingerprint = sink.fingerprint();
    let parts = sink.finish()?;
    let metrics = call.wants_metrics.then(|| StageMetrics::of(&plan, &origins, &parts));
    let output = Parts::new(parts.into_iter().map(Value::live).chain(metrics.map(Value::live)).collect());
    Ok(attach_fingerprint(output, fingerprint))
}

async fn drain_into_sink(
    sink: &mut OutputSink,
    plan: &Arc<dyn ExecutionPlan>,
    context: &Arc<TaskContext>,
) -> Result<()> {
    let mut batches = plan.execute(0, Arc::clone(context))?;
    while let Some(batch) = batches.next().await {
        sink.push(batch?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use starling_runtime::task::Linked;
    use starling_runtime::task::inventory;

    /// If this test fails, adapt the version of the task to the new DataFusion.
    #[test]
    fn the_version_of_a_stage_is_that_of_datafusion() {
        let number =
            |version: &str| version.split('.').fold(0, |number, part| number * 100 + part.parse::<u32>().unwrap());
        let stage =
            inventory::iter::<Linked>().find(|linked| linked.0.name.ends_with("::frame::stage::stage")).unwrap();
        assert_eq!(stage.0.version / 100, number(datafusion::DATAFUSION_VERSION));
    }
}
