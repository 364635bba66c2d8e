//! The leader lease, and the matching wait of followers.
//!
//! A leader holds the lease while a quorum has acknowledged requests of its term that were sent less than one lease
//! duration ago. A node that has acknowledged one neither votes nor campaigns for somewhat longer than that. Any two
//! quorums intersect, so no other leader can be elected meanwhile. The common node may be the leader itself, whose
//! lease ends when it votes for another node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::NodeId;
use tokio::time::Instant;

/// Tracks when followers acknowledged this node as a leader, and when it heard from a leader as a follower.
pub(crate) struct LeaderLease(Mutex<LeaseState>);

struct LeaseState {
    /// The highest term in which this node has voted, or acknowledged a leader.
    promised: u64,
    /// The term that the times in `answered` belong to.
    term: u64,
    /// For each node, the send time of the last request that it acknowledged in `term`.
    answered: BTreeMap<NodeId, Instant>,
    /// When this node last heard from a leader, or when it started.
    leader_heard: Instant,
    /// When a leader last reported that it has a quorum.
    quorum_reported: Option<Instant>,
    /// The number of leader requests that are being handled.
    requests_in_progress: usize,
}

impl LeaderLease {
    /// The initial state. The node waits as if it had just heard from a leader, since it may have acknowledged one just
    /// before it restarted.
    pub(crate) fn new(now: Instant) -> LeaderLease {
        let state = LeaseState {
            promised: 0,
            term: 0,
            answered: BTreeMap::new(),
            leader_heard: now,
            quorum_reported: None,
            requests_in_progress: 0,
        };
        LeaderLease(Mutex::new(state))
    }

    /// Records that this node has voted, or acknowledged a leader, in `term`. That ends its lease in all earlier terms.
    pub(crate) fn promise(&self, term: u64) {
        let mut state = self.state();
        state.promised = state.promised.max(term);
    }

    /// Records that a node has acknowledged a request of `term`, which was sent at `sent`.
    pub(crate) fn record_answer(&self, term: u64, by: NodeId, sent: Instant) {
        let mut state = self.state();
        if term > state.term {
            state.term = term;
            state.answered.clear();
        }
        if term == state.term {
            let last = state.answered.entry(by).or_insert(sent);
            *last = sent.max(*last);
        }
    }

    /// Returns whether `node` holds the lease of `term`: a quorum of each voter set has acknowledged it within `lease`.
    pub(crate) fn holds(
        &self,
        term: u64,
        node: NodeId,
        configs: &[BTreeSet<NodeId>],
        now: Instant,
        lease: Duration,
    ) -> bool {
        let state = self.state();
        let has_answered = |voter: &&NodeId| {
            let sent = (state.term == term).then(|| state.answered.get(voter)).flatten();
            **voter == node || sent.is_some_and(|sent| now.saturating_duration_since(*sent) < lease)
        };
        let is_quorum = |voters: &BTreeSet<NodeId>| voters.iter().filter(has_answered).count() * 2 > voters.len();
        state.promised <= term && !configs.is_empty() && configs.iter().all(is_quorum)
    }

    /// The number of nodes in `of` that have acknowledged the leader of `term` within `lease`.
    pub(crate) fn count_answered(&self, term: u64, of: &BTreeSet<NodeId>, now: Instant, lease: Duration) -> usize {
        let state = self.state();
        let recent = |voter: &&NodeId| {
            state.answered.get(voter).is_some_and(|sent| now.saturating_duration_since(*sent) < lease)
        };
        if state.term == term { of.iter().filter(recent).count() } else { 0 }
    }

    /// Returns whether the node `by` has acknowledged the leader of `term` within `lease`.
    pub(crate) fn has_answered(&self, term: u64, by: NodeId, now: Instant, lease: Duration) -> bool {
        self.count_answered(term, &BTreeSet::from([by]), now, lease) == 1
    }

    /// Marks a leader's request as in progress. This node does not campaign until the guard is dropped.
    pub(crate) fn begin_leader_request(&self) -> LeaderRequestGuard<'_> {
        self.state().requests_in_progress += 1;
        LeaderRequestGuard { lease: self, is_refused: false }
    }

    /// The time since this node last heard from a leader. Zero while a leader's request is in progress.
    pub(crate) fn leader_silence(&self, now: Instant) -> Duration {
        let state = self.state();
        if state.requests_in_progress > 0 { Duration::ZERO } else { now.saturating_duration_since(state.leader_heard) }
    }

    /// Records that a leader has reported that it has a quorum.
    pub(crate) fn leader_has_quorum(&self, now: Instant) {
        self.state().quorum_reported = Some(now);
    }

    /// Returns whether a leader has reported a quorum within `lease`. A leader that reaches this node may still be
    /// partitioned from the others.
    pub(crate) fn leader_had_quorum(&self, now: Instant, lease: Duration) -> bool {
        self.state().quorum_reported.is_some_and(|led| now.saturating_duration_since(led) <= lease)
    }

    /// Calls `campaign`, which starts an election, unless this node heard from a leader within `lease`. A leader's
    /// request that arrives meanwhile is handled after the election has started.
    pub(crate) fn campaign_if_leader_silent<T>(
        &self,
        now: Instant,
        lease: Duration,
        campaign: impl FnOnce() -> T,
    ) -> Option<T> {
        let state = self.state();
        let is_quiet = state.requests_in_progress == 0 && now.saturating_duration_since(state.leader_heard) >= lease;
        is_quiet.then(campaign)
    }

    fn state(&self) -> MutexGuard<'_, LeaseState> {
        self.0.lock()
    }
}

/// A leader's request in progress. If it is dropped without a result, it counts as accepted.
pub(crate) struct LeaderRequestGuard<'l> {
    lease: &'l LeaderLease,
    is_refused: bool,
}

impl LeaderRequestGuard<'_> {
    /// Records that the request was accepted. The leader can rely on this node for one lease duration.
    pub(crate) fn accepted(self) {
        drop(self);
    }

    /// Records that the request was refused, because its sender is a stale leader.
    pub(crate) fn refused(mut self) {
        self.is_refused = true;
    }
}

impl Drop for LeaderRequestGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.lease.state();
        state.requests_in_progress = state.requests_in_progress.saturating_sub(1);
        if !self.is_refused {
            state.leader_heard = state.leader_heard.max(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const LEASE: Duration = Duration::from_secs(1);

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    fn set(numbers: &[u8]) -> BTreeSet<NodeId> {
        numbers.iter().copied().map(node).collect()
    }

    #[test]
    fn a_lease_holds_as_long_as_a_quorum_of_every_set_of_voters_has_answered() {
        let start = Instant::now();
        let lease = LeaderLease::new(start);
        let later = start + LEASE / 2;
        let holds = |configs: &[BTreeSet<NodeId>], now| lease.holds(7, node(1), configs, now, LEASE);
        assert!(holds(&[set(&[1])], start) && !holds(&[set(&[1, 2, 3])], start) && !holds(&[], start));
        lease.record_answer(7, node(2), start);
        assert!(holds(&[set(&[1, 2, 3])], later) && !holds(&[set(&[1, 2, 3]), set(&[1, 3, 4])], later));
        assert!(!holds(&[set(&[1, 2, 3])], start + LEASE));
        lease.record_answer(7, node(2), later);
        lease.record_answer(7, node(2), start);
        assert!(holds(&[set(&[1, 2, 3])], start + LEASE), "an older answer that comes later takes nothing back");
    }

    #[test]
    fn answers_of_another_term_do_not_count_and_a_promise_ends_the_lease() {
        let start = Instant::now();
        let lease = LeaderLease::new(start);
        let configs = [set(&[1, 2, 3])];
        lease.record_answer(7, node(2), start);
        assert!(!lease.holds(8, node(1), &configs, start, LEASE));
        lease.record_answer(8, node(3), start);
        lease.record_answer(7, node(2), start);
        assert!(lease.holds(8, node(1), &configs, start, LEASE) && !lease.holds(7, node(1), &configs, start, LEASE));
        lease.promise(9);
        assert!(
            !lease.holds(8, node(1), &configs, start, LEASE) && !lease.holds(8, node(1), &[set(&[1])], start, LEASE)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn no_election_starts_during_or_just_after_a_leader_request() {
        let lease = LeaderLease::new(Instant::now());
        let campaign = || lease.campaign_if_leader_silent(Instant::now(), LEASE, || ());
        assert_eq!(campaign(), None, "it may have heard one before it started");
        advance(LEASE).await;
        let request_guard = lease.begin_leader_request();
        assert_eq!((campaign(), lease.leader_silence(Instant::now())), (None, Duration::ZERO));
        request_guard.refused();
        assert_eq!((campaign(), lease.leader_silence(Instant::now())), (Some(()), LEASE));
        lease.begin_leader_request().accepted();
        advance(LEASE / 2).await;
        assert_eq!((campaign(), lease.leader_silence(Instant::now())), (None, LEASE / 2));
        drop(lease.begin_leader_request());
        assert_eq!(lease.leader_silence(Instant::now()), Duration::ZERO, "nobody knows what came of it");
    }
}
