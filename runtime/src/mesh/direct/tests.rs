//! Dedicated block connections between two nodes, and their key agreement.

use bytes::Bytes;
use starling_core::ids::{JobId, TaskId};

use super::*;
use crate::mesh::{BlockStore, MemberInfo, Mesh, MeshConfig, MeshEvent, MeshLimits, Multiaddr, Role};
use crate::value::Encoded;

const DEADLINE: Duration = Duration::from_secs(20);

/// Has one block for every task.
struct OneBlock;

impl BlockStore for OneBlock {
    fn get(&self, _: TaskId) -> Option<Encoded> {
        Some(Encoded { head: Bytes::from_static(b"head"), buffers: vec![vec![7; 1_000_000].into()] })
    }

    fn put(&self, _: TaskId, _: Encoded) -> Result<(), String> {
        Ok(())
    }
}

async fn mesh(listen: &[&str]) -> (Mesh, tokio::sync::mpsc::Receiver<MeshEvent>) {
    // These nodes behave as if they were on two hosts.
    let limits = MeshLimits { shared_bytes_min: u64::MAX, ..MeshLimits::default() };
    let member = MemberInfo { name: "node".to_owned(), role: Role::Worker, room: 0, keeps: false };
    let listen = listen.iter().map(|addr| addr.parse().unwrap()).collect();
    Mesh::start(MeshConfig { keypair: None, listen, secret: None, member, limits }, Arc::new(OneBlock)).await.unwrap()
}

/// Fetches a block. Returns true if it came over a dedicated connection.
async fn is_fetched_directly(mesh: &Mesh, from: &Mesh) -> bool {
    let mut found = None;
    let mut on_block = |_, block| found = block;
    let tasks = [TaskId::new(JobId(1), 1)];
    let fetching = mesh.fetch(from.node(), &tasks, &mut on_block);
    tokio::time::timeout(DEADLINE, fetching).await.expect("the fetch timed out").unwrap();
    assert!(found == OneBlock.get(tasks[0]));
    mesh.shared().pool.is_direct(from.node())
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_have_their_own_connection_whichever_node_can_dial() {
    let ([local, remote], _events) = pair().await;
    let forward = is_fetched_directly(&local, &remote).await;
    let reverse = is_fetched_directly(&remote, &local).await;
    assert_eq!((forward, reverse), (has_hardware_aes(), has_hardware_aes()));
}

/// Two nodes of which one can dial the other.
async fn pair() -> ([Mesh; 2], [tokio::sync::mpsc::Receiver<MeshEvent>; 2]) {
    let (local, local_events) = mesh(&[]).await;
    let (remote, remote_events) = mesh(&["/ip4/127.0.0.1/tcp/0"]).await;
    local.join(&remote.listen_addrs()[0]).await.unwrap();
    ([local, remote], [local_events, remote_events])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_at_its_side_channel_limit_accepts_no_more() {
    let ([local, remote], _events) = pair().await;
    let _permits: Vec<_> = std::iter::from_fn(|| remote.shared().pool.reserve_side_channel()).collect();
    assert!(!is_fetched_directly(&local, &remote).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_dedicated_connection_is_not_retried_for_a_while() {
    let ([local, remote], _events) = pair().await;
    is_fetched_directly(&local, &remote).await;
    local.shared().pool.suspend_side_channels(remote.node());
    assert!(!is_fetched_directly(&local, &remote).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unused_connection_is_closed() {
    let ([local, remote], _events) = pair().await;
    is_fetched_directly(&local, &remote).await;
    local.shared().pool.close_idle(Duration::ZERO);
    assert!(!local.shared().pool.is_direct(remote.node()));
}

/// The outcome for an inbound connection on which these bytes come.
async fn intercept_bytes(bytes: &[u8]) -> io::Result<tcp::tokio::TcpStream> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let mut local = TcpStream::connect(listener.local_addr()?).await?;
    local.write_all(bytes).await?;
    let point = ConnectedPoint::Listener { local_addr: Multiaddr::empty(), send_back_addr: Multiaddr::empty() };
    ExpectedConnections::default().intercept(tcp::tokio::TcpStream(listener.accept().await?.0), point).await
}

#[tokio::test]
async fn an_unexpected_dedicated_connection_is_rejected() {
    assert!(intercept_bytes(&[&MAGIC[..], &[1; 16]].concat()).await.is_err());
}

#[tokio::test]
async fn other_connections_are_passed_through_unread() {
    let mut bytes = Vec::new();
    intercept_bytes(b"\x13/multistream").await.unwrap().0.read_to_end(&mut bytes).await.unwrap();
    assert_eq!(bytes, b"\x13/multistream");
}

fn agreement() -> KeyAgreement {
    KeyAgreement { nodes: [NodeId([1; 32]), NodeId([2; 32])], halves: [[3; 32], [4; 32]] }
}

#[test]
fn both_sides_have_the_same_keys_and_each_direction_another() {
    let (initiator, responder) = (agreement().initiator_keys(), agreement().responder_keys());
    assert_eq!((initiator.sending, initiator.receiving), (responder.receiving, responder.sending));
    assert_ne!(initiator.sending, initiator.receiving);
}

#[test]
fn the_keys_depend_on_the_nodes_and_both_halves() {
    let keys = [
        agreement(),
        KeyAgreement { nodes: [NodeId([1; 32]), NodeId([5; 32])], ..agreement() },
        KeyAgreement { halves: [[3; 32], [5; 32]], ..agreement() },
        KeyAgreement { halves: [[5; 32], [4; 32]], ..agreement() },
    ];
    let distinct: std::collections::BTreeSet<_> = keys.iter().map(|agreed| agreed.initiator_keys().sending).collect();
    assert_eq!(distinct.len(), keys.len());
}
