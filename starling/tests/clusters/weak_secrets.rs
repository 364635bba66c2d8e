//! A weak secret is refused for a new cluster and for a rotation, and accepted for a cluster that has it already.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use starling::mesh::{Multiaddr, parse_addr};
use starling::{
    AccessError, ClusterSecret, DataDir, MeshOptions, Node, NodeConfig, NodeError, NodeRole, RotateOptions, Stopped,
    WeakSecret,
};

use crate::common::with_timeout;

fn secret_in(path: &Path, text: &str) -> ClusterSecret {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    ClusterSecret::read(path).unwrap()
}

fn weak_secret(directory: &Path) -> ClusterSecret {
    secret_in(&directory.join("weak"), &"changeme".repeat(4))
}

fn config(role: NodeRole, secret: &ClusterSecret) -> NodeConfig {
    let listen = vec![parse_addr("127.0.0.1:0").unwrap()];
    NodeConfig { listen, secret: Some(secret.clone()), nthreads: 1, ..NodeConfig::new(role) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_node_refuses_a_weak_secret_at_each_attempt() {
    let directory = tempfile::tempdir().unwrap();
    let weak = weak_secret(directory.path());
    for role in [NodeRole::Service, NodeRole::Scheduler, NodeRole::Auto] {
        let data_dir = Some(DataDir::At(directory.path().join("data")));
        let error = with_timeout(Node::start(NodeConfig { data_dir, ..config(role, &weak) })).await.err().unwrap();
        assert!(matches!(error, NodeError::WeakSecret(WeakSecret::Repetition)), "{role:?}: {error}");
        assert!(!error.to_string().contains("changeme"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_bootstrap_together_refuse_a_weak_secret() {
    let directory = tempfile::tempdir().unwrap();
    let weak = weak_secret(directory.path());
    let free_addr = || parse_addr(&format!("127.0.0.1:{}", starling_testing::reserve_port())).unwrap();
    let addrs = [free_addr(), free_addr()];
    let run = async |addr: &Multiaddr| {
        let config =
            NodeConfig { listen: vec![addr.clone()], join: addrs.to_vec(), ..config(NodeRole::Scheduler, &weak) };
        match Node::start_with(config, MeshOptions::default().bootstrap_together()).await {
            Ok(node) => assert_eq!(node.stopped().await, Stopped::WeakSecret(WeakSecret::Repetition)),
            Err(error) => assert!(matches!(error, NodeError::WeakSecret(_)), "{error}"),
        }
    };
    with_timeout(futures::future::join(Box::pin(run(&addrs[0])), Box::pin(run(&addrs[1])))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resuming_and_joining_accept_a_weak_secret() {
    let directory = tempfile::tempdir().unwrap();
    let weak = weak_secret(directory.path());
    let start = async |secret: &ClusterSecret| {
        let data_dir = Some(DataDir::At(directory.path().join("data")));
        with_timeout(Node::start(NodeConfig { data_dir, ..config(NodeRole::Scheduler, secret) })).await.unwrap()
    };
    start(&ClusterSecret::generate()).await.shutdown().await;

    let resumed = start(&weak).await;
    assert!(resumed.resumed().is_some());
    let joining = NodeConfig { join: resumed.listen_addrs(), ..config(NodeRole::Auto, &weak) };
    assert_eq!(with_timeout(Node::start(joining)).await.unwrap().mesh().secret(), Some(weak));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_refuses_a_weak_secret() {
    let directory = tempfile::tempdir().unwrap();
    let (old, _) = ClusterSecret::create(&directory.path().join("secret")).unwrap();
    let node = with_timeout(Node::start(config(NodeRole::Scheduler, &old))).await.unwrap();
    let new_file = directory.path().join("new");
    secret_in(&new_file, "a passphrase of more than thirty-two characters");

    let options = RotateOptions::default().new_secret_file(new_file);
    let error = with_timeout(node.access_control().rotate_secret(options)).await.unwrap_err();

    assert!(matches!(error, AccessError::WeakSecret(WeakSecret::WhiteSpace)), "{error}");
    assert_eq!(node.mesh().secret(), Some(old));
}
