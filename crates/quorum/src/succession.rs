//! Leadership transfer: a leader names its successor, which is elected without waiting for the leader's lease.
//!
//! 1. The leader of term T *resigns*: it ends its lease for the rest of the term, and so proposes nothing more.
//! 2. It waits until the successor has its whole log, and sends it `TakeOver`.
//! 3. The successor campaigns in term T + 1, with `SuccessorVote` in place of `Vote`.
//! 4. For that request, a voter disregards the leases that it has granted in terms up to T.
//!
//! The election itself is Raft's, with one vote per term and the comparison of logs. Only the wait is skipped, and the
//! lease that it protects has ended in step 1. If any step fails, the voters hold an ordinary election, because a leader
//! that has resigned sends no heartbeats.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::EntryPayload;
use starling_core::ids::NodeId;
use starling_core::protocol::V16;
use tokio::time::{Instant, sleep, timeout};

use crate::node::{Quorum, configs};
use crate::raft::{AppendRequest, LogId, Metrics, Vote, VoteRequest};
use crate::shared::QuorumShared;
use crate::wire::{QuorumAnswer, QuorumRefusal, QuorumRequest};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Quorum {
    /// Lets another voter lead, because this node is about to stop. Returns true once that voter is elected.
    ///
    /// Returns false at once if this node does not lead, if the other voters have no quorum without it, or if one of them
    /// may not speak protocol 16. If the transfer fails later, the voters elect a leader when the lease has expired.
    pub fn hand_over_leadership(&self) -> BoxFuture<'static, bool> {
        let shared = self.shared();
        Box::pin(async move {
            shared.is_leaving.store(true, Ordering::Relaxed);
            if !shared.is_elected(&shared.metrics()) {
                return false;
            }
            // A change of the voters would append entries that the successor lacks.
            let Ok(_membership_guard) = timeout(shared.config.timeouts.lease, shared.membership_lock.lock()).await
            else {
                return false;
            };
            shared.transfer_leadership(shared.successors()).await
        })
    }
}

impl QuorumShared {
    /// The voters that could take over from this leader now, the best first. Empty if no transfer is possible.
    pub(crate) fn successors(&self) -> Vec<NodeId> {
        let (metrics, now) = (self.metrics(), Instant::now());
        let [voters] = configs(&metrics) else { return Vec::new() };
        let can_transfer = self.is_elected(&metrics) && self.problem().is_none() && !self.is_write_hung();
        // A single voter campaigns without being asked.
        if !can_transfer || voters.len() == 1 || !voters.iter().all(|voter| self.speaks_protocol_16(*voter)) {
            return Vec::new();
        }
        let mut candidates = self.hints.lock().live.clone();
        candidates.retain(|(node, _)| {
            let answers = self.rpc.lease.has_acked(metrics.current_term, *node, now, self.config.timeouts.lease);
            *node != self.config.node && voters.contains(node) && answers && !self.has_hung_disk(*node)
        });
        if candidates.len() * 2 <= voters.len() {
            return Vec::new();
        }
        let leaving = self.leaving.lock().clone();
        let lagging = self.rpc.lagging.lock().clone();
        candidates.sort_by_cached_key(|(node, rank)| {
            (leaving.contains_key(node), lagging.contains(node), self.has_slow_disk(*node), Reverse(*rank), *node)
        });
        candidates.into_iter().map(|(node, _)| node).collect()
    }

    /// A node of an earlier protocol cannot take part in a quorum whose log needs protocol 16.
    fn speaks_protocol_16(&self, node: NodeId) -> bool {
        node == self.config.node
            || self.store.hard_state().log_protocol() >= Some(V16)
            || self.rpc.protocols.lock().get(&node).is_some_and(|protocol| *protocol >= V16)
    }

    /// Resigns in favour of the first of `successors` that accepts. Returns whether another node leads by then. Without
    /// successors, this node stays the leader.
    pub(crate) async fn transfer_leadership(&self, successors: Vec<NodeId>) -> bool {
        let metrics = self.metrics();
        if successors.is_empty() || !self.is_elected(&metrics) {
            return false;
        }
        self.rpc.lease.resign(metrics.current_term);
        self.wake.notify_one();
        let transfer = self.appoint_successor(metrics.vote, successors);
        let has_succeeded = timeout(self.config.timeouts.lease * 2, transfer).await.unwrap_or(false);
        if !has_succeeded {
            tracing::info!("no voter has taken over from this leader, so the voters hold an election");
        }
        has_succeeded
    }

    async fn appoint_successor(&self, vote: Vote, successors: Vec<NodeId>) -> bool {
        // Openraft handles its requests in order, so afterwards the log has all entries that were proposed in time.
        if self.raft.wait_for_earlier_calls().await.is_err() {
            return false;
        }
        let catch_up_deadline = Instant::now() + self.config.timeouts.lease / 2;
        for successor in successors {
            if !poll_until(catch_up_deadline, || self.has_whole_log(successor)).await {
                continue;
            }
            let answer = self.rpc.exchange(successor, QuorumRequest::TakeOver(vote)).await;
            if matches!(answer, Ok(QuorumAnswer::Accepted(true))) {
                tracing::info!(%successor, "handing over the leadership");
                let deadline = Instant::now() + self.config.timeouts.lease;
                return poll_until(deadline, || self.follows(&self.metrics(), Instant::now())).await;
            }
        }
        false
    }

    /// Returns whether the node has all entries of this leader, and their proposers know that they are committed.
    fn has_whole_log(&self, node: NodeId) -> bool {
        let (metrics, last) = (self.metrics(), self.store.last());
        let matching = metrics.replication.as_ref().and_then(|all| all.get(&node).copied().flatten());
        matching == last && metrics.last_applied == last
    }

    /// Returns whether openraft still regards this node as the leader, although it has resigned.
    pub(crate) fn has_resigned(&self, metrics: &Metrics) -> bool {
        self.is_elected(metrics) && self.rpc.lease.has_resigned(metrics.current_term)
    }

    /// Handles the request to succeed the leader that was elected with `vote`. Returns whether this node campaigns.
    pub(crate) async fn take_over(&self, vote: Vote) -> bool {
        let is_voter = configs(&self.metrics()).iter().all(|voters| voters.contains(&self.config.node));
        if !is_voter || self.is_leaving.load(Ordering::Relaxed) || self.store.hard_state().vote != Some(vote) {
            return false;
        }
        let campaign = || drop(self.raft.trigger_election().now_or_never());
        // The leader's last request, with its commit index, may still be in progress.
        let deadline = Instant::now() + self.config.timeouts.heartbeat;
        poll_until(deadline, || self.rpc.lease.campaign_as_successor(vote.leader_id.term, campaign)).await
    }

    /// Frees this voter from its leases, before it handles a successor's request for its vote.
    ///
    /// Openraft 0.9 refuses all candidates during a leader's lease, but adopts any greater vote from a request to append.
    /// That grants nothing: the candidate learns only the answer to its own request, for which openraft compares the logs.
    /// A leader of the candidate's term or a later one has a greater vote, so its lease stays.
    pub(crate) async fn release_leases_for(&self, request: &VoteRequest) -> Result<(), QuorumRefusal> {
        if request.last_log_id >= self.store.last() && self.rpc.lease.admit_successor(request.vote.leader_id.term) {
            // No log has this entry, so openraft adopts the vote, reports a conflict, and leaves the log alone.
            let prev_log_id = Some(LogId { index: u64::MAX, ..LogId::default() });
            let adoption = AppendRequest { vote: request.vote, prev_log_id, entries: Vec::new(), leader_commit: None };
            self.raft.append_entries(adoption).await.map_err(|_| QuorumRefusal::Stopped)?;
        }
        Ok(())
    }
}

/// Returns whether the leader makes another node the only voter by this request. That voter campaigns as soon as it has
/// the entry, so the leader must resign before it sends it.
pub(crate) fn appoints_only_voter(request: &AppendRequest) -> bool {
    let leader = request.vote.leader_id;
    let mut own_entries = request.entries.iter().filter(|entry| entry.log_id.leader_id.term == leader.term);
    own_entries.any(|entry| match &entry.payload {
        EntryPayload::Membership(membership) => match membership.get_joint_config().as_slice() {
            [voters] => voters.len() == 1 && voters.first() != leader.voted_for.as_ref(),
            _ => false,
        },
        EntryPayload::Blank | EntryPayload::Normal(_) => false,
    })
}

/// Returns false if the condition does not hold by the deadline. It is checked at least once.
async fn poll_until(deadline: Instant, mut condition: impl FnMut() -> bool) -> bool {
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
