//! The writes that run in the client: Arrow files, stores that only its session has, and plans that workers cannot run.
//!
//! No file appears before the sink has succeeded. If one of a directory's files then fails, the others are taken back.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::datasource::sink::{DataSink, DataSinkExec};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan};
use futures::{StreamExt, stream};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use starling_files::output_commit::{UnsettledWrite, wait_for_dropped_writes};
use starling_files::stores::StopSignal;

use super::file_sink_config;
use super::replaced_partitions::ReplacedPartitions;
use super::staging::{StagedDestination, StagedFile, StagedWrite, run_detached, stage};
use super::take_back::{take_back, with_left_files};
use crate::exec::mesh_exec::{MeshExec, MeshSession};

const CONCURRENT_COMMITS: usize = 8;

/// Makes the file sinks that run in the client stage their files. It must be the last rewrite, since it hides their
/// types.
pub(crate) fn with_staged_sinks(plan: Arc<dyn ExecutionPlan>, logical: &LogicalPlan) -> Result<Arc<dyn ExecutionPlan>> {
    let mut statement = logical;
    let output = loop {
        match (statement, statement.inputs().first()) {
            (LogicalPlan::Copy(copy), _) => break Some(ListingTableUrl::parse(&copy.output_url)?.prefix().clone()),
            (LogicalPlan::Dml(_), _) => break None,
            (_, Some(&input)) => statement = input,
            (_, None) => return Ok(plan),
        }
    };
    let is_partitioned = matches!(statement, LogicalPlan::Copy(copy) if !copy.partition_by.is_empty());
    let rewritten = plan.transform_down(|node| {
        if node.is::<MeshExec>() {
            return Ok(Transformed::new(node, false, TreeNodeRecursion::Jump));
        }
        let Some(exec) = node.downcast_ref::<DataSinkExec>().filter(|exec| writes_files(exec.sink())) else {
            return Ok(Transformed::no(node));
        };
        let marks_names = is_partitioned && file_sink_config(exec.sink()).is_none();
        let sink = Arc::new(StagingSink { original: exec.clone(), output: output.clone(), marks_names });
        let staged = DataSinkExec::new(Arc::clone(exec.input()), sink, exec.sort_order().clone());
        Ok(Transformed::new(Arc::new(staged) as Arc<dyn ExecutionPlan>, true, TreeNodeRecursion::Jump))
    });
    rewritten.data()
}

/// A program's own sink is left alone, since it may depend on seeing what it has written.
fn writes_files(sink: &dyn DataSink) -> bool {
    // The type of Arrow's sink is private.
    file_sink_config(sink).is_some() || format!("{sink:?}") == "ArrowFileSink"
}

#[derive(Debug)]
struct StagingSink {
    /// Holds the sink.
    original: DataSinkExec,
    /// The target of `COPY`. Only a file with this very path can replace an old one. All others have new names.
    output: Option<Path>,
    /// Set for partitioned Arrow files, whose names would not show that Starling has written them.
    marks_names: bool,
}

impl StagingSink {
    fn record_partitions(&self, files: &[StagedFile], context: &TaskContext) -> Result<()> {
        let replaced = context.session_config().get_extension::<ReplacedPartitions>();
        let (Some(replaced), Some(output)) = (replaced, &self.output) else { return Ok(()) };
        replaced
            .record(files.iter().filter_map(|file| file.destination.location.as_ref().strip_prefix(output.as_ref())))
    }
}

impl DisplayAs for StagingSink {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.original.sink().fmt_as(format, f)
    }
}

#[async_trait]
impl DataSink for StagingSink {
    fn metrics(&self) -> Option<MetricsSet> {
        self.original.sink().metrics()
    }

    fn schema(&self) -> &SchemaRef {
        self.original.sink().schema()
    }

    async fn write_all(&self, rows: SendableRecordBatchStream, context: &Arc<TaskContext>) -> Result<u64> {
        let StagedWrite { rows, files } = stage(self.original.sink(), rows, context, self.marks_names).await?;
        if let Err(error) = self.record_partitions(&files, context) {
            for file in files {
                file.abort().await;
            }
            return Err(error);
        }
        let Some(first) = files.first().map(|file| &file.destination) else { return Ok(rows) };
        let session = context.session_config().get_extension::<MeshSession>();
        let mut unsettled = None;
        if let Some(cluster) = session.and_then(|session| session.cluster.upgrade()) {
            let url = format!("{}{}", first.store_url, self.output.as_ref().unwrap_or(&first.location));
            wait_for_dropped_writes(&cluster, &url).await;
            unsettled = Some(UnsettledWrite::new(&cluster, &url));
        }
        let output = self.output.clone();
        let commit = |stop| async move {
            let outcome = commit_all(files, output, stop).await;
            drop(unsettled);
            outcome
        };
        run_detached(commit).await?;
        Ok(rows)
    }
}

enum CommitOutcome {
    Visible(StagedDestination),
    Failed(StagedDestination, DataFusionError),
    Skipped,
}

/// Commits all files, or else takes back those with new names.
async fn commit_all(files: Vec<StagedFile>, output: Option<Path>, stop: StopSignal) -> Result<()> {
    let has_failed = AtomicBool::new(false);
    let commits: Vec<_> = files.into_iter().map(|file| commit_unless_failed(file, &has_failed, &stop)).collect();
    let outcomes: Vec<_> = stream::iter(commits).buffer_unordered(CONCURRENT_COMMITS).collect().await;
    let (mut visible, mut first_error) = (Vec::new(), None);
    for outcome in outcomes {
        match outcome {
            CommitOutcome::Visible(destination) => visible.push(destination),
            CommitOutcome::Failed(destination, error) => {
                first_error.get_or_insert(error);
                // The store may have completed the upload, although its answer was an error.
                if output.as_ref() != Some(&destination.location)
                    && destination.store.head(&destination.location).await.is_ok()
                {
                    visible.push(destination);
                }
            }
            CommitOutcome::Skipped => {}
        }
    }
    let Some(error) = first_error.or_else(|| stop.check().err().map(DataFusionError::from)) else { return Ok(()) };
    visible.retain(|destination| output.as_ref() != Some(&destination.location));
    let Some(first) = visible.first() else { return Err(error) };
    let locations = visible.iter().map(|destination| destination.location.clone()).collect();
    let Err(problem) = take_back(&*first.store, first.store_url.as_str(), locations).await else { return Err(error) };
    // Nobody gets the error of a cancelled write.
    tracing::warn!(problem, "the cleanup of a write has failed");
    Err(with_left_files(error, &problem))
}

async fn commit_unless_failed(file: StagedFile, has_failed: &AtomicBool, stop: &StopSignal) -> CommitOutcome {
    if has_failed.load(Ordering::Relaxed) {
        file.abort().await;
        return CommitOutcome::Skipped;
    }
    let destination = file.destination.clone();
    match file.commit(stop).await {
        Ok(()) => CommitOutcome::Visible(destination),
        Err(error) => {
            has_failed.store(true, Ordering::Relaxed);
            CommitOutcome::Failed(destination, error)
        }
    }
}
