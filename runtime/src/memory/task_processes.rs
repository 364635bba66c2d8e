//! Counts the processes that run a worker's tasks toward its memory limit.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::{excess_bytes, resident_bytes};
use crate::store::{MemoryConfig, Store, Thresholds};

/// A handle for reporting the memory of a worker's task subprocesses. It does not keep the store alive.
#[derive(Debug)]
pub struct TaskProcessMemory {
    store: Weak<Store>,
    counts_process: bool,
    thresholds: Thresholds,
}

/// The memory that a worker uses, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerUse {
    /// The total, including task subprocesses.
    pub total: u64,
    /// The outputs in memory.
    pub outputs: u64,
    /// The bytes freed by spilling since startup.
    pub spilled: u64,
}

impl TaskProcessMemory {
    /// `None` if the worker has no limit. If it shares one, the handle is for the processes of all those workers.
    pub fn of(store: &Arc<Store>, config: &MemoryConfig) -> Option<TaskProcessMemory> {
        let store = store.shared_root().unwrap_or(store);
        let thresholds = store.thresholds()?;
        Some(TaskProcessMemory { store: Arc::downgrade(store), counts_process: config.counts_process, thresholds })
    }

    /// The worker's limit in bytes.
    pub fn limit(&self) -> u64 {
        self.thresholds.limit
    }

    /// The bytes above which the worker must not grow.
    pub fn bytes_max(&self) -> u64 {
        self.thresholds.refuse
    }

    /// The error of the last attempt to spill, if that was recent and has failed.
    pub fn spill_error(&self) -> Option<std::io::ErrorKind> {
        self.store.upgrade()?.spill_error()
    }

    /// Sets the memory use of the subprocesses, and immediately triggers spilling to compensate.
    pub fn report(&self, nbytes: u64) -> WorkerUse {
        let Some(store) = self.store.upgrade() else { return WorkerUse::default() };
        store.task_process_bytes.store(nbytes, Ordering::Relaxed);
        let outputs = store.managed_bytes();
        let total = nbytes + self.counts_process.then(resident_bytes).flatten().unwrap_or(outputs);
        store.set_unmanaged_bytes(total.saturating_sub(outputs));
        // The worker's own poll comes too late for a task that allocates fast.
        let thresholds = Thresholds { spill: self.thresholds.spill.min(self.thresholds.refuse), ..self.thresholds };
        store.request_spill(excess_bytes(thresholds, total, outputs), total > thresholds.refuse);
        WorkerUse { total, outputs, spilled: store.spilled_bytes_total() }
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::{JobId, TaskId};

    use super::*;
    use crate::value::Value;

    #[tokio::test]
    async fn task_process_memory_pauses_the_worker_and_triggers_spilling() {
        let config = MemoryConfig::limited(10_000);
        let store = Store::start(&config).unwrap();
        store.insert(TaskId::new(JobId(0), 0), Value::live("x".repeat(998))).unwrap();
        let memory = TaskProcessMemory::of(&store, &config).unwrap();
        let outputs = store.nbytes();
        assert_eq!(memory.report(8_500).total, 8_500 + outputs);
        let (reported, mut statuses) = tokio::sync::mpsc::channel(8);
        let report = move |status| reported.try_send(status).unwrap();
        let watching = tokio::spawn(super::super::watch(store.clone(), false, report));
        let mut status = statuses.recv().await.unwrap();
        assert!(status.paused);
        while status.spilled_bytes == 0 {
            status = statuses.recv().await.unwrap();
        }
        watching.abort();
    }
}
