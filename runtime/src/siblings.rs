//! Tells how long a task or a request may wait before it counts as stalled, from the times of others of its kind.

use std::collections::VecDeque;
use std::time::Duration;

/// The number of recent durations that are kept.
const SAMPLES_MAX: usize = 32;
/// A stall lasts this many times the upper quartile of these.
const STALL_FACTOR: u32 = 5;
/// No shorter wait is a stall.
pub const STALL_MIN: Duration = Duration::from_millis(500);
/// The length of a stall while no sibling has finished.
const STALL_DEFAULT: Duration = Duration::from_secs(5);

/// The durations of the latest tasks or requests of one kind.
#[derive(Debug, Default)]
pub struct SiblingTimes(VecDeque<Duration>);

impl SiblingTimes {
    /// Adds the duration of one that has finished.
    pub fn record(&mut self, duration: Duration) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(duration);
    }

    /// The wait after which another one counts as stalled.
    pub fn stall_time(&self) -> Duration {
        let mut sorted: Vec<Duration> = self.0.iter().copied().collect();
        sorted.sort_unstable();
        let quartile = sorted.get(sorted.len().saturating_sub(1) * 3 / 4);
        quartile.map_or(STALL_DEFAULT, |time| time.saturating_mul(STALL_FACTOR).max(STALL_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stall_ms(durations_ms: impl IntoIterator<Item = u64>) -> u128 {
        let mut times = SiblingTimes::default();
        durations_ms.into_iter().for_each(|ms| times.record(Duration::from_millis(ms)));
        times.stall_time().as_millis()
    }

    #[test]
    fn a_stall_is_far_longer_than_most_siblings() {
        assert_eq!([stall_ms([]), stall_ms([1, 2, 3]), stall_ms([9_000, 200, 300, 100])], [5_000, 500, 1_500]);
    }

    #[test]
    fn old_siblings_are_forgotten() {
        assert_eq!(stall_ms([60_000; 100].into_iter().chain([200; SAMPLES_MAX])), 1_000);
    }
}
