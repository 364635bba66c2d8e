//! Makes the cores and devices that a worker has allocated available to its tasks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use starling_core::allocation::{Allocation, device_ids};
use starling_core::ids::{Attempt, TaskId};
use starling_runtime::executor::current_task;

use super::node_client::CurrentNode;

/// The allocations of a worker's dispatched tasks. Only the worker's actor changes them.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct TaskAllocations {
    by_attempt: Mutex<BTreeMap<(TaskId, Attempt), Allocation>>,
    /// Spares other tasks the lock.
    has_entries: AtomicBool,
}

#[doc(hidden)]
impl TaskAllocations {
    /// The allocation of an attempt; `None` if it has neither cores nor devices.
    pub fn get(&self, task: TaskId, attempt: Attempt) -> Option<Allocation> {
        if !self.has_entries.load(Ordering::Acquire) {
            return None;
        }
        self.by_attempt.lock().get(&(task, attempt)).cloned()
    }

    /// The allocation of the task that runs on this thread.
    pub fn current(&self) -> Option<Allocation> {
        let context = self.has_entries.load(Ordering::Acquire).then(current_task)??;
        self.get(context.task, context.attempt)
    }

    /// Adds an allocation, before its task goes to the executor.
    pub fn insert(&self, task: TaskId, attempt: Attempt, allocation: Allocation) {
        self.by_attempt.lock().insert((task, attempt), allocation);
        self.has_entries.store(true, Ordering::Release);
    }

    /// Removes the allocations of the attempts that have ended.
    pub fn retain(&self, is_running: impl Fn(TaskId, Attempt) -> bool) {
        if self.has_entries.load(Ordering::Acquire) {
            let mut by_attempt = self.by_attempt.lock();
            by_attempt.retain(|(task, attempt), _| is_running(*task, *attempt));
            self.has_entries.store(!by_attempt.is_empty(), Ordering::Release);
        }
    }
}

impl CurrentNode {
    /// The ids of the devices that the task on this thread may use. Empty unless it has requested the resource `GPU`
    /// from a worker that declares its devices.
    pub fn devices(&self) -> Vec<String> {
        let Some((allocation, info)) = self.0.allocations().current().zip(self.worker_info()) else {
            return Vec::new();
        };
        let ids = device_ids(&info.resources);
        allocation.devices.iter().filter_map(|index| ids.get(*index)).map(|id| (*id).to_owned()).collect()
    }
}
