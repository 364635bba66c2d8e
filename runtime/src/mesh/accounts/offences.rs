//! Tracks one peer's misbehaviour: decides what is logged, and when the peer is banned.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

/// The duration of a ban.
pub(super) const BAN_DURATION: Duration = Duration::from_secs(60);

/// The number of violations that lead to a ban, if each comes within [`OFFENCE_WINDOW`] of the one before.
const STRIKES_MAX: u32 = 8;

/// The time after which a violation is forgiven, and after which an offence of the same kind is logged again.
const OFFENCE_WINDOW: Duration = Duration::from_secs(60);

/// A kind of peer misbehaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Offence {
    /// A complete message cannot be decoded, or breaks the limits of its protocol.
    Malformed,
    /// A frame is larger than the limit.
    Oversized,
    /// A stream stalled in the middle of a message.
    Stalled,
    /// A link or request was rejected for a reason that the operator should see.
    Refused,
    /// The node has more connections than it can need.
    TooManyConnections,
    /// The node has too many streams, or opens them too fast.
    TooManyStreams,
    /// The node has more block requests in flight than its own limit allows.
    TooManyTransfers,
    /// The node is beyond [`Budget::Gossip`](super::Budget::Gossip).
    TooMuchGossip,
    /// The node is beyond [`Budget::Requests`](super::Budget::Requests).
    TooManyRequests,
}

impl Offence {
    /// True if neither load nor a broken connection can make an honest node do this.
    pub fn is_violation(self) -> bool {
        matches!(self, Offence::Malformed | Offence::Oversized)
    }
}

impl fmt::Display for Offence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Offence::Malformed => "sent a malformed message",
            Offence::Oversized => "sent an oversized frame",
            Offence::Stalled => "stalled in the middle of a message",
            Offence::Refused => "was refused",
            Offence::TooManyConnections => "has too many connections",
            Offence::TooManyStreams => "opens too many streams",
            Offence::TooManyTransfers => "has too many transfers in flight",
            Offence::TooMuchGossip => "sends too much gossip",
            Offence::TooManyRequests => "sends too many requests",
        })
    }
}

#[derive(Default)]
pub(super) struct OffenceRecord {
    /// For each kind, the number of offences and the time at which one was last logged.
    counts: BTreeMap<Offence, (u64, Option<Instant>)>,
    strikes: u32,
    last_strike_at: Option<Instant>,
    banned_at: Option<Instant>,
}

fn is_within(window: Duration, since: Option<Instant>, now: Instant) -> bool {
    since.is_some_and(|since| now < since + window)
}

impl OffenceRecord {
    /// Counts an offence. Returns the number of its kind if it is to be logged.
    pub(super) fn count(&mut self, now: Instant, offence: Offence, may_log: impl FnOnce() -> bool) -> Option<u64> {
        let (count, logged_at) = self.counts.entry(offence).or_default();
        *count += 1;
        (!is_within(OFFENCE_WINDOW, *logged_at, now) && may_log()).then(|| {
            *logged_at = Some(now);
            *count
        })
    }

    /// Counts a violation. Returns true if it triggers a ban.
    pub(super) fn strike(&mut self, now: Instant) -> bool {
        if self.is_banned(now) {
            return false;
        }
        self.strikes = if is_within(OFFENCE_WINDOW, self.last_strike_at, now) { self.strikes + 1 } else { 1 };
        self.last_strike_at = Some(now);
        if self.strikes >= STRIKES_MAX {
            (self.strikes, self.banned_at) = (0, Some(now));
        }
        self.is_banned(now)
    }

    pub(super) fn is_banned(&self, now: Instant) -> bool {
        is_within(BAN_DURATION, self.banned_at, now)
    }

    /// True if the record still has an effect.
    pub(super) fn is_recent(&self, now: Instant) -> bool {
        let mut times = self.counts.values().map(|(_, logged_at)| *logged_at).chain([self.last_strike_at]);
        self.is_banned(now) || times.any(|at| is_within(OFFENCE_WINDOW, at, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_violations_lead_to_one_ban_that_ends() {
        let (now, mut record) = (Instant::now(), OffenceRecord::default());
        let bans: Vec<_> = (1..=100).filter(|_| record.strike(now)).collect();
        assert_eq!(bans, [STRIKES_MAX]);
        assert!(record.is_banned(now + BAN_DURATION / 2) && record.is_recent(now + BAN_DURATION / 2));
        assert!(!record.is_banned(now + BAN_DURATION) && !record.is_recent(now + BAN_DURATION));
        assert!(!record.strike(now + BAN_DURATION));
    }

    #[test]
    fn rare_violations_are_forgiven() {
        let (now, mut record) = (Instant::now(), OffenceRecord::default());
        assert!((0..100).all(|minute| !record.strike(now + minute * OFFENCE_WINDOW)));
    }

    #[test]
    fn each_kind_is_logged_once_a_minute_with_its_count() {
        let (now, mut record) = (Instant::now(), OffenceRecord::default());
        let mut count = |now, offence, may_log| record.count(now, offence, || may_log);
        assert_eq!(count(now, Offence::Stalled, false), None);
        assert_eq!(count(now, Offence::Stalled, true), Some(2));
        assert_eq!(count(now, Offence::Stalled, true), None);
        assert_eq!(count(now, Offence::Malformed, true), Some(1));
        assert_eq!(count(now + OFFENCE_WINDOW, Offence::Stalled, true), Some(4));
    }
}
