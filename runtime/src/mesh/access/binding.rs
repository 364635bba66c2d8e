//! Binds tickets to their cluster. Tracks the cluster's lineage, whether a node of protocol 15 is still a member, and
//! whether one may still become a member.
//!
//! A node with a Raft log has the lineage firsthand. Nodes with the secret send [`ClusterNews`] as the first message of
//! each control connection, and again when it changes. A node therefore has the news as soon as it has joined.
//!
//! Every member is connected to the hubs, so news of an earlier node reaches a new client in three hops: to a hub, to
//! the node that the client has joined, and to the client. The news goes no further, so it cannot circulate after the
//! earlier node has left.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use libp2p::Multiaddr;
use libp2p::swarm::ConnectionId;
use serde::{Deserialize, Serialize};

use super::Access;
use crate::mesh::Mesh;
use crate::mesh::shared::MeshShared;
use crate::secret::{ClusterSecret, Lineage, Ticket, TicketError, TicketId, TicketRole};

/// The first protocol that has bound tickets and [`ClusterNews`].
pub(crate) const BINDING_PROTOCOL: u32 = 16;

/// The largest distance at which a node still tells its peers about an earlier node.
const ANNOUNCED_HOPS_MAX: u8 = 2;

/// What a node tells its peers about its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterNews {
    lineage: Option<Lineage>,
    /// True if the sender has the lineage from its own Raft log.
    is_firsthand: bool,
    /// The number of connections between the sender and a member that cannot verify bound tickets. Clients do not count.
    hops_to_earlier_node: Option<u8>,
    /// True if the cluster's Raft log has data of protocol 16, so that earlier nodes are refused.
    pub(crate) needs_protocol_16: bool,
}

/// What a node knows about its cluster.
#[derive(Default)]
pub(crate) struct ClusterKnowledge {
    /// The lineage that was known last. It remains when all of its sources are gone.
    lineage: Option<Lineage>,
    /// The lineage in this node's Raft log.
    own_lineage: Option<Lineage>,
    /// The lineages in the Raft logs of connected peers.
    peer_lineages: HashMap<ConnectionId, Lineage>,
    /// True if this node's Raft log needs protocol 16.
    own_log_needs_16: bool,
    /// The connected peers whose Raft logs need protocol 16.
    peer_logs_needing_16: HashSet<ConnectionId>,
    has_earlier_peer: bool,
    /// The distances to earlier nodes, as connected peers report them.
    peer_hops: HashMap<ConnectionId, u8>,
}

impl ClusterKnowledge {
    pub(crate) fn receive(&mut self, conn: ConnectionId, news: ClusterNews) {
        self.forget(conn);
        if let Some(lineage) = news.lineage {
            self.lineage.get_or_insert(lineage);
            if news.is_firsthand {
                self.peer_lineages.insert(conn, lineage);
                self.peer_logs_needing_16.extend(news.needs_protocol_16.then_some(conn));
            }
        }
        if let Some(hops) = news.hops_to_earlier_node {
            self.peer_hops.insert(conn, hops);
        }
    }

    /// Forgets the news from a connection.
    pub(crate) fn forget(&mut self, conn: ConnectionId) {
        self.peer_lineages.remove(&conn);
        self.peer_logs_needing_16.remove(&conn);
        self.peer_hops.remove(&conn);
    }

    pub(crate) fn set_has_earlier_peer(&mut self, has_earlier_peer: bool) {
        self.has_earlier_peer = has_earlier_peer;
    }

    /// Chooses the lineage, and returns the news for the peers. A node without a log can outlive its cluster and join
    /// another. It changes its lineage only when no connected voter has the old one, so that a stray voter has no effect.
    fn settle(&mut self) -> ClusterNews {
        let is_confirmed = self.peer_lineages.values().any(|lineage| Some(*lineage) == self.lineage);
        let replacement = self.peer_lineages.values().min().copied().filter(|_| !is_confirmed);
        self.lineage = self.own_lineage.or(replacement).or(self.lineage);
        ClusterNews {
            lineage: self.lineage,
            is_firsthand: self.own_lineage.is_some(),
            hops_to_earlier_node: self.hops_to_earlier_node().filter(|hops| *hops <= ANNOUNCED_HOPS_MAX),
            needs_protocol_16: self.needs_protocol_16(),
        }
    }

    /// Only the logs of this node's own cluster count, so the answer changes when the node joins another.
    fn needs_protocol_16(&self) -> bool {
        if self.own_lineage.is_some() {
            return self.own_log_needs_16;
        }
        self.peer_logs_needing_16.iter().any(|conn| self.peer_lineages.get(conn) == self.lineage.as_ref())
    }

    fn hops_to_earlier_node(&self) -> Option<u8> {
        if self.has_earlier_peer { Some(1) } else { self.peer_hops.values().min().map(|hops| hops.saturating_add(1)) }
    }
}

impl MeshShared {
    /// Applies a change, and publishes the outcome to the keyring and the peers.
    pub(crate) fn change_cluster_knowledge(&self, change: impl FnOnce(&mut ClusterKnowledge)) {
        let mut knowledge = self.cluster_knowledge.lock();
        change(&mut knowledge);
        let news = knowledge.settle();
        self.change_keyring(|keyring| keyring.with_lineage(news.lineage?));
        self.cluster_news.send_if_modified(|published| std::mem::replace(published, news) != news);
    }
}

impl Mesh {
    /// Sets the lineage that this node's Raft log has, or `None` if it has no log.
    pub fn set_lineage(&self, lineage: Option<[u8; 4]>) {
        self.shared().change_cluster_knowledge(|knowledge| knowledge.own_lineage = lineage.map(Lineage));
    }

    /// Sets whether this node's Raft log needs protocol 16. If so, this node and its peers without a log refuse earlier
    /// nodes, but not earlier clients. It has an effect only together with a [lineage](Mesh::set_lineage).
    pub fn set_needs_protocol_16(&self, needs_protocol_16: bool) {
        self.shared().change_cluster_knowledge(|knowledge| knowledge.own_log_needs_16 = needs_protocol_16);
    }

    /// Issues a ticket that is [bound](Ticket::is_bound) to this cluster. The ticket is unbound while a member could not
    /// verify a bound one, and in a mesh in which no node may lead, which has no id.
    ///
    /// # Errors
    /// Those of [`Ticket::issue`], and [`TicketError::NoClusterYet`].
    pub fn issue_ticket(
        &self,
        secret: &ClusterSecret,
        role: TicketRole,
        valid_for: Duration,
        addrs: &[Multiaddr],
    ) -> Result<Ticket, TicketError> {
        if self.shared().cluster_knowledge.lock().hops_to_earlier_node().is_some() {
            return Ticket::issue(secret, role, valid_for, addrs);
        }
        let lineage = self.shared().keyring().lineage();
        // A mesh that has just started lists no member, not even this node.
        let members = self.members();
        let has_candidate = members.iter().any(|member| Access::needed_for(member.info.role) == Access::Full);
        if lineage.is_none() && (has_candidate || members.is_empty()) {
            return Err(TicketError::NoClusterYet);
        }
        Ticket::issue_for(lineage, secret, role, valid_for, addrs)
    }

    /// True if the ticket with this id is bound to this node's cluster.
    pub fn is_own_ticket(&self, ticket: TicketId) -> bool {
        self.shared().keyring().lineage() == Some(ticket.lineage_if_bound())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conn(number: usize) -> ConnectionId {
        ConnectionId::new_unchecked(number)
    }

    fn news(lineage: u8, is_firsthand: bool) -> ClusterNews {
        ClusterNews { lineage: Some(Lineage([lineage; 4])), is_firsthand, ..ClusterNews::default() }
    }

    #[test]
    fn a_worker_changes_its_cluster_only_when_no_voter_of_the_old_one_is_connected() {
        let mut worker = ClusterKnowledge::default();
        for (number, received) in [news(5, false), news(4, false), news(5, true), news(3, true)].into_iter().enumerate()
        {
            worker.receive(conn(number), received);
            assert_eq!(worker.settle(), news(5, false));
        }
        worker.forget(conn(2));
        assert_eq!(worker.settle(), news(3, false));
        worker.forget(conn(3));
        assert_eq!(worker.settle(), news(3, false));
    }

    #[test]
    fn a_voter_keeps_the_lineage_of_its_log() {
        let mut voter = ClusterKnowledge { own_lineage: Some(Lineage([5; 4])), ..ClusterKnowledge::default() };
        voter.receive(conn(0), news(3, true));
        assert_eq!(voter.settle(), news(5, true));
    }

    #[test]
    fn a_worker_needs_protocol_16_while_a_voter_of_its_own_cluster_says_so() {
        let needing = |lineage, is_firsthand| ClusterNews { needs_protocol_16: true, ..news(lineage, is_firsthand) };
        let mut worker = ClusterKnowledge::default();
        for (number, received) in [news(5, true), needing(5, false), needing(3, true)].into_iter().enumerate() {
            worker.receive(conn(number), received);
            assert_eq!(worker.settle(), news(5, false));
        }
        worker.receive(conn(0), needing(5, true));
        assert_eq!(worker.settle(), needing(5, false));
        worker.receive(conn(0), news(5, true));
        assert_eq!(worker.settle(), news(5, false));
    }

    #[test]
    fn news_of_an_earlier_node_reaches_a_client_and_ends_when_that_node_leaves() {
        let mut chain: [ClusterKnowledge; 3] = Default::default();
        for has_earlier_peer in [true, false] {
            chain[0].set_has_earlier_peer(has_earlier_peer);
            for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1)] {
                let news = chain[from].settle();
                chain[to].receive(conn(from), news);
            }
            assert_eq!(chain.each_ref().map(|node| node.hops_to_earlier_node().is_some()), [has_earlier_peer; 3]);
        }
    }
}
