//! What a handler can use besides its entity: [`Context`].

use std::fmt::Display;
use std::marker::PhantomData;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::Serialize;
use starling_codec::UnknownFields;

use crate::clock::{millis, system_time};
use crate::codec;
use crate::entity::{Accepts, Durable, Registered};
use crate::entity_ref::EntityRef;
use crate::error::EntityError;
use crate::gate::Feature;
use crate::host::run::{Change, Refusal, Run};
use crate::ids::{Epoch, KEY_BYTES_MAX, MessageId, NAME_BYTES_MAX, check_length};
use crate::mail::MailChange;
use crate::node::Entities;
use crate::post::{PostBuilder, PreparedPost};
use crate::record::Reminder;
use crate::registry::Persistence;

/// The largest number of reminders of one entity.
const REMINDERS_MAX: usize = 256;
/// The shortest period of a reminder.
const PERIOD_MIN: Duration = Duration::from_millis(100);

/// The context of one run of a handler of `E`.
pub struct Context<E> {
    pub(crate) invocation: Invocation,
    entity: PhantomData<fn() -> E>,
}

/// The inputs of a handler, and the changes that are committed with its state.
pub(crate) struct Invocation {
    pub(crate) entities: Entities,
    pub(crate) run: Arc<Run>,
    /// The encoding of the state that the record has.
    pub(crate) encoded: Bytes,
    /// The fields that `encoded` lacks.
    pub(crate) unknown_fields: UnknownFields,
    pub(crate) reminders: Vec<Reminder>,
    pub(crate) posts: Vec<MailChange>,
    /// The size of `posts`.
    pub(crate) post_bytes: usize,
    pub(crate) is_deleted: bool,
    /// The feature of protocol 16 that `posts` use.
    pub(crate) required_feature: Option<Feature>,
}

impl Invocation {
    /// Fails if the changes since the last commit use a feature that the cluster cannot have.
    pub(crate) async fn check_features(&self) -> Result<(), EntityError> {
        match self.required_feature {
            Some(feature) => Box::pin(self.run.node.session.require(feature)).await,
            None => Ok(()),
        }
    }

    /// The changes since the last call. `encode` returns the state, unless it is deleted.
    pub(crate) fn take_change(
        &mut self,
        persistence: Option<&Persistence>,
        encode: impl FnOnce(&Persistence, &[u8]) -> Result<Bytes, String>,
    ) -> Result<Change, EntityError> {
        let mut state = None;
        if self.is_deleted {
            self.reminders.clear();
            self.unknown_fields = UnknownFields::default();
            state = Some(None);
        } else if let Some(persistence) = persistence
            && let Some(encoded) = persistence.check_change(encode(persistence, &self.encoded), &self.encoded)?
        {
            self.unknown_fields = self.unknown_fields.follow_change(&self.encoded, &encoded);
            self.encoded = encoded.clone();
            state = Some(Some((persistence.version, encoded)));
        }
        self.post_bytes = 0;
        Ok(Change {
            state,
            unknown_fields: self.unknown_fields.clone(),
            reminders: self.reminders.clone(),
            posts: std::mem::take(&mut self.posts),
        })
    }
}

impl<E> Context<E> {
    pub(crate) fn new(invocation: Invocation) -> Context<E> {
        Context { invocation, entity: PhantomData }
    }

    /// The key of this entity.
    pub fn key(&self) -> &str {
        &self.invocation.run.key
    }

    /// The epoch in which this node owns the entity.
    pub fn epoch(&self) -> Epoch {
        self.invocation.run.epoch()
    }

    /// The cluster's time, which reminders use. In a test, it follows [`TestEntities::advance`](crate::TestEntities::advance).
    pub fn now(&self) -> SystemTime {
        system_time(self.invocation.entities.node.now_ms())
    }

    /// The id of the message. It stays the same when the message is resent, when a post or a dead letter is retried, and
    /// when an [idempotency key](EntityRef::idempotency_key) is repeated. `None` for a reminder.
    pub fn message_id(&self) -> Option<MessageId> {
        self.invocation.run.message_id()
    }

    /// The address of another entity. Such a call is an outside effect: it is made again if this handler is repeated,
    /// and it stays if this handler's change is lost. A [post](Context::post) has neither problem.
    pub fn entity<T: Registered>(&self, key: impl AsRef<str>) -> EntityRef<T> {
        self.invocation.entities.entity(key)
    }

    /// The entities and topics of this node.
    pub fn entities(&self) -> &Entities {
        &self.invocation.entities
    }

    /// The value of type `T` that the application has given to this node, such as a pool of connections. The node's own
    /// `NodeHandle` is always among them.
    pub fn resource<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.invocation.entities.node.resources.get()
    }
}

impl<E: Durable> Context<E> {
    /// Sends a message that is stored together with this handler's change: either both take effect, or neither. The
    /// receiver handles it once, after the earlier posts of this entity, and without a deadline.
    ///
    /// If its handler returns `Err`, panics or times out, the handler's changes are undone and the post is
    /// [retried](Durable::POST_RETRY_TIMEOUT). At last it becomes a [dead letter](crate::DeadLetter). Any other answer is
    /// dropped; [`prepare_post`](Context::prepare_post) can ask for it.
    ///
    /// # Errors
    /// Nothing is posted if the message has more than 256 KiB, if this handler's posts would have more than 512 KiB, or while
    /// the cluster has a million undelivered posts and dead letters.
    pub fn post<T: Durable + Accepts<M>, M: Serialize>(
        &mut self,
        receiver: &EntityRef<T>,
        message: M,
    ) -> Result<(), EntityError> {
        self.prepare_post(receiver, message).send()
    }

    /// Begins a [post](Context::post) with options: a limit on its retries, or a report of its outcome.
    pub fn prepare_post<T: Durable + Accepts<M>, M: Serialize>(
        &mut self,
        receiver: &EntityRef<T>,
        message: M,
    ) -> PostBuilder<'_, E, M, T::Reply> {
        let post = self.encode_post(receiver, &message);
        PostBuilder::new(self, post)
    }

    fn encode_post<T: Durable + Accepts<M>, M: Serialize>(
        &self,
        receiver: &EntityRef<T>,
        message: &M,
    ) -> Result<PreparedPost, EntityError> {
        let node = &self.invocation.entities.node;
        let type_index = node.type_index(T::definition())?;
        if !T::definition().is_durable() || self.invocation.run.persistence().is_none() {
            return Err(EntityError::Invalid(
                "only durable types can send and receive posts: register both types as durable".to_owned(),
            ));
        }
        node.session.check_mail()?;
        check_length("the key", receiver.key(), KEY_BYTES_MAX)?;
        Ok(PreparedPost {
            receiver: node.entity_id(type_index, receiver.key().into()),
            version: T::VERSION,
            name: T::MESSAGE,
            message: T::encode_message(message).map_err(EntityError::Message)?,
        })
    }

    /// Lets the post that is being handled fail as after a panic, once the handler returns: its changes are undone, and
    /// it is [retried](Durable::POST_RETRY_TIMEOUT). If the handler has [committed](Context::commit) a change, the post
    /// becomes a dead letter at once.
    ///
    /// Returns false, and does nothing, in the handler of a call or of a reminder.
    pub fn retry_post(&mut self, reason: impl Display) -> bool {
        self.invocation.run.request_retry(&reason.to_string())
    }

    /// Fails the message once the handler returns. The handler's changes, posts and reminders since its last
    /// [commit](Context::commit) are undone, and its answer is dropped.
    ///
    /// A call fails with [`EntityError::Failed`], and its idempotency key stays unused. A post is not retried: the
    /// failure is [reported](PostBuilder::report_outcome) if its sender has asked for that, and is otherwise a dead
    /// letter. A reminder is repeated, as after a panic. After a commit, the error is [`EntityError::Interrupted`]. An
    /// entity that is registered as volatile has nothing to go back to, and starts again from its default.
    pub fn fail(&mut self, reason: impl Display) {
        self.invocation.run.refuse(Refusal::Fail, &reason.to_string());
    }

    /// Stores the entity as it is now, with its reminders and posts, and waits until that and all its earlier changes
    /// are on the disks of a quorum. So an effect after `context.commit(self).await` never outlasts the state behind it.
    ///
    /// If the handler has changed something, the message counts as applied from then on: the handler does not run again
    /// after a failure, and the caller gets [`EntityError::Interrupted`]. An effect that must happen belongs in the
    /// handler of a [post](Context::post).
    ///
    /// # Errors
    /// If the state is too large or cannot be encoded, or after [`fail`](Context::fail). Nothing is stored then.
    pub fn commit(&mut self, entity: &E) -> impl Future<Output = Result<(), EntityError>> + Send + use<'_, E> {
        // The future must not hold the entity, which need not be `Sync`.
        let encoded = codec::encode_checked(entity, &self.invocation.encoded);
        async move {
            let run = Arc::clone(&self.invocation.run);
            let volatile = || EntityError::Invalid("a volatile type has nothing to commit".to_owned());
            if let Some((Refusal::Fail, reason)) = run.refusal.get() {
                return Err(EntityError::Failed(reason.clone()));
            }
            self.invocation.check_features().await?;
            let change = self.invocation.take_change(Some(run.persistence().ok_or_else(volatile)?), |_, _| encoded)?;
            run.commit(change).await;
            Ok(())
        }
    }

    /// Calls [`Durable::remind`] after a delay, even if the entity is passive or the cluster was restarted meanwhile.
    /// Replaces the reminder of this name. It is committed with the state.
    ///
    /// # Errors
    /// If the name has more than 255 bytes, or the entity has 256 other reminders.
    pub fn remind_after(&mut self, name: &str, delay: Duration) -> Result<(), EntityError> {
        self.set_reminder(name, self.now_ms().saturating_add(millis(delay)), None)
    }

    /// As [`remind_after`](Context::remind_after), at a time of the [cluster's clock](Context::now). A time in the past
    /// is due at once.
    ///
    /// # Errors
    /// As `remind_after`.
    pub fn remind_at(&mut self, name: &str, time: SystemTime) -> Result<(), EntityError> {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        // Rounding down would let the handler see an earlier `now`.
        let due_ms = millis(since_epoch.saturating_add(Duration::from_nanos(999_999)));
        self.set_reminder(name, due_ms.max(self.now_ms()), None)
    }

    /// As [`remind_after`](Context::remind_after), but repeats until it is cancelled. Missed periods are skipped.
    ///
    /// # Errors
    /// Also if the period is shorter than 100 ms.
    pub fn remind_every(&mut self, name: &str, period: Duration) -> Result<(), EntityError> {
        if period < PERIOD_MIN {
            return Err(EntityError::Invalid(format!("the period of a reminder must be at least {PERIOD_MIN:?}")));
        }
        self.set_reminder(name, self.now_ms().saturating_add(millis(period)), NonZeroU64::new(millis(period)))
    }

    /// Cancels a reminder, and returns whether there was one.
    pub fn cancel_reminder(&mut self, name: &str) -> bool {
        let reminders = &mut self.invocation.reminders;
        reminders.iter().position(|reminder| reminder.name == name).map(|index| reminders.remove(index)).is_some()
    }

    /// Deletes the stored state and all reminders when the handler returns. The entity is then as it was before its
    /// first message.
    pub fn delete(&mut self) {
        self.invocation.is_deleted = true;
    }

    fn now_ms(&self) -> u64 {
        self.invocation.entities.node.now_ms()
    }

    fn set_reminder(&mut self, name: &str, due_ms: u64, period_ms: Option<NonZeroU64>) -> Result<(), EntityError> {
        check_length("the name of the reminder", name, NAME_BYTES_MAX)?;
        if !self.cancel_reminder(name) && self.invocation.reminders.len() >= REMINDERS_MAX {
            return Err(EntityError::Invalid(format!("an entity has at most {REMINDERS_MAX} reminders")));
        }
        self.invocation.reminders.push(Reminder::new(name.to_owned(), due_ms, period_ms));
        Ok(())
    }
}
