//! SQL queries of Python clients. Their rows go back in Arrow's stream format, in shared memory.

use std::collections::BTreeMap;
use std::io::BufWriter;

use bytes::Bytes;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::error::DataFusionError;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::prelude::DataFrame;
use futures::StreamExt;
use futures::future::BoxFuture;
use serde::Deserialize;
use starling_client::{Cluster, QueryAnswerer};
use starling_runtime::value::shared::SharedWriter;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, oneshot};

use crate::parameters::Parameters;
use crate::planning::plan_text;
use crate::{FrameError, FrameExt, TableFormat, TableSource, deep};

inventory::submit! { QueryAnswerer(rows) }

/// Held while a query's tables are registered and it is planned, so that another query with tables of the same names
/// does not come between.
static PLANNING: Mutex<()> = Mutex::const_new(());

/// Limits the threads that plan. They come from the runtime's blocking pool, which they also need to read files.
static PLANNERS: Semaphore = Semaphore::const_new(8);

/// A query, and the files of its tables by their names.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    sql: String,
    #[serde(default)]
    tables: BTreeMap<String, Vec<String>>,
    /// The options of those tables that have some.
    #[serde(default)]
    options: BTreeMap<String, BTreeMap<String, String>>,
    parameters: Option<Parameters>,
}

/// The rows of a query that the Python package has written in JSON.
fn rows(cluster: Cluster, query: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
    Box::pin(async move {
        let query: Query =
            serde_json::from_slice(&query).map_err(|error| format!("this release cannot read the query: {error}"))?;
        let planning = PLANNING.lock().await;
        let batches = on_planner_thread(Box::pin(async move {
            let frame = plan(&cluster, query).await?;
            drop(planning);
            frame.execute_stream().await.map_err(|error| error.strip_backtrace())
        }));
        deep::statement(deep::LEVELS_MAX, collect(batches.await?)).await.map_err(|error| error.strip_backtrace())
    })
}

/// Runs `work` with the stack for any statement. On a thread of the runtime, a long statement would hold up the client's
/// other requests and its keep-alives. Dropping the future cancels the work.
async fn on_planner_thread<T: Send + 'static>(work: BoxFuture<'static, Result<T, String>>) -> Result<T, String> {
    let permit = PLANNERS.acquire().await;
    let (_wanted, unwanted) = oneshot::channel::<()>();
    let thread = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        Handle::current().block_on(deep::statement(deep::LEVELS_MAX, async {
            tokio::select! {
                outcome = work => outcome,
                _ = unwanted => Err("the query was cancelled".to_owned()),
            }
        }))
    });
    thread.await.unwrap_or_else(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(error) => Err(error.to_string()),
    })
}

async fn plan(cluster: &Cluster, query: Query) -> Result<DataFrame, String> {
    let frames = cluster.frames();
    for (name, locations) in query.tables {
        let source = query.options.get(&name).into_iter().flatten().try_fold(TableSource::of(locations), with_option);
        let registered = frames.register(&name, source.map_err(|error| format!("table {name}: {error}"))?).await;
        registered.map_err(|error| format!("table {name}: {}", text(&error)))?;
    }
    plan_text(&frames, &query.sql, query.parameters.as_ref()).await.map_err(|error| text(&error.into()))
}

fn with_option(source: TableSource, (name, value): (&String, &String)) -> Result<TableSource, String> {
    if name != "format" {
        return Ok(source.option(name, value));
    }
    match TableFormat::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(value)) {
        Some(format) => Ok(source.format(format)),
        None => Err(format!("format is {value}; it may be {}", TableFormat::ALL.map(TableFormat::name).join(", "))),
    }
}

async fn collect(mut batches: SendableRecordBatchStream) -> Result<Bytes, DataFusionError> {
    let mut memory = SharedWriter::create()?;
    let mut writer = StreamWriter::try_new(BufWriter::new(&mut memory), &batches.schema())?;
    while let Some(batch) = batches.next().await {
        writer.write(&batch?)?;
    }
    writer.finish()?;
    drop(writer);
    Ok(memory.finish()?)
}

fn text(error: &FrameError) -> String {
    match error {
        FrameError::Query(error) => error.strip_backtrace(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn answer(sql: &str) -> Result<Bytes, String> {
        let cluster = Cluster::local(1).await.unwrap();
        let query = serde_json::json!({ "sql": sql }).to_string();
        let rows = QueryAnswerer::linked().unwrap().0(cluster.clone(), query.into()).await;
        cluster.shutdown().await;
        rows
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rows_come_as_an_arrow_stream() {
        let rows = answer("SELECT 1 AS one").await.unwrap();
        // The marker with which a message begins.
        assert_eq!(rows[..4], [0xFF; 4]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_wrong_query_is_told() {
        assert!(answer("SELEC 1").await.unwrap_err().contains("SELEC"));
    }
}
