//! Two builds in one cluster. The minimal program is the old build, and this test, which has more tasks, the new one.

#![allow(missing_docs, clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use starling::mesh::parse_addr;
use starling::prelude::task;
use starling::{Bag, Cluster, ClusterError, ConnectOptions, MeshOptions, Node, NodeConfig, NodeRole};
use starling_testing::reserve_port;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

#[starling::task]
fn double(number: u64) -> u64 {
    2 * number
}

/// A process of the old build, which is killed when this is dropped.
struct OldNode {
    process: Child,
    _home: TempDir,
}

impl OldNode {
    fn start(role: &str, port: u16, join: Option<u16>) -> OldNode {
        let home = tempfile::tempdir().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_starling-minimal"));
        command.args(["--role", role, "--listen", &format!("127.0.0.1:{port}"), "--insecure", "--no-dashboard"]);
        command
            .arg("--no-data-dir")
            .args(join.iter().flat_map(|port| ["--join".to_owned(), format!("127.0.0.1:{port}")]));
        command.env_clear().env("HOME", home.path()).stdout(Stdio::null());
        OldNode { process: command.spawn().unwrap(), _home: home }
    }
}

impl Drop for OldNode {
    fn drop(&mut self) {
        // An error means that the process has ended.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

async fn start_new(role: NodeRole, port: u16, join: u16) -> Node {
    let addr = |port: u16| vec![parse_addr(&format!("/ip4/127.0.0.1/tcp/{port}")).unwrap()];
    Node::start_with(
        NodeConfig { listen: addr(port), join: addr(join), nthreads: 2, ..NodeConfig::new(role) },
        MeshOptions::default().insecure(),
    )
    .await
    .unwrap()
}

/// Connects a client that is not on a node, as soon as the port has a leader.
async fn connect(port: u16) -> Cluster {
    let addrs = [parse_addr(&format!("/ip4/127.0.0.1/tcp/{port}")).unwrap()];
    loop {
        let options = ConnectOptions { insecure: true, ..ConnectOptions::default() };
        match Cluster::connect_any(&addrs, options).await {
            Ok(cluster) => return cluster,
            Err(ClusterError::Mesh(_) | ClusterError::NoScheduler(_)) => sleep(Duration::from_millis(50)).await,
            Err(error) => panic!("{error}"),
        }
    }
}

async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(20)).await;
    }
}

/// Runs a function of the new build: alone, with a label and in batches. Then runs a closure in a bag.
async fn run_new_tasks(cluster: &Cluster) {
    let expected: Vec<u64> = (0..40).map(|number| 2 * number).collect();
    let calls = || (0..40_u64).map(double::task);
    assert_eq!(cluster.gather(&cluster.map(calls())).await.unwrap(), expected);
    assert_eq!(cluster.gather(&cluster.map(calls().map(|call| call.label("twice")))).await.unwrap(), expected);
    assert_eq!(cluster.gather(&cluster.map_batched(calls(), 2)).await.unwrap().concat(), expected);
    let even = Bag::range(cluster, 0..40, 10).filter(task!(|number: &u64| number.is_multiple_of(2)));
    assert_eq!(even.count().await.unwrap(), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_learns_the_tasks_of_a_worker_that_joins_an_old_leader() {
    let test = async {
        let port = reserve_port();
        let _leader = OldNode::start("auto", port, None);
        let cluster = connect(port).await;
        cluster.wait_for_workers(1).await.unwrap();
        let error = cluster.submit(double::task(1_u64)).result().await.unwrap_err().to_string();
        assert!(error.contains("does not know builds::double"), "{error}");
        let bag = Bag::range(&cluster, 0..4, 1).map(task!(|number: u64| number + 1));
        let error = bag.count().await.unwrap_err().to_string();
        assert!(error.contains("builds::{closure}") && error.contains("not in the worker's binary"), "{error}");

        let worker = start_new(NodeRole::Worker, reserve_port(), port).await;
        cluster.wait_for_workers(2).await.unwrap();
        run_new_tasks(&cluster).await;

        worker.shutdown().await;
        let waiting = cluster.submit(double::task(2_u64));
        while !cluster.explain(&waiting).await.unwrap().to_string().contains("does not run builds::double") {
            sleep(Duration::from_millis(20)).await;
        }
        let _worker = start_new(NodeRole::Worker, reserve_port(), port).await;
        assert_eq!(waiting.result().await.unwrap(), 4);
    };
    timeout(TEST_TIMEOUT, test).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_tasks_run_while_the_lead_passes_between_the_builds() {
    let test = async {
        let (first_port, port) = (reserve_port(), reserve_port());
        let _first = OldNode::start("auto", first_port, None);
        connect(first_port).await;
        let node = start_new(NodeRole::Auto, port, first_port).await;
        let cluster = node.cluster().await.unwrap();
        run_new_tasks(&cluster).await;
        // A held future is restored at each new leader.
        let held = cluster.submit(double::task(21_u64).label("held"));

        let load = async {
            loop {
                run_new_tasks(&cluster).await;
                sleep(Duration::from_millis(50)).await;
            }
        };
        // A node with the role `scheduler` takes the lead once it votes.
        let deploy = async {
            let new_leader = start_new(NodeRole::Scheduler, reserve_port(), port).await;
            wait_until(|| node.status().leader == Some(new_leader.id())).await;
            cluster.wait_for_workers(2).await.unwrap();
            run_new_tasks(&cluster).await;
            let new_id = new_leader.id();
            let _old_leader = OldNode::start("scheduler", reserve_port(), Some(port));
            // A voter that stops hands its vote to a learner.
            wait_until(|| new_leader.status().quorum.is_some_and(|quorum| !quorum.learners.is_empty())).await;
            new_leader.shutdown().await;
            wait_until(|| node.status().leader.is_some_and(|leader| leader != new_id && leader != node.id())).await;
            run_new_tasks(&cluster).await;
        };
        tokio::select! {
            () = load => {}
            () = deploy => {}
        }
        assert_eq!(held.result().await.unwrap(), 42);
    };
    timeout(TEST_TIMEOUT, test).await.unwrap();
}
