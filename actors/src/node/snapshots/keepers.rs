//! What each voter has stored of one actor's snapshots, and what a majority has.

use std::cmp::Reverse;
use std::time::Duration;

use starling_core::ids::NodeId;
use tokio::time::Instant;

/// The pause after a keeper's first failure. Each further failure doubles it, up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// How far a snapshot has come. Each field only grows from one snapshot to the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The number of times that the state has changed.
    pub(crate) changes: u64,
    /// The number of the last outcome of a handler that the snapshot covers.
    pub(crate) answers: u64,
    /// The number of the last flush that was requested before the snapshot was taken.
    pub(crate) flush: u64,
}

/// A version that was sent to a keeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SentVersion {
    pub(super) number: u64,
    pub(super) progress: Progress,
}

/// A voter's process, while it is a member of the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Presence {
    pub(super) incarnation: u64,
    pub(super) has_data_dir: bool,
}

/// All voters, also those that are down. Each has at most one request in flight, so a slow one skips versions.
#[derive(Default)]
pub(super) struct Keepers(Vec<Keeper>);

struct Keeper {
    node: NodeId,
    presence: Option<Presence>,
    /// The latest version that the keeper has confirmed while it knew the same voters as the host.
    stored: Option<SentVersion>,
    is_busy: bool,
    /// Set after a failure: the time of the next attempt, and the pause that has led to it.
    retry: Option<(Instant, Duration)>,
}

impl Keeper {
    /// A snapshot of an unchanged state is stored as soon as it is taken.
    fn progress(&self, latest: Progress) -> Option<Progress> {
        let stored = self.stored?.progress;
        Some(if stored.changes == latest.changes { latest } else { stored })
    }

    fn can_take(&self, number: u64) -> bool {
        self.presence.is_some() && !self.is_busy && self.stored.is_none_or(|stored| stored.number != number)
    }
}

impl Keepers {
    /// Takes the current voters, and returns whether they or their processes have changed.
    pub(super) fn update(&mut self, voters: &[NodeId], presence_of: impl Fn(NodeId) -> Option<Presence>) -> bool {
        let mut has_changed = !self.are(voters);
        if has_changed {
            let is_busy = |node| self.0.iter().any(|keeper| keeper.node == node && keeper.is_busy);
            let keeper =
                |&node: &NodeId| Keeper { node, presence: None, stored: None, is_busy: is_busy(node), retry: None };
            self.0 = voters.iter().map(keeper).collect();
        }
        for keeper in &mut self.0 {
            let presence = presence_of(keeper.node);
            if presence != keeper.presence {
                (keeper.presence, keeper.retry) = (presence, None);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Returns whether these are the voters, in ascending order.
    pub(super) fn are(&self, voters: &[NodeId]) -> bool {
        self.0.iter().map(|keeper| &keeper.node).eq(voters)
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.0.iter().map(|keeper| keeper.node).collect()
    }

    /// The live keepers that have data directories.
    pub(super) fn durable(&self) -> Vec<NodeId> {
        let has_data_dir = |keeper: &&Keeper| keeper.presence.is_some_and(|presence| presence.has_data_dir);
        self.0.iter().filter(has_data_dir).map(|keeper| keeper.node).collect()
    }

    fn live(&self) -> impl Iterator<Item = &Keeper> {
        self.0.iter().filter(|keeper| keeper.presence.is_some())
    }

    /// The keepers to which this version is to be sent now. They are busy until [`end_request`](Self::end_request).
    pub(super) fn begin_requests(&mut self, number: u64, now: Instant) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        for keeper in &mut self.0 {
            if keeper.can_take(number) && keeper.retry.is_none_or(|(retry_at, _)| retry_at <= now) {
                keeper.is_busy = true;
                nodes.push(keeper.node);
            }
        }
        nodes
    }

    /// Takes the version that a keeper has stored, or `None` after a failure.
    pub(super) fn end_request(&mut self, node: NodeId, stored: Option<SentVersion>, now: Instant) {
        let Some(keeper) = self.0.iter_mut().find(|keeper| keeper.node == node) else { return };
        keeper.is_busy = false;
        if stored.is_some() {
            (keeper.stored, keeper.retry) = (stored, None);
        } else {
            let backoff = keeper.retry.map_or(BACKOFF_MIN, |(_, backoff)| (2 * backoff).min(BACKOFF_MAX));
            keeper.retry = Some((now + backoff, backoff));
        }
    }

    /// The time at which a keeper that has failed is to get this version.
    pub(super) fn next_retry(&self, number: u64) -> Option<Instant> {
        let waiting = self.0.iter().filter(|keeper| keeper.can_take(number));
        waiting.filter_map(|keeper| keeper.retry).map(|(retry_at, _)| retry_at).min()
    }

    pub(super) fn forget_failures(&mut self) {
        self.0.iter_mut().for_each(|keeper| keeper.retry = None);
    }

    pub(super) fn has_failure(&self) -> bool {
        self.live().any(|keeper| keeper.retry.is_some())
    }

    /// Returns whether a new version could be sent to nobody before a request has ended.
    pub(super) fn are_all_busy(&self) -> bool {
        self.live().next().is_some() && self.live().all(|keeper| keeper.is_busy)
    }

    /// The number of the latest version that a majority has stored, or has replaced by a later one.
    pub(super) fn majority_version(&self) -> Option<u64> {
        let mut numbers: Vec<u64> = self.0.iter().filter_map(|keeper| Some(keeper.stored?.number)).collect();
        numbers.sort_unstable_by_key(|number| Reverse(*number));
        numbers.get(self.0.len() / 2).copied()
    }

    /// The progress of that version.
    pub(super) fn majority_progress(&self, latest: Progress) -> Option<Progress> {
        let mut stored: Vec<Progress> = self.0.iter().filter_map(|keeper| keeper.progress(latest)).collect();
        stored.sort_unstable_by_key(|progress| Reverse((progress.changes, progress.answers)));
        stored.get(self.0.len() / 2).copied()
    }

    /// The number of the last flush whose snapshot every live keeper has, since any of them may have asked for it.
    pub(super) fn completed_flush(&self, latest: Progress) -> u64 {
        let flush_of = |keeper: &Keeper| keeper.progress(latest).map_or(0, |progress| progress.flush);
        self.live().map(flush_of).min().unwrap_or(latest.flush)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: Option<Presence> = Some(Presence { incarnation: 0, has_data_dir: true });

    fn nodes(letters: &str) -> Vec<NodeId> {
        letters.bytes().map(|letter| NodeId([letter; 32])).collect()
    }

    fn keepers(letters: &str) -> Keepers {
        let mut keepers = Keepers::default();
        assert!(keepers.update(&nodes(letters), |_| UP));
        keepers
    }

    fn progress(changes: u64, answers: u64) -> Progress {
        Progress { changes, answers, flush: changes }
    }

    fn confirm(keepers: &mut Keepers, letters: &str, progress: Progress) {
        for node in nodes(letters) {
            keepers.end_request(node, Some(SentVersion { number: progress.changes, progress }), Instant::now());
        }
    }

    #[test]
    fn a_snapshot_counts_once_a_majority_has_it_or_a_later_one() {
        let (mut keepers, latest) = (keepers("abc"), progress(3, 30));
        confirm(&mut keepers, "a", progress(2, 20));
        assert_eq!(keepers.majority_progress(latest), None);
        confirm(&mut keepers, "b", progress(1, 10));
        assert_eq!(keepers.majority_progress(latest), Some(progress(1, 10)));
        confirm(&mut keepers, "ab", latest);
        assert_eq!(keepers.majority_progress(latest), Some(latest));
        assert_eq!(keepers.majority_progress(progress(3, 35)), Some(progress(3, 35)), "reads need no write");
        assert_eq!(keepers.completed_flush(latest), 0, "a flush needs every live voter");
    }

    #[test]
    fn voters_that_are_down_count_against_the_majority() {
        let mut keepers = keepers("abc");
        assert!(keepers.update(&nodes("abc"), |node| UP.filter(|_| node == nodes("a")[0])));
        assert_eq!(keepers.begin_requests(1, Instant::now()), nodes("a"));
        confirm(&mut keepers, "a", progress(1, 10));
        assert_eq!(keepers.majority_progress(progress(1, 10)), None);
    }

    #[test]
    fn a_change_of_the_voters_needs_a_majority_of_the_old_and_the_new_ones() {
        let (mut keepers, latest) = (keepers("abc"), progress(1, 10));
        confirm(&mut keepers, "abc", latest);
        assert!(keepers.update(&nodes("abcd"), |_| UP));
        confirm(&mut keepers, "cd", latest);
        assert_eq!(keepers.majority_progress(latest), None);
        confirm(&mut keepers, "a", latest);
        assert_eq!(keepers.majority_progress(latest), Some(latest));
    }

    #[test]
    fn a_slow_or_failing_voter_holds_up_no_other() {
        let (mut keepers, now) = (keepers("abc"), Instant::now());
        assert_eq!(keepers.begin_requests(1, now), nodes("abc"));
        confirm(&mut keepers, "a", progress(1, 10));
        keepers.end_request(nodes("b")[0], None, now);
        assert_eq!(keepers.begin_requests(2, now), nodes("a"));
        assert_eq!(keepers.next_retry(2), Some(now + BACKOFF_MIN));
        assert_eq!(keepers.begin_requests(2, now + BACKOFF_MIN), nodes("b"));
    }
}
