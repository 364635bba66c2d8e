//! Network partitions (symmetric and one-way), slow links, and suspended nodes.
//!
//! Each test needs root and iproute2. Without them it is skipped.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::FutureExt;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling::{Cluster, ConnectOptions, Future, NodeStatus};
use starling_integration_tests::hosts::{HostLauncher, HostRuntime, Hosts};
use starling_integration_tests::processes::{AutoCluster, TEST_TIMEOUT, number_of};
use starling_integration_tests::tasks;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");

/// Starts `nodes` nodes, each on a host of its own, waits until they have chosen voters, and runs the test on the first
/// of `clients` further hosts.
fn on_hosts(nodes: usize, clients: usize, test: impl AsyncFnOnce(&Hosts, &AutoCluster) + Send) {
    let Some(hosts) = Hosts::create(nodes + clients).unwrap() else { return };
    hosts
        .run_on(nodes, async || {
            let auto = AutoCluster::start_at(HostLauncher { hosts: hosts.clone(), binary: NODE }, nodes).unwrap();
            auto.wait_for_status(nodes - 1, |status| voters(status).len() == 3).await.unwrap();
            test(&hosts, &auto).await;
        })
        .unwrap();
}

/// The numbers of the voters.
fn voters(status: &NodeStatus) -> Vec<usize> {
    let voters = status.quorum.iter().flat_map(|quorum| &quorum.voters);
    voters.filter_map(|voter| number_of(status, *voter).ok()).collect()
}

/// Submits `count` tasks that take `millis` each and record their runs in a file.
fn submit_recorded(cluster: &Cluster, notes: &Path, count: i64, millis: u64) -> Vec<Future<i64>> {
    cluster.map((0..count).map(|value| tasks::noted::task(notes.to_owned(), millis, value)))
}

/// Waits for all results, which must be the numbers from 0.
async fn expect_results(cluster: &Cluster, futures: &[Future<i64>]) {
    let results = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(futures)).await.unwrap().unwrap();
    assert_eq!(results, (0..futures.len() as i64).collect::<Vec<_>>());
}

/// Asserts that all `count` tasks have run. Returns the number of repeated runs.
fn repeated_runs(notes: &Path, count: i64) -> usize {
    let runs = tasks::runs(notes).unwrap();
    assert!(runs.keys().copied().eq(0..count), "not all have run: {runs:?}");
    runs.values().sum::<usize>() - count as usize
}

/// Polls until the closure returns a value.
async fn poll_until<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(so) = condition().await {
            return so;
        }
        assert!(Instant::now() < deadline, "waited in vain: {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The status according to a node, queried from the host of `runtime`.
async fn status_from(runtime: &HostRuntime, auto: &AutoCluster, number: usize) -> NodeStatus {
    let (addr, options) = (auto.nodes[number].as_ref().unwrap().addr.clone(), auto.options());
    runtime.run(async move { Cluster::status_of(&addr, options).await }).await.unwrap().unwrap()
}

/// Waits until a node knows of no leader.
async fn wait_until_leaderless(runtime: &HostRuntime, auto: &AutoCluster, number: usize) -> NodeStatus {
    poll_until("a node without a quorum knows of no leader", async || {
        let status = status_from(runtime, auto, number).await;
        status.leader.is_none().then_some(status)
    })
    .await
}

fn problem(status: &NodeStatus) -> &str {
    status.quorum.as_ref().and_then(|quorum| quorum.problem.as_deref()).unwrap_or("")
}

/// Waits until all nodes know each other, have the same leader and are registered there. Returns its number.
async fn wait_for_whole_cluster(auto: &AutoCluster, cluster: &Cluster) -> usize {
    let all: Vec<usize> = (0..auto.nodes.len()).collect();
    let (leader, term) = poll_until("all know each other and agree on who leads", async || {
        let agreed = auto.agreed_leader(&all).await.unwrap();
        let seen = auto.status(agreed.0).await.unwrap();
        let nodes = seen.members.iter().filter(|member| member.name.starts_with("node-")).count();
        (nodes == all.len()).then_some(agreed)
    })
    .await;
    let all_work = poll_until("all are registered once", async || (cluster.workers() == all.len()).then_some(()));
    all_work.await;
    assert_eq!(auto.agreed_leader(&all).await.unwrap(), (leader, term));
    leader
}

#[test]
fn the_majority_side_finishes_its_job_and_the_minority_reports_no_quorum_and_commits_nothing() {
    on_hosts(5, 2, async |hosts, auto| {
        let folder = tempfile::tempdir().unwrap();
        let (notes, far_notes) = (folder.path().join("near"), folder.path().join("far"));
        let (leader, term) = auto.agreed_leader(&[0, 1, 2, 3, 4]).await.unwrap();
        let voters = voters(&auto.status(leader).await.unwrap());
        let silent = (0..5).find(|node| !voters.contains(node)).unwrap();
        let near: Vec<usize> = (0..5).filter(|node| *node != leader && *node != silent).collect();
        let cluster = auto.connect().await.unwrap();
        let far = hosts.runtime_on(6).unwrap();
        let far_cluster = {
            let (addr, options) = (auto.nodes[silent].as_ref().unwrap().addr.clone(), auto.options());
            far.run(async move { Cluster::connect_with(&addr, options).await }).await.unwrap().unwrap()
        };

        let job = submit_recorded(&cluster, &notes, 300, 20);
        job[3].wait().await.unwrap();
        hosts.split(&[leader, silent, 6]).unwrap();
        let cut = Instant::now();
        let status = wait_until_leaderless(&far, auto, leader).await;
        assert!(problem(&status).contains("no quorum: 1 of 3 voters"), "{status:?}");
        wait_until_leaderless(&far, auto, silent).await;
        let far_job = submit_recorded(&far_cluster, &far_notes, 20, 5);

        let after = auto.wait_for_status(near[0], |status| status.leader.is_some()).await.unwrap();
        eprintln!("another leads {:?} after the cut", cut.elapsed());
        assert!(after.term.unwrap() > term && near.contains(&auto.leader(near[0]).await.unwrap()));
        expect_results(&cluster, &job).await;
        eprintln!("the job is finished {:?} after the cut; {} ran again", cut.elapsed(), repeated_runs(&notes, 300));
        for future in &far_job {
            assert!(future.result().now_or_never().is_none(), "a result without a quorum");
        }
        assert_eq!(tasks::runs(&far_notes).unwrap(), BTreeMap::new());
        for node in [leader, silent] {
            assert_eq!(status_from(&far, auto, node).await.leader, None);
        }

        hosts.heal().unwrap();
        let healed = Instant::now();
        wait_for_whole_cluster(auto, &cluster).await;
        eprintln!("all are together {:?} after the cut was healed", healed.elapsed());
        expect_results(&far_cluster, &far_job).await;
        assert_eq!(repeated_runs(&far_notes, 20), 0);
        // Both sides use the whole cluster again.
        expect_results(&cluster, &submit_recorded(&cluster, &folder.path().join("last"), 40, 1)).await;
        // A partition must not be logged at ERROR level.
        for node in 0..5 {
            let logged = auto.process(node).unwrap().output();
            assert!(!logged.contains("ERROR") && !logged.contains("panicked"), "node {node}: {logged}");
        }
    });
}

/// Runs a job while one direction of all of the leader's links is cut.
fn run_with_one_way_partition(name: &str, cut: fn(&Hosts, usize, usize)) {
    on_hosts(3, 1, async |hosts, auto| {
        let folder = tempfile::tempdir().unwrap();
        let notes = folder.path().join("notes");
        let (leader, term) = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
        let cluster = auto.connect().await.unwrap();
        let job = submit_recorded(&cluster, &notes, 200, 20);
        job[3].wait().await.unwrap();
        let start_time = Instant::now();
        (0..4).filter(|host| *host != leader).for_each(|host| cut(hosts, leader, host));

        let is_another = |status: &NodeStatus| status.leader.is_some() && status.term.is_some_and(|now| now > term);
        auto.wait_for_status(others[0], is_another).await.unwrap();
        eprintln!("{name}: another leads {:?} after the cut", start_time.elapsed());
        expect_results(&cluster, &job).await;
        eprintln!(
            "{name}: the job is finished {:?} after it; {} ran again",
            start_time.elapsed(),
            repeated_runs(&notes, 200)
        );
        let (now, _) = auto.agreed_leader(&others).await.unwrap();
        assert!(others.contains(&now));
        // The request comes from the leader's own host, which is cut off, too.
        let there = hosts.runtime_on(leader).unwrap();
        wait_until_leaderless(&there, auto, leader).await;

        hosts.heal().unwrap();
        let healed = Instant::now();
        wait_for_whole_cluster(auto, &cluster).await;
        eprintln!("{name}: all are together {:?} after the cut was healed", healed.elapsed());
        expect_results(&cluster, &submit_recorded(&cluster, &folder.path().join("last"), 40, 1)).await;
    });
}

#[test]
fn a_leader_that_cannot_send_is_replaced() {
    run_with_one_way_partition("not heard", |hosts, leader, host| hosts.block_inbound(host, leader).unwrap());
}

#[test]
fn a_leader_that_cannot_receive_is_replaced() {
    run_with_one_way_partition("deaf", |hosts, leader, host| hosts.block_inbound(leader, host).unwrap());
}

#[test]
fn a_job_finishes_over_a_slow_and_lossy_link() {
    on_hosts(3, 1, async |hosts, auto| {
        let folder = tempfile::tempdir().unwrap();
        let notes = folder.path().join("notes");
        let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let slow = (before.0 + 1) % 3;
        let cluster = auto.connect().await.unwrap();
        let impairment = match hosts.impair_link(slow) {
            Ok(impairment) => impairment,
            Err(reason) => {
                return starling_testing::skip("traffic-control", &format!("a link cannot be slowed: {reason}"));
            }
        };
        let start_time = Instant::now();
        let small = submit_recorded(&cluster, &notes, 100, 20);
        let at = |number: usize| format!("at-{number}");
        // The sums need data from both sides of the slow link.
        let there = cluster.map((0..4_u8).map(|value| tasks::bytes::task(20_000_u64, value).resource(at(slow), 1.0)));
        let here =
            cluster.map((4..8_u8).map(|value| tasks::bytes::task(20_000_u64, value).resource(at(before.0), 1.0)));
        let sums = (0..4)
            .flat_map(|n| [slow, before.0].map(|on| tasks::sum_bytes::task(&there[n], &here[n]).resource(at(on), 1.0)));
        let sums = cluster.map(sums);
        expect_results(&cluster, &small).await;
        let sums = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&sums)).await.unwrap().unwrap();
        assert_eq!(sums, (0..8).map(|n| 20_000 * (2 * (n / 2) + 4)).collect::<Vec<u64>>());
        eprintln!("{impairment}: {:?}, {} ran again", start_time.elapsed(), repeated_runs(&notes, 100));
        assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    });
}

#[test]
fn a_suspended_worker_rejoins_with_its_data() {
    on_hosts(3, 1, async |_, auto| {
        let folder = tempfile::tempdir().unwrap();
        let (notes, own_notes) = (folder.path().join("notes"), folder.path().join("own"));
        let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let paused = (before.0 + 1) % 3;
        let cluster = auto.connect().await.unwrap();
        let parts = cluster.map((0..12_u8).map(|value| tasks::noted_bytes::task(notes.clone(), 40_000_u64, value)));
        let own = cluster.map((0..4_u8).map(|value| {
            tasks::noted_bytes::task(own_notes.clone(), 40_000_u64, value).resource(format!("at-{paused}"), 1.0)
        }));
        for future in parts.iter().chain(&own) {
            future.wait().await.unwrap();
        }
        let status = auto.status(paused).await.unwrap();
        let holders = async || {
            let held = cluster.who_has(&parts).await.unwrap();
            let numbers = held.iter().map(|(_, nodes, _)| nodes.iter().map(|node| number_of(&status, *node).unwrap()));
            numbers.map(Iterator::collect).collect::<Vec<Vec<usize>>>()
        };
        let first = holders().await;
        let was_there: Vec<bool> = first.iter().map(|nodes| *nodes == [paused]).collect();
        assert!(was_there.contains(&true) && was_there.contains(&false), "{first:?}");

        let process = Pid::from_raw(auto.process(paused).unwrap().id() as i32);
        kill(process, Signal::SIGSTOP).unwrap();
        let stopped = Instant::now();
        poll_until("others compute what it had", async || {
            let held = holders().await;
            (held.len() == 12 && held.iter().flatten().all(|node| *node != paused)).then_some(())
        })
        .await;
        eprintln!("what others could compute was there again {:?} after the stop", stopped.elapsed());
        let why = cluster.explain(&own[0]).await.unwrap().to_string();
        assert!(why.contains(&format!("at-{paused}")), "{why}");
        kill(process, Signal::SIGCONT).unwrap();
        let continued = Instant::now();
        cluster.wait_for_workers(3).await.unwrap();

        // Data that no other node has is used again.
        let sums = cluster.map((0..4).map(|n| tasks::sum_bytes::task(&own[n], &own[3 - n])));
        let sums = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&sums)).await.unwrap().unwrap();
        assert_eq!(sums, [120_000; 4]);
        eprintln!("its data was used {:?} after it went on", continued.elapsed());
        assert_eq!(tasks::runs(&own_notes).unwrap(), (0..4).map(|value| (value, 1)).collect());
        // Outputs that other nodes have computed again meanwhile are dropped there.
        let last = holders().await;
        assert!(last.iter().flatten().all(|node| *node != paused), "{last:?}");
        let expected = was_there.iter().zip(0..).map(|(was_there, value)| (value, if *was_there { 2 } else { 1 }));
        assert_eq!(tasks::runs(&notes).unwrap(), expected.collect());
        let values = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&parts)).await.unwrap().unwrap();
        for (value, bytes) in (0..12_u8).zip(&values) {
            assert!(bytes.len() == 40_000 && bytes.iter().all(|byte| *byte == value));
        }
        assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    });
}

#[test]
fn a_briefly_partitioned_client_gets_its_results_without_recomputation() {
    on_hosts(3, 1, async |hosts, auto| {
        let folder = tempfile::tempdir().unwrap();
        let notes = folder.path().join("notes");
        let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let cluster = auto.connect().await.unwrap();
        let job = submit_recorded(&cluster, &notes, 240, 50);
        job[3].wait().await.unwrap();
        hosts.block_inbound(before.0, 3).unwrap();
        hosts.block_inbound(3, before.0).unwrap();
        // The tasks take more than four seconds.
        poll_until("all have run", async || (tasks::runs(&notes).unwrap().len() == 240).then_some(())).await;
        hosts.heal().unwrap();
        let healed = Instant::now();
        expect_results(&cluster, &job).await;
        eprintln!("all results were there {:?} after the cut was healed", healed.elapsed());
        assert_eq!(repeated_runs(&notes, 240), 0);
        expect_results(&cluster, &submit_recorded(&cluster, &folder.path().join("last"), 40, 1)).await;
        assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    });
}

#[test]
fn a_client_declared_dead_reconnects_and_gets_its_results() {
    on_hosts(3, 2, async |hosts, auto| {
        let folder = tempfile::tempdir().unwrap();
        let notes = folder.path().join("notes");
        let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let away = hosts.runtime_on(4).unwrap();
        let cluster = {
            let addr = auto.nodes[before.0].as_ref().unwrap().addr.clone();
            let options = ConnectOptions { name: Some("away".to_owned()), ..auto.options() };
            away.run(async move { Cluster::connect_with(&addr, options).await }).await.unwrap().unwrap()
        };
        cluster.wait_for_workers(3).await.unwrap();
        let job = submit_recorded(&cluster, &notes, 300, 20);
        job[3].wait().await.unwrap();
        let is_known = async || {
            let seen = auto.status(before.0).await.unwrap();
            seen.members.iter().any(|member| member.name == "away")
        };
        assert!(is_known().await);
        hosts.split(&[4]).unwrap();
        poll_until("the client is taken for gone", async || (!is_known().await).then_some(())).await;
        // While partitioned, the client can submit, but receives no progress updates.
        let late = submit_recorded(&cluster, &folder.path().join("late"), 20, 1);
        hosts.heal().unwrap();
        let healed = Instant::now();
        expect_results(&cluster, &job).await;
        expect_results(&cluster, &late).await;
        eprintln!("all results were there {:?} after it; {} ran again", healed.elapsed(), repeated_runs(&notes, 300));
        assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    });
}

#[test]
fn a_fetch_reconnects_when_an_idle_connection_was_silently_dropped() {
    on_hosts(3, 1, async |hosts, auto| {
        let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let (holder, taker) = ((before.0 + 1) % 3, (before.0 + 2) % 3);
        let cluster = auto.connect().await.unwrap();
        let at = |number: usize| format!("at-{number}");
        let fetched = async |value: u8| {
            let there = cluster.submit(tasks::bytes::task(300_000_u64, value).resource(at(holder), 1.0));
            let here = cluster.submit(tasks::bytes::task(1_u64, 0_u8).resource(at(taker), 1.0));
            let sum = cluster.submit(tasks::sum_bytes::task(&there, &here).resource(at(taker), 1.0));
            tokio::time::timeout(TEST_TIMEOUT, sum.result()).await.unwrap().unwrap()
        };
        let control = hosts.connections(taker, holder).unwrap();
        assert_eq!(fetched(1).await, 300_000);
        let bulk: Vec<(u16, u16)> = (&hosts.connections(taker, holder).unwrap() - &control).into_iter().collect();
        assert!(!bulk.is_empty(), "only {control:?}");
        for connection in &bulk {
            hosts.drop_connection(taker, holder, *connection).unwrap();
        }
        let forgotten = Instant::now();
        assert_eq!(fetched(2).await, 600_000);
        eprintln!("a fetch was made {:?} after its connection was forgotten", forgotten.elapsed());
        let left = hosts.connections(taker, holder).unwrap();
        assert!(bulk.iter().all(|connection| !left.contains(connection)), "{bulk:?} of {left:?} are used on");
        // Gossip continued meanwhile, so no node counts as lost.
        assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    });
}
