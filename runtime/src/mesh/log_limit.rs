//! Rate-limits log lines that unauthenticated peers can trigger.

use std::time::{Duration, Instant};

const LINES_MAX: u32 = 10;
const INTERVAL: Duration = Duration::from_secs(60);

/// Allows ten lines a minute.
#[derive(Debug, Default)]
pub struct LogLimit {
    /// The start of the current interval.
    since: Option<Instant>,
    written: u32,
    omitted: u64,
}

impl LogLimit {
    /// Counts a line. If it may be written, returns the number of those that were omitted since the last one.
    pub fn allow(&mut self, now: Instant) -> Option<u64> {
        if self.since.is_none_or(|since| now.saturating_duration_since(since) >= INTERVAL) {
            (self.since, self.written) = (Some(now), 0);
        }
        if self.written == LINES_MAX {
            self.omitted += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_above_the_limit_are_counted_in_the_next_interval() {
        let (start, mut limit) = (Instant::now(), LogLimit::default());
        let written: Vec<u64> = (0..1_000).filter_map(|_| limit.allow(start)).collect();
        assert_eq!(written, [0; 10]);
        assert_eq!(limit.allow(start + INTERVAL), Some(990));
        assert_eq!(limit.allow(start + INTERVAL), Some(0));
    }
}
