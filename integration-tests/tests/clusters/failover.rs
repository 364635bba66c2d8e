//! Scheduler failover: schedulers are killed, suspended and restarted while a job runs. The job must finish.

use std::ffi::OsStr;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling::{Buffer, Cluster, ConnectOptions, DataName, DataSet, KeptName, NodeStatus, ScatterOptions, files};
use starling_integration_tests::processes::{AutoCluster, ProcessCluster, TEST_TIMEOUT};
use starling_integration_tests::tasks;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");

/// True once a leader has set this number of voters.
fn has_voters(count: usize) -> impl Fn(&NodeStatus) -> bool {
    move |status| status.leader.is_some() && status.quorum.as_ref().is_some_and(|quorum| quorum.voters.len() == count)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_survives_a_killed_scheduler_with_the_same_results() {
    let mut auto = AutoCluster::start(NODE, 3).unwrap();
    auto.wait_for_status(2, has_voters(3)).await.unwrap();
    let leader = auto.leader(2).await.unwrap();
    let follower = (leader + 1) % 3;
    let cluster = auto.connect().await.unwrap();
    let term = auto.status(follower).await.unwrap().term.unwrap();

    let parts = cluster.map((0..30_u64).map(|n| tasks::bytes::task(400_000 + n, 1_u8)));
    let sums = cluster.map((0..29).map(|n| tasks::sum_bytes::task(&parts[n], &parts[n + 1])));
    let slow = cluster.map((0..150).map(|value| tasks::slow::task(20_u64, value)));
    let early = cluster.gather(&slow[..5]).await.unwrap();
    // All nodes have a copy, since no task can compute the value again.
    let broadcast = ScatterOptions::new().broadcast();
    let scattered = cluster.scatter_with(Buffer::from(vec![7_u8; 50_000]), broadcast).await.unwrap();
    auto.kill(leader).unwrap();
    let killed = Instant::now();
    // There is no leader at this moment.
    let late = cluster.map((0..10_i64).map(|x| tasks::add::task(x, 1)));
    assert_eq!(
        tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&late)).await.unwrap().unwrap(),
        (1..=10).collect::<Vec<i64>>()
    );
    eprintln!("the job resumed {:?} after the kill", killed.elapsed());

    assert_eq!(early, (0..5).collect::<Vec<i64>>());
    assert_eq!(cluster.gather(&slow).await.unwrap(), (0..150).collect::<Vec<i64>>());
    assert_eq!(cluster.gather(&sums).await.unwrap(), (0..29).map(|n| 800_000 + 2 * n + 1).collect::<Vec<u64>>());
    let parts = cluster.gather(&parts).await.unwrap();
    assert!(parts.iter().zip(400_000..).all(|(part, length)| part.len() == length));
    assert_eq!(scattered.result().await.unwrap(), Buffer::from(vec![7_u8; 50_000]));
    let status =
        auto.wait_for_status(follower, |status| status.leader.is_some() && status.term > Some(term)).await.unwrap();

    // The old leader returns under its old id and follows the new one.
    auto.start_one(leader).unwrap();
    cluster.wait_for_workers(3).await.unwrap();
    let observed = auto.wait_for_status(leader, has_voters(3)).await.unwrap();
    assert_eq!((observed.leader, observed.term), (status.leader, status.term));
}

#[tokio::test(flavor = "multi_thread")]
async fn file_lookups_reach_all_nodes_during_failover() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.csv");
    std::fs::write(&path, "x\n1\n").unwrap();
    let mut auto = AutoCluster::start(NODE, 3).unwrap();
    auto.wait_for_status(2, has_voters(3)).await.unwrap();
    let leader = auto.leader(2).await.unwrap();
    let cluster = auto.connect().await.unwrap();
    let look_up = async || {
        let listing = files::list(&cluster, path.to_str().unwrap());
        let listing = tokio::time::timeout(TEST_TIMEOUT, listing).await.unwrap().unwrap();
        (listing.asked.len(), listing.files.iter().map(|file| file.copies.len()).collect::<Vec<_>>())
    };
    assert_eq!(look_up().await, (3, vec![3]));
    auto.kill(leader).unwrap();
    let killed = Instant::now();
    // The client first does not notice the loss, then knows of no scheduler, and then of a new one without workers.
    while killed.elapsed() < Duration::from_secs(4) {
        assert_eq!(look_up().await, (2, vec![2]), "{:?} after the kill", killed.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_single_scheduler_resumes_the_job() {
    let directory = tempfile::tempdir().unwrap();
    let args = [OsStr::new("--data-dir"), directory.path().as_os_str()];
    let mut processes = ProcessCluster::start_with(NODE, 2, &args).unwrap();
    let cluster = processes.connect().await.unwrap();
    let parts = cluster.map((0..20_u64).map(|n| tasks::bytes::task(300_000 + n, 1_u8)));
    cluster.gather(&parts).await.unwrap();
    let slow = cluster.map((0..100).map(|value| tasks::slow::task(20_u64, value)));
    slow[3].wait().await.unwrap();
    processes.scheduler.kill().unwrap();
    processes.restart_scheduler(&args).unwrap();
    assert_eq!(
        tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&slow)).await.unwrap().unwrap(),
        (0..100).collect::<Vec<i64>>()
    );
    // The workers have kept their outputs.
    let sums = cluster.map((0..19).map(|n| tasks::sum_bytes::task(&parts[n], &parts[n + 1])));
    assert_eq!(cluster.gather(&sums).await.unwrap(), (0..19).map(|n| 600_000 + 2 * n + 1).collect::<Vec<u64>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_waits_like_the_workers_for_a_gracefully_stopped_single_scheduler() {
    let directory = tempfile::tempdir().unwrap();
    let args = [OsStr::new("--data-dir"), directory.path().as_os_str()];
    let mut processes = ProcessCluster::start_with(NODE, 0, &args).unwrap();
    processes.start_worker(&["--role", "worker"]).unwrap();
    let cluster = processes.connect().await.unwrap();
    let scattered = cluster.scatter(40_i64).await.unwrap();
    processes.scheduler.stop().unwrap();
    let sum = cluster.submit(tasks::add::task(&scattered, 2));
    // A client that did not retry would fail after its first attempt, which takes a second.
    assert!(tokio::time::timeout(Duration::from_secs(3), sum.wait()).await.is_err());
    processes.restart_scheduler(&args).unwrap();
    assert_eq!(tokio::time::timeout(TEST_TIMEOUT, sum.result()).await.unwrap().unwrap(), 42);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fully_suspended_cluster_resumes() {
    let auto = AutoCluster::start(NODE, 3).unwrap();
    auto.wait_for_status(1, has_voters(3)).await.unwrap();
    let cluster = auto.connect().await.unwrap();
    let slow = cluster.map((0..150).map(|value| tasks::slow::task(20_u64, value)));
    let pids: Vec<Pid> = auto.nodes.iter().flatten().map(|node| Pid::from_raw(node.process.id() as i32)).collect();
    for finished_index in [3, 60] {
        slow[finished_index].wait().await.unwrap();
        pids.iter().for_each(|pid| kill(*pid, Signal::SIGSTOP).unwrap());
        // The pause is longer than the leader's lease.
        tokio::time::sleep(Duration::from_secs(2)).await;
        pids.iter().for_each(|pid| kill(*pid, Signal::SIGCONT).unwrap());
    }
    let results = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&slow)).await.unwrap().unwrap();
    assert_eq!(results, (0..150).collect::<Vec<i64>>());
    cluster.wait_for_workers(3).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_stale_leader_is_ignored() {
    let auto = AutoCluster::start(NODE, 3).unwrap();
    auto.wait_for_status(1, has_voters(3)).await.unwrap();
    let leader = auto.leader(1).await.unwrap();
    let follower = (leader + 1) % 3;
    let cluster = auto.connect().await.unwrap();
    let slow = cluster.map((0..120).map(|value| tasks::slow::task(20_u64, value)));
    slow[3].wait().await.unwrap();
    let stopped = Pid::from_raw(auto.nodes[leader].as_ref().unwrap().process.id() as i32);
    let before = auto.status(follower).await.unwrap();
    kill(stopped, Signal::SIGSTOP).unwrap();
    let after = auto
        .wait_for_status(follower, |status| status.leader.is_some() && status.leader != before.leader)
        .await
        .unwrap();
    assert!(after.term > before.term);
    // The client and the other workers have moved to the successor.
    let moved = cluster.submit(tasks::add::task(1, 1).priority(1));
    assert_eq!(tokio::time::timeout(TEST_TIMEOUT, moved.result()).await.unwrap().unwrap(), 2);
    kill(stopped, Signal::SIGCONT).unwrap();
    let results = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&slow)).await.unwrap().unwrap();
    assert_eq!(results, (0..120).collect::<Vec<i64>>());
    // The stopped leader has learned of its successor and works for it.
    let observed = auto.wait_for_status(leader, |status| status.leader == after.leader).await.unwrap();
    assert_eq!(observed.term, after.term);
    cluster.wait_for_workers(3).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gracefully_stopped_first_node_rejoins_without_peer_addresses() {
    let mut auto = AutoCluster::start(NODE, 3).unwrap();
    auto.wait_for_status(2, has_voters(3)).await.unwrap();
    let cluster = auto.connect().await.unwrap();
    let before = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
    auto.stop(0).unwrap();
    auto.agreed_leader(&[1, 2]).await.unwrap();
    let numbers = cluster.map((0..20_i64).map(|x| tasks::add::task(x, 1)));
    let numbers = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&numbers)).await.unwrap().unwrap();
    assert_eq!(numbers, (1..=20).collect::<Vec<i64>>());

    auto.start_alone(0).unwrap();
    let (_, term) = auto.agreed_leader(&[0, 1, 2]).await.unwrap();
    assert!(term >= before.1, "{term:?} is of another cluster than {before:?}");
    for number in 0..3 {
        let observed =
            auto.wait_for_status(number, |status| worker_count(status) == 3 && has_voters(3)(status)).await.unwrap();
        assert_eq!(observed.quorum.unwrap().problem, None);
    }
    cluster.wait_for_workers(3).await.unwrap();

    // All nodes restart at the same time, without peer addresses.
    (0..3).for_each(|number| auto.kill(number).unwrap());
    let started = std::thread::scope(|scope| {
        let auto = &auto;
        let threads = [0, 1, 2].map(|number| scope.spawn(move || auto.begin_alone(number).unwrap()));
        threads.map(|started| Some(started.join().unwrap()))
    });
    auto.nodes = started.into();
    auto.agreed_leader(&[0, 1, 2]).await.unwrap();
    auto.wait_for_status(1, |status| worker_count(status) == 3).await.unwrap();
}

/// The number of nodes that run tasks.
fn worker_count(status: &NodeStatus) -> usize {
    status.members.iter().filter(|member| member.name.starts_with("node-")).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_any_node_locates_data_and_results_come_from_replicas_unknown_to_the_client() {
    let mut processes = ProcessCluster::start(NODE, 3).unwrap();
    let cluster = processes.connect().await.unwrap();
    let parts = cluster.map((0..6_u64).map(|n| tasks::bytes::task(20_000 + n, 1_u8)));
    for part in &parts {
        part.wait().await.unwrap();
    }
    cluster.publish("parts", &parts).await.unwrap();
    cluster.replicate(&parts, 2).await.unwrap();
    let last = &processes.workers[2];
    let addr = last.wait_for_line(|line| line.strip_prefix("listening on ").map(str::to_owned)).unwrap();
    let secret_file = processes.secret_file();
    let sets = async || {
        let options = ConnectOptions { secret_file: Some(secret_file.clone()), ..ConnectOptions::default() };
        let report = Cluster::data_of(&addr, options).await.unwrap();
        let name = DataName::Kept(KeptName::DataSet("parts".to_owned()));
        report.sets.into_iter().find(|set| set.name == name)
    };
    let deadline = Instant::now() + TEST_TIMEOUT;
    let before = loop {
        let set = sets().await;
        let has_copies = |set: &DataSet| set.partitions.values().all(|partition| partition.holders.len() == 2);
        if let Some(set) = set.filter(|set| set.partitions.len() == 6 && has_copies(set)) {
            break set;
        }
        assert!(Instant::now() < deadline, "the replicas are not reported");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert!(before.len == 6 && before.nbytes() >= 6 * 20_000, "{before:?}");
    processes.scheduler.kill().unwrap();
    assert_eq!(sets().await, Some(before));
    // Every worker has computed some of the results.
    processes.workers[0].kill().unwrap();
    let results = tokio::time::timeout(TEST_TIMEOUT, cluster.gather(&parts)).await.unwrap().unwrap();
    assert!(results.iter().zip(20_000..).all(|(part, length)| part.len() == length));
}
