//! Lets only one process at a time use a node's identity.
//!
//! A second process of a connected node is either its restart, or runs on a copy of its data directory. Its connection
//! carries nothing until that is decided: the process that has run longer stays if it still answers.

use std::sync::Arc;
use std::time::Duration;

use libp2p::{Multiaddr, Stream};
use starling_core::ids::NodeId;
use tokio::time::timeout;

use super::send_last;
use crate::mesh::access::{Admitted, PeerProcess};
use crate::mesh::admission::Plane;
use crate::mesh::net::{self, Conn, OpenError};
use crate::mesh::shared::{Cmd, DialReply, MeshShared};
use crate::mesh::wire::PeerMsg;
use crate::mesh::{Member, Mesh, MeshError};
use crate::secret::Authority;

/// The time in which a running process answers a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which a process that is stopping closes its connections.
const CLOSE_GRACE: Duration = Duration::from_millis(600);
/// The length at which a peer's description of a process is cut.
const DESCRIPTION_CHARS_MAX: usize = 512;

/// A connection whose handshake has succeeded.
pub(super) struct Newcomer {
    pub(super) conn: Conn,
    pub(super) plane: Plane,
    pub(super) authority: Authority,
    pub(super) stream: Stream,
    pub(super) reply: Option<DialReply>,
}

impl Mesh {
    /// Waits until a peer has refused this process as a [duplicate](MeshError::Duplicate), which stops the mesh.
    #[doc(hidden)]
    pub fn refused_as_duplicate(&self) -> impl Future<Output = MeshError> + Send + use<> {
        let mut original = self.shared().original.subscribe();
        let node = self.node();
        let view = self.shared().view.subscribe();
        async move {
            let reported = original.wait_for(Option::is_some).await.ok().and_then(|original| original.clone());
            let Some(original) = reported else { return std::future::pending().await };
            let copy = view.borrow().members.get(&node).map(|member| describe(member)).unwrap_or_default();
            MeshError::Duplicate { node, original, copy }
        }
    }
}

/// Lets a peer open streams, unless another process is connected under its identity.
pub(super) fn admit_unless_contested(shared: &MeshShared, conn: &Conn, node: NodeId, peer: Admitted) {
    match find_incumbent(shared, node, peer) {
        Some(_) => conn.identify(peer),
        None => conn.admit(peer),
    }
}

/// An open connection to another process of this node.
pub(super) fn find_incumbent(shared: &MeshShared, node: NodeId, peer: Admitted) -> Option<Conn> {
    let id = peer.process?.reported.id;
    let is_other_process = |conn: &Conn| conn.admitted().process.is_some_and(|process| process.reported.id != id);
    shared.table().conns(node).into_iter().find(|conn| conn.is_open() && is_other_process(conn))
}

/// Closes the connections of one of two processes. If the newcomer stays, the driver gets its connection again.
pub(super) async fn arbitrate(shared: Arc<MeshShared>, node: NodeId, incumbent: Conn, newcomer: Newcomer) {
    let Newcomer { conn, plane, authority, stream, reply } = newcomer;
    let process_of = |conn: &Conn| conn.admitted().process.map(PeerProcess::current).unwrap_or_default();
    let incumbent_name = shared.member(node).map_or_else(|| describe_peer(&incumbent), |member| describe(&member));
    let is_incumbent_older = process_of(&incumbent).outranks(process_of(&conn));
    let are_both_running = is_running(if is_incumbent_older { &incumbent } else { &conn }).await;
    if are_both_running {
        tracing::warn!(
            "node {node} runs twice, as {incumbent_name} and as {}: one data directory is a copy of the other, and the \
             later process is refused",
            describe_peer(&conn)
        );
    }

    let incumbent_stays = if is_incumbent_older { are_both_running } else { !are_both_running };
    if incumbent_stays {
        if are_both_running && plane == Plane::Control {
            send_last(&shared, stream, node, &conn, &PeerMsg::Duplicate { original: incumbent_name });
            drop(timeout(PROBE_TIMEOUT, conn.closed.cancelled()).await);
        }
        let why = "another process has its identity".to_owned();
        drop(reply.map(|reply| reply.send(Err(MeshError::NoRoute { node, why }))));
        return close(&shared, &conn).await;
    }
    if are_both_running {
        let notice = PeerMsg::Duplicate { original: describe_peer(&conn) }.encode();
        if let Some(sender) = shared.table().sender_on(node, incumbent.id) {
            sender.try_send(notice).ok();
        }
        drop(timeout(CLOSE_GRACE, incumbent.closed.cancelled()).await);
    }
    let conns = shared.table().conns(node);
    for other in conns {
        if process_of(&other).id == process_of(&incumbent).id {
            close(&shared, &other).await;
        }
    }
    drop(shared.cmds.send(Cmd::Admitted { conn, plane, authority, stream, reply }).await);
}

/// Stops this node's mesh. It sends no leave message, which the others would take for the original's.
pub(super) fn give_way(shared: &MeshShared, original: &str) {
    let printable = original.chars().filter(|character| !character.is_control());
    shared.original.send_replace(Some(printable.take(DESCRIPTION_CHARS_MAX).collect()));
    shared.cancel.cancel();
}

/// Returns whether the process at the other end answers, and is not about to stop.
async fn is_running(conn: &Conn) -> bool {
    if timeout(CLOSE_GRACE, conn.closed.cancelled()).await.is_ok() {
        return false;
    }
    // The peer declines a second handshake, which is an answer.
    matches!(timeout(PROBE_TIMEOUT, conn.open(net::ADMIT)).await, Ok(Ok(_) | Err(OpenError::Unsupported(_))))
}

async fn close(shared: &MeshShared, conn: &Conn) {
    // A process that does not read could delay a graceful close.
    conn.closed.cancel();
    drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
}

fn describe(member: &Member) -> String {
    let addrs: Vec<String> = member.addrs.iter().map(Multiaddr::to_string).collect();
    format!("{:?} at [{}]", member.info.name, addrs.join(", "))
}

fn describe_peer(conn: &Conn) -> String {
    format!("the process at {}", conn.remote)
}
