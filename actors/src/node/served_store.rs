//! A node's store for its peers, who fetch outputs from it and put values into it.

use std::sync::{Arc, OnceLock};

use starling_core::ids::{Attempt, TaskId};
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::BlockStore;
use starling_runtime::store::Store;
use starling_runtime::value::{Encoded, Value};

use super::worker_actor::WorkerInput;

/// The store of a node that may have a worker. It takes values only if there is one, since only a worker's machine
/// knows when to drop them.
pub(crate) struct ServedStore {
    store: Arc<Store>,
    /// Set when the worker's actor starts.
    worker: OnceLock<Inbox<WorkerInput>>,
}

impl ServedStore {
    pub(crate) fn new(store: Arc<Store>) -> Arc<ServedStore> {
        Arc::new(ServedStore { store, worker: OnceLock::new() })
    }

    pub(crate) fn tell(&self, worker: Inbox<WorkerInput>) {
        // This is called once, since a node has one worker for its whole life.
        let _ = self.worker.set(worker);
    }
}

impl BlockStore for ServedStore {
    fn get(&self, task: TaskId) -> Option<Encoded> {
        // The mesh calls this on a thread that may wait for the disk.
        self.store.get_encoded(task).unwrap_or_else(|error| {
            // The peer hears that the output is not here, and the scheduler has it computed again.
            tracing::error!(%task, %error, "an output cannot be read for another node");
            None
        })
    }

    fn get_try(&self, task: TaskId, attempt: Attempt) -> Option<Encoded> {
        // Only the machine knows the attempt that has produced an output. If the answer is the same before and after
        // the value is taken, it also holds for the value.
        let holds = || {
            let (answer, answered) = std::sync::mpsc::sync_channel(1);
            self.worker.get()?.push(WorkerInput::Holds { task, attempt, answer });
            answered.recv().ok().filter(|holds| *holds)
        };
        holds()?;
        let value = self.get(task)?;
        holds().map(|_| value)
    }

    fn put(&self, task: TaskId, value: Encoded) -> Result<(), String> {
        let Some(worker) = self.worker.get() else { return Err("the node has no worker".to_owned()) };
        // This may wait for the disk, which the actor must not do.
        let value = self.store.admit(Value::Encoded(value)).map_err(|refused| refused.to_string())?;
        // Only the machine knows whether a running task or fetch may still write an output with this id.
        let (answer, answered) = std::sync::mpsc::sync_channel(1);
        worker.push(WorkerInput::Put { task, value, answer });
        answered.recv().unwrap_or_else(|_| Err(format!("the node is shutting down: {}", starling_link::TRY_AGAIN)))
    }
}
