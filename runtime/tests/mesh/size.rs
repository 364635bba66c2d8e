//! Partially connected meshes: on-demand connections and the peer limit.

use std::time::Duration;

use futures::FutureExt;
use starling_runtime::mesh::{MeshError, MeshEvent, MeshLimits, Role, parse_addr};
use tokio::net::{TcpListener, TcpStream};

use crate::blocks::fetch;
use crate::common::{Node, NodeSetup, cluster, task, value, wait_until, with_deadline};

fn is_connected(node: &Node, other: &Node) -> bool {
    node.mesh.peers().contains(&other.id())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_connect_on_demand_and_disconnect_when_idle_without_being_declared_down() {
    let limits = MeshLimits { stall_timeout: Duration::from_secs(2), ..NodeSetup::default().limits };
    let setups =
        [NodeSetup::scheduler(), NodeSetup::dial_out_only()].into_iter().chain((0..12).map(|_| NodeSetup::default()));
    let mut nodes = cluster(setups.map(|setup| NodeSetup { limits: limits.clone(), ..setup }).collect()).await;
    // Nobody chooses a node without an address, so it has only its own six gossip peers and the hub.
    let mut undialable = nodes.remove(1);
    wait_until("few peers", || undialable.mesh.gossip_peers().len() == 6 && undialable.mesh.peers().len() <= 7).await;
    let unconnected: Vec<_> = nodes.iter().filter(|node| !is_connected(&undialable, node)).collect();

    let long_lived = unconnected[0].mesh.open_link(undialable.id(), "kept".into()).await.unwrap();
    let (mut long_lived_peer, _) = undialable.link().await;
    undialable.store.blocks.lock().unwrap().insert(task(1), value(1, 10, &[]));
    for node in &unconnected {
        drop(node.mesh.open_link(undialable.id(), "short".into()).await.unwrap());
        drop(undialable.link().await);
        wait_until("the dial back", || is_connected(&undialable, node)).await;
    }
    wait_until("idle connections to close", || undialable.mesh.peers().len() <= 8).await;

    long_lived.tx.send("still".into()).await.unwrap();
    assert_eq!(with_deadline("a frame", long_lived_peer.rx.recv()).await.unwrap(), "still");
    assert!(
        fetch(&unconnected[1].mesh, undialable.id(), &[task(1)]).await.unwrap() == [(task(1), Some(value(1, 10, &[])))]
    );
    for node in &mut nodes {
        while let Ok(event) = node.events.try_recv() {
            assert!(!matches!(event, MeshEvent::MemberDown { .. }), "{event:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_of_a_large_mesh_reaches_a_client_that_it_has_not_met() {
    let nodes =
        cluster([NodeSetup::scheduler()].into_iter().chain((0..7).map(|_| NodeSetup::default())).collect()).await;
    let mut client = NodeSetup { role: Role::Client, ..NodeSetup::dial_out_only() }.start().await;
    client.join(&nodes[0]).await;
    assert_eq!(client.mesh.members().len(), 9);
    assert!(nodes[1].mesh.member(client.id()).is_none() && nodes[1].mesh.may_be_up(client.id()));
    let _link = nodes[1].mesh.open_link(client.id(), "hi".into()).await.unwrap();
    assert_eq!(client.link().await.0.peer, nodes[1].id());
}

#[tokio::test]
async fn a_node_at_its_limit_of_peers_names_the_option() {
    let full = NodeSetup { limits: MeshLimits { peers_max: 1, ..MeshLimits::default() }, ..NodeSetup::scheduler() };
    let nodes = cluster(vec![full, NodeSetup::default()]).await;
    let error = NodeSetup::default().start().await.mesh.join(&nodes[0].addr()).await.unwrap_err();
    assert!(error.to_string().ends_with("start it with a larger --peers-max"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_that_is_tried_again_waits_for_the_same_handshake() {
    let scheduler = NodeSetup::scheduler().start().await;
    let port: u16 = scheduler.addr().to_string().rsplit('/').next().unwrap().parse().unwrap();
    // The proxy simulates an overloaded node: it accepts the connection, and forwards it only later.
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = parse_addr(&proxy.local_addr().unwrap().to_string()).unwrap();
    let limits = MeshLimits { join_timeout: Duration::from_millis(50), ..MeshLimits::default() };
    let worker = NodeSetup { limits, ..NodeSetup::dial_out_only() }.start().await;
    for _ in 0..3 {
        assert!(matches!(worker.mesh.join(&addr).await, Err(MeshError::Timeout { .. })));
    }

    let (mut first, _) = proxy.accept().await.unwrap();
    assert!(proxy.accept().now_or_never().is_none(), "it has dialed again");
    let mut upstream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut first, &mut upstream).await });
    worker.wait_for_members(&[worker.id(), scheduler.id()]).await;
}
