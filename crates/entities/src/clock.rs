//! The cluster's time, as one node knows it. Reminders, retries and receipts use no other clock.
//!
//! The [coordinator](crate::coordinator::timekeeper) sends its time with the answer to each ping. In between, the time
//! advances with the monotonic clock, so the node's wall clock has no effect.

use std::fmt;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use tokio::time::Instant;

/// The longest round trip after which another node's time is still exact enough.
pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);
/// The difference up to which two clocks agree.
pub(crate) const TOLERANCE_MS: u64 = 1_000;

/// What a clock has shown at one instant.
#[derive(Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) unix_ms: u64,
    pub(crate) at: Instant,
}

impl Reading {
    /// What the clock shows at a later instant, unless it has jumped.
    pub(crate) fn unix_ms_at(&self, now: Instant) -> u64 {
        self.unix_ms.saturating_add(millis(now.saturating_duration_since(self.at)))
    }
}

/// A node's copy of the cluster's time. It outlasts sessions, so a new leader can continue it.
#[derive(Default)]
pub(crate) struct ClusterClock(RwLock<Source>);

#[derive(Default)]
enum Source {
    #[default]
    Unknown,
    Coordinator(Reading),
    /// A test moves the wall clock, and must not wait for the next ping.
    WallClock,
}

impl ClusterClock {
    /// `None` if the node must use its wall clock.
    pub(crate) fn now_ms(&self) -> Option<u64> {
        match &*self.0.read() {
            Source::Coordinator(reading) => Some(reading.unix_ms_at(Instant::now())),
            Source::Unknown | Source::WallClock => None,
        }
    }

    /// Takes over the coordinator's time, unless its message was delayed and an earlier one is known.
    pub(crate) fn follow(&self, unix_ms: u64, round_trip: Duration) {
        let mut source = self.0.write();
        let is_better = match *source {
            Source::Unknown => true,
            Source::Coordinator(_) => round_trip <= ROUND_TRIP_MAX,
            Source::WallClock => false,
        };
        if is_better {
            *source = Source::Coordinator(Reading { unix_ms, at: Instant::now() });
        }
    }

    pub(crate) fn use_wall_clock(&self) {
        *self.0.write() = Source::WallClock;
    }
}

/// The difference between a node's wall clock and the cluster's time. It is displayed as `300 s behind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClockSkew {
    /// The node.
    pub node: NodeId,
    /// Negative if its clock is behind.
    pub ahead_ms: i64,
}

impl fmt::Display for ClockSkew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = (self.ahead_ms.unsigned_abs() + 500) / 1_000;
        write!(f, "{seconds} s {}", if self.ahead_ms < 0 { "behind" } else { "ahead" })
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn system_time(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}
