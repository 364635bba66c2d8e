//! `bench tasks`: per-task overhead in graphs of several shapes, single-task latency, and the scheduler in isolation.

use std::time::{Duration, Instant};

use anyhow::Context;
use starling::Cluster;

use crate::measure::{BenchPlan, Measurements, Repeat, median, percentile};
use crate::peers::{self, PeerCase, PeerSystem};
use crate::processes::NodeProcesses;
use crate::raw_tcp::{Cores, RAW_TCP, RawTcp};
use crate::report::{BenchReport, ResultLine, SIZE, STARLING, eprint_line};

mod dashboard;
mod graphs;
mod machine;
mod memory;

use graphs::GraphShape;

/// The subcommand's name in the output.
const BENCH: &str = "tasks";

/// A graph that is measured.
struct GraphCase {
    name: &'static str,
    shape: GraphShape,
    n: u32,
}

const GRAPHS: &[GraphCase] = &[
    GraphCase { name: "merge-10k", shape: GraphShape::Merge, n: 10_000 },
    GraphCase { name: "merge-100k", shape: GraphShape::Merge, n: 100_000 },
    GraphCase { name: "tree-32k", shape: GraphShape::Tree, n: 1 << 15 },
    GraphCase { name: "chain-10k", shape: GraphShape::Chain, n: 10_000 },
    GraphCase { name: "shuffle-200", shape: GraphShape::Shuffle, n: 200 },
    GraphCase { name: "spin1ms-10k", shape: GraphShape::Spin, n: 10_000 },
];

/// The number of single tasks in a run of `roundtrip-p50`.
const ROUNDTRIPS: u32 = 1_000;

/// Measures the selected cases.
pub(crate) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    for case in GRAPHS.iter().filter(|case| plan.is_selected(case.name)) {
        eprint_line(format_args!("{BENCH}: {}", case.name));
        let line = runtime.block_on(measure_graph(plan, case));
        report.push(line.unwrap_or_else(|error| {
            ResultLine::failed(BENCH, case.name, STARLING, case.shape.unit(), format!("{error:#}"))
        }));
    }
    if plan.is_selected("roundtrip-p50") {
        eprint_line(format_args!("{BENCH}: roundtrip-p50"));
        match runtime.block_on(measure_roundtrip(plan)) {
            Ok(lines) => lines.into_iter().for_each(|line| report.push(line)),
            Err(error) => report.push(ResultLine::failed(BENCH, "roundtrip-p50", STARLING, "us", format!("{error:#}"))),
        }
    }
    if plan.is_selected("scheduler-bytes") {
        eprint_line(format_args!("{BENCH}: scheduler-bytes"));
        let line = runtime.block_on(memory::measure(plan));
        report.push(line.unwrap_or_else(|error| {
            ResultLine::failed(BENCH, "scheduler-bytes", STARLING, "B/task", format!("{error:#}"))
        }));
    }
    if plan.is_selected(dashboard::CASE) {
        eprint_line(format_args!("{BENCH}: {}", dashboard::CASE));
        let line = runtime.block_on(dashboard::measure(plan));
        report.push(line.unwrap_or_else(|error| {
            ResultLine::failed(BENCH, dashboard::CASE, STARLING, dashboard::UNIT, format!("{error:#}"))
        }));
    }
    machine::run(plan, report);
    for &peer in peers {
        match peer_cases(peer, plan) {
            peer_cases if peer_cases.is_empty() => eprint_line(format_args!("{BENCH}: {peer} runs no task graphs")),
            peer_cases => peers::measure(peer, BENCH, peer_cases, false, plan, report),
        }
    }
    Ok(())
}

/// A cluster of processes that has run tasks already, with a client.
pub(super) struct WarmCluster {
    pub(super) cluster: Cluster,
    pub(super) nodes: NodeProcesses,
}

/// Starts a cluster and runs 1,000 tasks on it, so that its start is not part of the measurements.
pub(super) async fn warm_cluster(plan: &BenchPlan) -> anyhow::Result<WarmCluster> {
    warm(NodeProcesses::start(plan)?).await
}

/// Runs 1,000 tasks on a cluster that has just started.
async fn warm(nodes: NodeProcesses) -> anyhow::Result<WarmCluster> {
    let cluster = nodes.connect().await?;
    let warm = tokio::time::timeout(Duration::from_secs(20), GraphShape::Merge.run(&cluster, 1_000));
    let warm = warm.await.context("the first 1,000 tasks did not finish within 20 s").and_then(|warm| warm);
    warm.with_context(|| format!("the cluster does not work{}", nodes.last_output()))?;
    Ok(WarmCluster { cluster, nodes })
}

async fn measure_graph(plan: &BenchPlan, case: &GraphCase) -> anyhow::Result<ResultLine> {
    let n = if plan.quick { case.shape.quick(case.n) } else { case.n };
    let warmed = warm_cluster(plan).await?;
    // The first graph of a size touches new memory. Its time is reported separately, and does not count.
    let started = Instant::now();
    let cold = tokio::time::timeout(plan.timeout(), case.shape.run(&warmed.cluster, n));
    cold.await.with_context(|| format!("no answer within {} s", plan.timeout().as_secs()))??;
    let first = started.elapsed().as_secs_f64();
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    let mut failure = None;
    while repeat.should_continue() && failure.is_none() {
        let started = Instant::now();
        match tokio::time::timeout(plan.timeout(), case.shape.run(&warmed.cluster, n)).await {
            Ok(Ok(())) => repeat.add(started.elapsed().as_secs_f64()),
            Ok(Err(error)) => failure = Some(format!("{error:#}{}", warmed.nodes.last_output())),
            Err(_) => failure = Some(format!("no answer within {} s", plan.timeout().as_secs())),
        }
    }
    let measured = repeat.finish();
    let seconds = median(&measured.values);
    let figures =
        Measurements { values: measured.values.iter().map(|s| s * case.shape.factor(n)).collect(), ..measured };
    let mut line = ResultLine::new(BENCH, case.name, STARLING, case.shape.unit(), &figures)
        .wrong(failure.is_some())
        .with(SIZE, n)
        .with_figure("first", first * case.shape.factor(n))
        .note(case.shape.note(n, case.n))
        .note(failure.unwrap_or_default());
    if let (Some(ideal), Some(seconds)) = (case.shape.ideal_s(n, plan), seconds) {
        line = line.with_figure("efficiency", ideal / seconds);
    }
    Ok(line)
}

/// Measures single tasks one after another, and raw TCP ping-pongs between the runs.
async fn measure_roundtrip(plan: &BenchPlan) -> anyhow::Result<Vec<ResultLine>> {
    let trips = if plan.quick { ROUNDTRIPS / 5 } else { ROUNDTRIPS };
    let raw = RawTcp::start()?;
    let warmed = warm_cluster(plan).await?;
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    let (mut p99s, mut one_core, mut two_cores) = (Vec::new(), Vec::new(), Vec::new());
    while repeat.should_continue() {
        let timed_trips = tokio::time::timeout(plan.timeout(), graphs::round_trips(&warmed.cluster, trips));
        let micros = timed_trips.await.context("the round trips did not finish in time")??;
        p99s.extend(percentile(&micros, 0.99));
        repeat.add(median(&micros).context("no round trip was made")?);
        // The cluster is idle between its runs. The time that the machine takes to wake a core changes from minute to
        // minute.
        one_core.extend(raw.ping_pong(Cores::One, trips)?.map(|seconds| seconds * 1e6));
        two_cores.extend(raw.ping_pong(Cores::Two, trips)?.map(|seconds| seconds * 1e6));
    }
    let note = format!("a run is the median of {trips} single tasks; cpu_s includes the raw ping-pongs");
    let mut line = ResultLine::new(BENCH, "roundtrip-p50", STARLING, "us", &repeat.finish())
        .note(note)
        .note("raw_tcp_p50 is across two cores")
        .with_figure("p99", median(&p99s).unwrap_or(0.0))
        .with_figure("raw_tcp_one_core_p50", median(&one_core).unwrap_or(0.0));
    let Some(raw_p50) = median(&two_cores) else {
        return Ok(vec![line.note("not measured: there is only one core")]);
    };
    line = line.with_figure("raw_tcp_p50", raw_p50);
    let baseline = Measurements { values: two_cores, ..Measurements::default() };
    let baseline = ResultLine::new(BENCH, "roundtrip-p50", RAW_TCP, "us", &baseline)
        .without_usage()
        .note("one ping-pong of 64 bytes between two processes pinned to two cores, in the same run")
        .with_figure("one_core", median(&one_core).unwrap_or(0.0));
    Ok(vec![line, baseline])
}

/// The cases for a peer, in sizes that it runs within half a minute.
fn peer_cases(peer: PeerSystem, plan: &BenchPlan) -> Vec<PeerCase> {
    // The largest sizes of merge, tree, chain, shuffle and spin; 0 for a shape that the peer cannot run.
    let max_size: [u32; 5] = match peer {
        PeerSystem::Dask => [10_000, 1 << 12, 1_000, 200, 10_000],
        PeerSystem::Ray => [20_000, 1 << 13, 5_000, 200, 10_000],
        PeerSystem::Hyperqueue => [10_000, 1 << 12, 300, 200, 0],
        _ => [0; 5],
    };
    let mut peer_cases = Vec::new();
    if peer == PeerSystem::Dask {
        // This case comes first, before others make the scheduler's memory grow.
        let n = if plan.quick { 2_000 } else { 10_000 };
        let mut peer_case = PeerCase::new("scheduler-bytes", "B/task", "hold", n, |s| s);
        peer_case.scheduler_memory = true;
        peer_case.note = format!("growth of the scheduler's memory at {n} finished tasks");
        peer_cases.push(peer_case);
    }
    for case in GRAPHS {
        let max_size = max_size[case.shape as usize];
        if max_size == 0 {
            continue;
        }
        let n = case.n.min(max_size);
        // The tree needs a power of two.
        let n = if plan.quick { n / if case.shape == GraphShape::Shuffle { 4 } else { 16 } } else { n };
        let factor = case.shape.factor(n);
        let mut peer_case =
            PeerCase::new(case.name, case.shape.unit(), case.shape.name(), n.into(), move |s| s * factor);
        peer_case.ideal_s = case.shape.ideal_s(n, plan);
        peer_case.note = case.shape.note(n, case.n);
        peer_case.reports_size = true;
        peer_cases.push(peer_case);
    }
    if matches!(peer, PeerSystem::Dask | PeerSystem::Ray) {
        let trips = if plan.quick { 50 } else { 500 };
        let mut peer_case = PeerCase::new("roundtrip-p50", "us", "roundtrip", trips, |s| s * 1e6);
        peer_case.note = format!("a run is the median of {trips} single tasks");
        peer_cases.push(peer_case);
    }
    peer_cases
}
