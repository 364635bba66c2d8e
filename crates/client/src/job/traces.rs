//! Tells the scheduler to which trace the next tasks belong. A message is sent only when the caller's span changes.

use starling_context::{Trace, current_span_id};
use starling_core::ids::TaskId;
use starling_core::protocol::ClientMessage;
use tracing::Id;

use super::writer::Queued;
use super::{JobClient, JobState};
use crate::locked::Locked;

/// The span of the last submission.
#[derive(Default, PartialEq)]
pub(super) enum LastSpan {
    #[default]
    None,
    Span(Id),
    /// The scheduler may have missed the last change.
    Unknown,
}

impl LastSpan {
    /// Makes the next submission name its trace, as a new link needs.
    pub(super) fn forget(&mut self) {
        if *self != LastSpan::None {
            *self = LastSpan::Unknown;
        }
    }
}

impl JobClient {
    /// Locks the state for a submission, whose tasks then belong to the caller's trace.
    pub(super) fn lock_for_submission(&self) -> Locked<'_, JobState> {
        let span = current_span_id().map_or(LastSpan::None, LastSpan::Span);
        let state = self.lock();
        if state.last_span == span || self.is_viewer || state.lost.is_some() {
            return state;
        }
        // This runs the program's subscriber.
        drop(state);
        let context = Trace::submit().map(Box::new);
        let mut state = self.lock();
        let first = TaskId::new(self.job, state.next);
        // Submissions that have failed leave changes without tasks.
        state.queue.pop_back_if(|queued| matches!(queued, Queued::Message(ClientMessage::Trace { .. })));
        state.queue.push_back(Queued::Message(ClientMessage::Trace { first, context }));
        state.last_span = span;
        state
    }
}
