//! The query benchmark runner shared by `tpch`, `h2o` and `scans`: SQL over Parquet tables, on the cluster and peers.
//!
//! Every answer is compared with plain DataFusion's, which is computed once and cached next to the data. A run is timed
//! from the SQL text to the last row at the client.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use datafusion::prelude::{DataFrame, ParquetReadOptions, SessionConfig, SessionContext};
use serde_json::{Map, Value, json};
use starling::frame::{FrameExt, Frames};
use tempfile::TempDir;

use crate::measure::{BenchPlan, Repeat};
use crate::peers::{self, PeerCase, PeerSystem};
use crate::processes::NodeProcesses;
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};

pub(crate) mod alone;
mod answers;
pub(crate) mod check;
pub(crate) mod parquet;

pub(crate) use answers::{AnswerSource, QueryAnswer};

pub(crate) const UNIT: &str = "s";
/// The case that is the sum of all others.
const TOTAL: &str = "total";

/// Tables, and queries on them.
pub(crate) struct Suite {
    /// The subcommand's name in the output.
    pub(crate) bench: &'static str,
    pub(crate) tables: Vec<ParquetTable>,
    pub(crate) queries: Vec<SuiteQuery>,
    /// The directory of the expected answers.
    pub(crate) answers: PathBuf,
    /// A further check of plain DataFusion's answers.
    pub(crate) agrees: fn(&SuiteQuery, &QueryAnswer) -> anyhow::Result<()>,
    /// A note for every line.
    pub(crate) note: String,
}

/// A table in a Parquet file.
#[derive(Clone)]
pub(crate) struct ParquetTable {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
}

/// A query in SQL.
pub(crate) struct SuiteQuery {
    /// The case's name in the output.
    pub(crate) case: String,
    pub(crate) sql: String,
    /// The indices of the columns that the query orders by.
    pub(crate) ordered_by: &'static [usize],
}

/// The queries of a peer without SQL support, ported to its own API.
pub(crate) struct PortedQueries {
    pub(crate) peer: PeerSystem,
    /// The cases that have been written for the peer.
    pub(crate) cases: &'static [&'static str],
    /// The tables in the form that the peer takes.
    pub(crate) tables: Vec<ParquetTable>,
    pub(crate) note: &'static str,
}

/// Measures the selected cases.
pub(crate) fn run(
    suite: &Suite,
    ported: &[PortedQueries],
    plan: &BenchPlan,
    peers: &[PeerSystem],
    report: &mut BenchReport,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    suite.warm()?;
    let selected: Vec<&SuiteQuery> = suite.queries.iter().filter(|query| plan.is_selected(&query.case)).collect();
    runtime.block_on(suite.compute_expected_answers(&selected))?;
    if let Err(error) = runtime.block_on(measure_all(suite, &selected, plan, report)) {
        report.push(ResultLine::failed(suite.bench, "cluster", STARLING, UNIT, format!("{error:#}")));
    }
    let cases: Vec<&str> = selected.iter().map(|query| query.case.as_str()).collect();
    total(suite, plan, STARLING, &cases, report);
    for &peer in peers {
        let ported = ported.iter().find(|ported| ported.peer == peer);
        let supports_sql =
            matches!(peer, PeerSystem::Datafusion | PeerSystem::Ballista | PeerSystem::Polars | PeerSystem::Duckdb);
        if ported.is_none() && !supports_sql {
            eprint_line(format_args!("{}: {peer} is not measured", suite.bench));
            continue;
        }
        let directory = tempfile::Builder::new().prefix("starling-bench-").tempdir()?;
        let peer_queries: Vec<&SuiteQuery> = match ported {
            Some(ported) => selected.iter().copied().filter(|query| ported.cases.contains(&&*query.case)).collect(),
            None => selected.clone(),
        };
        let cases: Vec<&str> = peer_queries.iter().map(|query| query.case.as_str()).collect();
        if cases.len() < selected.len() {
            eprint_line(format_args!(
                "{}: {} of {} queries are written for {peer}",
                suite.bench,
                cases.len(),
                selected.len()
            ));
        }
        peers::measure(peer, suite.bench, suite.peer_cases(&peer_queries, ported, &directory)?, true, plan, report);
        total(suite, plan, peer.name(), &cases, report);
    }
    Ok(())
}

fn total(suite: &Suite, plan: &BenchPlan, system: &str, cases: &[&str], report: &mut BenchReport) {
    if plan.is_selected(TOTAL) && !cases.is_empty() {
        let note = format!("the sum of {} queries", cases.len());
        let line = report.total(suite.bench, TOTAL, system, UNIT, cases).note(note).note(&suite.note);
        report.push(line);
    }
}

async fn measure_all(
    suite: &Suite,
    selected: &[&SuiteQuery],
    plan: &BenchPlan,
    report: &mut BenchReport,
) -> anyhow::Result<()> {
    let nodes = NodeProcesses::start(plan)?;
    let cluster = nodes.connect().await?;
    let frames = cluster.frames();
    suite.register(frames.context()).await?;
    if let Some(first) = selected.first() {
        // Each system runs one query before the measurements.
        let warm = tokio::time::timeout(plan.timeout(), answer_of(&frames, first));
        // A failure is reported by the measurement.
        let _ = warm.await.context("the first query did not finish in time")?;
    }
    for query in selected {
        let failed = |reason: String| ResultLine::failed(suite.bench, query.case.as_str(), STARLING, UNIT, reason);
        if plan.is_out_of_time() {
            report.push(failed("not started: the time limit of --quick is reached".to_owned()));
            continue;
        }
        eprint_line(format_args!("{}: {}", suite.bench, query.case));
        let line = measure(suite, query, &frames, plan).await;
        report.push(line.unwrap_or_else(|error| failed(format!("{error:#}{}", nodes.last_output()))));
    }
    Ok(())
}

async fn measure(suite: &Suite, query: &SuiteQuery, frames: &Frames, plan: &BenchPlan) -> anyhow::Result<ResultLine> {
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    let mut last = None::<QueryAnswer>;
    while repeat.should_continue() {
        // The previous run's answer is dropped, so that this run's memory does not include it.
        drop(last.take());
        let started = Instant::now();
        let timed_query = tokio::time::timeout(plan.timeout(), answer_of(frames, query));
        let answer = timed_query.await.context("the query did not finish in time")??;
        repeat.add(started.elapsed().as_secs_f64());
        last = Some(answer);
    }
    let measured = repeat.finish();
    let comparison = last.context("no run was made")?.agrees_with(
        &suite.expected_answer(query)?,
        query.ordered_by,
        AnswerSource::DataFusion,
    );
    let line = ResultLine::new(suite.bench, query.case.as_str(), STARLING, UNIT, &measured).wrong(comparison.is_err());
    let line = match comparison {
        Ok(()) => line,
        Err(error) => line.note(format!("the answer is wrong: {error:#}")),
    };
    Ok(line.note(&suite.note))
}

/// Runs the query on the cluster.
pub(crate) async fn answer_of(frames: &Frames, query: &SuiteQuery) -> anyhow::Result<QueryAnswer> {
    collect(frames.sql(&query.sql).await?).await
}

/// Collects all rows of a frame.
pub(crate) async fn collect(frame: DataFrame) -> anyhow::Result<QueryAnswer> {
    let logical = Arc::clone(frame.schema().inner());
    let batches = frame.collect().await?;
    let schema = batches.first().map_or(logical, |batch| batch.schema());
    QueryAnswer::new(&schema, batches)
}

/// A session of plain DataFusion with this number of partitions.
pub(crate) fn plain_datafusion(partitions: usize) -> SessionContext {
    SessionContext::new_with_config(SessionConfig::new().with_target_partitions(partitions))
}

/// Registers files as tables.
pub(crate) async fn register(context: &SessionContext, tables: &[ParquetTable]) -> anyhow::Result<()> {
    for table in tables {
        let path = table.path.to_str().context("the cache's path is not UTF-8")?;
        context.register_parquet(table.name.as_str(), path, ParquetReadOptions::default()).await?;
    }
    Ok(())
}

impl Suite {
    async fn register(&self, context: &SessionContext) -> anyhow::Result<()> {
        register(context, &self.tables).await
    }

    /// Reads the files into the page cache, so that no system has to read them from disk.
    fn warm(&self) -> anyhow::Result<()> {
        for table in &self.tables {
            std::io::copy(&mut fs::File::open(&table.path)?, &mut std::io::sink())?;
        }
        Ok(())
    }

    fn answer_path(&self, query: &SuiteQuery) -> PathBuf {
        self.answers.join(format!("{}.parquet", query.case))
    }

    /// The expected answer, which is plain DataFusion's.
    pub(crate) fn expected_answer(&self, query: &SuiteQuery) -> anyhow::Result<QueryAnswer> {
        QueryAnswer::read(&self.answer_path(query))
    }

    /// Runs the queries on plain DataFusion that have no stored answer yet.
    pub(crate) async fn compute_expected_answers(&self, queries: &[&SuiteQuery]) -> anyhow::Result<()> {
        fs::create_dir_all(&self.answers)?;
        let context = plain_datafusion(std::thread::available_parallelism().map_or(2, std::num::NonZero::get));
        self.register(&context).await?;
        for query in queries {
            let path = self.answer_path(query);
            // A stored answer is valid only for the same query and version of DataFusion.
            let sql_path = path.with_extension("sql");
            let text = format!("-- DataFusion {}\n{}", datafusion::DATAFUSION_VERSION, query.sql);
            if path.is_file() && fs::read_to_string(&sql_path).is_ok_and(|cached_sql| cached_sql == text) {
                continue;
            }
            eprint_line(format_args!("{}: computing the expected answer to {}", self.bench, query.case));
            let answer = collect(context.sql(&query.sql).await?).await;
            let answer = answer.with_context(|| format!("plain DataFusion fails at {}", query.case))?;
            (self.agrees)(query, &answer)
                .with_context(|| format!("plain DataFusion's answer to {} is wrong", query.case))?;
            if sql_path.exists() {
                fs::remove_file(&sql_path)?;
            }
            answer.write(&path)?;
            fs::write(&sql_path, text)?;
        }
        Ok(())
    }

    /// The queries in the form that a peer's driver takes. The driver writes its answers to files in `directory`.
    fn peer_cases(
        &self,
        queries: &[&SuiteQuery],
        ported: Option<&PortedQueries>,
        directory: &TempDir,
    ) -> anyhow::Result<Vec<PeerCase>> {
        let tables = ported.map_or(&self.tables, |ported| &ported.tables);
        let paths = tables.iter().map(|table| {
            let path = table.path.to_str().context("the cache's path is not UTF-8")?;
            Ok((table.name.clone(), json!(path)))
        });
        let paths: Map<String, Value> = paths.collect::<anyhow::Result<_>>()?;
        let peer_cases = queries.iter().map(|query| {
            let answer = directory.path().join(format!("{}.parquet", query.case));
            // A driver with ported queries finds them by name. A driver that accepts SQL has one case.
            let driver_case = if ported.is_some() { query.case.clone() } else { "sql".to_owned() };
            let mut peer_case = PeerCase::new(query.case.as_str(), UNIT, driver_case, 1, |s| s);
            peer_case.request = Map::from_iter([
                ("sql".to_owned(), json!(query.sql)),
                ("tables".to_owned(), Value::Object(paths.clone())),
                ("answer".to_owned(), json!(answer.to_str().context("the directory's path is not UTF-8")?)),
            ]);
            let (expected, ordered_by, case) = (self.answer_path(query), query.ordered_by, query.case.clone());
            peer_case.check = Box::new(move |_| match compare(&answer, &expected, ordered_by) {
                Ok(()) => true,
                Err(error) => {
                    eprint_line(format_args!("{case}: {error:#}"));
                    false
                }
            });
            peer_case.note = ported.map_or(String::new(), |ported| ported.note.to_owned());
            Ok(peer_case)
        });
        peer_cases.collect()
    }
}

fn compare(answer: &Path, expected: &Path, ordered_by: &[usize]) -> anyhow::Result<()> {
    QueryAnswer::read(answer)?.agrees_with(&QueryAnswer::read(expected)?, ordered_by, AnswerSource::OtherSystem)
}
