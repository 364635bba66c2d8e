//! The address of any actor that accepts one message type: [`RemoteRecipient`].

use std::any::{TypeId, type_name};
use std::fmt;
use std::future::IntoFuture;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_core::ids::NodeId;

use crate::actors::Actors;
use crate::error::{Refused, RemoteError};
use crate::hosting::hosted::HostedActor;
use crate::mailbox::dispatch::EnqueueFn;
use crate::mailbox::inline::InlineCall;
use crate::protocol::end_reason::EndReason;
use crate::protocol::message::RemoteMessage;
use crate::routing::answer::AnswerFuture;
use crate::routing::route::{Address, SerializedAddr};
use crate::routing::sending::DEFAULT_TIMEOUT;

/// The address of an actor of any type that accepts messages of type `M`, as actix's `Recipient`. It comes from
/// [`RemoteAddr::recipient`](crate::RemoteAddr::recipient), and behaves as that address does: it is cheap to clone, can
/// be a key or a part of a message, and follows a name.
#[doc(alias("Recipient", "DerivedActorRef"))]
pub struct RemoteRecipient<M: RemoteMessage> {
    address: Arc<Address>,
    /// `None` also in a recipient that was decoded, since that does not know the actor's type.
    inline: Option<InlineCall<M>>,
}

impl<M: RemoteMessage> RemoteRecipient<M> {
    pub(crate) fn new(address: Arc<Address>, inline: Option<InlineCall<M>>) -> RemoteRecipient<M> {
        RemoteRecipient { address, inline }
    }

    /// The node that hosts the actor, as far as this recipient knows.
    pub fn node(&self) -> NodeId {
        self.address.location().0
    }

    /// The name by which the actor was found, if it was found by name.
    pub fn name(&self) -> Option<&str> {
        self.address.name.as_deref()
    }

    /// Sets the node or client that sends, as [`RemoteAddr::bind`](crate::RemoteAddr::bind) does.
    pub fn bind(self, actors: &Actors) -> RemoteRecipient<M> {
        self.address.bind(actors);
        self
    }

    /// Sends a message and waits for the answer, as [`RemoteAddr::send`](crate::RemoteAddr::send) does.
    pub fn send(&self, message: M) -> RecipientRequest<M> {
        RecipientRequest { recipient: self.clone(), message, deadline: DEFAULT_TIMEOUT }
    }

    /// Queues a message, and waits while the actor's window is full.
    ///
    /// # Errors
    /// As [`RemoteAddr::tell`](crate::RemoteAddr::tell).
    pub async fn tell(&self, message: M) -> Result<(), RemoteError> {
        self.address.tell(message, find_enqueue::<M>, self.inline).await
    }

    /// Queues a message if that is possible without waiting.
    ///
    /// # Errors
    /// As [`RemoteAddr::do_send`](crate::RemoteAddr::do_send).
    pub fn do_send(&self, message: M) -> Result<(), Refused<M>> {
        self.address.do_send(message, find_enqueue::<M>)
    }

    /// Waits until the actor has handled the messages that were queued before.
    ///
    /// # Errors
    /// As [`RemoteAddr::flush`](crate::RemoteAddr::flush).
    pub async fn flush(&self) -> Result<(), RemoteError> {
        self.address.flush().await
    }

    /// Waits until the actor has ended, and returns the reason.
    ///
    /// # Errors
    /// As [`RemoteAddr::end_reason`](crate::RemoteAddr::end_reason).
    pub async fn end_reason(&self) -> Result<EndReason, RemoteError> {
        self.address.end_reason().await
    }
}

fn find_enqueue<M: RemoteMessage>(hosted: &HostedActor) -> Option<EnqueueFn> {
    hosted.dispatch.find_enqueue(TypeId::of::<M>())
}

/// A message to a [`RemoteRecipient`] whose answer is awaited.
#[must_use = "the message is sent when this is awaited"]
pub struct RecipientRequest<M: RemoteMessage> {
    recipient: RemoteRecipient<M>,
    message: M,
    deadline: Duration,
}

impl<M: RemoteMessage> RecipientRequest<M> {
    /// Sets the time limit for the answer.
    pub fn deadline(self, deadline: Duration) -> RecipientRequest<M> {
        RecipientRequest { deadline, ..self }
    }
}

impl<M: RemoteMessage> IntoFuture for RecipientRequest<M> {
    type Output = Result<M::Result, RemoteError>;
    type IntoFuture = AnswerFuture<M>;

    fn into_future(self) -> Self::IntoFuture {
        let RemoteRecipient { address, inline } = self.recipient;
        AnswerFuture::new(address, self.message, self.deadline, find_enqueue::<M>, inline)
    }
}

impl<M: RemoteMessage> Clone for RemoteRecipient<M> {
    fn clone(&self) -> RemoteRecipient<M> {
        RemoteRecipient::new(self.address.clone(), self.inline)
    }
}

impl<M: RemoteMessage> fmt::Debug for RemoteRecipient<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteRecipient<{}>({})", type_name::<M>(), self.address.label())
    }
}

/// Two recipients are equal if their addresses are.
impl<M: RemoteMessage> PartialEq for RemoteRecipient<M> {
    fn eq(&self, other: &RemoteRecipient<M>) -> bool {
        self.address == other.address
    }
}

impl<M: RemoteMessage> Eq for RemoteRecipient<M> {}

impl<M: RemoteMessage> Hash for RemoteRecipient<M> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.address.hash(hasher);
    }
}

impl<M: RemoteMessage> Serialize for RemoteRecipient<M> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.address.to_serialized().serialize(serializer)
    }
}

impl<'de, M: RemoteMessage> Deserialize<'de> for RemoteRecipient<M> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RemoteRecipient<M>, D::Error> {
        let parts = SerializedAddr::deserialize(deserializer)?;
        Ok(RemoteRecipient::new(Address::new(Actors::current(), None, parts), None))
    }
}
