//! The states of a task, as the scheduler, its explanations and its reports name them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A task's state, without its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    /// The task is known, but neither computed nor needed now.
    Released,
    /// An input of the task is not finished.
    Waiting,
    /// The task is ready, but no worker has free capacity.
    Queued,
    /// The task is ready, but no connected worker may run it.
    NoWorker,
    /// The task is assigned to a worker.
    Processing,
    /// The task's output is in the store of a worker.
    Memory,
    /// The task has failed and is not retried.
    Erred,
    /// The scheduler does not know the task, or has forgotten it.
    Forgotten,
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TaskState::Released => "released",
            TaskState::Waiting => "waiting",
            TaskState::Queued => "queued",
            TaskState::NoWorker => "no-worker",
            TaskState::Processing => "processing",
            TaskState::Memory => "memory",
            TaskState::Erred => "erred",
            TaskState::Forgotten => "forgotten",
        })
    }
}
