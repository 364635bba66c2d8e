//! The shuffle reader: the leaf of a stage's plan that reads the outputs of an upstream stage.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::record_batch::RecordBatch;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, Partitioning};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType, SchedulingType};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::stream;
use starling_runtime::parts::Parts;

use crate::plan::node_macros::fixed_node_methods;
use starling_frame_common::batches::Batches;

/// How a stage's outputs map to the partitions of an [`ExchangeSourceExec`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeRead {
    /// Partition `p` is the concatenation of part `p` of every output.
    Part,
    /// Partition `p` is the sorted merge of part `p` of every output.
    MergePart,
    /// There is one partition: the concatenation of all outputs.
    Gather,
    /// Partition `p` is output `p`.
    Each,
}

impl ExchangeRead {
    /// True if a partition takes one part of each output, and not whole outputs.
    pub(crate) fn reads_one_part(self) -> bool {
        matches!(self, ExchangeRead::Part | ExchangeRead::MergePart)
    }
}

/// Reads the outputs of a stage, from the [`TaskInputs`] in the task's session.
#[derive(Debug)]
pub(crate) struct ExchangeSourceExec {
    /// The number of the upstream stage.
    pub(crate) exchange: u32,
    /// The number of the stage's outputs.
    pub(crate) outputs: u32,
    pub(crate) read: ExchangeRead,
    /// True if this is the whole plan of a task that writes its input to disk.
    pub(crate) is_spilling: bool,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

/// The outputs that a task was given, by exchange.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskInputs {
    /// For each exchange: its number, the part to read of each output, and the outputs.
    pub(crate) exchanges: Vec<(u32, usize, Vec<Arc<Parts>>)>,
}

impl ExchangeSourceExec {
    /// `equivalence` are the properties of each output. Their order holds for a partition only if it is one output or a
    /// merge.
    pub(crate) fn new(
        exchange: u32,
        outputs: u32,
        read: ExchangeRead,
        mut equivalence: EquivalenceProperties,
        partitioning: Partitioning,
    ) -> ExchangeSourceExec {
        if !matches!(read, ExchangeRead::Each | ExchangeRead::MergePart) && outputs != 1 {
            equivalence.clear_orderings();
        }
        let properties =
            PlanProperties::new(equivalence, partitioning, EmissionType::Incremental, Boundedness::Bounded)
                .with_scheduling_type(SchedulingType::Cooperative);
        ExchangeSourceExec {
            exchange,
            outputs,
            read,
            is_spilling: false,
            properties: Arc::new(properties),
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }

    /// The leaf for one task: a single partition.
    pub(crate) fn slice(&self) -> ExchangeSourceExec {
        let partitioning = match self.properties.output_partitioning() {
            Partitioning::Hash(exprs, _) => Partitioning::Hash(exprs.clone(), 1),
            _ => Partitioning::UnknownPartitioning(1),
        };
        ExchangeSourceExec {
            exchange: self.exchange,
            outputs: self.outputs,
            read: self.read,
            is_spilling: self.is_spilling,
            properties: Arc::new((*self.properties).clone().with_partitioning(partitioning)),
            metrics: self.metrics.clone(),
        }
    }

    pub(crate) fn with_spilling(self, is_spilling: bool) -> ExchangeSourceExec {
        ExchangeSourceExec { is_spilling, ..self }
    }

    /// The number of bytes that the sliced leaf reads in this task.
    pub(crate) fn nbytes(&self, context: &TaskContext) -> Option<u64> {
        let (outputs, part) = self.outputs_of(context).ok()?;
        outputs.iter().map(|output| output.nbytes_of(part).ok()).sum()
    }

    fn outputs_of(&self, context: &TaskContext) -> Result<(Vec<Arc<Parts>>, usize)> {
        let missing = || {
            let what = format!("exchange {} is not among the inputs of this task", self.exchange);
            DataFusionError::Internal(what)
        };
        let inputs = context.session_config().get_extension::<TaskInputs>().ok_or_else(missing)?;
        let entry = inputs.exchanges.iter().find(|entry| entry.0 == self.exchange).ok_or_else(missing)?;
        Ok((entry.2.clone(), entry.1))
    }
}

/// The batches in one part of an output.
pub(crate) fn batches_of(output: &Parts, part: usize) -> Result<Arc<Batches>> {
    let batches = output.get::<Batches>(part).map_err(|error| DataFusionError::External(Box::new(error)))?;
    batches.ok_or_else(|| DataFusionError::Internal(format!("part {part} of an output is missing")))
}

impl DisplayAs for ExchangeSourceExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let read = match self.read {
            ExchangeRead::Part => "part of each",
            ExchangeRead::MergePart => "part of each, merged",
            ExchangeRead::Gather => "all",
            ExchangeRead::Each => "each",
        };
        write!(f, "ExchangeSourceExec: stage={}, outputs={}, read={read}", self.exchange, self.outputs)?;
        write!(f, ", partitioning={}", self.properties.output_partitioning())
    }
}

impl ExecutionPlan for ExchangeSourceExec {
    fn name(&self) -> &'static str {
        "ExchangeSourceExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fixed_node_methods!();

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (outputs, part) = self.outputs_of(&context)?;
        // Below an operator that takes all partitions the leaf is not sliced, and reads the part of each partition.
        let is_sliced = self.properties.output_partitioning().partition_count() == 1;
        let part = if is_sliced || !self.read.reads_one_part() { part } else { partition };
        if self.read == ExchangeRead::MergePart && outputs.len() > 1 {
            return self.merge(outputs, part, &context);
        }
        let outputs = match self.read {
            ExchangeRead::Each => {
                let missing = || DataFusionError::Internal(format!("output {partition} of an exchange is missing"));
                vec![outputs.get(partition).cloned().ok_or_else(missing)?]
            }
            _ => outputs,
        };
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let mut batches = Batches::iter_shared(Arc::default());
        let mut outputs = outputs.into_iter();
        let all_batches = std::iter::from_fn(move || {
            loop {
                if let Some(batch) = batches.next() {
                    return Some(batch.map_err(DataFusionError::from));
                }
                match batches_of(&*outputs.next()?, part) {
                    Ok(next_batches) => batches = Batches::iter_shared(next_batches),
                    Err(error) => return Some(Err(error)),
                }
            }
        });
        let counted = all_batches.inspect(move |batch: &Result<RecordBatch>| {
            if let Ok(batch) = batch {
                metrics.record_output(batch.num_rows());
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::iter(counted))))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

impl ExchangeSourceExec {
    /// Merges one part of all outputs, by exposing each output as a partition of a temporary leaf.
    fn merge(
        &self,
        outputs: Vec<Arc<Parts>>,
        part: usize,
        context: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let ordering = self.properties.equivalence_properties().output_ordering();
        let ordering = ordering
            .ok_or_else(|| DataFusionError::Internal("an exchange merges outputs that have no order".to_owned()))?;
        let per_output = ExchangeSourceExec::new(
            self.exchange,
            outputs.len() as u32,
            ExchangeRead::Each,
            self.properties.equivalence_properties().clone(),
            Partitioning::UnknownPartitioning(outputs.len()),
        );
        let inputs = TaskInputs { exchanges: vec![(self.exchange, part, outputs)] };
        let config = context.session_config().clone().with_extension(Arc::new(inputs));
        let context = Arc::new(TaskContext::new(
            context.task_id(),
            context.session_id(),
            config,
            context.scalar_functions().clone(),
            context.higher_order_functions().clone(),
            context.aggregate_functions().clone(),
            context.window_functions().clone(),
            context.runtime_env(),
        ));
        SortPreservingMergeExec::new(ordering, Arc::new(per_output)).execute(0, context)
    }
}
