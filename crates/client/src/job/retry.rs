//! Retrying failed tasks, and restarting a job by dropping all of its tasks.

use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::ids::TaskId;
use starling_core::protocol::ClientMessage;
use starling_core::wire::{FromClient, ToClient};
use starling_runtime::task::ClientError;
use tokio::sync::oneshot;

use super::requests::unexpected_reply;
use super::writer::Queued;
use super::{FIRST_UNSENT_INDEX, IDS_MAX, JobClient, JobState, PendingRequest};

impl JobClient {
    /// Retries those of these tasks that have failed. Does not wait: their futures become pending immediately.
    pub(crate) fn retry(&self, tasks: impl IntoIterator<Item = TaskId>) -> Result<(), ClientError> {
        let mut state = self.lock();
        state.check_not_lost()?;
        let failed: Vec<TaskId> = tasks.into_iter().filter(|task| state.may_be_retried(*task)).collect();
        for tasks in failed.chunks(IDS_MAX) {
            let token = state.next_token();
            for task in tasks {
                state.retrying.insert(task.index, token);
                if let Some(entry) = state.tasks.get_mut(&task.index) {
                    entry.outcome = None;
                }
            }
            let message = ClientMessage::from(FromClient::Retry { token, tasks: tasks.to_vec() });
            // The reply is not awaited, but registering the request ensures that it is resent after a reconnect.
            let (answer, _) = oneshot::channel();
            state.pending_requests.insert(token, PendingRequest { message: message.clone(), answer });
            state.queue.push_back(Queued::Message(message));
        }
        drop(state);
        self.queued.notify_one();
        Ok(())
    }

    /// Cancels all of this client's tasks and releases their outputs. Resolves when the scheduler has done so.
    pub(crate) async fn restart(&self) -> Result<(), ClientError> {
        self.cancel_job();
        {
            let mut state = self.lock();
            state.check_not_lost()?;
            let is_on_cluster = |index: &u32| *index < FIRST_UNSENT_INDEX && !state.forgotten.contains(index);
            let indices: Vec<u32> = state.tasks.keys().copied().filter(is_on_cluster).collect();
            for index in indices {
                let task = TaskId::new(self.job, index);
                let failure = TaskFailure { task, name: String::new(), node: None, cause: FailureCause::Cancelled };
                state.retrying.remove(&index);
                state.settle(index, Err(ClientError::Failed(failure)));
                // Settling a task that was fired and forgotten removes its entry.
                if state.tasks.contains_key(&index) {
                    state.forgotten.insert(index);
                    state.queue.push_back(Queued::Release(task));
                }
            }
            state.watched.values_mut().for_each(|watched| watched.copy_task = None);
        }
        self.queued.notify_one();
        // A round trip, so that the scheduler has processed every earlier message.
        match self.ask(|token| FromClient::WhoHas { token, tasks: Vec::new() }).await? {
            ToClient::WhoHas { .. } => Ok(()),
            _ => Err(unexpected_reply()),
        }
    }
}

impl JobState {
    /// Returns an error if the task cannot be an argument, because it was never submitted or a restart dropped it.
    pub(super) fn argument_error(&self, task: TaskId) -> Option<ClientError> {
        if self.forgotten.contains(&task.index) {
            return self.failure_of(task);
        }
        self.unsent_failure(task)
    }

    fn failure_of(&self, task: TaskId) -> Option<ClientError> {
        self.tasks.get(&task.index)?.outcome.as_ref()?.as_ref().err().map(|error| (**error).clone())
    }

    fn may_be_retried(&self, task: TaskId) -> bool {
        let is_known = task.index < FIRST_UNSENT_INDEX && !self.forgotten.contains(&task.index);
        is_known && matches!(self.failure_of(task), Some(ClientError::Failed(_)))
    }

    /// Records that the scheduler has acknowledged a retry. Later failures belong to the new attempts.
    pub(super) fn finish_retry(&mut self, token: u64) {
        if !self.retrying.is_empty() {
            self.retrying.retain(|_, retry_token| *retry_token != token);
        }
    }

    /// Removes a task whose result is no longer referenced. Returns true if a release was queued.
    pub(super) fn release_task(&mut self, task: TaskId) -> bool {
        if let Some(entry) = self.tasks.remove(&task.index) {
            self.notifications.wake(entry.waiters);
        }
        self.listeners.remove(&task.index);
        self.cancelled.remove(&task.index);
        self.retrying.remove(&task.index);
        let is_forgotten = self.forgotten.remove(&task.index);
        let needs_release = task.index < FIRST_UNSENT_INDEX && self.lost.is_none() && !is_forgotten;
        if needs_release {
            self.queue.push_back(Queued::Release(task));
        }
        needs_release
    }
}
