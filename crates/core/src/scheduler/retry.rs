//! Manual retries: a client asks to run failed tasks again, like Dask's `Client.retry`.

use crate::ids::{ClientId, TaskId};
use crate::protocol::Outputs;
use crate::wire::ToClient;

use super::Scheduler;
use super::record::StateData;

impl Scheduler {
    /// Reruns a client's failed tasks and their failed dependencies. A new failure is reported again. Other tasks that
    /// failed because of the same input stay erred.
    pub(super) fn on_retry(&mut self, client: ClientId, token: u64, tasks: Vec<TaskId>, effects: &mut Outputs) {
        let mut failed = Vec::new();
        let mut stack: Vec<TaskId> =
            tasks.into_iter().filter(|task| self.cluster.is_owned_by(client, task.job)).collect();
        while let Some(task) = stack.pop() {
            let Some(record) = self.cluster.jobs.get_mut(task) else { continue };
            if !matches!(record.state, StateData::Erred { .. }) {
                continue;
            }
            record.workers_lost = 0;
            record.has_lost_actor = false;
            stack.extend(record.inputs.iter().map(|input| TaskId::new(task.job, *input)));
            self.transition(task, StateData::Released, effects);
            failed.push(task);
        }
        // Messages about these tasks after this answer concern the new run.
        let moved = failed.len() as u64;
        effects.send_to_client(client, ToClient::Done { token, moved, problem: String::new() });
        for task in failed {
            let Some(record) = self.cluster.jobs.get(task) else { continue };
            if record.persist_count > 0 {
                self.persisted_outputs.notify_watchers(task, &ToClient::Recomputing { task }, effects);
            }
            if record.is_needed() {
                self.require(task, effects);
            } else {
                self.cluster.pending.unneeded.push(task);
            }
        }
    }
}
