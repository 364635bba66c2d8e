//! Tests that a relay of the previous release cannot connect this node with an even older one.

use bytes::Bytes;
use starling_core::ids::TaskId;
use starling_core::wire::PROTOCOL_VERSION;
use tokio::sync::mpsc;

use super::*;
use crate::mesh::{BlockStore, MemberInfo, Mesh, MeshConfig, MeshLimits, Role, parse_addr};
use crate::value::Encoded;

const ORIGIN: NodeId = NodeId([7; 32]);
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

struct NoBlocks;

impl BlockStore for NoBlocks {
    fn get(&self, _: TaskId) -> Option<Encoded> {
        None
    }

    fn put(&self, _: TaskId, _: Encoded) -> Result<(), String> {
        Err("this node stores nothing".to_owned())
    }
}

async fn start() -> (Mesh, mpsc::Receiver<MeshEvent>) {
    let member = MemberInfo { name: "node".into(), role: Role::Worker, room: 0, keeps: false };
    let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
    let config = MeshConfig { keypair: None, listen, secret: None, member, limits: MeshLimits::default() };
    Mesh::start(config, Arc::new(NoBlocks)).await.unwrap()
}

/// The event of a node to which a relay forwards a link from a peer of this protocol.
async fn event_for_relayed_link(protocol: u32) -> MeshEvent {
    let ((relay, _relay_events), (target, mut events)) = (start().await, start().await);
    relay.join(&target.listen_addrs()[0]).await.unwrap();
    let conn = relay.shared().connection(target.node(), Plane::Control).await.unwrap();
    let mut stream = conn.open(RELAY).await.unwrap();
    let admitted = Admitted { protocol, ..conn.admitted() };
    let header = RelayHeader::FromAdmitted { origin: ORIGIN, service: StreamService::Link, admitted };
    write_header(&mut stream, &header).await.unwrap();
    let link = relay.shared().link(stream, target.node(), admitted, relay.shared().account_on(&conn, target.node()));
    link.tx.send(Bytes::from_static(b"hello")).await.unwrap();
    loop {
        let event = tokio::time::timeout(TEST_TIMEOUT, events.recv()).await.unwrap().unwrap();
        if matches!(event, MeshEvent::Link { .. } | MeshEvent::OutdatedLink(_)) {
            return event;
        }
    }
}

#[tokio::test]
async fn a_relayed_peer_of_the_previous_protocol_is_served() {
    let event = event_for_relayed_link(PROTOCOL_VERSION - 1).await;
    let MeshEvent::Link { link, .. } = event else { panic!("{event:?}") };
    assert_eq!((link.peer, link.protocol()), (ORIGIN, PROTOCOL_VERSION - 1));
}

#[tokio::test]
async fn a_relayed_peer_of_an_older_protocol_is_not_served() {
    let event = event_for_relayed_link(PROTOCOL_VERSION - 2).await;
    assert!(matches!(&event, MeshEvent::OutdatedLink(link) if link.peer == ORIGIN), "{event:?}");
}

#[test]
fn the_refusal_says_which_side_to_upgrade() {
    let advice = |protocol| check_protocol(protocol).unwrap_err().to_string();
    assert!(advice(PROTOCOL_VERSION - 2).ends_with("upgrade the other node to 0.5.0 first"));
    assert!(advice(PROTOCOL_VERSION + 1).ends_with("upgrade this node, one release at a time"));
}
