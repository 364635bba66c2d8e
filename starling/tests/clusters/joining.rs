//! Retries when a node joins a cluster.

use std::time::Duration;

use starling::mesh::{MeshError, Multiaddr, parse_addr};
use starling::{ClusterSecret, MeshOptions, Node, NodeConfig, NodeError, NodeRole};
use tokio::net::TcpListener;

use crate::common::{node, with_timeout};

const HOUR: Duration = Duration::from_secs(3600);

async fn start_worker(join: &[Multiaddr], secret: Option<ClusterSecret>, timeout: Duration) -> Result<Node, NodeError> {
    let config = NodeConfig { join: join.to_vec(), secret, nthreads: 1, ..NodeConfig::new(NodeRole::Worker) };
    with_timeout(Node::start_with(config, MeshOptions::default().insecure().death_timeout(timeout))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_retries_until_the_scheduler_answers_or_the_death_timeout_expires() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addrs = vec![parse_addr(&listener.local_addr().unwrap().to_string()).unwrap()];
    let late_scheduler = async {
        for _ in 0..2 {
            drop(with_timeout(listener.accept()).await);
        }
        drop(listener);
        Node::start_with(
            NodeConfig { listen: addrs.clone(), ..NodeConfig::new(NodeRole::Scheduler) },
            MeshOptions::default().insecure(),
        )
        .await
        .unwrap()
    };
    let (worker, scheduler) = tokio::join!(start_worker(&addrs, None, HOUR), late_scheduler);
    worker.unwrap().shutdown().await;
    scheduler.shutdown().await;

    let error = start_worker(&addrs, None, Duration::from_millis(500)).await.err();
    assert!(matches!(error, Some(NodeError::Mesh(MeshError::NobodyListens { .. }))), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_is_not_retried() {
    let scheduler = node(NodeRole::Scheduler, "scheduler", &[]).await;
    let error = start_worker(&scheduler.listen_addrs(), Some(ClusterSecret::generate()), HOUR).await.err();
    assert!(matches!(error, Some(NodeError::Mesh(MeshError::Refused { .. }))), "{error:?}");
}
