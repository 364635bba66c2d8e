//! The client that the tasks and actors of a node share.

#![allow(missing_docs, clippy::unwrap_used)]

use std::sync::Arc;

use starling_actors::{Node, NodeConfig, NodeRole};
use starling_client::{JobClient, NodeClient};
use starling_link::Leaders;
use starling_runtime::store::{MemoryConfig, Store};
use tokio::runtime::Handle;

/// Calls [`NodeClient::client`] on a thread that may block.
async fn client_of(node_client: &Arc<NodeClient>) -> Arc<JobClient> {
    let node_client = Arc::clone(node_client);
    tokio::task::spawn_blocking(move || node_client.client()).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nodes_client_is_one_until_it_is_lost_and_leaves_the_mesh_alone() {
    let node = Node::start(NodeConfig::new(NodeRole::Scheduler)).await.unwrap();
    let node_client = Arc::new(NodeClient::new(
        node.mesh().clone(),
        Leaders::new(),
        node.actors().clone(),
        "here".to_owned(),
        MemoryConfig::default(),
        Store::unlimited(),
        Handle::current(),
        starling_context::NodeResources::default(),
    ));
    let first = client_of(&node_client).await;
    assert!(Arc::ptr_eq(&first, &client_of(&node_client).await));
    first.fail_all("gone");
    let second = client_of(&node_client).await;
    assert!(!Arc::ptr_eq(&first, &second) && second.is_usable());
    assert_ne!(first.job(), second.job());
    // These are the last handles on the first client, which is dropped here.
    drop((first, second));
    assert!(client_of(&node_client).await.is_usable());
    node_client.cluster().await.unwrap().shutdown().await;
    let third = client_of(&node_client).await;
    assert!(third.is_usable());

    node.mesh().close();
    third.fail_all("the node is gone");
    let node_client = Arc::clone(&node_client);
    let refused = tokio::task::spawn_blocking(move || node_client.client().err()).await.unwrap();
    assert!(refused.is_some());
}
