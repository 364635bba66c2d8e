//! Fetching results: waits for a task to finish, then fetches its output from a worker that holds it.

use bytes::Bytes;
use smallvec::SmallVec;
use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::ids::{TaskId, WorkerId};
use starling_core::protocol::ClientMessage::Base;
use starling_core::wire::{FromClient, ResultAt};
use starling_runtime::task::ClientError;
use starling_runtime::value::{Encoded, Value};
use tokio::sync::oneshot;

use super::writer::Queued;
use super::{JobClient, JobState, TaskEntry};

/// The kind of a future's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FutureOrigin {
    /// A task of the client's own job.
    Own,
    /// A task of a detached job or data set.
    Kept,
}

impl JobState {
    fn entry_of(&mut self, origin: FutureOrigin, task: TaskId) -> Option<&mut TaskEntry> {
        match origin {
            FutureOrigin::Own => self.tasks.get_mut(&task.index),
            FutureOrigin::Kept => self.watched.get_mut(&task).map(|watched| &mut watched.entry),
        }
    }
}

impl JobClient {
    /// Waits until the task has finished, and returns the location of its output.
    pub(super) async fn wait_for_outcome(&self, origin: FutureOrigin, task: TaskId) -> Result<ResultAt, ClientError> {
        loop {
            let receiver = {
                let mut state = self.lock();
                let lost = state.check_not_lost();
                // Without an entry the task has no futures, so nobody waits for it.
                let Some(entry) = state.entry_of(origin, task) else { return Err(ClientError::Unreachable(task)) };
                if let Some(outcome) = &entry.outcome {
                    return outcome.clone().map_err(|error| *error);
                }
                lost?;
                let (waiter, receiver) = oneshot::channel();
                // Abandoned waiters are pruned whenever the list's length reaches a power of two.
                if entry.waiters.len() >= 8 && entry.waiters.len().is_power_of_two() {
                    entry.waiters.retain(|waiter| !waiter.is_closed());
                }
                entry.waiters.push(waiter);
                receiver
            };
            // An error means that the senders were dropped, which happens only when the task has finished.
            let _ = receiver.await;
        }
    }

    pub(super) async fn fetch(&self, origin: FutureOrigin, task: TaskId) -> Result<Value, ClientError> {
        /// The number of attempts after which an output counts as unreachable.
        const FETCH_ATTEMPTS_MAX: usize = 20;
        for _ in 0..FETCH_ATTEMPTS_MAX {
            let result = self.wait_for_outcome(origin, task).await?;
            if let ResultAt::Inline(bytes) = &result {
                return decode_inline(task, bytes);
            }
            let Some((attempt, holders)) = result.stored() else { continue };
            if let Some(encoded) = self.fetch_from(task, holders).await {
                return Ok(Value::Encoded(encoded));
            }
            if let Some(encoded) = self.fetch_via_registry(task, attempt, holders).await {
                return Ok(Value::Encoded(encoded));
            }
            {
                let mut state = self.lock();
                state.check_not_lost()?;
                let Some(entry) = state.entry_of(origin, task) else { continue };
                // The known location is stale. Request a new one, unless the scheduler has already sent it.
                if !matches!(&entry.outcome, Some(Ok(current)) if *current == result) {
                    continue;
                }
                entry.outcome = None;
                state
                    .queue
                    .push_back(Queued::Message(Base(FromClient::Unreachable { task, holders: holders.to_vec() })));
                if origin == FutureOrigin::Kept {
                    // The scheduler ignores the first message if the task was forgotten in the meantime, but always
                    // answers this one.
                    state.queue.push_back(Queued::Message(Base(FromClient::Watch { tasks: vec![task] })));
                }
            }
            self.queued.notify_one();
        }
        Err(ClientError::Unreachable(task))
    }

    async fn fetch_from(&self, task: TaskId, holders: &SmallVec<WorkerId, 2>) -> Option<Encoded> {
        let workers = self.workers();
        for info in holders.iter().filter_map(|holder| workers.get(holder)) {
            let mut found = None;
            let fetched = self.mesh.fetch(info.node, &[task], &mut |_, block| found = block).await;
            if let Err(error) = fetched {
                tracing::warn!(%task, node = %info.node, %error, "a result could not be fetched");
            }
            if found.is_some() {
                return found;
            }
        }
        None
    }
}

pub(super) fn decode_inline(task: TaskId, bytes: &Bytes) -> Result<Value, ClientError> {
    postcard::from_bytes::<Encoded>(bytes).map(Value::Encoded).map_err(|error| {
        let cause = FailureCause::Codec { message: format!("the result is corrupt: {error}") };
        ClientError::Failed(TaskFailure { task, name: String::new(), node: None, cause })
    })
}
