//! The part of a task's run time that is not its function's: the wait for a process, and imports.
//!
//! A process reports a task's imports on its [event socket](crate::events), before the result. The worker keeps the
//! latest times, and a client that counts a computation asks for those of its job.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_core::ids::JobId;
use starling_runtime::executor::current_task;

use crate::slot::Slot;

/// A shorter start-up is not recorded.
pub(crate) const START_UP_MIN: Duration = Duration::from_millis(50);
/// The length of both lists. The oldest entry is dropped.
const ENTRIES_MAX: usize = 256;

/// The imports of one task, from Python's `_worker/stack_history.py`.
#[derive(Debug, Deserialize)]
pub(crate) struct ImportReport {
    /// From [`NativeCalls::add_process`](crate::native_calls::NativeCalls::add_process).
    process: u64,
    task: u64,
    import_us: u64,
}

/// What a client learns about one of its tasks.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct StartUp {
    /// The task's index in its job.
    pub(crate) index: u32,
    pub(crate) start_up_us: u64,
}

/// The start-up times of a worker's latest tasks.
#[derive(Default)]
pub(crate) struct StartUpTimes {
    /// Those of the tasks whose results have yet to arrive.
    imports: Mutex<VecDeque<ImportReport>>,
    ended: Mutex<VecDeque<(JobId, StartUp)>>,
}

impl StartUpTimes {
    pub(crate) fn receive(&self, report: ImportReport) {
        push_bounded(&mut self.imports.lock(), report);
    }

    /// Follows the outcome of the current task, which has `waited` so long for this slot.
    pub(crate) fn record(&self, slot: &Slot, waited: Duration) {
        let start_up = waited.saturating_add(self.take_import_time(slot).unwrap_or_default());
        if start_up >= START_UP_MIN
            && let Some(current) = current_task()
        {
            let start_up = StartUp { index: current.task.index, start_up_us: start_up.as_micros() as u64 };
            push_bounded(&mut self.ended.lock(), (current.task.job, start_up));
        }
    }

    fn take_import_time(&self, slot: &Slot) -> Option<Duration> {
        let (mut imports, process) = (self.imports.lock(), slot.process());
        let is_of_task = |report: &ImportReport| {
            report.task == slot.task_number()
                && process.worker.native_calls.is_process(report.process, &process.task_jobs)
        };
        let position = imports.iter().position(is_of_task)?;
        imports.remove(position).map(|report| Duration::from_micros(report.import_us))
    }

    /// The latest attempt comes last.
    pub(crate) fn of_job(&self, job: JobId) -> Vec<StartUp> {
        self.ended.lock().iter().filter(|(owner, _)| *owner == job).map(|(_, start_up)| *start_up).collect()
    }
}

fn push_bounded<T>(entries: &mut VecDeque<T>, entry: T) {
    if entries.len() == ENTRIES_MAX {
        entries.pop_front();
    }
    entries.push_back(entry);
}
