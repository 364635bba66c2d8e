//! Cancelled tasks that finish their current calls. They keep their slots, resources and timeouts until they return.

use crate::ids::{Attempt, JobId, KindId, TaskId};
use crate::protocol::{AllowedCall, WorkerEffects};

use super::{Effect, Worker};

impl Worker {
    /// Names the functions whose tasks can stop between two calls. All others are cancelled at once.
    pub fn let_kinds_finish(&mut self, kinds: Vec<KindId>) {
        self.finishing_kinds = kinds;
    }

    /// `Some` if an [`Effect::Cancel`] of this task must let it finish its call.
    pub fn allowed_call(&self, task: TaskId) -> Option<AllowedCall> {
        self.running.get(&task)?.allowed_call
    }

    pub(super) fn on_let_call_finish(&mut self, task: TaskId, attempt: Attempt, allowed: AllowedCall) {
        if let Some(assigned) = self.assignments.get(&task).filter(|assigned| assigned.attempt == attempt)
            && self.finishing_kinds.contains(&assigned.kind)
            && let Some(running) = self.running.get_mut(&task)
        {
            running.allowed_call = Some(allowed);
        }
    }

    pub(super) fn on_stop_calls(&mut self, job: JobId, effects: &mut WorkerEffects) {
        let mut stopped = Vec::new();
        for (task, running) in &mut self.running {
            if task.job == job && running.allowed_call.take().is_some() {
                stopped.push((*task, running.attempt));
            }
        }
        stopped.sort_unstable();
        for (task, attempt) in stopped {
            effects.push(Effect::Cancel { task, attempt });
            self.set_cancel_deadline(task);
        }
    }
}
