//! What a handler can use besides its entity: [`Context`].

use std::marker::PhantomData;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use crate::entity::{Durable, Registered};
use crate::entity_ref::EntityRef;
use crate::error::EntityError;
use crate::ids::{Epoch, MessageId, NAME_BYTES_MAX, check_length};
use crate::node::Entities;
use crate::record::Reminder;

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
    pub(crate) key: Arc<str>,
    pub(crate) epoch: Epoch,
    /// `None` for a reminder.
    pub(crate) message: Option<MessageId>,
    pub(crate) reminders: Vec<Reminder>,
    pub(crate) is_deleted: bool,
}

impl<E> Context<E> {
    pub(crate) fn new(invocation: Invocation) -> Context<E> {
        Context { invocation, entity: PhantomData }
    }

    /// The key of this entity.
    pub fn key(&self) -> &str {
        &self.invocation.key
    }

    /// The epoch in which this node owns the entity.
    pub fn epoch(&self) -> Epoch {
        self.invocation.epoch
    }

    /// The id of the message. `None` for a reminder.
    pub fn message_id(&self) -> Option<MessageId> {
        self.invocation.message
    }

    /// The address of another entity. Such a call is an outside effect: it is made again if this handler is repeated.
    pub fn entity<T: Registered>(&self, key: impl AsRef<str>) -> EntityRef<T> {
        self.invocation.entities.entity(key)
    }

    /// The entities and topics of this node.
    pub fn entities(&self) -> &Entities {
        &self.invocation.entities
    }
}

impl<E: Durable> Context<E> {
    /// Calls [`Durable::remind`] after a delay, even if the entity is passive or the cluster was restarted meanwhile.
    /// Replaces the reminder of this name. It is committed with the state.
    ///
    /// # Errors
    /// If the name has more than 255 bytes, or the entity has 256 other reminders.
    pub fn remind_after(&mut self, name: &str, delay: Duration) -> Result<(), EntityError> {
        self.set_reminder(name, delay, None)
    }

    /// As [`remind_after`](Context::remind_after), but repeats until it is cancelled. Missed periods are skipped.
    ///
    /// # Errors
    /// Also if the period is shorter than 100 ms.
    pub fn remind_every(&mut self, name: &str, period: Duration) -> Result<(), EntityError> {
        if period < PERIOD_MIN {
            return Err(EntityError::Invalid(format!("the period of a reminder must be at least {PERIOD_MIN:?}")));
        }
        self.set_reminder(name, period, NonZeroU64::new(millis(period)))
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

    fn set_reminder(&mut self, name: &str, delay: Duration, period_ms: Option<NonZeroU64>) -> Result<(), EntityError> {
        check_length("the name of the reminder", name, NAME_BYTES_MAX)?;
        if !self.cancel_reminder(name) && self.invocation.reminders.len() >= REMINDERS_MAX {
            return Err(EntityError::Invalid(format!("an entity has at most {REMINDERS_MAX} reminders")));
        }
        let due_ms = self.invocation.entities.node.environment.now_ms().saturating_add(millis(delay));
        self.invocation.reminders.push(Reminder { name: name.to_owned(), due_ms, period_ms });
        Ok(())
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
