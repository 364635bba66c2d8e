//! Reports the control connections to the [binding of tickets](crate::mesh::access::binding).

use std::collections::HashMap;

use libp2p::swarm::ConnectionId;
use starling_core::ids::NodeId;

use super::MeshDriver;
use crate::mesh::access::binding::{BINDING_PROTOCOL, ClusterNews};
use crate::mesh::link::LinkSender;
use crate::mesh::net::Conn;
use crate::mesh::wire::PeerMsg;
use crate::mesh::{Access, Role};

/// The connected peers that cannot verify bound tickets.
#[derive(Default)]
pub(super) struct EarlierPeers {
    conns: HashMap<ConnectionId, NodeId>,
    /// True if one of them was a member other than a client at the last check.
    has_node: bool,
}

impl EarlierPeers {
    pub(super) fn contains(&self, conn: ConnectionId) -> bool {
        self.conns.contains_key(&conn)
    }
}

impl MeshDriver {
    /// Sends the news about the cluster ahead of any gossip, so that the peer has it when its join completes.
    pub(super) fn begin_cluster_news(&mut self, conn: &Conn, node: NodeId, sender: &LinkSender) {
        if conn.admitted().protocol < BINDING_PROTOCOL {
            self.earlier_peers.conns.insert(conn.id, node);
            return;
        }
        // An upgraded node may have kept its identity.
        self.shared.outdated_nodes.lock().remove(&node);
        if self.shared.keyring().credentials().access() == Access::Full {
            let news = *self.shared.cluster_news.borrow();
            // The connection's guard sends it again.
            sender.try_send(PeerMsg::Cluster(news).encode()).ok();
        }
    }

    pub(super) fn on_cluster_news(&self, conn: ConnectionId, sender: NodeId, news: ClusterNews) {
        // Nothing would remove the news of a connection that has already closed.
        let is_open = self.shared.table().sender_on(sender, conn).is_some();
        if is_open {
            self.shared.change_cluster_knowledge(|knowledge| knowledge.receive(conn, news));
        }
    }

    pub(super) fn end_cluster_news(&mut self, conn: ConnectionId) {
        self.earlier_peers.conns.remove(&conn);
        self.shared.change_cluster_knowledge(|knowledge| knowledge.forget(conn));
    }

    /// Notices whether an earlier peer is a node. Only gossip says that, after the peer is admitted.
    pub(super) fn check_earlier_peers(&mut self) {
        let is_node = |node: &NodeId| {
            self.membership.member(*node).is_some_and(|ident| ident.profile().info.role != Role::Client)
        };
        let has_node = self.earlier_peers.conns.values().any(is_node);
        if std::mem::replace(&mut self.earlier_peers.has_node, has_node) != has_node {
            self.shared.change_cluster_knowledge(|knowledge| knowledge.set_has_earlier_peer(has_node));
        }
        if has_node && self.shared.needs_protocol_16() {
            let peers = self.earlier_peers.conns.values().copied().collect();
            self.refuse_outdated_members(peers);
        }
    }
}
