//! Registration and dispatch of the message types that an actor accepts from other nodes.
//!
//! An actix actor handles every message type for which it has a [`Handler`](actix::Handler). From other nodes it accepts
//! only listed types: by `#[remote(Actor)]` on the message, or by [`accept!`](crate::accept). Each pair of an actor and a
//! message registers a [`Handling`] in the binary.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, HashMap};
use std::sync::OnceLock;

use starling_codec::DecodeError;
use starling_context::Trace;

use crate::mailbox::delivery::{Accepts, Control, Delivered, ReplyChannel};
use crate::mailbox::kinds::{DeliveryContext, SenderOf};
use crate::mailbox::receipt::{Receipt, Reply};
use crate::protocol::layout::{Extension, find_difference};
use crate::protocol::message::RemoteMessage;
use crate::protocol::message_type::{MessageType, PeerMessageType, has_opted_in};

/// How an actor takes a message type of another node.
#[derive(Clone, Copy)]
pub(crate) struct Dispatch {
    handling: &'static Handling,
    /// True if the two definitions differ, so that only a message that has opted in to names can be read.
    needs_names: bool,
}

impl Dispatch {
    /// The handling of one message. `Err` has the version that the actor knows.
    pub(crate) fn handling_of(self, payload: &[u8]) -> Result<&'static Handling, Vec<u32>> {
        if self.needs_names && !has_opted_in(payload) {
            Err(vec![self.handling.message.def.version])
        } else {
            Ok(self.handling)
        }
    }
}

/// The reply channel of a message that arrived over a link.
pub(crate) enum LinkChannel {
    Tell(Receipt),
    Ask(Reply),
}

/// The [sending end](crate::mailbox::kinds::MailboxSender) of the mailbox of any actor.
pub(crate) type AnyAddr = dyn Any + Send + Sync;
/// Moves an `Option<Delivered<M>>` into the mailbox of an actor.
pub(crate) type EnqueueFn = fn(&AnyAddr, &mut dyn Any);
type DeliverFn = fn(&AnyAddr, &[u8], LinkChannel, Option<Trace>) -> Result<(), (DecodeError, LinkChannel)>;

/// A registration: the actor accepts the message from other nodes.
#[derive(Clone, Copy)]
pub struct Handling {
    actor: fn() -> TypeId,
    message: MessageType,
    deliver: DeliverFn,
    enqueue: EnqueueFn,
    send_control: fn(&AnyAddr, Control),
}

inventory::collect!(Handling);

impl Handling {
    /// The registration for actors of type `A` and messages of type `M`.
    pub const fn of<A: Accepts<M>, M: RemoteMessage>() -> Handling {
        Handling {
            actor: TypeId::of::<A>,
            message: MessageType::of::<M>(),
            deliver: deliver::<A, M>,
            enqueue: enqueue::<A, M>,
            send_control: send_control::<A, M>,
        }
    }

    /// Decodes a message and delivers it to the actor at `addr`, which must be of its type. If decoding fails,
    /// `channel` comes back with the error.
    pub(crate) fn deliver(
        &self,
        addr: &AnyAddr,
        payload: &[u8],
        channel: LinkChannel,
        trace: Option<Trace>,
    ) -> Result<(), (DecodeError, LinkChannel)> {
        (self.deliver)(addr, payload, channel, trace)
    }

    pub(crate) fn send_control(&self, addr: &AnyAddr, control: Control) {
        (self.send_control)(addr, control);
    }
}

fn deliver<A: Accepts<M>, M: RemoteMessage>(
    addr: &AnyAddr,
    payload: &[u8],
    channel: LinkChannel,
    trace: Option<Trace>,
) -> Result<(), (DecodeError, LinkChannel)> {
    let message: M = match starling_codec::decode(payload) {
        Ok(message) => message,
        Err(error) => return Err((error, channel)),
    };
    let channel = match channel {
        LinkChannel::Tell(receipt) => ReplyChannel::Tell(receipt),
        LinkChannel::Ask(reply) => ReplyChannel::Ask(reply),
    };
    send_envelope::<A, M>(addr, Delivered::new(message, channel, trace));
    Ok(())
}

pub(crate) fn enqueue<A: Accepts<M>, M: RemoteMessage>(addr: &AnyAddr, envelope: &mut dyn Any) {
    if let Some(envelope) = envelope.downcast_mut::<Option<Delivered<M>>>().and_then(Option::take) {
        send_envelope::<A, M>(addr, envelope);
    }
}

fn send_control<A: Accepts<M>, M: RemoteMessage>(addr: &AnyAddr, control: Control) {
    send_envelope::<A, M>(addr, Delivered::control(control));
}

fn send_envelope<A: Accepts<M>, M: RemoteMessage>(addr: &AnyAddr, envelope: Delivered<M>) {
    // If the actor's type differs, the dropped envelope reports the message as not handled.
    if let Some(sender) = addr.downcast_ref::<SenderOf<A>>() {
        <A::Context as DeliveryContext<A, M>>::enqueue(sender, envelope);
    }
}

/// The dispatch table of one actor type.
#[derive(Default)]
pub(crate) struct DispatchTable {
    by_name: HashMap<&'static str, Vec<Handling>>,
    by_type: BTreeMap<TypeId, EnqueueFn>,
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
                table.by_name.entry(handling.message.def.name).or_default().push(*handling);
                table.by_type.insert(handling.message.id, handling.enqueue);
            }
            linked
        });
        linked.get(&actor).unwrap_or_else(|| EMPTY.get_or_init(DispatchTable::default))
    }

    /// The handler registration for a message. `Err` has the known versions of the message with this name.
    pub(crate) fn find(&'static self, sent: &PeerMessageType) -> Result<Dispatch, Vec<u32>> {
        let candidates = self.by_name.get(&*sent.name).map_or(&[][..], Vec::as_slice);
        let extension = sent.layout.as_deref().and_then(Extension::behind);
        let mut same_version = candidates.iter().filter(|handling| handling.message.def.version == sent.version);
        let mut difference = None;
        for handling in same_version.clone() {
            let MessageType { def, normalized_schema, layout, .. } = handling.message;
            if def.schema == sent.schema || extension.is_some_and(|sent| sent.normalized_schema == normalized_schema) {
                difference = sent.layout.as_ref().and_then(|sent| find_difference(layout(), sent));
                if difference.is_none() {
                    return Ok(Dispatch { handling, needs_names: false });
                }
            }
        }
        // The name of a type tells it from all others, unless it is generic or is defined in a function.
        if let (Some(handling), None) = (same_version.next(), same_version.next())
            && extension.is_some_and(|sent| sent.is_by_name)
        {
            return Ok(Dispatch { handling, needs_names: true });
        }
        if let Some(difference) = difference {
            tracing::warn!(message_type = sent.name, difference, "refusing a message whose nested types differ");
        }
        Err(candidates.iter().map(|handling| handling.message.def.version).collect())
    }

    /// The function that delivers a local message of this type, if the actor accepts it.
    pub(crate) fn find_enqueue(&self, message: TypeId) -> Option<EnqueueFn> {
        self.by_type.get(&message).copied()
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
