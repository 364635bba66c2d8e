//! The cluster status as one node sees it. Nodes that can lead have the most complete view.

use serde::{Deserialize, Serialize};
use starling_core::ids::{NodeId, Term};
use starling_runtime::mesh::Role;

/// The state of a cluster as one of its nodes sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The reporting node.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// The latest term that the node knows of.
    pub term: Option<Term>,
    /// The leader of that term.
    pub leader: Option<NodeId>,
    /// The state of the quorum, if the node is a member.
    pub quorum: Option<QuorumStatus>,
    /// The live members of the mesh.
    pub members: Vec<MemberStatus>,
}

/// The state of the quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumStatus {
    /// True if a majority of the voters answers, as far as the node knows.
    pub has_quorum: bool,
    /// The nodes that vote.
    pub voters: Vec<NodeId>,
    /// The nodes that have a copy of the log without a vote.
    pub learners: Vec<NodeId>,
    /// The voters that cannot vote, as the node last knew them. They are down, cannot write to their disks, or lack
    /// recent changes of entities.
    pub away: Vec<MemberStatus>,
    /// A problem that an operator should know of.
    pub problem: Option<String>,
}

/// A member of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The member's role.
    pub role: Role,
    /// True if the node has a data directory, so that it keeps its identity and Raft log across restarts.
    pub keeps: bool,
    /// The addresses at which the member can be dialled.
    pub addrs: Vec<String>,
}
