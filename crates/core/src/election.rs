//! Raft membership policy: which nodes are voters, and which voter campaigns first. These are pure functions;
//! `starling-quorum` calls them and applies their decisions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// A node's reachability. Higher is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Reach {
    /// The node cannot be dialled. It only dials others.
    #[default]
    None,
    /// The node can be dialled from its own machine.
    Loopback,
    /// The node can be dialled from its own network.
    Private,
    /// The node can be dialled from everywhere.
    Public,
}

/// A node's priority in the scheduler election. The highest rank is preferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Rank {
    /// True if the user has designated this node as the scheduler.
    pub pinned: bool,
    /// The node's reachability.
    pub reach: Reach,
    /// The node's capacity, such as its memory in megabytes. It is the tie-breaker.
    pub room: u64,
}

/// A node's standing as a candidate for the voter set: its rank, and whether its log has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The node's id.
    pub node: NodeId,
    /// The node's preference as scheduler.
    pub rank: Rank,
    /// True if the node's log has caught up, or nearly so. Only such a node becomes a voter.
    pub is_ready: bool,
}

/// The voters that should replace `current`; `None` if nothing should change.
///
/// `live` are the candidates. `gone` are the nodes that have been absent long enough to be replaced. There is 1 voter
/// until 3 nodes are ready, then 3, then 5, at most `voters_max`, and never an even number. A voter that is not gone
/// stays, so each set shares a majority of live voters with its successor. The highest-ranked candidates are added
/// first. Five voters of which at least two are gone shrink to three.
pub fn next_voters(
    current: &BTreeSet<NodeId>,
    live: &[Standing],
    gone: &BTreeSet<NodeId>,
    voters_max: usize,
) -> Option<BTreeSet<NodeId>> {
    let remaining_voters: BTreeSet<NodeId> = current.difference(gone).copied().collect();
    let is_new = |candidate: &&Standing| {
        candidate.is_ready && !current.contains(&candidate.node) && !gone.contains(&candidate.node)
    };
    let mut candidates: Vec<&Standing> = live.iter().filter(is_new).collect();
    candidates.sort_by(|a, b| (b.rank, a.node).cmp(&(a.rank, b.node)));
    candidates.dedup_by_key(|candidate| candidate.node);

    let size_max = odd_at_most(voters_max.clamp(1, VOTERS_MAX));
    let available = remaining_voters.len() + candidates.len();
    // Voters that are gone still count until other nodes replace them, as they may come back.
    let size = odd_at_most(available.min(size_max)).max(min_voters(current.len(), remaining_voters.len()));
    let mut next = remaining_voters;
    next.extend(candidates.iter().map(|candidate| candidate.node).take(size.saturating_sub(next.len())));
    let absent = current.intersection(gone).copied().take(size.saturating_sub(next.len())).collect::<Vec<_>>();
    next.extend(absent);
    (!next.is_empty() && next.len() % 2 == 1 && next != *current).then_some(next)
}

/// A node's position in the order in which voters campaign after `lost_leader` is lost; 0 is first. Voters that are not
/// live come last, as does a node that is not a voter.
pub fn position(
    node: NodeId,
    voters: &BTreeSet<NodeId>,
    live: &[(NodeId, Rank)],
    lost_leader: Option<NodeId>,
) -> usize {
    let mut order: Vec<(Rank, NodeId)> = live
        .iter()
        .filter(|(other, _)| voters.contains(other) && (Some(*other) != lost_leader || *other == node))
        .map(|(other, rank)| (*rank, *other))
        .collect();
    order.sort_by(|a, b| (b.0, a.1).cmp(&(a.0, b.1)));
    order.iter().position(|(_, other)| *other == node).unwrap_or(voters.len())
}

/// The maximum number of voters, whatever the configuration says.
const VOTERS_MAX: usize = 5;

/// The largest odd number up to `count`, and at least 1.
fn odd_at_most(count: usize) -> usize {
    if count % 2 == 1 { count } else { count.saturating_sub(1).max(1) }
}

/// The minimum number of voters that may replace `current` voters of which `remaining` are not gone.
fn min_voters(current: usize, remaining: usize) -> usize {
    if current > 3 && remaining <= 3 { 3 } else { current }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    fn set(numbers: &[u8]) -> BTreeSet<NodeId> {
        numbers.iter().copied().map(node).collect()
    }

    /// Nodes that are ready, each with its number as its size.
    fn ready(numbers: &[u8]) -> Vec<Standing> {
        let rank = |number| Rank { room: u64::from(number), ..Rank::default() };
        numbers.iter().map(|&number| Standing { node: node(number), rank: rank(number), is_ready: true }).collect()
    }

    fn next(current: &[u8], live: &[u8], gone: &[u8]) -> Option<BTreeSet<NodeId>> {
        next_voters(&set(current), &ready(live), &set(gone), 5)
    }

    #[test]
    fn rank_orders_by_pinned_then_reach_then_size() {
        let rank = |pinned, reach, room| Rank { pinned, reach, room };
        let worst_first = [
            rank(false, Reach::None, 900),
            rank(false, Reach::Loopback, 900),
            rank(false, Reach::Private, 1),
            rank(false, Reach::Private, 2),
            rank(false, Reach::Public, 0),
            rank(true, Reach::None, 0),
        ];
        assert!(worst_first.is_sorted() && worst_first.windows(2).all(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn one_voter_becomes_three_and_five_as_nodes_get_ready() {
        assert_eq!(next(&[1], &[1, 2], &[]), None);
        assert_eq!(next(&[1], &[1, 2, 3], &[]), Some(set(&[1, 2, 3])));
        assert_eq!(next(&[1], &[1, 2, 3, 4], &[]), Some(set(&[1, 3, 4])));
        assert_eq!(next(&[1, 2, 3], &[1, 2, 3, 4], &[]), None);
        assert_eq!(next(&[1, 2, 3], &[1, 2, 3, 4, 5], &[]), Some(set(&[1, 2, 3, 4, 5])));
        assert_eq!(next_voters(&set(&[1, 2, 3]), &ready(&[1, 2, 3, 4, 5]), &set(&[]), 3), None);
        assert_eq!(next_voters(&set(&[1]), &ready(&[1, 2, 3]), &set(&[]), 1), None);
        assert_eq!(next_voters(&set(&[1]), &ready(&[1, 2, 3, 4]), &set(&[]), 4), Some(set(&[1, 3, 4])));
    }

    #[test]
    fn lagging_node_does_not_become_a_voter() {
        let mut live = ready(&[1, 2, 3]);
        live[2].is_ready = false;
        assert_eq!(next_voters(&set(&[1]), &live, &set(&[]), 5), None);
    }

    #[test]
    fn a_voter_that_is_gone_is_replaced_by_the_best_and_otherwise_kept() {
        assert_eq!(next(&[1, 2, 3], &[1, 2, 8, 9], &[3]), Some(set(&[1, 2, 9])));
        assert_eq!(next(&[1, 2, 3], &[1, 2], &[3]), None);
        assert_eq!(next(&[1, 2, 3], &[1, 2], &[]), None, "the voter is absent but not yet replaceable");
    }

    #[test]
    fn five_voters_of_which_two_are_gone_become_the_other_three() {
        assert_eq!(next(&[1, 2, 3, 4, 5], &[1, 2, 3], &[4, 5]), Some(set(&[1, 2, 3])));
        assert_eq!(next(&[1, 2, 3, 4, 5], &[1, 2, 3, 4], &[5]), None);
    }

    #[test]
    fn best_live_voter_campaigns_first_and_the_old_leader_is_skipped() {
        let voters = set(&[1, 2, 3, 4]);
        let rank = |room| Rank { room, ..Rank::default() };
        let live = [(node(1), rank(1)), (node(2), rank(9)), (node(3), rank(5)), (node(7), rank(99))];
        let order = |without| [1, 2, 3, 4].map(|number| position(node(number), &voters, &live, without));
        assert_eq!(order(None), [2, 0, 1, 4]);
        assert_eq!(order(Some(node(2))), [1, 0, 0, 4], "the node itself is never excluded");
    }

    proptest! {
        #[test]
        fn a_new_set_is_odd_bounded_and_keeps_every_voter_that_is_not_gone(
            current in prop::collection::btree_set(0u8..9, 1..=5),
            live in prop::collection::vec(0u8..9, 0..12),
            gone in prop::collection::btree_set(0u8..9, 0..5),
            voters_max in 0usize..9,
        ) {
            let current: BTreeSet<NodeId> = current.into_iter().map(node).collect();
            let gone: BTreeSet<NodeId> = gone.into_iter().map(node).collect();
            let live = ready(&live);
            if let Some(next) = next_voters(&current, &live, &gone, voters_max) {
                prop_assert!(next.len() % 2 == 1);
                prop_assert!(next.len() <= voters_max.clamp(1, 5).max(current.len()));
                prop_assert!(current.difference(&gone).all(|voter| next.contains(voter)));
                prop_assert!(next.difference(&current).all(|new| live.iter().any(|standing| standing.node == *new)));
                let again = next_voters(&next, &live, &gone, voters_max);
                prop_assert!(again.is_none(), "{next:?} would become {again:?}");
            }
        }
    }
}
