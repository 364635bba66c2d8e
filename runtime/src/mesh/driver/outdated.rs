//! Refuses the nodes of protocol 15 in a cluster that has stored data of protocol 16. Clients of protocol 15 stay.
//!
//! The handshake does not tell a node from a client, and only in the handshake does protocol 15 understand a refusal. So
//! this takes two steps:
//!
//! 1. The peer's first gossip shows that it is a node. The gossip is dropped, so that the peer does not become a member,
//!    and its connections are closed.
//! 2. The peer retries its join, as after any broken connection. Now the handshake refuses its protocol, which ends its
//!    start with an error that names both protocols.

use starling_core::ids::NodeId;
use starling_membership::Message;

use super::MeshDriver;
use crate::mesh::profile::MemberProfile;
use crate::mesh::shared::MeshShared;
use crate::mesh::{PREVIOUS_RELEASE, Role};

/// The largest number of refused nodes that are remembered. One that is forgotten repeats the first step.
const OUTDATED_NODES_MAX: usize = 4_096;

impl MeshShared {
    /// True if this node knows that its cluster has stored data of protocol 16.
    pub(crate) fn needs_protocol_16(&self) -> bool {
        self.cluster_news.borrow().needs_protocol_16
    }

    /// True if this peer is refused until it speaks protocol 16.
    pub(crate) fn is_outdated_node(&self, node: NodeId) -> bool {
        self.needs_protocol_16() && self.outdated_nodes.lock().contains(&node)
    }
}

impl MeshDriver {
    /// Refuses a peer of protocol 15 if it introduces itself as a node that the cluster cannot have.
    pub(super) fn check_earlier_hello(&mut self, sender: NodeId, message: &Message<MemberProfile>) {
        if let Message::Hello(reports) = message
            && let Some(own) = reports.iter().find(|report| report.ident.node() == sender)
            && own.ident.profile().info.role != Role::Client
            && self.shared.needs_protocol_16()
        {
            self.refuse_outdated_node(sender, &own.ident.profile().info.name);
        }
    }

    /// Refuses those of these peers of protocol 15 that are members already, other than clients.
    pub(super) fn refuse_outdated_members(&mut self, peers: Vec<NodeId>) {
        for node in peers {
            let info = self.membership.member(node).map(|ident| ident.profile().info.clone());
            if let Some(info) = info.filter(|info| info.role != Role::Client) {
                self.refuse_outdated_node(node, &info.name);
            }
        }
    }

    fn refuse_outdated_node(&mut self, node: NodeId, name: &str) {
        let mut outdated_nodes = self.shared.outdated_nodes.lock();
        if outdated_nodes.len() >= OUTDATED_NODES_MAX {
            outdated_nodes.clear();
        }
        let is_new = outdated_nodes.insert(node);
        drop(outdated_nodes);
        if is_new {
            tracing::warn!(
                %node,
                name,
                "a node of {PREVIOUS_RELEASE} is refused, since the cluster uses features of a later release: upgrade it"
            );
        }
        let conns = self.shared.table().conns(node);
        for conn in conns {
            self.swarm.close_connection(conn.id);
        }
    }
}
