//! Runs a physical plan, and returns its rows to the client or leaves them on the workers.
//!
//! All stages are submitted at once. Only the last operators, which gather their outputs, wait for the destination. The
//! rest of the plan is dropped by then, so that each input is released as soon as its readers are done.

use std::collections::{BTreeSet, HashMap};
use std::io::{BufWriter, Write};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, execute_stream};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use starling_client::{Cluster, PartitionLayout, QueryRows, StoredRows};
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;
use starling_runtime::value::Value;
use starling_runtime::value::shared::SharedWriter;

use super::convert::schema_stream;
use super::layout::export_partitions;
use super::notes::take_trailer;
use super::request::Destination;
use super::stability::Stability;
use super::with_deep_stack;
use crate::exec::failure::from_client_error;
use crate::exec::inspection::outputs::{Measure, measure_outputs, wait_for_all};
use crate::exec::mesh_exec::MeshExec;
use crate::exec::stored::StoredExec;
use crate::persist::{compute_and_store, run_subqueries};

/// With `Destination::BySize`, a result of up to this size goes to the client.
const SMALL_BYTES_MAX: u64 = 1 << 20;
/// A result with a `LIMIT` of up to this many rows also goes to the client, without waiting for all partitions.
const SMALL_LIMIT_MAX: usize = 100_000;

/// The key in the metadata of a result's schema whose value has the indices of the columns with a NULL, in JSON.
const NULL_COLUMNS_KEY: &str = "starling.null_columns";

/// The result of a query whose stages are done.
pub(super) struct StoredResult {
    pub(super) cluster: Cluster,
    pub(super) state: Box<SessionState>,
    /// The operators that gather the outputs, if any, above a [`StoredExec`].
    pub(super) gather: Arc<dyn ExecutionPlan>,
    pub(super) outputs: Arc<Vec<Future<Parts>>>,
    /// The size of each output in bytes.
    pub(super) sizes: Vec<u64>,
    pub(super) stability: Stability,
    pub(super) schema: Bytes,
    /// The column that assigns each row to a partition, if the client specified one.
    pub(super) partition_column: Option<String>,
    destination: Destination,
    /// The query's notes, which follow both its schema and its rows.
    trailer: Bytes,
    /// The schema and the trailer. Once the partitions are made, the schema may have [`NULL_COLUMNS_KEY`].
    annotated_schema: OnceLock<Vec<u8>>,
}

impl StoredResult {
    /// Finds the columns with a NULL, if they decide the dtypes of `to_dask`. `outputs` have the result's rows.
    pub(super) async fn find_null_columns(&self, outputs: &[Future<Parts>]) -> Result<()> {
        let schema = self.gather.schema();
        let has_no_nan = |field: &FieldRef| field.data_type().is_integer() || *field.data_type() == DataType::Boolean;
        let may_widen = schema.fields().iter().any(|field| field.is_nullable() && has_no_nan(field));
        if self.destination != Destination::BySize || !may_widen {
            return Ok(());
        }
        let found = Box::pin(measure_outputs::<Vec<usize>>(&self.cluster, outputs, Measure::NullColumns)).await?;
        if let Some(found) = found {
            let indices: BTreeSet<usize> = found.into_iter().flatten().collect();
            let mut schema = Arc::unwrap_or_clone(schema);
            schema.metadata.insert(NULL_COLUMNS_KEY.to_owned(), serde_json::json!(indices).to_string());
            let encoded = schema_stream(&schema)?.0;
            self.annotated_schema.get_or_init(|| [&encoded[..], &self.trailer[..]].concat());
        }
        Ok(())
    }
}

impl StoredRows for StoredResult {
    fn schema(&self) -> &[u8] {
        self.annotated_schema.get_or_init(|| [&self.schema[..], &self.trailer[..]].concat())
    }

    fn fetch(&self) -> BoxFuture<'_, Result<Bytes, String>> {
        with_deep_stack(collect(Arc::clone(&self.gather), &self.state, || Ok(self.trailer.clone())).boxed()).boxed()
    }

    fn partitions(&self, layout: PartitionLayout) -> BoxFuture<'_, Result<Vec<Future<Value>>, String>> {
        with_deep_stack(export_partitions(self, layout).boxed()).boxed()
    }
}

pub(super) async fn run_plan(
    cluster: Cluster,
    state: Box<SessionState>,
    plan: Arc<dyn ExecutionPlan>,
    destination: Destination,
    partition_column: Option<String>,
) -> Result<QueryRows> {
    let plan = run_subqueries(plan, &state).await?;
    let (gather, outputs, stability) = if let Some(distributed) = gathered_stages(&plan) {
        let stability = Stability::of(distributed.original_plan())?;
        let (outputs, skipped_rows) = distributed.start(state.config_options(), state.config().get_extension()).await?;
        let outputs = Arc::new(outputs);
        let gather = replace_stages_with_outputs(plan, &outputs)?;
        skipped_rows.await?;
        (gather, outputs, stability)
    } else if destination == Destination::Workers {
        let (outputs, plan) = compute_and_store(plan, &state).await?;
        let outputs = Arc::new(outputs);
        (scan_outputs(&plan, &outputs), outputs, Stability::of(&plan)?)
    } else {
        return collect(plan, &state, take_trailer).await.map(QueryRows::Fetched);
    };
    let has_small_limit = gather.exists(|node| Ok(node.fetch().is_some_and(|rows| rows <= SMALL_LIMIT_MAX)))?;
    if destination == Destination::Workers || destination == Destination::BySize && !has_small_limit {
        let sizes = wait_for_sizes(&cluster, &outputs).await?;
        if destination == Destination::Workers || sizes.iter().sum::<u64>() > SMALL_BYTES_MAX {
            let schema = schema_stream(&gather.schema())?.0;
            let result = StoredResult {
                cluster,
                state,
                gather,
                outputs,
                sizes,
                stability,
                schema,
                partition_column,
                destination,
                trailer: take_trailer()?,
                annotated_schema: OnceLock::new(),
            };
            return Ok(QueryRows::Stored(Arc::new(result)));
        }
    }
    collect(gather, &state, take_trailer).await.map(QueryRows::Fetched)
}

/// The stages of a plan that only gathers their outputs. `None` if the client does more, as for `COPY` and `EXPLAIN`.
fn gathered_stages(plan: &Arc<dyn ExecutionPlan>) -> Option<&MeshExec> {
    let gathers = plan.is::<SortPreservingMergeExec>()
        || plan.is::<CoalescePartitionsExec>()
        || plan.is::<GlobalLimitExec>()
        || plan.is::<ProjectionExec>();
    if gathers { gathered_stages(plan.children().pop()?) } else { plan.downcast_ref() }
}

/// The plan with these outputs in place of its stages.
fn replace_stages_with_outputs(
    plan: Arc<dyn ExecutionPlan>,
    outputs: &Arc<Vec<Future<Parts>>>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let replaced = plan.transform_down(|node| {
        Ok(if node.is::<MeshExec>() { Transformed::yes(scan_outputs(&node, outputs)) } else { Transformed::no(node) })
    });
    replaced.data()
}

fn scan_outputs(plan: &Arc<dyn ExecutionPlan>, outputs: &Arc<Vec<Future<Parts>>>) -> Arc<dyn ExecutionPlan> {
    Arc::new(StoredExec::new(plan.schema(), Arc::clone(outputs), plan.output_ordering().cloned()))
}

/// The size of each output in bytes. An output that was just lost is assumed to be as large as the largest.
pub(super) async fn wait_for_sizes(cluster: &Cluster, outputs: &[Future<Parts>]) -> Result<Vec<u64>> {
    wait_for_all(outputs).await?;
    let replicas = cluster.who_has(outputs).await.map_err(from_client_error)?;
    let sizes: HashMap<_, _> = replicas.into_iter().map(|(task, _, nbytes)| (task, nbytes)).collect();
    let largest = sizes.values().copied().max().unwrap_or(SMALL_BYTES_MAX + 1);
    Ok(outputs.iter().map(|output| sizes.get(&output.task()).copied().unwrap_or(largest)).collect())
}

/// Runs a plan in the client, and returns its rows as an Arrow stream in shared memory. `trailer` is called once the
/// plan has ended, for the bytes that follow the stream.
async fn collect(
    plan: Arc<dyn ExecutionPlan>,
    state: &SessionState,
    trailer: impl FnOnce() -> Result<Bytes> + Send,
) -> Result<Bytes> {
    let mut batches = execute_stream(plan, state.task_ctx())?;
    let mut shared_writer = SharedWriter::create()?;
    let mut writer = StreamWriter::try_new(BufWriter::new(&mut shared_writer), &batches.schema())?;
    while let Some(batch) = batches.next().await {
        writer.write(&batch?)?;
    }
    writer.finish()?;
    drop((writer, batches));
    shared_writer.write_all(&trailer()?)?;
    Ok(shared_writer.finish()?)
}
