//! `bench entities`: the rate of calls without stored state, scans, the memory of a million entities, and the pause after
//! their owner is killed. Nothing is pinned to a core. `bench actors` measures durable changes.

pub(crate) mod program;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use starling::entities::Accepts;

pub(crate) use self::program::host;
use self::program::{ACTOR, Count, Counter, EntityCluster, Locate};
use crate::measure::{BenchPlan, Measurements, Repeat};
use crate::report::{BenchReport, ResultLine, SIZE, STARLING};
use crate::usage::resident_bytes;

const BENCH: &str = "entities";
const RATE_UNIT: &str = "thousand/s";
const NAMED_ACTOR: &str = "named-actor";
/// The cases without stored state, and their numbers of concurrent callers.
const CALL_CASES: [(&str, usize); 2] = [("calls-1", 1), ("calls-1000", 1_000)];

/// Measures the selected cases.
pub(crate) fn run(plan: &BenchPlan, report: &mut BenchReport) -> anyhow::Result<()> {
    tokio::runtime::Runtime::new()?.block_on(async {
        if CALL_CASES.iter().any(|(case, _)| plan.is_selected(case)) {
            Box::pin(volatile_calls(plan, report)).await?;
        }
        if ["scan", "scan-writers"].iter().any(|case| plan.is_selected(case)) {
            Box::pin(scans(plan, report)).await?;
        }
        if plan.is_selected("memory-volatile") {
            report.push(Box::pin(memory::<Counter<false>>("memory-volatile", plan)).await?);
        }
        if plan.is_selected("memory-durable") {
            report.push(Box::pin(memory::<Counter<true>>("memory-durable", plan)).await?);
        }
        for (case, is_leader) in [("kill-owner", false), ("kill-leader", true)] {
            if plan.is_selected(case) {
                let mut repeat = Repeat::start(plan.runs, plan.budget());
                while repeat.should_continue() {
                    repeat.add(Box::pin(pause_after_kill(is_leader)).await?.as_secs_f64());
                }
                report.push(ResultLine::new(BENCH, case, STARLING, "s", &repeat.finish()).without_usage());
            }
        }
        Ok(())
    })
}

/// The rate of calls, in thousands per second. Each caller is a task that makes one call after the other, and its answers
/// must increase: by one if `is_exclusive`.
async fn call_rate<C, F, Error>(plan: &BenchPlan, callers: Vec<C>, is_exclusive: bool) -> anyhow::Result<Measurements>
where
    C: Fn() -> F + Clone + Send + 'static,
    F: Future<Output = Result<u64, Error>> + Send,
    Error: std::error::Error + Send + Sync + 'static,
{
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    while repeat.should_continue() {
        let (started, duration) = (Instant::now(), Duration::from_millis(if plan.quick { 500 } else { 3_000 }));
        let run = |call: C| async move {
            let (mut last, mut calls) = (call().await?, 1_u64);
            while started.elapsed() < duration {
                let count = call().await?;
                ensure!(count == last + 1 || count > last && !is_exclusive, "the count went from {last} to {count}");
                (last, calls) = (count, calls + 1);
            }
            Ok(calls)
        };
        let calls = try_join_all(callers.iter().cloned().map(|call| tokio::spawn(run(call)))).await?;
        repeat.add(calls.into_iter().sum::<anyhow::Result<u64>>()? as f64 / started.elapsed().as_secs_f64() / 1e3);
    }
    Ok(repeat.finish())
}

/// The rate of this many callers, each with an entity of its own in another process.
async fn entity_rate<E>(plan: &BenchPlan, cluster: &EntityCluster, callers: usize) -> anyhow::Result<Measurements>
where
    E: Accepts<Locate, Reply = u32> + Accepts<Count, Reply = u64>,
{
    let entities = cluster.find::<E>(callers, |process| process != std::process::id()).await?;
    call_rate(plan, Vec::from_iter(entities.into_iter().map(|(entity, _)| move || entity.send(Count::new()))), true)
        .await
}

async fn volatile_calls(plan: &BenchPlan, report: &mut BenchReport) -> anyhow::Result<()> {
    let cluster = EntityCluster::start(1).await?;
    let actor = cluster.caller.lookup::<Counter<false>>(ACTOR).await?;
    let ask = move || {
        let actor = actor.clone();
        async move { actor.send(Count::new()).await }
    };
    for (case, callers) in CALL_CASES.into_iter().filter(|(case, _)| plan.is_selected(case)) {
        let entities = entity_rate::<Counter<false>>(plan, &cluster, callers).await?;
        report.push(ResultLine::new(BENCH, case, STARLING, RATE_UNIT, &entities).note("an entity for each caller"));
        let named = call_rate(plan, vec![ask.clone(); callers], false).await?;
        report.push(ResultLine::new(BENCH, case, NAMED_ACTOR, RATE_UNIT, &named).note("one actor for all callers"));
    }
    Ok(())
}

/// The time of a scan of small states, and the rate of 1,000 writers without a scan and beside repeated scans.
async fn scans(plan: &BenchPlan, report: &mut BenchReport) -> anyhow::Result<()> {
    let (cluster, states) = (EntityCluster::start(3).await?, if plan.quick { 10_000_u64 } else { 100_000 });
    let create = |key: u64| cluster.caller.entity::<Counter<true>>(format!("stored-{key}")).send(Count::new());
    stream::iter(0..states).map(create).buffer_unordered(4_000).try_collect::<Vec<u64>>().await?;
    let time_scan = async || -> anyhow::Result<f64> {
        let (started, scan) = (Instant::now(), cluster.caller.entities().scan::<Counter<true>>().prefix("stored-"));
        let scanned = scan.try_fold(0_u64, |count, _| std::future::ready(Ok(count + 1))).await?;
        ensure!(scanned == states, "the scan has returned {scanned} of {states} states");
        Ok(started.elapsed().as_secs_f64())
    };
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    while repeat.should_continue() {
        repeat.add(time_scan().await?);
    }
    report.push(ResultLine::new(BENCH, "scan", STARLING, "s", &repeat.finish()).with(SIZE, states));

    let alone = entity_rate::<Counter<true>>(plan, &cluster, 1_000).await?;
    let scan_until_error = async {
        loop {
            if let Err(error) = time_scan().await {
                break error;
            }
        }
    };
    let beside_scans = tokio::select! {
        rate = entity_rate::<Counter<true>>(plan, &cluster, 1_000) => rate?,
        error = scan_until_error => return Err(error),
    };
    report
        .push(ResultLine::new(BENCH, "scan-writers", STARLING, RATE_UNIT, &beside_scans).note("beside repeated scans"));
    report.push(ResultLine::new(BENCH, "scan-writers", "no-scan", RATE_UNIT, &alone).note("the same cluster"));
    Ok(())
}

/// The growth of the voter's resident memory for each entity that it hosts. For durable ones that includes its log and
/// the cache of its table.
async fn memory<E: Accepts<Count, Reply = u64>>(case: &str, plan: &BenchPlan) -> anyhow::Result<ResultLine> {
    let cluster = EntityCluster::start(1).await?;
    // The caller hosts the other half of the entities, and passivates them.
    cluster.caller.entities().set_limits(0, 0);
    let (pid, hosted) = (cluster.voters[0].pid(), if plan.quick { 50_000 } else { 1_000_000 });
    let activate = async |keys: std::ops::Range<u64>| {
        let calls = stream::iter(keys).map(|key| cluster.caller.entity::<E>(format!("user-{key}")).send(Count::new()));
        let all_new = calls.buffer_unordered(4_000).try_all(|count| std::future::ready(count == 1)).await?;
        ensure!(all_new, "an entity was not new");
        let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.count();
        Ok((resident_bytes(pid).context("the voter has exited")?, threads))
    };
    let (bytes_before, threads_before) = activate(0..10_000).await?;
    let started = Instant::now();
    let (bytes, threads) = activate(10_000..10_000 + 2 * hosted).await?;
    ensure!(started.elapsed() < E::IDLE_TIMEOUT, "the first entities were passivated meanwhile");
    let values = vec![bytes.saturating_sub(bytes_before) as f64 / hosted as f64];
    let line = ResultLine::new(BENCH, case, STARLING, "B/entity", &Measurements { values, ..Measurements::default() });
    let line = line.with_figure("activations_per_s", 2.0 * hosted as f64 / started.elapsed().as_secs_f64());
    Ok(line.without_usage().with(SIZE, hosted).with("threads_before", threads_before).with("threads", threads))
}

/// The time from `kill -9` of an entity's owner, which may also be the leader, to the entity's next answer.
async fn pause_after_kill(is_leader: bool) -> anyhow::Result<Duration> {
    let mut cluster = EntityCluster::start(3).await?;
    let status = cluster.caller.status();
    let leader = status.members.iter().find(|member| Some(member.node) == status.leader).context("nobody leads")?;
    let is_victim = |process: u32| process != std::process::id() && (process.to_string() == leader.name) == is_leader;
    let (entity, process) = cluster.find::<Counter<true>>(1, is_victim).await?.remove(0);
    entity.send(Count::new()).await?;
    let started = Instant::now();
    cluster.voters.iter_mut().find(|voter| voter.pid() == process).context("its owner is unknown")?.kill()?;
    ensure!(entity.send(Count::new()).await? == 2, "a change was lost or repeated");
    Ok(started.elapsed())
}
