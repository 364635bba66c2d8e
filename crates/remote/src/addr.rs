//! The address of an actor on any node: [`RemoteAddr`].

use std::any::type_name;
use std::fmt;
use std::future::IntoFuture;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use actix::Actor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_core::ids::NodeId;

use crate::actors::Actors;
use crate::error::{Refused, RemoteError};
use crate::hosting::hosted::HostedActor;
use crate::mailbox::delivery::Accepts;
use crate::mailbox::dispatch::{EnqueueFn, enqueue};
use crate::mailbox::inline::InlineCall;
use crate::mailbox::kinds::{DeliveryContext, SenderOf};
use crate::protocol::end_reason::{EndReason, Ended};
use crate::protocol::message::RemoteMessage;
use crate::protocol::wire::ActorId;
use crate::recipient::RemoteRecipient;
use crate::routing::answer::AnswerFuture;
use crate::routing::pending_start::PendingStartSlot;
use crate::routing::route::{Address, Purpose, Route, SerializedAddr};
use crate::routing::sending::DEFAULT_TIMEOUT;

/// The hidden lines that define the actor `Counter` and the message `Add` for the examples of this file.
macro_rules! counter_example {
    () => {
        r#"# use actix::{Actor, Handler, Message};
# use starling_remote::{Actors, EndReason, InlineContext, RemoteAddr, RemoteMessage, RemoteRecipient};
# #[derive(serde::Serialize, serde::Deserialize, Message, RemoteMessage)]
# #[rtype(result = "u64")]
# #[remote(Counter, crate = starling_remote)]
# struct Add(u64);
# struct Counter(u64);
# impl Actor for Counter { type Context = InlineContext<Counter>; }
# impl Handler<Add> for Counter {
#     type Result = u64;
#     fn handle(&mut self, Add(n): Add, _: &mut Self::Context) -> u64 { self.0 += n; self.0 }
# }
# fn main() {}"#
    };
}

/// The address of an actor of type `A`, on this node or another.
///
/// An address is cheap to clone. It can be sent in a message or as an argument of a task, and then belongs to the node
/// that receives it. An address that was found by name follows the name to its next holder.
///
/// An actor receives the messages of one sender in the order in which they were sent, whatever their types, even while
/// the actor moves to another node. For backpressure, each node has a *window* of at most 4,096 unhandled messages to
/// one actor. If the actor is on another node, the window is also limited to 64 MiB.
///
/// ```no_run
#[doc = counter_example!()]
/// # async fn run(node: Actors) -> Result<(), Box<dyn std::error::Error>> {
/// let counter = node.lookup::<Counter>("hits").await?;
/// let total = counter.send(Add(1)).await?; // waits for the answer
/// counter.tell(Add(2)).await?; // waits only while the actor's window is full
/// counter.do_send(Add(3))?; // never waits
/// counter.flush().await?; // waits until the actor has handled both messages
/// # Ok(())
/// # }
/// ```
#[doc(alias("ActorRef", "RemoteActorRef"))]
pub struct RemoteAddr<A: Actor> {
    address: Arc<Address>,
    actor: PhantomData<fn() -> A>,
}

impl<A: Actor> Clone for RemoteAddr<A> {
    fn clone(&self) -> RemoteAddr<A> {
        RemoteAddr { address: self.address.clone(), actor: PhantomData }
    }
}

impl<A: Actor> RemoteAddr<A> {
    pub(crate) fn new(actors: &Actors, name: Option<String>, node: NodeId, actor: ActorId) -> RemoteAddr<A> {
        RemoteAddr::from_parts(Some(actors.clone()), SerializedAddr { name, node, actor })
    }

    fn from_parts(actors: Option<Actors>, parts: SerializedAddr) -> RemoteAddr<A> {
        RemoteAddr { address: Address::new(actors, Some(type_name::<A>()), parts), actor: PhantomData }
    }

    /// Marks a new address, which has no clones yet.
    pub(crate) fn on_demand(mut self, route: Option<Route>, pending_start: Option<PendingStartSlot>) -> RemoteAddr<A> {
        if let Some(address) = Arc::get_mut(&mut self.address) {
            address.set_on_demand(route, pending_start);
        }
        self
    }

    /// The node that hosts the actor, as far as this address knows.
    pub fn node(&self) -> NodeId {
        self.address.location().0
    }

    /// The name by which the actor was found, if it was found by name.
    pub fn name(&self) -> Option<&str> {
        self.address.name.as_deref()
    }

    /// Sets the node or client that sends messages to this address. Only an address that was decoded from stored bytes
    /// needs it: one inside a message or an argument of a task belongs to the node that receives it. On other addresses
    /// `bind` does nothing.
    pub fn bind(self, actors: &Actors) -> RemoteAddr<A> {
        self.address.bind(actors);
        self
    }

    /// Returns an address for one message type, which hides the type of the actor. The recipient counts as a clone of
    /// this address.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(counter: RemoteAddr<Counter>) -> Result<(), Box<dyn std::error::Error>> {
    /// let recipient: RemoteRecipient<Add> = counter.recipient();
    /// let total = recipient.send(Add(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "get_derived")]
    pub fn recipient<M: RemoteMessage>(&self) -> RemoteRecipient<M>
    where
        A: Accepts<M>,
    {
        RemoteRecipient::new(self.address.clone(), inline_call::<A, M>())
    }

    /// Sends a message and waits for the reply.
    ///
    /// The wait ends after 30 s, or after the given [`deadline`](Asking::deadline), and includes the wait for capacity in
    /// the actor's window. Nothing is sent before the first poll. If the address has a name that no actor holds at the
    /// moment, the message goes to the next holder.
    ///
    /// An idle [inline actor](crate::InlineContext) of this node handles the message during that poll, and the deadline
    /// does not interrupt its handler.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(counter: RemoteAddr<Counter>) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    ///
    /// let total = counter.send(Add(1)).await?;
    /// let total = counter.send(Add(1)).deadline(Duration::from_secs(2)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Each [`RemoteError`] says whether the actor may have handled the message.
    #[doc(alias("ask", "call"))]
    pub fn send<M: RemoteMessage>(&self, message: M) -> Asking<A, M>
    where
        A: Accepts<M>,
    {
        Asking { addr: self.clone(), message, deadline: DEFAULT_TIMEOUT }
    }

    /// As [`send`](RemoteAddr::send), without a deadline, and without waiting for the next holder of the name. For
    /// senders that keep the order of their messages across a restart.
    ///
    /// # Errors
    /// The message itself if the actor has not got it, and `None` if it may have.
    #[doc(hidden)]
    pub async fn send_once<M: RemoteMessage>(&self, message: M) -> Result<M::Result, Option<M>>
    where
        A: Accepts<M>,
    {
        let mut message = Some(message);
        if self.address.current_route(Purpose::Ask).is_err() {
            return Err(message);
        }
        let Ok(order) = self.address.send_order() else { return Err(message) };
        let answer = self.address.ask_once(&mut message, find_enqueue::<A, M>, None, &mut order.begin_call()).await;
        answer.map_err(|_| message)
    }

    /// Queues a message without waiting for the reply.
    ///
    /// The call waits while the actor's window is full. `Ok` does not mean that the actor has handled the message. If the
    /// message is lost, the next use of the address, or [`flush`](RemoteAddr::flush), reports the loss.
    ///
    /// While the actor moves to another node, the call waits for up to 30 s. To learn of a move, the first tell to a
    /// named actor on another node waits for one round trip.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(counter: RemoteAddr<Counter>) -> Result<(), Box<dyn std::error::Error>> {
    /// for number in 0..1_000_000 {
    ///     counter.tell(Add(number)).await?; // slows down to the pace of the actor
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`RemoteError::Undelivered`] if earlier messages were lost. In an [atomic](crate::InlineContext::atomic)
    /// handler, [`RemoteError::Deadline`] if the message was not queued within 30 s. Any other error says why this message
    /// cannot be queued.
    #[doc(alias = "cast")]
    pub async fn tell<M: RemoteMessage>(&self, message: M) -> Result<(), RemoteError>
    where
        A: Accepts<M>,
    {
        self.address.tell(message, find_enqueue::<A, M>, inline_call::<A, M>()).await
    }

    /// Queues a message if that is possible without waiting. No handler runs during the call, so the caller may hold a lock.
    ///
    /// If the holder of the name has ended, a next holder on this node gets the message. Otherwise the call fails and
    /// starts a lookup, so that later calls reach a holder on another node.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(counter: RemoteAddr<Counter>) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Err(refused) = counter.do_send(Add(1)) {
    ///     eprintln!("the message was not queued: {refused}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Each error returns the message. [`RemoteError::Full`] means that the actor's window is full, or that earlier
    /// calls of this task still wait after a move. [`RemoteError::Undelivered`] means that earlier messages were lost, and
    /// [`RemoteError::Stopped`] that the actor has stopped. Any other error says why the message cannot be queued.
    #[doc(alias("try_send", "send_message"))]
    pub fn do_send<M: RemoteMessage>(&self, message: M) -> Result<(), Refused<M>>
    where
        A: Accepts<M>,
    {
        self.address.do_send(message, find_enqueue::<A, M>)
    }

    /// Waits until the actor has handled every earlier `tell` and `do_send` of this address and its clones.
    ///
    /// The wait includes the futures of asynchronous handlers. If the actor is on another node, it also includes the
    /// messages from this node's other addresses of the actor. It does not include the reply to a `send`. An actor that
    /// flushes its own address waits only until the handlers have started.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(counter: RemoteAddr<Counter>) -> Result<(), Box<dyn std::error::Error>> {
    /// counter.tell(Add(1)).await?;
    /// counter.tell(Add(2)).await?;
    /// counter.flush().await?; // both messages have been handled
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`RemoteError::Undelivered`] if some messages were not handled, or if that cannot be known.
    pub async fn flush(&self) -> Result<(), RemoteError> {
        self.address.flush().await
    }

    /// Waits until the actor has ended or its node is gone, and returns the reason.
    ///
    /// The call watches the actor that the address refers to at the time of the call, and not later holders of the name.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(counter: RemoteAddr<Counter>) -> Result<(), Box<dyn std::error::Error>> {
    /// match counter.end_reason().await? {
    ///     EndReason::Stopped => println!("the counter has stopped"),
    ///     reason => eprintln!("the counter is gone: {reason:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`RemoteError::NotBound`] if the address belongs to no node.
    #[doc(alias("monitor", "link", "wait_for_shutdown"))]
    pub async fn end_reason(&self) -> Result<EndReason, RemoteError> {
        self.address.end_reason().await
    }

    /// As [`end_reason`](RemoteAddr::end_reason), but says only whether the actor or its node is gone.
    ///
    /// # Errors
    /// [`RemoteError::NotBound`] if the address belongs to no node.
    pub async fn ended(&self) -> Result<Ended, RemoteError> {
        Ok(if self.end_reason().await? == EndReason::NodeLost { Ended::NodeLost } else { Ended::Stopped })
    }

    /// The address of an inline actor of this node, which holds this name.
    pub(crate) fn of_inline(actors: &Actors, name: String, hosted: Arc<HostedActor>) -> RemoteAddr<A> {
        let addr = RemoteAddr::new(actors, Some(name), hosted.status.node, hosted.id);
        addr.address.set_inline_holder(actors, hosted);
        addr
    }

    pub(crate) fn location(&self) -> (NodeId, ActorId) {
        self.address.location()
    }
}

fn find_enqueue<A: Accepts<M>, M: RemoteMessage>(hosted: &HostedActor) -> Option<EnqueueFn> {
    hosted.addr.is::<SenderOf<A>>().then_some(enqueue::<A, M>)
}

const fn inline_call<A: Accepts<M>, M: RemoteMessage>() -> Option<InlineCall<M>> {
    <A::Context as DeliveryContext<A, M>>::INLINE_CALL
}

/// A message whose answer is awaited.
#[must_use = "the message is sent when this is awaited"]
pub struct Asking<A: Actor, M> {
    addr: RemoteAddr<A>,
    message: M,
    deadline: Duration,
}

impl<A: Actor, M> Asking<A, M> {
    /// Sets the time limit for the answer.
    #[doc(alias("timeout", "reply_timeout", "call_t"))]
    pub fn deadline(self, deadline: Duration) -> Asking<A, M> {
        Asking { deadline, ..self }
    }
}

impl<A: Accepts<M>, M: RemoteMessage> IntoFuture for Asking<A, M> {
    type Output = Result<M::Result, RemoteError>;
    type IntoFuture = AnswerFuture<M>;

    fn into_future(self) -> Self::IntoFuture {
        AnswerFuture::new(self.addr.address, self.message, self.deadline, find_enqueue::<A, M>, inline_call::<A, M>())
    }
}

impl<A: Actor> fmt::Debug for RemoteAddr<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteAddr<{}>({})", type_name::<A>(), self.address.label())
    }
}

/// Two addresses are equal if they lead to the same actor at the moment. An address always equals its clones, and its
/// hash does not change when it follows its name.
impl<A: Actor> PartialEq for RemoteAddr<A> {
    fn eq(&self, other: &RemoteAddr<A>) -> bool {
        self.address == other.address
    }
}

impl<A: Actor> Eq for RemoteAddr<A> {}

impl<A: Actor> Hash for RemoteAddr<A> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.address.hash(hasher);
    }
}

impl<A: Actor> Serialize for RemoteAddr<A> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.address.to_serialized().serialize(serializer)
    }
}

impl<'de, A: Actor> Deserialize<'de> for RemoteAddr<A> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RemoteAddr<A>, D::Error> {
        Ok(RemoteAddr::from_parts(Actors::current(), SerializedAddr::deserialize(deserializer)?))
    }
}
