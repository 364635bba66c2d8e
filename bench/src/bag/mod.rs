//! `bench bag`: two jobs over a gigabyte of text through the public bag API, on a multi-process cluster.
//!
//! A single-machine baseline (`handwritten`) does the same with as many threads as the cluster. Their runs alternate,
//! so that background load affects both. Every answer is checked.

use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use starling::prelude::{Bag, BagError, Cluster, task};

use crate::measure::{BenchPlan, Measurements};
use crate::peers::{self, PeerCase, PeerSystem};
use crate::processes::NodeProcesses;
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};
use crate::usage::Meter;

mod data;
mod handwritten;

use data::BagInput;

/// The subcommand's name in the output.
const BENCH: &str = "bag";
const UNIT: &str = "s";
const NBYTES: u64 = 1_000_000_000;
const NBYTES_QUICK: u64 = 100_000_000;

/// The number and the sum of transactions.
type CountAndSum = (u64, i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BagCase {
    WordCount,
    Accounts,
}

impl BagCase {
    const ALL: [BagCase; 2] = [BagCase::WordCount, BagCase::Accounts];

    fn name(self) -> &'static str {
        match self {
            BagCase::WordCount => "wordcount-1g",
            BagCase::Accounts => "accounts-1g",
        }
    }

    fn file(self) -> &'static str {
        match self {
            BagCase::WordCount => "words",
            BagCase::Accounts => "accounts",
        }
    }

    fn extension(self) -> &'static str {
        match self {
            BagCase::WordCount => "txt",
            BagCase::Accounts => "jsonl",
        }
    }
}

/// The program that runs a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BagSystem {
    Starling,
    Handwritten,
}

impl BagSystem {
    const ALL: [BagSystem; 2] = [BagSystem::Starling, BagSystem::Handwritten];

    fn name(self) -> &'static str {
        match self {
            BagSystem::Starling => STARLING,
            BagSystem::Handwritten => "handwritten",
        }
    }
}

/// The result of a job. It is compared with the expected answer outside the timed section.
enum BagOutput {
    Words(Vec<(String, u64)>),
    Accounts(Vec<(String, CountAndSum)>),
}

impl BagOutput {
    /// Converts the result to the JSON form of the expected answer, which drivers use too.
    fn answer(self) -> Value {
        match self {
            BagOutput::Words(counts) => words_answer(counts),
            BagOutput::Accounts(groups) => accounts_answer(groups),
        }
    }
}

fn words_answer(counts: Vec<(String, u64)>) -> Value {
    data::words_summary(counts)
}

fn accounts_answer(mut groups: Vec<(String, CountAndSum)>) -> Value {
    groups.sort_unstable();
    json!(groups)
}

/// True for the names whose accounts are summed up.
fn is_wanted(name: &str) -> bool {
    name < "N"
}

async fn word_count(cluster: &Cluster, path: &str) -> Result<Vec<(String, u64)>, BagError> {
    Bag::read_text(cluster, path)
        .flat_map(task!(|line: &str| -> impl Iterator<Item = &str> { line.split_ascii_whitespace() }))
        .frequencies()
        .collect()
        .await
}

#[derive(Clone, Serialize, Deserialize)]
struct Account {
    name: String,
    transactions: Vec<Transaction>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Transaction {
    amount: i64,
}

async fn accounts(cluster: &Cluster, path: &str) -> Result<Vec<(String, CountAndSum)>, BagError> {
    Bag::read_text(cluster, path)
        .try_map(task!(|line: &str| serde_json::from_str::<Account>(line)))
        .filter(task!(|account: &Account| is_wanted(&account.name)))
        .foldby(
            task!(|account: &Account| -> &str { &account.name }),
            (0, 0),
            task!(|sums: CountAndSum, account: &Account| {
                let amounts = account.transactions.iter().map(|transaction| transaction.amount);
                (sums.0 + account.transactions.len() as u64, sums.1 + amounts.sum::<i64>())
            }),
            task!(|a: CountAndSum, b: CountAndSum| (a.0 + b.0, a.1 + b.1)),
        )
        .collect()
        .await
}

impl BagCase {
    async fn on_starling(self, cluster: &Cluster, path: &str) -> anyhow::Result<BagOutput> {
        Ok(match self {
            BagCase::WordCount => BagOutput::Words(word_count(cluster, path).await?),
            BagCase::Accounts => BagOutput::Accounts(accounts(cluster, path).await?),
        })
    }

    fn by_hand(self, path: &Path, threads: usize) -> anyhow::Result<BagOutput> {
        Ok(match self {
            BagCase::WordCount => BagOutput::Words(handwritten::word_count(path, threads)?),
            BagCase::Accounts => BagOutput::Accounts(handwritten::accounts(path, threads)?),
        })
    }
}

/// Measures the selected cases.
pub(crate) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    let size = if plan.quick { NBYTES_QUICK } else { NBYTES };
    let mut inputs = Vec::new();
    for case in BagCase::ALL.into_iter().filter(|case| plan.is_selected(case.name())) {
        let input = BagInput::cached(case, size)?;
        input.warm()?;
        inputs.push((case, input));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    if let Err(error) = runtime.block_on(measure_all(plan, &inputs, report)) {
        report.push(ResultLine::failed(BENCH, "cluster", STARLING, UNIT, format!("{error:#}")));
    }
    for &peer in peers {
        if peer != PeerSystem::Dask {
            eprint_line(format_args!("{BENCH}: {peer} has no bags"));
            continue;
        }
        peers::measure(peer, BENCH, peer_cases(&inputs)?, false, plan, report);
    }
    Ok(())
}

async fn measure_all(plan: &BenchPlan, inputs: &[(BagCase, BagInput)], report: &mut BenchReport) -> anyhow::Result<()> {
    let nodes = NodeProcesses::start(plan)?;
    let cluster = nodes.connect().await?;
    for (case, input) in inputs {
        eprint_line(format_args!("{BENCH}: {}", case.name()));
        match measure(plan, &cluster, *case, input).await {
            Ok(lines) => lines.into_iter().for_each(|line| report.push(line)),
            Err(error) => {
                let failed = format!("{error:#}{}", nodes.last_output());
                report.push(ResultLine::failed(BENCH, case.name(), STARLING, UNIT, failed));
            }
        }
    }
    Ok(())
}

/// The runs of one system.
struct SystemRuns {
    system: BagSystem,
    measured: Measurements,
    wrong: bool,
}

impl SystemRuns {
    async fn run_once(
        &mut self,
        plan: &BenchPlan,
        cluster: &Cluster,
        case: BagCase,
        input: &BagInput,
    ) -> anyhow::Result<()> {
        let path = input.path_text()?;
        let meter = Meter::start();
        let started = Instant::now();
        let output = match self.system {
            BagSystem::Starling => {
                let timed_job = tokio::time::timeout(plan.timeout(), case.on_starling(cluster, path));
                timed_job.await.context("the bag was not computed in time")??
            }
            BagSystem::Handwritten => {
                let (path, threads) = (input.path.clone(), plan.parallelism() as usize);
                tokio::task::spawn_blocking(move || case.by_hand(&path, threads)).await??
            }
        };
        self.measured.values.push(started.elapsed().as_secs_f64());
        let used = meter.stop();
        self.measured.used.cpu_s += used.cpu_s;
        self.measured.used.peak_rss_mb = self.measured.used.peak_rss_mb.max(used.peak_rss_mb);
        self.wrong |= output.answer() != input.expected;
        Ok(())
    }

    fn line(self, case: BagCase, input: &BagInput) -> ResultLine {
        ResultLine::new(BENCH, case.name(), self.system.name(), UNIT, &self.measured)
            .wrong(self.wrong)
            .note(if self.wrong { "the answer is wrong" } else { "" })
            .note(format!("{} MB in the page cache", input.nbytes / 1_000_000))
            .note(if self.system == BagSystem::Handwritten { "in this process; peak_rss_mb is of all" } else { "" })
    }
}

/// Measures both systems in turn.
async fn measure(
    plan: &BenchPlan,
    cluster: &Cluster,
    case: BagCase,
    input: &BagInput,
) -> anyhow::Result<Vec<ResultLine>> {
    let runs = |system| SystemRuns { system, measured: Measurements::default(), wrong: false };
    // The first run of each is a warm-up: first-touch page faults are slow.
    for system in BagSystem::ALL {
        runs(system).run_once(plan, cluster, case, input).await?;
    }
    let mut system_runs = BagSystem::ALL.map(runs);
    let (started, budget) = (Instant::now(), plan.budget() * BagSystem::ALL.len() as u32);
    for completed in 0..plan.runs {
        let elapsed = started.elapsed();
        if completed > 0 && elapsed + elapsed / completed > budget {
            break;
        }
        for runs in &mut system_runs {
            runs.run_once(plan, cluster, case, input).await?;
        }
    }
    Ok(system_runs.map(|runs| runs.line(case, input)).into())
}

fn peer_cases(inputs: &[(BagCase, BagInput)]) -> anyhow::Result<Vec<PeerCase>> {
    let mut peer_cases = Vec::new();
    for (case, input) in inputs {
        let mut peer_case = PeerCase::new(case.name(), UNIT, case.file(), input.nbytes, |s| s);
        peer_case.request = Map::from_iter([("path".to_owned(), json!(input.path_text()?))]);
        let expected = input.expected.clone();
        peer_case.check = Box::new(move |answer| *answer == expected);
        peer_case.note = format!("{} MB in the page cache", input.nbytes / 1_000_000);
        peer_cases.push(peer_case);
    }
    Ok(peer_cases)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn both_jobs_are_correct_on_a_cluster_and_in_the_baseline() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::local(2).await.unwrap();
        for case in BagCase::ALL {
            let input = BagInput::in_directory(directory.path(), case, 2_000_000).unwrap();
            let path = input.path_text().unwrap();
            assert_eq!(case.on_starling(&cluster, path).await.unwrap().answer(), input.expected, "{case:?}");
            assert_eq!(case.by_hand(&input.path, 3).unwrap().answer(), input.expected, "{case:?} by hand");
        }
    }
}
