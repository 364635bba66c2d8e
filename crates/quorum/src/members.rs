//! Membership changes: the leader's choice of voters and learners.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::{ChangeMembers, EmptyNode};
use starling_core::election::{Rank, Standing, next_voters};
use starling_core::ids::NodeId;
use tokio::time::timeout;

use crate::handover::Departure;
use crate::node::configs;
use crate::raft::{Metrics, Raft};

/// A node that lags by more entries than this does not become a voter.
pub(crate) const LAG_ENTRIES_MAX: u64 = 8;

/// The maximum number of voters and learners together.
pub(crate) const MEMBERS_MAX: usize = 32;

/// A membership change. Only one is in progress at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// Makes exactly these nodes the voters.
    ReplaceVoters(BTreeSet<NodeId>),
    /// Adds these nodes as learners.
    AddLearners(BTreeSet<NodeId>),
    /// Stops replicating to these nodes.
    RemoveMembers(BTreeSet<NodeId>),
}

/// The next change that is due, if any. Nodes are removed only once the mesh has reported the live ones. `leaving` has
/// the nodes that have said so.
pub(crate) fn next_change(
    metrics: &Metrics,
    live: &[(NodeId, Rank)],
    is_ready: impl Fn(NodeId) -> bool,
    is_gone: impl Fn(NodeId) -> bool,
    leaving: &BTreeMap<NodeId, Departure>,
    voters_max: usize,
) -> Option<MembershipChange> {
    let voters = match configs(metrics) {
        [voters] => voters,
        // An earlier leader has died during a change, which this one completes.
        [.., last] => return Some(MembershipChange::ReplaceVoters(last.clone())),
        [] => return None,
    };
    let members: BTreeSet<NodeId> = metrics.membership_config.nodes().map(|(node, _)| *node).collect();
    let is_live = |node: &NodeId| live.iter().any(|(other, _)| other == node);

    let mut candidates: Vec<&(NodeId, Rank)> = live.iter().filter(|(node, _)| !members.contains(node)).collect();
    candidates.sort_by_key(|(node, rank)| (std::cmp::Reverse(*rank), *node));
    let new_learners: BTreeSet<NodeId> =
        candidates.iter().map(|(node, _)| *node).take(MEMBERS_MAX.saturating_sub(members.len())).collect();
    if !new_learners.is_empty() {
        return Some(MembershipChange::AddLearners(new_learners));
    }
    let standing = |(node, rank): &(NodeId, Rank)| Standing { node: *node, rank: *rank, is_ready: is_ready(*node) };
    let staying = live.iter().filter(|(node, _)| members.contains(node) && !leaving.contains_key(node));
    let mut standings: Vec<Standing> = staying.map(standing).collect();
    let gone: BTreeSet<NodeId> = members.iter().copied().filter(|node| is_gone(*node)).collect();
    if let Some(next) = next_voters(voters, &standings, &gone, voters_max) {
        return Some(MembershipChange::ReplaceVoters(next));
    }
    for (node, departure) in leaving.iter().filter(|(node, _)| voters.contains(node)) {
        standings.retain(|other| departure.accepts(other.rank));
        if let Some(next) = next_voters(voters, &standings, &BTreeSet::from([*node]), voters_max) {
            return Some(MembershipChange::ReplaceVoters(next));
        }
    }
    let removed: BTreeSet<NodeId> =
        gone.into_iter().filter(|node| !live.is_empty() && !voters.contains(node) && !is_live(node)).collect();
    (!removed.is_empty()).then_some(MembershipChange::RemoveMembers(removed))
}

/// Applies the change, or times out after `time_limit`. The driver then decides again.
pub(crate) async fn apply_change(raft: &Raft, change: MembershipChange, time_limit: Duration) {
    let changes = match change {
        MembershipChange::ReplaceVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
        MembershipChange::AddLearners(nodes) => {
            ChangeMembers::AddNodes(nodes.into_iter().map(|node| (node, EmptyNode {})).collect::<BTreeMap<_, _>>())
        }
        MembershipChange::RemoveMembers(nodes) => ChangeMembers::RemoveNodes(nodes),
    };
    match timeout(time_limit, raft.change_membership(changes)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::info!(%error, "the membership change failed"),
        Err(_) => tracing::info!("the membership change failed: no quorum"),
    }
}
