//! Profiles the tasks of this node when other nodes ask for that. It needs no thread of the worker.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_runtime::profile::{ProfileTable, TaskThreads, sample};

type Profiling = BoxFuture<'static, Arc<ProfileTable>>;

pub(crate) struct Profiler {
    node: NodeId,
    /// Set when the worker starts.
    threads: OnceLock<Arc<TaskThreads>>,
    /// The last profile, which can be upgraded as long as it is being taken.
    last: Mutex<Option<WeakShared<Profiling>>>,
}

impl Profiler {
    pub(crate) fn new(node: NodeId) -> Profiler {
        Profiler { node, threads: OnceLock::new(), last: Mutex::default() }
    }

    /// Has profiles contain the tasks on these threads.
    pub(crate) fn follow(&self, threads: Arc<TaskThreads>) {
        // This is called once, since a node has one worker for its whole life.
        let _ = self.threads.set(threads);
    }

    /// Takes a profile for this time. If one is being taken already, waits for that one instead.
    pub(crate) async fn profile(&self, duration: Duration) -> Arc<ProfileTable> {
        self.join(duration).await
    }

    fn join(&self, duration: Duration) -> Shared<Profiling> {
        let mut last = self.last.lock();
        let taken = last.as_ref().and_then(WeakShared::upgrade).filter(|taken| taken.peek().is_none());
        taken.unwrap_or_else(|| {
            let begun = self.begin(duration);
            *last = begun.downgrade();
            begun
        })
    }

    fn begin(&self, duration: Duration) -> Shared<Profiling> {
        let (node, threads) = (self.node, self.threads.get().cloned());
        let sampling = tokio::task::spawn_blocking(move || {
            Arc::new(ProfileTable::from(&sample(node, threads.as_deref(), duration)))
        });
        let profiling: Profiling = Box::pin(async move {
            sampling.await.unwrap_or_else(|error| {
                tracing::error!(%error, "the tasks could not be profiled");
                Arc::default()
            })
        });
        let profiling = profiling.shared();
        // It goes on for others, even if the one who has asked first is gone.
        drop(tokio::spawn(profiling.clone()));
        profiling
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_asks_meanwhile_gets_the_same_profile() {
        let profiler = Profiler::new(NodeId::default());
        let duration = Duration::from_millis(50);
        let (one, other) = tokio::join!(profiler.profile(duration), profiler.profile(duration));
        assert!(Arc::ptr_eq(&one, &other));
    }

    #[tokio::test]
    async fn who_asks_afterwards_gets_another_profile() {
        let profiler = Profiler::new(NodeId::default());
        let duration = Duration::from_millis(1);
        let (one, other) = (profiler.profile(duration).await, profiler.profile(duration).await);
        assert!(!Arc::ptr_eq(&one, &other));
    }
}
