//! Tasks that the worker returns to the scheduler unasked: it is draining, or it has lost their inputs.

use smallvec::smallvec;

use crate::ids::{Attempt, TaskId};
use crate::protocol::WorkerEffects;
use crate::wire::FromWorker;

use super::run::ResultFate;
use super::{AssignedState, Effect, Worker};

impl Worker {
    /// Begins no further task from the next event on. Running tasks go on, and all others are given back.
    pub fn drain(&mut self, effects: &mut WorkerEffects) {
        if !std::mem::replace(&mut self.is_draining, true) {
            self.take_all_back(effects);
        }
    }

    pub(super) fn give_back_if_draining(&mut self, effects: &mut WorkerEffects) {
        if !self.is_draining {
            return;
        }
        let not_begun = self.assignments.iter().filter(|(_, assigned)| assigned.state != AssignedState::Executing);
        let mut not_begun: Vec<_> = not_begun.map(|(task, assigned)| (*task, assigned.attempt)).collect();
        not_begun.sort_unstable();
        // The scheduler may have cancelled the leave, and would send the tasks here again.
        if !not_begun.is_empty() {
            effects.push(Effect::ToScheduler(FromWorker::Leaving));
        }
        for (task, attempt) in not_begun {
            self.drop_assignment(task, effects);
            effects.push(Effect::ToScheduler(FromWorker::InputsMissing { task, attempt, missing: Vec::new() }));
        }
    }

    /// Gives back a task that has failed, if the store has lost some of its inputs. The scheduler has these computed
    /// again, and does not count the failure. Call this right before the task's [`Event::Executed`](super::Event).
    pub fn give_back_if_inputs_lost(
        &mut self,
        task: TaskId,
        attempt: Attempt,
        is_lost: impl Fn(TaskId) -> bool,
        effects: &mut WorkerEffects,
    ) {
        let is_reported = self.running.get(&task).is_some_and(|running| matches!(running.fate, ResultFate::Reported));
        let (Some(own), Some(assigned), true) = (self.own_id, self.assignments.get(&task), is_reported) else { return };
        let lost = assigned.inputs.iter().filter(|input| is_lost(**input));
        let missing: Vec<_> = lost.map(|input| (input.whole(), smallvec![own])).collect();
        let assigned_attempt = assigned.attempt;
        if missing.is_empty() || self.take_off(task, attempt).is_none() {
            return;
        }
        self.drop_assignment(task, effects);
        effects.push(Effect::ToScheduler(FromWorker::InputsMissing { task, attempt: assigned_attempt, missing }));
        self.report_copy(task, effects);
    }
}
