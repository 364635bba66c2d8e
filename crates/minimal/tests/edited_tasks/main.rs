//! A developer has edited the program, and some or all nodes still run the previous build.

#![allow(missing_docs, unreachable_pub, clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

mod shop;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use starling::mesh::{Multiaddr, parse_addr};
use starling::{Bag, Cluster, ClusterError, ConnectOptions, MeshOptions, Node, NodeConfig, NodeRole};
use starling_testing::reserve_port;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use self::shop::{Transfer, double, power, price};

const TEST_TIMEOUT: Duration = Duration::from_secs(80);

/// A leader of the previous build that also runs tasks. It is killed when this is dropped.
struct OldNode {
    process: Child,
    port: u16,
    _home: TempDir,
}

impl OldNode {
    fn start() -> OldNode {
        let program = Path::new(env!("CARGO_BIN_EXE_starling-minimal")).with_file_name("examples/previous_build");
        let (home, port) = (tempfile::tempdir().unwrap(), reserve_port());
        let mut command = Command::new(program);
        command.args(["--role", "auto", "--name", "old", "--threads", "2", "--listen", &format!("127.0.0.1:{port}")]);
        command.args(["--insecure", "--no-dashboard", "--no-data-dir"]);
        command.env_clear().env("HOME", home.path()).stdout(Stdio::null());
        let process = command.spawn().expect("`cargo test` builds the example, unless `--test` selects one target");
        OldNode { process, port, _home: home }
    }

    fn addrs(&self) -> Vec<Multiaddr> {
        vec![parse_addr(&format!("/ip4/127.0.0.1/tcp/{}", self.port)).unwrap()]
    }

    /// Connects a client of the new build, as soon as the node leads and has its worker.
    async fn connect(&self) -> Cluster {
        loop {
            let options = ConnectOptions { insecure: true, ..ConnectOptions::default() };
            match Cluster::connect_any(&self.addrs(), options).await {
                Ok(cluster) => {
                    cluster.wait_for_workers(1).await.unwrap();
                    return cluster;
                }
                Err(ClusterError::Mesh(_) | ClusterError::NoScheduler(_)) => sleep(Duration::from_millis(50)).await,
                Err(error) => panic!("{error}"),
            }
        }
    }

    async fn add_new_worker(&self, cluster: &Cluster) -> Node {
        let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
        let config = NodeConfig { listen, join: self.addrs(), nthreads: 1, ..NodeConfig::new(NodeRole::Worker) };
        let worker = Node::start_with(config, MeshOptions::default().insecure()).await.unwrap();
        cluster.wait_for_workers(2).await.unwrap();
        worker
    }
}

impl Drop for OldNode {
    fn drop(&mut self) {
        // An error means that the process has ended.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_build_refuses_edited_tasks_and_runs_the_others() {
    let test = async {
        let old = OldNode::start();
        let cluster = old.connect().await;
        let single = cluster.submit(power::task(10_u64));
        let batch = cluster.map_batched([power::task(10_u64)], 2).remove(0);
        let detached = cluster.submit_detached(power::task(10_u64)).await.unwrap();
        let detached = cluster.detached::<u64>(detached.job()).await.unwrap().remove(0);
        let on_all_workers = cluster.run(power::task(10_u64)).await.unwrap();
        for error in [
            single.result().await.unwrap_err(),
            batch.result().await.unwrap_err(),
            detached.result().await.unwrap_err(),
            on_all_workers.into_values().next().unwrap().unwrap_err(),
        ] {
            assert!(error.to_string().contains("the body of shop::power differs"), "{error}");
        }
        assert_eq!(cluster.submit(double::task(4_u64)).result().await.unwrap(), 8);
        assert_eq!(cluster.submit(price::task(100_u64)).result().await.unwrap(), 119);
    };
    timeout(TEST_TIMEOUT, test).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_build_neither_reads_nor_writes_items_with_reordered_fields() {
    let test = async {
        let old = OldNode::start();
        let cluster = old.connect().await;
        let transfers = Bag::from_sequence(&cluster, vec![Transfer { from: 1, to: 2 }], 1).unwrap();
        let payers = Bag::from_sequence(&cluster, vec![1_u32], 1).unwrap();
        for error in [
            shop::payers(transfers.clone()).collect().await.unwrap_err(),
            shop::transfers_to_bank(payers.clone()).collect().await.unwrap_err(),
        ] {
            assert!(error.to_string().contains("has moved within Transfer"), "{error}");
        }
        // These transfers never leave the worker.
        assert_eq!(shop::payers(shop::transfers_to_bank(payers)).collect().await.unwrap(), [1]);

        let _worker = old.add_new_worker(&cluster).await;
        assert_eq!(shop::payers(transfers).collect().await.unwrap(), [1]);
    };
    timeout(TEST_TIMEOUT, test).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_and_closures_stay_on_the_clients_build() {
    let test = async {
        let old = OldNode::start();
        let cluster = old.connect().await;
        let _worker = old.add_new_worker(&cluster).await;
        let calls = || (0..12).map(|_| price::task(100_u64));
        assert_eq!(cluster.gather(&cluster.map(calls())).await.unwrap(), [121; 12]);
        assert_eq!(cluster.gather(&cluster.map_batched(calls(), 2)).await.unwrap().concat(), [121; 12]);
        let cents = Bag::from_sequence(&cluster, vec![100_u64; 12], 12).unwrap();
        assert_eq!(shop::prices(cents).collect().await.unwrap(), [121; 12]);

        // No worker of the client's build meets this restriction, nor that of the other call of `run`.
        assert_eq!(cluster.submit(price::task(100_u64).workers(["old"])).result().await.unwrap(), 119);
        let on_all_workers = cluster.run(price::task(100_u64)).await.unwrap();
        assert_eq!(on_all_workers.into_values().map(Result::unwrap).collect::<BTreeSet<u64>>(), [119, 121].into());

        let backlog = cluster.map((0..2_000).map(|_| price::task(100_u64)));
        let reason = "old: is idle, but runs another build than the client";
        while !cluster.explain(backlog.last().unwrap()).await.unwrap().to_string().contains(reason) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, test).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_tasks_and_stored_jobs_continue_when_the_clients_build_leaves() {
    let test = async {
        let old = OldNode::start();
        let cluster = old.connect().await;
        let worker = old.add_new_worker(&cluster).await;
        let prices = cluster.map((0..400).map(|_| price::task(100_u64)));
        // The edited task waits for the last price, so it is still pending when the worker leaves.
        let stored = cluster.submit(power::task(prices.last().unwrap()));
        cluster.publish("power", [&stored]).await.unwrap();
        worker.shutdown().await;
        assert_eq!(cluster.gather(&prices).await.unwrap().last(), Some(&119));
        assert_eq!(stored.result().await.unwrap(), 119 * 119);
    };
    timeout(TEST_TIMEOUT, test).await.unwrap();
}
