//! The receiving side of a link, which delivers messages to the actors of this node.
//!
//! Frames are untrusted input. A malformed frame, an unknown number, or more messages than the window allows closes the
//! link.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{AbortHandle, AbortRegistration, Abortable, BoxFuture};
use futures::stream::FuturesUnordered;
use starling_context::Trace;
use starling_core::ids::NodeId;
use starling_runtime::mesh::{Link, Offence};
use tokio::sync::Semaphore;

use crate::actors::{Actors, scope};
use crate::flow::large_buffers::note_buffer;
use crate::flow::send_queue::SendQueue;
use crate::flow::tells::TellBatch;
use crate::hosting::hosted::HostedActor;
use crate::hosting::link_flow::LinkFlow;
use crate::mailbox::delivery::Control;
use crate::mailbox::dispatch::{Dispatch, Handling, LinkChannel};
use crate::mailbox::end_observer::{EndWatch, wait_for_end};
use crate::mailbox::receipt::Reply;
use crate::protocol::layout::LAYOUT_BYTES_MAX;
use crate::protocol::message_type::{PeerMessageType, has_opted_in};
use crate::protocol::wire::{
    ActorId, BARRIERS_MAX, LAYOUTS_BYTES_MAX, MESSAGES_MAX, NAME_BYTES_MAX, NoReply, TARGETS_MAX, ToHost, ToSender,
    WINDOW,
};

/// The reason why this side closes a link.
#[derive(Debug, thiserror::Error)]
enum ProtocolError {
    #[error("malformed frame: {0}")]
    Malformed(#[from] postcard::Error),
    #[error("unknown number of an actor or message type")]
    UnknownId,
    #[error("too many actors or message types for one link")]
    TooManyIds,
    #[error("more unhandled messages to one actor than the window allows")]
    WindowExceeded,
    #[error("name too long")]
    NameTooLong,
    #[error("layouts of message types too large")]
    LayoutsTooLarge,
}

/// An actor that the other side sends to.
struct ServedTarget {
    actor: ActorId,
    /// The reference is weak, so that senders do not keep the actor alive.
    hosted: Weak<HostedActor>,
    flow: Arc<LinkFlow>,
    /// The tells since the last flush marker.
    tells: Arc<TellBatch<Arc<LinkFlow>>>,
    /// For each message type, its handling by this actor, or the versions that the actor knows instead. `None` until it
    /// is looked up.
    dispatch: Vec<Option<Result<Dispatch, Vec<u32>>>>,
    /// Ends the watch of the actor's end, if there is one.
    watch: Option<AbortHandle>,
    /// The number of messages that may be unhandled. Each barrier adds one.
    window: u32,
    /// Has a permit for each further barrier that may wait in the mailbox.
    barriers: Arc<Semaphore>,
}

impl Actors {
    /// Serves a link that another node has opened with `hello`, until it ends.
    pub async fn serve(&self, link: Link) {
        self.serve_boxed(link).await;
    }

    /// Boxes the future of [`Actors::serve`], so that it is compiled in this crate and not in the caller's. The other
    /// `_boxed` methods of this crate exist for the same reason.
    #[inline(never)]
    fn serve_boxed(&self, link: Link) -> BoxFuture<'static, ()> {
        Box::pin(serve_link(link, self.clone()))
    }
}

async fn serve_link(link: Link, actors: Actors) {
    let send_queue = Arc::new(SendQueue::new());
    actors.add_reply_queue(&send_queue);
    let Link { peer, tx, mut rx } = link;
    let mut served = ServedLink {
        actors,
        send_queue: send_queue.clone(),
        message_types: Vec::new(),
        layouts_bytes: 0,
        trace: None,
        targets: BTreeMap::new(),
        next_target: 0,
        new_watches: Vec::new(),
    };
    let mut watches = FuturesUnordered::new();
    let writing = send_queue.write(tx);
    tokio::pin!(writing);
    let outcome = loop {
        tokio::select! {
            frame = rx.recv() => {
                let Some(frame) = frame else { break Ok(()) };
                if let Err(error) = served.handle_frame(peer, &frame) {
                    break Err(error);
                }
                for (flow, end, registration) in served.new_watches.drain(..) {
                    watches.push(Abortable::new(async move { (flow, wait_for_end(end).await) }, registration));
                }
            }
            Some(ended) = watches.next(), if !watches.is_empty() => {
                let Ok((flow, reason)) = ended else { continue };
                flow.send_credit();
                let item = ToSender::Ended { target: flow.target, reason };
                if send_queue.queue_now(&item).is_err() {
                    break Ok(());
                }
            }
            () = &mut writing => break Ok(()),
        }
    };
    if let Err(error) = outcome {
        rx.account().report(Offence::Refused, &format_args!("closing its actor link: {error}"));
    }
    send_queue.close();
    served.targets.values().for_each(|target| target.flow.close_gate());
}

struct ServedLink {
    actors: Actors,
    send_queue: Arc<SendQueue>,
    message_types: Vec<PeerMessageType>,
    /// The total size of the layouts of the message types.
    layouts_bytes: usize,
    /// The trace context of the next message.
    trace: Option<Trace>,
    /// The bound targets, by their numbers.
    targets: BTreeMap<u32, ServedTarget>,
    next_target: u32,
    /// Targets whose end [`serve_link`] is to watch from now on.
    new_watches: Vec<(Arc<LinkFlow>, EndWatch, AbortRegistration)>,
}

impl ServedLink {
    fn handle_frame(&mut self, peer: NodeId, frame: &[u8]) -> Result<(), ProtocolError> {
        note_buffer(frame.len());
        let actors = self.actors.clone();
        // Addresses inside messages belong to this node.
        scope(&actors, || {
            let mut rest = frame;
            while !rest.is_empty() {
                let (item, remaining) = postcard::take_from_bytes::<ToHost<'_>>(rest)?;
                rest = remaining;
                self.handle_item(peer, item)?;
            }
            Ok(())
        })
    }

    fn handle_item(&mut self, peer: NodeId, item: ToHost<'_>) -> Result<(), ProtocolError> {
        match item {
            ToHost::Define { name, version, schema } => {
                if self.message_types.len() >= MESSAGES_MAX {
                    return Err(ProtocolError::TooManyIds);
                }
                self.message_types.push(PeerMessageType { name: name.to_owned(), version, schema, layout: None });
            }
            ToHost::Layout { layout } => {
                self.layouts_bytes += layout.len();
                if layout.len() > LAYOUT_BYTES_MAX || self.layouts_bytes > LAYOUTS_BYTES_MAX {
                    return Err(ProtocolError::LayoutsTooLarge);
                }
                self.message_types.last_mut().ok_or(ProtocolError::UnknownId)?.layout = Some(layout.to_vec());
            }
            ToHost::Trace(ids) => self.trace = Some(Trace::received(ids.into())),
            ToHost::FullTrace(context) => self.trace = Some(Trace::received(context)),
            ToHost::Bind { actor } => self.bind(peer, actor)?,
            ToHost::Unbind { target } => self.unbind(target)?,
            ToHost::Tell { target, message, payload } => {
                let trace = self.trace.take();
                let (target, handler) = self.find(target, message, payload)?;
                target.count_arrival(&target.flow.unhandled)?;
                target.flow.carries_tells.store(true, Ordering::Relaxed);
                let receipt = target.flow.receipt(target.tells.clone(), payload);
                match handler {
                    Ok((hosted, handling)) => {
                        if let Err((error, LinkChannel::Tell(receipt))) =
                            handling.deliver(&*hosted.addr, payload, LinkChannel::Tell(receipt), trace)
                        {
                            tracing::warn!(%peer, actor = hosted.type_name, %error, "a message cannot be decoded");
                            target.flow.report_refused(receipt, NoReply::Decode(error.to_string()));
                        }
                    }
                    Err(why) => target.flow.report_refused(receipt, why),
                }
            }
            ToHost::Ask { target, message, ask, payload } => {
                let (send_queue, trace) = (self.send_queue.clone(), self.trace.take());
                let (target, handler) = self.find(target, message, payload)?;
                target.count_arrival(&target.flow.unhandled)?;
                let mut reply = Reply::new(ask, send_queue, Some(target.flow.receipt(target.flow.clone(), payload)));
                reply.is_by_name = has_opted_in(payload);
                match handler {
                    Ok((hosted, handling)) => {
                        if let Err((error, LinkChannel::Ask(reply))) =
                            handling.deliver(&*hosted.addr, payload, LinkChannel::Ask(reply), trace)
                        {
                            reply.refuse(NoReply::Decode(error.to_string()));
                        }
                    }
                    Err(why) => reply.refuse(why),
                }
            }
            ToHost::Mark { target, ask } => {
                let target = self.targets.get_mut(&target).ok_or(ProtocolError::UnknownId)?;
                target.count_arrival(&target.flow.flush_markers)?;
                target.flush(Reply::new(ask, self.send_queue.clone(), None));
            }
            ToHost::Barrier { target, ask } => {
                let target = self.targets.get_mut(&target).ok_or(ProtocolError::UnknownId)?;
                let permit = target.barriers.clone().try_acquire_owned().map_err(|_| ProtocolError::WindowExceeded)?;
                target.window = target.window.saturating_add(1);
                // Dropping the reply answers.
                let signal = Box::new((permit, Reply::new(ask, self.send_queue.clone(), None)));
                if let Some(hosted) = target.hosted() {
                    hosted.send_control(Control::Barrier(signal));
                }
            }
            ToHost::Waits { ask } => Reply::new(ask, self.send_queue.clone(), None).send(&self.actors.report_waits()),
            ToHost::Watch { target } => {
                let target = self.targets.get_mut(&target).ok_or(ProtocolError::UnknownId)?;
                if target.watch.is_none() {
                    let (watch, registration) = AbortHandle::new_pair();
                    target.watch = Some(watch);
                    let end = self.actors.table().watch_end(target.actor);
                    self.new_watches.push((target.flow.clone(), end, registration));
                }
            }
            ToHost::WhoIs { ask, name } => {
                check_name(name)?;
                let info = self.holder(name).map(|hosted| hosted.info());
                Reply::new(ask, self.send_queue.clone(), None).send(&info);
            }
            ToHost::Claim { ask, name } => {
                check_name(name)?;
                let claimant = self.actors.table().holder(name).filter(|hosted| hosted.is_connected());
                Reply::new(ask, self.send_queue.clone(), None).send(&claimant.map(|hosted| hosted.claim()));
            }
            ToHost::Closed { target } => {
                match self.targets.get(&target) {
                    Some(target) => target.flow.close_gate(),
                    // The sender has unbound the target before it heard of the drain.
                    None if target < self.next_target => {}
                    None => return Err(ProtocolError::UnknownId),
                }
            }
            ToHost::Group { ask, name } => {
                check_name(name)?;
                let members = self.actors.local_members(name).into_iter().filter(|hosted| !hosted.drain.has_begun());
                let members: Vec<_> = members.map(|hosted| hosted.info()).collect();
                Reply::new(ask, self.send_queue.clone(), None).send(&members);
            }
            ToHost::StoreSnapshot { ask, name, version, state } => {
                check_name(name)?;
                let is_stored = self.actors.snapshots().put(name, version, Bytes::copy_from_slice(state));
                Reply::new(ask, self.send_queue.clone(), None).send(&is_stored);
            }
            ToHost::LatestSnapshot { ask, name, spec } => {
                check_name(name)?;
                Reply::new(ask, self.send_queue.clone(), None).send(&self.actors.snapshots().get(name, spec));
            }
            ToHost::DropSnapshot { ask, name, spec } => {
                check_name(name)?;
                self.actors.snapshots().remove(name, spec);
                Reply::new(ask, self.send_queue.clone(), None).send(&());
            }
        }
        Ok(())
    }

    fn bind(&mut self, peer: NodeId, actor: ActorId) -> Result<(), ProtocolError> {
        let number = self.next_target;
        if self.targets.len() >= TARGETS_MAX || number == u32::MAX {
            return Err(ProtocolError::TooManyIds);
        }
        self.next_target += 1;
        let hosted = self.actors.hosted(actor);
        let status = hosted.as_ref().map_or_else(Arc::default, |hosted| hosted.status.clone());
        let flow = Arc::new(LinkFlow::new(peer, number, status, self.send_queue.clone()));
        if let Some(hosted) = &hosted {
            hosted.add_link(&flow);
        }
        let target = ServedTarget {
            actor,
            hosted: hosted.as_ref().map_or_else(Weak::new, Arc::downgrade),
            tells: TellBatch::new(flow.clone()),
            flow,
            dispatch: Vec::new(),
            watch: None,
            window: WINDOW,
            barriers: Arc::new(Semaphore::new(BARRIERS_MAX)),
        };
        self.targets.insert(number, target);
        Ok(())
    }

    /// The target's messages that are in the mailbox are still handled.
    fn unbind(&mut self, number: u32) -> Result<(), ProtocolError> {
        let target = self.targets.remove(&number).ok_or(ProtocolError::UnknownId)?;
        // A drain must not wait for this sender's confirmation.
        target.flow.close_gate();
        if let Some(watch) = &target.watch {
            watch.abort();
        }
        Ok(())
    }

    /// The actor to which the other side may send under this name.
    fn holder(&self, name: &str) -> Option<Arc<HostedActor>> {
        self.actors.named(name).filter(|hosted| !hosted.drain.has_begun())
    }

    /// The target with this number, and its handling of the message type with this number.
    #[allow(clippy::type_complexity, reason = "a type alias would not make it clearer")]
    fn find(
        &mut self,
        target: u32,
        message: u32,
        payload: &[u8],
    ) -> Result<(&ServedTarget, Result<(Arc<HostedActor>, &'static Handling), NoReply>), ProtocolError> {
        let index = message as usize;
        let message_type = self.message_types.get(index).ok_or(ProtocolError::UnknownId)?;
        let target = self.targets.get_mut(&target).ok_or(ProtocolError::UnknownId)?;
        let Some(hosted) = target.hosted().filter(|_| !target.flow.is_gated()) else {
            // If a suspended actor resumes, later messages must not overtake this one.
            target.flow.close_gate();
            return Ok((target, Err(NoReply::NoActor)));
        };
        if target.dispatch.len() <= index {
            target.dispatch.resize_with(index + 1, || None);
        }
        let handler = target.dispatch[index].get_or_insert_with(|| hosted.dispatch.find(message_type));
        let handler = match handler.clone().and_then(|dispatch| dispatch.handling_of(payload)) {
            Ok(handling) => Ok((hosted, handling)),
            Err(known) => Err(NoReply::UnknownMessage { known }),
        };
        Ok((target, handler))
    }
}

impl ServedTarget {
    fn hosted(&self) -> Option<Arc<HostedActor>> {
        self.hosted.upgrade().filter(|hosted| hosted.is_reachable())
    }

    /// Answers once all earlier tells are settled, and the actor has got past all earlier messages.
    fn flush(&mut self, reply: Reply) {
        let (hosted, flow) = (self.hosted(), self.flow.clone());
        let is_reachable = hosted.is_some();
        let batch = TellBatch::rotate(&mut self.tells, self.flow.clone(), move || {
            flow.flush_markers.fetch_sub(1, Ordering::Relaxed);
            flow.send_credit();
            if is_reachable { reply.send(&()) } else { reply.refuse(NoReply::NoActor) }
        });
        if let Some(hosted) = hosted {
            hosted.send_control(Control::FlushMarker(batch));
        }
    }

    /// Adds a message or a flush marker to its counter.
    fn count_arrival(&self, counter: &AtomicU32) -> Result<(), ProtocolError> {
        let unhandled = self.flow.unhandled.load(Ordering::Relaxed) + self.flow.flush_markers.load(Ordering::Relaxed);
        counter.fetch_add(1, Ordering::Relaxed);
        // The sender also counts handled messages that were not reported to it, so a correct one stays within the
        // limit.
        if unhandled > self.window { Err(ProtocolError::WindowExceeded) } else { Ok(()) }
    }
}

fn check_name(name: &str) -> Result<(), ProtocolError> {
    if name.len() > NAME_BYTES_MAX { Err(ProtocolError::NameTooLong) } else { Ok(()) }
}
