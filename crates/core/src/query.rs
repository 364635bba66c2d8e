//! Introspection queries about workers, tasks and outputs (`has_what`, `processing`, `nbytes`), and their results.
//!
//! Tasks with the same [label](crate::label) count as one function, whose name is the label.

use serde::{Deserialize, Serialize};

use crate::ids::{JobId, TaskId, Term, Time, WorkerId};
use crate::outcomes::Outcomes;
use crate::protocol::V16;
use crate::task_state::TaskState;
use crate::wire::{JobSummary, WorkerInfo, WorkerStatus};

/// The maximum number of tasks or workers in one [`Report`].
pub const REPORT_MAX: usize = 64 * 1024;

/// A query of the scheduler's state. Long results are paginated at [`REPORT_MAX`] entries; the last entry of one page
/// is the `after` of the next query. If a job is given, only its tasks count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Asks for the outputs that a worker holds. Answered by [`Report::Outputs`].
    HasWhat {
        /// The worker.
        worker: WorkerId,
        /// Restricts the answer to this job.
        job: Option<JobId>,
        /// The last entry of the previous page; `None` for the first page.
        after: Option<TaskId>,
    },
    /// Asks for the unfinished tasks that are assigned to a worker. Answered by [`Report::Tasks`].
    Processing {
        /// The worker.
        worker: WorkerId,
        /// Restricts the answer to this job.
        job: Option<JobId>,
        /// The last entry of the previous page; `None` for the first page.
        after: Option<TaskId>,
    },
    /// Asks for the number and size of each function's outputs. Answered by [`Report::Nbytes`].
    Nbytes {
        /// Restricts the answer to this job.
        job: Option<JobId>,
    },
    /// Asks for the workers. Answered by [`Report::Workers`].
    Workers {
        /// The last entry of the previous page; `None` for the first page.
        after: Option<WorkerId>,
    },
    /// Asks how many tasks of each function are in each state. Answered by [`Report::Progress`].
    Progress {
        /// Restricts the answer to this job.
        job: Option<JobId>,
    },
    /// Asks for some of the tasks in a state. Answered by [`Report::Tasks`].
    InState {
        /// The state.
        state: TaskState,
        /// Restricts the answer to this job.
        job: Option<JobId>,
        /// The maximum number of tasks in the answer.
        limit: u32,
    },
    /// Asks for the graph of a job. Answered by [`Report::Graph`].
    Graph {
        /// The job.
        job: JobId,
        /// The maximum number of tasks that are listed one by one. Those of a larger job are grouped by function.
        tasks_max: u32,
    },
    /// Asks for the jobs, with the outcomes of their tasks. Answered by [`Report::JobOutcomes`]. Since protocol 16.
    JobOutcomes,
    /// As [`Query::Progress`] for all jobs, with outcomes. Answered by [`Report::FunctionOutcomes`]. Since protocol 16.
    FunctionOutcomes,
    /// Asks for the latest failures of tasks. Answered by [`Report::Failures`]. Since protocol 16.
    Failures {
        /// The number of the first failure that is wanted.
        since: u64,
    },
}

impl Query {
    /// True if a scheduler of this protocol can decode the query.
    pub fn is_in_protocol(&self, protocol: u32) -> bool {
        protocol >= V16 || !matches!(self, Query::JobOutcomes | Query::FunctionOutcomes | Query::Failures { .. })
    }
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// Outputs with their sizes in bytes, ordered by task.
    Outputs {
        /// The outputs.
        outputs: Vec<(TaskId, u64)>,
        /// True if another page follows.
        more: bool,
    },
    /// Tasks with the names of their functions, ordered by task.
    Tasks {
        /// The tasks.
        tasks: Vec<(TaskId, String)>,
        /// True if another page follows.
        more: bool,
    },
    /// The outputs of each function, ordered by the function's name.
    Nbytes(Vec<NbytesOf>),
    /// Workers, ordered by id.
    Workers {
        /// The workers.
        workers: Vec<WorkerReport>,
        /// True if another page follows.
        more: bool,
    },
    /// The functions of each job, ordered by job and name.
    Progress(Vec<FunctionProgress>),
    /// The graph of a job; without tasks if there is no such job.
    Graph(JobGraph),
    /// The jobs, ordered by id.
    JobOutcomes(Vec<(JobSummary, Outcomes)>),
    /// The functions of each job, ordered by job and name.
    FunctionOutcomes(Vec<(FunctionProgress, Outcomes)>),
    /// The latest failures.
    Failures(FailurePage),
}

/// The latest failures of tasks. They are numbered in the order in which they have occurred.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailurePage {
    /// The scheduler's term. A scheduler of another term restarts the count.
    pub term: Term,
    /// The scheduler's time when it sent the page.
    pub now: Time,
    /// The number that the next failure will have.
    pub end: u64,
    /// The requested failures that the scheduler still has, oldest first.
    pub failures: Vec<RecentFailure>,
}

/// A task that has failed itself, and not because of an input or a cancellation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentFailure {
    /// The task.
    pub task: TaskId,
    /// The time of the failure, by the scheduler's clock.
    pub at: Time,
    /// The message, which names the worker. It is truncated if it is long.
    pub message: String,
    /// The traceback, if a Python function has raised an exception.
    pub traceback: Option<String>,
}

/// The number of tasks of one function in one job, by state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionProgress {
    /// The job.
    pub job: JobId,
    /// The function's name.
    pub name: String,
    /// The number of known tasks in each state that has any.
    pub states: Vec<(TaskState, u64)>,
    /// The number of tasks that this scheduler knew and has forgotten, because nobody needs them any more.
    pub forgotten: u64,
}

/// The tasks of a job and their inputs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobGraph {
    /// The tasks, or one node for each function if there are too many tasks.
    pub nodes: Vec<GraphNode>,
    /// The edges: index of the input in `nodes`, index of the dependent, and number of such pairs.
    pub edges: Vec<(u32, u32, u64)>,
}

/// A task, or all tasks of one function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GraphNode {
    /// The function's name.
    pub name: String,
    /// The task; `None` if the node stands for all tasks of the function.
    pub task: Option<TaskId>,
    /// The number of tasks in each state that has any.
    pub states: Vec<(TaskState, u64)>,
}

/// The number and size of one function's outputs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NbytesOf {
    /// The function's name; empty for values that clients have scattered.
    pub name: String,
    /// The number of outputs.
    pub outputs: u64,
    /// The size of the outputs in bytes. Copies are not counted.
    pub nbytes: u64,
}

/// A worker as the scheduler knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerReport {
    /// The worker's id.
    pub worker: WorkerId,
    /// The worker's description of itself.
    pub info: WorkerInfo,
    /// The worker's last report on its memory and threads.
    pub status: WorkerStatus,
    /// The number of unfinished tasks that are assigned to the worker.
    pub processing: u64,
    /// The number of tasks that wait at the scheduler for capacity on this worker.
    pub queued: u64,
    /// The number of outputs that the worker holds.
    pub outputs: u64,
    /// The size of these outputs in bytes.
    pub nbytes: u64,
    /// The expected run time of the assigned tasks on one thread, in microseconds.
    pub occupancy_us: u64,
}
