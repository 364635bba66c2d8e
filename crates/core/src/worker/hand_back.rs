//! Hands tasks back to the scheduler without a steal request: when the worker is draining, or has lost their inputs.

use smallvec::SmallVec;

use crate::ids::{Attempt, TaskId};
use crate::protocol::WorkerEffects;
use crate::wire::FromWorker;

use super::execute::ResultPolicy;
use super::{AssignedState, Effect, Worker};

impl Worker {
    /// Starts no further task from the next event on. Running tasks continue, and all others are handed back.
    pub fn drain(&mut self, effects: &mut WorkerEffects) {
        if !std::mem::replace(&mut self.is_draining, true) {
            self.recall_unstarted(effects);
        }
    }

    pub(super) fn hand_back_if_draining(&mut self, effects: &mut WorkerEffects) {
        if !self.is_draining {
            return;
        }
        let unstarted = self.assignments.iter().filter(|(_, assigned)| assigned.state != AssignedState::Executing);
        let mut unstarted: Vec<_> = unstarted.map(|(task, assigned)| (*task, assigned.attempt)).collect();
        unstarted.sort_unstable();
        // The scheduler may have aborted the retirement, and would assign the tasks here again.
        if !unstarted.is_empty() {
            effects.push(Effect::ToScheduler(FromWorker::Leaving));
        }
        for (task, attempt) in unstarted {
            self.drop_assignment(task, effects);
            effects.push(Effect::ToScheduler(FromWorker::InputsMissing { task, attempt, missing: Vec::new() }));
        }
    }

    /// Hands back a failed task if the store has lost some of its inputs. The scheduler recomputes them, and does not
    /// count the failure. Call this right before the task's [`Event::Executed`](super::Event).
    pub fn give_back_if_inputs_lost(
        &mut self,
        task: TaskId,
        attempt: Attempt,
        is_lost: impl Fn(TaskId) -> bool,
        effects: &mut WorkerEffects,
    ) {
        let is_reported =
            self.running.get(&task).is_some_and(|running| matches!(running.result_policy, ResultPolicy::Reported));
        let (Some(own_id), Some(assigned), true) = (self.own_id, self.assignments.get(&task), is_reported) else {
            return;
        };
        let lost = assigned.inputs.iter().filter(|input| is_lost(**input));
        let missing: Vec<_> = lost.map(|input| (input.whole(), SmallVec::from([own_id]))).collect();
        let assigned_attempt = assigned.attempt;
        if missing.is_empty() || self.remove_running(task, attempt).is_none() {
            return;
        }
        self.drop_assignment(task, effects);
        effects.push(Effect::ToScheduler(FromWorker::InputsMissing { task, attempt: assigned_attempt, missing }));
        self.report_or_free_replica(task, effects);
    }
}
