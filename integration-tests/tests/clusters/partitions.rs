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
fn submit_recorded(cluster: &Cluster, run_log: &Path, count: i64, millis: u64) -> Vec<Future<i64>> {
    cluster.map((0..count).map(|value| tasks::noted::task(run_log.to_owned(), millis, value)))
}

/// Waits for all results, which must be the numbers from 0.
async fn expect_results(cluster: &Cluster, futures: &[Future<i64>]) {
    let results = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(futures)).await.unwrap().unwrap();
    assert_eq!(results, (0..futures.len() as i64).collect::<Vec<_>>());
}

/// Asserts that all `count` tasks have run. Returns the number of repeated runs.
fn repeated_runs(run_log: &Path, count: i64) -> usize {
    let runs = tasks::runs(run_log).unwrap();
    assert!(runs.keys().copied().eq(0..count), "some tasks have not run: {runs:?}");
    runs.values().sum::<usize>() - count as usize
}

/// Polls until the closure returns a value.
async fn poll_until<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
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
    let (leader, term) = poll_until("all nodes know each other and agree on the leader", async || {
        let agreed = auto.agreed_leader(&all).await.unwrap();
        let status_of_leader = auto.status(agreed.0).await.unwrap();
        let nodes = status_of_leader.members.iter().filter(|member| member.name.starts_with("node-")).count();
        (nodes == all.len()).then_some(agreed)
    })
    .await;
    let all_registered =
        poll_until("every worker is registered once", async || (cluster.workers() == all.len()).then_some(()));
    all_registered.await;
    assert_eq!(auto.agreed_leader(&all).await.unwrap(), (leader, term));
    leader
}

#[test]
fn the_majority_side_finishes_its_job_and_the_minority_reports_no_quorum_and_commits_nothing() {
    on_hosts(5, 2, async |hosts, auto| {
        let directory = tempfile::tempdir().unwrap();
        let (run_log, minority_run_log) = (directory.path().join("near"), directory.path().join("far"));
        let (leader, term) = auto.agreed_leader(&[0, 1, 2, 3, 4]).await.unwrap();
        let voters = voters(&auto.status(leader).await.unwrap());
        let non_voter = (0..5).find(|node| !voters.contains(node)).unwrap();
        let majority: Vec<usize> = (0..5).filter(|node| *node != leader && *node != non_voter).collect();
        let cluster = auto.connect().await.unwrap();
        let minority_host = hosts.runtime_on(6).unwrap();
        let minority_client = {
            let (addr, options) = (auto.nodes[non_voter].as_ref().unwrap().addr.clone(), auto.options());
            minority_host.run(async move { Cluster::connect_with(&addr, options).await }).await.unwrap().unwrap()
        };

        let job = submit_recorded(&cluster, &run_log, 300, 20);
        job[3].wait().await.unwrap();
        hosts.split(&[leader, non_voter, 6]).unwrap();
        let partitioned_at = Instant::now();
        let status = wait_until_leaderless(&minority_host, auto, leader).await;
        assert!(problem(&status).contains("no quorum: 1 of 3 voters"), "{status:?}");
        wait_until_leaderless(&minority_host, auto, non_voter).await;
        let minority_job = submit_recorded(&minority_client, &minority_run_log, 20, 5);

        let after = auto.wait_for_status(majority[0], |status| status.leader.is_some()).await.unwrap();
        eprintln!("new leader {:?} after the partition", partitioned_at.elapsed());
        assert!(after.term.unwrap() > term && majority.contains(&auto.leader(majority[0]).await.unwrap()));
        expect_results(&cluster, &job).await;
        eprintln!(
            "the job is finished {:?} after the partition; {} ran again",
            partitioned_at.elapsed(),
            repeated_runs(&run_log, 300)
        );
        for future in &minority_job {
            assert!(future.result().now_or_never().is_none(), "a result without a quorum");
        }
        assert_eq!(tasks::runs(&minority_run_log).unwrap(), BTreeMap::new());
        for node in [leader, non_voter] {
            assert_eq!(status_from(&minority_host, auto, node).await.leader, None);
        }

        hosts.heal().unwrap();
        let healed = Instant::now();
        wait_for_whole_cluster(auto, &cluster).await;
        eprintln!("all nodes rejoined {:?} after the partition healed", healed.elapsed());
        expect_results(&minority_client, &minority_job).await;
        assert_eq!(repeated_runs(&minority_run_log, 20), 0);
        // Both sides use the whole cluster again.
        expect_results(&cluster, &submit_recorded(&cluster, &directory.path().join("last"), 40, 1)).await;
        // A partition must not be logged at ERROR level.
        for node in 0..5 {
            let logged = auto.process(node).unwrap().output();
            assert!(!logged.contains("ERROR") && !logged.contains("panicked"), "node {node}: {logged}");
        }
    });
}

/// Runs a job while one direction of all of the leader's links is cut.
fn run_with_one_way_partition(name: &str, block_link: fn(&Hosts, usize, usize)) {
    on_hosts(3, 1, async |hosts, auto| {
        let directory = tempfile::tempdir().unwrap();
        let run_log = directory.path().join("notes");
        let (leader, term) = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let followers: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
        let cluster = auto.connect().await.unwrap();
        let job = submit_recorded(&cluster, &run_log, 200, 20);
        job[3].wait().await.unwrap();
        let start_time = Instant::now();
        (0..4).filter(|host| *host != leader).for_each(|host| block_link(hosts, leader, host));

        let has_new_leader =
            |status: &NodeStatus| status.leader.is_some() && status.term.is_some_and(|current| current > term);
        auto.wait_for_status(followers[0], has_new_leader).await.unwrap();
        eprintln!("{name}: new leader {:?} after the partition", start_time.elapsed());
        expect_results(&cluster, &job).await;
        eprintln!(
            "{name}: the job is finished {:?} after the partition; {} ran again",
            start_time.elapsed(),
            repeated_runs(&run_log, 200)
        );
        let (new_leader, _) = auto.agreed_leader(&followers).await.unwrap();
        assert!(followers.contains(&new_leader));
        // The request comes from the leader's own host, which is cut off, too.
        let leader_host = hosts.runtime_on(leader).unwrap();
        wait_until_leaderless(&leader_host, auto, leader).await;

        hosts.heal().unwrap();
        let healed = Instant::now();
        wait_for_whole_cluster(auto, &cluster).await;
        eprintln!("{name}: all nodes rejoined {:?} after the partition healed", healed.elapsed());
        expect_results(&cluster, &submit_recorded(&cluster, &directory.path().join("last"), 40, 1)).await;
    });
}

#[test]
fn a_leader_that_cannot_send_is_replaced() {
    run_with_one_way_partition("outbound blocked", |hosts, leader, host| hosts.block_inbound(host, leader).unwrap());
}

#[test]
fn a_leader_that_cannot_receive_is_replaced() {
    run_with_one_way_partition("inbound blocked", |hosts, leader, host| hosts.block_inbound(leader, host).unwrap());
}

#[test]
fn a_job_finishes_over_a_slow_and_lossy_link() {
    on_hosts(3, 1, async |hosts, auto| {
        let directory = tempfile::tempdir().unwrap();
        let run_log = directory.path().join("notes");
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
        let small = submit_recorded(&cluster, &run_log, 100, 20);
        let resource_of = |number: usize| format!("at-{number}");
        // The sums need data from both sides of the slow link.
        let remote_parts =
            cluster.map((0..4_u8).map(|value| tasks::bytes::task(20_000_u64, value).resource(resource_of(slow), 1.0)));
        let local_parts = cluster
            .map((4..8_u8).map(|value| tasks::bytes::task(20_000_u64, value).resource(resource_of(before.0), 1.0)));
        let sums = (0..4).flat_map(|n| {
            [slow, before.0]
                .map(|node| tasks::sum_bytes::task(&remote_parts[n], &local_parts[n]).resource(resource_of(node), 1.0))
        });
        let sums = cluster.map(sums);
        expect_results(&cluster, &small).await;
        let sums = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&sums)).await.unwrap().unwrap();
        assert_eq!(sums, (0..8).map(|n| 20_000 * (2 * (n / 2) + 4)).collect::<Vec<u64>>());
        eprintln!("{impairment}: {:?}, {} ran again", start_time.elapsed(), repeated_runs(&run_log, 100));
        assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    });
}

#[test]
fn a_suspended_worker_rejoins_with_its_data() {
    on_hosts(3, 1, async |_, auto| {
        let directory = tempfile::tempdir().unwrap();
        let (run_log, pinned_run_log) = (directory.path().join("notes"), directory.path().join("own"));
        let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let paused = (before.0 + 1) % 3;
        let cluster = auto.connect().await.unwrap();
        let parts = cluster.map((0..12_u8).map(|value| tasks::noted_bytes::task(run_log.clone(), 40_000_u64, value)));
        let pinned = cluster.map((0..4_u8).map(|value| {
            tasks::noted_bytes::task(pinned_run_log.clone(), 40_000_u64, value).resource(format!("at-{paused}"), 1.0)
        }));
        for future in parts.iter().chain(&pinned) {
            future.wait().await.unwrap();
        }
        let status = auto.status(paused).await.unwrap();
        let holders = async || {
            let locations = cluster.who_has(&parts).await.unwrap();
            let numbers =
                locations.iter().map(|(_, nodes, _)| nodes.iter().map(|node| number_of(&status, *node).unwrap()));
            numbers.map(Iterator::collect).collect::<Vec<Vec<usize>>>()
        };
        let first = holders().await;
        let was_on_paused: Vec<bool> = first.iter().map(|nodes| *nodes == [paused]).collect();
        assert!(was_on_paused.contains(&true) && was_on_paused.contains(&false), "{first:?}");

        let process = Pid::from_raw(auto.process(paused).unwrap().id() as i32);
        kill(process, Signal::SIGSTOP).unwrap();
        let stopped = Instant::now();
        poll_until("other workers have recomputed the suspended worker's outputs", async || {
            let locations = holders().await;
            (locations.len() == 12 && locations.iter().flatten().all(|node| *node != paused)).then_some(())
        })
        .await;
        eprintln!("the outputs were recomputed {:?} after the suspension", stopped.elapsed());
        let explanation = cluster.explain(&pinned[0]).await.unwrap().to_string();
        assert!(explanation.contains(&format!("at-{paused}")), "{explanation}");
        kill(process, Signal::SIGCONT).unwrap();
        let continued = Instant::now();
        cluster.wait_for_workers(3).await.unwrap();

        // Data that no other node has is used again.
        let sums = cluster.map((0..4).map(|n| tasks::sum_bytes::task(&pinned[n], &pinned[3 - n])));
        let sums = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&sums)).await.unwrap().unwrap();
        assert_eq!(sums, [120_000; 4]);
        eprintln!("the worker's data was used {:?} after it resumed", continued.elapsed());
        assert_eq!(tasks::runs(&pinned_run_log).unwrap(), (0..4).map(|value| (value, 1)).collect());
        // Outputs that other nodes have computed again meanwhile are dropped there.
        let last = holders().await;
        assert!(last.iter().flatten().all(|node| *node != paused), "{last:?}");
        let expected =
            was_on_paused.iter().zip(0..).map(|(was_on_paused, value)| (value, if *was_on_paused { 2 } else { 1 }));
        assert_eq!(tasks::runs(&run_log).unwrap(), expected.collect());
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
        let directory = tempfile::tempdir().unwrap();
        let run_log = directory.path().join("notes");
        let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let cluster = auto.connect().await.unwrap();
        let job = submit_recorded(&cluster, &run_log, 240, 50);
        job[3].wait().await.unwrap();
        hosts.block_inbound(before.0, 3).unwrap();
        hosts.block_inbound(3, before.0).unwrap();
        // The tasks take more than four seconds.
        poll_until("all tasks have run", async || (tasks::runs(&run_log).unwrap().len() == 240).then_some(())).await;
        hosts.heal().unwrap();
        let healed = Instant::now();
        expect_results(&cluster, &job).await;
        eprintln!("all results arrived {:?} after the partition healed", healed.elapsed());
        assert_eq!(repeated_runs(&run_log, 240), 0);
        expect_results(&cluster, &submit_recorded(&cluster, &directory.path().join("last"), 40, 1)).await;
        assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    });
}

#[test]
fn a_client_declared_dead_reconnects_and_gets_its_results() {
    on_hosts(3, 2, async |hosts, auto| {
        let directory = tempfile::tempdir().unwrap();
        let run_log = directory.path().join("notes");
        let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let client_host = hosts.runtime_on(4).unwrap();
        let cluster = {
            let addr = auto.nodes[before.0].as_ref().unwrap().addr.clone();
            let options = ConnectOptions { name: Some("away".to_owned()), ..auto.options() };
            client_host.run(async move { Cluster::connect_with(&addr, options).await }).await.unwrap().unwrap()
        };
        cluster.wait_for_workers(3).await.unwrap();
        let job = submit_recorded(&cluster, &run_log, 300, 20);
        job[3].wait().await.unwrap();
        let is_known = async || {
            let status = auto.status(before.0).await.unwrap();
            status.members.iter().any(|member| member.name == "away")
        };
        assert!(is_known().await);
        hosts.split(&[4]).unwrap();
        poll_until("the client is declared dead", async || (!is_known().await).then_some(())).await;
        // While partitioned, the client can submit, but receives no progress updates.
        let late = submit_recorded(&cluster, &directory.path().join("late"), 20, 1);
        hosts.heal().unwrap();
        let healed = Instant::now();
        expect_results(&cluster, &job).await;
        expect_results(&cluster, &late).await;
        eprintln!(
            "all results arrived {:?} after the partition healed; {} ran again",
            healed.elapsed(),
            repeated_runs(&run_log, 300)
        );
        assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    });
}

#[test]
fn a_fetch_reconnects_when_an_idle_connection_was_silently_dropped() {
    on_hosts(3, 1, async |hosts, auto| {
        let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
        let (holder, consumer) = ((before.0 + 1) % 3, (before.0 + 2) % 3);
        let cluster = auto.connect().await.unwrap();
        let resource_of = |number: usize| format!("at-{number}");
        let fetch_and_sum = async |value: u8| {
            let remote_value =
                cluster.submit(tasks::bytes::task(300_000_u64, value).resource(resource_of(holder), 1.0));
            let local_value = cluster.submit(tasks::bytes::task(1_u64, 0_u8).resource(resource_of(consumer), 1.0));
            let sum = cluster
                .submit(tasks::sum_bytes::task(&remote_value, &local_value).resource(resource_of(consumer), 1.0));
            tokio::time::timeout(TEST_TIMEOUT, sum.result()).await.unwrap().unwrap()
        };
        let control = hosts.connections(consumer, holder).unwrap();
        assert_eq!(fetch_and_sum(1).await, 300_000);
        let bulk: Vec<(u16, u16)> = (&hosts.connections(consumer, holder).unwrap() - &control).into_iter().collect();
        assert!(!bulk.is_empty(), "only {control:?}");
        for connection in &bulk {
            hosts.drop_connection(consumer, holder, *connection).unwrap();
        }
        let dropped_at = Instant::now();
        assert_eq!(fetch_and_sum(2).await, 600_000);
        eprintln!("a fetch finished {:?} after its connection was dropped", dropped_at.elapsed());
        let remaining = hosts.connections(consumer, holder).unwrap();
        assert!(
            bulk.iter().all(|connection| !remaining.contains(connection)),
            "{bulk:?} of {remaining:?} are still in use"
        );
        // Gossip continued meanwhile, so no node counts as lost.
        assert_eq!(auto.agreed_leader(&[0, 1, 2]).await.unwrap(), before);
    });
}
