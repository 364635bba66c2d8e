//! The future result of a submitted task.

use std::fmt;
use std::future::IntoFuture;
use std::marker::PhantomData;
use std::sync::Arc;

use futures::future::BoxFuture;
use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::graph::GraphError;
use starling_core::ids::{JobId, TaskId};
use starling_core::wire::SubmitError;

use crate::value::{CodecError, Data, Value};

/// Errors of submitting tasks and of getting their results.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The task or one of its dependencies failed. Resubmitting may help.
    #[error(transparent)]
    Failed(#[from] TaskFailure),
    /// The cluster rejected the submission, and kept nothing of it.
    #[error(transparent)]
    Rejected(#[from] SubmitError),
    /// An argument or result could not be encoded or decoded.
    #[error("{0}")]
    Codec(#[from] CodecError),
    /// The link to the scheduler is lost, and the job with it. Connect and submit again.
    #[error("the scheduler is gone: {0}; connect again and submit again")]
    SchedulerLost(String),
    /// The call's arguments are too large to go through the scheduler. Scatter them and pass the futures.
    #[error(
        "the arguments of {name} have {nbytes} bytes, which is too much to go through the scheduler: scatter large values \
         and pass their futures"
    )]
    TooLarge {
        /// The task's name.
        name: &'static str,
        /// The arguments' size in bytes.
        nbytes: usize,
    },
    /// An option of the call is out of its bounds. Nothing was submitted.
    #[error("the call of {name} cannot be submitted: {problem}")]
    BadOptions {
        /// The task's name.
        name: &'static str,
        /// The bound, and the remedy.
        problem: String,
    },
    /// A request was only partly completed.
    #[error("the request was done only in part: {problem} ({moved} outputs were copied or moved)")]
    NotDone {
        /// The number of outputs that were copied or moved nevertheless.
        moved: u64,
        /// The reason.
        problem: String,
    },
    /// No worker has this name.
    #[error("there is no worker {name}: the cluster has {known}")]
    NoSuchWorker {
        /// The name.
        name: String,
        /// The available workers.
        known: String,
    },
    /// Several workers have this name.
    #[error("{name} may be any of {matching}: choose one by a prefix of its node's id")]
    AmbiguousWorker {
        /// The name.
        name: String,
        /// The workers that match.
        matching: String,
    },
    /// The future belongs to another client. Where only futures of this client's own job can be used, it may also
    /// belong to a detached job or a data set.
    #[error("{0} is a future of another client or of another job: get its result and use that")]
    ForeignFuture(TaskId),
    /// A call of a detached job takes a future, which belongs to another job. Nothing was submitted.
    #[error(
        "a detached job cannot take the future {0}, which is of another job: put both calls into one graph, or get the result \
         and pass that"
    )]
    FutureInDetached(TaskId),
    /// The output or data set is not known to be persisted, so it is released when this client disconnects.
    #[error("it is not kept: {0}")]
    NotKept(String),
    /// The cluster may still keep the data. Forget it again.
    #[error("it may still be kept: {0}")]
    NotForgotten(String),
    /// No detached job has this id: there never was one, or it was forgotten.
    #[error("there is no detached job {}", .0.0)]
    NoSuchJob(JobId),
    /// No data set has this name: it was never published, or was unpublished.
    #[error("there is no dataset {0}")]
    NoSuchDataSet(String),
    /// The tasks do not form a graph. Nothing was submitted.
    #[error(transparent)]
    Graph(GraphError),
    /// The requested output belongs to no task of the graph. Nothing was submitted.
    #[error("the graph has no task {0}: add it, or correct the name")]
    NoSuchKey(String),
    /// An argument names a task of a graph, but the call is submitted by itself.
    #[error("the argument names the task {0} of a graph: add the call to the graph")]
    KeyOutsideGraph(String),
    /// A call of a detached job takes a delayed call. Nothing was submitted.
    #[error("the argument is the delayed call of {0}: put both into a graph, with `Graph::add`, and detach that")]
    DelayedOutsideGraph(String),
    /// No worker accepted a scattered value.
    #[error("no worker took the value: {0}")]
    NotPlaced(String),
    /// The holders of the result cannot be reached, and the result cannot be computed again.
    #[error("the result of task {0} could not be fetched from any of its holders")]
    Unreachable(TaskId),
}

/// The state of a future, as far as its client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FutureStatus {
    /// Its task has not finished.
    Pending,
    /// Its output can be fetched.
    Finished,
    /// Its task has failed, or was not accepted.
    Error,
    /// Its task was cancelled.
    Cancelled,
    /// The client has lost its scheduler for good, so that the outcome will not be known.
    Lost,
}

impl FutureStatus {
    /// The status of a task with this outcome, or without one.
    pub fn of<T>(outcome: Option<Result<T, &ClientError>>) -> FutureStatus {
        match outcome {
            None => FutureStatus::Pending,
            Some(Ok(_)) => FutureStatus::Finished,
            Some(Err(ClientError::Failed(failure))) if failure.cause == FailureCause::Cancelled => {
                FutureStatus::Cancelled
            }
            Some(Err(ClientError::SchedulerLost(_))) => FutureStatus::Lost,
            Some(Err(_)) => FutureStatus::Error,
        }
    }

    /// True if the task has finished, failed, or been cancelled or lost.
    pub fn is_done(self) -> bool {
        self != FutureStatus::Pending
    }
}

impl fmt::Display for FutureStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FutureStatus::Pending => "pending",
            FutureStatus::Finished => "finished",
            FutureStatus::Error => "error",
            FutureStatus::Cancelled => "cancelled",
            FutureStatus::Lost => "lost",
        })
    }
}

/// The client that submitted a task, from which its [`Future`] gets the result.
pub trait ResultSource: Send + Sync + 'static {
    /// Releases the output, since nobody holds the future any more.
    fn release(&self, task: TaskId);
    /// Cancels the task.
    fn cancel(&self, task: TaskId);
    /// Waits for the result, and fetches it.
    fn result(&self, task: TaskId) -> BoxFuture<'static, Result<Value, ClientError>>;
    /// Waits until the task has its output, without fetching it.
    fn finished(&self, task: TaskId) -> BoxFuture<'static, Result<(), ClientError>>;
    /// Waits until the scheduler has accepted the task.
    fn accepted(&self, task: TaskId) -> BoxFuture<'static, Result<(), ClientError>>;
    /// The state of the task, as far as it is known here.
    fn status(&self, task: TaskId) -> FutureStatus;
    /// The inline result: the output, if the completion message carried it.
    fn at_hand(&self, _: TaskId) -> Option<Value> {
        None
    }
    /// For a persisted output, the address of the client that can access it regardless of its job.
    fn keeper(&self) -> Option<usize> {
        None
    }
    /// The error of a future that was requested with another type than its task returns.
    fn type_error(&self) -> Option<&CodecError> {
        None
    }
}

/// A reference to a task's output. When the last one is dropped, the cluster may release the output.
pub struct FutureInner {
    task: TaskId,
    source: Arc<dyn ResultSource>,
}

impl FutureInner {
    /// The task's id.
    pub fn task(&self) -> TaskId {
        self.task
    }

    /// True if the result comes from this client.
    pub fn is_of<S: ResultSource>(&self, source: &S) -> bool {
        std::ptr::addr_eq(Arc::as_ptr(&self.source), source)
    }

    /// True if the output is persisted in the cluster, and accessible to this client.
    pub fn is_kept_for<S: ResultSource>(&self, client: &S) -> bool {
        self.source.keeper() == Some(std::ptr::from_ref(client).addr())
    }

    /// The error for an argument of a call that is not a future of the calling client.
    pub fn foreign_error(&self) -> ClientError {
        self.source.type_error().map_or(ClientError::ForeignFuture(self.task), |error| error.clone().into())
    }
}

impl fmt::Debug for FutureInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FutureInner({})", self.task)
    }
}

impl Drop for FutureInner {
    fn drop(&mut self) {
        self.source.release(self.task);
    }
}

/// A handle to the result of a submitted task. It can be passed to further calls before the task has finished.
///
/// The cluster keeps the output while any clone exists. Dropping the last one releases the output, and cancels the task
/// if nothing else depends on it. Awaiting the future itself waits until the scheduler has accepted the task, and
/// returns the future; [`result`](Future::result) waits for the output.
///
/// A call that is submitted for its effect needs no future, and would be cancelled when the future is dropped:
///
/// ```compile_fail
/// #![deny(unused_must_use)]
/// # fn run(submit: impl Fn() -> starling_runtime::task::Future<()>) {
/// submit();
/// # }
/// ```
///
/// `cluster.fire_and_forget(cluster.submit(call))` lets it run to its end.
#[must_use = "dropping it cancels the task: hold it, or pass it to `Cluster::fire_and_forget`"]
pub struct Future<T> {
    pub(super) inner: Arc<FutureInner>,
    result: PhantomData<fn() -> T>,
}

impl<T> Future<T> {
    /// A handle to the output of `task`, which is a `T`. Called by the client.
    pub fn new(task: TaskId, source: Arc<dyn ResultSource>) -> Future<T> {
        Future { inner: Arc::new(FutureInner { task, source }), result: PhantomData }
    }

    /// The task's id.
    pub fn task(&self) -> TaskId {
        self.inner.task
    }

    /// True if the result comes from this client.
    pub fn is_of<S: ResultSource>(&self, source: &S) -> bool {
        self.inner.is_of(source)
    }

    /// True if the output is persisted in the cluster, and accessible to this client.
    pub fn is_kept_for<S: ResultSource>(&self, client: &S) -> bool {
        self.inner.is_kept_for(client)
    }

    /// The last state of the task that its client has seen. Sends no request and does not block.
    pub fn status(&self) -> FutureStatus {
        self.inner.source.status(self.inner.task)
    }

    /// True if the client has seen the task finish, successfully or not.
    pub fn is_done(&self) -> bool {
        self.status().is_done()
    }

    /// Cancels the task and all its dependents, even if other futures refer to them. Those that have no output yet
    /// fail with [`FailureCause::Cancelled`](starling_core::failure::FailureCause::Cancelled). Does not block. A
    /// running task is signalled to stop (`starling::is_cancelled`), and its output is dropped.
    pub fn cancel(&self) {
        self.inner.source.cancel(self.inner.task);
    }

    /// Waits until the task has its output, without fetching it. May be called often, and from several tasks.
    pub async fn wait(&self) -> Result<(), ClientError> {
        self.inner.source.finished(self.inner.task).await
    }

    /// This future, for code that does not know its type.
    pub fn untyped(&self) -> Future<Value> {
        Future { inner: Arc::clone(&self.inner), result: PhantomData }
    }

    /// The output as it comes, live or encoded. For code that does not know its type, as with a call that
    /// [`Call::from_json`](super::Call::from_json) has made.
    pub async fn value(&self) -> Result<Value, ClientError> {
        self.inner.source.result(self.inner.task).await
    }
}

impl Future<Value> {
    /// Undoes [`untyped`](Future::untyped). A wrong type is an error when the output is used.
    #[doc(hidden)]
    pub fn typed<T>(self) -> Future<T> {
        Future { inner: self.inner, result: PhantomData }
    }
}

impl<T: Data> Future<T> {
    /// Waits for the output, and fetches it. May be called often. Dropping the returned future ends the wait, and not
    /// the task.
    pub async fn result(&self) -> Result<T, ClientError> {
        let output: Arc<T> = self.inner.source.result(self.inner.task).await?.get()?;
        Ok(Arc::unwrap_or_clone(output))
    }

    /// The output, if it was small enough to be inlined in the completion message. Does not fetch or block.
    pub fn at_hand(&self) -> Option<Arc<T>> {
        self.inner.source.at_hand(self.inner.task)?.get().ok()
    }

    /// The output, shared instead of copied when it is in this process.
    pub async fn shared(&self) -> Result<Arc<T>, ClientError> {
        Ok(self.inner.source.result(self.inner.task).await?.get()?)
    }
}

impl<T> Clone for Future<T> {
    fn clone(&self) -> Future<T> {
        Future { inner: Arc::clone(&self.inner), result: PhantomData }
    }
}

impl<T> fmt::Debug for Future<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Future({})", self.inner.task)
    }
}

impl<T: 'static> IntoFuture for Future<T> {
    type Output = Result<Future<T>, ClientError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.inner.source.accepted(self.inner.task).await?;
            Ok(self)
        })
    }
}
