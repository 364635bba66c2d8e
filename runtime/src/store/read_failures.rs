//! Counts failed reads of spilled outputs, so that a faulty disk does not cause endless recomputation.

use starling_core::fixed::FixedMap;
use starling_core::ids::TaskId;

/// The maximum number of consecutive recomputations of an output.
const RECOMPUTATIONS_MAX: u8 = 3;
/// The number of outputs at which all counts are forgotten.
const OUTPUTS_MAX: usize = 1 << 20;

/// The outputs whose last read from disk has failed.
#[derive(Default)]
pub(super) struct ReadFailures(FixedMap<TaskId, ReadFailure>);

struct ReadFailure {
    /// The sequence number of the last insertion that could not be read.
    serial: u64,
    count: u8,
}

impl ReadFailures {
    /// Counts a failed read. Each insertion counts once.
    pub(super) fn add(&mut self, task: TaskId, serial: u64) {
        if self.0.len() >= OUTPUTS_MAX {
            self.0.clear();
        }
        let failure = self.0.entry(task).or_insert(ReadFailure { serial, count: 1 });
        if failure.serial != serial {
            *failure = ReadFailure { serial, count: failure.count.saturating_add(1) };
        }
    }

    /// Resets the count of an output after a successful read.
    pub(super) fn forget(&mut self, task: TaskId) {
        self.0.remove(&task);
    }

    /// True if this insertion could not be read, and the output has not reached the recomputation limit.
    pub(super) fn should_recompute(&self, task: TaskId, serial: u64) -> bool {
        self.0.get(&task).is_some_and(|failure| failure.serial == serial && failure.count <= RECOMPUTATIONS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::JobId;

    use super::*;

    #[test]
    fn recomputation_stops_after_repeated_read_failures() {
        let (mut failures, task) = (ReadFailures::default(), TaskId::new(JobId(0), 0));
        let tries = [1, 1, 2, 3, 4].map(|serial| {
            failures.add(task, serial);
            failures.should_recompute(task, serial)
        });
        assert_eq!(tries, [true, true, true, true, false]);
        failures.forget(task);
        failures.add(task, 5);
        assert!(failures.should_recompute(task, 5) && !failures.should_recompute(task, 6));
    }
}
