//! Closes idle connections.
//!
//! A control connection that closes unannounced looks like a crashed process. So its dialer first sends `Release`, and
//! the other side replies `Released` unless it needs the connection. Both then stop opening streams on it, and close it
//! after the last one.

use std::time::Duration;

use libp2p::swarm::ConnectionId;
use starling_core::ids::NodeId;
use starling_membership::Disconnect;
use tokio::time::Instant;

use super::MeshDriver;
use crate::mesh::admission::Plane;
use crate::mesh::shared::Cmd;
use crate::mesh::wire::PeerMsg;

/// The grace period for streams that were opened just before their connection was released.
const RELEASE_LINGER: Duration = Duration::from_secs(2);

/// The minimum interval between sweeps for idle connections.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(100);

impl MeshDriver {
    pub(super) fn sweep_idle(&mut self, now: Instant) {
        self.sweep_at = now + (self.shared.limits.stall_timeout / 3).max(SWEEP_INTERVAL_MIN);
        let dialed = self.shared.table().dialed();
        for (node, id) in dialed {
            if self.is_unneeded(node, id) && !self.send_on(node, id, &PeerMsg::Release) {
                self.release(node, id);
            }
        }
    }

    pub(super) fn on_release_request(&mut self, node: NodeId, id: ConnectionId) {
        if self.is_unneeded(node, id) && self.send_on(node, id, &PeerMsg::Released) {
            self.release(node, id);
        }
    }

    pub(super) fn release(&mut self, node: NodeId, id: ConnectionId) {
        let Some(conn) = self.swarm.behaviour().conn(id).cloned() else { return };
        // Closing the message stream would close the connection.
        let sender = self.shared.table().sender_on(node, id).cloned();
        let Some(plane) = self.shared.table().remove(node, id) else { return };
        tracing::debug!(%node, %plane, "released an idle connection");
        if plane == Plane::Control && !self.connected(node) {
            self.membership.disconnected(self.started.elapsed(), node, Disconnect::Released);
        }
        let shared = self.shared.clone();
        self.shared.spawn(async move {
            while tokio::time::timeout(RELEASE_LINGER, conn.closed.cancelled()).await.is_err() {
                if conn.usage.is_idle_for(RELEASE_LINGER) {
                    drop(shared.cmds.send(Cmd::Close { conn: id }).await);
                }
            }
            drop(sender);
        });
    }

    fn is_unneeded(&self, node: NodeId, id: ConnectionId) -> bool {
        let is_persistent = self.membership.overlay().nodes().any(|peer| peer == node)
            || self.seeds.contains(node)
            || self.shared.always_dialed.borrow().iter().any(|(peer, _)| *peer == node);
        let table = self.shared.table();
        let is_first = |plane| table.conn(node, plane).is_some_and(|first| first.id == id);
        let is_duplicate = !is_first(Plane::Control) && !is_first(Plane::Bulk);
        let mut affected = table.conns(node).into_iter().filter(|conn| !is_duplicate || conn.id == id);
        (is_duplicate || !is_persistent)
            && affected.all(|conn| conn.usage.is_idle_for(self.shared.limits.stall_timeout))
    }

    /// Sends a message on one connection. Returns false if it is not a control connection.
    fn send_on(&self, node: NodeId, id: ConnectionId, msg: &PeerMsg) -> bool {
        self.shared.table().sender_on(node, id).map(|sender| sender.try_send(msg.encode())).is_some()
    }
}
