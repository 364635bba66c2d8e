//! Token bucket rate limiting, and the per-peer rates.

use std::time::{Duration, Instant};

use super::Offence;

/// A bucket's capacity, as time at its rate. It lets a burst, or the backlog after a stall, pass without delay.
const BURST: Duration = Duration::from_secs(10);

/// The maximum delay for one message. It is shorter than the silence after which a peer is probed.
const COST_MAX: Duration = Duration::from_millis(500);

/// The kinds of work that are rate-limited per peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Budget {
    /// Messages of the mesh itself.
    Gossip,
    /// Queries, registrations and repeated frames on links.
    Requests,
    /// Handshakes of a node that was admitted before.
    Connections,
}

impl Budget {
    pub(super) const ALL: [Budget; 3] = [Budget::Gossip, Budget::Requests, Budget::Connections];

    pub(super) fn rate_limit(self) -> RateLimit {
        RateLimit::new(match self {
            Budget::Gossip => 1000,
            Budget::Requests => 2000,
            Budget::Connections => 4,
        })
    }

    /// The offence of a node that is beyond this budget.
    pub(super) fn offence(self) -> Offence {
        match self {
            Budget::Gossip => Offence::TooMuchGossip,
            Budget::Requests => Offence::TooManyRequests,
            Budget::Connections => Offence::TooManyConnections,
        }
    }
}

/// A token bucket that may go into debt.
pub(crate) struct RateLimit {
    token_interval: Duration,
    /// The time at which the bucket is full again; `None` before its first use.
    full_at: Option<Instant>,
}

impl RateLimit {
    pub(crate) fn new(units_per_second: u32) -> RateLimit {
        RateLimit { token_interval: Duration::from_secs(1) / units_per_second, full_at: None }
    }

    /// Consumes tokens. Returns the time to wait if they are not available yet.
    pub(crate) fn take(&mut self, now: Instant, units: usize) -> Option<Duration> {
        let cost = self.token_interval.saturating_mul(u32::try_from(units).unwrap_or(u32::MAX)).min(COST_MAX);
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + cost;
        self.full_at = Some(full_at);
        (full_at - now).checked_sub(BURST).filter(|delay| !delay.is_zero())
    }

    /// Consumes one token if it is available.
    pub(super) fn try_take(&mut self, now: Instant) -> bool {
        self.full_at.is_none_or(|at| at + self.token_interval <= now + BURST) && self.take(now, 1).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_passes_and_then_the_rate_holds() {
        let (now, mut limit) = (Instant::now(), RateLimit::new(100));
        assert!((0..1000).all(|_| limit.take(now, 1).is_none()));
        assert_eq!(limit.take(now, 2), Some(Duration::from_millis(20)));
        assert_eq!(limit.take(now, usize::MAX), Some(Duration::from_millis(520)));
    }

    #[test]
    fn a_long_pause_saves_no_more_than_one_burst() {
        let (now, mut limit) = (Instant::now(), RateLimit::new(100));
        for now in [now, now + 100 * BURST] {
            assert_eq!((0..5000).filter(|_| limit.try_take(now)).count(), 1000);
        }
    }
}
