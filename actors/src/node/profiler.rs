//! Profiles this node's tasks on request, without using a worker thread.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_runtime::profile::{ProfileTable, TaskThreads, sample};

type ProfileFuture = BoxFuture<'static, Arc<ProfileTable>>;

pub(crate) struct Profiler {
    node: NodeId,
    /// Set when the worker starts.
    threads: OnceLock<Arc<TaskThreads>>,
    /// A weak handle to the latest profile, valid while it is being recorded.
    latest: Mutex<Option<WeakShared<ProfileFuture>>>,
}

impl Profiler {
    pub(crate) fn new(node: NodeId) -> Profiler {
        Profiler { node, threads: OnceLock::new(), latest: Mutex::default() }
    }

    /// Sets the task threads to sample.
    pub(crate) fn set_threads(&self, threads: Arc<TaskThreads>) {
        // This is called once, since a node has one worker for its whole life.
        let _ = self.threads.set(threads);
    }

    /// Records a profile for `duration`. If one is already being recorded, waits for that one instead.
    pub(crate) async fn profile(&self, duration: Duration) -> Arc<ProfileTable> {
        self.join_or_start(duration).await
    }

    fn join_or_start(&self, duration: Duration) -> Shared<ProfileFuture> {
        let mut latest = self.latest.lock();
        let in_progress =
            latest.as_ref().and_then(WeakShared::upgrade).filter(|in_progress| in_progress.peek().is_none());
        in_progress.unwrap_or_else(|| {
            let started = self.start_sampling(duration);
            *latest = started.downgrade();
            started
        })
    }

    fn start_sampling(&self, duration: Duration) -> Shared<ProfileFuture> {
        let (node, threads) = (self.node, self.threads.get().cloned());
        let sampling = tokio::task::spawn_blocking(move || {
            Arc::new(ProfileTable::from(&sample(node, threads.as_deref(), duration)))
        });
        let profiling: ProfileFuture = Box::pin(async move {
            sampling.await.unwrap_or_else(|error| {
                tracing::error!(%error, "the tasks could not be profiled");
                Arc::default()
            })
        });
        let profiling = profiling.shared();
        // Profiling continues for other callers if the first caller is cancelled.
        drop(tokio::spawn(profiling.clone()));
        profiling
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn concurrent_requests_share_a_profile() {
        let profiler = Profiler::new(NodeId::default());
        let duration = Duration::from_millis(50);
        let (one, other) = tokio::join!(profiler.profile(duration), profiler.profile(duration));
        assert!(Arc::ptr_eq(&one, &other));
    }

    #[tokio::test]
    async fn a_later_request_gets_a_new_profile() {
        let profiler = Profiler::new(NodeId::default());
        let duration = Duration::from_millis(1);
        let (one, other) = (profiler.profile(duration).await, profiler.profile(duration).await);
        assert!(!Arc::ptr_eq(&one, &other));
    }
}
