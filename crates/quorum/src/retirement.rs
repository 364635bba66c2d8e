//! Takes the votes from nodes that an operator retires, before they begin to leave.
//!
//! Learners get the votes. If there are too few, the voters shrink, except in a cluster with a table. Nothing else
//! shrinks them to one. The leader then promotes none of these nodes until it is down. Only that leader knows this,
//! but a retirement ends with its term too. A leader that is retired itself steps down, and the next one is asked.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use starling_core::election::Rank;
use starling_core::ids::NodeId;
use thiserror::Error;
use tokio::time::{Instant, sleep};

use crate::members::{self, MembershipChange};
use crate::node::{Quorum, configs};
use crate::shared::QuorumShared;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait for a node that could take a vote, and is still copying the cluster's state.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

/// The reason why nodes may still have their votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReleaseError {
    /// This node does not lead, or has just stepped down. Ask the next leader.
    #[error("this node is not the leader")]
    NotLeader,
    /// Nothing was changed.
    #[error("no other leader-eligible node is up and has the cluster's state")]
    NoSuccessor,
    /// Nothing was changed.
    #[error("no other node can take its vote, and a cluster with entities keeps its number of voters")]
    HasTable,
}

/// A node that stays, answers and has caught up.
#[derive(Clone, Copy, Debug)]
struct Successor {
    node: NodeId,
    rank: Rank,
    has_directory: bool,
}

impl Quorum {
    /// Takes the votes from `nodes`. When this succeeds, the cluster has a leader without them. Nodes in `volatile`
    /// have no data directory, and are the last choice.
    pub fn release_votes(
        &self,
        nodes: BTreeSet<NodeId>,
        volatile: BTreeSet<NodeId>,
    ) -> BoxFuture<'_, Result<(), ReleaseError>> {
        Box::pin(async move {
            let deadline = Instant::now() + CATCH_UP_TIMEOUT;
            while !self.try_release(&nodes, &volatile, Instant::now() < deadline).await? {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        })
    }

    /// Lets nodes become voters again after [`release_votes`](Quorum::release_votes).
    pub fn allow_votes(&self, nodes: &[NodeId]) {
        self.shared().retiring.lock().retain(|node| !nodes.contains(node));
    }

    /// Returns false if it must be called again.
    async fn try_release(
        &self,
        nodes: &BTreeSet<NodeId>,
        volatile: &BTreeSet<NodeId>,
        may_wait: bool,
    ) -> Result<bool, ReleaseError> {
        let shared = self.shared();
        let _membership_guard = shared.membership_lock.lock().await;
        let (leader, timeouts) = (shared.config.node, shared.config.timeouts);
        shared.has_leader_lease(Instant::now()).ok_or(ReleaseError::NotLeader)?;
        let Some(voters) = shared.settled_voters() else {
            return if may_wait { Ok(false) } else { Err(ReleaseError::NotLeader) };
        };
        let mut next = voters.clone();
        if !voters.is_disjoint(nodes) {
            let mut staying = shared.hints.lock().live.clone();
            staying.retain(|(node, _)| !nodes.contains(node) && !shared.retiring.lock().contains(node));
            let successors = self.successors_among(&staying, volatile).await;
            let chosen = choose_voters(&voters, nodes, &successors, leader);
            if chosen.len() < voters.len() && successors.len() < staying.len() && may_wait {
                return Ok(false);
            }
            if chosen.is_empty() {
                return Err(ReleaseError::NoSuccessor);
            }
            if chosen.len() < voters.len() && shared.store.hard_state().needs_table() {
                return Err(ReleaseError::HasTable);
            }
            next = chosen;
        }
        let live = shared.hints.lock().live.clone();
        shared.retiring.lock().extend(live.iter().map(|(node, _)| *node).filter(|node| nodes.contains(node)));
        let steps_down = !next.contains(&leader);
        if steps_down {
            // The lease must end first, since a single voter campaigns as soon as it learns that it is one.
            *shared.transfer_deadline.lock() = Some(Instant::now() + timeouts.follower_lease() * 4);
            shared.wake.notify_one();
        }
        let has_changed = next != voters;
        if has_changed {
            members::apply_change(&shared.raft, MembershipChange::ReplaceVoters(next), timeouts.lease * 4).await;
        }
        if steps_down {
            shared.transfer_leadership(shared.successors()).await;
        }
        // After a change, the next call checks its outcome.
        if steps_down { Err(ReleaseError::NotLeader) } else { Ok(!has_changed) }
    }

    /// Each node is asked now: a change to voters that have just died could never be completed.
    async fn successors_among(&self, staying: &[(NodeId, Rank)], volatile: &BTreeSet<NodeId>) -> Vec<Successor> {
        let shared = self.shared();
        let (membership, lagging) = (shared.metrics().membership_config, shared.rpc.lagging.lock().clone());
        let leaving = shared.leaving.lock().clone();
        let is_ready = |node: &NodeId| {
            membership.membership().get_node(node).is_some() && !lagging.contains(node) && !leaving.contains_key(node)
        };
        let ready: BTreeSet<NodeId> = staying.iter().map(|(node, _)| *node).filter(is_ready).collect();
        let answering = self.probe_voters(&ready).await.unwrap_or_default();
        let successors = staying.iter().filter(|(node, _)| answering.contains(node));
        successors.map(|&(node, rank)| Successor { node, rank, has_directory: !volatile.contains(&node) }).collect()
    }
}

impl QuorumShared {
    /// `None` during a change.
    fn settled_voters(&self) -> Option<BTreeSet<NodeId>> {
        let metrics = self.metrics();
        match configs(&metrics) {
            [voters] if self.applied.membership() == *metrics.membership_config => Some(voters.clone()),
            _ => None,
        }
    }

    /// True for a change that was decided before one of its new voters was retired.
    pub(crate) fn promotes_retiring_node(&self, change: &MembershipChange) -> bool {
        let MembershipChange::ReplaceVoters(next) = change else { return false };
        let voters: BTreeSet<NodeId> = self.metrics().membership_config.voter_ids().collect();
        next.difference(&voters).any(|node| self.retiring.lock().contains(node))
    }
}

/// The voters without the `retired` nodes: as many as before if possible, and otherwise the largest odd number of
/// successors. More than half of them are successors. Empty if there is none.
fn choose_voters(
    voters: &BTreeSet<NodeId>,
    retired: &BTreeSet<NodeId>,
    successors: &[Successor],
    leader: NodeId,
) -> BTreeSet<NodeId> {
    let mut successors = successors.to_vec();
    successors.sort_by_key(|&Successor { node, rank, has_directory }| {
        (Reverse((rank.pinned, has_directory, node == leader, voters.contains(&node), rank)), node)
    });
    let ranked: Vec<NodeId> = successors.iter().map(|successor| successor.node).collect();

    // A voter that is down keeps its vote, since it may come back.
    let mut handed_over: BTreeSet<NodeId> = voters.difference(retired).copied().collect();
    let vacancies = voters.len() - handed_over.len();
    handed_over.extend(ranked.iter().filter(|node| !voters.contains(node)).take(vacancies));
    let answering = ranked.iter().filter(|node| handed_over.contains(node)).count();
    if handed_over.len() == voters.len() && 2 * answering > voters.len() {
        return handed_over;
    }
    let available = ranked.len().min(voters.len());
    let odd_count = if available.is_multiple_of(2) { available.saturating_sub(1) } else { available };
    ranked.into_iter().take(odd_count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(letters: &str) -> BTreeSet<NodeId> {
        letters.bytes().map(|letter| NodeId([letter; 32])).collect()
    }

    fn successors(letters: &str) -> Vec<Successor> {
        nodes(letters).into_iter().map(|node| Successor { node, rank: Rank::default(), has_directory: true }).collect()
    }

    /// The node `c` leads.
    fn chosen(voters: &str, retired: &str, successors: &[Successor]) -> BTreeSet<NodeId> {
        choose_voters(&nodes(voters), &nodes(retired), successors, NodeId([b'c'; 32]))
    }

    #[test]
    fn a_learner_takes_the_vote() {
        assert_eq!(chosen("abc", "a", &successors("bcde")), nodes("bcd"));
        assert_eq!(chosen("abc", "a", &successors("cd")), nodes("bcd"), "b is down");
        assert_eq!(chosen("c", "c", &successors("d")), nodes("d"));
    }

    #[test]
    fn without_enough_learners_the_voters_shrink_around_the_leader() {
        assert_eq!(chosen("abc", "a", &successors("bc")), nodes("c"));
        assert_eq!(chosen("abc", "ab", &successors("cd")), nodes("c"));
        assert_eq!(chosen("abcde", "a", &successors("bcde")), nodes("bcd"));
        assert_eq!(chosen("abc", "abc", &[]), nodes(""));
    }

    #[test]
    fn the_only_voter_has_a_data_directory_if_possible() {
        let mut successors = successors("bc");
        successors[1].has_directory = false;
        assert_eq!(chosen("abc", "a", &successors), nodes("b"));
    }

    #[test]
    fn every_choice_is_odd_and_has_a_majority_that_answers() {
        let subset = |bits: u8| String::from_iter(('a'..='f').filter(|&letter| bits >> (letter as u8 - b'a') & 1 == 1));
        for voters in ["c", "abc", "abcde"] {
            for retired in 0..64 {
                for staying in (1..64).filter(|staying| staying & retired == 0) {
                    let next = chosen(voters, &subset(retired), &successors(&subset(staying)));
                    assert!(next.len() % 2 == 1 && next.is_disjoint(&nodes(&subset(retired))));
                    assert!(2 * next.intersection(&nodes(&subset(staying))).count() > next.len());
                }
            }
        }
    }
}
