//! The envelopes of the messages between the scheduler and its clients and workers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{Attempt, JobId, KindId, NodeId, TaskId};
use crate::scaling::Demand;
use crate::share::{JobShare, Weight};
use crate::wire::{FromClient, FromWorker, KindInfo, PinKind, ToClient, ToWorker};

use super::fingerprints::{OutputFingerprint, StaleAttempts, VersionReport, VersionUpdate};
use super::{BuildInfo, ExchangeEvent, ExchangeStats, SetMember, TaskExplanation, W3cContext};

/// A message from a client to the scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum ClientMessage {
    /// One of the base messages.
    Base(FromClient),
    /// Lets workers leave as [`FromClient::Retire`] does, without an answer. The last workers may leave too, if no
    /// worker has a task or an output. Otherwise a request for all workers is ignored.
    Shrink { nodes: Vec<NodeId> },
    /// Sets the weight of one of the client's jobs, without an answer. Sent again after [`FromClient::Resume`].
    SetWeight { job: JobId, weight: Weight },
    /// As [`FromClient::CancelJob`], for the job of any client. Answered by [`ToClient::Done`] with the number of
    /// cancelled tasks.
    CancelAnyJob { token: u64, job: JobId },
    /// Asks for the weight and usage of every job. Answered by [`ClientReply::Shares`].
    Shares { token: u64 },
    /// Asks how many workers would finish the known tasks in this time. Answered by [`ClientReply::Demand`].
    Demand { token: u64, target_us: u64 },
    /// Announces that this client may be able to resend its scattered values. The scheduler then requests a lost value
    /// with [`ToClient::Recomputing`], and its dependents wait. The reply is [`FromClient::Scattered`] with the value's
    /// index, and without holders if the client no longer has the value.
    OfferResend { job: JobId },
    /// Runs these tasks to completion, even if they are released or the client disconnects. It has no reply, and is
    /// sent again after [`FromClient::Resume`]. Since protocol 11.
    FireAndForget { tasks: Vec<TaskId> },
    /// Asks for the totals of recent exchanges. Answered by [`ClientReply::Exchanges`].
    Exchanges { token: u64 },
    /// A report about the outputs with fingerprints in the client's job. It has no reply. Since protocol 11.
    Versions { job: JobId, report: VersionReport },
    /// From now on, a running task of this job finishes its call when it becomes unneeded. A scheduler of protocol 15
    /// allows that only after a failure, or the release of one of `tasks`. The message has no reply, and is sent again
    /// after [`FromClient::Resume`]. Since protocol 14.
    LetCallsFinish { job: JobId, tasks: Vec<TaskId> },
    /// Cancels the job's tasks that are finishing their calls. It has no reply. Since protocol 14.
    StopCalls { job: JobId },
    /// Asks which workers were told to finish a call of the job since the last such request. Answered by
    /// [`ClientReply::FinishingWorkers`]. Since protocol 14.
    FinishingWorkers { token: u64, job: JobId },
    /// These tasks call a known writer, whose call a scheduler of protocol 15 lets finish after any release. Later ones
    /// ignore the message. It has no reply, and is sent again after [`FromClient::Resume`]. Since protocol 15.
    LetWritesFinish { job: JobId, tasks: Vec<TaskId> },
    /// The client may submit these functions, although the scheduler has not listed them: its own node or an earlier
    /// worker has them. Their tasks wait for such a worker. It has no reply. Since protocol 15.
    DeclareFunctions { kinds: Vec<KindInfo> },
    /// This task and the job's later ones belong to this trace, or to none. It has no reply. The scheduler's actor keeps
    /// it from the state machine and from recordings. Since protocol 15.
    Trace { first: TaskId, context: Option<Box<W3cContext>> },
    /// The jobs that the client opens or resumes from now on come from this build. It has no reply. Since protocol 16.
    DeclareBuild { build: Arc<BuildInfo> },
}

/// A message from the scheduler to a client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum ClientReply {
    /// One of the base messages.
    Base(ToClient),
    /// The answer to [`ClientMessage::Shares`], ordered by job.
    Shares { token: u64, shares: Vec<JobShare> },
    /// The answer to [`ClientMessage::Demand`].
    Demand { token: u64, demand: Box<Demand> },
    /// Something that the client's user should know. Since protocol 11.
    Warning { text: String },
    /// The answer to [`FromClient::Explain`].
    Explained { token: u64, explanation: TaskExplanation },
    /// The answer to [`ClientMessage::Exchanges`].
    Exchanges { token: u64, exchanges: Vec<ExchangeStats> },
    /// News about an output with a fingerprint. Since protocol 11.
    Version(VersionUpdate),
    /// The answer to [`ClientMessage::FinishingWorkers`].
    FinishingWorkers { token: u64, nodes: Vec<NodeId> },
    /// A worker has joined with these functions, which the client may submit from now on. Since protocol 15.
    NewFunctions { kinds: Vec<KindId> },
}

/// A message from a worker to the scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum WorkerMessage {
    /// One of the base messages.
    Base(FromWorker),
    /// An output is pinned to state on this worker. Sent before the task's completion, and again before each inventory.
    /// With `None` the state is lost, and the worker drops the output.
    Pin { task: TaskId, kind: Option<PinKind> },
    /// The process that ran a task of the function `name` has ended, while the worker on `node` continues. The
    /// scheduler counts it like a lost worker, and runs the task again.
    ProcessEnded { task: TaskId, attempt: Attempt, name: String, node: Option<NodeId>, message: String },
    /// Bytes of exchanges, for display. Those of a shuffle read are sent before its completion. Since protocol 11.
    ExchangeEvents(Vec<ExchangeEvent>),
    /// An execution has produced an output with this fingerprint. Sent before the task's completion, and again before
    /// each inventory. Since protocol 11.
    Fingerprint(OutputFingerprint),
    /// The failure of a fused task, which follows, was in the step with this number. Since protocol 12.
    FailedStep { task: TaskId, attempt: Attempt, step: u32 },
}

/// A message from the scheduler to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum WorkerOrder {
    /// One of the base messages.
    Base(ToWorker),
    /// The members of an [input set](super::INPUT_SET), in order. Sent before the first assignment that names the set.
    DescribeSet { set: TaskId, members: Arc<Vec<SetMember>> },
    /// These members of a described set have other holders now.
    UpdateSet { set: TaskId, members: Vec<SetMember> },
    /// No further assignment names this set, unless it is described again.
    ForgetSet { set: TaskId },
    /// The worker handles no later order until it has dropped these attempts, with their outputs and parts. Since
    /// protocol 11.
    Discard { outputs: Vec<(TaskId, StaleAttempts)> },
    /// The [`ToWorker::Cancel`] that follows lets this attempt finish its current call. Since protocol 14.
    LetCallFinish { task: TaskId, attempt: Attempt },
    /// Cancels the job's tasks that are finishing their calls. Since protocol 14.
    StopCalls { job: JobId },
    /// As [`WorkerOrder::LetCallFinish`], but only for the call of a known writer. Only protocol 15 sends it.
    LetWriteFinish { task: TaskId, attempt: Attempt },
    /// Something for the worker's log. Since protocol 15.
    Warning { text: String },
    /// The assignment of this task, which follows, belongs to this trace. Since protocol 15.
    Trace { task: TaskId, context: Box<W3cContext> },
}

/// The calls that a cancelled task may finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedCall {
    /// Any call that may have an effect, after [`WorkerOrder::LetCallFinish`].
    Any,
    /// Only that of a known writer, after [`WorkerOrder::LetWriteFinish`].
    Write,
}

impl WorkerMessage {
    /// The message for a failure. Tasks report theirs by a [`FailureCause`], which has no variant for the end
    /// of a process.
    pub(crate) fn failed(task: TaskId, attempt: Attempt, failure: TaskFailure) -> WorkerMessage {
        let has_ended = failure.cause.is_process_ended();
        match failure {
            TaskFailure { name, node, cause: FailureCause::Raised { message, .. }, .. } if has_ended => {
                WorkerMessage::ProcessEnded { task, attempt, name, node, message }
            }
            failure => FromWorker::Failed { task, attempt, failure }.into(),
        }
    }
}

impl From<FromClient> for ClientMessage {
    fn from(message: FromClient) -> ClientMessage {
        ClientMessage::Base(message)
    }
}

impl From<ToClient> for ClientReply {
    fn from(message: ToClient) -> ClientReply {
        ClientReply::Base(message)
    }
}

impl From<FromWorker> for WorkerMessage {
    fn from(message: FromWorker) -> WorkerMessage {
        WorkerMessage::Base(message)
    }
}

impl From<ToWorker> for WorkerOrder {
    fn from(message: ToWorker) -> WorkerOrder {
        WorkerOrder::Base(message)
    }
}
