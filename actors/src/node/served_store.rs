//! Exposes the node's store to peers, which fetch outputs from it and put values into it.

use std::sync::{Arc, OnceLock};

use starling_core::ids::{Attempt, TaskId};
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::BlockStore;
use starling_runtime::store::Store;
use starling_runtime::value::{Encoded, Value};

use super::worker_actor::WorkerInput;

/// The store as peers see it. It accepts values only if the node has a worker, because only the worker's state machine
/// knows when to release them.
pub(crate) struct ServedStore {
    store: Arc<Store>,
    /// Set when the worker's actor starts.
    worker: OnceLock<Inbox<WorkerInput>>,
}

impl ServedStore {
    pub(crate) fn new(store: Arc<Store>) -> Arc<ServedStore> {
        Arc::new(ServedStore { store, worker: OnceLock::new() })
    }

    pub(crate) fn set_worker(&self, worker: Inbox<WorkerInput>) {
        // This is called once, since a node has one worker for its whole life.
        let _ = self.worker.set(worker);
    }
}

impl BlockStore for ServedStore {
    fn get(&self, task: TaskId) -> Option<Encoded> {
        // The mesh calls this on a thread that may wait for the disk.
        self.store.get_encoded(task).unwrap_or_else(|error| {
            // The output is reported as missing, so the scheduler recomputes it.
            tracing::error!(%task, %error, "an output cannot be read for another node");
            None
        })
    }

    fn get_try(&self, task: TaskId, attempt: Attempt) -> Option<Encoded> {
        // Only the state machine knows which attempt produced an output. If the attempt matches both before and after
        // the read, the value belongs to it.
        let has_attempt = || {
            let (answer, reply_rx) = std::sync::mpsc::sync_channel(1);
            self.worker.get()?.push(WorkerInput::Holds { task, attempt, answer });
            reply_rx.recv().ok().filter(|has_attempt| *has_attempt)
        };
        has_attempt()?;
        let value = self.get(task)?;
        has_attempt().map(|_| value)
    }

    fn put(&self, task: TaskId, value: Encoded) -> Result<(), String> {
        let Some(worker) = self.worker.get() else { return Err("the node has no worker".to_owned()) };
        // This may wait for the disk, which the actor must not do.
        let value = self.store.admit(Value::Encoded(value)).map_err(|refused| refused.to_string())?;
        // Only the machine knows whether a running task or fetch may still write an output with this id.
        let (answer, reply_rx) = std::sync::mpsc::sync_channel(1);
        worker.push(WorkerInput::Put { task, value, answer });
        reply_rx.recv().unwrap_or_else(|_| Err(format!("the node is shutting down: {}", starling_link::TRY_AGAIN)))
    }
}
