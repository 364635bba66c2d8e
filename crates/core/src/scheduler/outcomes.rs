//! Tracks the outcome of each task across its state changes, for [`Outcomes`]. No decision depends on it.

use crate::failure::FailureCause;
use crate::ids::Attempt;
use crate::outcomes::Outcomes;

use super::record::{Job, KIND_SCATTERED, SchedulerTask, StateData};

/// How a task has ended. For a pending task, it is how the task would count if it were released before its next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    Failed,
    Cancelled,
    NeverRan,
    Unknown,
}

impl Outcomes {
    pub(super) fn count_mut(&mut self, outcome: Outcome) -> &mut u64 {
        match outcome {
            Outcome::Succeeded => &mut self.succeeded,
            Outcome::Failed => &mut self.failed,
            Outcome::Cancelled => &mut self.cancelled,
            Outcome::NeverRan => &mut self.never_ran,
            Outcome::Unknown => &mut self.unknown,
        }
    }

    /// Moves a task from one count to another. `None` stands for a task that does not count.
    pub(super) fn replace(&mut self, old: Option<Outcome>, new: Option<Outcome>) {
        if let Some(old) = old {
            *self.count_mut(old) -= 1;
        }
        if let Some(new) = new {
            *self.count_mut(new) += 1;
        }
    }
}

impl SchedulerTask {
    /// The outcome under which the task counts. `None` while it is pending, and for an input set or a scattered value.
    pub(super) fn counted_outcome(&self) -> Option<Outcome> {
        let is_counted = !self.state.is_pending() && !self.is_set && self.kind != KIND_SCATTERED;
        is_counted.then_some(self.outcome)
    }

    /// The outcome of the task with this index once it has entered the state `next`.
    pub(super) fn outcome_in(&self, next: &StateData, index: u32) -> Outcome {
        match next {
            StateData::Memory { .. } => Outcome::Succeeded,
            StateData::Erred { failure } if matches!(failure.cause, FailureCause::Cancelled) => Outcome::Cancelled,
            StateData::Erred { failure } if failure.task.index == index => Outcome::Failed,
            StateData::Erred { .. } => Outcome::NeverRan,
            // A task stays a success if only its recomputation is abandoned.
            StateData::Released
                if self.state.is_pending() && self.attempt != Attempt(0) && self.outcome != Outcome::Succeeded =>
            {
                Outcome::Cancelled
            }
            _ => self.outcome,
        }
    }
}

impl Job {
    /// Marks the ancestors of a restored output as succeeded. Each task is visited once, however often this is called.
    pub(super) fn infer_successes(&mut self, index: u32) {
        let mut stack = self.get(index).map_or_else(Vec::new, |record| record.inputs.to_vec());
        while let Some(index) = stack.pop() {
            let Some(record) = self.get_mut(index).filter(|record| record.outcome == Outcome::Unknown) else {
                continue;
            };
            let old = record.counted_outcome();
            record.outcome = Outcome::Succeeded;
            let new = record.counted_outcome();
            stack.extend_from_slice(&record.inputs);
            self.outcomes.replace(old, new);
        }
    }
}
