//! The receiving side of a link, which delivers messages to the actors of this node.
//!
//! Frames are untrusted input. A malformed frame, an unknown number, or more messages than the window allows closes the
//! link.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use starling_core::ids::NodeId;
use starling_runtime::mesh::{Link, Offence};
use tokio::sync::watch;

use crate::actors::{Actors, scope};
use crate::hosted::HostedActor;
use crate::message::{Handling, ReplyChannel};
use crate::outgoing::SendQueue;
use crate::receipt::{FlowControl, Receipt, Reply};
use crate::wire::{CREDIT_BATCH, MESSAGES_MAX, NAME_BYTES_MAX, NoReply, TARGETS_MAX, ToHost, ToSender, WINDOW};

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
}

/// A message type as the other side has defined it.
struct MessageType {
    name: String,
    version: u32,
    schema: u64,
}

/// An actor that the other side sends to.
struct ServedTarget {
    /// The reference is weak, so that senders do not keep the actor alive.
    hosted: Weak<HostedActor>,
    flow: Arc<LinkFlow>,
    /// For each message type, its handling by this actor, or the versions that the actor knows instead. `None` until it
    /// is looked up.
    dispatch: Vec<Option<Result<&'static Handling, Vec<u32>>>>,
    is_watched: bool,
}

/// The messages of this link that the actor has not handled yet.
struct LinkFlow {
    target: u32,
    send_queue: Arc<SendQueue>,
    unhandled: AtomicU32,
    /// The number of handled messages not yet credited to the sender.
    uncredited: AtomicU32,
}

impl FlowControl for LinkFlow {
    fn handled(&self) {
        self.unhandled.fetch_sub(1, Ordering::Relaxed);
        if self.uncredited.fetch_add(1, Ordering::Relaxed) + 1 >= CREDIT_BATCH {
            let messages = self.uncredited.swap(0, Ordering::Relaxed);
            // After the link is closed no sender waits for credit.
            let _ = self.send_queue.queue(&ToSender::Credit { target: self.target, messages });
        }
    }

    fn dropped(&self) {
        self.unhandled.fetch_sub(1, Ordering::Relaxed);
        self.report_undelivered(NoReply::Stopped);
    }
}

impl LinkFlow {
    /// Reports a message that was refused before it reached the actor.
    fn report_refused(&self, receipt: Receipt, why: NoReply) {
        receipt.forget();
        self.unhandled.fetch_sub(1, Ordering::Relaxed);
        self.report_undelivered(why);
    }

    fn report_undelivered(&self, why: NoReply) {
        // The sender of a closed link counts all its messages as lost.
        let _ = self.send_queue.queue(&ToSender::Undelivered { target: self.target, messages: 1, why });
    }
}

/// Flow control for a request. It counts in the window, and its reply reports the outcome.
struct RequestFlow(Arc<LinkFlow>);

impl FlowControl for RequestFlow {
    fn handled(&self) {
        self.0.unhandled.fetch_sub(1, Ordering::Relaxed);
    }

    fn dropped(&self) {
        self.handled();
    }
}

/// Serves a link until it ends.
pub(crate) async fn serve(link: Link, actors: Actors) {
    let Link { peer, tx, mut rx } = link;
    let send_queue = Arc::new(SendQueue::new());
    let mut served = ServedLink {
        actors,
        send_queue: send_queue.clone(),
        message_types: Vec::new(),
        targets: Vec::new(),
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
                for (target, is_gone) in served.new_watches.drain(..) {
                    watches.push(async move {
                        if let Some(mut is_gone) = is_gone {
                            // An error means that the actor is gone, too.
                            let _ = is_gone.wait_for(|is_gone| *is_gone).await;
                        }
                        target
                    });
                }
            }
            Some(target) = watches.next(), if !watches.is_empty() => {
                if send_queue.queue(&ToSender::Gone { target }).is_err() {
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
}

struct ServedLink {
    actors: Actors,
    send_queue: Arc<SendQueue>,
    message_types: Vec<MessageType>,
    targets: Vec<ServedTarget>,
    /// Targets whose end [`serve`] is to watch from now on. The receiver is `None` if the actor is gone already.
    new_watches: Vec<(u32, Option<watch::Receiver<bool>>)>,
}

impl ServedLink {
    fn handle_frame(&mut self, peer: NodeId, frame: &[u8]) -> Result<(), ProtocolError> {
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
                self.message_types.push(MessageType { name: name.to_owned(), version, schema });
            }
            ToHost::Bind { actor } => {
                if self.targets.len() >= TARGETS_MAX {
                    return Err(ProtocolError::TooManyIds);
                }
                let flow = LinkFlow {
                    target: self.targets.len() as u32,
                    send_queue: self.send_queue.clone(),
                    unhandled: AtomicU32::new(0),
                    uncredited: AtomicU32::new(0),
                };
                let hosted = self.actors.hosted(actor).map_or_else(Weak::new, |hosted| Arc::downgrade(&hosted));
                self.targets.push(ServedTarget {
                    hosted,
                    flow: Arc::new(flow),
                    dispatch: Vec::new(),
                    is_watched: false,
                });
            }
            ToHost::Tell { target, message, payload } => {
                let (target, handler) = self.find(target, message)?;
                target.count_arrival()?;
                let receipt = Receipt::new(target.flow.clone());
                match handler {
                    Ok((hosted, handling)) => {
                        if let Err((error, _)) = handling.deliver(&*hosted.addr, payload, ReplyChannel::Tell(receipt)) {
                            tracing::warn!(%peer, actor = hosted.type_name, %error, "a message cannot be decoded");
                        }
                    }
                    Err(why) => target.flow.report_refused(receipt, why),
                }
            }
            ToHost::Ask { target, message, ask, payload } => {
                let send_queue = self.send_queue.clone();
                let (target, handler) = self.find(target, message)?;
                target.count_arrival()?;
                let receipt = Receipt::new(Arc::new(RequestFlow(target.flow.clone())));
                let reply = Reply::new(ask, send_queue, Some(receipt));
                match handler {
                    Ok((hosted, handling)) => {
                        if let Err((error, ReplyChannel::Ask(reply))) =
                            handling.deliver(&*hosted.addr, payload, ReplyChannel::Ask(reply))
                        {
                            reply.refuse(NoReply::Decode(error.to_string()));
                        }
                    }
                    Err(why) => reply.refuse(why),
                }
            }
            ToHost::Mark { target, ask } => {
                let send_queue = self.send_queue.clone();
                let target = self.targets.get(target as usize).ok_or(ProtocolError::UnknownId)?;
                target.count_arrival()?;
                let receipt = Receipt::new(Arc::new(RequestFlow(target.flow.clone())));
                let reply = Reply::new(ask, send_queue, Some(receipt));
                let hosted = target.hosted();
                match hosted.as_ref().and_then(|hosted| Some((hosted, hosted.dispatch.any()?))) {
                    Some((hosted, handling)) => handling.flush_marker(&*hosted.addr, reply),
                    None => reply.refuse(NoReply::NoActor),
                }
            }
            ToHost::Watch { target } => {
                let index = target;
                let target = self.targets.get_mut(index as usize).ok_or(ProtocolError::UnknownId)?;
                if !std::mem::replace(&mut target.is_watched, true) {
                    let hosted = target.hosted.upgrade();
                    self.new_watches.push((index, hosted.map(|hosted| hosted.is_gone.subscribe())));
                }
            }
            ToHost::WhoIs { ask, name } => {
                check_name(name)?;
                let info = self.actors.named(name).map(|hosted| hosted.info());
                Reply::new(ask, self.send_queue.clone(), None).send(&info);
            }
            ToHost::Group { ask, name } => {
                check_name(name)?;
                let members: Vec<_> = self.actors.local_members(name).iter().map(|hosted| hosted.info()).collect();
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

    /// The target with this number, and its handling of the message type with this number.
    #[allow(clippy::type_complexity, reason = "a type alias would not make it clearer")]
    fn find(
        &mut self,
        target: u32,
        message: u32,
    ) -> Result<(&ServedTarget, Result<(Arc<HostedActor>, &'static Handling), NoReply>), ProtocolError> {
        let index = message as usize;
        let message_type = self.message_types.get(index).ok_or(ProtocolError::UnknownId)?;
        let target = self.targets.get_mut(target as usize).ok_or(ProtocolError::UnknownId)?;
        let Some(hosted) = target.hosted() else { return Ok((target, Err(NoReply::NoActor))) };
        if target.dispatch.len() <= index {
            target.dispatch.resize_with(index + 1, || None);
        }
        let handler = target.dispatch[index]
            .get_or_insert_with(|| hosted.dispatch.find(&message_type.name, message_type.version, message_type.schema));
        let handler = match handler {
            Ok(handling) => Ok((hosted, *handling)),
            Err(known) => Err(NoReply::UnknownMessage { known: known.clone() }),
        };
        Ok((target, handler))
    }
}

impl ServedTarget {
    fn hosted(&self) -> Option<Arc<HostedActor>> {
        self.hosted.upgrade().filter(|hosted| hosted.is_reachable())
    }

    fn count_arrival(&self) -> Result<(), ProtocolError> {
        let unhandled = self.flow.unhandled.fetch_add(1, Ordering::Relaxed);
        // The sender also counts handled messages that were not reported to it, so a correct one stays within the
        // limit.
        if unhandled > WINDOW { Err(ProtocolError::WindowExceeded) } else { Ok(()) }
    }
}

fn check_name(name: &str) -> Result<(), ProtocolError> {
    if name.len() > NAME_BYTES_MAX { Err(ProtocolError::NameTooLong) } else { Ok(()) }
}
