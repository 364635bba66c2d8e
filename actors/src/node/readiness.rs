//! Decides whether a node is ready, and whether it may stop. Rolling restarts and replacements rely on both.

use starling_core::ids::NodeId;
use starling_quorum::View;
use thiserror::Error;

/// The reason why a node is not ready yet.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The node knows no leader.
    #[error("this node has no leader")]
    NoLeader,
    /// The node may lead, and does not have the cluster's state yet.
    #[error("this node is still copying the cluster's state")]
    CatchingUp,
    /// The cluster has fewer voters than it is about to have, or this node may soon replace one.
    #[error("the voters are changing")]
    VotersChanging,
    /// The leader has been unable to commit for seconds, or this node's own disk hangs.
    #[error("changes are not being stored: a disk hangs or is full, or the leader does not answer")]
    Stalled,
    /// The node is shutting down.
    #[error("this node is shutting down")]
    Leaving,
}

/// The reason why the cluster needs a node.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum UnsafeToStop {
    /// The node votes or stores entities, and knows no leader.
    #[error("this node has the cluster's state, and there is no leader")]
    NoLeader,
    /// A change of the voters is not complete.
    #[error("the voters are changing")]
    VotersChanging,
    /// The leader has been unable to commit for seconds.
    #[error("changes are not being stored: a disk hangs or is full")]
    Stalled,
    /// Too few other nodes have the cluster's state.
    #[error("only {others} other nodes of {needed} are up, have the cluster's state and could vote")]
    #[non_exhaustive]
    Needed {
        /// The number of such nodes.
        others: usize,
        /// The number that a leader needs.
        needed: usize,
    },
    /// No other node has a program for some entities of this one.
    #[error("no other host could serve all entities of the type {type_name:?} now: start one with this node's version")]
    #[non_exhaustive]
    LastHost {
        /// The name of their type.
        type_name: String,
    },
}

/// Checks a member of the quorum. The cluster is to have between `voters_min` and `voters_max` voters.
pub(super) fn check_ready(view: &View, node: NodeId, voters_min: usize, voters_max: usize) -> Result<(), NotReady> {
    let is_learner = view.learners.contains(&node);
    let in_sync = |nodes: &[NodeId]| nodes.iter().filter(|node| !view.lagging.contains(node)).count();
    let possible_voters = (view.voters.len() + in_sync(&view.learners)).max(voters_min).min(voters_max);
    let is_growing = possible_voters >= view.voters.len() + 2;
    if view.leader.is_none() {
        Err(NotReady::NoLeader)
    } else if view.lagging.contains(&node) || !(is_learner || view.voters.contains(&node)) {
        Err(NotReady::CatchingUp)
    } else if view.voters != view.settled_voters
        || is_growing
        || (is_learner && in_sync(&view.voters) < view.voters.len())
    {
        Err(NotReady::VotersChanging)
    } else {
        Ok(())
    }
}

/// Checks a member of the quorum. `is_up` tells the running nodes, and `may_succeed` those that could take its vote.
pub(super) fn check_safe_to_stop(
    view: &View,
    node: NodeId,
    is_up: impl Fn(NodeId) -> bool,
    may_succeed: impl Fn(NodeId) -> bool,
) -> Result<(), UnsafeToStop> {
    if view.is_dispensable {
        return Ok(());
    }
    if !view.voters.contains(&node) && !view.settled_voters.contains(&node) {
        // Without a leader, its copy may be the last one.
        return if view.has_table && view.leader.is_none() { Err(UnsafeToStop::NoLeader) } else { Ok(()) };
    }
    let is_in_sync = |other: &&NodeId| **other != node && !view.lagging.contains(other) && is_up(**other);
    let has_successor =
        view.hands_over_votes() && view.learners.iter().filter(is_in_sync).any(|other| may_succeed(*other));
    let (others, needed) =
        (view.voters.iter().filter(is_in_sync).count() + usize::from(has_successor), view.voters.len() / 2 + 1);
    match view.leader {
        None => Err(UnsafeToStop::NoLeader),
        Some(_) if view.voters != view.settled_voters => Err(UnsafeToStop::VotersChanging),
        Some(_) if others < needed => Err(UnsafeToStop::Needed { others, needed }),
        // If this node is the one that cannot write, the others do not need it.
        Some(_) if view.is_stalled && !view.lagging.contains(&node) => Err(UnsafeToStop::Stalled),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    fn view(voters: &[u8], learners: &[u8], lagging: &[u8]) -> View {
        let [voters, learners, lagging] =
            [voters, learners, lagging].map(|nodes| Vec::from_iter(nodes.iter().copied().map(node)));
        View { leader: Some(node(1)), settled_voters: voters.clone(), voters, learners, lagging, ..View::default() }
    }

    #[test]
    fn a_node_is_ready_once_it_has_the_state_and_any_vote_that_it_will_get() {
        let check = |view: View, voters_min| check_ready(&view, node(2), voters_min, 3).err();
        assert_eq!(check(view(&[1, 2, 3], &[], &[3]), 3), None);
        assert_eq!(check(view(&[1, 2, 3], &[], &[2]), 1), Some(NotReady::CatchingUp));
        assert_eq!(check(view(&[1], &[2], &[]), 1), None);
        assert_eq!(check(view(&[1, 3, 4], &[2, 5], &[]), 1), None);
        let joint = View { settled_voters: vec![node(1)], ..view(&[1, 2, 3], &[], &[]) };
        for (view, voters_min) in
            [(view(&[1], &[2], &[]), 3), (view(&[1], &[2, 3], &[]), 1), (view(&[1, 3, 4], &[2], &[4]), 1), (joint, 1)]
        {
            assert_eq!(check(view, voters_min), Some(NotReady::VotersChanging));
        }
    }

    #[test]
    fn a_voter_may_stop_if_a_majority_stays_in_sync() {
        let is_safe = |view: View| check_safe_to_stop(&view, node(2), |other| other != node(9), |_| true).is_ok();
        assert!(is_safe(view(&[1, 2, 3], &[], &[])) && is_safe(view(&[1], &[2], &[])));
        assert!(!is_safe(view(&[1, 2, 3], &[], &[3])) && !is_safe(view(&[1, 2, 9], &[], &[])));
        assert!(is_safe(view(&[1, 2, 3], &[4], &[3])) && !is_safe(view(&[1, 2, 3], &[4], &[3, 4])));
        assert!(!is_safe(View { is_stalled: true, ..view(&[1, 2, 3], &[], &[]) }));
        assert!(is_safe(View { is_stalled: true, ..view(&[1, 2, 3], &[], &[2]) }));
        assert!(!is_safe(View { has_table: true, leader: None, ..view(&[1], &[2], &[]) }));
        assert!(!is_safe(view(&[2], &[4], &[])) && is_safe(View { has_table: true, ..view(&[2], &[4], &[]) }));
    }
}
