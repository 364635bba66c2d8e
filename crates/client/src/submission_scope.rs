//! Tells a listener about the calls that a piece of work submits, through whichever handle of the cluster.
//!
//! The Python host counts the tasks of a computation in this way. A query submits through handles that its session and
//! its tables have stored long before, so the listener belongs to the running future, and not to a handle. Spawned
//! tasks and threads do not inherit it: pass [`SubmissionScope::current`] to them.

use std::sync::{Arc, Weak};

use starling_core::ids::TaskId;

tokio::task_local! {
    static CURRENT: SubmissionScope;
}

/// Learns of the calls that are submitted within a [`SubmissionScope`].
pub trait SubmissionListener: Send + Sync {
    /// Called after a call was queued, without any lock of the client. `name` is its label, or else its function's
    /// name. It must not block.
    fn on_submit(&self, task: TaskId, name: &str, inputs: &[TaskId]);

    /// The same for an input set, which never runs.
    fn on_submit_input_set(&self, set: TaskId, members: &[TaskId]);
}

/// A listener for submissions, which it does not keep alive. The default has none.
#[derive(Clone, Debug, Default)]
pub struct SubmissionScope(Option<Weak<dyn SubmissionListener>>);

impl SubmissionScope {
    /// The scope that reports to this listener.
    pub fn of<L: SubmissionListener + 'static>(listener: &Arc<L>) -> SubmissionScope {
        let listener: Weak<L> = Arc::downgrade(listener);
        SubmissionScope(Some(listener))
    }

    /// The scope within which the caller runs.
    pub fn current() -> SubmissionScope {
        CURRENT.try_with(SubmissionScope::clone).unwrap_or_default()
    }

    /// Polls a future within this scope.
    pub fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Calls a function within this scope.
    pub fn call<T>(self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self, work)
    }

    /// The listener of the current scope, if it still exists.
    pub(crate) fn listener() -> Option<Arc<dyn SubmissionListener>> {
        CURRENT.try_with(|scope| scope.0.as_ref()?.upgrade()).ok().flatten()
    }
}
