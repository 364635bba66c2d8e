//! Single-process DataFusion as a peer: the main baseline for the cluster.
//!
//! It answers requests as the scripts of `bench/peers/` do (`protocol.py` there). It has as many threads and
//! `target_partitions` as the cluster has threads, and DataFusion's defaults otherwise.

use std::io::{BufRead, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context;
use datafusion::prelude::SessionContext;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{ParquetTable, QueryAnswer, collect, plain_datafusion, register};

/// A request: a query over files, and the file for its answer.
#[derive(Deserialize)]
struct QueryRequest {
    sql: String,
    tables: Map<String, Value>,
    answer: PathBuf,
    runs: u32,
    budget_s: f64,
}

/// Answers requests until standard input ends.
pub(crate) fn serve(threads: usize) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let context = plain_datafusion(threads);
    print_answer(&json!({ "ready": true }))?;
    for line in std::io::stdin().lock().lines() {
        let response = serde_json::from_str::<QueryRequest>(&line?).map_err(anyhow::Error::from).and_then(|request| {
            let context = context.clone();
            // The query runs on the runtime's threads, not on this one.
            runtime.block_on(runtime.spawn(async move { run_query(&context, &request).await }))?
        });
        print_answer(&response.unwrap_or_else(|error| json!({ "error": format!("{error:#}") })))?;
    }
    Ok(())
}

async fn run_query(context: &SessionContext, request: &QueryRequest) -> anyhow::Result<Value> {
    let tables = request.tables.iter().map(|(name, path)| {
        let path = path.as_str().context("a table's path is not UTF-8")?;
        Ok(ParquetTable { name: name.clone(), path: Path::new(path).to_owned() })
    });
    for table in tables.collect::<anyhow::Result<Vec<_>>>()? {
        if !context.table_exist(table.name.as_str())? {
            register(context, &[table]).await?;
        }
    }
    let (start_time, mut seconds, mut last) = (Instant::now(), Vec::new(), None::<QueryAnswer>);
    for _ in 0..request.runs {
        drop(last.take());
        let started = Instant::now();
        let answer = collect(context.sql(&request.sql).await?).await?;
        seconds.push(started.elapsed().as_secs_f64());
        last = Some(answer);
        let elapsed = start_time.elapsed().as_secs_f64();
        if elapsed + elapsed / seconds.len() as f64 > request.budget_s {
            break;
        }
    }
    last.context("no run was requested")?.write(&request.answer)?;
    Ok(json!({ "seconds": seconds, "ok": true, "note": "", "answer": null }))
}

fn print_answer(answer: &Value) -> anyhow::Result<()> {
    let mut stdout = std::io::stdout().lock();
    writeln!(stdout, "{answer}")?;
    Ok(stdout.flush()?)
}
