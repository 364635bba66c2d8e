//! Registration and dispatch of the message types that an actor accepts from other nodes.
//!
//! An actix actor handles every message type for which it has a [`Handler`]. From other nodes it accepts only listed
//! types: by `#[remote(Actor)]` on the message, or by [`accept!`](crate::accept). Each pair of an actor and a message
//! registers a [`Handling`] in the binary.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::OnceLock;

use actix::dev::MessageResponse;
use actix::{Actor, Addr, Context, Handler, Message};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::receipt::{Receipt, Reply};

/// A message that can be sent to an actor on another node: `#[derive(RemoteMessage)]`.
///
/// The message and its result are encoded with postcard. A self-describing type such as `serde_json::Value` must
/// therefore be sent as text.
pub trait RemoteMessage:
    Message<Result: Serialize + DeserializeOwned + Send> + Serialize + DeserializeOwned + Send + 'static
{
    /// The identity of the message type.
    const DEF: MessageDef;
}

/// The identity of a message type. Two nodes understand each other's messages only if all fields are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(clippy::exhaustive_structs)]
pub struct MessageDef {
    /// The path of the type.
    pub name: &'static str,
    /// The version, which is raised when the meaning changes but the fields do not.
    pub version: u32,
    /// A hash of the fields and the result as the source declares them.
    pub schema: u64,
}

/// An actor that accepts messages of type `M` from other nodes.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not take `{M}` from other nodes",
    note = "list the actor on the message: `#[derive(RemoteMessage)] #[remote({Self})]`, or use `starling::accept!`"
)]
pub trait Accepts<M: RemoteMessage>: Actor<Context = Context<Self>> + Handler<M> + Handler<Delivered<M>> {}

/// An envelope: a message for an actor, with the reply channel to its sender.
pub struct Delivered<M: RemoteMessage>(Delivery<M>);

enum Delivery<M: RemoteMessage> {
    /// A message without an answer.
    Tell(M, Receipt),
    /// A message whose sender waits on another node.
    Ask(M, Reply),
    /// A message whose sender waits on this node.
    LocalAsk(M, oneshot::Sender<M::Result>, Receipt),
    /// A flush marker, which is acknowledged once all earlier messages have been handled.
    FlushMarker(Reply),
}

impl<M: RemoteMessage> Message for Delivered<M> {
    type Result = ();
}

impl<M: RemoteMessage> Delivered<M> {
    pub(crate) fn tell(message: M, receipt: Receipt) -> Delivered<M> {
        Delivered(Delivery::Tell(message, receipt))
    }

    pub(crate) fn local_ask(message: M, result: oneshot::Sender<M::Result>, receipt: Receipt) -> Delivered<M> {
        Delivered(Delivery::LocalAsk(message, result, receipt))
    }

    /// Makes the actor handle the message. Only the generated [`Handler`] calls this.
    #[doc(hidden)]
    pub fn hand_to<A: Accepts<M>>(self, actor: &mut A, context: &mut Context<A>) {
        match self.0 {
            Delivery::Tell(message, receipt) => {
                <A as Handler<M>>::handle(actor, message, context).handle(context, None);
                receipt.handled();
            }
            Delivery::LocalAsk(message, result, receipt) => {
                <A as Handler<M>>::handle(actor, message, context).handle(context, Some(result));
                receipt.handled();
            }
            Delivery::Ask(message, reply) => {
                let (tx, mut rx) = oneshot::channel();
                <A as Handler<M>>::handle(actor, message, context).handle(context, Some(tx));
                match rx.try_recv() {
                    Ok(result) => reply.send(&result),
                    // The handler is asynchronous.
                    Err(TryRecvError::Empty) => drop(actix::spawn(async move {
                        if let Ok(result) = rx.await {
                            reply.send(&result);
                        }
                    })),
                    // The handler dropped the sender, so there is no answer. Dropping `reply` reports that.
                    Err(TryRecvError::Closed) => {}
                }
            }
            Delivery::FlushMarker(reply) => reply.send(&()),
        }
    }
}

/// The reply channel of a message that arrived over a link.
pub(crate) enum ReplyChannel {
    Tell(Receipt),
    Ask(Reply),
}

type DeliverFn = fn(&(dyn Any + Send + Sync), &[u8], ReplyChannel) -> Result<(), (postcard::Error, ReplyChannel)>;
type FlushMarkerFn = fn(&(dyn Any + Send + Sync), Reply);

/// A registration: the actor accepts the message from other nodes.
#[derive(Clone, Copy)]
pub struct Handling {
    actor: fn() -> TypeId,
    message: MessageDef,
    deliver: DeliverFn,
    flush_marker: FlushMarkerFn,
}

inventory::collect!(Handling);

impl Handling {
    /// The registration for actors of type `A` and messages of type `M`.
    pub const fn of<A: Accepts<M>, M: RemoteMessage>() -> Handling {
        Handling {
            actor: TypeId::of::<A>,
            message: M::DEF,
            deliver: deliver::<A, M>,
            flush_marker: flush_marker::<A, M>,
        }
    }

    /// Decodes a message and delivers it to the actor at `addr`, which must be an `Addr<A>`. If decoding fails,
    /// `reply_channel` comes back with the error.
    pub(crate) fn deliver(
        &self,
        addr: &(dyn Any + Send + Sync),
        payload: &[u8],
        reply_channel: ReplyChannel,
    ) -> Result<(), (postcard::Error, ReplyChannel)> {
        (self.deliver)(addr, payload, reply_channel)
    }

    /// Makes the actor answer once it has handled all earlier messages.
    pub(crate) fn flush_marker(&self, addr: &(dyn Any + Send + Sync), reply: Reply) {
        (self.flush_marker)(addr, reply);
    }
}

fn deliver<A: Accepts<M>, M: RemoteMessage>(
    addr: &(dyn Any + Send + Sync),
    payload: &[u8],
    reply_channel: ReplyChannel,
) -> Result<(), (postcard::Error, ReplyChannel)> {
    // Actors of type `A` are registered with an `Addr<A>`. If the type differs, the dropped receipt reports the message
    // as not handled.
    let Some(addr) = addr.downcast_ref::<Addr<A>>() else { return Ok(()) };
    let message: M = match postcard::from_bytes(payload) {
        Ok(message) => message,
        Err(error) => return Err((error, reply_channel)),
    };
    // `do_send` ignores the mailbox's bound. The sender's window is the bound instead.
    addr.do_send(Delivered(match reply_channel {
        ReplyChannel::Tell(receipt) => Delivery::Tell(message, receipt),
        ReplyChannel::Ask(reply) => Delivery::Ask(message, reply),
    }));
    Ok(())
}

fn flush_marker<A: Accepts<M>, M: RemoteMessage>(addr: &(dyn Any + Send + Sync), reply: Reply) {
    if let Some(addr) = addr.downcast_ref::<Addr<A>>() {
        addr.do_send(Delivered::<M>(Delivery::FlushMarker(reply)));
    }
}

/// The dispatch table of one actor type.
#[derive(Default)]
pub(crate) struct DispatchTable {
    by_name: HashMap<&'static str, Vec<Handling>>,
}

impl DispatchTable {
    /// The messages that this program has registered for the actor type.
    pub(crate) fn of(actor: TypeId) -> &'static DispatchTable {
        static LINKED: OnceLock<HashMap<TypeId, DispatchTable>> = OnceLock::new();
        static EMPTY: OnceLock<DispatchTable> = OnceLock::new();
        let linked = LINKED.get_or_init(|| {
            let mut linked: HashMap<TypeId, DispatchTable> = HashMap::new();
            for handling in inventory::iter::<Handling> {
                let table = linked.entry((handling.actor)()).or_default();
                table.by_name.entry(handling.message.name).or_default().push(*handling);
            }
            linked
        });
        linked.get(&actor).unwrap_or_else(|| EMPTY.get_or_init(DispatchTable::default))
    }

    /// The handler registration for a message. `Err` has the known versions of the message with this name.
    pub(crate) fn find(&self, name: &str, version: u32, schema: u64) -> Result<&Handling, Vec<u32>> {
        let candidates = self.by_name.get(name).map_or(&[][..], Vec::as_slice);
        candidates
            .iter()
            .find(|handling| handling.message.version == version && handling.message.schema == schema)
            .ok_or_else(|| candidates.iter().map(|handling| handling.message.version).collect())
    }

    /// Any one registration, if the actor accepts a message at all.
    pub(crate) fn any(&self) -> Option<&Handling> {
        self.by_name.values().flatten().next()
    }
}

/// Makes an actor accept messages from other nodes: `accept!(Counter: Add, Get)`. Use it when the actor and its
/// messages are in different crates. In the same crate, write `#[remote(Counter)]` on the message instead.
#[macro_export]
macro_rules! accept {
    ($actor:ty : $($message:ty),+ $(,)?) => {$(
        impl $crate::__remote::actix::Handler<$crate::__remote::Delivered<$message>> for $actor {
            type Result = ();

            fn handle(
                &mut self,
                message: $crate::__remote::Delivered<$message>,
                context: &mut <$actor as $crate::__remote::actix::Actor>::Context,
            ) {
                message.hand_to(self, context);
            }
        }

        impl $crate::__remote::Accepts<$message> for $actor {}

        $crate::__remote::inventory::submit! { $crate::__remote::Handling::of::<$actor, $message>() }
    )+};
}
