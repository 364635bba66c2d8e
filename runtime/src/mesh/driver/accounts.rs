//! Enforces per-peer connection limits, bans and gossip rate limits.

use starling_core::ids::NodeId;
use starling_membership::Message;

use super::MeshDriver;
use crate::mesh::net::Conn;
use crate::mesh::shared::{Cmd, MeshShared};
use crate::mesh::wire::PeerMsg;

/// The number of bytes of gossip, and the number of members in the answer to a sync, that cost as much as a message.
const BYTES_PER_UNIT: usize = 512;
const MEMBERS_PER_UNIT: usize = 5;

/// The least cost of a sync, in messages.
const SYNC_UNITS: usize = 10;

impl MeshDriver {
    /// Registers an admitted connection in its node's account, so that a ban closes it. Returns the reason if the
    /// connection is rejected.
    pub(super) fn register_connection(&mut self, conn: &Conn, node: NodeId) -> Result<(), &'static str> {
        if self.shared.accounts.is_banned(node) {
            return Err("it is banned temporarily for repeated protocol violations");
        }
        let account = self.shared.accounts.open(conn, node, false);
        match account.add_conn(conn) {
            Some(surplus) if surplus == conn.id => return Err("there are too many connections with it"),
            Some(surplus) => drop(self.swarm.close_connection(surplus)),
            None => {}
        }
        let (shared, conn) = (self.shared.clone(), conn.clone());
        self.shared.spawn(async move {
            if conn.closed.run_until_cancelled(account.banned()).await.is_some() {
                // A node that does not read could delay a graceful close.
                conn.closed.cancel();
                drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
            }
        });
        Ok(())
    }
}

/// The cost of a message, in units of [`Budget::Gossip`](crate::mesh::Budget::Gossip).
pub(super) fn gossip_units(shared: &MeshShared, msg: &PeerMsg, frame_bytes: usize) -> usize {
    match msg {
        PeerMsg::Gossip(Message::Sync(_)) => {
            SYNC_UNITS + shared.view.borrow().members.len() / MEMBERS_PER_UNIT + frame_bytes / BYTES_PER_UNIT
        }
        _ => 1 + frame_bytes / BYTES_PER_UNIT,
    }
}
