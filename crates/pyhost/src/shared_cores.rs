//! Keeps cores free for a task with several, on workers that share the cores of a machine.
//!
//! Such a task may have more cores than its worker has slots. While one waits or runs, the Python tasks of all these
//! workers start in order of arrival, each once its cores are free. At other times nothing is counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use starling_runtime::executor::preparing;

use crate::error::HostError;
use crate::memory::AdmissionQueue;
use crate::pool::PythonHost;
use crate::process::{Process, TaskState};
use crate::slot::Slot;

/// The cores that the workers of this process share.
pub(crate) struct SharedCores {
    total: u32,
    /// Counts the tasks with several cores that wait or run.
    multicore_tasks: Arc<AtomicUsize>,
    queue: AdmissionQueue,
}

/// Counts a task with several cores, until it is dropped.
pub(crate) struct MulticoreTask(Arc<AtomicUsize>);

impl SharedCores {
    pub(crate) fn new(total: u32) -> SharedCores {
        SharedCores { total, multicore_tasks: Arc::default(), queue: AdmissionQueue::default() }
    }

    /// True if tasks have to queue for cores.
    pub(crate) fn is_contended(&self) -> bool {
        self.multicore_tasks.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn wake_queue(&self) {
        self.queue.wake();
    }

    /// Waits for the cores of the slot's next task, and marks the slot as running. The wait does not count toward the
    /// task's timeout.
    pub(crate) fn acquire(&self, slot: &mut Slot, host: &PythonHost) -> Result<Option<MulticoreTask>, HostError> {
        let cores = cores_of(slot.process()).min(self.total);
        let task = (cores > 1).then(|| {
            self.multicore_tasks.fetch_add(1, Ordering::Relaxed);
            MulticoreTask(Arc::clone(&self.multicore_tasks))
        });
        if self.is_contended() {
            let try_acquire = || {
                let is_free = !self.is_contended() || used_cores(host) + cores <= self.total;
                is_free.then(|| slot.set_state(TaskState::Running))
            };
            preparing(|| self.queue.wait(try_acquire))?;
        }
        Ok(task)
    }
}

impl Drop for MulticoreTask {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn cores_of(process: &Process) -> u32 {
    process.allocation.cores.unwrap_or(1)
}

/// The cores of the running tasks, without suspended ones and calls of `client.run`.
fn used_cores(host: &PythonHost) -> u32 {
    let processes = host.live_processes();
    let running = processes.iter().filter(|process| process.is_busy() && !process.is_running_call());
    running.map(|process| cores_of(process)).sum()
}
