//! The messages between client, scheduler and worker.
//!
//! Messages travel in batches (`Vec`s of these types). They are postcard-encoded when they leave the process, and moved
//! as they are when they do not. The machines ignore or refuse a message that they did not expect, and never assert on
//! one.
//!
//! Links carry these base messages inside [envelopes](crate::protocol), which add the later ones. Their layouts are on
//! the wire and in recordings, so no variant may be removed or moved, even if it is no longer sent.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::explain::Explanation;
use crate::failure::TaskFailure;
use crate::graph::GraphError;
use crate::ids::{Attempt, JobId, KindId, NodeId, TaskId, Term, WorkerId};
use crate::label::Label;
use crate::query::{Query, Report};
use crate::spec::{PartOf, Requirements, Resources, TaskSpec};
use crate::task_stream::StreamPage;

/// The version of the messages between nodes. A node also speaks the version before, with a peer that is not upgraded
/// yet. Nodes that are further apart refuse each other at admission.
pub const PROTOCOL_VERSION: u32 = 16;

/// The largest encoded result, in bytes, that is sent with the task's completion. Larger results are fetched from their
/// worker.
pub const INLINE_RESULT_BYTES_MAX: usize = 16 * 1024;

/// The maximum number of outputs, and of tasks, in one chunk of an inventory.
pub const INVENTORY_MAX: usize = 16 * 1024;

/// A function that a binary contains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KindInfo {
    /// The function's id: a hash of its path, signature and version.
    pub kind: KindId,
    /// The function's path.
    pub name: String,
    /// The function's signature as it is written in the source.
    pub signature: String,
}

/// The description that a worker gives when it registers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerInfo {
    /// The node that the worker runs on.
    pub node: NodeId,
    /// The worker's display name.
    pub name: String,
    /// The name of the machine that the worker runs on.
    pub host: String,
    /// The number of tasks that the worker runs concurrently, at least 1.
    pub nthreads: u32,
    /// The memory that the worker may use, in bytes; 0 for no limit.
    pub memory_limit: u64,
    /// The worker's abstract resources.
    pub resources: Resources,
}

/// A message from a client to the scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromClient {
    /// Opens a job. Answered by [`ToClient::JobOpened`].
    OpenJob {
        /// The job's display name.
        name: String,
        /// The request id, which the reply echoes.
        token: u64,
    },
    /// Submits tasks. Either all are accepted or none: answered by [`ToClient::Accepted`] or [`ToClient::Rejected`].
    Submit {
        /// The tasks' job.
        job: JobId,
        /// The request id, which the reply echoes.
        token: u64,
        /// The names of functions that no earlier submission of this job has named.
        kinds: Vec<KindInfo>,
        /// The tasks. Their indices increase and continue those of the job.
        tasks: Vec<TaskSpec>,
    },
    /// Reports values that the client has put on workers. They count as outputs that the client wants.
    Scattered {
        /// The values' job.
        job: JobId,
        /// For each value its task index, which continues those of the job, its size in bytes and its holders.
        values: Vec<(u32, u64, Vec<WorkerId>)>,
    },
    /// Releases results that the client no longer holds.
    Release {
        /// The tasks.
        tasks: Vec<TaskId>,
    },
    /// Asks for the holders of these outputs. Answered by [`ToClient::WhoHas`].
    WhoHas {
        /// The request id, which the reply echoes.
        token: u64,
        /// The tasks whose outputs are meant.
        tasks: Vec<TaskId>,
    },
    /// Cancels these tasks and all their dependents. Clients that wait for one receive
    /// [`FailureCause::Cancelled`](crate::failure::FailureCause::Cancelled). Finished tasks keep their outputs.
    Cancel {
        /// The tasks.
        tasks: Vec<TaskId>,
    },
    /// Cancels every unfinished task of this job, as [`FromClient::Cancel`] does.
    CancelJob {
        /// The job.
        job: JobId,
    },
    /// Reruns failed tasks and their failed dependencies. Tasks that have not failed are skipped. Answered by
    /// [`ToClient::Done`] with the number of tasks that run again. A failure that the client receives before this
    /// answer belongs to an earlier run.
    Retry {
        /// The request id, which the reply echoes.
        token: u64,
        /// The tasks, of the client's own jobs.
        tasks: Vec<TaskId>,
    },
    /// Asks about the cluster's state. A client may ask about everything, not only its own jobs. Answered by
    /// [`ToClient::Report`].
    Query {
        /// The request id, which the reply echoes.
        token: u64,
        /// The request.
        query: Query,
    },
    /// Asks why a task does not run, or where it is. A client may ask about any task. Answered by
    /// [`ToClient::Explained`].
    Explain {
        /// The request id, which the reply echoes.
        token: u64,
        /// The task.
        task: TaskId,
    },
    /// Copies outputs to other workers. Answered by [`ToClient::Done`] once the copies exist or turned out to be
    /// impossible.
    Replicate {
        /// The request id, which the reply echoes.
        token: u64,
        /// The tasks whose outputs are copied. Tasks of other clients and tasks without an output are skipped.
        tasks: Vec<TaskId>,
        /// The number of copies, the first included; one on every worker if there are fewer workers.
        copies: u32,
    },
    /// Moves outputs from full workers to empty ones. Answered by [`ToClient::Done`].
    Rebalance {
        /// The request id, which the reply echoes.
        token: u64,
    },
    /// Retires workers. Each leaves once its tasks are done and other workers hold what only this one held. Answered by
    /// [`ToClient::Done`].
    Retire {
        /// The request id, which the reply echoes.
        token: u64,
        /// The workers.
        workers: Vec<WorkerId>,
    },
    /// Takes over a job that was open at an earlier scheduler or over an earlier connection. Its contents follow in
    /// [`FromClient::Restore`]. Answered by [`ToClient::JobOpened`].
    Resume {
        /// The request id, which the reply echoes.
        token: u64,
        /// The job.
        job: JobId,
        /// The job's display name.
        name: String,
    },
    /// One chunk of a resumed job's contents. The chunks name every task that the client may still need, in the order
    /// of their indices; tasks that nobody needs are left out. Answered by [`ToClient::Accepted`] or
    /// [`ToClient::Rejected`].
    Restore {
        /// The tasks' job.
        job: JobId,
        /// The request id, which the reply echoes.
        token: u64,
        /// The tasks. An input that is neither among them nor in an earlier chunk is no longer needed.
        tasks: Vec<TaskSpec>,
        /// Scattered values: task index and size in bytes. The workers report which of them hold each value.
        values: Vec<(u32, u64)>,
        /// The tasks and values whose failure the client has received. They are not run again.
        failed: Vec<(u32, TaskFailure)>,
        /// The index of the job's next task in the last chunk, `None` in all others. After the last chunk, the
        /// scheduler releases everything of the job that no chunk named.
        end: Option<u32>,
    },
    /// Keeps tasks and their outputs beyond this client and the scheduler, together with the tasks that are needed to
    /// compute them again. Answered by [`ToClient::Done`] once the ledger has recorded it.
    Keep {
        /// The request id, which the reply echoes.
        token: u64,
        /// The name that the outputs are kept under.
        name: KeptName,
        /// The tasks' job.
        job: JobId,
        /// The indices of the tasks whose outputs are wanted.
        wanted: Vec<u32>,
    },
    /// Removes a name, so that its outputs are no longer kept. Answered by [`ToClient::Done`].
    Forget {
        /// The request id, which the reply echoes.
        token: u64,
        /// The name to remove.
        name: KeptName,
    },
    /// Asks for the list of jobs. Answered by [`ToClient::Jobs`].
    Jobs {
        /// The request id, which the reply echoes.
        token: u64,
    },
    /// Asks for the tasks that are kept under a name. Answered by [`ToClient::Kept`].
    Kept {
        /// The request id, which the reply echoes.
        token: u64,
        /// The name that the outputs are kept under.
        name: KeptName,
    },
    /// Asks for the outcome of persisted tasks, as if this client had submitted them.
    Watch {
        /// The tasks.
        tasks: Vec<TaskId>,
    },
    /// Reports that an output could not be fetched from these holders. If other workers hold it, the scheduler answers
    /// with [`ToClient::Finished`]; otherwise it recomputes the output and answers with [`ToClient::Recomputing`].
    Unreachable {
        /// The output that could not be fetched.
        task: TaskId,
        /// The workers that did not have the output.
        holders: Vec<WorkerId>,
    },
    /// Asks for the recorded ends of tasks, from a number on. Answered by [`ToClient::TaskStream`]. The scheduler
    /// records them from the first such request until [`FromClient::EndTaskStream`] or until the client is gone.
    TaskStream {
        /// The request id, which the reply echoes.
        token: u64,
        /// The number of the first wanted record. A number that no record has yet asks for later records.
        since: u64,
    },
    /// Ends this client's task stream.
    EndTaskStream,
    /// Declares that this client submits only on behalf of tasks on its node, which may wait for the results. The task
    /// limit then counts only this client's own tasks, so that other clients cannot block them. Sent before all other
    /// messages.
    ForTasks,
    /// Registers labels that this client's later tasks use in place of their function. The scheduler ignores labels
    /// beyond the first [`LABELS_MAX`](crate::label::LABELS_MAX), and rejects tasks that use one of those.
    Labels {
        /// The labels.
        labels: Vec<Label>,
    },
}

/// A message from the scheduler to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToClient {
    /// Introduces a worker that outputs may be fetched from. Sent before the first message that names its id.
    Worker {
        /// The worker's id in other messages.
        worker: WorkerId,
        /// The worker's description of itself.
        info: WorkerInfo,
    },
    /// A worker is gone.
    WorkerGone {
        /// The worker's id.
        worker: WorkerId,
    },
    /// The job is open.
    JobOpened {
        /// The token of the request.
        token: u64,
        /// The job's id.
        job: JobId,
        /// The scheduler's term.
        term: Term,
    },
    /// The scheduler has accepted all tasks of a submission.
    Accepted {
        /// The token of the request.
        token: u64,
    },
    /// The scheduler has accepted none of the tasks of a submission.
    Rejected {
        /// The token of the request.
        token: u64,
        /// The reason.
        error: SubmitError,
    },
    /// A wanted task has finished.
    Finished {
        /// The task.
        task: TaskId,
        /// The output's size in bytes.
        nbytes: u64,
        /// The location of the output, or the output itself.
        result: ResultAt,
    },
    /// A wanted task has failed, and is not retried.
    Failed {
        /// The task.
        task: TaskId,
        /// The reason.
        failure: TaskFailure,
    },
    /// A wanted output that was reported as finished is lost, and is being recomputed. For a scattered value, this asks
    /// the client to [send it again](FromClient::Scattered).
    Recomputing {
        /// The task.
        task: TaskId,
    },
    /// The answer to [`FromClient::WhoHas`]. It leaves out tasks without an output.
    WhoHas {
        /// The token of the request.
        token: u64,
        /// For each task its holders and the output's size in bytes.
        holders: Vec<(TaskId, Vec<WorkerId>, u64)>,
    },
    /// The answer to [`FromClient::Explain`]. The scheduler sends it as
    /// [`ClientReply::Explained`](crate::protocol::ClientReply::Explained).
    Explained {
        /// The token of the request.
        token: u64,
        /// The reason why the task is where it is.
        explanation: Explanation,
    },
    /// The answer to [`FromClient::Query`].
    Report {
        /// The token of the request.
        token: u64,
        /// The answer to the request.
        report: Report,
    },
    /// The answer to [`FromClient::Jobs`].
    Jobs {
        /// The token of the request.
        token: u64,
        /// The jobs, in the order of their ids.
        jobs: Vec<JobSummary>,
    },
    /// The answer to [`FromClient::Kept`].
    Kept {
        /// The token of the request.
        token: u64,
        /// The wanted tasks, in the order in which they were named; `None` if nothing is kept under the name.
        tasks: Option<Vec<TaskId>>,
    },
    /// A request has ended that has no other answer.
    Done {
        /// The token of the request.
        token: u64,
        /// The number of outputs that were copied or moved, or of tasks that run again.
        moved: u64,
        /// A human-readable description of what failed; empty on success.
        problem: String,
    },
    /// The answer to [`FromClient::TaskStream`].
    TaskStream {
        /// The token of the request.
        token: u64,
        /// The recorded ends of tasks.
        page: Box<StreamPage>,
    },
}

/// The name of outputs that are kept without a client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum KeptName {
    /// A detached job.
    Job(JobId),
    /// A data set, of at most [`NAME_BYTES_MAX`](crate::spec::NAME_BYTES_MAX) bytes.
    DataSet(String),
}

impl fmt::Display for KeptName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeptName::Job(job) => write!(f, "job {}", job.0),
            KeptName::DataSet(name) => write!(f, "dataset {name}"),
        }
    }
}

/// Outputs that are kept together, and their number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeptSet {
    /// The name that the outputs are kept under.
    pub name: KeptName,
    /// The number of outputs that were named when they were kept.
    pub partitions: u32,
}

/// A summary of a job for display.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSummary {
    /// The job's id.
    pub job: JobId,
    /// The name that the job's client gave it.
    pub name: String,
    /// True if the job's client is connected.
    pub has_client: bool,
    /// True if the job is detached.
    pub is_detached: bool,
    /// The names of the data sets whose outputs belong to this job.
    pub data_sets: Vec<String>,
    /// The number of known tasks that are neither computed nor needed.
    pub released: u64,
    /// The number of tasks that wait for inputs.
    pub waiting: u64,
    /// The number of ready tasks that wait for capacity on a worker.
    pub queued: u64,
    /// The number of ready tasks that no connected worker may run.
    pub no_worker: u64,
    /// The number of tasks that are assigned to a worker.
    pub processing: u64,
    /// The number of tasks whose output is in a store.
    pub memory: u64,
    /// The number of tasks that have failed.
    pub erred: u64,
}

/// The location of a finished output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResultAt {
    /// The encoded output itself.
    Inline(Bytes),
    /// The workers whose stores hold a value that a client has put there.
    Workers(SmallVec<WorkerId, 2>),
    /// The workers whose stores hold a computed output.
    Try {
        /// The attempt that computed the output. The output of another attempt must not be used in its place.
        attempt: Attempt,
        /// The workers that hold the output.
        holders: SmallVec<WorkerId, 2>,
    },
}

impl ResultAt {
    /// The attempt that computed the output and the workers that hold it; `None` if the output came inline. Scattered
    /// values have attempt 0.
    pub fn stored(&self) -> Option<(Attempt, &SmallVec<WorkerId, 2>)> {
        match self {
            ResultAt::Inline(_) => None,
            ResultAt::Workers(holders) => Some((Attempt(0), holders)),
            ResultAt::Try { attempt, holders } => Some((*attempt, holders)),
        }
    }
}

/// The reason why a submission was rejected. The scheduler keeps nothing of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SubmitError {
    /// The job is not open, or belongs to another client.
    #[error("job {0:?} is not open: connect again")]
    UnknownJob(JobId),
    /// The tasks do not form a graph.
    #[error(transparent)]
    Graph(#[from] GraphError),
    /// Neither the scheduler's binary nor that of a worker contains these functions.
    #[error(
        "the cluster does not know {}: start a worker from the program that submits them",
        .0.iter().map(|kind| kind.name.as_str()).collect::<Vec<_>>().join(", ")
    )]
    UnknownKinds(Vec<KindInfo>),
    /// The scheduler accepts no more tasks from this client for now.
    #[error(
        "the scheduler's limit of {tasks_max} tasks is reached, and this client's backlog is full: wait for some \
         tasks to finish before submitting more"
    )]
    TooManyTasks {
        /// The maximum number of tasks that the scheduler knows at a time.
        tasks_max: u64,
    },
    /// An option of a task is out of its bounds.
    #[error("task {task} cannot be accepted: {problem}")]
    BadOptions {
        /// The task.
        task: TaskId,
        /// A description of the violated bound, for display.
        problem: String,
    },
}

/// A message from the scheduler to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToWorker {
    /// Introduces another worker that inputs may be fetched from. Sent before the first message that names its id.
    Worker {
        /// The worker's id in other messages.
        worker: WorkerId,
        /// The worker's node.
        node: NodeId,
    },
    /// A worker is gone, so fetches from it will fail.
    WorkerGone {
        /// The worker's id.
        worker: WorkerId,
    },
    /// Assigns a task.
    Compute(Assignment),
    /// Cancels an assignment. The worker drops the task or stops it, and the scheduler ignores its completion.
    Cancel {
        /// The task.
        task: TaskId,
        /// The attempt of the assignment.
        attempt: Attempt,
    },
    /// Drops an output that nobody needs.
    Free {
        /// The task whose output it is.
        task: TaskId,
    },
    /// A steal request: the worker releases the task if it has not started. Answered by [`FromWorker::StealAnswer`],
    /// unless the assignment has ended.
    Steal {
        /// The task.
        task: TaskId,
        /// The attempt of the assignment.
        attempt: Attempt,
    },
    /// Asks the worker to fetch replicas of these outputs. Each is answered by [`FromWorker::Replica`] or
    /// [`FromWorker::NotAcquired`].
    Acquire {
        /// The outputs to copy.
        inputs: Vec<InputAt>,
    },
    /// Lets the worker leave. It has no tasks, and other workers hold all outputs that it held.
    Leave,
    /// Asks the worker to list these outputs in the registry, so that other nodes find them when this scheduler or
    /// another holder is gone. An output stays listed until it is dropped. A later message replaces the `places` of the
    /// outputs that it names.
    List {
        /// The sets that [`ListedOutput::places`] refers to.
        sets: Vec<Arc<KeptSet>>,
        /// The outputs to list.
        outputs: Vec<ListedOutput>,
    },
}

/// An output that a worker lists in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedOutput {
    /// The task whose output it is.
    pub task: TaskId,
    /// The output's partitions in persisted sets: index in the message's `sets`, and partition within that set.
    pub places: SmallVec<(u32, u32), 1>,
}

/// A task that the scheduler has given to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The task.
    pub task: TaskId,
    /// The attempt.
    pub attempt: Attempt,
    /// The function to run.
    pub kind: KindId,
    /// The encoded arguments.
    pub payload: Bytes,
    /// The outputs that are arguments. The payload refers to them by position.
    pub inputs: Vec<InputAt>,
    /// The task's priority. The lowest value runs first.
    pub priority: Priority,
    /// True if a client waits for the result, so that a small one is sent with the completion.
    pub inline_result: bool,
    /// True if the completion report may be delayed by a few milliseconds and batched. No task with few inputs waits
    /// for it.
    pub may_be_told_late: bool,
    /// The time limit, in milliseconds; 0 for no limit.
    pub timeout_ms: u32,
    /// The requirements whose resources the task uses while it runs.
    pub requirements: Option<Arc<Requirements>>,
    /// The part that the task takes of its inputs; `None` if it takes them whole.
    pub part: Option<PartOf>,
}

/// An input and its holders at the time of the assignment. They are a hint, as outputs may move. If the task was sent
/// ahead of its inputs, the worker itself is named as the holder of an input that it computes first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputAt {
    /// The task whose output it is.
    pub task: TaskId,
    /// The size in bytes; for an input that is taken in part, about the size of that part.
    pub nbytes: u64,
    /// The attempt that computed the output; 0 for a scattered value.
    pub attempt: Attempt,
    /// The workers that hold the output.
    pub holders: SmallVec<WorkerId, 2>,
}

/// The order in which a job's tasks run, lowest first: by user priority, then by submission, then by position in the
/// submission. Between jobs only the user priority counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Priority {
    /// The user's priority, negated.
    pub user: i32,
    /// The number of the submission, counted by the scheduler.
    pub submission: u32,
    /// The task's position in the order of its submission.
    pub order: u32,
}

/// One chunk of the outputs and running tasks that a worker has from before it registered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The outputs in the worker's store: task, attempt and size in bytes.
    pub outputs: Vec<(TaskId, Attempt, u64)>,
    /// The tasks that run on the worker's threads.
    pub running: Vec<StillRunning>,
    /// True in the last chunk.
    pub is_last: bool,
}

/// A task that a worker started for an earlier scheduler, or over an earlier connection, and still runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StillRunning {
    /// The task.
    pub task: TaskId,
    /// The attempt.
    pub attempt: Attempt,
    /// True if the task waits for tasks that it has submitted.
    pub is_suspended: bool,
}

/// A message from a worker to the scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromWorker {
    /// Reports the outputs and tasks that the worker already has, in chunks of at most [`INVENTORY_MAX`] entries. Sent
    /// first after registering. The scheduler frees outputs and cancels tasks that nobody turns out to need.
    Inventory(Inventory),
    /// A task has finished, and this worker's store holds its output.
    Finished {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
        /// The output's size in bytes.
        nbytes: u64,
        /// The run time, in microseconds.
        run_us: u64,
        /// The encoded output, if the assignment asked for it and it has at most [`INLINE_RESULT_BYTES_MAX`] bytes.
        inline: Option<Bytes>,
    },
    /// A task has failed.
    Failed {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
        /// The reason.
        failure: TaskFailure,
    },
    /// A task cannot run because inputs were not at their named holders. The worker has dropped the assignment.
    InputsMissing {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
        /// The missing inputs, each with the workers that were tried.
        missing: Vec<(TaskId, SmallVec<WorkerId, 2>)>,
    },
    /// This worker holds a copy of an output that it fetched.
    Replica {
        /// The task whose output it is.
        task: TaskId,
        /// The attempt that computed the output.
        attempt: Attempt,
        /// The number of [`ToWorker::Free`] messages that this worker has received since it registered. A later one
        /// removes the copy again.
        frees_heard: u32,
    },
    /// The answer to [`ToWorker::Steal`].
    StealAnswer {
        /// The task.
        task: TaskId,
        /// The attempt of the assignment.
        attempt: Attempt,
        /// True if the worker has given the task back. Otherwise the task has started, and continues.
        given: bool,
    },
    /// A task waits for others that it has submitted. It does not count against this worker's threads until
    /// [`FromWorker::Resumed`] or its end.
    Suspended {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// A suspended task runs again.
    Resumed {
        /// The task.
        task: TaskId,
        /// The attempt.
        attempt: Attempt,
    },
    /// This worker could not get, or not store, the copy that [`ToWorker::Acquire`] asked for.
    NotAcquired {
        /// The task whose output it is.
        task: TaskId,
    },
    /// The worker's memory and threads. Sent periodically, and whenever `paused` changes.
    Status(WorkerStatus),
    /// This worker wants to leave. Answered by [`ToWorker::Leave`] once nothing would be lost.
    Leaving,
    /// Cancelled tasks that have not ended occupy this many threads. Sent when the number changes; it is 0 at first,
    /// and does not count tasks that end immediately.
    Stopping {
        /// The number of occupied threads.
        slots: u32,
    },
}

/// The workers on which a [pinned](crate::protocol::WorkerMessage::Pin) output can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PinKind {
    /// Only its own, so its dependents run there.
    Local,
    /// All, as with the address of an actor.
    Handle,
}

/// The state of a worker's memory and threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStatus {
    /// True if the worker is short of memory, and so neither starts tasks nor accepts data.
    pub paused: bool,
    /// The size of the outputs in memory, in bytes.
    pub memory_bytes: u64,
    /// The size of the outputs on disk, in bytes.
    pub spilled_bytes: u64,
    /// The number of threads that are still running abandoned tasks which timed out.
    pub threads_abandoned: u32,
}
