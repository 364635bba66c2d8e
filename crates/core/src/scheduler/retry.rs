//! Failed tasks that run again at a client's request.

use crate::ids::{ClientId, TaskId};
use crate::protocol::Outputs;
use crate::wire::ToClient;

use super::Scheduler;
use super::record::StateData;

impl Scheduler {
    /// Runs a client's failed tasks again, together with the failed tasks that they need. If these fail again, the
    /// client is told again. Other tasks that failed because of the same input stay failed.
    pub(super) fn on_retry(&mut self, client: ClientId, token: u64, tasks: Vec<TaskId>, effects: &mut Outputs) {
        let mut failed = Vec::new();
        let mut stack: Vec<TaskId> = tasks.into_iter().filter(|task| self.board.is_of(client, task.job)).collect();
        while let Some(task) = stack.pop() {
            let Some(record) = self.board.jobs.get_mut(task) else { continue };
            if !matches!(record.state, StateData::Erred { .. }) {
                continue;
            }
            record.workers_lost = 0;
            stack.extend(record.inputs.iter().map(|input| TaskId::new(task.job, *input)));
            self.transition(task, StateData::Released, effects);
            failed.push(task);
        }
        // Messages about these tasks after this answer concern the new run.
        let moved = failed.len() as u64;
        effects.tell_client(client, ToClient::Done { token, moved, problem: String::new() });
        for task in failed {
            let Some(record) = self.board.jobs.get(task) else { continue };
            if record.kept_names > 0 {
                self.kept_outputs.tell_watchers(task, &ToClient::Recomputing { task }, effects);
            }
            if record.is_needed() {
                self.require(task, effects);
            } else {
                self.board.due.unneeded.push(task);
            }
        }
    }
}
