//! How tasks have ended. A task's state does not tell that, since every task is released and forgotten in the end.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// The number of tasks that have ended in each way, including forgotten ones. Scattered values are not tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes {
    /// The tasks that have produced their output.
    pub succeeded: u64,
    /// The tasks that have failed themselves, and are not retried.
    pub failed: u64,
    /// The tasks that a client has cancelled, or that became unneeded while a worker had them.
    pub cancelled: u64,
    /// The tasks whose input has failed, or that became unneeded before a worker got them.
    pub never_ran: u64,
    /// The tasks whose end this scheduler has not seen, or that a scheduler of protocol 15 has released.
    pub unknown: u64,
}

impl Outcomes {
    /// The outcomes as far as states tell them, for a scheduler of protocol 15. Its erred tasks include cancelled ones.
    pub fn from_states(memory: u64, erred: u64, released: u64) -> Outcomes {
        Outcomes { succeeded: memory, failed: erred, unknown: released, ..Outcomes::default() }
    }

    /// The number of tasks that have ended in any way.
    pub fn total(&self) -> u64 {
        self.succeeded + self.failed + self.cancelled + self.never_ran + self.unknown
    }
}

impl AddAssign for Outcomes {
    fn add_assign(&mut self, other: Outcomes) {
        self.succeeded += other.succeeded;
        self.failed += other.failed;
        self.cancelled += other.cancelled;
        self.never_ran += other.never_ran;
        self.unknown += other.unknown;
    }
}
