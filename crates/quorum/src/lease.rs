//! The leader lease, and the matching wait of followers.
//!
//! A leader holds the lease while a quorum has acknowledged requests of its term that were sent less than one lease
//! duration ago. A node that has acknowledged one neither votes nor campaigns for somewhat longer than that. Any two
//! quorums intersect, so no other leader can be elected meanwhile. The common node may be the leader itself, whose
//! lease ends when it votes for another node. Only the successor of a leader that has resigned skips that wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::NodeId;
use tokio::time::Instant;

/// Tracks when followers acknowledged this node as a leader, and when it heard from a leader as a follower.
pub(crate) struct LeaderLease(Mutex<LeaseState>);

struct LeaseState {
    /// The highest term in which this node has voted, or acknowledged a leader.
    highest_term: u64,
    /// The term that the times in `acks` belong to.
    term: u64,
    /// For each node, the send time of the last request that it acknowledged in `term`.
    acks: BTreeMap<NodeId, Instant>,
    /// When this node last heard from a leader, or when it started.
    last_leader_contact: Instant,
    /// When a leader last reported that it has a quorum.
    quorum_reported: Option<Instant>,
    /// The number of leader requests that are being handled.
    requests_in_progress: usize,
    /// The highest term for which openraft was asked to vote or to campaign. It may not have done so yet.
    contested_term: u64,
    /// The end of the lease that this node has granted without openraft.
    promised_until: Instant,
    /// The last term in which this node has resigned as the leader.
    resigned_term: Option<u64>,
    /// The last term in which this node has campaigned as the successor of a leader that has resigned.
    successor_term: Option<u64>,
}

impl LeaderLease {
    /// The initial state. The node waits as if it had just heard from a leader, since it may have acknowledged one just
    /// before it restarted.
    pub(crate) fn new(now: Instant) -> LeaderLease {
        let state = LeaseState {
            highest_term: 0,
            term: 0,
            acks: BTreeMap::new(),
            last_leader_contact: now,
            quorum_reported: None,
            requests_in_progress: 0,
            contested_term: 0,
            promised_until: now,
            resigned_term: None,
            successor_term: None,
        };
        LeaderLease(Mutex::new(state))
    }

    /// Records that this node has voted, or acknowledged a leader, in `term`. That ends its lease in all earlier terms.
    pub(crate) fn observe_term(&self, term: u64) {
        let mut state = self.state();
        state.highest_term = state.highest_term.max(term);
    }

    /// Records that a node has acknowledged a request of `term`, which was sent at `sent`.
    pub(crate) fn record_ack(&self, term: u64, follower: NodeId, sent: Instant) {
        let mut state = self.state();
        if term > state.term {
            state.term = term;
            state.acks.clear();
        }
        if term == state.term {
            let last = state.acks.entry(follower).or_insert(sent);
            *last = sent.max(*last);
        }
    }

    /// Returns whether `node` holds the lease of `term`: a quorum of each voter set has acknowledged it within `lease`.
    pub(crate) fn is_held(
        &self,
        term: u64,
        node: NodeId,
        configs: &[BTreeSet<NodeId>],
        now: Instant,
        lease: Duration,
    ) -> bool {
        let state = self.state();
        let has_acked = |voter: &&NodeId| {
            let sent = (state.term == term).then(|| state.acks.get(voter)).flatten();
            **voter == node || sent.is_some_and(|sent| now.saturating_duration_since(*sent) < lease)
        };
        let is_quorum = |voters: &BTreeSet<NodeId>| voters.iter().filter(has_acked).count() * 2 > voters.len();
        let has_ended = state.highest_term > term || state.resigned_term >= Some(term);
        !has_ended && !configs.is_empty() && configs.iter().all(is_quorum)
    }

    /// Ends this node's lease for the rest of `term`, whatever its followers acknowledge.
    pub(crate) fn resign(&self, term: u64) {
        let mut state = self.state();
        state.resigned_term = state.resigned_term.max(Some(term));
    }

    pub(crate) fn has_resigned(&self, term: u64) -> bool {
        self.state().resigned_term >= Some(term)
    }

    /// The number of nodes in `nodes` that have acknowledged the leader of `term` within `lease`.
    pub(crate) fn count_acks(&self, term: u64, nodes: &BTreeSet<NodeId>, now: Instant, lease: Duration) -> usize {
        let state = self.state();
        let recent =
            |voter: &&NodeId| state.acks.get(voter).is_some_and(|sent| now.saturating_duration_since(*sent) < lease);
        if state.term == term { nodes.iter().filter(recent).count() } else { 0 }
    }

    /// Returns whether the node `follower` has acknowledged the leader of `term` within `lease`.
    pub(crate) fn has_acked(&self, term: u64, follower: NodeId, now: Instant, lease: Duration) -> bool {
        self.count_acks(term, &BTreeSet::from([follower]), now, lease) == 1
    }

    /// Grants the known leader of `term` another lease while openraft waits for the disk, unless an election may be
    /// queued there. Returns whether it has.
    pub(crate) fn promise(&self, term: u64, now: Instant, lease: Duration) -> bool {
        let mut state = self.state();
        let is_uncontested = state.highest_term == term && state.contested_term <= term;
        if is_uncontested {
            state.last_leader_contact = state.last_leader_contact.max(now);
            state.promised_until = state.promised_until.max(now + lease);
        }
        is_uncontested
    }

    /// Returns whether openraft may get a request for a vote in `term`. It does not know of [promises](Self::promise).
    pub(crate) fn admit_vote(&self, term: u64, now: Instant) -> bool {
        let mut state = self.state();
        let is_free = now >= state.promised_until;
        if is_free {
            state.contested_term = state.contested_term.max(term);
        }
        is_free
    }

    /// Returns whether this node has granted leases only before `term`, in which a successor campaigns. Those have ended,
    /// so its [promises](Self::promise) are void.
    pub(crate) fn admit_successor(&self, term: u64) -> bool {
        let mut state = self.state();
        let is_free = state.highest_term < term;
        if is_free {
            state.contested_term = state.contested_term.max(term);
            state.promised_until = Instant::now();
        }
        is_free
    }

    /// Marks a leader's request as in progress. This node does not campaign until the guard is dropped.
    pub(crate) fn begin_leader_request(&self) -> LeaderRequestGuard<'_> {
        self.state().requests_in_progress += 1;
        LeaderRequestGuard { lease: self, is_refused: false }
    }

    /// The time since this node last heard from a leader. Zero while a leader's request is in progress.
    pub(crate) fn leader_silence(&self, now: Instant) -> Duration {
        let state = self.state();
        if state.requests_in_progress > 0 {
            Duration::ZERO
        } else {
            now.saturating_duration_since(state.last_leader_contact)
        }
    }

    /// Records that a leader has reported that it has a quorum.
    pub(crate) fn leader_has_quorum(&self, now: Instant) {
        self.state().quorum_reported = Some(now);
    }

    /// Returns whether a leader has reported a quorum within `lease`. A leader that reaches this node may still be
    /// partitioned from the others.
    pub(crate) fn leader_had_quorum(&self, now: Instant, lease: Duration) -> bool {
        self.state().quorum_reported.is_some_and(|reported_at| now.saturating_duration_since(reported_at) <= lease)
    }

    /// Calls `campaign`, which starts an election, unless this node heard from a leader within `lease`. A leader's
    /// request that arrives meanwhile is handled after the election has started.
    pub(crate) fn campaign_if_leader_silent<T>(
        &self,
        now: Instant,
        lease: Duration,
        campaign: impl FnOnce() -> T,
    ) -> Option<T> {
        let mut state = self.state();
        let is_leader_silent =
            state.requests_in_progress == 0 && now.saturating_duration_since(state.last_leader_contact) >= lease;
        if is_leader_silent {
            state.contested_term = state.contested_term.max(state.highest_term.saturating_add(1));
        }
        is_leader_silent.then(campaign)
    }

    /// Calls `campaign` in place of the leader of `term`, which has resigned, unless this node may have acknowledged a
    /// later leader. Returns whether it has.
    pub(crate) fn campaign_as_successor(&self, term: u64, campaign: impl FnOnce()) -> bool {
        let mut state = self.state();
        let is_free = state.requests_in_progress == 0 && state.highest_term == term;
        if is_free {
            let next_term = term.saturating_add(1);
            state.contested_term = state.contested_term.max(next_term);
            state.successor_term = Some(next_term);
            campaign();
        }
        is_free
    }

    /// Returns whether this node campaigns as a successor in `term`.
    pub(crate) fn is_successor_in(&self, term: u64) -> bool {
        self.state().successor_term == Some(term)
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
            state.last_leader_contact = state.last_leader_contact.max(Instant::now());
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
        let is_held = |configs: &[BTreeSet<NodeId>], now| lease.is_held(7, node(1), configs, now, LEASE);
        assert!(is_held(&[set(&[1])], start) && !is_held(&[set(&[1, 2, 3])], start) && !is_held(&[], start));
        lease.record_ack(7, node(2), start);
        assert!(is_held(&[set(&[1, 2, 3])], later) && !is_held(&[set(&[1, 2, 3]), set(&[1, 3, 4])], later));
        assert!(!is_held(&[set(&[1, 2, 3])], start + LEASE));
        lease.record_ack(7, node(2), later);
        lease.record_ack(7, node(2), start);
        assert!(is_held(&[set(&[1, 2, 3])], start + LEASE), "a late, older acknowledgement does not shorten the lease");
    }

    #[test]
    fn answers_of_another_term_do_not_count_and_a_promise_ends_the_lease() {
        let start = Instant::now();
        let lease = LeaderLease::new(start);
        let configs = [set(&[1, 2, 3])];
        lease.record_ack(7, node(2), start);
        assert!(!lease.is_held(8, node(1), &configs, start, LEASE));
        lease.record_ack(8, node(3), start);
        lease.record_ack(7, node(2), start);
        assert!(
            lease.is_held(8, node(1), &configs, start, LEASE) && !lease.is_held(7, node(1), &configs, start, LEASE)
        );
        lease.observe_term(9);
        assert!(
            !lease.is_held(8, node(1), &configs, start, LEASE)
                && !lease.is_held(8, node(1), &[set(&[1])], start, LEASE)
        );
    }

    #[test]
    fn a_resignation_ends_the_lease_for_the_rest_of_the_term() {
        let start = Instant::now();
        let (lease, configs) = (LeaderLease::new(start), [set(&[1, 2, 3])]);
        lease.resign(7);
        lease.record_ack(7, node(2), start);
        assert!(!lease.is_held(7, node(1), &configs, start, LEASE));
        lease.record_ack(9, node(2), start);
        assert!(lease.is_held(9, node(1), &configs, start, LEASE));
    }

    #[test]
    fn a_late_successor_does_not_cut_short_the_lease_of_a_later_leader() {
        let lease = LeaderLease::new(Instant::now());
        lease.observe_term(8);
        assert!(lease.promise(8, Instant::now(), LEASE * 60));
        assert!(!lease.campaign_as_successor(7, || panic!("it has campaigned")));
        assert!(!lease.admit_successor(8) && !lease.admit_vote(8, Instant::now()));
        assert!(lease.admit_successor(9) && lease.admit_vote(9, Instant::now()));
    }

    #[test]
    fn a_promise_and_a_vote_exclude_each_other() {
        let start = Instant::now();
        let lease = LeaderLease::new(start);
        lease.observe_term(7);
        assert!(!lease.promise(6, start, LEASE) && lease.promise(7, start, LEASE));
        assert!(!lease.admit_vote(8, start + LEASE / 2) && lease.admit_vote(8, start + LEASE));
        assert!(!lease.promise(7, start + LEASE, LEASE));
    }

    #[tokio::test(start_paused = true)]
    async fn no_election_starts_during_or_just_after_a_leader_request() {
        let lease = LeaderLease::new(Instant::now());
        let campaign = || lease.campaign_if_leader_silent(Instant::now(), LEASE, || ());
        assert_eq!(campaign(), None, "the node may have acknowledged a leader before it restarted");
        advance(LEASE).await;
        let request_guard = lease.begin_leader_request();
        assert_eq!((campaign(), lease.leader_silence(Instant::now())), (None, Duration::ZERO));
        request_guard.refused();
        assert_eq!((campaign(), lease.leader_silence(Instant::now())), (Some(()), LEASE));
        lease.begin_leader_request().accepted();
        advance(LEASE / 2).await;
        assert_eq!((campaign(), lease.leader_silence(Instant::now())), (None, LEASE / 2));
        drop(lease.begin_leader_request());
        assert_eq!(
            lease.leader_silence(Instant::now()),
            Duration::ZERO,
            "a request with an unknown outcome counts as accepted"
        );
    }
}
