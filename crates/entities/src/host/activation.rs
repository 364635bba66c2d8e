//! Runs one entity: loads it, calls its handlers, and records their changes.
//!
//! A durable entity does not wait for a commit. It queues the answer behind the change, and handles the next message.
//! If a commit fails, the whole shard is dropped, and with it everything that depends on the change.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::Instrument;

use super::committer::{Answer, PendingRecord};
use super::{IncomingCall, Ownership, Work};
use crate::context::Invocation;
use crate::entity::StoredState;
use crate::error::EntityError;
use crate::ids::MessageId;
use crate::node::{Entities, EntityNode};
use crate::receipts::Outcome;
use crate::record::{Record, Reminder};
use crate::registry::{EntityType, HandlerFn, Instance, Persistence};
use crate::router::cycles::CURRENT_ENTITY;

/// The largest size of an encoded state.
const STATE_BYTES_MAX: usize = 1024 * 1024;
/// The time until a failed reminder is repeated.
const REMINDER_RETRY_MS: u64 = 10_000;
/// The longest message of a panic that is sent to the caller, in characters.
const PANIC_CHARS_MAX: usize = 1_000;

/// An entity in memory.
pub(super) struct Activation {
    /// `None` before the first message and after a failed one. It is then restored from the record.
    instance: Option<Instance>,
    /// The encoding of a durable `instance`, by which a change is detected.
    encoded: Bytes,
    /// The committer has a clone for each uncommitted operation. That of a volatile entity has only receipts.
    record: Arc<Mutex<PendingRecord>>,
}

impl Activation {
    /// Returns whether a load would see all changes.
    pub(super) fn is_committed(&self) -> bool {
        Arc::strong_count(&self.record) == 1
    }

    pub(super) fn bytes(&self) -> usize {
        self.encoded.len() + self.record.lock().record.receipts.bytes()
    }
}

/// A handler's changes to the record.
struct Change {
    /// The new value of [`Record::state`], if it has changed.
    state: Option<Option<(u32, Bytes)>>,
    reminders: Vec<Reminder>,
}

impl Change {
    fn apply(self, pending: &mut PendingRecord) {
        pending.is_dirty |= self.state.is_some() || self.reminders != pending.record.reminders;
        pending.record.reminders = self.reminders;
        if let Some(state) = self.state {
            pending.record.state = state;
        }
    }
}

/// The task of a running entity. It ends when the mailbox is empty.
pub(super) async fn run(
    node: Arc<EntityNode>,
    ownership: Arc<Ownership>,
    key: Arc<str>,
    idle: Option<Box<Activation>>,
) {
    let entity = node.entity_id(ownership.type_index(), Arc::clone(&key));
    let runner = Runner { definition: node.types[ownership.type_index()], node, ownership, key };
    CURRENT_ENTITY.scope(entity, runner.run(idle)).await;
}

struct Runner {
    node: Arc<EntityNode>,
    definition: &'static EntityType,
    ownership: Arc<Ownership>,
    key: Arc<str>,
}

impl Runner {
    /// Returns `None` whenever it ends.
    async fn run(&self, mut activation: Option<Box<Activation>>) -> Option<()> {
        if activation.is_none() {
            match Box::pin(self.load()).await? {
                Ok(record) => {
                    let record = Arc::new(Mutex::new(PendingRecord::new(record)));
                    activation = Some(Box::new(Activation { instance: None, encoded: Bytes::new(), record }));
                }
                Err(error) => return self.reject_all(&error),
            }
        }
        loop {
            let work =
                self.node.host.with_shard(&self.ownership, |shard| shard.next_work(&self.key, &mut activation))??;
            match work {
                Work::Call(call) => self.handle_call(activation.as_mut()?, call).await,
                Work::Reminders { now_ms } => Box::pin(self.handle_reminders(activation.as_mut()?, now_ms)).await,
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// The stored record. `None` if the shard has moved meanwhile.
    async fn load(&self) -> Option<Result<Record, EntityError>> {
        if !self.definition.is_durable() {
            return Some(Ok(Record::default()));
        }
        let loaded = self.node.host.committer.load(&self.ownership, &self.key).await?;
        let decode = |bytes: Bytes| Record::decode(&bytes).map_err(|why| self.load_error(&why));
        Some(loaded.and_then(|bytes| bytes.map_or(Ok(Record::default()), decode)))
    }

    fn load_error(&self, why: &str) -> EntityError {
        let entity = self.node.entity_id(self.ownership.type_index(), Arc::clone(&self.key));
        EntityError::Load(format!("{entity}: {why}"))
    }

    /// Removes an entity that cannot be loaded, and fails its calls.
    fn reject_all(&self, error: &EntityError) -> Option<()> {
        let calls = self.node.host.with_shard(&self.ownership, |shard| {
            let calls = shard.running_mailbox(&self.key)?.extract(|_| true);
            shard.entities.pop(&self.key).map(|_| calls)
        });
        for call in calls?? {
            call.reply_to.reject(&self.node, self.ownership.request_id(&self.key, call.id.sequence), error.clone());
        }
        None
    }

    async fn handle_call(&self, activation: &mut Activation, call: IncomingCall) {
        let earlier_outcome = activation.record.lock().record.receipts.find(call.id);
        let outcome = match earlier_outcome {
            Some(outcome) => outcome,
            None => {
                let reminders = activation.record.lock().record.reminders.clone();
                let handled = self.invoke(activation, call.handler, &call.payload, Some(call.id), reminders).await;
                let now_ms = self.node.environment.now_ms();
                let deadline_ms = now_ms + call.deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
                // The change and its receipt must be committed together.
                let mut pending = activation.record.lock();
                let outcome = handled.map_err(Box::new).and_then(|(outcome, change)| {
                    change.apply(&mut pending);
                    outcome
                });
                pending.record.receipts.expire(now_ms);
                pending.record.receipts.insert(call.id, call.first_unanswered, deadline_ms, outcome.clone());
                outcome
            }
        };
        if call.is_resent {
            activation.record.lock().is_dirty = true;
        }
        let (node, sequence) = (&self.node, call.id.sequence);
        if self.definition.is_durable() {
            let answer = Answer { reply_to: call.reply_to, sequence, outcome };
            return node.host.committer.commit(&self.ownership, &self.key, &activation.record, Some(answer)).await;
        }
        if !node.session.has_lease() {
            Box::pin(node.session.wait_for_lease()).await;
        }
        if !self.ownership.is_over() {
            call.reply_to.answer(node, self.ownership.request_id(&self.key, sequence), outcome);
        }
    }

    /// Handles the reminders that are due at the leader's time `now_ms`, earliest first.
    async fn handle_reminders(&self, activation: &mut Activation, now_ms: u64) {
        let Some(persistence) = &self.definition.persistence else { return };
        let mut due = activation.record.lock().record.reminders.clone();
        due.retain(|reminder| reminder.due_ms <= now_ms);
        due.sort_by_key(|reminder| reminder.due_ms);
        for reminder in due {
            let current = activation.record.lock().record.reminders.clone();
            // An earlier handler may have cancelled or replaced it.
            let Some(index) = current.iter().position(|other| *other == reminder) else { continue };
            let rescheduled = |due_ms: Option<u64>| {
                let mut reminders = current.clone();
                match due_ms {
                    Some(due_ms) => reminders[index].due_ms = due_ms,
                    None => drop(reminders.remove(index)),
                }
                reminders
            };
            let next_ms = reminder
                .period_ms
                .map(|period| now_ms.saturating_add(period.get() - (now_ms - reminder.due_ms) % period));
            let handled =
                self.invoke(activation, persistence.remind, reminder.name.as_bytes(), None, rescheduled(next_ms)).await;
            let change = handled.map(|(_, change)| change).unwrap_or_else(|error| {
                tracing::warn!(entity = self.definition.name, key = ?self.key, reminder = ?reminder.name, %error, "a reminder has failed");
                Change { state: None, reminders: rescheduled(Some(now_ms + REMINDER_RETRY_MS)) }
            });
            change.apply(&mut activation.record.lock());
            self.node.host.committer.commit(&self.ownership, &self.key, &activation.record, None).await;
        }
        let is_purged = activation.record.lock().purge(self.node.environment.now_ms());
        if is_purged {
            self.node.host.committer.commit(&self.ownership, &self.key, &activation.record, None).await;
        }
    }

    /// Runs a handler. After an error, the entity is as it was before.
    async fn invoke(
        &self,
        activation: &mut Activation,
        handler: HandlerFn,
        payload: &[u8],
        message: Option<MessageId>,
        reminders: Vec<Reminder>,
    ) -> Result<(Outcome, Change), EntityError> {
        let mut instance = match activation.instance.take() {
            Some(instance) => instance,
            None => catch_unwind(AssertUnwindSafe(|| self.restore(activation)))
                .unwrap_or_else(|panic| Err(format!("a panic: {}", describe_panic(&*panic))))
                .map_err(|why| self.load_error(&why))?,
        };
        let invocation = Invocation {
            entities: Entities { node: Arc::clone(&self.node) },
            key: Arc::clone(&self.key),
            epoch: self.ownership.fence.epoch,
            message,
            reminders,
            is_deleted: false,
        };
        // The instance is dropped in here after a failure, since its destructor may panic too.
        let handle = async move {
            let (outcome, invocation) = match handler(&mut instance, payload, invocation).await {
                Ok(handled) => handled,
                Err(error) => {
                    activation.instance = Some(instance);
                    return Err(error);
                }
            };
            if invocation.is_deleted {
                return Ok((outcome, Change { state: Some(None), reminders: Vec::new() }));
            }
            let mut state = None;
            if let Some(persistence) = &self.definition.persistence
                && let Some(encoded) = encode_change(persistence, &mut instance, &activation.encoded)?
            {
                activation.encoded = encoded.clone();
                state = Some(Some((persistence.version, encoded)));
            }
            activation.instance = Some(instance);
            Ok((outcome, Change { state, reminders: invocation.reminders }))
        };
        let span = tracing::debug_span!("entity", name = self.definition.name, key = &*self.key);
        let handled = AssertUnwindSafe(handle).catch_unwind().instrument(span).await;
        handled.unwrap_or_else(|panic| Err(EntityError::Panicked(describe_panic(&*panic))))
    }

    /// Creates the instance from the record. A migrated state is committed with the next answer.
    fn restore(&self, activation: &mut Activation) -> Result<Instance, String> {
        let Some(persistence) = &self.definition.persistence else { return Ok((self.definition.create)()) };
        let stored = activation.record.lock().record.state.clone();
        let mut instance = match &stored {
            Some((version, bytes)) => (persistence.decode)(StoredState { version: *version, bytes })?,
            None => (self.definition.create)(),
        };
        let is_migrated = stored.as_ref().is_some_and(|(version, _)| *version != persistence.version);
        activation.encoded = match is_migrated {
            true => {
                encode_change(persistence, &mut instance, &[]).map_err(|error| error.to_string())?.unwrap_or_default()
            }
            false => (persistence.encode)(&mut instance)?,
        };
        match stored {
            Some(_) if is_migrated => {
                let mut pending = activation.record.lock();
                (pending.record.state, pending.is_dirty) =
                    (Some((persistence.version, activation.encoded.clone())), true);
            }
            // One copy suffices.
            Some((_, bytes)) if bytes == activation.encoded => activation.encoded = bytes,
            _ => {}
        }
        Ok(instance)
    }
}

/// The encoding of an instance if it differs from `previous`. Fails unless it can be stored and loaded again.
fn encode_change(
    persistence: &Persistence,
    instance: &mut Instance,
    previous: &[u8],
) -> Result<Option<Bytes>, EntityError> {
    let encoded = (persistence.encode)(instance).map_err(EntityError::StateEncoding)?;
    if encoded == previous {
        return Ok(None);
    }
    if encoded.len() > STATE_BYTES_MAX {
        return Err(EntityError::StateTooLarge { bytes: encoded.len() as u64, max: STATE_BYTES_MAX as u64 });
    }
    (persistence.decode)(StoredState { version: persistence.version, bytes: &encoded })
        .map_err(EntityError::StateEncoding)?;
    Ok(Some(encoded))
}

fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("without a message").chars().take(PANIC_CHARS_MAX).collect()
}
