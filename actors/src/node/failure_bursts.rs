//! Detects correlated worker failures, so that they count only once against a task's allowed failures.
//!
//! The scheduler sees such losses one by one, and moves a task from one lost worker to the next. A task that really
//! kills workers in turn can be just as fast, so timing alone cannot distinguish the two cases.

use std::time::{Duration, Instant};

/// The maximum gap between two losses of a burst. No worker times out this soon after receiving a task.
const BURST_GAP: Duration = Duration::from_secs(2);
/// The time without a tick that counts as a stall of the scheduler. Workers close their links after a longer one.
const STALL_MIN: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct FailureBursts {
    ticked_at: Option<Instant>,
    stall_ended_at: Option<Instant>,
    lost_at: Option<Instant>,
}

impl FailureBursts {
    pub(super) fn tick(&mut self, now: Instant) {
        if self.ticked_at.replace(now).is_some_and(|at| now - at >= STALL_MIN) {
            self.stall_ended_at = Some(now);
        }
    }

    /// Records the loss of a worker. Returns true if it has the same cause as the previous loss: a scheduler stall, or
    /// an unresponsive host or network.
    pub(super) fn continues_burst(&mut self, now: Instant, is_silent: bool) -> bool {
        self.tick(now);
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now - at < BURST_GAP);
        is_recent(self.lost_at.replace(now)) && (is_silent || is_recent(self.stall_ended_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_losses_after_a_stall_and_of_silent_nodes_count_once() {
        let cases = [(Duration::ZERO, false, false), (Duration::ZERO, true, true), (STALL_MIN, false, true)];
        for (stall, is_silent, is_burst) in cases {
            let (start, mut bursts) = (Instant::now(), FailureBursts::default());
            bursts.tick(start);
            let losses = [0, 5, 10, 2_500].map(|ms| start + stall + Duration::from_millis(ms));
            assert_eq!(losses.map(|at| bursts.continues_burst(at, is_silent)), [false, is_burst, is_burst, false]);
        }
    }
}
