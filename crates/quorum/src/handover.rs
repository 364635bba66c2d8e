//! Hands the vote of a node that leaves to a learner. The node asks the leader until it has lost its vote, and the
//! leader's driver changes the voters.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use starling_core::election::Rank;
use starling_core::ids::NodeId;
use tokio::time::{Instant, sleep};

use crate::node::{Quorum, configs};
use crate::shared::QuorumShared;
use crate::wire::{QuorumAnswer, QuorumRequest};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The leader's record of a member that leaves. A voter is replaced as soon as a learner has caught up, even later.
#[derive(Clone, Copy)]
pub(crate) struct Departure {
    /// The time of its last request.
    pub(crate) at: Instant,
    is_pinned: bool,
}

impl Departure {
    /// A pinned scheduler would not get its vote back from another node.
    pub(crate) fn accepts(&self, successor: Rank) -> bool {
        successor.pinned || !self.is_pinned
    }
}

/// The answer to a node that leaves.
#[derive(Serialize, Deserialize)]
pub(crate) enum HandoverState {
    /// The node has no vote.
    Done,
    /// A learner is catching up, or the voters are changing.
    Pending,
    NoSuccessor,
    NotLeader,
}

impl Quorum {
    /// Tells the leader that this node is about to stop, and waits until a learner has its vote. Returns false if it
    /// keeps the vote: at once if no learner can take it, and after `time_limit` if none has caught up.
    pub fn hand_over(&self, time_limit: Duration) -> BoxFuture<'static, bool> {
        let shared = self.shared();
        Box::pin(async move { shared.hand_over(time_limit).await })
    }
}

impl QuorumShared {
    async fn hand_over(&self, time_limit: Duration) -> bool {
        let (node, is_pinned) = (self.config.node, self.config.rank.pinned);
        let (started, election_timeout) = (Instant::now(), self.config.timeouts.follower_lease() * 3);
        let mut answered_at = started;
        self.is_leaving.store(true, Ordering::Relaxed);
        loop {
            let view = self.current_view(Instant::now());
            let is_voter = view.voters.contains(&node) || view.settled_voters.contains(&node);
            let state = match view.leader {
                _ if !view.hands_over_votes() => HandoverState::NoSuccessor,
                Some(leader) if leader == node => self.on_leave(node, is_pinned),
                Some(leader) => match self.rpc.exchange(leader, QuorumRequest::Leave { is_pinned }).await {
                    Ok(QuorumAnswer::Leave(state)) => state,
                    Ok(_) => HandoverState::NoSuccessor,
                    Err(_) => HandoverState::NotLeader,
                },
                None if self.has_resigned(&self.metrics()) => self.on_leave(node, is_pinned),
                None => HandoverState::NotLeader,
            };
            let may_elect = || {
                let live = self.hints.lock().live.clone();
                let count_live = |nodes: &[NodeId]| live.iter().filter(|(node, _)| nodes.contains(node)).count();
                is_voter && count_live(&view.learners) > 0 && 2 * count_live(&view.voters) > view.voters.len()
            };
            match state {
                HandoverState::Done => return true,
                HandoverState::Pending if started.elapsed() < time_limit => answered_at = Instant::now(),
                HandoverState::NotLeader if may_elect() && answered_at.elapsed() < election_timeout.min(time_limit) => {
                }
                _ => return !is_voter,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Handles the request of a member that leaves.
    pub(crate) fn on_leave(&self, node: NodeId, is_pinned: bool) -> HandoverState {
        let (metrics, now) = (self.metrics(), Instant::now());
        // A leader that gives the only vote away resigns before that change is committed.
        let awaits_own_handover = node == self.config.node && self.has_resigned(&metrics);
        if self.has_leader_lease(now).is_none() && !awaits_own_handover {
            return HandoverState::NotLeader;
        }
        let departure = Departure { at: now, is_pinned };
        let membership = metrics.membership_config.membership();
        let is_member = |node: &NodeId| membership.get_node(node).is_some();
        let is_voter = |node: &NodeId| membership.voter_ids().any(|voter| voter == *node);
        let live = self.hints.lock().live.clone();
        let retiring = self.retiring.lock().clone();
        let mut leaving = self.leaving.lock();
        if is_member(&node) {
            leaving.insert(node, departure);
            self.wake.notify_one();
        }
        let may_succeed = |(other, rank): &(NodeId, Rank)| {
            let answers = self.rpc.lease.has_acked(metrics.current_term, *other, now, self.config.timeouts.lease);
            !is_voter(other)
                && !leaving.contains_key(other)
                && !retiring.contains(other)
                && departure.accepts(*rank)
                && (answers || !is_member(other))
        };
        let is_settled = configs(&metrics).len() == 1 && self.applied.membership() == *metrics.membership_config;
        match is_voter(&node) {
            false if is_settled => HandoverState::Done,
            true if is_settled && !live.iter().any(may_succeed) => HandoverState::NoSuccessor,
            _ => HandoverState::Pending,
        }
    }
}
