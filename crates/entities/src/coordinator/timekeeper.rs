//! Decides the [cluster's time](crate::clock) from the nodes' wall clocks. It does no I/O. The first row that applies:
//!
//! | situation | time |
//! |---|---|
//! | The clocks of a majority agree. | theirs; the leader's own if it is one of them |
//! | This or another node knows the cluster's time from before. | that, advanced by the monotonic clock |
//! | Some voters may still report. | none yet, so nothing is served |
//! | otherwise | the median of the voters; of two the earlier, since a late reminder does less harm |
//!
//! The majority is one of the voters. Fewer than three cannot outvote a wrong clock, so then all nodes count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_core::ids::NodeId;
use tokio::time::Instant;

use crate::clock::{ClockSkew, ROUND_TRIP_MAX, Reading, TOLERANCE_MS};
use crate::wire::{ClockReport, FromCoordinator};

/// The longest time that a new leader waits for the clocks of the voters.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(3);
/// The age at which a report no longer counts. Its node is slow or gone, and its clock may have been corrected.
const REPORT_AGE_MAX: Duration = Duration::from_secs(2);
/// The skew from which a node is named, and the largest number of named nodes.
const NAMED_SKEW_MS: u64 = 2 * TOLERANCE_MS;
const NAMED_MAX: usize = 16;

/// The clocks of one term.
pub(super) struct Timekeeper {
    leader: NodeId,
    started: Instant,
    time: Option<Reading>,
    wall_clocks: BTreeMap<NodeId, Reading>,
    skews: Vec<ClockSkew>,
    /// The number of times that the cluster's time was set back.
    pub(super) setbacks: u64,
}

impl Timekeeper {
    /// `known_ms` is the time that the leader has from its predecessor.
    pub(super) fn new(leader: NodeId, known_ms: Option<u64>, now: Instant) -> Timekeeper {
        Timekeeper {
            leader,
            started: now,
            time: known_ms.map(|unix_ms| Reading { unix_ms, at: now }),
            wall_clocks: BTreeMap::new(),
            skews: Vec::new(),
            setbacks: 0,
        }
    }

    pub(super) fn time_ms(&self, now: Instant) -> Option<u64> {
        self.time.map(|time| time.unix_ms_at(now))
    }

    /// The answer to a ping, which the node in turn answers with a report.
    pub(super) fn message(&self, ping_us: u64, now: Instant) -> FromCoordinator {
        let sent_us = (now - self.started).as_micros() as u64;
        FromCoordinator::Clock { ping_us, sent_us, now_ms: self.time_ms(now), skews: self.skews.clone() }
    }

    pub(super) fn record(&mut self, node: NodeId, report: ClockReport, now: Instant) {
        // A delayed report would look like a clock that is behind.
        let round_trip = (now - self.started).saturating_sub(Duration::from_micros(report.asked_us));
        if round_trip > ROUND_TRIP_MAX {
            return;
        }
        self.wall_clocks.insert(node, Reading { unix_ms: report.wall_ms, at: now });
        if self.time.is_none() {
            self.time = report.cluster_ms.map(|unix_ms| Reading { unix_ms, at: now });
        }
    }

    /// Decides the time. `wall_ms` is the leader's clock, and `may_report` tells the voters that are worth waiting for.
    pub(super) fn update(
        &mut self,
        wall_ms: u64,
        voters: &[NodeId],
        may_report: impl Fn(&NodeId) -> bool,
        now: Instant,
    ) {
        self.wall_clocks.retain(|_, reading| now - reading.at < REPORT_AGE_MAX);
        self.wall_clocks.insert(self.leader, Reading { unix_ms: wall_ms, at: now });
        let mut electorate: BTreeSet<NodeId> = voters.iter().copied().collect();
        if voters.len() < 3 {
            electorate.extend(self.wall_clocks.keys());
        }
        let is_awaited = |voter| !self.wall_clocks.contains_key(voter) && may_report(voter);
        let unix_ms = match agreed_time(&self.sorted_times(&electorate, now), electorate.len() / 2 + 1) {
            Some(agreed_ms) if agreed_ms.abs_diff(wall_ms) <= TOLERANCE_MS => wall_ms,
            Some(agreed_ms) => agreed_ms,
            None if self.time.is_some() => return self.find_skews(now),
            None if now - self.started < REPORTS_TIMEOUT && voters.iter().any(is_awaited) => return,
            None => median(&self.sorted_times(voters, now)).unwrap_or(wall_ms),
        };
        if self.time_ms(now).is_some_and(|before_ms| before_ms.saturating_sub(unix_ms) > TOLERANCE_MS) {
            self.setbacks += 1;
        }
        self.time = Some(Reading { unix_ms, at: now });
        self.find_skews(now);
    }

    fn sorted_times<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>, now: Instant) -> Vec<u64> {
        let readings = nodes.into_iter().filter_map(|node| self.wall_clocks.get(node));
        let mut times: Vec<u64> = readings.map(|reading| reading.unix_ms_at(now)).collect();
        times.sort_unstable();
        times
    }

    fn find_skews(&mut self, now: Instant) {
        let Some(time_ms) = self.time_ms(now) else { return };
        let named_before = std::mem::take(&mut self.skews);
        for (&node, reading) in &self.wall_clocks {
            let skew = ClockSkew { node, ahead_ms: reading.unix_ms_at(now).wrapping_sub(time_ms).cast_signed() };
            let was_named = named_before.iter().any(|named| named.node == node);
            // With one threshold, a skew near it would be logged again and again.
            let threshold_ms = if was_named { TOLERANCE_MS } else { NAMED_SKEW_MS };
            if skew.ahead_ms.unsigned_abs() <= threshold_ms || self.skews.len() == NAMED_MAX {
                continue;
            }
            if !was_named {
                tracing::warn!(%node, %skew, "a node's clock differs from the cluster's time, which reminders follow");
            }
            self.skews.push(skew);
        }
    }
}

/// The time on which this many of the sorted clocks agree.
fn agreed_time(times: &[u64], majority: usize) -> Option<u64> {
    times.windows(majority).find(|group| group[majority - 1] - group[0] <= TOLERANCE_MS).and_then(median)
}

fn median(sorted: &[u64]) -> Option<u64> {
    sorted.get(sorted.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [NodeId; 3] = [NodeId([0; 32]), NodeId([1; 32]), NodeId([2; 32])];
    const RIGHT: u64 = 1_000_000;
    const WRONG: u64 = 9_000_000;

    /// The time of a new leader with these wall clocks, of which the first is its own.
    fn decide(known_ms: Option<u64>, wall_clocks: &[u64], delay: Duration) -> Option<u64> {
        let started = Instant::now();
        let mut keeper = Timekeeper::new(VOTERS[0], known_ms, started);
        for (number, &wall_ms) in (0..).zip(wall_clocks) {
            let report = ClockReport { asked_us: 0, wall_ms, cluster_ms: None };
            keeper.record(NodeId([number; 32]), report, started + delay);
        }
        keeper.update(wall_clocks[0], &VOTERS, |_| true, started + delay);
        keeper.time_ms(started + delay)
    }

    #[test]
    fn a_majority_of_the_voters_overrules_the_leader_its_predecessor_and_other_nodes() {
        assert_eq!(decide(Some(WRONG), &[WRONG, RIGHT, RIGHT, WRONG, WRONG], Duration::ZERO), Some(RIGHT));
    }

    #[test]
    fn without_a_majority_the_time_continues_or_is_awaited() {
        assert_eq!(decide(Some(RIGHT), &[WRONG, RIGHT], Duration::ZERO), Some(RIGHT));
        assert_eq!(decide(None, &[WRONG, RIGHT], Duration::ZERO), None);
        assert_eq!(decide(None, &[WRONG, RIGHT, 0], Duration::ZERO), Some(RIGHT));
    }

    #[test]
    fn delayed_reports_do_not_count() {
        assert_eq!(decide(None, &[RIGHT, WRONG, WRONG], REPORTS_TIMEOUT), Some(RIGHT));
    }
}
