//! Reads the scheduler's history of failures, which also has those that occurred without a viewer.

use starling_core::ids::Term;
use starling_core::query::RecentFailure;
use starling_page::events::task_failure;
use starling_runtime::unix_time;

use crate::api::EventView;
use crate::source::{DashboardSource, SourceError};

/// A cursor in the history. It outlives the viewers, so that no failure is listed twice.
#[derive(Default)]
pub(super) struct FailureCursor {
    /// `None` before the first page.
    term: Option<Term>,
    /// The number of the next failure.
    next: u64,
}

impl FailureCursor {
    /// The failures since the last call. `None` if the scheduler keeps no history.
    pub(super) async fn read(&mut self, source: &dyn DashboardSource) -> Result<Option<Vec<EventView>>, SourceError> {
        loop {
            let Some(page) = source.failures(self.next).await? else { return Ok(None) };
            // A new scheduler restarts the numbering.
            if self.term.replace(page.term) != Some(page.term) && self.next > 0 {
                self.next = 0;
                continue;
            }
            self.next = page.end;
            let now_ms = unix_time::now_ms();
            let event = |RecentFailure { task, at, message, traceback }| {
                let at_ms = now_ms.saturating_sub(page.now.micros_since(at) / 1_000);
                EventView { traceback, ..task_failure(at_ms, message, Some(task)) }
            };
            return Ok(Some(page.failures.into_iter().map(event).collect()));
        }
    }
}
