//! The cases of `bench actors` with 10,000 named actors on shared threads, and 1,000 concurrent callers.
//!
//! Between processes, each has one core, which its node and its actors share. Within a process nothing is pinned, and the
//! callers have two threads. `bench/peers/actors.rs` gives other libraries the same load.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use starling::{ClusterSecret, Node, NodeHandle, NodeRole, RemoteAddr, Threads};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use super::parts::{CountedBlock, EchoCounter, HowMany, Ping, on_thread, start_node};
use super::{BENCH, HostKind, start_host, two_cores};
use crate::measure::{BenchPlan, Measurements, Repeat};
use crate::peers::{PeerCase, PeerSystem};
use crate::report::{BenchReport, ResultLine, SIZE, STARLING};

const ACTORS: u64 = 10_000;
const CALLERS: u64 = 1_000;
/// A prime, so that consecutive messages go to actors far apart, and all actors get as many.
const STRIDE: u64 = 7_919;
const UNIT: &str = "thousand/s";

type Crowd = Arc<[RemoteAddr<EchoCounter>]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CrowdCase {
    AskRemote,
    Register,
    AskLocal,
    TellLocal,
}

impl CrowdCase {
    const ALL: [CrowdCase; 4] = [CrowdCase::AskRemote, CrowdCase::Register, CrowdCase::AskLocal, CrowdCase::TellLocal];

    fn name(self) -> &'static str {
        match self {
            CrowdCase::AskRemote => "crowd-ask-remote",
            CrowdCase::Register => "register-remote",
            CrowdCase::AskLocal => "crowd-ask-local",
            CrowdCase::TellLocal => "crowd-tell-local",
        }
    }

    /// The number of messages or names of a run.
    fn size(self, plan: &BenchPlan) -> u64 {
        let full = match self {
            CrowdCase::Register => 100_000,
            CrowdCase::AskRemote => 200_000,
            CrowdCase::AskLocal | CrowdCase::TellLocal => 1_000_000,
        };
        if plan.quick { full / 4 } else { full }
    }

    fn note(self) -> &'static str {
        match self {
            CrowdCase::AskRemote => "1,000 callers, 10,000 actors; encrypted, one core for each process",
            CrowdCase::Register => "new actors, 1,000 at once; one core for their process, and one for the leader's",
            CrowdCase::AskLocal | CrowdCase::TellLocal => "1,000 callers on two threads, 10,000 actors; not pinned",
        }
    }
}

fn selected_cases(plan: &BenchPlan) -> impl Iterator<Item = CrowdCase> {
    CrowdCase::ALL.into_iter().filter(|case| plan.is_selected(case.name()))
}

/// Measures the selected cases.
pub(super) fn run(plan: &BenchPlan, report: &mut BenchReport) {
    for case in selected_cases(plan) {
        let size = case.size(plan);
        report.push(match measure(case, plan) {
            Ok(measured) => {
                ResultLine::new(BENCH, case.name(), STARLING, UNIT, &measured).note(case.note()).with(SIZE, size)
            }
            Err(error) => ResultLine::failed(BENCH, case.name(), STARLING, UNIT, format!("{error:#}")),
        });
    }
}

/// The cases for a peer. None has a registry that takes these names from another node.
pub(super) fn peer_cases(peer: PeerSystem, plan: &BenchPlan) -> impl Iterator<Item = PeerCase> {
    selected_cases(plan).filter(|case| *case != CrowdCase::Register).map(move |case| {
        let is_slow = (case, peer) == (CrowdCase::AskRemote, PeerSystem::Kameo);
        let size = if is_slow { case.size(plan) / 10 } else { case.size(plan) };
        let mut peer_case =
            PeerCase::new(case.name(), UNIT, case.name(), size, move |seconds| size as f64 / seconds / 1e3);
        peer_case.reports_size = true;
        peer_case
    })
}

/// Runs the host process, which leads and has the actors, until the parent process exits.
pub(super) fn host(secret: ClusterSecret, ready: impl FnOnce(String)) -> anyhow::Result<()> {
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let node = start_node(NodeRole::Auto, None, secret).await?;
        register(&node.handle(), "room", ACTORS).await?;
        ready(node.listen_addrs().first().context("the node has no listen address")?.to_string());
        node.stopped().await;
        Ok(())
    })
}

fn measure(case: CrowdCase, plan: &BenchPlan) -> anyhow::Result<Measurements> {
    let (secret, plan) = (ClusterSecret::generate(), plan.clone());
    if matches!(case, CrowdCase::AskLocal | CrowdCase::TellLocal) {
        return Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(async {
            let node = start_node(NodeRole::Auto, None, secret).await?;
            register(&node.handle(), "room", ACTORS).await?;
            repeat_case(case, node, &plan).await
        });
    }
    let (sender_core, host_core) = two_cores()?.unzip();
    let (_host, address) = start_host(HostKind::Crowd, &secret, host_core)?;
    on_thread(sender_core, move || {
        Builder::new_current_thread().enable_all().build()?.block_on(async {
            repeat_case(case, start_node(NodeRole::Service, Some(&address), secret).await?, &plan).await
        })
    })
}

async fn repeat_case(case: CrowdCase, node: Node, plan: &BenchPlan) -> anyhow::Result<Measurements> {
    let lookups = stream::iter(0..ACTORS).map(|number| node.lookup::<EchoCounter>(format!("room-{number}")));
    let crowd: Crowd = lookups.buffered(CALLERS as usize).try_collect::<Vec<_>>().await?.into();
    // This opens the link to each actor.
    ask_all(&crowd, ACTORS).await?;
    let (mut repeat, size) = (Repeat::start(plan.runs, plan.budget()), case.size(plan));
    let mut run_number = 0;
    while repeat.should_continue() {
        run_number += 1;
        let started = Instant::now();
        match case {
            CrowdCase::AskRemote | CrowdCase::AskLocal => ask_all(&crowd, size).await?,
            CrowdCase::TellLocal => tell_all(&crowd, size).await?,
            CrowdCase::Register => register(&node.handle(), &format!("run-{run_number}"), size).await?,
        }
        repeat.add(size as f64 / started.elapsed().as_secs_f64() / 1e3);
    }
    let measured = repeat.finish();
    node.shutdown().await;
    Ok(measured)
}

/// Runs the callers, each with the numbers below `count` that fall to it.
async fn run_callers<F: Future<Output = anyhow::Result<()>> + Send + 'static>(
    count: u64,
    caller: impl Fn(std::iter::StepBy<std::ops::Range<u64>>) -> F,
) -> anyhow::Result<()> {
    let mut callers: JoinSet<_> = (0..CALLERS).map(|first| caller((first..count).step_by(CALLERS as usize))).collect();
    while let Some(outcome) = callers.join_next().await {
        outcome??;
    }
    Ok(())
}

/// Starts `count` actors on shared threads, and registers them as `PREFIX-NUMBER`.
pub(super) async fn register(node: &NodeHandle, prefix: &str, count: u64) -> anyhow::Result<()> {
    run_callers(count, |numbers| {
        let (node, prefix) = (node.clone(), prefix.to_owned());
        async move {
            for number in numbers {
                let actor = node.start_actor_on(Threads::Shared, |_| EchoCounter::new())?;
                node.register(format!("{prefix}-{number}"), actor).await?;
            }
            Ok(())
        }
    })
    .await
}

fn receiver(crowd: &Crowd, number: u64) -> &RemoteAddr<EchoCounter> {
    &crowd[(number * STRIDE % ACTORS) as usize]
}

async fn ask_all(crowd: &Crowd, asks: u64) -> anyhow::Result<()> {
    run_callers(asks, |numbers| {
        let crowd = crowd.clone();
        async move {
            for number in numbers {
                let ping = Ping::new(number);
                ensure!(receiver(&crowd, number).send(ping).await? == ping, "the answer differs from the message");
            }
            Ok(())
        }
    })
    .await
}

/// Returns once all are handled.
async fn tell_all(crowd: &Crowd, tells: u64) -> anyhow::Result<()> {
    run_callers(tells, |numbers| {
        let crowd = crowd.clone();
        async move {
            for number in numbers {
                receiver(&crowd, number).tell(CountedBlock::new(number)).await?;
            }
            Ok(())
        }
    })
    .await?;
    let totals = stream::iter(crowd.iter()).map(|actor| actor.send(HowMany).into_future());
    let totals: Vec<(u64, u64)> = totals.buffer_unordered(CALLERS as usize).try_collect().await?;
    let counted: u64 = totals.iter().map(|(count, _)| count).sum();
    ensure!(counted == tells, "the count is {counted} instead of {tells}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_crowd_echoes_asks_and_counts_tells() {
        let node = start_node(NodeRole::Auto, None, ClusterSecret::generate()).await.unwrap();
        register(&node.handle(), "room", ACTORS).await.unwrap();
        let lookups = stream::iter(0..ACTORS).then(|number| node.lookup(format!("room-{number}")));
        let crowd: Crowd = lookups.try_collect::<Vec<_>>().await.unwrap().into();
        ask_all(&crowd, ACTORS).await.unwrap();
        tell_all(&crowd, ACTORS).await.unwrap();
        assert!(node.actors().metrics().iter().all(|actor| actor.handled == 3));
    }
}
