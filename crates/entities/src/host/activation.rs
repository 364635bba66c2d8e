//! Runs one entity: loads it, calls its handlers, and records their changes.
//!
//! A durable entity does not wait for a commit, unless its handler asks for that.
//! It queues the answer behind the change, and handles the next message.
//! If a commit fails, the whole shard is dropped, and with it everything that depends on the change.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::timeout;
use tracing::Instrument;

use super::committer::{PendingRecord, Waiter};
use super::run::{Cause, Change, Run};
use super::{IncomingCall, Ownership, Work};
use crate::context::Invocation;
use crate::entity::StoredState;
use crate::error::EntityError;
use crate::ids::MessageId;
use crate::mail::{Content, MAIL_BYTES_MAX, MailChange, Post};
use crate::node::{Entities, EntityNode};
use crate::receipts::Outcome;
use crate::record::{Record, Reminder};
use crate::registry::{EntityType, HandlerFn, Instance};
use crate::router::cycles::CURRENT_ENTITY;
use crate::suspicions::LOAD_PAUSE_MINUTES;

/// The uncertainty of the leader's time at which a shard was assigned.
const ASSIGNMENT_SLACK_MS: u64 = 1_000;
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
    /// The last post that was handled. Its row stays in the inbox until that is committed.
    last_post: Option<MessageId>,
    /// True if the next post has been reported as undeliverable.
    is_inbox_blocked: bool,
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
                    activation = Some(Box::new(Activation {
                        instance: None,
                        encoded: Bytes::new(),
                        record,
                        last_post: None,
                        is_inbox_blocked: false,
                    }));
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
                Work::Mail => Box::pin(self.handle_mail(activation.as_mut()?)).await?,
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

    async fn handle_call(&self, activation: &mut Activation, incoming: IncomingCall) {
        let IncomingCall { call, is_resent, handler, _permit } = incoming;
        let earlier_outcome = activation.record.lock().record.receipts.find(call.id);
        let run = self.new_run(activation, Cause::Call(call));
        match earlier_outcome {
            Some(outcome) => {
                activation.record.lock().is_dirty |= is_resent;
                run.answer(outcome).await;
            }
            None => drop(self.execute(activation, &run, handler, is_resent).await),
        }
    }

    /// Handles the reminders that are due at the leader's time `now_ms`, earliest first.
    async fn handle_reminders(&self, activation: &mut Activation, now_ms: u64) {
        let Some(persistence) = &self.definition.persistence else { return };
        let assigned_ms = now_ms.saturating_sub(self.ownership.since.elapsed().as_millis() as u64);
        let mut due = activation.record.lock().record.reminders.clone();
        due.retain(|reminder| reminder.due_ms <= now_ms);
        due.sort_by_key(|reminder| reminder.due_ms);
        for reminder in due {
            // An earlier handler may have cancelled or replaced it.
            if activation.record.lock().record.reminders.contains(&reminder) {
                let may_be_retry = reminder.due_ms < assigned_ms + ASSIGNMENT_SLACK_MS;
                let run = self.new_run(activation, Cause::Reminder { reminder, now_ms });
                // Only a post can fail.
                self.execute(activation, &run, persistence.remind, may_be_retry).await.ok();
            }
        }
        let is_purged = activation.record.lock().purge(self.node.environment.now_ms());
        if is_purged {
            self.node.host.committer.commit(&self.ownership, &self.key, &activation.record, Waiter::Nobody).await;
        }
    }

    /// Handles a page of the inbox. `None` if the shard has moved meanwhile.
    async fn handle_mail(&self, activation: &mut Activation) -> Option<()> {
        let (host, after) = (&self.node.host, activation.last_post);
        let page = host.committer.read_inbox(&self.ownership, &self.key, after.unwrap_or_default()).await?;
        for (id, Post { content, stored_in }) in page.posts {
            // Each crash leaves fewer posts before the one that has caused it, so that gets into a first page.
            let may_be_retry =
                after.is_none() && stored_in < self.ownership.fence.epoch && !activation.is_inbox_blocked;
            if host.with_shard(&self.ownership, |shard| shard.is_draining)? {
                return Some(());
            }
            if let Err(error) = self.handle_post(activation, id, content, may_be_retry).await {
                if !std::mem::replace(&mut activation.is_inbox_blocked, true) {
                    let entity = self.node.entity_id(self.ownership.type_index(), Arc::clone(&self.key));
                    tracing::warn!(%entity, %error, "posts wait until their entity can be loaded");
                }
                return Some(());
            }
            (activation.last_post, activation.is_inbox_blocked) = (Some(id), false);
        }
        host.with_shard(&self.ownership, |shard| {
            shard.running_mailbox(&self.key).map(|mailbox| mailbox.has_mail |= page.has_more)
        })?
    }

    /// Fails if the post stays in the inbox.
    async fn handle_post(
        &self,
        activation: &mut Activation,
        id: MessageId,
        content: Content,
        may_be_retry: bool,
    ) -> Result<(), EntityError> {
        if let Content::Message { name, payload } = content {
            let handler = self.definition.handler(&name);
            let run = self.new_run(activation, Cause::Post { id, name, payload });
            return match handler {
                Ok(handler) => self.execute(activation, &run, handler.run, may_be_retry).await,
                Err(error) => run.finish(Err(error), false).await,
            };
        }
        {
            let mut pending = activation.record.lock();
            // An operator has retried a reminder. One that the entity has set since then takes precedence.
            if let Content::Reminder { name, period_ms } = content
                && pending.record.reminders.iter().all(|reminder| reminder.name != name)
            {
                pending.record.reminders.push(Reminder { name, due_ms: self.node.environment.now_ms(), period_ms });
            }
            pending.add_mail(MailChange::Consume(id), self.definition.name, &self.key);
        }
        self.node.host.committer.commit(&self.ownership, &self.key, &activation.record, Waiter::Nobody).await;
        Ok(())
    }

    fn new_run(&self, activation: &Activation, cause: Cause) -> Arc<Run> {
        Arc::new(Run {
            node: Arc::clone(&self.node),
            ownership: Arc::clone(&self.ownership),
            key: Arc::clone(&self.key),
            record: Arc::clone(&activation.record),
            cause,
            has_committed: AtomicBool::new(false),
            is_loading: AtomicBool::new(false),
        })
    }

    /// Runs a handler and [finishes](Run::finish) its run.
    async fn execute(
        &self,
        activation: &mut Activation,
        run: &Arc<Run>,
        handler: HandlerFn,
        may_be_retry: bool,
    ) -> Result<(), EntityError> {
        if activation.record.lock().mail_bytes > MAIL_BYTES_MAX {
            Box::pin(run.wait_for_commit()).await;
        }
        match may_be_retry {
            true => Box::pin(self.execute_again(activation, run, handler)).await,
            false => {
                run.finish(self.node.host.runs.track(run, self.invoke(activation, run, handler)).await, false).await
            }
        }
    }

    /// Runs a handler whose earlier attempt may have [killed its process](crate::suspicions).
    async fn execute_again(
        &self,
        activation: &mut Activation,
        run: &Arc<Run>,
        handler: HandlerFn,
    ) -> Result<(), EntityError> {
        let runs = &self.node.host.runs;
        let turn = if run.is_last_attempt() { runs.wait_for_turn().await } else { None };
        if self.node.host.with_shard(&self.ownership, |shard| shard.is_draining) != Some(false) {
            // The task is about to be cancelled, which would count as a lost attempt.
            drop(turn);
            return std::future::pending().await;
        }
        let handle = async {
            run.mark_attempt().await?;
            // This runs at the handler's first wait. Until it is committed, an unrelated kill counts against the message.
            let excuse = async {
                run.excuse_attempt(false).await;
                std::future::pending().await
            };
            tokio::select! {
                biased;
                handled = self.invoke(activation, run, handler) => handled,
                never = excuse => never,
            }
        };
        let finished = run.finish(runs.track(run, handle).await, true).await;
        if turn.is_some() {
            run.wait_for_commit().await;
        }
        finished
    }

    /// Runs a handler. After an error, the entity is as its record says.
    async fn invoke(
        &self,
        activation: &mut Activation,
        run: &Arc<Run>,
        handler: HandlerFn,
    ) -> Result<(Outcome, Change), EntityError> {
        let mut instance = match activation.instance.take() {
            Some(instance) => instance,
            None => {
                run.is_loading.store(true, Ordering::Relaxed);
                let restored = catch_unwind(AssertUnwindSafe(|| self.restore(activation)));
                run.is_loading.store(false, Ordering::Relaxed);
                let restored = restored.unwrap_or_else(|panic| Err(format!("a panic: {}", describe_panic(&*panic))));
                restored.map_err(|why| self.load_error(&why))?
            }
        };
        let invocation = Invocation {
            entities: Entities { node: Arc::clone(&self.node) },
            run: Arc::clone(run),
            encoded: activation.encoded.clone(),
            reminders: run.reminders_in(&activation.record.lock()),
            posts: Vec::new(),
            post_bytes: 0,
            is_deleted: false,
        };
        // The instance is dropped in here after a failure, since its destructor may panic too.
        let handle = async move {
            let running = handler(&mut instance, run.cause.payload(), invocation);
            let handled = match self.definition.handler_timeout {
                Some(limit) => {
                    Box::pin(timeout(limit, running)).await.map_err(|_| EntityError::TimedOut { timeout: limit })?
                }
                None => running.await,
            };
            let (outcome, mut invocation) = match handled {
                Ok(handled) => handled,
                Err(error) => {
                    activation.instance = Some(instance);
                    return Err(error);
                }
            };
            let change =
                invocation.take_change(run.persistence(), |persistence| (persistence.encode)(&mut instance))?;
            (activation.encoded, activation.instance) =
                (invocation.encoded, (!invocation.is_deleted).then_some(instance));
            Ok((outcome, change))
        };
        let span = tracing::debug_span!("entity", name = self.definition.name, key = &*self.key);
        let handled = AssertUnwindSafe(handle).catch_unwind().instrument(span).await;
        handled.unwrap_or_else(|panic| Err(EntityError::Panicked(describe_panic(&*panic))))
    }

    /// Creates the instance from the record. A migrated state is committed with the next answer.
    fn restore(&self, activation: &mut Activation) -> Result<Instance, String> {
        let Some(persistence) = &self.definition.persistence else { return Ok((self.definition.create)()) };
        let now_ms = self.node.environment.now_ms();
        if activation.record.lock().record.suspicions.is_loading_paused(persistence.version, now_ms) {
            return Err(format!(
                "loading it has crashed a process, and is tried again within {LOAD_PAUSE_MINUTES} minutes"
            ));
        }
        let stored = activation.record.lock().record.state.clone();
        let mut instance = match &stored {
            Some((version, bytes)) => (persistence.decode)(StoredState { version: *version, bytes })?,
            None => (self.definition.create)(),
        };
        let is_migrated = stored.as_ref().is_some_and(|(version, _)| *version != persistence.version);
        activation.encoded = match is_migrated {
            true => {
                let checked = persistence.check_change((persistence.encode)(&mut instance), &[]);
                checked.map_err(|error| error.to_string())?.unwrap_or_default()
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

fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("without a message").chars().take(PANIC_CHARS_MAX).collect()
}
