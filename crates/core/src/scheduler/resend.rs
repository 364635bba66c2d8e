//! Recovery of lost scattered values, by asking their client to scatter them again.
//!
//! Such a value is pending like a task, with its client in the role of the worker. Its dependents wait, and fail if the
//! client no longer has the value or disconnects.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::ids::{Attempt, ClientId, JobId, TaskId, WorkerId};
use crate::protocol::Outputs;
use crate::wire::ToClient;

use super::Scheduler;
use super::pool::{NBYTES_MAX, PoolSlot};
use super::record::{KIND_SCATTERED, StateData};

/// The clients that can resend scattered values, and the values to request from them.
#[derive(Debug, Default)]
pub(super) struct ResendState {
    pub(super) clients: BTreeSet<ClientId>,
    /// The values that were found missing in this event. Some of them may not be needed at its end.
    missing_values: Vec<TaskId>,
}

impl Scheduler {
    /// The client of a job, if it has offered to resend values.
    fn resender_of(&self, job: JobId) -> Option<ClientId> {
        let client = self.recovery.client_of(job).or_else(|| self.cluster.jobs.job(job).map(|job| job.client));
        client.filter(|client| self.resending.clients.contains(client))
    }

    /// The worker to which a client scattered a value. `None` if that worker has since been told to leave: the value
    /// would be lost with it, so the client has to resend it.
    pub(super) fn holder_of_scattered(&self, worker: WorkerId) -> Option<PoolSlot> {
        self.cluster.pool.slot(worker).filter(|slot| !self.is_leave_requested(*slot))
    }

    /// Requests a needed output that cannot be recomputed from its client, or fails it.
    pub(super) fn require_value(&mut self, task: TaskId, effects: &mut Outputs) {
        let is_scattered = self.cluster.jobs.get(task).is_some_and(|record| record.kind == KIND_SCATTERED);
        if is_scattered && self.resender_of(task.job).is_some() {
            self.cluster.jobs.set_state(task, StateData::AwaitingResend);
            self.resending.missing_values.push(task);
        } else {
            self.fail(task, Arc::new(self.cluster.data_lost(task)), effects);
        }
    }

    /// Re-evaluates the missing values of a job whose client has connected or disconnected.
    pub(super) fn recheck_missing_values(&mut self, job: JobId, effects: &mut Outputs) {
        let records = self.cluster.jobs.job(job).into_iter().flat_map(|job| job.iter());
        let missing = records.filter(|(_, record)| matches!(record.state, StateData::AwaitingResend));
        for index in missing.map(|(index, _)| index).collect::<Vec<u32>>() {
            self.require_value(TaskId::new(job, index), effects);
        }
    }

    /// Asks for the values that are still missing.
    pub(super) fn request_missing_values(&mut self, effects: &mut Outputs) {
        let mut missing_values = std::mem::take(&mut self.resending.missing_values);
        missing_values.sort_unstable();
        missing_values.dedup();
        for task in missing_values.into_iter().filter(|task| self.is_awaiting_resend(*task)) {
            if let Some(client) = self.resender_of(task.job) {
                effects.send_to_client(client, ToClient::Recomputing { task });
            }
            self.persisted_outputs.notify_watchers(task, &ToClient::Recomputing { task }, effects);
        }
    }

    fn is_awaiting_resend(&self, task: TaskId) -> bool {
        self.cluster.jobs.get(task).is_some_and(|record| matches!(record.state, StateData::AwaitingResend))
    }

    /// True if these values have been scattered before, so that they answer [`Scheduler::request_missing_values`].
    pub(super) fn are_resent(&self, client: ClientId, job: JobId, values: &[(u32, u64, Vec<WorkerId>)]) -> bool {
        let next_index = self.cluster.jobs.job(job).filter(|job| job.client == client).map_or(0, |job| job.next_index);
        self.resending.clients.contains(&client) && values.iter().all(|(index, ..)| *index < next_index)
    }

    /// Records values that were sent again.
    pub(super) fn on_resent(&mut self, job: JobId, values: Vec<(u32, u64, Vec<WorkerId>)>, effects: &mut Outputs) {
        for (index, nbytes, workers) in values {
            let task = TaskId::new(job, index);
            if self.cluster.jobs.get(task).is_some_and(|record| record.kind != KIND_SCATTERED) {
                continue;
            }
            for worker in &workers {
                if let Some(slot) = self.holder_of_scattered(*worker) {
                    self.on_reported_output(slot, task, Attempt(0), nbytes.min(NBYTES_MAX), effects);
                }
            }
            match self.is_awaiting_resend(task) {
                true if workers.is_empty() => self.fail(task, Arc::new(self.cluster.data_lost(task)), effects),
                // These workers are gone by now.
                true => self.resending.missing_values.push(task),
                false => {}
            }
        }
    }
}
