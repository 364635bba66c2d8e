//! The cases of `bench actors` with a million named actors: what they cost while idle, and the change of the leader.
//!
//! All nodes run in this process, and nothing is pinned. Each case has one run.

use std::time::{Duration, Instant};

use actix::{Actor, Handler, Message};
use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use starling::{ClusterSecret, Node, NodeHandle, NodeRole, RemoteMessage, Threads};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{BENCH, start_node};
use crate::measure::{BenchPlan, Measurements, percentile};
use crate::report::{BenchReport, ResultLine, SIZE, STARLING};
use crate::usage::{cpu_seconds, resident_bytes};

const IDLE_CASE: &str = "idle-memory";
const IDLE_UNIT: &str = "B/actor";
const LEADER_CASE: &str = "new-leader";
const LEADER_UNIT: &str = "s";
/// The time over which the CPU time of idle actors is measured.
const IDLE_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const CASE_TIMEOUT: Duration = Duration::from_secs(300);
const CONCURRENT_REGISTRATIONS: u64 = 1_000;

struct Room;

impl Actor for Room {
    type Context = actix::Context<Room>;
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(Room)]
struct Ping;

impl Handler<Ping> for Room {
    type Result = ();

    fn handle(&mut self, _: Ping, _: &mut Self::Context) {}
}

/// Measures the selected cases.
pub(super) fn run(plan: &BenchPlan, report: &mut BenchReport) -> anyhow::Result<()> {
    let actors = if plan.quick { 150_000 } else { 1_000_000 };
    let runtime = tokio::runtime::Runtime::new()?;
    if plan.is_selected(IDLE_CASE) {
        report.push(runtime.block_on(line_of(IDLE_CASE, IDLE_UNIT, measure_idle(actors))).with(SIZE, actors));
    }
    if plan.is_selected(LEADER_CASE) {
        report.push(runtime.block_on(line_of(LEADER_CASE, LEADER_UNIT, measure_new_leader(actors))).with(SIZE, actors));
    }
    Ok(())
}

async fn line_of(case: &str, unit: &'static str, line: impl Future<Output = anyhow::Result<ResultLine>>) -> ResultLine {
    let outcome = timeout(CASE_TIMEOUT, Box::pin(line)).await.context("it has not finished in time").flatten();
    outcome.unwrap_or_else(|error| ResultLine::failed(BENCH, case, STARLING, unit, format!("{error:#}")))
}

fn single_value(case: &str, unit: &'static str, value: f64) -> ResultLine {
    let measured = Measurements { values: vec![value], ..Measurements::default() };
    ResultLine::new(BENCH, case, STARLING, unit, &measured).without_usage()
}

fn thread_count() -> anyhow::Result<usize> {
    Ok(std::fs::read_dir("/proc/self/task")?.count())
}

/// Starts `count` actors on shared threads, and registers them as `PREFIX-NUMBER`.
async fn register(node: &NodeHandle, prefix: &'static str, count: u64) -> anyhow::Result<()> {
    let mut tasks = JoinSet::new();
    for first in 0..CONCURRENT_REGISTRATIONS {
        let node = node.clone();
        tasks.spawn(async move {
            for number in (first..count).step_by(CONCURRENT_REGISTRATIONS as usize) {
                let actor = node.start_actor_on(Threads::Shared, |_| Room)?;
                node.register(format!("{prefix}-{number}"), actor).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

async fn measure_idle(actors: u64) -> anyhow::Result<ResultLine> {
    let resident = || resident_bytes(std::process::id()).context("the memory is not known");
    let cpu = || cpu_seconds(std::process::id()).context("the CPU time is not known");
    let node = start_node(NodeRole::Auto, None, ClusterSecret::generate()).await?;
    register(&node.handle(), "first", 100).await?;
    let (threads_before, bytes_before) = (thread_count()?, resident()?);
    register(&node.handle(), "room", actors).await?;
    sleep(Duration::from_secs(1)).await;
    let cpu_before = cpu()?;
    sleep(IDLE_TIME).await;
    let line = single_value(IDLE_CASE, IDLE_UNIT, resident()?.saturating_sub(bytes_before) as f64 / actors as f64)
        .note("the growth of the resident memory of a node that also leads")
        .with_figure("cpu_percent", 100.0 * (cpu()? - cpu_before) / IDLE_TIME.as_secs_f64())
        .with("threads", thread_count()?)
        .with("threads_with_100", threads_before);
    let started = Instant::now();
    node.shutdown().await;
    Ok(line.with_figure("shutdown_s", started.elapsed().as_secs_f64()))
}

async fn measure_new_leader(actors: u64) -> anyhow::Result<ResultLine> {
    let secret = ClusterSecret::generate();
    let leader = start_node(NodeRole::Auto, None, secret.clone()).await?;
    let address = leader.listen_addrs().first().context("the node has no listen address")?.to_string();
    let join = async |role| start_node(role, Some(&address), secret.clone()).await;
    let (caller, _voter, host) =
        (join(NodeRole::Auto).await?, join(NodeRole::Auto).await?, join(NodeRole::Service).await?);
    while leader.check_safe_to_stop().is_err() || leader.status().quorum.is_none_or(|quorum| quorum.voters.len() < 3) {
        sleep(POLL_INTERVAL).await;
    }
    let started = Instant::now();
    register(&host.handle(), "room", actors).await?;
    let register_s = started.elapsed().as_secs_f64();
    let lookup_ms = tokio::select! {
        lookup_ms = time_lookups(&caller, actors) => lookup_ms?,
        listed = list_forever(&caller) => return Err(listed.err().context("the lists have ended")?),
    };

    let started = Instant::now();
    drop(leader);
    // A leader grants no claim before it knows all names.
    let probe = caller.start_actor_on(Threads::Shared, |_| Room)?;
    while caller.register("probe", probe.clone()).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    let seconds = started.elapsed().as_secs_f64();
    for number in (0..actors).step_by(997) {
        caller.lookup::<Room>(format!("room-{number}")).await?.send(Ping).await?;
    }
    let held = host.actors().held_names().len() as u64;
    ensure!(held == actors, "{} actors were stopped", actors - held);
    Ok(single_value(LEADER_CASE, LEADER_UNIT, seconds)
        .note("from the loss of the leader until the next one grants a claim, with the election")
        .with_figure("register_s", register_s)
        .with_figure("lookup_while_listed_p50_ms", percentile(&lookup_ms, 0.5).unwrap_or_default())
        .with_figure("lookup_while_listed_p99_ms", percentile(&lookup_ms, 0.99).unwrap_or_default()))
}

/// The times of lookups, in milliseconds.
async fn time_lookups(node: &Node, actors: u64) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    for number in (0..actors).step_by(actors as usize / 1_000) {
        let started = Instant::now();
        node.lookup::<Room>(format!("room-{number}")).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
        sleep(Duration::from_millis(2)).await;
    }
    Ok(times)
}

/// Asks what the dashboard asks for its page of actors, once a second.
async fn list_forever(node: &Node) -> anyhow::Result<()> {
    let cluster = node.cluster().await?;
    loop {
        let (listed, metrics) = tokio::join!(cluster.actors_list(), cluster.actor_metrics());
        ensure!(!listed?.is_empty() && metrics.iter().any(|(_, actors)| !actors.is_empty()), "no actor is listed");
        sleep(Duration::from_secs(1)).await;
    }
}
