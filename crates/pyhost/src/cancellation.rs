//! The grace period of a cancelled task. Most tasks finish within it, so their process keeps its imports and state.

use std::time::{Duration, Instant};

use starling_runtime::executor::is_cancelled;

use crate::process::Process;

/// About the time that a new process needs for its imports.
const GRACE_PERIOD: Duration = Duration::from_millis(500);

/// The time for which the current task of a slot may run on after its cancellation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GracePeriod {
    None,
    NotStarted,
    EndsAt(Instant),
}

impl GracePeriod {
    /// True if the current task is cancelled, and must not run any longer. A retired process is not worth waiting for.
    pub(crate) fn is_over(&mut self, process: &Process) -> bool {
        is_cancelled() && (process.is_retired() || self.has_elapsed(Instant::now()))
    }

    fn has_elapsed(&mut self, now: Instant) -> bool {
        match *self {
            GracePeriod::None => true,
            GracePeriod::NotStarted => {
                *self = GracePeriod::EndsAt(now + GRACE_PERIOD);
                false
            }
            GracePeriod::EndsAt(end) => now >= end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_period_starts_when_the_cancellation_is_noticed() {
        let (mut grace, now) = (GracePeriod::NotStarted, Instant::now());
        let elapsed = [now, now + GRACE_PERIOD / 2, now + GRACE_PERIOD].map(|time| grace.has_elapsed(time));
        assert_eq!(elapsed, [false, false, true]);
    }
}
