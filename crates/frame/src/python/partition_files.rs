//! The operator that writes consecutive partitions of a Dask frame, each to its own Parquet file.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::cast::as_int64_array;
use datafusion::common::{exec_datafusion_err, exec_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, Partitioning};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::partition_file::{PartitionFile, PartitionWriter};
use crate::exec::stage::TaskPartition;
use crate::plan::node_macros::unary_node_methods;

/// The files of a frame.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PartitionFiles {
    /// Its path is the directory, in which each file is named by the number of its partition.
    template: PartitionFile,
    pub(super) count: u32,
}

impl PartitionFiles {
    /// The partitions that one of `tasks` tasks writes.
    pub(super) fn partitions_of(&self, task: u32, tasks: u32) -> Range<i64> {
        let start = |task: u64| (task * u64::from(self.count) / u64::from(tasks.max(1))) as i64;
        start(task.into())..start(u64::from(task) + 1)
    }
}

/// Streams its input into files, and returns no rows. The input's last column is the number of each row's partition,
/// by which it is sorted.
#[derive(Debug)]
pub(crate) struct PartitionFilesExec {
    input: Arc<dyn ExecutionPlan>,
    files: PartitionFiles,
    /// The number of the input's partitions before the plan was sliced.
    tasks: u32,
    properties: Arc<PlanProperties>,
}

impl PartitionFilesExec {
    pub(super) fn new(input: Arc<dyn ExecutionPlan>, files: PartitionFiles, tasks: u32) -> PartitionFilesExec {
        let partitioning = Partitioning::UnknownPartitioning(input.output_partitioning().partition_count());
        let equivalence = EquivalenceProperties::new(input.schema());
        let properties = PlanProperties::new(equivalence, partitioning, EmissionType::Final, Boundedness::Bounded);
        PartitionFilesExec { input, files, tasks, properties: Arc::new(properties) }
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(PartitionFilesExec::new(input, self.files.clone(), self.tasks)))
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>> {
        postcard::to_allocvec(&(&self.files, self.tasks)).map_err(|error| DataFusionError::External(Box::new(error)))
    }

    pub(crate) fn decode(bytes: &[u8], input: Arc<dyn ExecutionPlan>) -> Result<PartitionFilesExec> {
        let (files, tasks) = postcard::from_bytes(bytes).map_err(|error| DataFusionError::External(Box::new(error)))?;
        Ok(PartitionFilesExec::new(input, files, tasks))
    }
}

impl DisplayAs for PartitionFilesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PartitionFilesExec: files={}, tasks={}", self.files.count, self.tasks)
    }
}

impl ExecutionPlan for PartitionFilesExec {
    fn name(&self) -> &'static str {
        "PartitionFilesExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    unary_node_methods!();

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let task = context.session_config().get_extension::<TaskPartition>().map_or(partition as u32, |task| task.0);
        let pending = self.files.partitions_of(task, self.tasks);
        let mut files = FileSequence { template: self.files.template.clone(), pending, current: None };
        let mut batches = self.input.execute(partition, context)?;
        let write = async move {
            while let Some(batch) = batches.try_next().await? {
                files.write(&batch)?;
            }
            files.finish()?;
            Ok::<_, DataFusionError>(stream::empty::<Result<RecordBatch>>())
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(write.boxed()).try_flatten().boxed())))
    }
}

/// Writes one file after the other. A partition without rows gets a file too.
struct FileSequence {
    template: PartitionFile,
    /// The partitions whose files are not begun.
    pending: Range<i64>,
    current: Option<(i64, PartitionWriter)>,
}

impl FileSequence {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let mut rows = batch.clone();
        let last =
            batch.num_columns().checked_sub(1).ok_or_else(|| exec_datafusion_err!("the query has no columns"))?;
        let partitions = rows.remove_column(last);
        let mut offset = 0;
        for run in as_int64_array(&partitions)?.values().chunk_by(|left, right| left == right) {
            self.writer_of(run[0])?.write(&rows.slice(offset, run.len()))?;
            offset += run.len();
        }
        Ok(())
    }

    fn writer_of(&mut self, partition: i64) -> Result<&mut PartitionWriter> {
        while self.pending.contains(&partition) {
            self.advance()?;
        }
        match &mut self.current {
            Some((current, writer)) if *current == partition => Ok(writer),
            _ => exec_err!("the rows of partition {partition} are out of order, or in the wrong task"),
        }
    }

    /// Completes the current file, and begins the next one if there is one.
    fn advance(&mut self) -> Result<()> {
        if let Some((_, writer)) = self.current.take() {
            writer.finish()?;
        }
        if let Some(partition) = self.pending.next() {
            self.current = Some((partition, PartitionWriter::create(&self.template.numbered(partition))?));
        }
        Ok(())
    }

    fn finish(mut self) -> Result<()> {
        while self.current.is_some() || !self.pending.is_empty() {
            self.advance()?;
        }
        Ok(())
    }
}
