//! Decides which calls of an overloaded entity are refused. It does no I/O and has no clock.
//!
//! Without that, each call would start just before its deadline, and be applied after its caller has given up.

use std::time::Duration;

/// The time that is reserved for the commit and the answer, if the call has waited long enough.
const ANSWER_TIME: Duration = Duration::from_millis(100);

/// The times of the last two handlers of each message, for an entity since its mailbox was last empty, or for a type
/// whose entities share permits.
#[derive(Default)]
pub(super) struct Pace(Vec<(&'static str, [Duration; 2])>);

impl Pace {
    pub(super) fn record(&mut self, message: &'static str, time: Duration) {
        match self.0.iter_mut().find(|(name, _)| *name == message) {
            Some((_, times)) => *times = [times[1], time],
            None => self.0.push((message, [Duration::ZERO, time])),
        }
    }

    pub(super) fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns whether a call that has waited in the mailbox would probably miss its deadline. The shorter of the two
    /// times counts, so that one slow run refuses nothing. A call that has hardly waited always runs, and renews the times.
    pub(super) fn is_too_late(&self, message: &str, waited: Duration, remaining: Duration) -> bool {
        let times = self.0.iter().find(|(name, _)| *name == message).map(|(_, [first, second])| *first.min(second));
        let usual = times.filter(|usual| !usual.is_zero() && waited > *usual / 8);
        usual.is_some_and(|usual| remaining < usual + (usual / 2 + ANSWER_TIME).min(waited / 4))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_refused_only_after_two_runs_that_would_miss_its_deadline() {
        let (mut pace, ms) = (Pace::default(), Duration::from_millis);
        pace.record("Reserve", ms(5_000));
        assert!(!pace.is_too_late("Reserve", ms(5_000), ms(300)));
        pace.record("Reserve", ms(250));
        assert!(pace.is_too_late("Reserve", ms(1_700), ms(300)));
        assert!(!pace.is_too_late("Reserve", ms(0), ms(100)));
        assert!(!pace.is_too_late("Reserve", ms(1_000), ms(1_000)));
        assert!(!pace.is_too_late("Count", ms(1_700), ms(1)));
    }
}
