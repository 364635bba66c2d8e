//! Reads the scheduler's task stream: first the backlog of retained records, then new records as they arrive.

use std::any::Any;
use std::collections::BTreeMap;

use starling_core::ids::{KindId, Term};
use starling_core::task_stream::{StreamPage, TaskOutcome};
use starling_page::events::task_failure;
use starling_page::lanes::{EndedTask, Lanes};
use starling_runtime::unix_time;

use super::worker_numbers::WorkerNumbers;
use crate::api::{EventView, FunctionView};
use crate::source::{DashboardSource, SourceError};

/// The maximum number of distinct functions.
const FUNCTIONS_MAX: usize = 10_000;

/// A cursor in the task stream. It outlives the viewers, so that no task is counted twice.
#[derive(Default)]
pub(super) struct StreamCursor {
    /// A guard that makes the scheduler retain more records. `None` while there are no viewers.
    recording: Option<Box<dyn Any + Send>>,
    /// `None` before the first page.
    term: Option<Term>,
    /// The number of the next record.
    next: u64,
    /// The origin of the scheduler's clock, in microseconds since 1970.
    origin_us: u64,
    /// The function index of each task kind.
    kinds: BTreeMap<KindId, u32>,
    pub(super) lanes: Lanes,
}

/// The tasks that have ended between two polls.
#[derive(Default)]
pub(super) struct EndedTasks {
    pub(super) count: u64,
    /// The number of tasks that the scheduler has forgotten before they were read.
    pub(super) forgotten: u64,
    /// The failures among them, without tracebacks.
    pub(super) failures: Vec<EventView>,
    /// True if records of other finished tasks may be missing.
    pub(super) is_after_gap: bool,
}

impl EndedTasks {
    /// An interval in which nothing was recorded.
    pub(super) fn gap() -> EndedTasks {
        EndedTasks { is_after_gap: true, ..EndedTasks::default() }
    }
}

impl StreamCursor {
    /// Ends the recording until the next read.
    pub(super) fn pause(&mut self) {
        self.recording = None;
    }

    /// Reads the tasks that have ended since the last call, and adds them to the functions.
    pub(super) async fn read(
        &mut self,
        source: &dyn DashboardSource,
        numbers: &WorkerNumbers,
        functions: &mut BTreeMap<u32, FunctionView>,
    ) -> Result<EndedTasks, SourceError> {
        let is_resuming = self.recording.is_none();
        if is_resuming {
            self.recording = Some(source.record().await?);
        }
        let mut ended = EndedTasks { is_after_gap: self.term.is_none(), ..EndedTasks::default() };
        loop {
            let page = source.stream(self.next).await?;
            if self.term.replace(page.term).is_some_and(|term| term != page.term) {
                // A new scheduler restarts the numbering, and has a different clock. Its records are left for a poll
                // that knows its workers.
                self.next = 0;
                self.pause();
                return Ok(EndedTasks { is_after_gap: true, ..ended });
            }
            self.next = page.first + page.records.len() as u64;
            if is_resuming {
                // These tasks may be hours old, so they do not count for the current rate.
                self.origin_us = origin_us(&page);
                ended.is_after_gap |= page.forgotten > 0;
            } else {
                ended.forgotten += page.forgotten;
                ended.count += page.forgotten + page.records.len() as u64;
            }
            let is_last = self.next >= page.end || page.records.is_empty();
            self.add(page, numbers, functions, &mut ended.failures);
            if is_last {
                return Ok(ended);
            }
        }
    }

    fn add(
        &mut self,
        page: StreamPage,
        numbers: &WorkerNumbers,
        functions: &mut BTreeMap<u32, FunctionView>,
        failures: &mut Vec<EventView>,
    ) {
        // The page names all functions of its records, so earlier ones need not be remembered.
        if self.kinds.len() > FUNCTIONS_MAX {
            self.kinds.clear();
        }
        for (kind, name) in page.kinds {
            self.kinds.entry(kind).or_insert_with(|| function_index(name, functions));
        }
        for record in &page.records {
            let function = self.kinds.get(&record.kind).copied().unwrap_or_default();
            let is_failed = record.outcome != TaskOutcome::Finished;
            if let Some(totals) = functions.get_mut(&function) {
                totals.add(record);
            }
            let Some(worker) = numbers.of(record.worker) else { continue };
            let ended_us = self.origin_us.saturating_add(record.ended.0);
            self.lanes.add(EndedTask { worker, function, ended_us, run_us: record.run_us, is_failed });
        }
        for failure in page.failures {
            let record = failure.number.checked_sub(page.first).and_then(|index| page.records.get(index as usize));
            let Some(record) = record else { continue };
            let at_ms = self.origin_us.saturating_add(record.ended.0) / 1_000;
            failures.push(task_failure(at_ms, failure.message, Some(record.task)));
        }
    }
}

/// The index of the function with this name. All functions beyond the limit share one index.
fn function_index(name: String, functions: &mut BTreeMap<u32, FunctionView>) -> u32 {
    if let Some((number, _)) = functions.iter().find(|(_, function)| function.name == name) {
        return *number;
    }
    let number = functions.len().min(FUNCTIONS_MAX) as u32;
    functions.entry(number).or_insert_with(|| FunctionView { name, ..FunctionView::default() });
    number
}

/// Estimates the origin of the scheduler's clock, ignoring the page's few milliseconds in transit.
fn origin_us(page: &StreamPage) -> u64 {
    unix_time::now_us().saturating_sub(page.now.0)
}
