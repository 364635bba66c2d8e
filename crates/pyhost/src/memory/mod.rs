//! Keeps a worker with its Python processes within its memory limit.
//!
//! The processes count for the worker's thresholds, at which it spills and pauses. Beyond that:
//!
//! | when | what happens | where |
//! |---|---|---|
//! | the processes have half of the limit | One that has grown is replaced between two tasks. | [`WorkerMemory::has_grown`] |
//! | another one would take them beyond 70% | A task waits for a present one. | `queue` |
//! | the worker is above its last threshold | The processes are stopped while outputs go to disk. If that does not help, the largest one is killed. | `guard` |

mod guard;
mod queue;

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use starling_runtime::memory::TaskProcessMemory;

pub(crate) use self::guard::guard;
use self::queue::RoomQueue;
use crate::process::Process;

/// The part of the limit, in percent, above which processes that have grown are replaced.
const REPLACED_ABOVE_PERCENT: u64 = 50;
/// The part of the limit, in percent, up to which further processes are started.
const STARTED_BELOW_PERCENT: u64 = 70;
/// The size of a process that has grown, in percent of its size after its first task.
const GROWN_PERCENT: u64 = 150;
/// The divisor of the limit that gives the largest segment that a process may borrow.
const SEGMENT_PART: u64 = 8;
/// The bytes that Python may have under any limit. An interpreter with NumPy, pandas and Dask needs about as many.
const ALWAYS_ALLOWED_BYTES: u64 = 128 * 1024 * 1024;

/// The memory of a worker that has a limit.
pub(crate) struct WorkerMemory {
    worker: TaskProcessMemory,
    /// The bytes of all processes at the last poll.
    nbytes: AtomicU64,
    /// The size of the last process after its first task, which a new one is expected to reach.
    usual_bytes: AtomicU64,
    queue: RoomQueue,
}

/// The memory of one process, in bytes.
#[derive(Default)]
pub(crate) struct ProcessMemory {
    /// Its size at the last poll.
    nbytes: AtomicU64,
    /// Its size after its first task; 0 before.
    first_bytes: AtomicU64,
    /// The size that it is expected to reach in its present task.
    expected_bytes: AtomicU64,
    /// True if it is to be measured after its present task.
    is_suspect: AtomicBool,
    /// True if its present task was crowded out before. Other processes are killed first.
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
    /// True if the process would have had room without the others.
    pub(crate) is_crowded_out: bool,
}

impl fmt::Display for OverLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [nbytes, total, limit] = [self.nbytes, self.total, self.limit].map(|bytes| bytes.div_ceil(1 << 20));
        write!(
            f,
            "the task's process was killed at {nbytes} MiB, when its worker used {total} MiB of a memory limit of \
             {limit} MiB: split the work into smaller parts, or give workers a larger memory limit"
        )
    }
}

impl WorkerMemory {
    pub(crate) fn new(worker: TaskProcessMemory) -> WorkerMemory {
        WorkerMemory { worker, nbytes: AtomicU64::new(0), usual_bytes: AtomicU64::new(0), queue: RoomQueue::default() }
    }

    fn part_of_limit(&self, percent: u64) -> u64 {
        (self.worker.limit() / 100 * percent).max(ALWAYS_ALLOWED_BYTES)
    }

    pub(crate) fn segment_bytes_max(&self) -> u64 {
        self.worker.limit() / SEGMENT_PART
    }

    /// True if the processes take so much memory that no further ones should be kept waiting.
    pub(crate) fn is_short(&self) -> bool {
        self.nbytes.load(Ordering::Relaxed) > self.part_of_limit(REPLACED_ABOVE_PERCENT)
    }

    /// True if a process of this size, which runs no task, should be replaced.
    fn has_grown(&self, process: &Process, nbytes: u64) -> bool {
        let first_bytes = process.memory.first_bytes.load(Ordering::Relaxed);
        self.is_short() && first_bytes > 0 && nbytes > first_bytes / 100 * GROWN_PERCENT && process.results.is_empty()
    }

    /// Retires a process whose task has ended, if it has grown. Most calls measure nothing.
    pub(crate) fn after_task(&self, process: &Process) {
        let memory = &process.memory;
        memory.expected_bytes.store(0, Ordering::Relaxed);
        memory.is_protected.store(false, Ordering::Relaxed);
        if memory.first_bytes.load(Ordering::Relaxed) == 0 {
            let nbytes = process.measure_bytes().max(1);
            memory.first_bytes.store(nbytes, Ordering::Relaxed);
            self.usual_bytes.store(nbytes, Ordering::Relaxed);
        } else if memory.is_suspect.swap(false, Ordering::Relaxed) && self.has_grown(process, process.measure_bytes()) {
            tracing::info!(process = process.id, "a Python process has grown, and is replaced");
            process.retire();
        }
    }
}

impl ProcessMemory {
    /// Counts the process with at least this size until its next task has ended.
    pub(crate) fn expect(&self, nbytes: u64) {
        self.expected_bytes.store(nbytes, Ordering::Relaxed);
    }

    /// Has other processes killed first, until its next task has ended.
    pub(crate) fn protect(&self) {
        self.is_protected.store(true, Ordering::Relaxed);
    }
}
