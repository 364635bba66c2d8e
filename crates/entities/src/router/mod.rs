//! A node's unanswered calls. Each stays in the queue of its key until it is answered or its deadline passes. Whenever a
//! shard gets another epoch or another connection, all of its calls are resent in order.
//!
//! - `links`: the connections to hosts. `cycles`: finds handlers that wait for each other. `tells`: flushes.
//! - `hold`: holds back calls before the leader stops. `backlog`: the calls that wait to be queued.
//! - `deadlines`: extends tells, and fails late calls.

mod backlog;
pub(crate) mod cycles;
pub(crate) mod deadlines;
pub(crate) mod hold;
pub(crate) mod links;
pub(crate) mod tells;

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use starling_context::{Subject, Trace};
use starling_core::ids::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep};

use self::backlog::Window;
use crate::error::EntityError;
use crate::host::{self, ReplyTo};
use crate::ids::{Epoch, KEY_BYTES_MAX, MessageId, SHARDS, check_length, shard_of};
use crate::metrics::LatencyRecorder;
use crate::node::EntityNode;
use crate::outbox::Outbox;
use crate::receipts::Outcome;
use crate::roster::Process;
use crate::suspicions::{Fate, MARKED_ATTEMPTS_MAX};
use crate::wire::{Request, RequestId, ToHost};

/// The interval at which deadlines and connections are checked.
pub(crate) const TICK: Duration = Duration::from_millis(50);
/// The largest number of unanswered calls to one entity. A call counts once more for each [`WINDOW_UNIT_BYTES`].
const WINDOW: usize = 1024;
const WINDOW_UNIT_BYTES: usize = 8 * 1024;
/// The largest size of all unanswered calls.
const PENDING_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The memory that a queued call needs besides its payload.
pub(crate) const CALL_OVERHEAD_BYTES: usize = 256;

/// The calls of a node.
pub(crate) struct Router {
    pub(crate) hold: hold::Hold,
    /// A random number that identifies this process.
    pub(crate) sender: u64,
    next_sequence: AtomicU64,
    /// The shards of the first type, then those of the second, and so on.
    shards: Vec<Mutex<RouterShard>>,
    /// Has a permit for each free byte of [`PENDING_BYTES_MAX`].
    capacity: Arc<Semaphore>,
    /// The number of windows that have a backlog.
    backlogs: AtomicUsize,
    unreported: tells::UnreportedFailures,
    links: links::Links,
    pub(crate) waits: cycles::Waits,
    /// For each type, the time from a `send` to its end.
    pub(crate) latencies: Vec<LatencyRecorder>,
}

#[derive(Default)]
struct RouterShard {
    route: Option<(NodeId, Epoch)>,
    /// Set while the shard has no route because it is moving.
    draining_since: Option<Instant>,
    /// The connection on which all calls were sent, if the owner is another node.
    link: Option<Arc<Outbox>>,
    queues: HashMap<Arc<str>, KeyQueue>,
}

struct KeyQueue {
    /// By ascending sequence number.
    calls: VecDeque<Call>,
    window: Window,
    /// The window of calls from handlers. In the other one, they could wait for calls that wait for them.
    handler_window: Option<Window>,
    /// The time of the entity's last response.
    answered_at: Option<Instant>,
}

/// The code that makes a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Handler,
    /// Any other code.
    Program,
}

/// A message that is ready to be queued.
pub(crate) struct NewCall {
    pub(crate) type_index: usize,
    pub(crate) key: Arc<str>,
    pub(crate) message: Cow<'static, str>,
    pub(crate) payload: Bytes,
    pub(crate) timeout: Duration,
}

/// A call that has no sequence number yet.
struct Submission {
    content: NewCall,
    trace: Option<Trace>,
    deadline: Instant,
    completion: Completion,
}

struct Call {
    sequence: u64,
    content: NewCall,
    trace: Option<Trace>,
    deadline: Instant,
    /// The number of times that it was sent.
    attempts: u32,
    /// The epoch in which it was last sent.
    epoch: Epoch,
    /// True if the owner of that epoch has given the shard up in good order.
    is_drained: bool,
    /// The process of that owner, if it is known.
    owner: Option<Process>,
    /// The owners of a volatile entity that were lost with the call, and were not seen running since.
    lost_owners: Vec<Option<Process>>,
    completion: Completion,
    _permits: [OwnedSemaphorePermit; 2],
}

/// The receiver of a call's outcome.
pub(crate) enum Completion {
    Reply(oneshot::Sender<Outcome>),
    /// Dropping `flushes` wakes the flushes that wait for the call.
    Tell {
        failures: Arc<tells::TellFailures>,
        flushes: Vec<oneshot::Sender<()>>,
    },
}

impl Router {
    pub(crate) fn new(types: usize) -> Router {
        Router {
            hold: hold::Hold::default(),
            sender: rand::random(),
            next_sequence: AtomicU64::new(1),
            shards: (0..types * SHARDS).map(|_| Mutex::default()).collect(),
            capacity: Arc::new(Semaphore::new(PENDING_BYTES_MAX)),
            backlogs: AtomicUsize::new(0),
            unreported: tells::UnreportedFailures::new(),
            links: links::Links::default(),
            waits: cycles::Waits::default(),
            latencies: (0..types).map(|_| LatencyRecorder::default()).collect(),
        }
    }

    /// Returns whether all calls are finished.
    pub(crate) fn is_idle(&self) -> bool {
        self.has_no_calls() && self.backlogs.load(Ordering::Acquire) == 0
    }

    fn has_no_calls(&self) -> bool {
        self.capacity.available_permits() == PENDING_BYTES_MAX
    }

    /// Returns whether nothing waits for a connection.
    pub(crate) fn is_sent(&self) -> bool {
        self.links.is_sent()
    }

    /// Fails all calls. The node must be closed already.
    pub(crate) fn close(&self) {
        self.capacity.close();
        self.hold.release();
        for shard in &self.shards {
            let queues = std::mem::take(&mut *shard.lock()).queues;
            queues.values().flat_map(KeyQueue::windows).for_each(|window| window.close());
        }
    }

    fn shard(&self, type_index: usize, shard: u8) -> &Mutex<RouterShard> {
        &self.shards[type_index * SHARDS + usize::from(shard)]
    }
}

impl Submission {
    fn window_units(&self) -> u32 {
        (1 + self.content.payload.len() / WINDOW_UNIT_BYTES) as u32
    }

    fn bytes(&self) -> u32 {
        (CALL_OVERHEAD_BYTES + self.content.key.len() + self.content.payload.len()) as u32
    }

    /// Takes the next sequence number. The caller has locked the call's shard.
    fn into_call(self, router: &Router, permits: [OwnedSemaphorePermit; 2]) -> Call {
        let Submission { content, trace, deadline, completion } = self;
        Call {
            sequence: router.next_sequence.fetch_add(1, Ordering::Relaxed),
            content,
            trace,
            deadline,
            attempts: 0,
            epoch: Epoch::default(),
            is_drained: false,
            owner: None,
            lost_owners: Vec::new(),
            completion,
            _permits: permits,
        }
    }
}

impl Call {
    /// Fails if too many processes have ended with the call.
    fn count_lost_owner(&mut self, node: &EntityNode) -> Result<(), EntityError> {
        let may_have_ended = |process| matches!(node.fate_of(process), Fate::Ended | Fate::Undecided);
        self.lost_owners.push(self.owner);
        self.lost_owners.retain(|owner| owner.is_none_or(may_have_ended));
        if self.lost_owners.len() > MARKED_ATTEMPTS_MAX.into() {
            return Err(EntityError::Crashed(format!("its process was lost in {} attempts", self.lost_owners.len())));
        }
        Ok(())
    }

    fn record_latency(&self, node: &EntityNode, now: Instant) {
        if matches!(self.completion, Completion::Reply(_)) {
            let latency = (now + self.content.timeout).saturating_duration_since(self.deadline);
            node.router.latencies[self.content.type_index].record(latency);
        }
    }

    fn expire(self, node: &EntityNode, error: EntityError, now: Instant) {
        self.record_latency(node, now);
        self.complete(Err(Box::new(error)));
    }

    fn complete(self, outcome: Outcome) {
        match (self.completion, outcome) {
            // An error means that the caller has stopped waiting.
            (Completion::Reply(reply), outcome) => drop(reply.send(outcome)),
            (Completion::Tell { failures, .. }, Err(error)) => failures.record(&self.content.message, &error),
            (Completion::Tell { .. }, Ok(_)) => {}
        }
    }

    fn reject(self, error: EntityError) {
        // A cluster that refuses durable entities has never stored one.
        let is_certain = self.attempts <= 1 || matches!(error, EntityError::Unsupported(_));
        self.complete(Err(Box::new(if is_certain { error } else { EntityError::Uncertain(error.to_string()) })));
    }
}

impl KeyQueue {
    fn new() -> KeyQueue {
        KeyQueue { calls: VecDeque::with_capacity(1), window: Window::new(), handler_window: None, answered_at: None }
    }

    fn window(&mut self, source: Source) -> &mut Window {
        match source {
            Source::Handler => self.handler_window.get_or_insert_with(Window::new),
            Source::Program => &mut self.window,
        }
    }

    fn windows(&self) -> impl Iterator<Item = &Arc<Semaphore>> {
        std::iter::once(&self.window).chain(&self.handler_window).map(|window| &window.permits)
    }

    /// Returns whether the queue has no call, and no caller waits for its window.
    fn is_unused(&self) -> bool {
        self.windows().all(|window| Arc::strong_count(window) == 1)
    }
}

/// Queues a call and sends it. Waits for capacity until the call's deadline, and returns its sequence number.
pub(crate) async fn submit(
    node: &Arc<EntityNode>,
    content: NewCall,
    completion: Completion,
) -> Result<u64, EntityError> {
    let (router, now) = (&node.router, Instant::now());
    check_length("the key", &content.key, KEY_BYTES_MAX)?;
    if node.types[content.type_index].is_durable()
        && let Some(reason) = node.session.disk_full()
    {
        return Err(EntityError::DiskFull(reason));
    }
    let trace = Trace::send(Subject {
        entity: Some(node.types[content.type_index].name),
        key: Some(&content.key),
        message_type: Some(&content.message),
        ..Subject::default()
    });
    let source = cycles::CURRENT_ENTITY.try_with(|_| Source::Handler).unwrap_or(Source::Program);
    let deadline = now + content.timeout;
    let (backlog, admission) = {
        let mut shard = router.shard(content.type_index, shard_of(&content.key)).lock();
        if router.capacity.is_closed() {
            return Err(EntityError::Closed);
        }
        let window = shard.queues.entry(Arc::clone(&content.key)).or_insert_with(KeyQueue::new).window(source);
        let submission = Submission { content, trace, deadline, completion };
        if let Some(permits) = window.try_admit(node, &submission, source) {
            let call = submission.into_call(router, permits);
            let sequence = call.sequence;
            return enqueue(node, &mut shard, call, now).map_or(Ok(sequence), |(_, error)| Err(error));
        }
        window.defer(node, submission, source)
    };
    Box::pin(backlog::wait_for_admission(node, backlog, admission, deadline)).await
}

/// Adds a call to the queue of its key, and sends it if its shard has an owner. Returns a call that is rejected at once.
fn enqueue(
    node: &Arc<EntityNode>,
    shard: &mut RouterShard,
    mut call: Call,
    now: Instant,
) -> Option<(Call, EntityError)> {
    renew_link(node, shard);
    let RouterShard { route, link, queues, .. } = shard;
    let Some(KeyQueue { calls, .. }) = queues.get_mut(&call.content.key) else {
        return Some((call, EntityError::Closed));
    };
    if let Some(route) = *route {
        let first_unanswered = calls.front().map_or(call.sequence, |first| first.sequence);
        if let Err(error) = transmit(node, link.as_deref(), route, &mut call, first_unanswered, now) {
            return Some((call, error));
        }
    }
    calls.push_back(call);
    None
}

/// Sends a call on a link, or without one to this node's host, which may reject it at once.
fn transmit(
    node: &Arc<EntityNode>,
    link: Option<&Outbox>,
    (owner, epoch): (NodeId, Epoch),
    call: &mut Call,
    first_unanswered: u64,
    now: Instant,
) -> Result<(), EntityError> {
    let is_resent = call.attempts > 0 && (call.epoch == epoch || !call.is_drained);
    // The record of a durable entity counts the attempts itself.
    if !node.types[call.content.type_index].is_durable() {
        if is_resent && call.epoch != epoch {
            call.count_lost_owner(node)?;
        }
        call.owner = node.session.roster().process_of(owner);
    }
    (call.attempts, call.epoch, call.is_drained) = (call.attempts + 1, epoch, false);
    let NewCall { type_index, key, message, payload, .. } = &call.content;
    let request = Request {
        type_name: node.types[*type_index].name,
        key,
        epoch,
        id: MessageId { sender: node.router.sender, sequence: call.sequence },
        first_unanswered,
        timeout_ms: call.deadline.saturating_duration_since(now).as_millis() as u32 + 1,
        is_resent,
        message,
        payload,
    };
    match link {
        Some(link) => {
            let trace = call.trace.as_ref().map(|trace| ToHost::Trace(trace.context().clone()));
            link.push_after(trace.as_ref(), &ToHost::Request(request));
        }
        None => host::deliver(node, *type_index, request, call.trace.clone(), ReplyTo::Local, now)?,
    }
    Ok(())
}

/// Resends the shard's calls on a new connection, if its owner is another node and it has no open one.
fn renew_link(node: &Arc<EntityNode>, shard: &mut RouterShard) {
    if let Some((owner, _)) = shard.route
        && shard.link.as_ref().map_or_else(|| owner != node.environment.node(), |link| link.is_closed())
    {
        shard.link = Some(links::link_to(node, owner));
        resend(node, shard);
    }
}

fn resend(node: &Arc<EntityNode>, shard: &mut RouterShard) {
    let Some(route) = shard.route else { return };
    let now = Instant::now();
    for queue in shard.queues.values_mut() {
        let first_unanswered = queue.calls.front().map_or(0, |first| first.sequence);
        for mut call in std::mem::take(&mut queue.calls) {
            match transmit(node, shard.link.as_deref(), route, &mut call, first_unanswered, now) {
                Ok(()) => queue.calls.push_back(call),
                Err(error) => call.reject(error),
            }
        }
    }
}

/// Sets the owner of a shard. Without one, its calls wait.
pub(crate) fn set_route(
    node: &Arc<EntityNode>,
    type_index: usize,
    shard: u8,
    route: Option<(NodeId, Epoch)>,
    is_draining: bool,
) {
    let mut shard = node.router.shard(type_index, shard).lock();
    shard.draining_since = is_draining.then(|| shard.draining_since.unwrap_or_else(Instant::now));
    if shard.route == route {
        return;
    }
    shard.queues.values_mut().flat_map(|queue| &mut queue.calls).for_each(|call| call.is_drained |= is_draining);
    (shard.route, shard.link) = (route, None);
    if route.is_some_and(|(owner, _)| owner == node.environment.node()) {
        resend(node, &mut shard);
    } else if !shard.queues.is_empty() {
        renew_link(node, &mut shard);
    }
}

/// Forgets the owners of all shards.
pub(crate) fn clear_routes(node: &EntityNode) {
    for mut shard in node.router.shards.iter().map(Mutex::lock) {
        (shard.route, shard.link, shard.draining_since) = (None, None, None);
    }
}

/// Completes a call with its outcome, unless it is finished already.
pub(crate) fn answer(node: &EntityNode, request: RequestId<'_>, outcome: Outcome) {
    finish(node, request, |call| call.complete(outcome));
}

/// Fails a call that a host has not handled.
pub(crate) fn reject(node: &EntityNode, request: RequestId<'_>, error: EntityError) {
    finish(node, request, |call| call.reject(error));
}

/// Completes a call under the lock of its shard, so that a flush sees either the call or its failure.
fn finish(node: &EntityNode, request: RequestId<'_>, complete: impl FnOnce(Call)) -> Option<()> {
    let mut shard = node.router.shard(node.find_type(request.type_name)?, shard_of(request.key)).lock();
    let queue = shard.queues.get_mut(request.key)?;
    let index = queue.calls.binary_search_by_key(&request.sequence, |call| call.sequence).ok();
    let call = queue.calls.remove(index.filter(|index| queue.calls[*index].epoch == request.epoch)?)?;
    let now = Instant::now();
    queue.answered_at = Some(now);
    call.record_latency(node, now);
    complete(call);
    // The timer removes the queue unless it is used again.
    Some(())
}

/// Enforces deadlines, reopens connections and looks for cycles.
pub(crate) async fn run_timer(node: Arc<EntityNode>) {
    let mut swept_at = 0;
    loop {
        sleep(TICK).await;
        let sequence = node.router.next_sequence.load(Ordering::Relaxed);
        if node.router.is_idle() && std::mem::replace(&mut swept_at, sequence) == sequence {
            continue;
        }
        let (now, refusal) = (Instant::now(), node.session.refusal());
        for shard in &node.router.shards {
            let mut shard = shard.lock();
            if !shard.queues.is_empty() {
                deadlines::expire_calls(&node, &mut shard, now, refusal.as_deref());
            }
            if !shard.queues.is_empty() {
                renew_link(&node, &mut shard);
            }
        }
        cycles::probe_waits(&node, now);
    }
}
