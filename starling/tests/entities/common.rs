//! Starts nodes, and waits for conditions.

use std::path::Path;
use std::time::Duration;

use starling::mesh::parse_addr;
use starling::{DataDir, MeshOptions, Node, NodeConfig, NodeError, NodeRole};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

pub(crate) async fn try_node(role: NodeRole, data: Option<&Path>, join: Option<&Node>) -> Result<Node, NodeError> {
    let config = NodeConfig {
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()],
        join: join.map(Node::listen_addrs).unwrap_or_default(),
        data_dir: data.map(|path| DataDir::At(path.to_owned())),
        nthreads: 1,
        ..NodeConfig::new(role)
    };
    Box::pin(Node::start_with(config, MeshOptions::default().insecure())).await
}

pub(crate) async fn node(role: NodeRole, data: Option<&Path>, join: Option<&Node>) -> Node {
    try_node(role, data, join).await.unwrap()
}

/// A voter and a service node, each with half of the shards.
pub(crate) async fn two_nodes() -> (Node, Node, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let first = node(NodeRole::Auto, Some(directory.path()), None).await;
    let second = node(NodeRole::Service, None, Some(&first)).await;
    wait_until_balanced(&[&first, &second]).await;
    (first, second, directory)
}

pub(crate) async fn wait_until_balanced(nodes: &[&Node]) {
    let share = crate::program::TYPES * (256 / nodes.len());
    eventually(async || nodes.iter().all(|node| node.entities().stats().shards >= share)).await;
}

pub(crate) async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    let met = async {
        while !condition().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), met).await.expect("the test timed out");
}
