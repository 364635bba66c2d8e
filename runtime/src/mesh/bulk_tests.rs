//! Recovery from a bulk connection that dies silently, as when a NAT drops its mapping.

use std::time::Duration;

use starling_core::ids::{JobId, TaskId};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::super::admission::Plane;
use super::super::{MemberInfo, Mesh, MeshConfig, MeshEvent, Multiaddr, Role};
use super::*;

/// Has every block, with its task's number as its one byte.
struct Numbers;

impl BlockStore for Numbers {
    fn get(&self, task: TaskId) -> Option<Encoded> {
        Some(Encoded { head: vec![task.index as u8].into(), buffers: Vec::new() })
    }

    fn put(&self, _: TaskId, _: Encoded) -> Result<(), String> {
        Ok(())
    }
}

async fn mesh(stall_timeout: Duration) -> (Mesh, tokio::sync::mpsc::Receiver<MeshEvent>) {
    let limits = crate::mesh::MeshLimits {
        stall_timeout,
        handshake_timeout: stall_timeout,
        // Between processes of one host, blocks would not need the connection.
        shared_bytes_min: u64::MAX,
        ..crate::mesh::MeshLimits::default()
    };
    let member = MemberInfo { name: "node".to_owned(), role: Role::Worker, room: 0, keeps: false };
    let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
    Mesh::start(MeshConfig { keypair: None, listen, secret: None, member, limits }, Arc::new(Numbers)).await.unwrap()
}

/// A TCP proxy to an address. Once frozen, it discards all traffic. Each connection holds a clone of `is_frozen` for as
/// long as it forwards.
async fn start_proxy(to: &Multiaddr, is_frozen: watch::Receiver<bool>) -> Multiaddr {
    let (ip, port) = crate::mesh::addr::socket(to).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket_addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut local, _)) = listener.accept().await {
            let mut remote = TcpStream::connect((ip, port)).await.unwrap();
            let mut is_frozen = is_frozen.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = is_frozen.wait_for(|is_frozen| *is_frozen) => {}
                    _ = tokio::io::copy_bidirectional(&mut local, &mut remote) => return,
                }
                drop(is_frozen);
                std::future::pending::<()>().await;
            });
        }
    });
    crate::mesh::addr::tcp(socket_addr.ip(), socket_addr.port())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_reconnects_after_a_silent_connection_loss() {
    let stall_timeout = Duration::from_secs(3);
    let ((local, _local_events), (remote, _remote_events)) = (mesh(stall_timeout).await, mesh(stall_timeout).await);
    local.join(&remote.listen_addrs()[0]).await.unwrap();
    let (freeze, is_frozen) = watch::channel(false);
    let via = start_proxy(&remote.listen_addrs()[0], is_frozen).await;
    let shared = local.shared().clone();
    let first = shared.dial(remote.node(), vec![via], Plane::Bulk).await.unwrap();

    let tasks = [1, 2, 3].map(|index| TaskId::new(JobId(1), index));
    let fetch_all = async |local: &Mesh| {
        let mut blocks = Vec::new();
        let mut on_block = |_, block: Option<Encoded>| blocks.push(block.unwrap().head[0]);
        let fetching = local.fetch(remote.node(), &tasks, &mut on_block);
        tokio::time::timeout(stall_timeout * 15, fetching).await.expect("the fetch timed out").unwrap();
        blocks
    };
    assert_eq!(fetch_all(&local).await, [1, 2, 3]);
    assert!(first.is_open());
    freeze.send_replace(true);
    let deadline = tokio::time::Instant::now() + stall_timeout * 15;
    while freeze.receiver_count() > 1 {
        assert!(tokio::time::Instant::now() < deadline, "the proxy still forwards");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(fetch_all(&local).await, [1, 2, 3]);
    assert!(!first.is_open(), "the frozen connection is still open");
    assert!(shared.table().conn(remote.node(), Plane::Bulk).is_some());
}
