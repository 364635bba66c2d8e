//! The shards that a node owns, and the mailboxes of their entities. An entity has a task only while it has messages.
//!
//! ```text
//!            a message             its mailbox is empty
//! passive ------------> running <----------------------> idle ----------> passive
//!          (load state)                a message               idle timeout or limit
//! ```
//!
//! - `activation`: runs an entity. `committer`: its loads and commits. `passivation`: removes idle entities.
//! - `run`: one run of a handler. `ending`: its result. `keys`: its idempotency key. `runs`: all that have not ended.
//! - `pace`: refuses calls under overload. `permits`: limits concurrent handlers. `drain`: gives a shard up.
//! - `posts`: handles an entity's posts. `inbox`: its position among them. `handover`: moves shards in a rollout.
//! - `mailbox`: an entity's queue. `serve`: the connections of other nodes' routers.

mod activation;
mod committer;
pub(crate) mod drain;
mod ending;
pub(crate) mod handover;
mod in_flight;
mod inbox;
mod keys;
mod mailbox;
mod pace;
pub(crate) mod passivation;
mod permits;
mod posts;
pub(crate) mod run;
pub(crate) mod runs;
pub(crate) mod serve;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable, FutureExt};
use lru::LruCache;
use parking_lot::Mutex;
use starling_context::Trace;
use starling_core::protocol::EntityLoad;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::activation::Activation;
use self::committer::Committer;
pub(crate) use self::committer::{BATCH_BYTES, BATCH_OPERATIONS_MAX, BatchAnswer};
pub(crate) use self::in_flight::{PIPELINED_OPERATIONS_MAX, batches_in_flight_max};
pub(crate) use self::mailbox::ReplyTo;
use self::mailbox::{IncomingCall, Mailbox, Work};
use self::permits::Limit;
use self::run::Call;
use self::runs::Runs;
use crate::entity_ref::DEADLINE_MAX;
use crate::envelope::Envelope;
use crate::error::EntityError;
use crate::idempotency;
use crate::ids::{EntityId, Epoch, MessageId, SHARDS, shard_of};
use crate::node::{EntityNode, EntityStats};
use crate::registry::EntityType;
use crate::router::{CALL_OVERHEAD_BYTES, cycles};
use crate::wire::{Fence, Handover, Loan, Request, RequestId, ShardRoute, ToCoordinator};

/// The bound of all mailboxes together.
const QUEUED_BYTES_MAX: usize = 1024 * 1024 * 1024;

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
    /// The size of the cluster's idempotency keys at which this node refuses new ones.
    pub(crate) key_bytes_max: AtomicU64,
    /// For each type, the limit on its concurrent handlers.
    type_limits: Vec<Option<Limit>>,
    /// The time that running handlers get before their shard moves.
    pub(crate) drain_timeout: Duration,
    /// True once the node shuts down. It then starts no more posts and reminders.
    pub(crate) is_shutting_down: AtomicBool,
    /// Set when the node gives up its shards: the time by which all handlers must have finished.
    pub(crate) leave_deadline: Mutex<Option<Instant>>,
    pub(crate) committer: Committer,
    pub(crate) runs: Runs,
}

struct Shard {
    /// Each running entity and each uncommitted operation has a clone.
    ownership: Arc<Ownership>,
    is_draining: bool,
    /// Each call has a clone until it is handled.
    queued_calls: Arc<()>,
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
    /// Cancelled when the shard starts to drain.
    draining: CancellationToken,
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
    pub(crate) fn new(types: &[&EntityType], drain_timeout: Duration) -> Host {
        Host {
            shards: (0..types.len() * SHARDS).map(|_| Mutex::default()).collect(),
            routes_version: watch::Sender::default(),
            capacity: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
            limits: Mutex::new((2_000_000, 1024 * 1024 * 1024)),
            key_bytes_max: AtomicU64::new(idempotency::TOTAL_BYTES_DEFAULT),
            type_limits: types.iter().map(|definition| definition.concurrency_max.map(Limit::new)).collect(),
            // No call waits for longer.
            drain_timeout: drain_timeout.min(DEADLINE_MAX),
            is_shutting_down: AtomicBool::new(false),
            leave_deadline: Mutex::default(),
            committer: Committer::new(),
            runs: Runs::new(types.len()),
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

    /// The number of calls in the mailboxes and handlers of a type.
    pub(crate) fn queued_calls(&self, type_index: usize) -> u64 {
        let count = |shard: &Shard| Arc::strong_count(&shard.queued_calls) as u64 - 1;
        (0..=u8::MAX).filter_map(|shard| self.shard(type_index, shard).lock().as_ref().map(count)).sum()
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
        let entities = LruCache::unbounded();
        Shard { ownership, is_draining, queued_calls: Arc::default(), handover: None, entities, bytes: 0 }
    }

    /// Lets the shard take no more work. Returns false if it was draining already.
    fn start_draining(&mut self) -> bool {
        self.ownership.draining.cancel();
        !std::mem::replace(&mut self.is_draining, true)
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
            SlotState::Running(Box::new(Mailbox::new(task, now)))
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
    fn next_work(&mut self, node: &EntityNode, key: &str, activation: &mut Option<Box<Activation>>) -> Option<Work> {
        let now = Instant::now();
        let slot = self.entities.get_mut(key)?;
        let SlotState::Running(mailbox) = &mut slot.state else { return None };
        slot.last_used = now;
        // The next owner gets the calls of a draining shard from their routers.
        if let Some(work) = mailbox.pop(now, || starts_background_work(node)).filter(|_| !self.is_draining) {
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

/// Returns whether the node starts posts and reminders. It does not if they might be cancelled by a shutdown, of this
/// node or of the leader. They are stored, so the coordinator wakes their entities again.
fn starts_background_work(node: &EntityNode) -> bool {
    !node.host.is_shutting_down.load(Ordering::Relaxed) && !node.router.hold.is_active()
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
    let bytes = (CALL_OVERHEAD_BYTES + payload.len()) as u32;
    let (cbor, envelope) = Envelope::open(payload);
    let payload = Bytes::copy_from_slice(cbor);
    let mut shard = node.host.shard(type_index, shard_of(key)).lock();
    let Some(shard) = shard.as_mut().filter(|shard| shard.ownership.fence.epoch == epoch && !shard.is_draining) else {
        return Ok(());
    };
    let (name, handler) = match node.types[type_index].handler(message) {
        Ok(handler) => (handler.message, Ok(handler.run)),
        Err(error) if node.types[type_index].is_durable() => ("unknown", Err(Box::new(error))),
        Err(error) => return Err(error),
    };
    let permit = Arc::clone(&node.host.capacity).try_acquire_many_owned(bytes).map_err(|_| EntityError::Full)?;
    let deadline = now + Duration::from_millis(timeout_ms.into()).min(DEADLINE_MAX);
    let call = Call { id, first_unanswered, deadline, name, payload, envelope, trace, reply_to };
    let _reservation = (permit, Arc::clone(&shard.queued_calls));
    let incoming = IncomingCall { call, is_resent, received_at: now, has_successor: false, handler, _reservation };
    shard.mailbox(node, key, now).push(incoming, now)
}

/// Lets an entity read its inbox.
pub(crate) fn wake_for_mail(node: &Arc<EntityNode>, entity: &EntityId) {
    with_shard_of(node, entity, |shard| {
        let has_inbox = node.types[shard.ownership.type_index()].is_durable();
        let may_start = has_inbox && !shard.is_draining && starts_background_work(node);
        may_start.then(|| shard.mailbox(node, &entity.key, Instant::now()).has_mail = true)
    });
}

/// Lets an entity handle its due reminders.
pub(crate) fn wake(node: &Arc<EntityNode>, entity: &EntityId, now_ms: u64) {
    with_shard_of(node, entity, |shard| {
        let may_start = !shard.is_draining && starts_background_work(node);
        may_start.then(|| shard.mailbox(node, &entity.key, Instant::now()).wake_ms = Some(now_ms))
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
        copy.reply_to.reject(node, request, cycles::cycle_error(cycle));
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
                draining: CancellationToken::new(),
                is_over: AtomicBool::new(false),
            });
            *shard = Some(Shard::new(ownership, false));
        }
        Some(shard) => {
            if route.is_draining && shard.start_draining() {
                node.spawn(drain::run(Arc::clone(node), Arc::clone(&shard.ownership)));
            }
        }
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
