//! SQL queries of Python clients. Rows pass between Python and a query as Arrow streams in shared memory.
//!
//! ```text
//!  JSON (request) -> plan -> stages (execute) -> the client
//!                     ^                     |-> files (partition_file, join_write)
//!                     |                     `-> partitions (layout, ranges, convert) -> Python tasks
//!  Python tasks -> a table (convert, input_table)
//! ```

mod convert;
mod dask_partition;
mod execute;
mod input_table;
mod join_write;
mod layout;
mod notes;
mod partition_file;
mod partition_files;
mod ranges;
mod request;
mod stability;
mod storage;

use std::sync::Arc;

use bytes::Bytes;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::LogicalPlan;
use futures::future::{self, BoxFuture};
use futures::{FutureExt, TryFutureExt};
use starling_client::{Cluster, QueryHandler, QueryRows, SubmissionScope};
use starling_files::paths::without_references;
use starling_runtime::task::Future;
use starling_runtime::value::Value;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, oneshot};

pub(crate) use self::dask_partition::dask_partition_function;
use self::execute::run_plan;
use self::input_table::MeasureInputs;
pub(crate) use self::input_table::encode_statistics;
use self::join_write::run_join_write;
use self::partition_file::{scan_in_order, write_rows};
pub(crate) use self::partition_files::PartitionFilesExec;
pub(crate) use self::ranges::encode_sample;
use self::request::QueryRequest;
use crate::exec::inspection::outputs::wait_for_all;
use crate::exec::mesh_exec::expect_large_inputs;
use crate::notes::NoteScope;
use crate::{FrameExt, recursion};

inventory::submit! { QueryHandler(answer_query) }

/// Held while a query's tables are registered and it is planned, so that a concurrent query cannot replace them.
static PLANNING_LOCK: Mutex<()> = Mutex::const_new(());

/// Limits the threads that plan. They come from the runtime's blocking pool, which they also need to read files.
static PLANNER_PERMITS: Semaphore = Semaphore::const_new(8);

/// Runs a query that the Python package has encoded as JSON.
fn answer_query(
    cluster: Cluster,
    query: Bytes,
    inputs: Vec<Future<Value>>,
) -> BoxFuture<'static, Result<QueryRows, String>> {
    let mut query: QueryRequest = match serde_json::from_slice(&query) {
        Ok(query) => query,
        Err(error) => {
            return future::err(without_references(&format!("this release cannot read the query: {error}"))).boxed();
        }
    };
    // The user has not written the queries of dask.dataframe, so their notes would only confuse.
    let notes = if query.is_isolated { NoteScope::default() } else { NoteScope::collecting() };
    let answering = Box::pin(async move {
        let (frames, destination, file) = (cluster.frames(), query.destination, query.file.take());
        if let Some(write) = query.join_write.take() {
            let planning = on_planner_thread(Box::pin(async move {
                let state = query.open_tables(&frames, &inputs).await?;
                let plan = Box::pin(write.plan(&frames, &state, &query.sql)).await.map_err(error_message)?;
                Ok((frames, state, plan))
            }));
            let (frames, state, plan) = planning.await?;
            with_deep_stack(run_join_write(&frames, &state, plan).boxed()).await?;
            return Ok(QueryRows::Fetched(Bytes::new()));
        }
        let partition_column = query.partition_column.take();
        let planning_guard = if query.is_isolated { None } else { Some(PLANNING_LOCK.lock().await) };
        let logical = on_planner_thread(Box::pin(async move {
            let (state, plan) = query.plan(&frames, &inputs).await?.into_parts();
            drop(planning_guard);
            let inputs_to_measure = if may_join(&plan).map_err(error_message)? { inputs } else { Vec::new() };
            Ok((Box::new(state), plan, inputs_to_measure))
        }));
        let (mut state, plan, inputs_to_measure) = logical.await?;
        // Join reordering needs the sizes of the inputs. Other queries read each partition as soon as it is ready.
        if !inputs_to_measure.is_empty() {
            wait_for_all(&inputs_to_measure).await.map_err(error_message)?;
            state.config_mut().set_extension(Arc::new(MeasureInputs));
        }
        drop(inputs_to_measure);
        if file.is_some() {
            scan_in_order(&mut state);
        }
        let physical = on_planner_thread(Box::pin(async move {
            let plan = state.create_physical_plan(&plan).await.map_err(error_message)?;
            Ok((state, plan))
        }));
        let (state, plan) = physical.await?;
        with_deep_stack(async { expect_large_inputs(&plan, &cluster) }.boxed()).await?;
        if let Some(file) = file {
            with_deep_stack(write_rows(cluster, state, plan, file).boxed()).await?;
            return Ok(QueryRows::Fetched(Bytes::new()));
        }
        with_deep_stack(run_plan(cluster, state, plan, destination, partition_column).boxed()).await
    });
    notes.run(answering).map_err(|message| without_references(&message)).boxed()
}

/// True if the plan has a join, or a subquery that may become one.
fn may_join(plan: &LogicalPlan) -> Result<bool> {
    let end = plan.apply_with_subqueries(|node| {
        let is_join = matches!(node, LogicalPlan::Join(_) | LogicalPlan::Subquery(_));
        Ok(if is_join { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(end == TreeNodeRecursion::Stop)
}

/// Runs `work` on a blocking thread, with enough stack for any statement. On a runtime thread, a long statement would
/// delay the client's other requests and its keep-alives. Dropping the future cancels the work.
async fn on_planner_thread<T: Send + 'static>(work: BoxFuture<'static, Result<T, String>>) -> Result<T, String> {
    let work = SubmissionScope::current().run(NoteScope::current().run(work));
    let permit = PLANNER_PERMITS.acquire().await;
    let (_cancel_on_drop, cancelled) = oneshot::channel::<()>();
    let thread = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        Handle::current().block_on(recursion::with_statement_stack(recursion::LEVELS_MAX, async {
            tokio::select! {
                outcome = work => outcome,
                _ = cancelled => Err("the query was cancelled".to_owned()),
            }
        }))
    });
    thread.await.unwrap_or_else(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(error) => Err(error.to_string()),
    })
}

async fn with_deep_stack<T>(work: BoxFuture<'_, Result<T>>) -> Result<T, String> {
    recursion::with_statement_stack(recursion::LEVELS_MAX, work).await.map_err(error_message)
}

/// The message of the exception that the client raises.
fn error_message(error: DataFusionError) -> String {
    without_references(&error.strip_backtrace())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn answer(sql: &str) -> Result<Bytes, String> {
        let cluster = Cluster::local(1).await.unwrap();
        let query = serde_json::json!({ "sql": sql }).to_string();
        let rows = QueryHandler::linked().unwrap().0(cluster.clone(), query.into(), Vec::new()).await;
        cluster.shutdown().await;
        let QueryRows::Fetched(rows) = rows? else { panic!("the rows have stayed on the workers") };
        Ok(rows)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rows_come_as_an_arrow_stream() {
        let rows = answer("SELECT 1 AS one").await.unwrap();
        // The marker with which a message begins.
        assert_eq!(rows[..4], [0xFF; 4]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_invalid_query_is_an_error() {
        assert!(answer("SELEC 1").await.unwrap_err().contains("SELEC"));
    }
}
