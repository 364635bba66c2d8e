//! The identity of a node in the gossip protocol.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;

/// A node with the data that it announces. Node id and incarnation determine the rest. Clones share the data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ident<P>(Arc<(NodeId, u64, P)>);

impl<P: Profile> Ident<P> {
    /// Creates an identity.
    pub fn new(node: NodeId, incarnation: u64, profile: P) -> Ident<P> {
        Ident(Arc::new((node, incarnation, profile)))
    }

    /// The node's id.
    pub fn node(&self) -> NodeId {
        self.0.0
    }

    /// The incarnation number. It starts as the node's start time, and is incremented whenever the node rejoins or
    /// changes its profile. A higher incarnation supersedes a lower one.
    pub fn incarnation(&self) -> u64 {
        self.0.1
    }

    /// The data that the node announces.
    pub fn profile(&self) -> &P {
        &self.0.2
    }

    pub(crate) fn is_client(&self) -> bool {
        self.profile().kind() == MemberKind::Client
    }
}

/// The data that a node announces about itself.
pub trait Profile: Clone {
    /// The node's role in the mesh.
    fn kind(&self) -> MemberKind;

    /// True if the node has an address.
    fn is_dialable(&self) -> bool;

    /// True if the data is within its size limits. Nodes with an invalid profile are ignored.
    fn is_valid(&self) -> bool;
}

/// A member's role in the mesh, in order of preference as a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberKind {
    /// Preferred as leader.
    Scheduler,
    /// May be elected to lead.
    Candidate,
    /// Never leads.
    Follower,
    /// Is known only to its peers.
    Client,
}
