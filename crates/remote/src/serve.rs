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
    UnknownNumber,
    #[error("too many actors or message types for one link")]
    TooMany,
    #[error("more unhandled messages to one actor than the window allows")]
    WindowExceeded,
    #[error("name too long")]
    LongName,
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
    handlings: Vec<Option<Result<&'static Handling, Vec<u32>>>>,
    is_watched: bool,
}

/// The messages of this link that the actor has not handled yet.
struct LinkFlow {
    target: u32,
    out: Arc<SendQueue>,
    waiting: AtomicU32,
    /// The number of handled messages not yet credited to the sender.
    unreported: AtomicU32,
}

impl FlowControl for LinkFlow {
    fn handled(&self) {
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        if self.unreported.fetch_add(1, Ordering::Relaxed) + 1 >= CREDIT_BATCH {
            let messages = self.unreported.swap(0, Ordering::Relaxed);
            // After the link is closed no sender waits for credit.
            let _ = self.out.queue(&ToSender::Credit { target: self.target, messages });
        }
    }

    fn dropped(&self) {
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        self.undelivered(NoReply::Stopped);
    }
}

impl LinkFlow {
    /// Reports a message that was refused before it reached the actor.
    fn refused(&self, receipt: Receipt, why: NoReply) {
        receipt.forget();
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        self.undelivered(why);
    }

    fn undelivered(&self, why: NoReply) {
        // The sender of a closed link counts all its messages as lost.
        let _ = self.out.queue(&ToSender::Undelivered { target: self.target, messages: 1, why });
    }
}

/// Flow control for a request. It counts in the window, and its reply reports the outcome.
struct AskFlow(Arc<LinkFlow>);

impl FlowControl for AskFlow {
    fn handled(&self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }

    fn dropped(&self) {
        self.handled();
    }
}

/// Serves a link until it ends.
pub(crate) async fn serve(link: Link, actors: Actors) {
    let Link { peer, tx, mut rx } = link;
    let out = Arc::new(SendQueue::new());
    let mut served =
        ServedLink { actors, out: out.clone(), message_types: Vec::new(), targets: Vec::new(), watched: Vec::new() };
    let mut watches = FuturesUnordered::new();
    let writing = out.write(tx);
    tokio::pin!(writing);
    let outcome = loop {
        tokio::select! {
            frame = rx.recv() => {
                let Some(frame) = frame else { break Ok(()) };
                if let Err(problem) = served.frame(peer, &frame) {
                    break Err(problem);
                }
                for (target, is_gone) in served.watched.drain(..) {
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
                if out.queue(&ToSender::Gone { target }).is_err() {
                    break Ok(());
                }
            }
            () = &mut writing => break Ok(()),
        }
    };
    if let Err(problem) = outcome {
        rx.account().report(Offence::Refused, &format_args!("its link to the actors here is closed: {problem}"));
    }
    out.close();
}

struct ServedLink {
    actors: Actors,
    out: Arc<SendQueue>,
    message_types: Vec<MessageType>,
    targets: Vec<ServedTarget>,
    /// Targets whose end [`serve`] is to watch from now on. The receiver is `None` if the actor is gone already.
    watched: Vec<(u32, Option<watch::Receiver<bool>>)>,
}

impl ServedLink {
    fn frame(&mut self, peer: NodeId, frame: &[u8]) -> Result<(), ProtocolError> {
        let actors = self.actors.clone();
        // Addresses inside messages belong to this node.
        scope(&actors, || {
            let mut rest = frame;
            while !rest.is_empty() {
                let (item, after) = postcard::take_from_bytes::<ToHost<'_>>(rest)?;
                rest = after;
                self.item(peer, item)?;
            }
            Ok(())
        })
    }

    fn item(&mut self, peer: NodeId, item: ToHost<'_>) -> Result<(), ProtocolError> {
        match item {
            ToHost::Define { name, version, schema } => {
                if self.message_types.len() >= MESSAGES_MAX {
                    return Err(ProtocolError::TooMany);
                }
                self.message_types.push(MessageType { name: name.to_owned(), version, schema });
            }
            ToHost::Bind { actor } => {
                if self.targets.len() >= TARGETS_MAX {
                    return Err(ProtocolError::TooMany);
                }
                let flow = LinkFlow {
                    target: self.targets.len() as u32,
                    out: self.out.clone(),
                    waiting: AtomicU32::new(0),
                    unreported: AtomicU32::new(0),
                };
                let hosted = self.actors.hosted(actor).map_or_else(Weak::new, |hosted| Arc::downgrade(&hosted));
                self.targets.push(ServedTarget {
                    hosted,
                    flow: Arc::new(flow),
                    handlings: Vec::new(),
                    is_watched: false,
                });
            }
            ToHost::Tell { target, message, payload } => {
                let (target, found) = self.find(target, message)?;
                target.count_arrival()?;
                let receipt = Receipt::new(target.flow.clone());
                match found {
                    Ok((hosted, handling)) => {
                        if let Err((error, _)) = handling.deliver(&*hosted.addr, payload, ReplyChannel::Tell(receipt)) {
                            tracing::warn!(%peer, actor = hosted.type_name, %error, "a message cannot be decoded");
                        }
                    }
                    Err(why) => target.flow.refused(receipt, why),
                }
            }
            ToHost::Ask { target, message, ask, payload } => {
                let out = self.out.clone();
                let (target, found) = self.find(target, message)?;
                target.count_arrival()?;
                let receipt = Receipt::new(Arc::new(AskFlow(target.flow.clone())));
                let reply = Reply::new(ask, out, Some(receipt));
                match found {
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
                let out = self.out.clone();
                let target = self.targets.get(target as usize).ok_or(ProtocolError::UnknownNumber)?;
                target.count_arrival()?;
                let receipt = Receipt::new(Arc::new(AskFlow(target.flow.clone())));
                let reply = Reply::new(ask, out, Some(receipt));
                let hosted = target.hosted();
                match hosted.as_ref().and_then(|hosted| Some((hosted, hosted.handlings.any()?))) {
                    Some((hosted, handling)) => handling.mark(&*hosted.addr, reply),
                    None => reply.refuse(NoReply::NoActor),
                }
            }
            ToHost::Watch { target } => {
                let number = target;
                let target = self.targets.get_mut(number as usize).ok_or(ProtocolError::UnknownNumber)?;
                if !std::mem::replace(&mut target.is_watched, true) {
                    let hosted = target.hosted.upgrade();
                    self.watched.push((number, hosted.map(|hosted| hosted.is_gone.subscribe())));
                }
            }
            ToHost::WhoIs { ask, name } => {
                check_name(name)?;
                let info = self.actors.named(name).map(|hosted| hosted.info());
                Reply::new(ask, self.out.clone(), None).send(&info);
            }
            ToHost::Group { ask, name } => {
                check_name(name)?;
                let members: Vec<_> = self.actors.local_members(name).iter().map(|hosted| hosted.info()).collect();
                Reply::new(ask, self.out.clone(), None).send(&members);
            }
            ToHost::StoreSnapshot { ask, name, version, state } => {
                check_name(name)?;
                let is_stored = self.actors.snapshots().put(name, version, Bytes::copy_from_slice(state));
                Reply::new(ask, self.out.clone(), None).send(&is_stored);
            }
            ToHost::LatestSnapshot { ask, name, spec } => {
                check_name(name)?;
                Reply::new(ask, self.out.clone(), None).send(&self.actors.snapshots().get(name, spec));
            }
            ToHost::DropSnapshot { ask, name, spec } => {
                check_name(name)?;
                self.actors.snapshots().remove(name, spec);
                Reply::new(ask, self.out.clone(), None).send(&());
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
        let number = message as usize;
        let message_type = self.message_types.get(number).ok_or(ProtocolError::UnknownNumber)?;
        let target = self.targets.get_mut(target as usize).ok_or(ProtocolError::UnknownNumber)?;
        let Some(hosted) = target.hosted() else { return Ok((target, Err(NoReply::NoActor))) };
        if target.handlings.len() <= number {
            target.handlings.resize_with(number + 1, || None);
        }
        let found = target.handlings[number].get_or_insert_with(|| {
            hosted.handlings.find(&message_type.name, message_type.version, message_type.schema)
        });
        let found = match found {
            Ok(handling) => Ok((hosted, *handling)),
            Err(known) => Err(NoReply::UnknownMessage { known: known.clone() }),
        };
        Ok((target, found))
    }
}

impl ServedTarget {
    fn hosted(&self) -> Option<Arc<HostedActor>> {
        self.hosted.upgrade().filter(|hosted| hosted.is_reachable())
    }

    fn count_arrival(&self) -> Result<(), ProtocolError> {
        let waiting = self.flow.waiting.fetch_add(1, Ordering::Relaxed);
        // The sender also counts handled messages that were not reported to it, so a correct one stays within the
        // limit.
        if waiting > WINDOW { Err(ProtocolError::WindowExceeded) } else { Ok(()) }
    }
}

fn check_name(name: &str) -> Result<(), ProtocolError> {
    if name.len() > NAME_BYTES_MAX { Err(ProtocolError::LongName) } else { Ok(()) }
}
