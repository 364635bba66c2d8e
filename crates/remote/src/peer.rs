//! The sending side of a link, which carries messages to the actors of another node.
//!
//! A [`RemotePeer`] lasts while its link is open and an address uses it. When the link breaks, its unhandled
//! messages are reported as lost, and the next use of an address opens a new link.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use slab::Slab;
use starling_core::ids::NodeId;
use starling_runtime::mesh::{LinkReceiver, Mesh};
use tokio::sync::{Semaphore, oneshot, watch};

use crate::busy_poll::ReplyPoller;
use crate::message::MessageDef;
use crate::outgoing::{Closed, SendQueue};
use crate::wire::{ActorId, NoReply, TARGETS_MAX, ToHost, ToSender, WINDOW};

/// The outcome of a request: the encoded answer, or the reason why there is none.
pub(crate) type ReplyResult = Result<Bytes, NoReply>;

/// A link to the actors of one node.
pub(crate) struct RemotePeer {
    pub(crate) node: NodeId,
    /// The recent response time of the node's actors.
    pub(crate) poller: ReplyPoller,
    /// True if the link was ever open. If not, no message has left this node.
    was_open: AtomicBool,
    send_queue: Arc<SendQueue>,
    state: Mutex<RemotePeerState>,
}

struct RemotePeerState {
    /// The message types that the other side knows, by their numbers.
    message_types: Vec<MessageDef>,
    targets: Vec<Weak<RemoteTarget>>,
    by_actor: HashMap<ActorId, Weak<RemoteTarget>>,
    requests: Slab<PendingRequest>,
    /// The reason why the link is closed. `None` while it is open.
    lost: Option<Arc<str>>,
}

/// An in-flight request.
struct PendingRequest {
    answer: oneshot::Sender<ReplyResult>,
    /// The actor whose window the request counts in. `None` if the request is for the node itself.
    target: Option<Weak<RemoteTarget>>,
}

/// An actor on the other side of the link. All its addresses share this value.
pub(crate) struct RemoteTarget {
    peer: Arc<RemotePeer>,
    index: u32,
    /// The flow control window: one permit for each further message that may be in flight.
    pub(crate) window: Semaphore,
    /// The number of tells that the other side has not reported as handled.
    unconfirmed: AtomicU64,
    /// The number of lost tells, and the reason. Each is reported once.
    lost_tells: Mutex<Option<(u64, NoReply)>>,
    is_watched: AtomicBool,
    /// True if the actor has stopped.
    pub(crate) is_gone: watch::Sender<bool>,
}

/// The link is closed, for this reason.
#[derive(Clone, Debug)]
pub(crate) struct LinkLost(pub(crate) Arc<str>);

impl RemotePeer {
    /// Creates a peer. A new task on the current runtime opens its link.
    pub(crate) fn open(mesh: Mesh, node: NodeId, hello: Bytes) -> Arc<RemotePeer> {
        let state = RemotePeerState {
            message_types: Vec::new(),
            targets: Vec::new(),
            by_actor: HashMap::new(),
            requests: Slab::new(),
            lost: None,
        };
        let peer = Arc::new(RemotePeer {
            node,
            poller: ReplyPoller::default(),
            was_open: AtomicBool::new(false),
            send_queue: Arc::new(SendQueue::new()),
            state: Mutex::new(state),
        });
        let (weak, send_queue) = (Arc::downgrade(&peer), peer.send_queue.clone());
        tokio::spawn(async move {
            let opened = mesh.open_link_on(node, hello, crate::Actors::TERMS).await;
            // The link ends when the mesh does, so this task must not keep the mesh alive.
            drop(mesh);
            let reason = match opened {
                Ok(link) => {
                    if let Some(peer) = weak.upgrade() {
                        peer.was_open.store(true, Ordering::Release);
                    }
                    tokio::select! {
                        () = read(link.rx, &weak) => {}
                        () = send_queue.write(link.tx) => {}
                    }
                    "the link to it is closed".into()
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
        let state = self.lock();
        state.lost.is_none() && state.targets.len() < TARGETS_MAX
    }

    /// Returns whether the node may have received any of the queued messages.
    pub(crate) fn was_open(&self) -> bool {
        self.was_open.load(Ordering::Acquire)
    }

    pub(crate) fn lost(&self) -> Option<LinkLost> {
        self.lock().lost.clone().map(LinkLost)
    }

    fn fail_pending(&self, reason: Arc<str>) {
        let mut state = self.lock();
        state.lost = Some(reason);
        let requests = std::mem::take(&mut state.requests);
        let targets = std::mem::take(&mut state.targets);
        state.by_actor.clear();
        drop(state);
        for target in targets.iter().filter_map(Weak::upgrade) {
            target.window.close();
            let unconfirmed = target.unconfirmed.swap(0, Ordering::AcqRel);
            if unconfirmed > 0 {
                target.add_lost_tells(unconfirmed, NoReply::Stopped);
            }
            // This wakes the watchers, which also check the link.
            target.is_gone.send_modify(|_| {});
        }
        drop(requests);
    }

    /// The actor with this id on the other side.
    pub(crate) fn target(self: &Arc<RemotePeer>, actor: ActorId) -> Result<Arc<RemoteTarget>, LinkLost> {
        let mut state = self.lock();
        if let Some(reason) = &state.lost {
            return Err(LinkLost(reason.clone()));
        }
        let existing = state.by_actor.get(&actor).and_then(Weak::upgrade);
        // An actor that was reported as gone may have been only suspended, while its name was in doubt.
        if let Some(target) = existing.filter(|target| !*target.is_gone.borrow()) {
            return Ok(target);
        }
        let target = Arc::new(RemoteTarget {
            peer: self.clone(),
            index: state.targets.len() as u32,
            window: Semaphore::new(WINDOW as usize),
            unconfirmed: AtomicU64::new(0),
            lost_tells: Mutex::new(None),
            is_watched: AtomicBool::new(false),
            is_gone: watch::Sender::new(false),
        });
        state.targets.push(Arc::downgrade(&target));
        state.by_actor.insert(actor, Arc::downgrade(&target));
        // Whoever closes a link reports it.
        let _ = self.send_queue.queue(&ToHost::Bind { actor });
        Ok(target)
    }

    /// Waits until the link has capacity for more messages.
    pub(crate) async fn wait_for_capacity(&self) {
        self.send_queue.wait_for_capacity().await;
    }

    /// Sends a request to the node itself.
    pub(crate) fn ask_node<'a>(
        &self,
        item: impl FnOnce(u32) -> ToHost<'a>,
    ) -> Result<oneshot::Receiver<ReplyResult>, LinkLost> {
        let mut state = self.lock();
        let answer = self.send_request(&mut state, None, item)?;
        Ok(answer)
    }

    fn send_request<'a>(
        &self,
        state: &mut RemotePeerState,
        target: Option<Weak<RemoteTarget>>,
        item: impl FnOnce(u32) -> ToHost<'a>,
    ) -> Result<oneshot::Receiver<ReplyResult>, LinkLost> {
        if let Some(reason) = &state.lost {
            return Err(LinkLost(reason.clone()));
        }
        let (answer, reply_rx) = oneshot::channel();
        let ask = state.requests.insert(PendingRequest { answer, target });
        if let Err(Closed) = self.send_queue.queue_now(&item(ask as u32)) {
            state.requests.remove(ask);
            return Err(LinkLost("the link to it is closed".into()));
        }
        Ok(reply_rx)
    }

    /// The number of a message type on this link. A new type is announced first.
    fn message_number(&self, state: &mut RemotePeerState, def: &MessageDef) -> u32 {
        let existing = state.message_types.iter().position(|existing| existing == def);
        let index = existing.unwrap_or_else(|| {
            let MessageDef { name, version, schema } = *def;
            // Whoever closes a link reports it.
            let _ = self.send_queue.queue(&ToHost::Define { name, version, schema });
            state.message_types.push(*def);
            state.message_types.len() - 1
        });
        index as u32
    }

    fn handle_frame(&self, frame: &Bytes) -> Result<(), postcard::Error> {
        let mut rest: &[u8] = frame;
        while !rest.is_empty() {
            let (item, remaining) = postcard::take_from_bytes::<ToSender<'_>>(rest)?;
            rest = remaining;
            match item {
                ToSender::Reply { ask, payload } => self.complete_request(ask, Ok(frame.slice_ref(payload))),
                ToSender::NoReply { ask, why } => self.complete_request(ask, Err(why)),
                ToSender::Credit { target, messages } => {
                    if let Some(target) = self.target_by_number(target) {
                        target.settle(messages);
                    }
                }
                ToSender::Undelivered { target, messages, why } => {
                    if let Some(target) = self.target_by_number(target) {
                        let lost = target.settle(messages);
                        target.add_lost_tells(lost, why);
                    }
                }
                ToSender::Gone { target } => {
                    if let Some(target) = self.target_by_number(target) {
                        target.is_gone.send_replace(true);
                    }
                }
            }
        }
        Ok(())
    }

    fn target_by_number(&self, index: u32) -> Option<Arc<RemoteTarget>> {
        self.lock().targets.get(index as usize)?.upgrade()
    }

    fn complete_request(&self, ask: u32, answer: ReplyResult) {
        // An answer without a request is ignored.
        let Some(ask) = self.lock().requests.try_remove(ask as usize) else { return };
        if let Some(target) = ask.target.as_ref().and_then(Weak::upgrade) {
            target.window.add_permits(1);
            if answer == Err(NoReply::NoActor) {
                target.is_gone.send_replace(true);
            }
        }
        // The caller may have stopped waiting.
        let _ = ask.answer.send(answer);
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

impl RemoteTarget {
    pub(crate) fn peer(&self) -> &Arc<RemotePeer> {
        &self.peer
    }

    /// Returns whether messages may still reach the actor.
    pub(crate) fn is_usable(&self) -> bool {
        !*self.is_gone.borrow() && self.peer.lost().is_none()
    }

    /// Sends a one-way message. The caller has acquired a permit of the window.
    pub(crate) fn tell(&self, def: &MessageDef, payload: &[u8]) -> Result<(), LinkLost> {
        let mut state = self.peer.lock();
        if let Some(reason) = &state.lost {
            return Err(LinkLost(reason.clone()));
        }
        let message = self.peer.message_number(&mut state, def);
        self.unconfirmed.fetch_add(1, Ordering::AcqRel);
        let queued = self.peer.send_queue.queue(&ToHost::Tell { target: self.index, message, payload });
        if queued.is_err() {
            self.unconfirmed.fetch_sub(1, Ordering::AcqRel);
            return Err(LinkLost("the link to it is closed".into()));
        }
        Ok(())
    }

    /// Sends a request. The caller has acquired a permit of the window, which the reply releases.
    pub(crate) fn ask(
        self: &Arc<RemoteTarget>,
        def: &MessageDef,
        payload: &[u8],
    ) -> Result<oneshot::Receiver<ReplyResult>, LinkLost> {
        let mut state = self.peer.lock();
        let message = self.peer.message_number(&mut state, def);
        let target = self.index;
        let weak = Some(Arc::downgrade(self));
        self.peer.send_request(&mut state, weak, |ask| ToHost::Ask { target, message, ask, payload })
    }

    /// Sends a flush marker, which is acknowledged once all earlier messages are handled. It consumes a permit.
    pub(crate) fn flush_marker(self: &Arc<RemoteTarget>) -> Result<oneshot::Receiver<ReplyResult>, LinkLost> {
        let mut state = self.peer.lock();
        let target = self.index;
        self.peer.send_request(&mut state, Some(Arc::downgrade(self)), |ask| ToHost::Mark { target, ask })
    }

    /// Asks the other side to report the actor's end.
    pub(crate) fn watch(&self) -> watch::Receiver<bool> {
        if !self.is_watched.swap(true, Ordering::AcqRel) {
            // Whoever waits for the actor's end also watches the link.
            let _ = self.peer.send_queue.queue(&ToHost::Watch { target: self.index });
        }
        self.is_gone.subscribe()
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
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |unconfirmed| Some(unconfirmed.saturating_sub(messages)))
            .unwrap_or_default();
        let settled = messages.min(previous);
        self.window.add_permits(settled as usize);
        settled
    }

    fn add_lost_tells(&self, messages: u64, why: NoReply) {
        if why == NoReply::NoActor {
            self.is_gone.send_replace(true);
        }
        let mut lost = self.lost_tells.lock();
        let previous = lost.as_ref().map_or(0, |(messages, _)| *messages);
        *lost = Some((previous + messages, why));
    }

    /// An upper bound on the one-way messages lost since the last call, and the reason.
    pub(crate) fn take_lost_tells(&self) -> Option<(u64, NoReply)> {
        self.lost_tells.lock().take()
    }
}
