//! A node as gossip knows it.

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

    /// The time when the node started, counted up whenever it has to come back or changes its profile. Of two
    /// identities of one node the higher is the later.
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
    /// The node's part in the mesh.
    fn kind(&self) -> MemberKind;

    /// True if the node has an address.
    fn is_dialable(&self) -> bool;

    /// True if the data keeps to its limits. Otherwise the node is not even remembered.
    fn is_valid(&self) -> bool;
}

/// A member's part in the mesh, in the order of preference for hubs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberKind {
    /// Leads before all others.
    Scheduler,
    /// May be elected to lead.
    Candidate,
    /// Never leads.
    Follower,
    /// Is known only to its peers.
    Client,
}
