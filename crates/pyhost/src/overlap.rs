//! Keeps the computing processes of a worker within its slots, while tasks wait for an object store.
//!
//! Such a task *overlaps*: it gives up its slot, and later computes without one, taking turns with the other tasks of
//! its process. So that process stands for a slot. The next task gets a process of its own if the worker has a slot
//! left for that, and otherwise joins an overlapping one. `python/starling/_worker/store_waits/` is the other side.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use starling_client::CurrentNode;
use starling_core::allocation::Allocation;
use starling_runtime::executor::preparing;

use crate::error::HostError;
use crate::memory::AdmissionQueue;
use crate::plugins::sync::sync_blocking;
use crate::pool::PythonHost;
use crate::process::Process;
use crate::slot::Slot;
use crate::worker::PythonWorker;

/// The overlapping tasks of a worker, and the tasks that wait for their processes.
#[derive(Default)]
pub(crate) struct Overlap {
    pub(crate) tasks: AtomicUsize,
    /// The cores of the tasks that were admitted, and do not run yet.
    starting_cores: AtomicU32,
    queue: AdmissionQueue,
}

/// How a task may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    MayJoin,
    /// It must not wait for a turn, for example since that would count toward its timeout.
    Alone,
    /// An overlapping process has exited. All of its tasks now claim a slot at once.
    Rerun,
}

/// Lets a task start. It counts as a busy process until it is dropped.
pub(crate) struct Admission<'a> {
    overlap: &'a Overlap,
    cores: u32,
    /// `None` if the task takes a process of its own.
    pub(crate) joined: Option<Slot>,
}

impl Overlap {
    pub(crate) fn is_active(&self) -> bool {
        self.tasks.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn wake_queue(&self) {
        self.queue.wake();
    }

    fn admission(&self, cores: u32, joined: Option<Slot>) -> Admission<'_> {
        self.starting_cores.fetch_add(cores, Ordering::SeqCst);
        Admission { overlap: self, cores, joined }
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.overlap.starting_cores.fetch_sub(self.cores, Ordering::SeqCst);
        self.overlap.wake_queue();
    }
}

/// Waits until the current task may start. The wait does not count toward its timeout.
pub(crate) fn admit<'a>(
    host: &PythonHost,
    node: &CurrentNode,
    worker: &'a Arc<PythonWorker>,
    entry: Entry,
) -> Result<Admission<'a>, HostError> {
    let overlap = &worker.overlap;
    let allocation = worker.current_allocation();
    let slots = node.worker_info().map_or(1, |info| info.nthreads);
    let cores = allocation.cores.unwrap_or(1).min(slots);
    if entry != Entry::Rerun && !overlap.is_active() {
        return Ok(overlap.admission(cores, None));
    }
    sync_blocking(host, node, worker)?;
    let may_join = entry == Entry::MayJoin && allocation == Allocation::default();
    let is_joinable = |process: &Process| {
        // A set-up call must not change the process under its tasks.
        let is_set_up = worker.setup.is_caught_up(&process.setup);
        process.worker.node == worker.node && process.is_overlapping() && is_set_up && !process.results.has_waiters()
    };
    let try_admit = || {
        if overlap.starting_cores.load(Ordering::SeqCst) + busy_cores(host, worker) + cores <= slots {
            return Some(overlap.admission(cores, None));
        }
        let joined = host.acquire_idle_if(|process| may_join && is_joinable(process))?;
        Some(overlap.admission(cores, Some(joined)))
    };
    preparing(|| overlap.queue.wait(try_admit))
}

fn busy_cores(host: &PythonHost, worker: &PythonWorker) -> u32 {
    let processes = host.processes_on(worker.node);
    let busy = processes.iter().filter(|process| process.is_busy() && !process.is_running_call());
    busy.map(|process| process.allocation.cores.unwrap_or(1)).sum()
}
