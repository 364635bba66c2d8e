//! Admission control: a FIFO queue of tasks that wait until there is enough free memory for their process.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use starling_runtime::executor::is_cancelled;

use super::{STARTED_BELOW_PERCENT, WorkerMemory, shared_bytes};
use crate::error::HostError;
use crate::process::Process;

/// The longest time between two polls of the memory.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The least size that a process is expected to reach, with the imports of a script.
const PROCESS_BYTES_MIN: u64 = 64 * 1024 * 1024;

#[derive(Default)]
pub(crate) struct AdmissionQueue {
    waiters: Mutex<VecDeque<u64>>,
    next_number: AtomicU64,
    /// True if there are waiters.
    has_waiters: AtomicBool,
    changed: Condvar,
}

/// A position in the queue, which is released on drop.
struct Waiter<'a>(&'a AdmissionQueue, u64);

impl AdmissionQueue {
    /// Waits until this task is at the head of the queue, and then calls `try_acquire` until it returns a value.
    pub(crate) fn wait<T>(&self, mut try_acquire: impl FnMut() -> Option<T>) -> Result<T, HostError> {
        let Waiter(queue, number) = &self.join();
        loop {
            let is_first = queue.waiters.lock().front() == Some(number);
            if let Some(acquired) = is_first.then(&mut try_acquire).flatten() {
                return Ok(acquired);
            }
            if is_cancelled() {
                return Err(HostError::Cancelled);
            }
            let mut waiters = queue.waiters.lock();
            if is_first || waiters.front() != Some(number) {
                queue.changed.wait_for(&mut waiters, POLL_INTERVAL);
            }
        }
    }

    /// Wakes the head of the queue.
    pub(crate) fn wake(&self) {
        if self.has_waiters.load(Ordering::Relaxed) {
            self.changed.notify_all();
        }
    }

    fn join(&self) -> Waiter<'_> {
        let mut waiters = self.waiters.lock();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        waiters.push_back(number);
        self.has_waiters.store(true, Ordering::Relaxed);
        Waiter(self, number)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut waiters = self.0.waiters.lock();
        waiters.retain(|number| *number != self.1);
        self.0.has_waiters.store(!waiters.is_empty(), Ordering::Relaxed);
        self.0.changed.notify_all();
    }
}

impl WorkerMemory {
    /// True if tasks are waiting for memory. New tasks must then queue too.
    pub(crate) fn has_queue(&self) -> bool {
        self.queue.has_waiters.load(Ordering::Relaxed)
    }

    /// Wakes the head of the queue, because a process has become free.
    pub(crate) fn wake_queue(&self) {
        self.queue.wake();
    }

    /// The bytes that a new process is expected to add.
    pub(crate) fn typical_bytes(&self, is_fork: bool) -> u64 {
        let nbytes = *self.typical_bytes.lock();
        if is_fork { nbytes.own } else { nbytes.total() }
    }

    /// True if a process of this size fits in addition to `processes`, or if waiting for them would not help.
    pub(crate) fn has_capacity(&self, processes: &[Arc<Process>], nbytes: u64) -> bool {
        let size = |process: &Arc<Process>| {
            let memory = &process.memory;
            memory.own_bytes().max(memory.expected_bytes.load(Ordering::Relaxed))
        };
        let is_busy = |process: &Arc<Process>| {
            let has_task = process.is_busy() || process.memory.expected_bytes.load(Ordering::Relaxed) > 0;
            has_task && !process.is_running_call()
        };
        let used_bytes = processes.iter().map(size).sum::<u64>() + shared_bytes(processes);
        used_bytes + nbytes <= self.percent_of_limit(STARTED_BELOW_PERCENT) || !processes.iter().any(is_busy)
    }

    /// How many more processes fit, assuming that each is as large as the largest of `processes`.
    pub(crate) fn spare_process_capacity(&self, processes: &[Arc<Process>]) -> usize {
        let sizes: Vec<u64> = processes.iter().map(|process| process.measure_bytes().own).collect();
        let process_bytes = sizes.iter().copied().fold(PROCESS_BYTES_MIN, u64::max);
        let used_bytes = sizes.iter().sum::<u64>() + shared_bytes(processes);
        let headroom = self.percent_of_limit(STARTED_BELOW_PERCENT).saturating_sub(used_bytes);
        usize::try_from(headroom / process_bytes).unwrap_or(usize::MAX)
    }

    /// See [`AdmissionQueue::wait`].
    pub(crate) fn wait_in_queue<T>(&self, try_acquire: impl FnMut() -> Option<T>) -> Result<T, HostError> {
        self.queue.wait(try_acquire)
    }
}
