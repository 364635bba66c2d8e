//! What differs between the two kinds of actor, which the type of an actor's context selects.
//!
//! An ordinary actor has actix's [`Context`] and mailbox. An [inline](super::inline) one has its own.

use actix::dev::channel::{self, AddressReceiver};
use actix::{Actor, Addr, Context, Handler};

use crate::mailbox::delivery::Delivered;
use crate::mailbox::inline::InlineCall;
use crate::protocol::message::RemoteMessage;

/// actix's default.
pub const MAILBOX_CAPACITY: usize = 16;

/// The sending end of an actor's mailbox.
pub trait MailboxSender: Clone + Send + Sync + 'static {
    /// The type of the actor.
    type Actor: Actor;
    /// True for an inline actor.
    const IS_INLINE: bool;

    /// Returns whether the actor still takes messages.
    fn is_open(&self) -> bool;
}

/// The context of an actor that a node can host.
pub trait HostedContext<A> {
    /// The sending end of the mailbox.
    type Sender: MailboxSender<Actor = A>;
    /// The receiving end, on which the actor is started. Dropping it closes the mailbox.
    type Receiver: Send;

    /// Creates a mailbox without an actor.
    fn new_mailbox() -> (Self::Sender, Self::Receiver);
}

/// The context of an actor that can take messages of type `M` through its addresses.
pub trait DeliveryContext<A, M: RemoteMessage>: HostedContext<A> {
    /// `None` unless callers may run the handler.
    const INLINE_CALL: Option<InlineCall<M>>;

    /// Puts an envelope into the mailbox. The sender's window is its bound.
    fn enqueue(sender: &Self::Sender, envelope: Delivered<M>);

    /// Makes the actor handle an envelope from its mailbox.
    fn deliver(&mut self, actor: &mut A, envelope: Delivered<M>);
}

/// The sending end of the mailbox of an actor of type `A`.
pub(crate) type SenderOf<A> = <<A as Actor>::Context as HostedContext<A>>::Sender;
/// The receiving end of that mailbox.
pub(crate) type ReceiverOf<A> = <<A as Actor>::Context as HostedContext<A>>::Receiver;

impl<A: Actor<Context = Context<A>>> MailboxSender for Addr<A> {
    type Actor = A;
    const IS_INLINE: bool = false;

    fn is_open(&self) -> bool {
        self.connected()
    }
}

impl<A: Actor<Context = Context<A>>> HostedContext<A> for Context<A> {
    type Sender = Addr<A>;
    type Receiver = AddressReceiver<A>;

    fn new_mailbox() -> (Addr<A>, AddressReceiver<A>) {
        let (sender, receiver) = channel::channel(MAILBOX_CAPACITY);
        (Addr::new(sender), receiver)
    }
}

impl<A, M> DeliveryContext<A, M> for Context<A>
where
    A: Actor<Context = Context<A>> + Handler<M> + Handler<Delivered<M>>,
    M: RemoteMessage,
{
    const INLINE_CALL: Option<InlineCall<M>> = None;

    fn enqueue(sender: &Addr<A>, envelope: Delivered<M>) {
        // `do_send` ignores the mailbox's own bound.
        sender.do_send(envelope);
    }

    fn deliver(&mut self, actor: &mut A, envelope: Delivered<M>) {
        envelope.hand_to_ordinary(actor, self);
    }
}
