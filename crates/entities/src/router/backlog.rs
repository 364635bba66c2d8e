//! The calls to one entity that cannot be queued yet, because their window is full or the node [holds](super::hold) calls
//! back. They get their sequence numbers in the order of sending.
//!
//! One task admits them all. So the order does not depend on when their callers are polled.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::{RouterShard, Source, Submission, WINDOW, cycles, enqueue};
use crate::error::EntityError;
use crate::ids::shard_of;
use crate::node::EntityNode;

/// The interval at which a waiting handler looks up the call behind which it waits.
const CYCLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The bound on the unanswered calls of one [`Source`] to one entity, and the calls that wait before it.
pub(super) struct Window {
    pub(super) permits: Arc<Semaphore>,
    /// `Some` while a task admits calls. Each call has a caller that waits, which bounds their number.
    backlog: Option<VecDeque<WaitingCall>>,
}

struct WaitingCall {
    submission: Submission,
    /// Gets the sequence number. A call whose receiver is closed is withdrawn.
    admitted: oneshot::Sender<u64>,
}

/// Identifies a backlog.
#[derive(Clone)]
pub(super) struct BacklogId {
    type_index: usize,
    key: Arc<str>,
    source: Source,
}

impl Window {
    pub(super) fn new() -> Window {
        Window { permits: Arc::new(Semaphore::new(WINDOW)), backlog: None }
    }

    /// The permits for a call, if it need not wait.
    pub(super) fn try_admit(
        &self,
        node: &EntityNode,
        submission: &Submission,
        source: Source,
    ) -> Option<[OwnedSemaphorePermit; 2]> {
        if self.backlog.is_some() || node.router.hold.applies_to(source) {
            return None;
        }
        let window = Arc::clone(&self.permits).try_acquire_many_owned(submission.window_units()).ok()?;
        let capacity = Arc::clone(&node.router.capacity).try_acquire_many_owned(submission.bytes()).ok()?;
        Some([window, capacity])
    }

    /// Adds a call to the backlog. The results are for [`wait_for_admission`].
    pub(super) fn defer(
        &mut self,
        node: &Arc<EntityNode>,
        submission: Submission,
        source: Source,
    ) -> (BacklogId, oneshot::Receiver<u64>) {
        let content = &submission.content;
        let id = BacklogId { type_index: content.type_index, key: Arc::clone(&content.key), source };
        let backlog = self.backlog.get_or_insert_with(|| {
            node.router.backlogs.fetch_add(1, Ordering::AcqRel);
            node.spawn(admit_all(Arc::clone(node), id.clone(), Arc::clone(&self.permits)));
            VecDeque::new()
        });
        if backlog.len() == backlog.capacity() {
            backlog.retain(|call| !call.admitted.is_closed());
            // The spare capacity keeps these passes rare.
            backlog.reserve(backlog.len());
        }
        let (admitted, admission) = oneshot::channel();
        backlog.push_back(WaitingCall { submission, admitted });
        (id, admission)
    }
}

/// Waits for the sequence number of a deferred call. After an error, the call was not sent.
pub(super) async fn wait_for_admission(
    node: &EntityNode,
    id: BacklogId,
    mut admission: oneshot::Receiver<u64>,
    deadline: Instant,
) -> Result<u64, EntityError> {
    let error = tokio::select! {
        biased;
        admitted = &mut admission => return admitted.map_err(|_| EntityError::Closed),
        () = sleep_until(deadline) => match node.router.hold.applies_to(id.source) {
            true => EntityError::Unavailable("the leader is stopping, and calls wait for its successor".to_owned()),
            false => EntityError::Full,
        },
        cycle = find_cycle(node, &id), if id.source == Source::Handler => cycle,
    };
    admission.close();
    admission.try_recv().map_err(|_| error)
}

/// Returns once the window can never have room, because its entity waits for the current handler.
async fn find_cycle(node: &EntityNode, id: &BacklogId) -> EntityError {
    loop {
        // While the oldest call is unhandled, so are all others. No call has the sequence number 0.
        let oldest = oldest_call_if_full(node, id).unwrap_or(0);
        let wait = cycles::wait_behind(node, node.entity_id(id.type_index, Arc::clone(&id.key)), oldest);
        if let Ok(cycle) = timeout(CYCLE_CHECK_INTERVAL, wait).await {
            return cycle;
        }
    }
}

/// The sequence number of the oldest unanswered call to an entity. `None` if the backlog waits for something else than
/// room in its window.
fn oldest_call_if_full(node: &EntityNode, id: &BacklogId) -> Option<u64> {
    let mut shard = node.router.shard(id.type_index, shard_of(&id.key)).lock();
    let queue = shard.queues.get_mut(&id.key)?;
    let window = queue.window(id.source);
    let next_units = window.backlog.as_ref()?.front().map_or(1, |call| call.submission.window_units());
    let is_full = window.permits.available_permits() < next_units as usize;
    queue.calls.front().filter(|_| is_full).map(|call| call.sequence)
}

/// Queues the calls of a backlog until it is empty. `window` keeps the entity's queue in use meanwhile.
async fn admit_all(node: Arc<EntityNode>, id: BacklogId, window: Arc<Semaphore>) {
    let shard = node.router.shard(id.type_index, shard_of(&id.key));
    loop {
        let next = take_next(&mut shard.lock(), &id);
        let Some(WaitingCall { submission, mut admitted }) = next else { break };
        let permits = tokio::select! {
            biased;
            () = admitted.closed() => continue,
            permits = acquire(&node, &window, submission.window_units(), submission.bytes(), id.source) => permits,
        };
        let Some(permits) = permits else { break };
        // The caller learns of the call under this lock, so that its next flush finds the call.
        let mut shard = shard.lock();
        if node.router.capacity.is_closed() {
            break;
        }
        let (mut call, now) = (submission.into_call(&node.router, permits), Instant::now());
        call.extend_if_tell(now);
        if admitted.send(call.sequence).is_ok()
            && let Some((call, error)) = enqueue(&node, &mut shard, call, now)
        {
            call.reject(error);
        }
    }
    node.router.backlogs.fetch_sub(1, Ordering::AcqRel);
}

/// Takes the first call of a backlog. If there is none, the backlog ends.
fn take_next(shard: &mut RouterShard, id: &BacklogId) -> Option<WaitingCall> {
    let queue = shard.queues.get_mut(&id.key)?;
    let backlog = &mut queue.window(id.source).backlog;
    let next = backlog.as_mut()?.pop_front();
    if next.is_none() {
        *backlog = None;
    }
    next
}

/// `None` if the node has closed.
async fn acquire(
    node: &EntityNode,
    window: &Arc<Semaphore>,
    window_units: u32,
    bytes: u32,
    source: Source,
) -> Option<[OwnedSemaphorePermit; 2]> {
    let window = Arc::clone(window).acquire_many_owned(window_units).await.ok()?;
    if node.router.hold.applies_to(source) {
        node.router.hold.wait_for_release().await;
    }
    let capacity = Arc::clone(&node.router.capacity).acquire_many_owned(bytes).await.ok()?;
    Some([window, capacity])
}
