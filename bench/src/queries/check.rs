//! `--check`, which compares the answers of clusters of several sizes with those of plain DataFusion, undisturbed and
//! while a worker is killed.
//!
//! A worker is killed with SIGKILL after about a third of the undisturbed query's time, a different one each time. A
//! replacement is started immediately, so that the cluster keeps its size.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context;
use starling::Cluster;
use starling::frame::{FrameExt, Frames};

use super::{AnswerSource, Suite, SuiteQuery, answer_of};
use crate::measure::{BenchPlan, Measurements};
use crate::processes::NodeProcesses;
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};

/// The share of a query's time after which a worker is killed.
const KILL_AT_FRACTION: f64 = 0.35;
/// The maximum number of failures listed in a result line's note.
const FAILURES_SHOWN_MAX: usize = 5;

/// Checks a cluster of each of these sizes, with one line for each.
pub(crate) fn run(suite: &Suite, plan: &BenchPlan, sizes: &[u32], report: &mut BenchReport) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let selected: Vec<&SuiteQuery> = suite.queries.iter().filter(|query| plan.is_selected(&query.case)).collect();
    runtime.block_on(suite.compute_expected_answers(&selected))?;
    for &workers in sizes {
        let plan = BenchPlan { workers, ..plan.clone() };
        let case = format!("check-{workers}-workers");
        let mut counts = CheckCounts::default();
        let line = match runtime.block_on(check(suite, &selected, &plan, &mut counts)) {
            Ok(()) => counts.line(suite, case),
            Err(error) => ResultLine::failed(suite.bench, case, STARLING, "queries", format!("{error:#}")),
        };
        report.push(line);
    }
    Ok(())
}

/// The outcomes of the queries on one cluster.
#[derive(Debug, Default)]
struct CheckCounts {
    undisturbed: u32,
    killed: u32,
    /// The number of queries that were still running when the worker was killed.
    interrupted: u32,
    failures: Vec<String>,
}

impl CheckCounts {
    fn add(&mut self, query: &SuiteQuery, outcome: anyhow::Result<()>, killed: bool) {
        match outcome {
            Ok(()) if killed => self.killed += 1,
            Ok(()) => self.undisturbed += 1,
            Err(error) => {
                let how = if killed { "with a worker killed" } else { "undisturbed" };
                let failure = format!("{} {how}: {error:#}", query.case);
                eprint_line(format_args!("{failure}"));
                self.failures.push(failure.split_whitespace().collect::<Vec<_>>().join(" "));
            }
        }
    }

    fn line(&self, suite: &Suite, case: String) -> ResultLine {
        let passed = f64::from(self.undisturbed + self.killed);
        let measured = Measurements { values: vec![passed], ..Measurements::default() };
        let more = self.failures.len().saturating_sub(FAILURES_SHOWN_MAX);
        let more = if more > 0 { format!("and {more} more failures") } else { String::new() };
        let line = ResultLine::new(suite.bench, case, STARLING, "queries", &measured)
            .without_usage()
            .wrong(!self.failures.is_empty())
            .with("pass", self.undisturbed)
            .with("pass_killed", self.killed)
            .with("killed_in_the_middle", self.interrupted)
            .with("fail", self.failures.len())
            .note(&suite.note);
        self.failures.iter().take(FAILURES_SHOWN_MAX).fold(line, |line, failure| line.note(failure)).note(more)
    }
}

async fn check(
    suite: &Suite,
    selected: &[&SuiteQuery],
    plan: &BenchPlan,
    counts: &mut CheckCounts,
) -> anyhow::Result<()> {
    let mut nodes = NodeProcesses::start(plan)?;
    let cluster = nodes.connect().await?;
    let frames = cluster.frames();
    suite.register(frames.context()).await?;
    for (worker_index, query) in selected.iter().enumerate() {
        eprint_line(format_args!("{}: {} on {} workers", suite.bench, query.case, plan.workers));
        let started = Instant::now();
        let outcome = run_and_compare(suite, query, &frames, plan).await;
        let elapsed = started.elapsed();
        counts.add(query, outcome, false);

        let query_future = run_and_compare(suite, query, &frames, plan);
        let killed = kill_after(elapsed.mul_f64(KILL_AT_FRACTION), &mut nodes, worker_index);
        tokio::pin!(query_future);
        let outcome = tokio::select! {
            biased;
            outcome = &mut query_future => outcome,
            killed = killed => {
                killed?;
                counts.interrupted += 1;
                query_future.await
            }
        };
        counts.add(query, outcome, true);
        wait_for_membership(&cluster, &nodes, plan).await?;
    }
    Ok(())
}

async fn run_and_compare(suite: &Suite, query: &SuiteQuery, frames: &Frames, plan: &BenchPlan) -> anyhow::Result<()> {
    let answer = tokio::time::timeout(plan.timeout(), answer_of(frames, query));
    let answer = answer.await.context("the query did not finish in time")??;
    answer.agrees_with(&suite.expected_answer(query)?, query.ordered_by, AnswerSource::DataFusion)
}

async fn kill_after(delay: Duration, nodes: &mut NodeProcesses, worker_index: usize) -> anyhow::Result<()> {
    tokio::time::sleep(delay).await;
    nodes.replace_worker(worker_index)
}

/// Waits until the client knows exactly the running workers: without the killed one, and with the new one.
async fn wait_for_membership(cluster: &Cluster, nodes: &NodeProcesses, plan: &BenchPlan) -> anyhow::Result<()> {
    nodes.wait_until_listening()?;
    let running: BTreeSet<String> = nodes.worker_names().into_iter().collect();
    let joined = async {
        while cluster.worker_infos().into_iter().map(|info| info.name).collect::<BTreeSet<_>>() != running {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let joined = tokio::time::timeout(plan.timeout(), joined).await;
    joined.with_context(|| format!("the new worker did not join{}", nodes.last_output()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_counted_and_reported_and_marks_the_result_wrong() {
        let query = SuiteQuery { case: "q01".into(), sql: String::new(), ordered_by: &[] };
        let suite = Suite {
            bench: "tpch",
            tables: Vec::new(),
            queries: Vec::new(),
            answers: "".into(),
            agrees: |_, _| Ok(()),
            note: String::new(),
        };
        let mut counts = CheckCounts::default();
        counts.add(&query, Ok(()), false);
        let passed = serde_json::to_value(counts.line(&suite, "check-2-workers".into())).unwrap();
        assert_eq!((&passed["ok"], &passed["pass"], &passed["fail"]), (&true.into(), &1.into(), &0.into()));
        counts.add(&query, Err(anyhow::anyhow!("a node\nis lost")), true);
        let wrong = serde_json::to_value(counts.line(&suite, "check-2-workers".into())).unwrap();
        assert_eq!((&wrong["ok"], &wrong["pass_killed"], &wrong["fail"]), (&false.into(), &0.into(), &1.into()));
        assert_eq!(wrong["note"], "q01 with a worker killed: a node is lost");
    }
}
