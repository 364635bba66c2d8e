//! Counters of task executions, for the worker's metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use starling_core::failure::FailureCause;
use starling_core::worker::{Event, Outcome};

/// The executions that have completed since the node's start.
#[derive(Default)]
pub(crate) struct ExecutionCounters {
    finished: AtomicU64,
    failed: AtomicU64,
    run_us: AtomicU64,
}

impl ExecutionCounters {
    /// Counts the event if it completes an execution. A cancelled execution adds only to the run time.
    pub(crate) fn count(&self, event: &Event) {
        let Event::Executed { run_us, outcome, .. } = event else { return };
        self.run_us.fetch_add(*run_us, Ordering::Relaxed);
        let counter = match outcome {
            Outcome::Stored { .. } => &self.finished,
            Outcome::Failed { cause: FailureCause::Cancelled, .. } => return,
            Outcome::Failed { .. } => &self.failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn finished(&self) -> u64 {
        self.finished.load(Ordering::Relaxed)
    }

    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    pub(crate) fn run_us(&self) -> u64 {
        self.run_us.load(Ordering::Relaxed)
    }
}
