//! Embedded nodes that shut down log no warning. This program has one test, since it captures the process's log.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use starling_actors::{MeshOptions, Node, NodeConfig, NodeRole};
use starling_runtime::mesh::parse_addr;
use tokio::time::{sleep, timeout};

const TEST_TIMEOUT: Duration = Duration::from_secs(120);

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[starling_macros::task(crate = starling_runtime)]
fn double(number: u64) -> u64 {
    2 * number
}

async fn start(role: NodeRole, first: Option<&Node>) -> Node {
    let listen = vec![parse_addr("127.0.0.1:0").unwrap()];
    let join = first.map(Node::listen_addrs).unwrap_or_default();
    Node::start_with(
        NodeConfig { listen, join, nthreads: 1, ..NodeConfig::new(role) },
        MeshOptions::default().insecure(),
    )
    .await
    .unwrap()
}

async fn compute(node: &Node) {
    assert_eq!(node.cluster().await.unwrap().submit(double::task(2)).result().await.unwrap(), 4);
}

async fn stop_clusters() {
    let alone = start(NodeRole::Auto, None).await;
    compute(&alone).await;
    alone.shutdown().await;

    let scheduler = start(NodeRole::Scheduler, None).await;
    let early = start(NodeRole::Worker, Some(&scheduler)).await;
    let late = start(NodeRole::Worker, Some(&scheduler)).await;
    compute(&late).await;
    for node in [early, scheduler, late] {
        node.shutdown().await;
    }

    let first = start(NodeRole::Auto, None).await;
    let others = [start(NodeRole::Auto, Some(&first)).await, start(NodeRole::Auto, Some(&first)).await];
    while first.status().quorum.unwrap().voters.len() < 3 {
        sleep(Duration::from_millis(50)).await;
    }
    first.shutdown().await;
    compute(&others[0]).await;
    for node in others {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_shut_down_log_no_warning() {
    let log = tracing_subscriber::fmt().with_ansi(false).with_env_filter("warn");
    log.with_writer(|| LogWriter).init();
    timeout(TEST_TIMEOUT, Box::pin(stop_clusters())).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&LOG.lock()), "");
}
