//! A node by itself lets tokio's paused clock jump.

use std::time::{Duration, Instant};

use starling::mesh::parse_addr;
use starling::{DataDir, MeshOptions, Node, NodeConfig, NodeRole};

use crate::program::{Counter, eventually, read};

/// A node that holds the clock back needs this much real time, on any machine.
const PAUSED_SLEEP: Duration = Duration::from_secs(300);

async fn sleep_beside(config: NodeConfig) {
    let node = Node::start_with(config, MeshOptions::default().insecure()).await.unwrap();
    node.register("hits", node.start_actor(|_| Counter(7)).unwrap()).await.unwrap();
    let started = Instant::now();
    tokio::time::sleep(PAUSED_SLEEP).await;
    assert!(started.elapsed() < PAUSED_SLEEP / 2, "the sleep took {:?}", started.elapsed());
    assert_eq!(node.has_leader(), node.role().may_lead());

    // The actor has a thread of its own, for which a paused clock would not wait.
    tokio::time::resume();
    eventually(async || read(&node, "hits").await == Some(7)).await;
    tokio::time::pause();
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_service_lets_the_clock_jump() {
    sleep_beside(NodeConfig::new(NodeRole::Service)).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_lets_the_clock_jump() {
    sleep_beside(NodeConfig::new(NodeRole::Auto)).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_port_and_a_data_directory_lets_the_clock_jump() {
    let directory = tempfile::tempdir().unwrap();
    let config = NodeConfig {
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()],
        data_dir: Some(DataDir::At(directory.path().to_owned())),
        ..NodeConfig::new(NodeRole::Auto)
    };
    sleep_beside(config).await;
}
