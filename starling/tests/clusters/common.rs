//! Shared test helpers: nodes, clients and timeouts.

use std::time::Duration;

use starling::mesh::{Multiaddr, parse_addr};
use starling::{Cluster, ConnectOptions, MeshOptions, Node, NodeConfig, NodeRole};
use tokio::time::timeout;

/// The longest time that a test waits for anything.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn with_timeout<T>(what: impl IntoFuture<Output = T>) -> T {
    timeout(TEST_TIMEOUT, what.into_future()).await.expect("the test timed out")
}

/// Waits until `find` returns a value.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(mut find: impl FnMut() -> F) -> T {
    with_timeout(async {
        loop {
            if let Some(found) = find().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await
}

pub(crate) async fn node(role: NodeRole, name: &str, join: &[Multiaddr]) -> Node {
    let config = NodeConfig {
        name: name.to_owned(),
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()],
        join: join.to_vec(),
        nthreads: 2,
        ..NodeConfig::new(role)
    };
    with_timeout(Node::start_with(config, MeshOptions::default().insecure().in_memory())).await.unwrap()
}

pub(crate) async fn connect(node: &Node) -> Cluster {
    let options = ConnectOptions { insecure: true, name: Some("tests".to_owned()), ..ConnectOptions::default() };
    with_timeout(Cluster::connect_any(&node.listen_addrs(), options)).await.unwrap()
}
