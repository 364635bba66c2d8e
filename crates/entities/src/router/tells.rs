//! Keeps the failures of tells until a flush reports them.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Completion, cycles};
use crate::error::EntityError;
use crate::ids::shard_of;
use crate::node::EntityNode;

/// The number of entities for which the failures of dropped addresses are kept. Older ones are only in the log.
const UNREPORTED_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("it is not zero");

/// The number of failed tells, and the first error.
type Failures = (u64, String);

/// The failures of one address's tells. The address and its unanswered tells share this.
pub(crate) struct TellFailures {
    node: Arc<EntityNode>,
    type_index: usize,
    key: Arc<str>,
    failures: Mutex<Option<Failures>>,
}

/// The failures of dropped addresses, by type and key. The next flush of any address of the entity reports them.
pub(super) struct UnreportedFailures(Mutex<LruCache<(usize, Arc<str>), Failures>>);

impl UnreportedFailures {
    pub(super) fn new() -> UnreportedFailures {
        UnreportedFailures(Mutex::new(LruCache::sparse(UNREPORTED_MAX)))
    }
}

impl TellFailures {
    pub(crate) fn new(node: Arc<EntityNode>, type_index: usize, key: Arc<str>) -> TellFailures {
        TellFailures { node, type_index, key, failures: Mutex::default() }
    }

    pub(super) fn record(&self, message: &str, error: &EntityError) {
        // Nobody wants the answer to a tell.
        if matches!(error, EntityError::Reply(_)) {
            return;
        }
        let first_failure = || {
            tracing::warn!(key = ?self.key, message, %error, "a tell has failed; `flush` reports further failures");
            (0, error.to_string())
        };
        self.failures.lock().get_or_insert_with(first_failure).0 += 1;
    }

    /// Waits for the node's earlier tells to the entity, and reports the failures.
    pub(crate) async fn flush(&self) -> Result<(), EntityError> {
        let TellFailures { node, type_index, key, failures } = self;
        let end = node.router.next_sequence.load(Ordering::Relaxed);
        while let Some((sequence, finished)) = self.watch_last_tell(end) {
            tokio::select! {
                biased;
                // The sender is dropped with the call.
                _ = finished => {}
                cycle = cycles::wait_behind(node, node.entity_id(*type_index, Arc::clone(key)), sequence) => return Err(cycle),
            }
        }
        if node.closed.is_cancelled() {
            return Err(EntityError::Closed);
        }
        let unreported = node.router.unreported.0.lock().pop(&(*type_index, Arc::clone(key)));
        let all = failures
            .lock()
            .take()
            .into_iter()
            .chain(unreported)
            .reduce(|(count, first), (more, _)| (count + more, first));
        all.map_or(Ok(()), |(count, first)| Err(EntityError::Undelivered { count, first }))
    }

    /// The last unanswered tell before the sequence number `end`, and a signal of its completion.
    fn watch_last_tell(&self, end: u64) -> Option<(u64, oneshot::Receiver<()>)> {
        let mut shard = self.node.router.shard(self.type_index, shard_of(&self.key)).lock();
        let calls = shard.queues.get_mut(&self.key)?.calls.iter_mut().rev();
        calls.filter(|call| call.sequence < end).find_map(|call| {
            let Completion::Tell { flushes, .. } = &mut call.completion else { return None };
            let (flush, finished) = oneshot::channel();
            flushes.push(flush);
            Some((call.sequence, finished))
        })
    }
}

impl Drop for TellFailures {
    fn drop(&mut self) {
        if let Some((count, first)) = self.failures.get_mut().take() {
            let mut unreported = self.node.router.unreported.0.lock();
            unreported.get_or_insert_mut((self.type_index, Arc::clone(&self.key)), || (0, first)).0 += count;
        }
    }
}
