//! Task completion callbacks. For very many small tasks they are much cheaper than awaiting each future.

use std::sync::Arc;

use starling_core::ids::TaskId;
use starling_core::wire::ResultAt;
use starling_runtime::task::ClientError;
use starling_runtime::value::Value;

use super::fetch::decode_inline;
use super::{JobClient, JobState};

/// A callback for task completion.
pub trait CompletionListener: Send + Sync {
    /// Called when the task with this token finishes. The client's lock is held, so this must not call the client, drop
    /// a future, or block.
    fn on_task_finished(&self, token: u64, end: TaskCompletion);
}

/// The outcome of a finished task.
pub struct TaskCompletion {
    task: TaskId,
    outcome: Result<ResultAt, Box<ClientError>>,
}

impl TaskCompletion {
    /// Returns the output if it was small enough to be inlined in the completion message.
    ///
    /// # Errors
    /// The task has failed.
    pub fn at_hand(&self) -> Result<Option<Value>, &ClientError> {
        match &self.outcome {
            Ok(ResultAt::Inline(bytes)) => Ok(decode_inline(self.task, bytes).ok()),
            Ok(_) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// The listener registered for an unfinished task.
pub(super) struct RegisteredListener {
    task: TaskId,
    listener: Arc<dyn CompletionListener>,
    token: u64,
}

impl JobClient {
    /// Notifies `listener` once when a task of this job finishes, unless the task is released first.
    pub(crate) fn listen(&self, task: TaskId, listener: Arc<dyn CompletionListener>, token: u64) {
        let mut state = self.lock();
        match state.tasks.get(&task.index).and_then(|entry| entry.outcome.clone()) {
            Some(outcome) => {
                if matches!(outcome, Ok(ResultAt::Inline(_))) {
                    state.receive(task);
                    self.queued.notify_one();
                }
                listener.on_task_finished(token, TaskCompletion { task, outcome });
            }
            None => drop(state.listeners.insert(task.index, RegisteredListener { task, listener, token })),
        }
    }
}

impl JobState {
    /// Notifies the listener of a finished task, if there is one.
    pub(super) fn notify_listener(&mut self, index: u32, outcome: &Result<ResultAt, ClientError>) {
        if let Some(RegisteredListener { task, listener, token }) = self.listeners.remove(&index) {
            if matches!(outcome, Ok(ResultAt::Inline(_))) {
                self.receive(task);
            }
            listener.on_task_finished(token, TaskCompletion { task, outcome: outcome.clone().map_err(Box::new) });
        }
    }
}
