//! The grace period of a cancelled task. Most tasks finish within it, so their process keeps its imports and state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use starling_runtime::executor::is_cancelled;

use crate::process::Process;
use crate::value::PyValue;

/// About the time that a new process needs for its imports.
const GRACE_PERIOD: Duration = Duration::from_millis(500);
/// The markers in the trailer of a call, which Python's `_protocol/task_keys.py` describes.
const HAS_TIME_LIMIT: u8 = b't';
const IS_OBSERVED: u8 = b'k';

/// The time for which the current task of a slot may run on after its cancellation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GracePeriod {
    None,
    NotStarted,
    EndsAt(Instant),
}

impl GracePeriod {
    /// A task with a time limit has none. The executor reports its timeout like a cancellation, and it must stop then.
    pub(crate) fn of_task(call: &PyValue, inputs: &[Arc<PyValue>]) -> GracePeriod {
        // A large call comes as the last input.
        let pieces = inputs.last().filter(|_| call.pieces().is_empty()).map_or(call.pieces(), |call| call.pieces());
        let has_limit =
            |piece: &[u8]| matches!(piece, [.., HAS_TIME_LIMIT] | [.., HAS_TIME_LIMIT, _, _, _, _, IS_OBSERVED]);
        match pieces.first().into_iter().chain(pieces.last()).any(|piece| has_limit(piece)) {
            true => GracePeriod::None,
            false => GracePeriod::NotStarted,
        }
    }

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
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_period_starts_when_the_cancellation_is_noticed() {
        let (mut grace, now) = (GracePeriod::NotStarted, Instant::now());
        let elapsed = [now, now + GRACE_PERIOD / 2, now + GRACE_PERIOD].map(|time| grace.has_elapsed(time));
        assert_eq!(elapsed, [false, false, true]);
    }

    #[test]
    fn only_a_task_without_a_time_limit_has_one() {
        let call = |bytes| PyValue::of(Bytes::from_static(bytes));
        assert_eq!(GracePeriod::of_task(&call(b"call.key\x03\0\0\0s"), &[]), GracePeriod::NotStarted);
        assert_eq!(GracePeriod::of_task(&call(b"call.t\x09\0\0\0k"), &[]), GracePeriod::None);
        assert_eq!(GracePeriod::of_task(&PyValue::default(), &[Arc::new(call(b"call.t"))]), GracePeriod::None);
    }
}
