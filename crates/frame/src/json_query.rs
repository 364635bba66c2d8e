//! SQL queries of Python clients. Their rows go back in Arrow's stream format, in shared memory.

use std::collections::BTreeMap;
use std::io::BufWriter;

use bytes::Bytes;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::error::DataFusionError;
use datafusion::prelude::DataFrame;
use futures::StreamExt;
use futures::future::BoxFuture;
use serde::Deserialize;
use starling_client::{Cluster, QueryAnswerer};
use starling_runtime::value::shared::SharedWriter;
use tokio::sync::Mutex;

use crate::{FrameError, FrameExt, TableSource};

inventory::submit! { QueryAnswerer(rows) }

/// Held while a query's tables are registered and it is planned, so that another query with tables of the same names
/// does not come between.
static PLANNING: Mutex<()> = Mutex::const_new(());

/// A query, and the files of its tables by their names.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    sql: String,
    #[serde(default)]
    tables: BTreeMap<String, Vec<String>>,
}

/// The rows of a query that the Python package has written in JSON.
fn rows(cluster: Cluster, query: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
    Box::pin(async move {
        let query: Query =
            serde_json::from_slice(&query).map_err(|error| format!("this release cannot read the query: {error}"))?;
        let frame = plan(&cluster, query).await?;
        collect(frame).await.map_err(|error| error.strip_backtrace())
    })
}

async fn plan(cluster: &Cluster, query: Query) -> Result<DataFrame, String> {
    let frames = cluster.frames();
    let _planning = PLANNING.lock().await;
    for (name, locations) in query.tables {
        let registered = frames.register(&name, TableSource::of(locations)).await;
        registered.map_err(|error| format!("table {name}: {}", text(&error)))?;
    }
    frames.sql(&query.sql).await.map_err(|error| text(&error))
}

async fn collect(frame: DataFrame) -> Result<Bytes, DataFusionError> {
    let mut batches = frame.execute_stream().await?;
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
