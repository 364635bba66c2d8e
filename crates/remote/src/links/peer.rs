//! The sending side of a link, which carries messages to the actors of another node.
//!
//! A [`RemotePeer`] lasts while its link is open and an address uses it, and then [lingers](super::lingering). When the
//! link breaks, its unhandled messages are reported as lost, and the next use of an address opens a new link.

use std::any::TypeId;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use slab::Slab;
use starling_context::Trace;
use starling_core::ids::NodeId;
use starling_core::protocol::V16;
use starling_runtime::mesh::{LinkReceiver, Mesh};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::deadlock::graph::WaitKind;
use crate::deadlock::waits::Waits;
use crate::flow::byte_window::ByteWindow;
use crate::flow::large_buffers::note_buffer;
use crate::flow::send_queue::{Closed, SendQueue, Urgency};
use crate::flow::tells::LostTells;
use crate::links::bindings::Bindings;
use crate::links::busy_poll::ReplyPoller;
use crate::links::lingering::Lingering;
use crate::protocol::end_reason::EndReason;
use crate::protocol::layout::LAYOUT_BYTES_MAX;
use crate::protocol::message::MessageDef;
use crate::protocol::message_type::MessageType;
use crate::protocol::wire::{ActorId, ActorInfo, BARRIERS_MAX, LINK_TERMS, NoReply, ToHost, ToSender, WINDOW};

/// The longest time that the first tell to an actor waits for its node to confirm that it takes messages.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest time for which a link is read once it can no longer be written.
const LAST_FRAMES_TIMEOUT: Duration = Duration::from_secs(1);

/// The outcome of a request: the encoded answer, or the reason why there is none.
pub(crate) type ReplyResult = Result<Bytes, NoReply>;

/// A link to the actors of one node.
pub(crate) struct RemotePeer {
    pub(crate) node: NodeId,
    /// The recent response time of the node's actors.
    pub(crate) poller: ReplyPoller,
    /// True if the link was ever open. If not, no message has left this node.
    was_open: AtomicBool,
    pub(super) lingering: Lingering,
    /// The latest time at or after which the node is known to have held the lease of its names.
    lease_shown_at: Mutex<Option<Instant>>,
    send_queue: Arc<SendQueue>,
    bindings: Bindings<RemoteTarget>,
    state: Mutex<RemotePeerState>,
}

struct RemotePeerState {
    /// The message types that the other side knows, by their numbers.
    message_types: Vec<TypeId>,
    requests: Slab<PendingRequest>,
    /// The reason why the link is closed. `None` while it is open.
    lost: Option<Arc<str>>,
}

impl RemotePeerState {
    /// Gives a request the number with which `queue` sends it.
    fn add_request(
        &mut self,
        request: PendingRequest,
        queue: impl FnOnce(u32) -> Result<(), Closed>,
    ) -> Result<(), LinkLost> {
        if let Some(reason) = &self.lost {
            return Err(LinkLost(reason.clone()));
        }
        let ask = self.requests.insert(request);
        if let Err(Closed) = queue(ask as u32) {
            self.requests.remove(ask);
            return Err(LinkLost::closed());
        }
        Ok(())
    }
}

/// An in-flight request.
enum PendingRequest {
    /// A request for the node itself.
    Node(oneshot::Sender<ReplyResult>),
    /// A request that counts in this actor's window.
    Actor(oneshot::Sender<ReplyResult>, Weak<RemoteTarget>),
    /// The flush marker of [`RemoteTarget::drain`].
    Drain(Arc<RemoteTarget>),
    /// A barrier. Dropping the sender reports its answer.
    Barrier { _passed: oneshot::Sender<()>, _permit: OwnedSemaphorePermit },
}

/// An actor on the other side of the link. All its addresses share this value.
pub(crate) struct RemoteTarget {
    peer: Arc<RemotePeer>,
    index: u32,
    actor: ActorId,
    /// The flow control window: one permit for each further message that may be in flight. It closes with the link.
    pub(crate) window: Semaphore,
    /// The number of messages that were admitted without a permit. As many permits are withheld later.
    excess: AtomicU64,
    pub(crate) bytes: ByteWindow,
    /// Has a permit for each further barrier that may be in flight.
    barriers: Arc<Semaphore>,
    /// The number of flush markers that were sent.
    flush_markers: AtomicU64,
    /// The number of tells that the other side has not reported as handled.
    unconfirmed: AtomicU64,
    /// The addresses that have sent tells. Each learns of all losses, since a report does not name the messages.
    tellers: Mutex<Vec<Weak<LostTells>>>,
    /// The number of calls of `drain` since its flush marker was sent, including the one that sent it.
    drains: AtomicU64,
    is_watched: AtomicBool,
    /// True if the actor has ended, or was suspended when a message came.
    is_gone: AtomicBool,
    /// Set once the actor [drains](crate::hosting::draining), to whether it moves to another node.
    closing: OnceLock<bool>,
    confirmed: OnceCell<()>,
    /// Set once a watched actor has ended.
    end: watch::Sender<Option<EndReason>>,
}

/// The reason why a tell was not sent.
#[derive(Debug)]
pub(crate) enum NotSent {
    LinkLost(LinkLost),
    /// The actor drains.
    Closing,
}

/// The right to send one message. Dropping it returns it to the window.
pub(crate) struct Permit<'a>(&'a RemoteTarget);

impl Permit<'_> {
    /// Leaves the permit to the message, which was sent.
    pub(crate) fn forget(self) {
        std::mem::forget(self);
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.release(1);
    }
}

/// The link is closed, for this reason.
#[derive(Clone, Debug)]
pub(crate) struct LinkLost(pub(crate) Arc<str>);

impl LinkLost {
    pub(crate) fn closed() -> LinkLost {
        LinkLost("the link to it is closed".into())
    }
}

impl RemotePeer {
    /// Creates a peer. A new task on the current runtime opens its link.
    pub(crate) fn open(mesh: Mesh, node: NodeId, hello: Bytes) -> Arc<RemotePeer> {
        let state = RemotePeerState { message_types: Vec::new(), requests: Slab::new(), lost: None };
        let send_queue = Arc::new(SendQueue::new());
        let peer = Arc::new(RemotePeer {
            node,
            poller: ReplyPoller::default(),
            was_open: AtomicBool::new(false),
            lingering: Lingering::default(),
            lease_shown_at: Mutex::new(None),
            send_queue: send_queue.clone(),
            bindings: Bindings::new(send_queue.clone()),
            state: Mutex::new(state),
        });
        let weak = Arc::downgrade(&peer);
        tokio::spawn(async move {
            let opened = mesh.open_link_on(node, hello, LINK_TERMS).await;
            // The link ends when the mesh does, so this task must not keep the mesh alive.
            drop(mesh);
            let reason = match opened {
                Ok(link) => {
                    if let Some(peer) = weak.upgrade() {
                        peer.was_open.store(true, Ordering::Release);
                        if link.protocol() >= V16 {
                            peer.bindings.enable_unbinding();
                        }
                    }
                    let mut reading = pin!(read(link.rx, &weak));
                    let is_still_reading = tokio::select! {
                        () = &mut reading => false,
                        () = send_queue.write(link.tx.clone()) => true,
                    };
                    // A host that leaves sends its last answers and credit just before it closes the link.
                    if is_still_reading && link.tx.is_closed() {
                        let _ = timeout(LAST_FRAMES_TIMEOUT, reading).await;
                    }
                    LinkLost::closed().0
                }
                Err(error) => error.to_string().into(),
            };
            send_queue.close();
            if let Some(peer) = weak.upgrade() {
                peer.fail_pending(reason);
            }
        });
        peer
    }

    fn lock(&self) -> MutexGuard<'_, RemotePeerState> {
        self.state.lock()
    }

    /// Returns whether new addresses can use this link.
    pub(crate) fn is_usable(&self) -> bool {
        self.lock().lost.is_none() && self.bindings.has_room()
    }

    /// Returns whether the node may have received any of the queued messages.
    pub(crate) fn was_open(&self) -> bool {
        self.was_open.load(Ordering::Acquire)
    }

    /// Notes that a named actor of the node has answered a request that was made after this time. It has checked its
    /// lease before the handler, and one lease covers all names of a node.
    pub(crate) fn note_lease(&self, time: Instant) {
        let mut shown_at = self.lease_shown_at.lock();
        *shown_at = (*shown_at).max(Some(time));
    }

    pub(crate) fn lease_shown_at(&self) -> Option<Instant> {
        *self.lease_shown_at.lock()
    }

    pub(crate) fn lost(&self) -> Option<LinkLost> {
        self.lock().lost.clone().map(LinkLost)
    }

    pub(crate) fn has_unconfirmed_tells(&self) -> bool {
        self.bindings.all().iter().any(|target| target.has_unconfirmed_tells())
    }

    fn fail_pending(&self, reason: Arc<str>) {
        let mut state = self.lock();
        state.lost = Some(reason);
        let requests = std::mem::take(&mut state.requests);
        let targets = self.bindings.all();
        // Whoever sees that the link is lost also sees its lost tells.
        for target in &targets {
            target.add_lost_tells(target.unconfirmed.swap(0, Ordering::AcqRel), NoReply::Stopped);
            target.window.close();
            target.bytes.lift();
        }
        drop(state);
        // This wakes the watchers, which also check the link.
        targets.iter().for_each(|target| target.end.send_modify(|_| {}));
        drop(requests);
    }

    /// The actor with this id on the other side.
    pub(crate) fn target(self: &Arc<RemotePeer>, actor: ActorId) -> Result<Arc<RemoteTarget>, LinkLost> {
        let state = self.lock();
        if let Some(reason) = &state.lost {
            return Err(LinkLost(reason.clone()));
        }
        // An actor that was reported as gone may have been only suspended, while its name was in doubt.
        if let Some(target) = self.bindings.by_actor(actor).filter(|target| !target.is_gone()) {
            return Ok(target);
        }
        Ok(self.bindings.bind(actor, |index| RemoteTarget {
            peer: self.clone(),
            index,
            actor,
            window: Semaphore::new(WINDOW as usize),
            excess: AtomicU64::new(0),
            bytes: ByteWindow::new(),
            barriers: Arc::new(Semaphore::new(BARRIERS_MAX)),
            flush_markers: AtomicU64::new(0),
            unconfirmed: AtomicU64::new(0),
            tellers: Mutex::default(),
            drains: AtomicU64::new(0),
            is_watched: AtomicBool::new(false),
            is_gone: AtomicBool::new(false),
            closing: OnceLock::new(),
            confirmed: OnceCell::new(),
            end: watch::Sender::new(None),
        }))
    }

    /// Waits until the link has capacity for more messages.
    pub(crate) async fn wait_for_capacity(&self) {
        self.send_queue.wait_for_capacity().await;
    }

    /// Sends a request to the node itself, and waits for the answer. The error is the reason why there is none.
    pub(crate) fn request<'a, T: DeserializeOwned>(
        &self,
        item: impl FnOnce(u32) -> ToHost<'a>,
    ) -> impl Future<Output = Result<T, String>> {
        let (answer_tx, answer_rx) = oneshot::channel();
        let sent = self.send_request(&mut self.lock(), PendingRequest::Node(answer_tx), item);
        async move {
            let describe = |LinkLost(reason)| reason.to_string();
            sent.map_err(describe)?;
            let answer = answer_rx.await.map_err(|_| describe(self.lost().unwrap_or_else(LinkLost::closed)))?;
            let payload = answer.map_err(|why| format!("it refused: {why:?}"))?;
            postcard::from_bytes(&payload).map_err(|error| format!("its answer cannot be decoded: {error}"))
        }
    }

    fn send_request<'a>(
        &self,
        state: &mut RemotePeerState,
        request: PendingRequest,
        item: impl FnOnce(u32) -> ToHost<'a>,
    ) -> Result<(), LinkLost> {
        state.add_request(request, |ask| self.send_queue.queue_now(&item(ask)))
    }

    /// Locks the state for a message of this type. The layout of a new type is computed first, since that runs the
    /// program's code.
    fn lock_for(&self, message_type: &MessageType) -> MutexGuard<'_, RemotePeerState> {
        let mut state = self.lock();
        if !state.message_types.contains(&message_type.id) {
            MutexGuard::unlocked(&mut state, message_type.layout);
        }
        state
    }

    /// Queues what has to precede a message: the definition of a new type, and the trace context. Returns the number of
    /// the type on this link. Whoever closes a link reports that, so errors are ignored here.
    fn announce(&self, state: &mut RemotePeerState, message_type: &MessageType, trace: Option<&Trace>) -> u32 {
        let existing = state.message_types.iter().position(|existing| *existing == message_type.id);
        let index = existing.unwrap_or_else(|| {
            let (MessageDef { name, version, schema }, layout) = (message_type.def, (message_type.layout)());
            let _ = self.send_queue.queue(&ToHost::Define { name, version, schema });
            if layout.len() <= LAYOUT_BYTES_MAX {
                let _ = self.send_queue.queue(&ToHost::Layout { layout });
            }
            state.message_types.push(message_type.id);
            state.message_types.len() - 1
        });
        if let Some(trace) = trace {
            let _ = self.send_queue.queue(&ToHost::FullTrace(trace.context().clone()));
        }
        index as u32
    }

    fn handle_frame(&self, frame: &Bytes) -> Result<(), postcard::Error> {
        note_buffer(frame.len());
        let mut rest: &[u8] = frame;
        while !rest.is_empty() {
            let (item, remaining) = postcard::take_from_bytes::<ToSender<'_>>(rest)?;
            rest = remaining;
            match item {
                ToSender::Reply { ask, payload } => self.complete_request(ask, Ok(frame.slice_ref(payload))),
                ToSender::NoReply { ask, why } => self.complete_request(ask, Err(why)),
                ToSender::Credit { target, messages } => {
                    if let Some(target) = self.bindings.by_number(target) {
                        target.settle(messages);
                    }
                }
                ToSender::Undelivered { target, messages, why } => {
                    if let Some(target) = self.bindings.by_number(target) {
                        let lost = target.settle(messages);
                        target.add_lost_tells(lost, why);
                    }
                }
                ToSender::Gone { target } => self.end_target(target, EndReason::Unknown),
                ToSender::Ended { target, reason } => self.end_target(target, reason),
                ToSender::Closing { target, is_moving } => self.close_target(target, is_moving),
                ToSender::SettledBytes { target, bytes } => {
                    if let Some(target) = self.bindings.by_number(target) {
                        target.bytes.release(bytes);
                    }
                }
            }
        }
        Ok(())
    }

    fn close_target(&self, index: u32, is_moving: bool) {
        // Tells are queued under this lock, so none follows the answer.
        let _state = self.lock();
        if let Some(target) = self.bindings.by_number(index) {
            target.closing.get_or_init(|| is_moving);
            target.is_gone.store(true, Ordering::Release);
        }
        // Whoever closes a link reports it.
        let _ = self.send_queue.queue_now(&ToHost::Closed { target: index });
    }

    fn end_target(&self, index: u32, reason: EndReason) {
        if let Some(target) = self.bindings.by_number(index) {
            target.is_gone.store(true, Ordering::Release);
            target.end.send_replace(Some(reason));
        }
    }

    fn complete_request(&self, ask: u32, answer: ReplyResult) {
        // An answer without a request is ignored.
        let Some(request) = self.lock().requests.try_remove(ask as usize) else { return };
        let answer_tx = match request {
            PendingRequest::Node(answer_tx) => answer_tx,
            PendingRequest::Actor(answer_tx, target) => {
                if let Some(target) = target.upgrade() {
                    target.release(1);
                    if answer == Err(NoReply::NoActor) {
                        target.is_gone.store(true, Ordering::Release);
                    }
                }
                answer_tx
            }
            PendingRequest::Drain(target) => {
                if target.drains.swap(0, Ordering::AcqRel) > 1 {
                    target.drain();
                }
                return;
            }
            PendingRequest::Barrier { .. } => return,
        };
        // The caller may have stopped waiting.
        let _ = answer_tx.send(answer);
    }
}

impl Drop for RemotePeer {
    fn drop(&mut self) {
        self.send_queue.close();
    }
}

async fn read(mut frames: LinkReceiver, peer: &Weak<RemotePeer>) {
    while let Some(frame) = frames.recv().await {
        let Some(peer) = peer.upgrade() else { return };
        if let Err(error) = peer.handle_frame(&frame) {
            tracing::warn!(node = %peer.node, %error, "closing the link to a node's actors after a malformed frame");
            return;
        }
    }
}

impl Drop for RemoteTarget {
    fn drop(&mut self) {
        self.peer.bindings.remove(self.index, self.actor);
    }
}

impl RemoteTarget {
    pub(crate) fn peer(&self) -> &Arc<RemotePeer> {
        &self.peer
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Acquire)
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.get().is_some()
    }

    /// Returns whether the actor's node has said that the cluster will start it elsewhere.
    pub(crate) fn is_moving(&self) -> bool {
        self.closing.get() == Some(&true)
    }

    /// Asks the actor's node once whether it still takes messages under its name, and marks it as gone if not. The
    /// directory goes on naming an actor that drains, and a tell to that would be lost.
    pub(crate) async fn confirm(&self, runtime: &Handle, name: &str) {
        self.confirmed.get_or_init(|| self.ask_for_confirmation(runtime, name)).await;
    }

    /// As [`confirm`](RemoteTarget::confirm), even if the node was asked before.
    pub(crate) async fn ask_for_confirmation(&self, runtime: &Handle, name: &str) {
        let holder = self.peer.request::<Option<ActorInfo>>(|ask| ToHost::WhoIs { ask, name });
        let holder = {
            // The caller of a tell need not have a runtime.
            let _entered = runtime.enter();
            timeout(CONFIRMATION_TIMEOUT, holder)
        };
        if matches!(holder.await, Ok(Ok(holder)) if holder.as_ref().map(|info| info.actor) != Some(self.actor)) {
            self.is_gone.store(true, Ordering::Release);
        }
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed.initialized()
    }

    /// Waits until the byte window admits a message. If the handlers that fill it wait for the caller, only the number of
    /// messages is bounded.
    pub(crate) async fn wait_for_room(&self, waits: &Waits, payload: &[u8]) {
        if waits.unless_deadlocked(self.location(), WaitKind::Window, self.bytes.admit(payload)).await.is_none() {
            self.bytes.overdraw(payload);
        }
    }

    pub(crate) fn location(&self) -> (NodeId, ActorId) {
        (self.peer.node, self.actor)
    }

    /// Waits for a permit of the window. If the handlers that hold it wait for the caller, it waits only for the messages
    /// in the mailbox. `None` if the link is closed.
    pub(crate) async fn acquire(&self, waits: &Waits) -> Option<Permit<'_>> {
        match self.window.try_acquire() {
            Ok(permit) => permit.forget(),
            // The box keeps the future of each message small.
            Err(_) => Box::pin(self.wait_for_permit(waits)).await?,
        }
        Some(Permit(self))
    }

    async fn wait_for_permit(&self, waits: &Waits) -> Option<()> {
        match waits.unless_deadlocked(self.location(), WaitKind::Window, self.window.acquire()).await {
            Some(permit) => permit.ok()?.forget(),
            None => {
                self.pass_barrier(waits).await?;
                self.excess.fetch_add(1, Ordering::AcqRel);
            }
        }
        Some(())
    }

    fn release(&self, permits: u64) {
        let withhold = |excess: u64| (excess > 0).then(|| excess.saturating_sub(permits));
        let excess = self.excess.try_update(Ordering::AcqRel, Ordering::Acquire, withhold).unwrap_or(0);
        self.window.add_permits(permits.saturating_sub(excess) as usize);
    }

    /// Waits until the handlers of all earlier messages have started. `None` if the link is closed.
    async fn pass_barrier(&self, waits: &Waits) -> Option<()> {
        let _wait = waits.note_wait(self.location(), WaitKind::Barrier);
        let (passed_tx, passed_rx) = oneshot::channel();
        let permit = Arc::clone(&self.barriers).acquire_owned().await.ok()?;
        let request = PendingRequest::Barrier { _passed: passed_tx, _permit: permit };
        let barrier = |ask| ToHost::Barrier { target: self.index, ask };
        self.peer.send_request(&mut self.peer.lock(), request, barrier).ok()?;
        let _ = passed_rx.await;
        Some(())
    }

    /// Sends a one-way message, and may take its payload. The caller has acquired a permit of the window.
    pub(crate) fn tell(
        &self,
        message_type: &MessageType,
        payload: &mut Vec<u8>,
        trace: Option<&Trace>,
    ) -> Result<(), NotSent> {
        let mut state = self.peer.lock_for(message_type);
        if let Some(reason) = &state.lost {
            return Err(NotSent::LinkLost(LinkLost(reason.clone())));
        }
        if self.is_closing() {
            return Err(NotSent::Closing);
        }
        let message = self.peer.announce(&mut state, message_type, trace);
        self.unconfirmed.fetch_add(1, Ordering::AcqRel);
        let item = ToHost::Tell { target: self.index, message, payload: &[] };
        if self.peer.send_queue.queue_with_payload(Urgency::Soon, &item, payload).is_err() {
            self.unconfirmed.fetch_sub(1, Ordering::AcqRel);
            return Err(NotSent::LinkLost(LinkLost::closed()));
        }
        Ok(())
    }

    /// Sends a request, and may take its payload. The caller has acquired a permit of the window, which the reply releases.
    pub(crate) fn ask(
        self: &Arc<RemoteTarget>,
        message_type: &MessageType,
        payload: &mut Vec<u8>,
        trace: Option<&Trace>,
    ) -> Result<oneshot::Receiver<ReplyResult>, LinkLost> {
        let (answer_tx, answer_rx) = oneshot::channel();
        let (target, request) = (self.index, PendingRequest::Actor(answer_tx, Arc::downgrade(self)));
        let mut state = self.peer.lock_for(message_type);
        let message = self.peer.announce(&mut state, message_type, trace);
        let item = |ask| ToHost::Ask { target, message, ask, payload: &[] };
        state.add_request(request, |ask| self.peer.send_queue.queue_with_payload(Urgency::Now, &item(ask), payload))?;
        Ok(answer_rx)
    }

    /// Waits until each earlier tell is handled, or reported as lost.
    pub(crate) async fn flush(self: &Arc<RemoteTarget>, waits: &Waits) {
        let Some(permit) = self.acquire(waits).await else { return };
        let (answer_tx, answer_rx) = oneshot::channel();
        if let Ok(batch) = self.send_flush_marker(PendingRequest::Actor(answer_tx, Arc::downgrade(self))) {
            permit.forget();
            let kind = WaitKind::Flush { address: 0, batch };
            if waits.unless_deadlocked(self.location(), kind, answer_rx).await.is_none() {
                self.pass_barrier(waits).await;
            }
        } else {
            // The send queue has closed. The window closes once the lost tells are reported.
            let _ = self.end.subscribe().wait_for(|_| self.window.is_closed()).await;
        }
    }

    /// Keeps this value, and so its window and its link, until the tells so far are settled. Without that, dropping the
    /// last address would close the link on queued messages. The one marker needs no permit: the other side allows one
    /// item beyond the window.
    pub(crate) fn drain(self: &Arc<RemoteTarget>) {
        if self.has_unconfirmed_tells() && self.drains.fetch_add(1, Ordering::AcqRel) == 0 {
            // A closed link has nothing left to deliver.
            let _ = self.send_flush_marker(PendingRequest::Drain(self.clone()));
        }
    }

    /// Returns the number of the batch that the marker closes.
    fn send_flush_marker(&self, request: PendingRequest) -> Result<u64, LinkLost> {
        let mut state = self.peer.lock();
        self.peer.send_request(&mut state, request, |ask| ToHost::Mark { target: self.index, ask })?;
        Ok(self.flush_markers.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn has_unconfirmed_tells(&self) -> bool {
        self.unconfirmed.load(Ordering::Acquire) > 0
    }

    /// Asks the other side to report the actor's end.
    pub(crate) fn watch(&self) {
        if !self.is_watched.swap(true, Ordering::AcqRel) {
            // Whoever waits for the actor's end also watches the link.
            let _ = self.peer.send_queue.queue(&ToHost::Watch { target: self.index });
        }
    }

    /// Waits for the actor's end. `None` if the link closes first.
    pub(crate) async fn wait_for_end(&self) -> Option<EndReason> {
        self.watch();
        let _ = self.end.subscribe().wait_for(|reason| reason.is_some() || self.window.is_closed()).await;
        self.end_reason()
    }

    /// The reason for the actor's end, if it is watched and has ended.
    pub(crate) fn end_reason(&self) -> Option<EndReason> {
        self.end.borrow().clone()
    }

    /// Returns whether the link has so many messages queued that senders should wait.
    pub(crate) fn is_congested(&self) -> bool {
        self.peer.send_queue.is_full()
    }

    pub(crate) async fn wait_until_uncongested(&self) {
        self.peer.send_queue.wait_for_capacity().await;
    }

    /// Releases the permits of up to `messages` one-way messages. Returns how many were actually unconfirmed.
    fn settle(&self, messages: u32) -> u64 {
        let messages = u64::from(messages);
        let previous = self
            .unconfirmed
            .try_update(Ordering::AcqRel, Ordering::Acquire, |unconfirmed| Some(unconfirmed.saturating_sub(messages)))
            .unwrap_or_default();
        let settled = messages.min(previous);
        self.release(settled);
        settled
    }

    /// Reports further lost tells to this address, too.
    pub(crate) fn report_losses_to(&self, lost: &Arc<LostTells>) {
        let mut tellers = self.tellers.lock();
        if tellers.len() == tellers.capacity() {
            tellers.retain(|teller| teller.strong_count() > 0);
        }
        tellers.push(Arc::downgrade(lost));
    }

    fn add_lost_tells(&self, messages: u64, why: NoReply) {
        if why == NoReply::NoActor {
            self.is_gone.store(true, Ordering::Release);
        }
        if messages > 0 {
            self.tellers.lock().iter().filter_map(Weak::upgrade).for_each(|lost| lost.add(messages, why.clone()));
        }
    }
}
