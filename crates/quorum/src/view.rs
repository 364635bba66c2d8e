//! The state of the quorum as one node sees it: [`View`].

use starling_core::ids::{NodeId, Term};

/// The state of the quorum as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// The latest term that this node knows of; 0 before the first.
    pub term: Term,
    /// The current leader: this node itself, or the leader that it has heard from within one lease duration.
    pub leader: Option<NodeId>,
    /// True if this node leads: it was elected, a quorum has answered it within the lease, and it has applied all
    /// entries of earlier leaders.
    pub is_leader: bool,
    /// True if entries can be committed, as far as this node knows.
    pub has_quorum: bool,
    /// The voters, in order of their ids. During a change of voters both the old and the new ones.
    pub voters: Vec<NodeId>,
    /// The nodes that hold the log without a vote.
    pub learners: Vec<NodeId>,
    /// A problem that an operator should know of.
    pub problem: Option<String>,
}
