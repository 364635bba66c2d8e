//! The times that decide who leads: the leader's lease, and the wait of its followers.
//!
//! A leader leads at a moment if a quorum has answered requests of its term that it sent less than a lease before. A
//! node that has answered neither votes nor stands for election for somewhat longer than a lease. Any two quorums have
//! a node in common, so no other leader is elected in that time. The common node may be the leader itself: its lease
//! ends when it votes for another node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::NodeId;
use tokio::time::Instant;

/// The times of the answers that this node got as a leader, and of the leader's requests that it got as a follower.
pub(crate) struct LeaderLease(Mutex<LeaseState>);

struct LeaseState {
    /// The highest term in which this node has voted, or answered a leader.
    promised: u64,
    /// The term that the times in `answered` belong to.
    term: u64,
    /// For each node, the time at which the last request was sent that it has answered in `term`.
    answered: BTreeMap<NodeId, Instant>,
    /// The time at which a leader was last heard, or at which this node started.
    leader_heard: Instant,
    /// The time at which a leader last said that it has a quorum.
    quorum_reported: Option<Instant>,
    /// The number of a leader's requests that are being answered.
    requests_in_progress: usize,
}

impl LeaderLease {
    /// The state of a node that starts now. It waits as if it had just heard a leader, since it may have heard one
    /// before it stopped.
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

    /// Records that this node has voted, or answered a leader, in `term`. That ends its own lease in all earlier terms.
    pub(crate) fn promise(&self, term: u64) {
        let mut state = self.state();
        state.promised = state.promised.max(term);
    }

    /// Records that a node has answered a request of `term`, which was sent at `sent`.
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

    /// Returns whether the node `node` holds the lease of `term`: a quorum of each set of voters has answered it within
    /// `lease`.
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

    /// The number of nodes of `of` that have answered the leader of `term` within `lease`.
    pub(crate) fn count_answered(&self, term: u64, of: &BTreeSet<NodeId>, now: Instant, lease: Duration) -> usize {
        let state = self.state();
        let recent = |voter: &&NodeId| {
            state.answered.get(voter).is_some_and(|sent| now.saturating_duration_since(*sent) < lease)
        };
        if state.term == term { of.iter().filter(recent).count() } else { 0 }
    }

    /// Returns whether the node `by` has answered the leader of `term` within `lease`.
    pub(crate) fn has_answered(&self, term: u64, by: NodeId, now: Instant, lease: Duration) -> bool {
        self.count_answered(term, &BTreeSet::from([by]), now, lease) == 1
    }

    /// Begins the answer to a leader's request. This node does not stand for election until the answer is complete.
    pub(crate) fn begin_hearing(&self) -> Hearing<'_> {
        self.state().requests_in_progress += 1;
        Hearing { lease: self, is_refused: false }
    }

    /// The time since a leader was last heard. Zero while a leader's request is being answered.
    pub(crate) fn leader_silence(&self, now: Instant) -> Duration {
        let state = self.state();
        if state.requests_in_progress > 0 { Duration::ZERO } else { now.saturating_duration_since(state.leader_heard) }
    }

    /// Records that a leader has said that it has a quorum.
    pub(crate) fn leader_has_quorum(&self, now: Instant) {
        self.state().quorum_reported = Some(now);
    }

    /// Returns whether a leader has said within `lease` that it has a quorum. A leader that is heard may be cut off
    /// from the others.
    pub(crate) fn leader_had_quorum(&self, now: Instant, lease: Duration) -> bool {
        self.state().quorum_reported.is_some_and(|led| now.saturating_duration_since(led) <= lease)
    }

    /// Calls `stand`, which starts an election, unless a leader was heard within `lease`. A leader's request that
    /// arrives meanwhile is answered after the election has started.
    pub(crate) fn stand_unless_heard<T>(&self, now: Instant, lease: Duration, stand: impl FnOnce() -> T) -> Option<T> {
        let state = self.state();
        let is_quiet = state.requests_in_progress == 0 && now.saturating_duration_since(state.leader_heard) >= lease;
        is_quiet.then(stand)
    }

    fn state(&self) -> MutexGuard<'_, LeaseState> {
        self.0.lock()
    }
}

/// A leader's request that is being answered. If it is dropped without a result, the leader counts as heard.
pub(crate) struct Hearing<'l> {
    lease: &'l LeaderLease,
    is_refused: bool,
}

impl Hearing<'_> {
    /// Records that the leader was heard. It can rely on this node for a lease.
    pub(crate) fn heard(self) {
        drop(self);
    }

    /// Records that the request was refused, because its sender leads no longer.
    pub(crate) fn refused(mut self) {
        self.is_refused = true;
    }
}

impl Drop for Hearing<'_> {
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
    async fn nobody_stands_while_a_leader_is_heard_or_has_just_been() {
        let lease = LeaderLease::new(Instant::now());
        let stand = || lease.stand_unless_heard(Instant::now(), LEASE, || ());
        assert_eq!(stand(), None, "it may have heard one before it started");
        advance(LEASE).await;
        let hearing = lease.begin_hearing();
        assert_eq!((stand(), lease.leader_silence(Instant::now())), (None, Duration::ZERO));
        hearing.refused();
        assert_eq!((stand(), lease.leader_silence(Instant::now())), (Some(()), LEASE));
        lease.begin_hearing().heard();
        advance(LEASE / 2).await;
        assert_eq!((stand(), lease.leader_silence(Instant::now())), (None, LEASE / 2));
        drop(lease.begin_hearing());
        assert_eq!(lease.leader_silence(Instant::now()), Duration::ZERO, "nobody knows what came of it");
    }
}
