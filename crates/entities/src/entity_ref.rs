//! The address of an entity: [`EntityRef`], and [`Idempotent`] for its calls with an idempotency key.

use std::borrow::Cow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_codec::MessageDigest;
use tokio::sync::oneshot;

use crate::clock::millis;
use crate::entity::{Accepts, Durable, Registered};
use crate::envelope::{Delivery, EncodedMessage};
use crate::error::EntityError;
use crate::ids::{KEY_BYTES_MAX, MessageId, check_length};
use crate::node::{Entities, EntityNode};
use crate::router::tells::TellFailures;
use crate::router::{self, Completion, NewCall};
use crate::{codec, idempotency};

/// The deadline of a call, unless the address has another.
pub(crate) const DEADLINE_DEFAULT: Duration = Duration::from_secs(30);
/// The longest deadline. An entity stores a receipt of each message for this long.
pub(crate) const DEADLINE_MAX: Duration = Duration::from_secs(3600);

/// The hidden lines that define the entity `Cart` and the message `Add` for the examples of this file.
macro_rules! cart_example {
    () => {
        r#"# use starling_entities::{Context, Durable, Entities, Entity, EntityRef, Handler};
# #[derive(Default, serde::Serialize, serde::Deserialize)]
# struct Cart { items: Vec<String> }
# impl Entity for Cart { const NAME: &str = "cart"; }
# impl Durable for Cart {}
# #[derive(serde::Serialize, serde::Deserialize)]
# struct Add(String);
# impl Handler<Add> for Cart {
#     type Reply = usize;
#     async fn handle(&mut self, Add(item): Add, _: &mut Context<Cart>) -> usize {
#         self.items.push(item);
#         self.items.len()
#     }
# }
# starling_entities::entity!(durable Cart: Add);
# fn main() {}"#
    };
}

/// The address of an entity. An address is cheap to create, and stays valid when the entity moves to another node.
///
/// An entity handles the messages of one node in the order in which they were sent. Until its deadline, a message is
/// resent after any failure of a node or a link, and is applied only once.
///
/// ```no_run
#[doc = cart_example!()]
/// # async fn run(node: Entities) -> Result<(), Box<dyn std::error::Error>> {
/// let cart = node.entity::<Cart>("user-42");
/// let count = cart.send(Add("tea".into())).await?;
/// # Ok(())
/// # }
/// ```
#[doc(alias = "GrainReference")]
pub struct EntityRef<E> {
    entities: Entities,
    key: Arc<str>,
    timeout: Duration,
    tell_failures: OnceLock<Arc<TellFailures>>,
    entity: PhantomData<fn() -> E>,
}

impl<E: Registered> EntityRef<E> {
    pub(crate) fn new(entities: Entities, key: Arc<str>) -> EntityRef<E> {
        EntityRef { entities, key, timeout: DEADLINE_DEFAULT, tell_failures: OnceLock::new(), entity: PhantomData }
    }

    /// The key of the entity.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Sets the timeout of each message from this address. The default is 30 seconds, and the maximum is one hour.
    ///
    /// ```no_run
    #[doc = cart_example!()]
    /// # async fn run(cart: EntityRef<Cart>) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    ///
    /// let cart = cart.deadline(Duration::from_secs(2));
    /// cart.send(Add("tea".into())).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "timeout")]
    #[must_use]
    pub fn deadline(mut self, timeout: Duration) -> EntityRef<E> {
        self.timeout = timeout.min(DEADLINE_MAX);
        self
    }

    /// Sends a message and waits for the reply.
    ///
    /// The message is sent when the future is first polled. Dropping the future does not withdraw the message.
    ///
    /// ```no_run
    #[doc = cart_example!()]
    /// # async fn run(cart: EntityRef<Cart>) -> Result<(), Box<dyn std::error::Error>> {
    /// match cart.send(Add("tea".into())).await {
    ///     Ok(count) => println!("the cart has {count} items"),
    ///     Err(error) if error.may_be_applied() => eprintln!("the item may have been added: {error}"),
    ///     Err(error) => eprintln!("the cart is unchanged: {error}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`EntityError::may_be_applied`] says whether the message may have changed the state.
    #[doc(alias("ask", "call"))]
    pub fn send<M: Serialize>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<E::Reply, EntityError>> + Send + use<E, M>
    where
        E: Accepts<M>,
    {
        let encoded = encode::<E, M>(&message);
        let call = encoded.and_then(|encoded| self.prepare(E::MESSAGE.into(), encoded, None, Delivery::Send));
        send(Arc::clone(&self.entities.node), call)
    }

    /// Prepares a call that the entity applies once for this key, however often it is sent. A repeat returns the stored
    /// answer without running the handler, from any node and after any failure.
    ///
    /// The key has 1 to 1,024 bytes, belongs to this entity, and expires after
    /// [`IDEMPOTENCY_KEY_TTL`](Durable::IDEMPOTENCY_KEY_TTL).
    ///
    /// ```no_run
    #[doc = cart_example!()]
    /// # async fn run(cart: EntityRef<Cart>) -> Result<(), Box<dyn std::error::Error>> {
    /// let count = cart.idempotency_key("request-7").send(Add("tea".into())).await?;
    /// let repeated = cart.idempotency_key("request-7").send(Add("tea".into())).await?;
    /// assert_eq!(repeated, count); // the tea was added once
    /// # Ok(())
    /// # }
    /// ```
    pub fn idempotency_key(&self, key: impl Into<String>) -> Idempotent<E>
    where
        E: Durable,
    {
        Idempotent { entity: self.clone(), key: key.into() }
    }

    /// Queues a message without waiting for the reply.
    ///
    /// The call waits only while 1,024 messages from this node to the entity are unanswered. A queued message does not
    /// expire while the entity keeps handling messages, because the deadline counts from the entity's last progress. The
    /// change is durable once [`flush`](EntityRef::flush) has succeeded.
    ///
    /// ```no_run
    #[doc = cart_example!()]
    /// # async fn run(cart: EntityRef<Cart>) -> Result<(), Box<dyn std::error::Error>> {
    /// for item in ["tea", "milk"] {
    ///     cart.tell(Add(item.into())).await?;
    /// }
    /// cart.flush().await?; // both items are stored
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the message was not queued, for example with [`EntityError::Cycle`] if the entity waits for the calling handler.
    /// `flush` reports later failures.
    #[doc(alias = "cast")]
    pub fn tell<M: Serialize>(&self, message: M) -> impl Future<Output = Result<(), EntityError>> + Send + use<E, M>
    where
        E: Accepts<M>,
    {
        let delivery = Delivery::Tell { timeout_ms: millis(self.timeout) as u32 };
        let call =
            encode::<E, M>(&message).and_then(|encoded| self.prepare(E::MESSAGE.into(), encoded, None, delivery));
        let (node, failures) = (Arc::clone(&self.entities.node), self.tell_failures());
        async move {
            router::submit(&node, call?, Completion::Tell { failures: failures?, flushes: Vec::new() }).await.map(drop)
        }
    }

    /// Waits until every earlier [`tell`](EntityRef::tell) from this node to the entity has been answered or has failed.
    ///
    /// ```no_run
    #[doc = cart_example!()]
    /// # async fn run(cart: EntityRef<Cart>) -> Result<(), Box<dyn std::error::Error>> {
    /// cart.tell(Add("tea".into())).await?;
    /// if let Err(error) = cart.flush().await {
    ///     eprintln!("the tea may be missing: {error}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`EntityError::Undelivered`] if a tell of this address has failed since its last `flush`, or one of a dropped
    /// address that nobody has flushed. A clone is an address of its own. [`EntityError::Cycle`] if the entity waits for the
    /// calling handler; the tells then stay queued.
    pub async fn flush(&self) -> Result<(), EntityError> {
        self.tell_failures()?.flush().await
    }

    fn tell_failures(&self) -> Result<Arc<TellFailures>, EntityError> {
        let node = &self.entities.node;
        let type_index = node.type_index(E::definition())?;
        let create = || Arc::new(TellFailures::new(Arc::clone(node), type_index, Arc::clone(&self.key)));
        Ok(Arc::clone(self.tell_failures.get_or_init(create)))
    }

    fn prepare(
        &self,
        name: Cow<'static, str>,
        message: EncodedMessage,
        id: Option<MessageId>,
        delivery: Delivery,
    ) -> Result<NewCall, EntityError> {
        let payload = message.seal(E::definition().version(), id, delivery);
        Ok(NewCall {
            type_index: self.entities.node.type_index(E::definition())?,
            key: Arc::clone(&self.key),
            message: name,
            payload: codec::check_message_size(payload).map_err(EntityError::Message)?,
            timeout: self.timeout,
        })
    }
}

/// An entity's address with an [idempotency key](EntityRef::idempotency_key).
#[must_use = "nothing is sent until `send` is called"]
pub struct Idempotent<E> {
    entity: EntityRef<E>,
    key: String,
}

impl<E: Durable + Registered> Idempotent<E> {
    /// As [`EntityRef::send`]. It is safe to repeat after any error.
    ///
    /// # Errors
    /// [`EntityError::IdempotencyKeyReused`] if the entity has applied a different message with this key, and
    /// [`EntityError::IdempotencyKeysFull`] if there is no room for a new key.
    pub fn send<M: Serialize>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<E::Reply, EntityError>> + Send + use<E, M>
    where
        E: Accepts<M>,
    {
        let call = encode::<E, M>(&message).and_then(|encoded| self.prepare(E::MESSAGE, encoded));
        send(Arc::clone(&self.entity.entities.node), call)
    }

    fn prepare(&self, name: &str, message: EncodedMessage) -> Result<NewCall, EntityError> {
        if !E::definition().is_durable() {
            return Err(EntityError::Invalid(
                "only a type that is registered as durable has idempotency keys".to_owned(),
            ));
        }
        if self.key.is_empty() {
            return Err(EntityError::Invalid("the idempotency key is empty".to_owned()));
        }
        check_length("the idempotency key", &self.key, KEY_BYTES_MAX)?;
        let id = idempotency::key_id(E::NAME, self.entity.key(), &self.key);
        let delivery = Delivery::Keyed(Box::new(MessageDigest::of(name, &message.cbor, &message.defaults)));
        self.entity.prepare([name, idempotency::NAME_SUFFIX].concat().into(), message, Some(id), delivery)
    }
}

impl<E: Registered> fmt::Debug for Idempotent<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Idempotent").field("entity", &self.entity).field("key", &self.key).finish()
    }
}

fn encode<E: Accepts<M>, M: Serialize>(message: &M) -> Result<EncodedMessage, EntityError> {
    E::encode_message(message).map_err(EntityError::Message)
}

async fn send<R: DeserializeOwned>(
    node: Arc<EntityNode>,
    call: Result<NewCall, EntityError>,
) -> Result<R, EntityError> {
    let call = call?;
    let (reply, answer) = oneshot::channel();
    let (type_index, key) = (call.type_index, Arc::clone(&call.key));
    let sequence = router::submit(&node, call, Completion::Reply(reply)).await?;
    let _wait = router::cycles::register_call(&node, type_index, key, sequence);
    let payload = answer.await.map_err(|_| EntityError::Closed)?.map_err(|error| *error)?;
    codec::decode(&payload).map_err(EntityError::Reply)
}

impl<E> Clone for EntityRef<E> {
    fn clone(&self) -> EntityRef<E> {
        EntityRef {
            entities: self.entities.clone(),
            key: Arc::clone(&self.key),
            tell_failures: OnceLock::new(),
            ..*self
        }
    }
}

impl<E> PartialEq for EntityRef<E> {
    fn eq(&self, other: &EntityRef<E>) -> bool {
        self.key == other.key
    }
}

impl<E> Eq for EntityRef<E> {}

impl<E> Hash for EntityRef<E> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key.hash(state);
    }
}

impl<E: Registered> fmt::Debug for EntityRef<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EntityRef").field(&E::NAME).field(&self.key).finish()
    }
}
