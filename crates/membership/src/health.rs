//! Lifeguard's local health awareness. A node that is starved of CPU time cannot read incoming messages on time, and
//! must not suspect their senders for it.

use std::time::Duration;

/// The timer delay above which the node counts as stalled.
const LATENESS_MAX: Duration = Duration::from_millis(50);

/// The length of a stall that raises the slowness.
const LONG_STALL: Duration = Duration::from_millis(250);

/// The time without a stall or suspicion after which the slowness drops by one.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(3);

const SLOWNESS_MAX: u8 = 6;

/// The slowness of a node that misses heartbeats from most peers. It is low, since they may really be down.
const SLOWNESS_WHEN_ISOLATED: u8 = 2;

#[derive(Default)]
pub(crate) struct LocalHealth {
    /// The total duration of all stalls.
    stalled: Duration,
    /// Lifeguard's local health multiplier; 0 for a healthy node.
    slowness: u8,
    changed_at: Duration,
}

impl LocalHealth {
    /// The node's active time: real time minus stalls. All timeouts use it. It stops while the timer that was `due` is
    /// overdue.
    pub(crate) fn active_time(&mut self, real_time: Duration, due: Duration) -> Duration {
        let stall = real_time.saturating_sub(self.real_time(due) + LATENESS_MAX);
        self.stalled += stall;
        let now = real_time.saturating_sub(self.stalled);
        if stall >= LONG_STALL {
            self.raise_slowness(now);
        } else if now >= self.changed_at + RECOVERY_INTERVAL {
            (self.slowness, self.changed_at) = (self.slowness.saturating_sub(1), now);
        }
        now
    }

    /// Converts active time to real time, assuming no further stall.
    pub(crate) fn real_time(&self, active_time: Duration) -> Duration {
        active_time + self.stalled
    }

    /// Records that the node has stalled or was suspected.
    pub(crate) fn raise_slowness(&mut self, now: Duration) {
        (self.slowness, self.changed_at) = ((self.slowness + 1).min(SLOWNESS_MAX), now);
    }

    /// Records that the heartbeats of most peers are overdue.
    pub(crate) fn record_missed_heartbeats(&mut self, now: Duration) {
        if self.slowness <= SLOWNESS_WHEN_ISOLATED {
            (self.slowness, self.changed_at) = (SLOWNESS_WHEN_ISOLATED, now);
        }
    }

    pub(crate) fn slowness(&self) -> u8 {
        self.slowness
    }
}

/// Scales a timeout by the slowness, up to a factor of four.
pub(crate) fn scale_timeout(timeout: Duration, slowness: u8) -> Duration {
    timeout * u32::from(2 + slowness.min(SLOWNESS_MAX)) / 2
}
