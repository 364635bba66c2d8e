//! `bench slt`: runs sqllogictest files on an embedded cluster, and compares each record with plain DataFusion.
//!
//! A record that plain DataFusion passes under this runner must pass on the cluster too. A record that plain DataFusion
//! fails counts as unsupported, since it says nothing of the cluster: a function, a file or a setting is missing. So
//! does an `EXPLAIN` whose text differs, since a plan in stages is another plan. A record that `explained.txt` lists
//! with a reason does not count as failed, and is reported if it passes. Each file has a new session. Paths in files
//! are relative to the working directory. If there is a directory `test_files`, `test_files/scratch/NAME` is emptied
//! before a file runs. DataFusion's own runner does both.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::ValueEnum;
use datafusion::prelude::{SessionConfig, SessionContext};
use sqllogictest::{Record, RecordOutput, Runner, parse_file, strict_column_validator};
use starling::Cluster;
use starling::frame::Frames;

use crate::measure::Measurements;
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};

mod engine;
mod explained;
mod render;

use engine::{ColumnKind, Engine, Session};
use explained::ExplainedRecords;

const BENCH: &str = "slt";
const UNIT: &str = "records";
/// The number of partitions in DataFusion's own runner. Some files contain plans, which depend on it.
const PARTITIONS: usize = 4;
/// The largest number of characters of a failure that are printed.
const FAILURE_CHARS: usize = 400;

/// The system that runs the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SltSystem {
    Starling,
    Datafusion,
}

/// The outcome of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RecordOutcome {
    /// The record has no statement and no query, or is not for this engine.
    Nothing,
    Pass,
    Fail(String),
}

/// The outcomes of the records of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RecordCounts {
    pass: u32,
    fail: u32,
    unsupported: u32,
    /// Records that failed and are listed with a reason.
    explained: u32,
    first_failure: Option<String>,
}

/// Runs all files, with one line for each and one for the total.
pub(crate) fn run(paths: &[PathBuf], system: SltSystem, workers: u32, report: &mut BenchReport) -> anyhow::Result<()> {
    let files = files(paths)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let cluster = match system {
        SltSystem::Starling => Some(runtime.block_on(Cluster::local(usize::try_from(workers)?))?),
        SltSystem::Datafusion => None,
    };
    let name = if cluster.is_some() { STARLING } else { "datafusion" };
    let mut total = RecordCounts::default();
    for file in &files {
        let case = file.display().to_string();
        match runtime.block_on(run_file(file, cluster.as_ref())) {
            Ok(counts) => {
                report.push(counts.line(case, name));
                total.add(counts);
            }
            Err(error) => report.push(ResultLine::failed(BENCH, case, name, UNIT, format!("{error:#}"))),
        }
    }
    report.push(total.line("total".to_owned(), name));
    Ok(())
}

/// The given files, and all `.slt` files in the given directories.
fn files(paths: &[PathBuf]) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in paths {
        let metadata = fs::metadata(path).with_context(|| format!("{} cannot be read", path.display()))?;
        if !metadata.is_dir() {
            files.push(path.clone());
            continue;
        }
        let entries = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
        let is_relevant =
            |path: &PathBuf| path.is_dir() || path.extension().is_some_and(|extension| extension == "slt");
        let mut children: Vec<PathBuf> = entries.into_iter().filter(is_relevant).collect();
        children.sort();
        files.extend(self::files(&children)?);
    }
    Ok(files)
}

async fn run_file(file: &Path, cluster: Option<&Cluster>) -> anyhow::Result<RecordCounts> {
    eprint_line(format_args!("{BENCH}: {}", file.display()));
    let records = parse_file::<ColumnKind>(file)?;
    let plain = run_records(file, &records, plain_datafusion()).await?;
    let Some(cluster) = cluster else {
        return Ok(RecordCounts::of_plain(&plain));
    };
    let on_cluster = run_records(file, &records, Session::Cluster(Frames::fresh(cluster))).await?;
    let sqls: Vec<&str> = records.iter().map(sql_of).collect();
    Ok(RecordCounts::of(&sqls, &plain, &on_cluster, &ExplainedRecords::of(file)))
}

fn plain_datafusion() -> Session {
    Session::Plain(SessionContext::new_with_config(SessionConfig::new().with_target_partitions(PARTITIONS)))
}

async fn run_records(
    file: &Path,
    records: &[Record<ColumnKind>],
    session: Session,
) -> anyhow::Result<Vec<RecordOutcome>> {
    make_scratch(file)?;
    let root = workspace_root()?;
    let mut runner = Runner::new(|| {
        let engine = Engine::new(session.clone(), root.clone());
        async { Ok(engine) }
    });
    runner.add_label("Datafusion");
    runner.with_column_validator(strict_column_validator);
    runner.with_normalizer(render::without_trailing_blanks);
    runner.with_validator(render::same_rows);
    let mut outcomes = Vec::new();
    for record in records {
        if matches!(record, Record::Halt { .. }) {
            break;
        }
        let is_counted = matches!(record, Record::Statement { .. } | Record::Query { .. } | Record::System { .. });
        outcomes.push(match runner.run_async(record.clone()).await {
            Ok(RecordOutput::Nothing) => RecordOutcome::Nothing,
            Ok(_) if !is_counted => RecordOutcome::Nothing,
            Ok(_) => RecordOutcome::Pass,
            Err(error) => RecordOutcome::Fail(truncate_line(&error.to_string())),
        });
    }
    runner.shutdown_async().await;
    Ok(outcomes)
}

/// Empties the directory that DataFusion's files write to.
fn make_scratch(file: &Path) -> anyhow::Result<()> {
    let directory = Path::new("test_files");
    if !directory.is_dir() {
        return Ok(());
    }
    let stem = file.file_stem().context("the file has no name")?;
    let scratch = directory.join("scratch").join(stem);
    if scratch.exists() {
        fs::remove_dir_all(&scratch)?;
    }
    fs::create_dir_all(&scratch)?;
    Ok(())
}

/// The path that plans show as `WORKSPACE_ROOT`: two directories above the working directory, without the slash at its
/// start.
fn workspace_root() -> anyhow::Result<Option<String>> {
    let working_dir = std::env::current_dir()?;
    let root = working_dir.parent().and_then(Path::parent).and_then(Path::to_str);
    Ok(root.map(|root| root.trim_start_matches('/').to_owned()).filter(|root| !root.is_empty()))
}

fn sql_of(record: &Record<ColumnKind>) -> &str {
    match record {
        Record::Statement { sql, .. } | Record::Query { sql, .. } => sql,
        _ => "",
    }
}

/// The text on one line, cut off at the limit.
fn truncate_line(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(FAILURE_CHARS) {
        Some((end, _)) => format!("{} ...", &line[..end]),
        None => line,
    }
}

impl RecordCounts {
    fn of_plain(plain: &[RecordOutcome]) -> RecordCounts {
        let mut counts = RecordCounts::default();
        for outcome in plain {
            match outcome {
                RecordOutcome::Nothing => {}
                RecordOutcome::Pass => counts.pass += 1,
                RecordOutcome::Fail(error) => {
                    eprint_line(format_args!("  plain DataFusion: {error}"));
                    counts.unsupported += 1;
                }
            }
        }
        counts
    }

    /// Counts the records with these statements by their outcomes on plain DataFusion and on the cluster.
    fn of(
        sqls: &[&str],
        plain: &[RecordOutcome],
        on_cluster: &[RecordOutcome],
        explained: &ExplainedRecords,
    ) -> RecordCounts {
        let mut counts = RecordCounts::default();
        let mut is_matched = vec![false; explained.fragments().len()];
        for ((sql, plain), on_cluster) in sqls.iter().zip(plain).zip(on_cluster) {
            match (plain, on_cluster) {
                (RecordOutcome::Nothing, _) | (_, RecordOutcome::Nothing) => {}
                (RecordOutcome::Fail(_), _) => counts.unsupported += 1,
                (RecordOutcome::Pass, RecordOutcome::Pass) => counts.pass += 1,
                (RecordOutcome::Pass, RecordOutcome::Fail(_)) if is_explain(sql) => counts.unsupported += 1,
                (RecordOutcome::Pass, RecordOutcome::Fail(error)) => match explained.matching(sql).as_slice() {
                    [] => {
                        eprint_line(format_args!("  {error}"));
                        counts.fail += 1;
                        counts.first_failure.get_or_insert_with(|| error.clone());
                    }
                    listed => {
                        counts.explained += 1;
                        listed.iter().for_each(|number| is_matched[*number] = true);
                    }
                },
            }
        }
        for (fragment, _) in explained.fragments().iter().zip(is_matched).filter(|(_, is_matched)| !is_matched) {
            eprint_line(format_args!("  listed as explained, but nothing with it fails: {fragment}"));
        }
        counts
    }

    fn add(&mut self, other: RecordCounts) {
        self.pass += other.pass;
        self.fail += other.fail;
        self.unsupported += other.unsupported;
        self.explained += other.explained;
    }

    fn line(&self, case: String, system: &str) -> ResultLine {
        let measured = Measurements { values: vec![f64::from(self.pass)], ..Measurements::default() };
        ResultLine::new(BENCH, case, system, UNIT, &measured)
            .without_usage()
            .wrong(self.fail > 0)
            .with("pass", self.pass)
            .with("fail", self.fail)
            .with("unsupported", self.unsupported)
            .with("explained", self.explained)
            .note(self.first_failure.as_deref().unwrap_or_default())
    }
}

fn is_explain(sql: &str) -> bool {
    sql.split_whitespace().next().is_some_and(|word| word.eq_ignore_ascii_case("explain"))
}

#[cfg(test)]
mod tests;
