//! The overlay network: which members a node stays connected to. The choice depends only on the member list, so nodes
//! agree on it without communicating, and a new member changes it for few nodes.

use starling_core::ids::NodeId;

use crate::hash::distance;
use crate::{Ident, MemberKind, Profile};

/// The number of gossip peers that a node chooses.
pub const GOSSIP_PEERS: usize = 6;

/// The maximum number of hubs.
const HUBS_MAX: usize = 3;

/// The members with which a node stays connected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overlay {
    /// The members that every node connects to, so that they can relay between any two: the oldest members that may
    /// lead, or else the single oldest node. May include this node.
    pub hubs: Vec<NodeId>,
    /// The nearest members by rendezvous hashing. They make a random graph, which stays connected without the hubs. A
    /// client has none, unless they would be the whole mesh.
    pub gossip_peers: Vec<NodeId>,
}

impl Overlay {
    pub(crate) fn choose<'a, P: Profile + 'a>(me: &Ident<P>, members: impl Iterator<Item = &'a Ident<P>>) -> Overlay {
        let (mut oldest, mut nearest, mut candidate_count) = (Vec::new(), Vec::new(), 0);
        for member in members.filter(|member| member.profile().is_dialable() && !member.is_client()) {
            let node = member.node();
            keep_smallest(&mut oldest, HUBS_MAX, (member.profile().kind(), member.incarnation(), node));
            if node != me.node() {
                candidate_count += 1;
                keep_smallest(&mut nearest, GOSSIP_PEERS, (distance(me.node(), node), node));
            }
        }
        let may_lead = oldest.iter().filter(|(kind, ..)| *kind < MemberKind::Follower).count();
        oldest.truncate(may_lead.max(1));
        if me.is_client() && candidate_count > GOSSIP_PEERS {
            nearest.clear();
        }
        Overlay {
            hubs: oldest.into_iter().map(|(.., node)| node).collect(),
            gossip_peers: nearest.into_iter().map(|(_, node)| node).collect(),
        }
    }

    /// The hubs and the gossip peers. A member that is both appears twice.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.hubs.iter().chain(&self.gossip_peers).copied()
    }
}

/// Inserts an item into a sorted list that keeps the `count` smallest items.
pub(crate) fn keep_smallest<T: Ord>(smallest: &mut Vec<T>, count: usize, item: T) {
    if smallest.len() < count || smallest.last().is_some_and(|last| item < *last) {
        smallest.insert(smallest.partition_point(|other| *other < item), item);
        smallest.truncate(count);
    }
}
