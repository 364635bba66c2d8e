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
    /// True if the leader has waited too long for a commit, or would have to, or if this node's own disk hangs.
    pub is_stalled: bool,
    /// True if this node's disk hangs, and another node leads and commits without it.
    pub is_dispensable: bool,
    /// The voters, in order of their ids. During a change of voters both the old and the new ones.
    pub voters: Vec<NodeId>,
    /// The voters that an operator can rely on: during a change, the former ones.
    pub settled_voters: Vec<NodeId>,
    /// The nodes that hold the log without a vote.
    pub learners: Vec<NodeId>,
    /// The members that lack entries, cannot write or do not answer, according to the leader.
    pub lagging: Vec<NodeId>,
    /// The term with which the cluster was founded; 0 if this node does not know it yet.
    pub founded: Term,
    /// True if the cluster has a table.
    pub has_table: bool,
    /// True if this node has stored an entry or a snapshot that only protocol 16 reads. It never becomes false again in
    /// the same cluster.
    pub needs_protocol_16: bool,
    /// True if this node must not follow another cluster: it stores data in the table, or is in a working quorum of
    /// several voters.
    pub is_bound: bool,
    /// True if the node has stopped serving, because another cluster outranks its own. `problem` has the reason.
    pub is_halted: bool,
    /// A problem that an operator should know of.
    pub problem: Option<String>,
}

/// The beginnings of the two problems of a voter that has no leader.
pub(crate) const NO_LEADER: &str = "no leader yet";
pub(crate) const NO_QUORUM: &str = "no quorum";
/// What stands between two problems.
pub(crate) const PROBLEM_SEPARATOR: &str = "; ";

impl View {
    /// Returns whether the only problem is that nobody leads, as after a leader has stopped.
    pub fn lacks_only_leader(&self) -> bool {
        let problem = self.problem.as_deref().unwrap_or_default();
        (problem.starts_with(NO_LEADER) || problem.starts_with(NO_QUORUM)) && !problem.contains(PROBLEM_SEPARATOR)
    }

    /// Returns whether a voter that leaves hands its vote to a learner. The only voter of a cluster without a table
    /// keeps it, so that it can resume the cluster by itself.
    pub fn hands_over_votes(&self) -> bool {
        self.voters.len() > 1 || self.has_table
    }
}
