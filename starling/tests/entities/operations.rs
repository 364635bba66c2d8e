//! Entities while operators replace voters, lose disks, and back up, restore and recover clusters.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{FutureExt, TryStreamExt};
use starling::entities::{AdminError, recover, restore};
use starling::mesh::parse_addr;
use starling::{DataDir, MeshOptions, Node, NodeConfig, NodeRole, UnsafeToStop};
use starling_testing::reserve_port;

use crate::common::{eventually, node, try_node};
use crate::program::{Account, Command};

async fn push(node: &Node, number: u64) -> Vec<u64> {
    node.entity::<Account>("ada").send(Command::Push(number)).await.unwrap().entries
}

/// A node that joins nobody.
async fn first_node(port: u16, data: &Path) -> Node {
    let (listen, data_dir) = (vec![parse_addr(&format!("127.0.0.1:{port}")).unwrap()], Some(DataDir::At(data.into())));
    Box::pin(Node::start_with(
        NodeConfig { listen, data_dir, nthreads: 1, ..NodeConfig::new(NodeRole::Auto) },
        MeshOptions::default().insecure(),
    ))
    .await
    .unwrap()
}

async fn three_voters(port: u16, directory: &Path) -> Vec<Node> {
    let mut nodes = vec![first_node(port, &directory.join("0")).await];
    for name in ["1", "2"] {
        nodes.push(node(NodeRole::Auto, Some(&directory.join(name)), Some(&nodes[0])).await);
    }
    let is_voter = |node: &Node| node.status().quorum.unwrap().voters.len() == 3 && node.check_safe_to_stop().is_ok();
    eventually(async || nodes.iter().all(is_voter)).await;
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_has_the_metrics_and_the_only_host_is_not_safe_to_stop() {
    let directory = tempfile::tempdir().unwrap();
    let leader = node(NodeRole::Scheduler, Some(directory.path()), None).await;
    let host = node(NodeRole::Service, None, Some(&leader)).await;
    push(&host, 1).await;
    for node in [&leader, &host] {
        let version = "starling_entity_version{type=\"account\"} 1\n";
        // A web server needs a future that is `Send`.
        eventually(async || node.entity_metrics().boxed().await.is_ok_and(|text| text.contains(version))).await;
    }
    assert!(matches!(host.check_safe_to_stop(), Err(UnsafeToStop::LastHost { .. })));
    let _second = node(NodeRole::Service, None, Some(&leader)).await;
    eventually(async || host.check_safe_to_stop().is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_voters_are_replaced_one_by_one_without_a_pause() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = three_voters(0, directory.path()).await;
    for number in 0..3 {
        push(&nodes[0], number).await;
        let new = node(NodeRole::Auto, Some(&directory.path().join(format!("new-{number}"))), nodes.last()).await;
        eventually(async || new.check_ready().is_ok()).await;
        nodes.push(new);
        nodes.remove(0).shutdown().await;
        std::fs::remove_dir_all(directory.path().join(number.to_string())).unwrap();
    }
    drop(nodes.remove(0));
    assert_eq!(push(&nodes[0], 3).await, [0, 1, 2, 3]);
    eventually(async || nodes[0].check_safe_to_stop().is_err()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_node_that_has_lost_its_disk_joins_or_stops_serving() {
    let (directory, port) = (tempfile::tempdir().unwrap(), reserve_port());
    let mut nodes = three_voters(port, directory.path()).await;
    push(&nodes[1], 1).await;
    nodes.remove(0).shutdown().await;

    // The others do not know this address, so it acknowledges a change of its own.
    let stray = first_node(0, &directory.path().join("stray")).await;
    assert_eq!(push(&stray, 9).await, [9]);
    stray.shutdown().await;
    let stray = first_node(port, &directory.path().join("stray")).await;
    let problem = || stray.status().quorum.unwrap().problem.unwrap_or_default();
    eventually(async || problem().contains("this node has stopped serving")).await;
    assert!(stray.entity::<Account>("ada").deadline(Duration::from_secs(1)).send(Command::Read).await.is_err());
    assert_eq!(push(&nodes[0], 2).await, [1, 2]);
    stray.shutdown().await;

    let empty = first_node(port, &directory.path().join("empty")).await;
    eventually(async || empty.status().quorum.unwrap().voters.contains(&nodes[0].id())).await;
    assert_eq!(push(&empty, 3).await, [1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_or_one_directory_founds_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let nodes = three_voters(0, directory.path()).await;
    push(&nodes[0], 1).await;
    nodes[1].entities().admin().backup(path("backup")).await.unwrap();
    push(&nodes[0], 2).await;
    assert!(matches!(recover(path("0")), Err(AdminError::DataDir(_))));
    let leader = nodes.iter().position(|node| node.status().leader.is_some_and(|leader| leader == node.id())).unwrap();
    futures::future::join_all(nodes.into_iter().map(Node::shutdown)).await;

    recover(path(&leader.to_string())).unwrap();
    assert_eq!(push(&first_node(0, &path(&leader.to_string())).await, 3).await, [1, 2, 3]);

    let backup = std::fs::read(path("backup")).unwrap();
    std::fs::write(path("truncated"), &backup[..backup.len() - 1]).unwrap();
    assert!(matches!(restore(path("truncated"), path("restored")), Err(AdminError::BadBackup { .. })));
    restore(path("backup"), path("restored")).unwrap();
    assert!(matches!(restore(path("backup"), path("restored")), Err(AdminError::DataDir(_))));
    let restored = first_node(0, &path("restored")).await;
    let joined = node(NodeRole::Auto, Some(&path("joined")), Some(&restored)).await;
    assert_eq!(push(&joined, 4).await, [1, 4]);
    assert_eq!(joined.entities().admin().keys("account").try_collect::<Vec<_>>().await.unwrap(), ["ada"]);
}

/// Starts a node on each of the first directories, with one list of addresses for all.
async fn start_together(ports: &[u16], directories: &[PathBuf]) -> Vec<Node> {
    let join = Vec::from_iter(ports.iter().map(|port| parse_addr(&format!("127.0.0.1:{port}")).unwrap()));
    let starts = join.iter().zip(directories).map(|(addr, directory)| {
        let config = NodeConfig {
            listen: vec![addr.clone()],
            join: join.clone(),
            data_dir: Some(DataDir::At(directory.clone())),
            nthreads: 1,
            ..NodeConfig::new(NodeRole::Auto)
        };
        Box::pin(Node::start_with(config, MeshOptions::default().insecure().bootstrap_together()))
    });
    futures::future::try_join_all(starts).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_backup_on_every_node_gives_one_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let original = first_node(0, &path("original")).await;
    push(&original, 1).await;
    original.entities().admin().backup(path("backup")).await.unwrap();
    original.shutdown().await;

    let directories = ["a", "b", "c"].map(path);
    directories.iter().for_each(|directory| restore(path("backup"), directory).unwrap());
    let mut nodes = start_together(&[(); 3].map(|()| reserve_port()), &directories).await;
    for (number, node) in (2..).zip(&nodes) {
        assert_eq!(push(node, number).await, Vec::from_iter(1..=number));
    }
    eventually(async || nodes.iter().all(|node| node.check_ready().is_ok() && node.check_safe_to_stop().is_ok())).await;
    nodes.retain(|node| node.status().leader != Some(node.id()));
    assert_eq!(push(&nodes[0], 5).await, [1, 2, 3, 4, 5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_no_front_end_is_ready_and_empty_nodes_start() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let ports = [(); 3].map(|()| reserve_port());
    let mut nodes = vec![first_node(ports[2], &path("survivor")).await];
    nodes.extend(start_together(&ports, &["a", "b"].map(path)).await);
    let front = node(NodeRole::Service, None, Some(&nodes[0])).await;
    push(&front, 1).await;
    eventually(async || nodes.iter().chain([&front]).all(|node| node.check_ready().is_ok())).await;

    nodes.truncate(1);
    eventually(async || ports[..2].iter().all(|port| std::net::TcpStream::connect(("127.0.0.1", *port)).is_err()))
        .await;
    nodes.extend(start_together(&ports, &["new-a", "new-b"].map(path)).await);
    eventually(async || nodes.iter().chain([&front]).all(|node| node.check_ready().is_err())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_directory_is_refused_and_the_original_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let expect_refusal = async |source: &str, original: &Node, join: &Node| {
        let copy = path(&format!("copy-of-{source}"));
        let copied = || std::process::Command::new("cp").arg("-R").arg(path(source).join(".")).arg(&copy).status();
        // A temporary file may vanish meanwhile.
        eventually(async || copied().unwrap().success()).await;
        let error = try_node(NodeRole::Auto, Some(&copy), Some(join)).await.err().unwrap().to_string();
        let address = original.listen_addrs()[0].to_string();
        assert!(error.contains("runs twice") && error.contains(&address), "{error}");
    };
    let mut nodes = vec![first_node(0, &path("0")).await];
    expect_refusal("0", &nodes[0], &nodes[0]).await;
    nodes.push(node(NodeRole::Auto, Some(&path("1")), Some(&nodes[0])).await);
    expect_refusal("1", &nodes[1], &nodes[0]).await;
    assert_eq!(push(&nodes[1], 1).await, [1]);
}
