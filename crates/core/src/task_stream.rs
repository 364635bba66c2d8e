//! The task stream: the scheduler's records of the tasks that ran, with worker, time and outcome.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{Attempt, KindId, TaskId, Term, Time, WorkerId};

/// The outcome of one attempt of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskOutcome {
    /// The task has its output.
    Finished,
    /// The task failed and is retried.
    Retried,
    /// The task failed and is not retried.
    Failed,
}

/// One attempt of a task whose end a worker has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    /// The task.
    pub task: TaskId,
    /// The task's label; its function if it has none.
    pub kind: KindId,
    /// The worker that ran the task.
    pub worker: WorkerId,
    /// The number of this attempt.
    pub attempt: Attempt,
    /// The time at which the scheduler learned of the end, by the scheduler's clock. Ends of short tasks are reported
    /// together, up to some milliseconds late.
    pub ended: Time,
    /// The run time, in microseconds, by the worker's clock; 0 for a failed task, as workers do not report it.
    pub run_us: u64,
    /// The output's size in bytes; 0 if there is none.
    pub nbytes: u64,
    /// The outcome of this attempt.
    pub outcome: TaskOutcome,
}

/// A worker that a page of the task stream names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamWorker {
    /// The worker's id.
    pub worker: WorkerId,
    /// The worker's display name.
    pub name: String,
    /// The number of tasks that the worker runs concurrently.
    pub nthreads: u32,
}

/// The message of a recorded task that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamFailure {
    /// The number of the task's record.
    pub number: u64,
    /// The message, truncated if it is long.
    pub message: String,
}

/// One page of the scheduler's records of ended tasks. The records are numbered in the order in which the scheduler
/// learned of the ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPage {
    /// The scheduler's term. A scheduler of another term restarts the count of records, and by another clock.
    pub term: Term,
    /// The scheduler's time when it sent the page.
    pub now: Time,
    /// The number of the first record in this page.
    pub first: u64,
    /// The number that the next new record will have.
    pub end: u64,
    /// The number of requested records that the scheduler has already dropped.
    pub forgotten: u64,
    /// The records, at most [`PAGE_RECORDS_MAX`](crate::scheduler::PAGE_RECORDS_MAX). The next page starts at `first`
    /// plus their number.
    pub records: Vec<TaskRecord>,
    /// The names of the records' functions and labels.
    pub kinds: Vec<(KindId, String)>,
    /// The connected workers, and the lost ones that a record names.
    pub workers: Vec<StreamWorker>,
    /// The messages of failed tasks. The scheduler keeps only the latest ones.
    pub failures: Vec<StreamFailure>,
}

/// The tasks of all clients that ended during a recording.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskStream {
    /// The tasks, in the order in which the scheduler learned of their completion.
    pub records: Vec<TaskRecord>,
    /// The names of the tasks' functions.
    pub kinds: BTreeMap<KindId, String>,
    /// The workers at the end of the recording, and those that ran one of the tasks.
    pub workers: BTreeMap<WorkerId, StreamWorker>,
    /// The last hundred failures, with their reasons.
    pub failures: Vec<StreamFailure>,
    /// The number of tasks that are missing, because the scheduler remembers only the last ones.
    pub forgotten: u64,
    /// The time at which the recording started, in microseconds by the scheduler's clock, as are the ends of tasks.
    pub began_us: u64,
    /// The time at which the recording ended, by the same clock.
    pub ended_us: u64,
    /// True if another scheduler has taken over during the recording. Tasks that ended before are missing.
    pub is_partial: bool,
}

impl TaskStream {
    /// The name of a task's function.
    pub fn name(&self, record: &TaskRecord) -> &str {
        self.kinds.get(&record.kind).map_or("", String::as_str)
    }
}
