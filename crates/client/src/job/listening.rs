//! Tells listeners of the ends of tasks. For very many small tasks, that takes much less time than a wait for each.

use std::sync::Arc;

use starling_core::ids::TaskId;
use starling_core::wire::ResultAt;
use starling_runtime::task::ClientError;
use starling_runtime::value::Value;

use super::fetching::decode_inline;
use super::{JobClient, JobState};

/// Hears of the ends of tasks.
pub trait EndListener: Send + Sync {
    /// Takes the end of the task with this token. The client is locked meanwhile, so this must not call it, must not
    /// drop a future, and must not wait.
    fn hear(&self, token: u64, end: TaskEnd);
}

/// The end of a task.
pub struct TaskEnd {
    task: TaskId,
    outcome: Result<ResultAt, Box<ClientError>>,
}

impl TaskEnd {
    /// The output if it was small enough to come with the news that the task has ended.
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

/// The listener for a task that has not ended.
pub(super) struct Listening {
    task: TaskId,
    listener: Arc<dyn EndListener>,
    token: u64,
}

impl JobClient {
    /// Tells `listener` once of the end of a task of this job, unless the task is released first.
    pub(crate) fn listen(&self, task: TaskId, listener: Arc<dyn EndListener>, token: u64) {
        let mut state = self.lock();
        match state.tasks.get(&task.index).and_then(|entry| entry.outcome.clone()) {
            Some(outcome) => listener.hear(token, TaskEnd { task, outcome }),
            None => drop(state.listening.insert(task.index, Listening { task, listener, token })),
        }
    }
}

impl JobState {
    /// Tells the listener of a task that has ended, if there is one.
    pub(super) fn tell_listener(&mut self, index: u32, outcome: &Result<ResultAt, ClientError>) {
        if let Some(Listening { task, listener, token }) = self.listening.remove(&index) {
            listener.hear(token, TaskEnd { task, outcome: outcome.clone().map_err(Box::new) });
        }
    }
}
