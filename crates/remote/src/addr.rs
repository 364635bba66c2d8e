//! The address of an actor on any node: [`RemoteAddr`].

use std::any::type_name;
use std::cell::RefCell;
use std::fmt;
use std::future::IntoFuture;
use std::marker::PhantomData;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use actix::{Actor, Addr};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_core::ids::NodeId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::actors::Actors;
use crate::error::{Refused, RemoteError};
use crate::hosted::HostedActor;
use crate::message::{Accepts, Delivered, RemoteMessage};
use crate::peer::{LinkLost, RemoteTarget, ReplyResult};
use crate::receipt::Receipt;
use crate::wire::{ActorId, MESSAGE_BYTES_MAX, NoReply, WINDOW};

/// The default time limit for an answer.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a name without a holder is looked up again.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The address of an actor of type `A`, on this node or another. It is cheap to clone. It can be part of a message or
/// an argument of a task; there it belongs to the node that receives it.
///
/// An actor gets the messages of one sender in the order in which they were sent, whatever their types. One node can
/// have at most 4,096 unhandled messages to one actor. An address that was found by name follows the name to its next
/// holder.
///
/// ```no_run
/// # use actix::{Actor, Context, Handler, Message};
/// # use starling_remote::{Actors, RemoteMessage};
/// # #[derive(serde::Serialize, serde::Deserialize, Message, RemoteMessage)]
/// # #[rtype(result = "u64")]
/// # #[remote(Counter, crate = starling_remote)]
/// # struct Add(u64);
/// # struct Counter(u64);
/// # impl Actor for Counter {
/// #     type Context = Context<Counter>;
/// # }
/// # impl Handler<Add> for Counter {
/// #     type Result = u64;
/// #     fn handle(&mut self, Add(n): Add, _: &mut Context<Counter>) -> u64 {
/// #         self.0 += n;
/// #         self.0
/// #     }
/// # }
/// # async fn run(node: Actors) -> Result<(), Box<dyn std::error::Error>> {
/// let counter = node.lookup::<Counter>("hits").await?;
/// let total = counter.send(Add(1)).await?; // waits for the answer
/// counter.tell(Add(2)).await?; // waits only while the actor's window is full
/// counter.do_send(Add(3))?; // never waits
/// counter.flush().await?; // waits until the actor has handled them
/// # Ok(())
/// # }
/// ```
pub struct RemoteAddr<A: Actor> {
    inner: Arc<AddrInner>,
    actor: PhantomData<fn() -> A>,
}

struct AddrInner {
    /// The name by which the actor was found, if it was found by name.
    name: Option<String>,
    /// The node that sends. Unset in an address that was decoded outside of a message or task.
    actors: OnceLock<Actors>,
    location: Mutex<ActorLocation>,
}

/// The actor's node and id, and the route to it.
struct ActorLocation {
    node: NodeId,
    actor: ActorId,
    route: ActorRoute,
}

/// How messages reach an actor.
#[derive(Clone)]
enum ActorRoute {
    Unknown,
    Local(Weak<HostedActor>),
    Remote(Arc<RemoteTarget>),
}

/// The reason why an actor stopped, as seen by a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ended {
    /// The actor has stopped or was unregistered.
    Stopped,
    /// The actor's node has left the mesh or does not answer.
    NodeLost,
}

impl<A: Actor> Clone for RemoteAddr<A> {
    fn clone(&self) -> RemoteAddr<A> {
        RemoteAddr { inner: self.inner.clone(), actor: PhantomData }
    }
}

impl<A: Actor> RemoteAddr<A> {
    pub(crate) fn new(actors: &Actors, name: Option<String>, node: NodeId, actor: ActorId) -> RemoteAddr<A> {
        let location = ActorLocation { node, actor, route: ActorRoute::Unknown };
        RemoteAddr::from_parts(Some(actors), name, location)
    }

    pub(crate) fn local(actors: &Actors, name: Option<String>, hosted: &Arc<HostedActor>) -> RemoteAddr<A> {
        let location =
            ActorLocation { node: actors.node(), actor: hosted.id, route: ActorRoute::Local(Arc::downgrade(hosted)) };
        RemoteAddr::from_parts(Some(actors), name, location)
    }

    fn from_parts(actors: Option<&Actors>, name: Option<String>, location: ActorLocation) -> RemoteAddr<A> {
        let actors = actors.map_or_else(OnceLock::new, |actors| OnceLock::from(actors.clone()));
        RemoteAddr { inner: Arc::new(AddrInner { name, actors, location: Mutex::new(location) }), actor: PhantomData }
    }

    /// The node that hosts the actor, as far as this address knows.
    pub fn node(&self) -> NodeId {
        self.inner.location().node
    }

    /// The name by which the actor was found, if it was found by name.
    pub fn name(&self) -> Option<&str> {
        self.inner.name.as_deref()
    }

    /// Sets the node or client that sends messages to this address. Only an address that was decoded from stored bytes
    /// needs it: one inside a message or an argument of a task belongs to the node that receives it. On other addresses
    /// `bind` does nothing.
    pub fn bind(self, actors: &Actors) -> RemoteAddr<A> {
        // Only the first call sets it.
        let _ = self.inner.actors.set(actors.clone());
        self
    }

    /// Sends a message and waits for the answer: `addr.send(message).await`. The wait ends after 30 s, or after the
    /// given [`deadline`](Asking::deadline), and includes the wait for capacity in the actor's window. Nothing is sent
    /// before the first poll. If the address has a name that no actor holds at the moment, the message goes to the next
    /// holder.
    ///
    /// # Errors
    /// Each [`RemoteError`] says whether the actor may have handled the message.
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
        if self.inner.current_route().is_err() {
            return Err(message);
        }
        let answer = self.ask_once(&mut message).await;
        answer.map_err(|_| message)
    }

    /// Queues a message, and waits while the actor's window is full. `Ok` does not mean that the actor has handled the
    /// message. If the message is lost, the next use of the address, or [`flush`](RemoteAddr::flush), reports that.
    ///
    /// # Errors
    /// [`RemoteError::Undelivered`] if earlier messages were lost. Any other error says why this message cannot be
    /// queued.
    pub async fn tell<M: RemoteMessage>(&self, message: M) -> Result<(), RemoteError>
    where
        A: Accepts<M>,
    {
        let route = self.route().await?;
        self.inner.check_lost_messages(&route)?;
        match &route {
            ActorRoute::Local(hosted) => {
                let hosted = hosted
                    .upgrade()
                    .filter(|hosted| hosted.is_reachable())
                    .ok_or_else(|| self.inner.stopped_error())?;
                hosted.local.acquire().await;
                self.deliver_locally(&hosted, message);
                Ok(())
            }
            ActorRoute::Remote(target) => {
                if target.is_congested() {
                    target.wait_until_uncongested().await;
                }
                let permit = match target.window.acquire().await {
                    Ok(permit) => permit,
                    Err(_) => return Err(self.inner.link_error(target)),
                };
                let queued = with_encoded(&message, |payload| target.tell(&M::DEF, payload))?;
                queued.map_err(|lost| self.inner.node_lost_error(lost))?;
                permit.forget();
                Ok(())
            }
            ActorRoute::Unknown => Err(RemoteError::NotBound),
        }
    }

    /// Queues a message if that is possible without waiting.
    ///
    /// # Errors
    /// Each error returns the message. [`RemoteError::Full`] means that the actor's window is full,
    /// [`RemoteError::Undelivered`] that earlier messages were lost, [`RemoteError::Stopped`] that the actor has
    /// stopped. Any other error says why the message cannot be queued.
    pub fn do_send<M: RemoteMessage>(&self, message: M) -> Result<(), Refused<M>>
    where
        A: Accepts<M>,
    {
        let route =
            match self.inner.current_route().and_then(|route| self.inner.check_lost_messages(&route).map(|()| route)) {
                Ok(route) => route,
                Err(error) => return Err(Refused { message, error }),
            };
        match &route {
            ActorRoute::Local(hosted) => {
                let Some(hosted) = hosted.upgrade().filter(|hosted| hosted.is_reachable()) else {
                    return Err(Refused { message, error: self.inner.stopped_error() });
                };
                if !hosted.local.try_acquire() {
                    return Err(Refused { message, error: self.inner.full_error() });
                }
                self.deliver_locally(&hosted, message);
                Ok(())
            }
            ActorRoute::Remote(target) => {
                let queued = match target.window.try_acquire() {
                    Ok(_) if target.is_congested() => Err(self.inner.full_error()),
                    Ok(permit) => with_encoded(&message, |payload| target.tell(&M::DEF, payload))
                        .and_then(|queued| queued.map_err(|lost| self.inner.node_lost_error(lost)))
                        .map(|()| permit.forget()),
                    Err(tokio::sync::TryAcquireError::NoPermits) => Err(self.inner.full_error()),
                    Err(tokio::sync::TryAcquireError::Closed) => Err(self.inner.link_error(target)),
                };
                queued.map_err(|error| Refused { message, error })
            }
            ActorRoute::Unknown => Err(Refused { message, error: RemoteError::NotBound }),
        }
    }

    /// Waits until the actor has handled every earlier message of this address and its clones.
    ///
    /// # Errors
    /// [`RemoteError::Undelivered`] if some messages were not handled, or if that cannot be known.
    pub async fn flush(&self) -> Result<(), RemoteError> {
        let route = self.inner.current_route()?;
        match &route {
            ActorRoute::Local(hosted) => {
                if let Some(hosted) = hosted.upgrade() {
                    hosted.local.flush().await;
                }
            }
            ActorRoute::Remote(target) => {
                if let Ok(permit) = target.window.acquire().await
                    && let Ok(ack_rx) = target.flush_marker()
                {
                    permit.forget();
                    // If the actor has stopped or the link is lost, `check_lost_messages` reports the lost messages.
                    let _ = ack_rx.await;
                }
            }
            ActorRoute::Unknown => {}
        }
        self.inner.check_lost_messages(&route)
    }

    /// Waits until the actor has stopped or its node is gone. This watches the actor that the address leads to at the
    /// time of the call, not later holders of its name. The end is noticed within about 100 ms, since actix does not
    /// report it.
    ///
    /// # Errors
    /// [`RemoteError::NotBound`] if the address belongs to no node.
    pub async fn ended(&self) -> Result<Ended, RemoteError> {
        let (node, actor) = {
            let location = self.inner.location();
            (location.node, location.actor)
        };
        let mut watched = self.clone();
        loop {
            match watched.inner.current_route() {
                Ok(ActorRoute::Local(hosted)) => {
                    let Some(is_gone) = hosted.upgrade().map(|hosted| hosted.is_gone.subscribe()) else {
                        return Ok(Ended::Stopped);
                    };
                    let mut is_gone = is_gone;
                    // An error means that the actor is gone, too.
                    let _ = is_gone.wait_for(|is_gone| *is_gone).await;
                    return Ok(Ended::Stopped);
                }
                Ok(ActorRoute::Remote(target)) => {
                    let mut gone_rx = target.watch();
                    let gone = gone_rx.wait_for(|is_gone| *is_gone || target.peer().lost().is_some()).await;
                    if gone.is_ok_and(|is_gone| *is_gone) {
                        return Ok(Ended::Stopped);
                    }
                }
                Ok(ActorRoute::Unknown) => return Err(RemoteError::NotBound),
                Err(RemoteError::Stopped { .. }) => return Ok(Ended::Stopped),
                Err(RemoteError::NodeLost { .. }) => {}
                Err(error) => return Err(error),
            }
            // The node may still be there if only the link broke.
            let actors = self.inner.actors()?;
            if !actors.is_member(node) {
                return Ok(Ended::NodeLost);
            }
            sleep(LOOKUP_RETRY_INTERVAL).await;
            let location = self.inner.location();
            if location.node != node || location.actor != actor {
                return Ok(Ended::Stopped);
            }
            // This address keeps the broken route, so that its next use reports the messages that were lost on it.
            watched = RemoteAddr::new(actors, None, node, actor);
        }
    }

    /// Delivers a message to a local actor. The caller has acquired a permit of the actor's window.
    fn deliver_locally<M: RemoteMessage>(&self, hosted: &HostedActor, message: M)
    where
        A: Accepts<M>,
    {
        let receipt = Receipt::new(hosted.local.clone());
        // If the address has another type, the dropped receipt reports the message as not handled.
        if let Some(addr) = hosted.addr.downcast_ref::<Addr<A>>() {
            addr.do_send(Delivered::tell(message, receipt));
        }
    }

    /// The route to the actor. If a named actor is gone, the route to the name's next holder.
    async fn route(&self) -> Result<ActorRoute, RemoteError> {
        match self.inner.current_route() {
            Ok(route) => Ok(route),
            Err(RemoteError::Stopped { .. } | RemoteError::NodeLost { .. }) if self.inner.name.is_some() => {
                self.inner.resolve_name::<A>().await?;
                self.inner.current_route()
            }
            Err(error) => Err(error),
        }
    }

    async fn ask<M: RemoteMessage>(&self, message: M, deadline: Duration) -> Result<M::Result, RemoteError>
    where
        A: Accepts<M>,
    {
        let expires_at = Instant::now() + deadline;
        let mut message = Some(message);
        loop {
            let sent = timeout_at(expires_at, self.ask_once(&mut message)).await;
            match sent {
                Ok(Err(RemoteError::NotHeld { .. } | RemoteError::Stopped { .. } | RemoteError::NodeLost { .. }))
                    if self.inner.name.is_some()
                        && message.is_some()
                        && Instant::now() + LOOKUP_RETRY_INTERVAL < expires_at =>
                {
                    // The message was not sent, so the name's next holder gets it.
                    sleep(LOOKUP_RETRY_INTERVAL).await;
                }
                Ok(outcome) => return outcome,
                Err(_) => return Err(RemoteError::Deadline { actor: self.inner.label(), deadline }),
            }
        }
    }

    /// Sends the message and waits for the answer. Takes the message out of `message` once it may have reached the
    /// actor.
    async fn ask_once<M: RemoteMessage>(&self, message: &mut Option<M>) -> Result<M::Result, RemoteError>
    where
        A: Accepts<M>,
    {
        let route = self.route().await?;
        self.inner.check_lost_messages(&route)?;
        match &route {
            ActorRoute::Local(hosted) => {
                let hosted = hosted
                    .upgrade()
                    .filter(|hosted| hosted.is_reachable())
                    .ok_or_else(|| self.inner.stopped_error())?;
                hosted.local.acquire().await;
                let Some(message) = message.take() else { return Err(self.inner.stopped_error()) };
                let (reply_tx, reply_rx) = oneshot::channel();
                let receipt = Receipt::new(hosted.local.clone());
                if let Some(addr) = hosted.addr.downcast_ref::<Addr<A>>() {
                    addr.do_send(Delivered::local_ask(message, reply_tx, receipt));
                }
                drop(hosted);
                reply_rx.await.map_err(|_| self.inner.stopped_error())
            }
            ActorRoute::Remote(target) => {
                let permit = target.window.acquire().await.map_err(|_| self.inner.link_error(target))?;
                let Some(request) = message.take() else { return Err(self.inner.stopped_error()) };
                let sent = with_encoded(&request, |payload| target.ask(&M::DEF, payload))?;
                let reply_rx = match sent {
                    Ok(reply_rx) => reply_rx,
                    Err(lost) => {
                        *message = Some(request);
                        return Err(self.inner.node_lost_error(lost));
                    }
                };
                permit.forget();
                let Ok(answer) = target.peer().poller.wait(reply_rx).await else {
                    if !target.peer().was_open() {
                        *message = Some(request);
                    }
                    return Err(self.inner.link_error(target));
                };
                if answer == Err(NoReply::NoActor) {
                    *message = Some(request);
                }
                self.inner.result::<M>(answer)
            }
            ActorRoute::Unknown => Err(RemoteError::NotBound),
        }
    }
}

impl AddrInner {
    fn location(&self) -> MutexGuard<'_, ActorLocation> {
        self.location.lock()
    }

    fn actors(&self) -> Result<&Actors, RemoteError> {
        if let Some(actors) = self.actors.get() {
            return Ok(actors);
        }
        let current = Actors::current().ok_or(RemoteError::NotBound)?;
        Ok(self.actors.get_or_init(|| current))
    }

    /// The route to the actor at its last known location.
    fn current_route(&self) -> Result<ActorRoute, RemoteError> {
        let mut location = self.location();
        match &location.route {
            ActorRoute::Local(hosted) => {
                let is_reachable = hosted.upgrade().is_some_and(|hosted| hosted.is_reachable());
                return if is_reachable { Ok(location.route.clone()) } else { Err(self.stopped_error()) };
            }
            ActorRoute::Remote(target) if target.is_usable() => return Ok(location.route.clone()),
            // Messages that were lost with the link are reported first.
            ActorRoute::Remote(target) if *target.is_gone.borrow() => {
                let lost = target.take_lost_tells();
                drop(location);
                return Err(lost.map_or_else(
                    || self.stopped_error(),
                    |(messages, cause)| self.undelivered_error(messages, &cause),
                ));
            }
            ActorRoute::Remote(target) => {
                if let Some((messages, cause)) = target.take_lost_tells() {
                    drop(location);
                    return Err(self.undelivered_error(messages, &cause));
                }
            }
            ActorRoute::Unknown => {}
        }
        let actors = self.actors()?;
        let (node, actor) = (location.node, location.actor);
        if node == actors.node() {
            let hosted = actors.hosted(actor);
            location.route = hosted.map_or(ActorRoute::Unknown, |hosted| ActorRoute::Local(Arc::downgrade(&hosted)));
            let is_local = matches!(location.route, ActorRoute::Local(_));
            return if is_local { Ok(location.route.clone()) } else { Err(self.stopped_error()) };
        }
        if !actors.may_be_up(node) {
            let reason = "it has left the mesh, or does not answer".to_owned();
            return Err(RemoteError::NodeLost { actor: self.label_at(&location), node, reason });
        }
        let target = actors.target(node, actor).map_err(|LinkLost(reason)| RemoteError::NodeLost {
            actor: self.label_at(&location),
            node,
            reason: reason.to_string(),
        })?;
        location.route = ActorRoute::Remote(target);
        Ok(location.route.clone())
    }

    /// Sets the location to that of the name's current holder.
    async fn resolve_name<A: Actor>(&self) -> Result<(), RemoteError> {
        let Some(name) = &self.name else { return Ok(()) };
        let holder = self.actors()?.find(name).await?;
        if holder.type_name != type_name::<A>() {
            let (held, wanted) = (holder.type_name, type_name::<A>().to_owned());
            return Err(RemoteError::WrongActor { name: name.clone(), held, wanted });
        }
        let mut location = self.location();
        *location = ActorLocation { node: holder.node, actor: holder.actor, route: ActorRoute::Unknown };
        Ok(())
    }

    /// Reports the messages that were lost since the last call.
    fn check_lost_messages(&self, route: &ActorRoute) -> Result<(), RemoteError> {
        match route {
            ActorRoute::Local(hosted) => match hosted.upgrade().map_or(0, |hosted| hosted.local.take_dropped()) {
                0 => Ok(()),
                messages => Err(self.undelivered_error(messages, &NoReply::Stopped)),
            },
            ActorRoute::Remote(target) => target
                .take_lost_tells()
                .map_or(Ok(()), |(messages, cause)| Err(self.undelivered_error(messages, &cause))),
            ActorRoute::Unknown => Ok(()),
        }
    }

    fn result<M: RemoteMessage>(&self, answer: ReplyResult) -> Result<M::Result, RemoteError> {
        let type_name = type_name::<M>();
        match answer {
            Ok(payload) => self.decode::<M>(&payload),
            Err(NoReply::Stopped | NoReply::NoActor) => Err(self.stopped_error()),
            Err(NoReply::UnknownMessage { known }) => {
                let (message, version) = (M::DEF.name, M::DEF.version);
                Err(RemoteError::UnknownMessage { actor: self.label(), message, version, known })
            }
            Err(NoReply::Decode(message)) => Err(RemoteError::Decode { type_name, message }),
            Err(NoReply::Encode(message)) => {
                Err(RemoteError::Encode { type_name: std::any::type_name::<M::Result>(), message })
            }
            Err(NoReply::TooLarge { size }) => Err(RemoteError::TooLarge { size, max: MESSAGE_BYTES_MAX as u64 }),
        }
    }

    /// Decodes an answer. Addresses inside it belong to the same node as this address.
    fn decode<M: RemoteMessage>(&self, payload: &Bytes) -> Result<M::Result, RemoteError> {
        let decoded = crate::actors::scope(self.actors()?, || postcard::from_bytes(payload));
        decoded.map_err(|error| RemoteError::Decode { type_name: type_name::<M>(), message: error.to_string() })
    }

    /// The name of the actor for error messages.
    fn label(&self) -> String {
        let location = self.location();
        self.label_at(&location)
    }

    fn label_at(&self, location: &ActorLocation) -> String {
        self.name.clone().unwrap_or_else(|| format!("{:x} on node {}", location.actor, location.node))
    }

    fn stopped_error(&self) -> RemoteError {
        RemoteError::Stopped { actor: self.name.clone().unwrap_or_else(|| "of this address".to_owned()) }
    }

    fn full_error(&self) -> RemoteError {
        RemoteError::Full { actor: self.label(), window: WINDOW }
    }

    fn link_error(&self, target: &RemoteTarget) -> RemoteError {
        if let Some((messages, cause)) = target.take_lost_tells() {
            return self.undelivered_error(messages, &cause);
        }
        self.node_lost_error(target.peer().lost().unwrap_or_else(|| LinkLost("the link to it is closed".into())))
    }

    fn node_lost_error(&self, LinkLost(reason): LinkLost) -> RemoteError {
        let location = self.location();
        RemoteError::NodeLost { actor: self.label_at(&location), node: location.node, reason: reason.to_string() }
    }

    fn undelivered_error(&self, messages: u64, cause: &NoReply) -> RemoteError {
        let reason = match cause {
            NoReply::Stopped | NoReply::NoActor => "the actor has ended, or its node is lost".to_owned(),
            NoReply::UnknownMessage { known } => {
                format!("the actor's program does not accept this message; it knows versions {known:?} of it")
            }
            NoReply::Decode(message) => format!("the actor's node cannot decode them: {message}"),
            other => format!("{other:?}"),
        };
        RemoteError::Undelivered { actor: self.label(), messages, reason }
    }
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
    pub fn deadline(self, deadline: Duration) -> Asking<A, M> {
        Asking { deadline, ..self }
    }
}

impl<A: Accepts<M>, M: RemoteMessage> IntoFuture for Asking<A, M> {
    type Output = Result<M::Result, RemoteError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.addr.ask(self.message, self.deadline).await })
    }
}

/// Encodes a message and passes the bytes to `send`, unless they exceed the limit.
fn with_encoded<M: RemoteMessage, R>(message: &M, send: impl FnOnce(&[u8]) -> R) -> Result<R, RemoteError> {
    thread_local! {
        /// A buffer that all messages of this thread reuse.
        static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }
    /// Larger buffers are freed after use.
    const SCRATCH_BYTES_MAX: usize = 64 * 1024;

    // A message's `Serialize` may send other messages, so the buffer is taken out meanwhile.
    let mut buffer = SCRATCH.take();
    buffer.clear();
    let buffer = match postcard::to_extend(message, buffer) {
        Ok(buffer) => buffer,
        Err(error) => {
            return Err(RemoteError::Encode { type_name: type_name::<M>(), message: error.to_string() });
        }
    };
    if buffer.len() > MESSAGE_BYTES_MAX {
        return Err(RemoteError::TooLarge { size: buffer.len() as u64, max: MESSAGE_BYTES_MAX as u64 });
    }
    let sent = send(&buffer);
    if buffer.capacity() <= SCRATCH_BYTES_MAX {
        SCRATCH.set(buffer);
    }
    Ok(sent)
}

impl<A: Actor> fmt::Debug for RemoteAddr<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteAddr<{}>({})", type_name::<A>(), self.inner.label())
    }
}

/// Two addresses are equal if they lead to the same actor at the moment.
impl<A: Actor> PartialEq for RemoteAddr<A> {
    fn eq(&self, other: &RemoteAddr<A>) -> bool {
        let key = |inner: &AddrInner| {
            let location = inner.location();
            (location.node, location.actor)
        };
        key(&self.inner) == key(&other.inner)
    }
}

impl<A: Actor> Eq for RemoteAddr<A> {}

#[derive(Serialize, Deserialize)]
pub(crate) struct SerializedAddr {
    name: Option<String>,
    node: NodeId,
    actor: ActorId,
}

impl<A: Actor> Serialize for RemoteAddr<A> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (node, actor) = {
            let location = self.inner.location();
            (location.node, location.actor)
        };
        SerializedAddr { name: self.inner.name.clone(), node, actor }.serialize(serializer)
    }
}

impl<'de, A: Actor> Deserialize<'de> for RemoteAddr<A> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RemoteAddr<A>, D::Error> {
        let SerializedAddr { name, node, actor } = SerializedAddr::deserialize(deserializer)?;
        Ok(RemoteAddr::from_parts(
            Actors::current().as_ref(),
            name,
            ActorLocation { node, actor, route: ActorRoute::Unknown },
        ))
    }
}
