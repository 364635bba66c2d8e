//! Gives a shard up in good order: its running handlers finish, and their changes are committed.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{Ownership, Shard, release};
use crate::node::EntityNode;
use crate::wire::ToCoordinator;

/// The time for committing that cancelled handlers have not crashed their process.
pub(crate) const EXCUSE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Releases a shard that the coordinator wants back.
pub(super) async fn run(node: Arc<EntityNode>, ownership: Arc<Ownership>) {
    wait_for_handlers(&node, &ownership).await;
    finish(&node, &ownership, ToCoordinator::Released(ownership.fence)).await;
}

/// Waits for at most the node's `drain_timeout`, or for what its shutdown has left of that. The shard's other entities
/// wait meanwhile.
pub(super) async fn wait_for_handlers(node: &EntityNode, ownership: &Arc<Ownership>) {
    let timeout_at = Instant::now() + node.host.drain_timeout;
    let deadline = || node.host.leave_deadline.lock().map_or(timeout_at, |deadline| deadline.min(timeout_at));
    // The shard and this task have a reference each.
    while Arc::strong_count(ownership) > 2 && Instant::now() < deadline() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Cancels the remaining handlers of a shard, releases it, and tells the coordinator.
pub(super) async fn finish(node: &EntityNode, ownership: &Arc<Ownership>, notice: ToCoordinator) {
    let cancelled = node.host.runs.of_shard(ownership);
    let _ = timeout(EXCUSE_TIMEOUT, join_all(cancelled.iter().map(|run| run.excuse_attempt(true)))).await;
    let mut shard = node.host.shard(ownership.type_index(), ownership.fence.shard).lock();
    if let Some(drained) = shard.take_if(|shard| Arc::ptr_eq(&shard.ownership, ownership)) {
        // Routes that are on their way may still name this epoch. Serving it again would skip the dropped calls.
        *shard = Some(Shard::new(Arc::clone(ownership), true));
        release(node, drained);
        node.session.send(&notice);
    }
}
