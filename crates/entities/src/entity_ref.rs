//! The address of an entity: [`EntityRef`].

use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::oneshot;

use crate::codec;
use crate::entity::{Accepts, Registered};
use crate::error::EntityError;
use crate::node::Entities;
use crate::router::tells::TellFailures;
use crate::router::{self, Completion, NewCall};

/// The deadline of a call, unless the address has another.
pub(crate) const DEADLINE_DEFAULT: Duration = Duration::from_secs(30);
/// The longest deadline. An entity stores a receipt of each message for this long.
pub(crate) const DEADLINE_MAX: Duration = Duration::from_secs(3600);

/// The address of an entity. It is cheap, and valid wherever the entity lives.
///
/// An entity handles the messages of one node in the order in which they were sent. Until its deadline, a message is
/// resent after any failure of a node or a link, and applied once.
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

    /// Sets the time that each message of this address may take: 30 seconds by default, and an hour at most.
    #[must_use]
    pub fn deadline(mut self, timeout: Duration) -> EntityRef<E> {
        self.timeout = timeout.min(DEADLINE_MAX);
        self
    }

    /// Sends a message when the future is first polled, and waits for the answer. Dropping the future does not withdraw
    /// the message.
    ///
    /// # Errors
    /// [`EntityError::may_be_applied`] says whether the message may have changed the state.
    pub fn send<M: Serialize>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<E::Reply, EntityError>> + Send + use<E, M>
    where
        E: Accepts<M>,
    {
        let (node, call) = (Arc::clone(&self.entities.node), self.prepare(&message));
        async move {
            let call = call?;
            let (reply, answer) = oneshot::channel();
            let (type_index, key) = (call.type_index, Arc::clone(&call.key));
            let sequence = router::submit(&node, call, Completion::Reply(reply)).await?;
            let _wait = router::cycles::register_wait(&node, type_index, key, sequence);
            let payload = answer.await.map_err(|_| EntityError::Closed)?.map_err(|error| *error)?;
            codec::decode(&payload).map_err(EntityError::Reply)
        }
    }

    /// Queues a message without waiting for its answer. It waits only while 1,024 messages from this node to the entity
    /// are unanswered. The change is durable once [`flush`](EntityRef::flush) has succeeded.
    ///
    /// # Errors
    /// If the message was not queued. `flush` reports later failures.
    pub fn tell<M: Serialize>(&self, message: M) -> impl Future<Output = Result<(), EntityError>> + Send + use<E, M>
    where
        E: Accepts<M>,
    {
        let (node, call, failures) = (Arc::clone(&self.entities.node), self.prepare(&message), self.tell_failures());
        async move {
            router::submit(&node, call?, Completion::Tell { failures: failures?, flushes: Vec::new() }).await.map(drop)
        }
    }

    /// Waits until every earlier [`tell`](EntityRef::tell) from this node to the entity has been answered or has failed.
    ///
    /// # Errors
    /// [`EntityError::Undelivered`] if a tell of this address has failed since its last `flush`, or one of a dropped
    /// address that nobody has flushed. A clone is an address of its own.
    pub async fn flush(&self) -> Result<(), EntityError> {
        self.tell_failures()?.flush().await
    }

    fn tell_failures(&self) -> Result<Arc<TellFailures>, EntityError> {
        let node = &self.entities.node;
        let type_index = node.type_index(E::definition())?;
        let create = || Arc::new(TellFailures::new(Arc::clone(node), type_index, Arc::clone(&self.key)));
        Ok(Arc::clone(self.tell_failures.get_or_init(create)))
    }

    fn prepare<M: Serialize>(&self, message: &M) -> Result<NewCall, EntityError>
    where
        E: Accepts<M>,
    {
        Ok(NewCall {
            type_index: self.entities.node.type_index(E::definition())?,
            key: Arc::clone(&self.key),
            message: E::MESSAGE,
            payload: E::encode_message(message).and_then(codec::check_message_size).map_err(EntityError::Message)?,
            timeout: self.timeout,
        })
    }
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
