//! The shards that a node owns, and the mailboxes of their entities. An entity has a task only while it has messages.
//!
//! ```text
//!            a message             its mailbox is empty
//! passive ------------> running <----------------------> idle ----------> passive
//!          (load state)                a message               idle timeout or limit
//! ```
//!
//! - `activation`: runs an entity. `committer`: its loads and commits. `passivation`: removes idle entities.
//! - `run`: one run of a handler. `runs`: all that have not ended.
//! - `posts`: handles an entity's posts. `inbox`: its position among them. `handover`: moves shards in a rollout.
//! - `mailbox`: an entity's queue. `serve`: the connections of other nodes' routers.

mod activation;
mod committer;
pub(crate) mod handover;
mod inbox;
mod mailbox;
pub(crate) mod passivation;
mod posts;
pub(crate) mod run;
pub(crate) mod runs;
pub(crate) mod serve;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable, FutureExt, join_all};
use lru::LruCache;
use parking_lot::Mutex;
use starling_context::Trace;
use starling_core::protocol::EntityLoad;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use self::activation::Activation;
use self::committer::Committer;
pub(crate) use self::committer::{BATCH_BYTES, BATCH_OPERATIONS_MAX};
pub(crate) use self::mailbox::ReplyTo;
use self::mailbox::{IncomingCall, Mailbox, Work};
use self::run::Call;
use self::runs::Runs;
use crate::entity_ref::DEADLINE_MAX;
use crate::error::EntityError;
use crate::ids::{EntityId, Epoch, MessageId, SHARDS, shard_of};
use crate::node::{EntityNode, EntityStats};
use crate::registry::EntityType;
use crate::router::CALL_OVERHEAD_BYTES;
use crate::wire::{Fence, Handover, Loan, Request, RequestId, ShardRoute, ToCoordinator};

/// The bound of all mailboxes together.
const QUEUED_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// The time that running handlers get to finish before their shard moves, unless its node leaves. Its other entities
/// wait meanwhile.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// That time if one of them has committed a change, since its call would fail.
pub(crate) const COMMITTED_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The entities of a node.
pub(crate) struct Host {
    /// The shards of the first type, then those of the second, and so on. `None` unless this node owns it.
    shards: Vec<Mutex<Option<Shard>>>,
    /// The node has applied all assignments up to this epoch.
    pub(crate) routes_version: watch::Sender<Epoch>,
    /// Has a permit for each free byte of [`QUEUED_BYTES_MAX`].
    capacity: Arc<Semaphore>,
    /// The number and the size of entities above which some are passivated.
    pub(crate) limits: Mutex<(usize, usize)>,
    /// Set when the node leaves: the time that running handlers get before their shard moves.
    pub(crate) drain_timeout: Mutex<Option<Duration>>,
    pub(crate) committer: Committer,
    pub(crate) runs: Runs,
}

struct Shard {
    /// Each running entity and each uncommitted operation has a clone.
    ownership: Arc<Ownership>,
    is_draining: bool,
    /// Set once an entity needs a host of another version.
    handover: Option<Handover>,
    entities: LruCache<Arc<str>, Slot>,
    /// The total of [`Slot::bytes`].
    bytes: usize,
}

/// A node's ownership of a shard in one epoch.
struct Ownership {
    fence: Fence,
    type_name: &'static str,
    since: Instant,
    /// Set if an earlier version hosts the type.
    loan: Option<Loan>,
    is_over: AtomicBool,
}

/// An entity in memory.
struct Slot {
    state: SlotState,
    last_used: Instant,
    /// The size of the entity when it was last idle.
    bytes: usize,
}

enum SlotState {
    /// `None` only while the entity is being started.
    Idle(Option<Box<Activation>>),
    Running(Box<Mailbox>),
}

impl Host {
    pub(crate) fn new(types: usize) -> Host {
        Host {
            shards: (0..types * SHARDS).map(|_| Mutex::default()).collect(),
            routes_version: watch::Sender::default(),
            capacity: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
            limits: Mutex::new((2_000_000, 1024 * 1024 * 1024)),
            drain_timeout: Mutex::default(),
            committer: Committer::new(),
            runs: Runs::new(types),
        }
    }

    fn shard(&self, type_index: usize, shard: u8) -> &Mutex<Option<Shard>> {
        &self.shards[type_index * SHARDS + usize::from(shard)]
    }

    /// Runs a function on the shard of an ownership, unless that is over.
    fn with_shard<T>(&self, ownership: &Arc<Ownership>, function: impl FnOnce(&mut Shard) -> T) -> Option<T> {
        let mut shard = self.shard(ownership.type_index(), ownership.fence.shard).lock();
        shard.as_mut().filter(|shard| Arc::ptr_eq(&shard.ownership, ownership)).map(function)
    }

    pub(crate) fn stats(&self) -> EntityStats {
        stats_of(&self.shards)
    }

    /// The load of each type.
    pub(crate) fn loads(&self) -> Vec<EntityLoad> {
        let load = |(type_index, shards)| {
            let (stats, mut load) = (stats_of(shards), EntityLoad::default());
            [load.shards, load.active, load.bytes] =
                [stats.shards, stats.active, stats.bytes].map(|count| count as u64);
            [load.handled, load.failed, load.stuck] = self.runs.counts(type_index);
            load
        };
        self.shards.chunks(SHARDS).enumerate().map(load).collect()
    }

    /// The shards that the node wants to keep. Between sessions it has only volatile ones.
    pub(crate) fn claims(&self) -> Vec<Fence> {
        let claim = |shard: &Shard| (!shard.is_draining).then_some(shard.ownership.fence);
        self.shards.iter().filter_map(|shard| shard.lock().as_ref().and_then(claim)).collect()
    }
}

fn stats_of(shards: &[Mutex<Option<Shard>>]) -> EntityStats {
    let mut stats = EntityStats::default();
    for shard in shards {
        if let Some(shard) = &*shard.lock() {
            stats.shards += 1;
            stats.active += shard.entities.len();
            stats.bytes += shard.bytes;
        }
    }
    stats
}

impl Ownership {
    fn type_index(&self) -> usize {
        self.fence.type_index as usize
    }

    fn request_id<'a>(&self, key: &'a str, sequence: u64) -> RequestId<'a> {
        RequestId { type_name: self.type_name, key, sequence, epoch: self.fence.epoch }
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }
}

impl Shard {
    fn new(ownership: Arc<Ownership>, is_draining: bool) -> Shard {
        Shard { ownership, is_draining, handover: None, entities: LruCache::unbounded(), bytes: 0 }
    }

    /// The mailbox of an entity. Starts its task unless it is running.
    fn mailbox(&mut self, node: &Arc<EntityNode>, key: &str, now: Instant) -> &mut Mailbox {
        let key = match self.entities.get_key_value(key) {
            Some((key, _)) => Arc::clone(key),
            None => Arc::from(key),
        };
        let ownership = &self.ownership;
        let start = |activation| {
            let (task, registration) = AbortHandle::new_pair();
            let run = activation::run(Arc::clone(node), Arc::clone(ownership), Arc::clone(&key), activation);
            node.environment.spawn_handler(Box::pin(Abortable::new(run, registration).map(drop)));
            SlotState::Running(Box::new(Mailbox::new(task)))
        };
        let slot =
            self.entities.get_or_insert_mut(Arc::clone(&key), || Slot { state: start(None), last_used: now, bytes: 0 });
        slot.last_used = now;
        if let SlotState::Idle(activation) = &mut slot.state {
            slot.state = start(activation.take());
        }
        match &mut slot.state {
            SlotState::Running(mailbox) => mailbox,
            SlotState::Idle(_) => unreachable!("the entity was just started"),
        }
    }

    fn running_mailbox(&mut self, key: &str) -> Option<&mut Mailbox> {
        match &mut self.entities.peek_mut(key)?.state {
            SlotState::Running(mailbox) => Some(mailbox),
            SlotState::Idle(_) => None,
        }
    }

    /// Takes an entity's next work. If there is none, the entity becomes idle, and its task must end.
    fn next_work(&mut self, key: &str, activation: &mut Option<Box<Activation>>) -> Option<Work> {
        let now = Instant::now();
        let slot = self.entities.get_mut(key)?;
        let SlotState::Running(mailbox) = &mut slot.state else { return None };
        slot.last_used = now;
        // The next owner gets the calls of a draining shard from their routers.
        if let Some(work) = mailbox.pop(now).filter(|_| !self.is_draining) {
            return Some(work);
        }
        mailbox.detach_task();
        let activation = activation.take()?;
        let bytes = activation.bytes();
        self.bytes = self.bytes - std::mem::replace(&mut slot.bytes, bytes) + bytes;
        slot.state = SlotState::Idle(Some(activation));
        None
    }
}

/// Queues a request for its entity. A request of another epoch is ignored.
pub(crate) fn deliver(
    node: &Arc<EntityNode>,
    type_index: usize,
    request: Request<'_>,
    trace: Option<Trace>,
    reply_to: ReplyTo,
    now: Instant,
) -> Result<(), EntityError> {
    let Request { key, epoch, id, first_unanswered, timeout_ms, is_resent, message, payload, .. } = request;
    let mut shard = node.host.shard(type_index, shard_of(key)).lock();
    let Some(shard) = shard.as_mut().filter(|shard| shard.ownership.fence.epoch == epoch && !shard.is_draining) else {
        return Ok(());
    };
    let (name, handler) = match node.types[type_index].handler(message) {
        Ok(handler) => (handler.message, Ok(handler.run)),
        Err(error) if node.types[type_index].is_durable() => ("unknown", Err(Box::new(error))),
        Err(error) => return Err(error),
    };
    let bytes = (CALL_OVERHEAD_BYTES + payload.len()) as u32;
    let permit = Arc::clone(&node.host.capacity).try_acquire_many_owned(bytes).map_err(|_| EntityError::Full)?;
    let deadline = now + Duration::from_millis(timeout_ms.into()).min(DEADLINE_MAX);
    let payload = Bytes::copy_from_slice(payload);
    let call = Call { id, first_unanswered, deadline, name, payload, trace, reply_to };
    shard.mailbox(node, key, now).push(IncomingCall { call, is_resent, handler, _permit: permit }, now)
}

/// Lets an entity read its inbox.
pub(crate) fn wake_for_mail(node: &Arc<EntityNode>, entity: &EntityId) {
    with_shard_of(node, entity, |shard| {
        let has_inbox = node.types[shard.ownership.type_index()].is_durable();
        (has_inbox && !shard.is_draining).then(|| shard.mailbox(node, &entity.key, Instant::now()).has_mail = true)
    });
}

/// Lets an entity handle its due reminders.
pub(crate) fn wake(node: &Arc<EntityNode>, entity: &EntityId, now_ms: u64) {
    with_shard_of(node, entity, |shard| {
        (!shard.is_draining).then(|| shard.mailbox(node, &entity.key, Instant::now()).wake_ms = Some(now_ms))
    });
}

/// Returns whether a call is in the entity's mailbox or in its handler.
pub(crate) fn is_unhandled(node: &EntityNode, entity: &EntityId, call: MessageId) -> bool {
    with_shard_of(node, entity, |shard| Some(shard.running_mailbox(&entity.key)?.contains(call))).unwrap_or(false)
}

/// Rejects the call from the first entity of a cycle to the second, unless its handler has started.
pub(crate) fn break_cycle(node: &EntityNode, call: MessageId, cycle: &[EntityId]) {
    let Some(entity) = cycle.get(1) else { return };
    let withdraw = |shard: &mut Shard| {
        let copies = shard.running_mailbox(&entity.key)?.extract(|other| other.id == call);
        Some((copies, shard.ownership.request_id(&entity.key, call.sequence)))
    };
    let Some((copies, request)) = with_shard_of(node, entity, withdraw) else { return };
    for copy in copies {
        copy.reply_to.reject(node, request, EntityError::Cycle(cycle.iter().map(EntityId::to_string).collect()));
    }
}

fn with_shard_of<T>(node: &EntityNode, entity: &EntityId, function: impl FnOnce(&mut Shard) -> Option<T>) -> Option<T> {
    node.host.shard(node.find_type(&entity.type_name)?, shard_of(&entity.key)).lock().as_mut().and_then(function)
}

/// Applies the coordinator's route of a shard. `None` if this node does not own it.
pub(crate) fn assign(
    node: &Arc<EntityNode>,
    type_index: usize,
    index: u8,
    route: Option<ShardRoute>,
    loan: Option<Loan>,
) {
    let mut shard = node.host.shard(type_index, index).lock();
    if let Some(former) = shard.take_if(|shard| Some(shard.ownership.fence.epoch) != route.map(|route| route.epoch)) {
        release(node, former);
    }
    let Some(route) = route.filter(|_| !node.closed.is_cancelled()) else { return };
    let fence = Fence { type_index: type_index as u32, shard: index, epoch: route.epoch };
    match shard.as_mut() {
        None if route.is_draining => node.session.send(&ToCoordinator::Released(fence)),
        None => {
            let ownership = Arc::new(Ownership {
                fence,
                type_name: node.types[type_index].name,
                since: Instant::now(),
                loan,
                is_over: AtomicBool::new(false),
            });
            *shard = Some(Shard::new(ownership, false));
        }
        Some(shard) if route.is_draining && !shard.is_draining => {
            shard.is_draining = true;
            node.spawn(drain(Arc::clone(node), Arc::clone(&shard.ownership)));
        }
        Some(_) => {}
    }
}

/// Releases a shard once its running handlers have finished and their changes are committed.
async fn drain(node: Arc<EntityNode>, ownership: Arc<Ownership>) {
    let time_limit = *node.host.drain_timeout.lock();
    wait_for_handlers(&ownership, time_limit.unwrap_or(DRAIN_TIMEOUT)).await;
    let has_committed =
        || node.host.runs.of_shard(&ownership).iter().any(|run| run.has_committed.load(Ordering::Relaxed));
    if time_limit.is_none() && has_committed() {
        wait_for_handlers(&ownership, COMMITTED_DRAIN_TIMEOUT - DRAIN_TIMEOUT).await;
    }
    finish_drain(&node, &ownership, ToCoordinator::Released(ownership.fence)).await;
}

async fn wait_for_handlers(ownership: &Arc<Ownership>, time_limit: Duration) {
    let deadline = Instant::now() + time_limit;
    // The shard and this task have a reference each.
    while Arc::strong_count(ownership) > 2 && Instant::now() < deadline {
        sleep(DRAIN_POLL_INTERVAL).await;
    }
}

/// Cancels the remaining handlers of a shard, releases it, and tells the coordinator.
async fn finish_drain(node: &EntityNode, ownership: &Arc<Ownership>, notice: ToCoordinator) {
    let cancelled = node.host.runs.of_shard(ownership);
    let _ = timeout(DRAIN_TIMEOUT, join_all(cancelled.iter().map(|run| run.excuse_attempt(true)))).await;
    let mut shard = node.host.shard(ownership.type_index(), ownership.fence.shard).lock();
    if let Some(drained) = shard.take_if(|shard| Arc::ptr_eq(&shard.ownership, ownership)) {
        // Routes that are on their way may still name this epoch. Serving it again would skip the dropped calls.
        *shard = Some(Shard::new(Arc::clone(ownership), true));
        release(node, drained);
        node.session.send(&notice);
    }
}

/// Drops all shards of the types that match.
pub(crate) fn release_all(node: &EntityNode, matches: fn(&EntityType) -> bool) {
    for (shards, _) in node.host.shards.chunks(SHARDS).zip(&node.types).filter(|(_, definition)| matches(definition)) {
        shards.iter().filter_map(|shard| shard.lock().take()).for_each(|shard| release(node, shard));
    }
}

fn release(node: &EntityNode, shard: Shard) {
    shard.ownership.is_over.store(true, Ordering::SeqCst);
    if !shard.entities.is_empty() {
        drop_on_handler_thread(node, shard);
    }
}

/// The destructors of entities are the program's code.
fn drop_on_handler_thread(node: &EntityNode, entities: impl Send + 'static) {
    node.environment.spawn_handler(Box::pin(async move { drop(entities) }));
}
