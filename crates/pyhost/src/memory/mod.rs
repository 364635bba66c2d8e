//! Enforces a worker's memory limit on its Python processes.
//!
//! The processes count toward the worker's spill and pause thresholds, and the pages that they share with their fork
//! server count once for the node. In addition:
//!
//! | when | what happens | where |
//! |---|---|---|
//! | the processes use half of the limit | A process that has grown is replaced between tasks. | [`WorkerMemory::has_grown`] |
//! | a new process would take them over 70% | The task waits for an existing process. | `queue` |
//! | the worker exceeds its highest threshold | The processes are paused while outputs spill. If that does not help, the largest is killed. | `guard` |

mod guard;
mod queue;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use starling_runtime::memory::TaskProcessMemory;
use starling_runtime::processes::ForkBytes;

pub(crate) use self::guard::guard;
pub(crate) use self::queue::AdmissionQueue;
use crate::pool::PythonHost;
use crate::process::Process;

/// The percentage of the limit above which processes that have grown are replaced.
const REPLACED_ABOVE_PERCENT: u64 = 50;
/// The percentage of the limit up to which new processes are started.
const STARTED_BELOW_PERCENT: u64 = 70;
/// The size of a process that has grown, in percent of its size after its first task.
const GROWN_PERCENT: u64 = 150;
/// The divisor of the limit that gives the largest segment that a process may borrow.
const SEGMENT_DIVISOR: u64 = 8;
/// The bytes that Python may have under any limit. An interpreter with NumPy, pandas and Dask needs about as many.
const ALWAYS_ALLOWED_BYTES: u64 = 128 * 1024 * 1024;

/// Memory accounting for the processes of a worker that has a limit, or of all workers that share one.
pub(crate) struct WorkerMemory {
    worker: TaskProcessMemory,
    /// The bytes of all processes at the last poll.
    nbytes: AtomicU64,
    /// The size of the latest process after its first task, as an estimate for a new process.
    typical_bytes: Mutex<ForkBytes>,
    queue: AdmissionQueue,
    is_paused: AtomicBool,
}

/// The memory of one process, in bytes.
#[derive(Default)]
pub(crate) struct ProcessMemory {
    /// Its own bytes at the last poll.
    own_bytes: AtomicU64,
    /// The bytes that it shared with its fork server at the last poll.
    shared_bytes: AtomicU64,
    /// Its size after its first task, with the shared bytes; 0 before.
    first_bytes: AtomicU64,
    /// The own bytes that it is expected to reach in its current task.
    expected_bytes: AtomicU64,
    /// True if it must be measured after its current task.
    needs_measuring: AtomicBool,
    /// True if its current task was already killed because of other processes. Those are killed first.
    is_protected: AtomicBool,
    /// Set before the process is killed for its memory.
    pub(crate) over_limit: OnceLock<OverLimit>,
}

/// The reason why a process was killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverLimit {
    /// The bytes of the process.
    pub(crate) nbytes: u64,
    /// The bytes of the worker with all of its processes.
    pub(crate) total: u64,
    pub(crate) limit: u64,
    /// True if the process would have fit without the other processes.
    pub(crate) is_crowded_out: bool,
    /// The reason why outputs could not be spilled instead, if that has failed.
    pub(crate) spill_error: Option<io::ErrorKind>,
}

impl fmt::Display for OverLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [nbytes, total, limit] = [self.nbytes, self.total, self.limit].map(|bytes| bytes.div_ceil(1 << 20));
        write!(
            f,
            "the task's process was killed at {nbytes} MiB, when its worker used {total} MiB of a memory limit of \
             {limit} MiB"
        )?;
        match self.spill_error {
            None => write!(f, ": split the work into smaller parts, or give workers a larger memory limit"),
            Some(error) => write!(
                f,
                ", and spilling to disk failed: {error}; pass a --spill-directory with more space, a larger \
                 --spill-limit, or a larger --memory-limit"
            ),
        }
    }
}

impl WorkerMemory {
    pub(crate) fn new(worker: TaskProcessMemory) -> WorkerMemory {
        WorkerMemory {
            worker,
            nbytes: AtomicU64::new(0),
            typical_bytes: Mutex::default(),
            queue: AdmissionQueue::default(),
            is_paused: AtomicBool::new(false),
        }
    }

    /// True while the guard keeps the processes from running.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    fn percent_of_limit(&self, percent: u64) -> u64 {
        (self.worker.limit() / 100 * percent).max(ALWAYS_ALLOWED_BYTES)
    }

    pub(crate) fn segment_bytes_max(&self) -> u64 {
        self.worker.limit() / SEGMENT_DIVISOR
    }

    /// True if the processes use so much memory that no more idle ones should be kept.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.nbytes.load(Ordering::Relaxed) > self.percent_of_limit(REPLACED_ABOVE_PERCENT)
    }

    /// True if a process of this size, which runs no task, should be replaced.
    fn has_grown(&self, process: &Process, nbytes: u64) -> bool {
        let first_bytes = process.memory.first_bytes.load(Ordering::Relaxed);
        self.is_under_pressure()
            && first_bytes > 0
            && nbytes > first_bytes / 100 * GROWN_PERCENT
            && process.results.is_empty()
    }

    /// Retires a process whose task has finished, if it has grown. Most calls measure nothing.
    pub(crate) fn after_task(&self, process: &Process) {
        let memory = &process.memory;
        memory.expected_bytes.store(0, Ordering::Relaxed);
        memory.is_protected.store(false, Ordering::Relaxed);
        if memory.first_bytes.load(Ordering::Relaxed) == 0 {
            process.meter.refresh();
            let nbytes = process.measure_bytes();
            memory.first_bytes.store(nbytes.total().max(1), Ordering::Relaxed);
            *self.typical_bytes.lock() = nbytes;
        } else if memory.needs_measuring.swap(false, Ordering::Relaxed)
            && self.has_grown(process, process.measure_bytes().total())
        {
            tracing::info!(process = process.id, "a Python process has grown, and is replaced");
            process.retire();
        }
    }
}

/// The shared bytes of the last poll that count for the workers of these processes. All processes of a node are forks of
/// one server, and so share the same pages. Its workers divide them by their slots.
fn shared_bytes(processes: &[Arc<Process>]) -> u64 {
    let nbytes = processes.iter().map(|process| process.memory.shared_bytes()).max().unwrap_or(0);
    let node_slots = PythonHost::get().map_or(1, PythonHost::slots);
    let mut worker_slots = BTreeMap::new();
    for process in processes {
        worker_slots.insert(process.worker.node, process.worker.slots.get().copied().unwrap_or(node_slots));
    }
    let slots = worker_slots.values().sum::<usize>().min(node_slots);
    nbytes * slots as u64 / node_slots as u64
}

impl ProcessMemory {
    /// Keeps a measurement until the next poll.
    fn record(&self, nbytes: ForkBytes) {
        self.own_bytes.store(nbytes.own, Ordering::Relaxed);
        self.shared_bytes.store(nbytes.shared, Ordering::Relaxed);
    }

    fn own_bytes(&self) -> u64 {
        self.own_bytes.load(Ordering::Relaxed)
    }

    fn shared_bytes(&self) -> u64 {
        self.shared_bytes.load(Ordering::Relaxed)
    }

    fn total_bytes(&self) -> u64 {
        self.own_bytes() + self.shared_bytes()
    }

    /// Accounts at least this size for the process until its next task finishes.
    pub(crate) fn expect(&self, nbytes: u64) {
        self.expected_bytes.store(nbytes, Ordering::Relaxed);
    }

    /// Makes the process the last to be killed, until its next task finishes.
    pub(crate) fn protect(&self) {
        self.is_protected.store(true, Ordering::Relaxed);
    }
}
