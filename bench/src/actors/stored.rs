//! The cases of `bench actors` in which each answer waits for a snapshot.
//!
//! Three voters run in this process, each with a runtime of its own and a data directory under `TMPDIR`. The actors are
//! spread over them, and the callers are on the leader.

use std::time::{Duration, Instant};

use actix::{Actor, Context, Handler, Message};
use anyhow::ensure;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use starling::testing::TestCluster;
use starling::{ActorEnv, BoxError, RemoteActor, RemoteAddr, RemoteMessage, Snapshot};

use super::BENCH;
use crate::measure::{BenchPlan, Measurements, Repeat};
use crate::report::{BenchReport, ResultLine, STARLING};

const VOTERS: usize = 3;
const UNIT: &str = "changes/s";
const NOTE: &str = "each answer waits for a majority of three voters, which share one process and one disk";
/// The number of actors that are spawned concurrently.
const CONCURRENT_SPAWNS: usize = 32;

struct StoredCase {
    name: &'static str,
    actors: usize,
    callers: usize,
}

const CASES: [StoredCase; 3] = [
    StoredCase { name: "stored-1-caller", actors: 1, callers: 1 },
    StoredCase { name: "stored-1000-callers", actors: 1, callers: 1_000 },
    StoredCase { name: "stored-1000-actors", actors: 1_000, callers: 1_000 },
];

struct StoredCounter(u64);

impl Actor for StoredCounter {
    type Context = Context<StoredCounter>;
}

#[starling::actor(snapshot, threads = Shared)]
impl RemoteActor for StoredCounter {
    type Args = ();

    fn create((): (), _: &ActorEnv) -> Result<StoredCounter, BoxError> {
        Ok(StoredCounter(0))
    }
}

impl Snapshot for StoredCounter {
    type State = u64;

    fn snapshot(&self) -> u64 {
        self.0
    }

    fn restore((): (), count: u64, _: &ActorEnv) -> Result<StoredCounter, BoxError> {
        Ok(StoredCounter(count))
    }
}

/// Adds 1, and is answered with the count.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(StoredCounter)]
struct Increment;

impl Handler<Increment> for StoredCounter {
    type Result = u64;

    fn handle(&mut self, _: Increment, _: &mut Context<StoredCounter>) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Measures the selected cases.
pub(super) fn run(plan: &BenchPlan, report: &mut BenchReport) {
    for case in CASES.iter().filter(|case| plan.is_selected(case.name)) {
        report.push(match measure_on_own_runtime(case, plan) {
            Ok(measured) => ResultLine::new(BENCH, case.name, STARLING, UNIT, &measured).note(NOTE),
            Err(error) => ResultLine::failed(BENCH, case.name, STARLING, UNIT, format!("{error:#}")),
        });
    }
}

fn measure_on_own_runtime(case: &StoredCase, plan: &BenchPlan) -> anyhow::Result<Measurements> {
    ensure!(!plan.is_out_of_time(), "not started: the time limit of --quick is reached");
    tokio::runtime::Runtime::new()?.block_on(measure(case, plan))
}

async fn measure(case: &StoredCase, plan: &BenchPlan) -> anyhow::Result<Measurements> {
    let nodes = TestCluster::start(VOTERS).await?;
    let leader = nodes.node(nodes.wait_for_leader().await?);
    let spawn = |number: usize| leader.spawn::<StoredCounter>(format!("counter-{number}"), ()).into_future();
    let counters: Vec<RemoteAddr<StoredCounter>> =
        stream::iter(0..case.actors).map(spawn).buffered(CONCURRENT_SPAWNS).try_collect().await?;
    let duration = Duration::from_secs(if plan.quick { 1 } else { 4 });
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    while repeat.should_continue() {
        let started = Instant::now();
        let start_caller = |counter| tokio::spawn(increment_until(counter, started + duration));
        let mut changes = 0_u64;
        for calls in try_join_all(counters.iter().cloned().cycle().take(case.callers).map(start_caller)).await? {
            changes += calls?;
        }
        repeat.add(changes as f64 / started.elapsed().as_secs_f64());
    }
    Ok(repeat.finish())
}

/// Makes one call after the other, and returns their number.
async fn increment_until(counter: RemoteAddr<StoredCounter>, deadline: Instant) -> anyhow::Result<u64> {
    let (mut calls, mut last_count) = (0_u64, 0_u64);
    while Instant::now() < deadline {
        let count = counter.send(Increment).await?;
        ensure!(count > last_count, "the count has gone from {last_count} to {count}");
        (calls, last_count) = (calls + 1, count);
    }
    Ok(calls)
}
