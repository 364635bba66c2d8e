//! The client side of a write. It waits for the files of all partitions, commits them by renaming, and returns the row
//! count. If anything fails before that, or the query is dropped, it removes the files.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{Array, AsArray, RecordBatch, UInt64Array};
use datafusion::arrow::datatypes::UInt64Type;
use datafusion::common::config::ConfigOptions;
use datafusion::datasource::sink::DataSinkExec;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties};
use futures::future::try_join_all;
use futures::{TryStreamExt, stream};
use starling_client::{Cluster, WeakCluster};
use starling_runtime::task::ClientError;

use super::replaced_partitions::ReplacedPartitions;
use super::take_back::{remove, with_left_files};
use super::{Target, WriteFilesExec, WriteTask, copy_context, write_error};
use crate::exec::mesh_exec::{MeshExec, MeshSession};
use crate::plan::node_macros::unary_node_methods;
use crate::plan::statement::Statement;
use starling_files::output_commit::{ByNode, WriteCleanup, WriteError, publish_all, random, wait_for_dropped_writes};

/// The number of attempts, if uncommitted files are lost with their nodes. Each attempt recomputes everything.
const ATTEMPTS_MAX: usize = 3;

/// The root of a plan that writes files on the cluster. It returns one row with the number of written rows, as
/// [`DataSinkExec`] does.
#[derive(Debug)]
pub(crate) struct WriteExec {
    /// A [`MeshExec`], each of whose partitions writes a file.
    input: Arc<dyn ExecutionPlan>,
    target: Target,
    cluster: WeakCluster,
    properties: Arc<PlanProperties>,
}

impl WriteExec {
    /// `None` if the plan writes no files, or only the client can write them.
    ///
    /// # Errors
    /// A node of the plan cannot be sent to workers, or cannot be cut.
    pub(crate) fn try_new(
        plan: &Arc<dyn ExecutionPlan>,
        session: &MeshSession,
        options: &ConfigOptions,
        statement: &Arc<Statement>,
    ) -> Result<Option<WriteExec>> {
        let Some(sink) = plan.downcast_ref::<DataSinkExec>() else { return Ok(None) };
        let Some(target) = Target::of(sink.sink()).filter(|target| target.is_accessible_to_workers(&session.files))
        else {
            return Ok(None);
        };
        let input = match sink.input().downcast_ref::<CoalescePartitionsExec>() {
            Some(coalesce) if coalesce.fetch().is_none() && !target.is_file() => Arc::clone(coalesce.input()),
            _ => Arc::clone(sink.input()),
        };
        let Some(files) = WriteFilesExec::try_new(sink, input)? else { return Ok(None) };
        let target = files.target().clone();
        let files: Arc<dyn ExecutionPlan> = Arc::new(files);
        if target.is_file() && files.output_partitioning().partition_count() != 1 {
            return Err(DataFusionError::Internal(
                "a single file cannot be written from several partitions".to_owned(),
            ));
        }
        Ok(Some(WriteExec {
            input: Arc::new(MeshExec::try_new(&files, session, options, statement)?),
            target,
            cluster: session.cluster.clone(),
            properties: Arc::clone(plan.properties()),
        }))
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(WriteExec {
            input,
            target: self.target.clone(),
            cluster: self.cluster.clone(),
            properties: Arc::clone(&self.properties),
        }))
    }
}

impl DisplayAs for WriteExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WriteExec: {}", self.target)
    }
}

impl ExecutionPlan for WriteExec {
    fn name(&self) -> &'static str {
        "WriteExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    unary_node_methods!();

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let shutdown_error = || DataFusionError::Execution("the session's cluster has been shut down".to_owned());
        let cluster = self.cluster.upgrade().ok_or_else(shutdown_error)?;
        let run = WriteRun { input: Arc::clone(&self.input), target: self.target.clone(), cluster };
        let schema = self.schema();
        let row = async move {
            let rows = run.write(&context).await?;
            Ok(RecordBatch::try_new(schema, vec![Arc::new(UInt64Array::from(vec![rows]))])?)
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(row))))
    }
}

/// The state that a [`WriteExec`] needs to run.
struct WriteRun {
    input: Arc<dyn ExecutionPlan>,
    target: Target,
    cluster: Cluster,
}

/// The row that a task returns for a file.
struct WrittenFile {
    rows: u64,
    /// The temporary path of the file, if it is not committed yet.
    path: Option<String>,
    node: String,
    /// Its partition directory with a trailing slash, or empty.
    directory: String,
}

fn client_error(error: ClientError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

impl WriteRun {
    async fn write(&self, context: &Arc<TaskContext>) -> Result<u64> {
        wait_for_dropped_writes(&self.cluster, &self.target.url).await;
        let mut attempts = 1;
        loop {
            let write_id = random();
            let cleanup = self.cleanup(write_id)?;
            let outcome = self.write_once(write_id, context).await;
            let cleaned = cleanup.end(matches!(outcome, Ok((_, 0)))).await;
            // A single file is never taken back, so its cleanup can leave only hidden files.
            let problem = cleaned.err().filter(|_| !self.target.is_file());
            let error = match outcome {
                Ok((rows, 0)) => return Ok(rows),
                // Another attempt would double the rows of files that are left.
                Ok((_, lost)) if attempts < ATTEMPTS_MAX && problem.is_none() => {
                    tracing::warn!(lost, "files were lost with their nodes: everything is written again");
                    attempts += 1;
                    continue;
                }
                Ok((_, lost)) => write_error(WriteError::Lost { files: lost }),
                Err(error) => error,
            };
            return Err(match problem {
                Some(problem) => with_left_files(error, &problem),
                None => error,
            });
        }
    }

    /// The cleanup guard for one attempt.
    fn cleanup(&self, write_id: u64) -> Result<WriteCleanup> {
        if self.target.is_local() {
            return Ok(WriteCleanup::on_disks(&self.cluster, write_id, self.target.directory_path()?));
        }
        let undo = (!self.target.is_file()).then(|| remove::task(write_id, self.target.clone()));
        Ok(WriteCleanup::in_store(&self.cluster, write_id, self.target.url.clone(), undo))
    }

    /// Runs one attempt. Returns the number of rows, and of files that were lost before the commit.
    async fn write_once(&self, write_id: u64, context: &Arc<TaskContext>) -> Result<(u64, usize)> {
        let context = with_write_id(context, write_id);
        let partitions = 0..self.input.output_partitioning().partition_count();
        let outputs = partitions.map(|partition| self.input.execute(partition, Arc::clone(&context)));
        let outputs = outputs.collect::<Result<Vec<_>>>()?;
        let read = outputs.into_iter().map(|output| async { parse_written_files(output.try_collect().await?) });
        let files = try_join_all(read).await?;
        if let Some(replaced) = context.session_config().get_extension::<ReplacedPartitions>() {
            replaced.record(files.iter().flatten().map(|file| file.directory.as_str()))?;
        }

        let mut renames: ByNode<(String, String)> = ByNode::new();
        for (partition, files) in files.iter().enumerate() {
            for file in files {
                let Some(path) = &file.path else { continue };
                let name = self.target.path_of(&(file.directory.clone() + &self.target.name(write_id, partition)))?;
                renames.entry(file.node.clone()).or_default().push((path.clone(), name));
            }
        }
        let commits = publish_all(&self.cluster, renames, !self.target.is_file()).await;
        let lost = commits.into_values().sum::<Result<usize, _>>().map_err(client_error)?;
        Ok((files.iter().flatten().map(|file| file.rows).sum(), lost))
    }
}

/// A copy of the context that passes the id of the write attempt to tasks.
fn with_write_id(context: &TaskContext, write_id: u64) -> Arc<TaskContext> {
    let config = context.session_config().clone().with_extension(Arc::new(WriteTask { write: write_id, partition: 0 }));
    Arc::new(copy_context(context).with_session_config(config))
}

fn parse_written_files(batches: Vec<RecordBatch>) -> Result<Vec<WrittenFile>> {
    let malformed_error =
        || DataFusionError::Internal("a task that writes files must return a row for each".to_owned());
    let mut files = Vec::new();
    for batch in &batches {
        let [rows, path, node, directory] = batch.columns() else { return Err(malformed_error()) };
        let rows = rows.as_primitive_opt::<UInt64Type>().ok_or_else(malformed_error)?;
        let strings = [path, node, directory].map(|column| column.as_string_opt::<i32>());
        let [Some(path), Some(node), Some(directory)] = strings else { return Err(malformed_error()) };
        files.extend((0..batch.num_rows()).map(|row| WrittenFile {
            rows: rows.value(row),
            path: path.is_valid(row).then(|| path.value(row).to_owned()),
            node: node.value(row).to_owned(),
            directory: directory.value(row).to_owned(),
        }));
    }
    Ok(files)
}
