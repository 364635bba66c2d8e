//! Runs one entity: loads it, calls its handlers, and records their changes.
//!
//! A durable entity does not wait for a commit, unless its handler asks for that.
//! It queues the answer behind the change, and handles the next message.
//! If a commit fails, the whole shard is dropped, and with it everything that depends on the change.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use starling_codec::UnknownFields;
use starling_context::Subject;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};
use tracing::{Instrument, Span};

use super::committer::{PendingRecord, Waiter};
use super::ending::Ending;
use super::inbox::Inbox;
use super::mailbox::WaitingTells;
use super::pace::Pace;
use super::run::{Call, Cause, Change, Run, shorten};
use super::{IncomingCall, Mailbox, Ownership, Work, handover};
use crate::clock::{TOLERANCE_MS, millis};
use crate::context::Invocation;
use crate::entity::StoredState;
use crate::envelope::Delivery;
use crate::error::EntityError;
use crate::mail::MAIL_BYTES_MAX;
use crate::node::{Entities, EntityNode};
use crate::receipts::Outcome;
use crate::record::Record;
use crate::registry::{EntityType, HandlerFn, Instance, Persistence, STATE_BYTES_MAX};
use crate::router::cycles::CURRENT_ENTITY;
use crate::suspicions::LOAD_PAUSE_MINUTES;

/// The uncertainty of the leader's time at which a shard was assigned.
const ASSIGNMENT_SLACK_MS: u64 = 1_000;
/// The number of round trips to the leader before an entity's first post starts: a load, a read and a mark.
const ROUND_TRIPS_TO_START: usize = 3;
/// The largest size of an entity's unknown fields, with their paths.
const UNKNOWN_BYTES_MAX: usize = 2 * STATE_BYTES_MAX;

/// An entity in memory.
pub(super) struct Activation {
    /// `None` before the first message and after a failed one. It is then restored from the record.
    instance: Option<Instance>,
    /// The encoding of a durable `instance`, by which a change is detected.
    encoded: Bytes,
    /// The stored fields that `encoded` lacks.
    unknown_fields: UnknownFields,
    /// The committer has a clone for each uncommitted operation. That of a volatile entity has only receipts.
    pub(super) record: Arc<Mutex<PendingRecord>>,
    /// `None` until the entity gets a post.
    pub(super) inbox: Option<Box<Inbox>>,
}

impl Activation {
    /// Returns whether a load would see all changes.
    pub(super) fn is_committed(&self) -> bool {
        Arc::strong_count(&self.record) == 1
    }

    pub(super) fn bytes(&self) -> usize {
        self.encoded.len() + self.unknown_fields.bytes() + self.record.lock().record.receipts.bytes()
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
    let runner =
        Runner { definition: node.types[ownership.type_index()], node, ownership, key, permit: Mutex::default() };
    CURRENT_ENTITY.scope(entity, runner.run(idle)).await;
}

pub(super) struct Runner {
    pub(super) node: Arc<EntityNode>,
    pub(super) definition: &'static EntityType,
    pub(super) ownership: Arc<Ownership>,
    pub(super) key: Arc<str>,
    /// Held while the entity works, if its type [limits](super::permits) that.
    pub(super) permit: Mutex<Option<OwnedSemaphorePermit>>,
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
                        unknown_fields: UnknownFields::default(),
                        inbox: None,
                    }));
                }
                Err(error) => return self.reject_all(&error),
            }
        }
        let (host, limit, own_pace) = (&self.node.host, self.limit(), Mutex::default());
        let pace = limit.map_or(&own_pace, |limit| &limit.pace);
        loop {
            if let Some(limit) = limit {
                Box::pin(self.wait_for_permit(limit, &activation.as_mut()?.record)).await;
            }
            match host
                .with_shard(&self.ownership, |shard| shard.next_work(&self.node, &self.key, &mut activation))??
            {
                Work::Progress(waiting) => {
                    Box::pin(self.report_progress(&activation.as_mut()?.record, waiting)).await;
                    continue;
                }
                Work::Call(call) => self.handle_call(activation.as_mut()?, call, pace).await,
                Work::Reminders { now_ms } => Box::pin(self.handle_reminders(activation.as_mut()?, now_ms)).await,
                Work::Mail => Box::pin(self.handle_mail(activation.as_mut()?)).await?,
            }
            if limit.is_some() {
                self.return_permit();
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

    async fn handle_call(&self, activation: &mut Activation, incoming: IncomingCall, pace: &Mutex<Pace>) {
        let IncomingCall { call, is_resent, received_at, has_successor, handler, _reservation } = incoming;
        let (name, deadline, shares_queue) = (call.name, call.deadline, has_successor || self.limit().is_some());
        let has_caller = matches!(call.envelope.delivery, Delivery::Send | Delivery::Keyed(_));
        let earlier_outcome = activation.record.lock().record.receipts.find(call.id);
        let run = self.new_run(activation, Cause::Call(call));
        if let Some(outcome) = earlier_outcome {
            activation.record.lock().is_dirty |= is_resent;
            Box::pin(run.answer(outcome)).await;
        } else if run.check_key(is_resent).await.is_none() {
            // An entity without a queue does not read the clock.
            let started = (shares_queue || pace.lock().is_known()).then(Instant::now);
            let is_too_late = |now: Instant| pace.lock().is_too_late(name, now - received_at, deadline - now);
            if has_caller && started.is_some_and(is_too_late) {
                Box::pin(run.skip(Err(Box::new(EntityError::Full)), is_resent)).await;
            } else {
                // Each call to an idle entity allocates a task. glibc is much faster for two futures below 1 KiB than for
                // one above.
                Box::pin(self.execute(activation, &run, handler.map_err(|error| *error), is_resent)).await;
                started.into_iter().for_each(|started| pace.lock().record(name, started.elapsed()));
            }
        }
        if !shares_queue {
            *pace.lock() = Pace::default();
        }
    }

    /// Tells the senders of queued tells about their new deadlines, and keeps their receipts for as long.
    pub(super) async fn report_progress(&self, record: &Arc<Mutex<PendingRecord>>, waiting: Vec<WaitingTells>) {
        let mut must_store = false;
        for WaitingTells { first, latest_deadline, reply_to } in waiting {
            let deadline_ms = self.node.now_ms() + millis(latest_deadline - Instant::now());
            must_store |= record.lock().record.receipts.extend(first.sender, deadline_ms);
            reply_to.report_progress(&self.node, self.ownership.request_id(&self.key, first.sequence));
        }
        if must_store && self.definition.is_durable() {
            record.lock().is_dirty = true;
            self.node.host.committer.commit(&self.ownership, &self.key, record, Waiter::Nobody).await;
        }
    }

    /// Handles the earliest reminder that is due at the cluster's time `now_ms`. Each other one gets a turn of its own.
    async fn handle_reminders(&self, activation: &mut Activation, now_ms: u64) {
        let Some(persistence) = &self.definition.persistence else { return };
        // The time may have been set back since the entity was woken.
        let now_ms = now_ms.min(self.node.now_ms().saturating_add(TOLERANCE_MS));
        let mut due = activation.record.lock().record.reminders.clone();
        due.retain(|reminder| reminder.due_ms <= now_ms);
        if due.len() > 1 {
            self.with_mailbox(|mailbox| mailbox.wake_ms = mailbox.wake_ms.or(Some(now_ms)));
        }
        if let Some(reminder) = due.into_iter().min_by_key(|reminder| reminder.due_ms) {
            let assigned_ms = self.node.now_ms().saturating_sub(millis(self.ownership.since.elapsed()));
            let may_be_retry = reminder.due_ms < assigned_ms.saturating_add(ASSIGNMENT_SLACK_MS);
            let run = self.new_run(activation, Cause::Reminder { reminder, now_ms });
            self.execute(activation, &run, Ok(persistence.remind), may_be_retry).await;
        }
        activation.record.lock().limit_reminders(self.node.now_ms());
        let is_dirty = activation.record.lock().purge(self.node.now_ms());
        if is_dirty {
            self.node.host.committer.commit(&self.ownership, &self.key, &activation.record, Waiter::Nobody).await;
        }
    }

    /// `None` if the shard has moved.
    pub(super) fn with_mailbox<T>(&self, function: impl FnOnce(&mut Mailbox) -> T) -> Option<T> {
        self.node.host.with_shard(&self.ownership, |shard| shard.running_mailbox(&self.key).map(function))?
    }

    /// `None` if the shard has moved.
    pub(super) async fn wait_for_commit(&self, activation: &mut Activation) -> Option<()> {
        self.node.host.committer.commit_and_wait(&self.ownership, &self.key, &activation.record).await.then_some(())
    }

    pub(super) fn new_run(&self, activation: &Activation, cause: Cause) -> Arc<Run> {
        Arc::new(Run {
            node: Arc::clone(&self.node),
            ownership: Arc::clone(&self.ownership),
            key: Arc::clone(&self.key),
            record: Arc::clone(&activation.record),
            cause,
            has_committed: AtomicBool::new(false),
            is_loading: AtomicBool::new(false),
            refusal: OnceLock::new(),
        })
    }

    /// Runs a handler and [finishes](Run::finish) its run, unless a host of another version must do that.
    pub(super) async fn execute(
        &self,
        activation: &mut Activation,
        run: &Arc<Run>,
        handler: Result<HandlerFn, EntityError>,
        may_be_retry: bool,
    ) -> Ending {
        if activation.record.lock().mail_bytes > MAIL_BYTES_MAX {
            Box::pin(run.wait_for_commit()).await;
        }
        if activation.instance.is_none() {
            let state_version = activation.record.lock().record.state.as_ref().map_or(0, |(version, _)| *version);
            if let Some(version) = handover::version_for_state(&self.node, &self.ownership, &self.key, state_version) {
                return Box::pin(self.hand_over(run, version)).await;
            }
        }
        let handled = match handler {
            Ok(handler) if may_be_retry => return Box::pin(self.execute_again(activation, run, handler)).await,
            Ok(handler) => self.node.host.runs.track(run, pin!(self.invoke(activation, run, handler))).await,
            Err(error) => Err(error),
        };
        self.conclude(run, handled, may_be_retry).await
    }

    /// Finishes a run, unless its message could not be read and a later version may know it.
    async fn conclude(&self, run: &Run, handled: Result<(Outcome, Change), EntityError>, must_store: bool) -> Ending {
        if run.is_durable() && matches!(handled, Err(EntityError::UnknownMessage { .. } | EntityError::Message(_))) {
            // The message of a new node may have overtaken the roster that names it.
            Box::pin(run.wait_for_commit()).await;
            let next_version = self.definition.version().saturating_add(1);
            if let Some(version) = self.node.session.roster().lowest_version_from(self.definition.name, next_version) {
                return Box::pin(self.hand_over(run, version)).await;
            }
        }
        run.finish(handled, must_store).await
    }

    /// Leaves a run to a [host of another version](handover), and with it all later messages of the entity.
    async fn hand_over(&self, run: &Run, version: u32) -> Ending {
        handover::request(&self.node, &self.ownership, &self.key, version);
        run.excuse_attempt(true).await;
        // The entities for which the shard has come here get their turn first, however slow the leader is.
        for _ in 0..ROUND_TRIPS_TO_START {
            run.wait_for_commit().await;
        }
        handover::start(&self.node, &self.ownership).await;
        Ending::HandedOver
    }

    /// Runs a handler whose earlier attempt may have [killed its process](crate::suspicions).
    async fn execute_again(&self, activation: &mut Activation, run: &Arc<Run>, handler: HandlerFn) -> Ending {
        let runs = &self.node.host.runs;
        run.review_attempts().await;
        let turn = if run.is_last_attempt() { runs.wait_for_turn().await } else { None };
        if self.node.host.with_shard(&self.ownership, |shard| shard.is_draining) != Some(false) {
            // The task is about to be cancelled, which would count as a lost attempt.
            return Ending::HandedOver;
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
        let finished = self.conclude(run, runs.track(run, handle).await, true).await;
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
            unknown_fields: activation.unknown_fields.clone(),
            reminders: run.reminders_in(&activation.record.lock()),
            posts: Vec::new(),
            post_bytes: 0,
            is_deleted: false,
            required_feature: None,
        };
        // The instance is dropped in here after a failure, since its destructor may panic too.
        let handle = async move {
            let running = handler(&mut instance, run.cause.payload(), invocation);
            let handled = match (self.limit(), self.definition.handler_timeout) {
                (Some(limit), _) => Box::pin(self.run_with_permits(limit, &run.record, running)).await?,
                (None, Some(limit)) => {
                    Box::pin(timeout(limit, running)).await.map_err(|_| EntityError::TimedOut { timeout: limit })?
                }
                (None, None) => running.await,
            };
            let (outcome, mut invocation) = match handled {
                Ok(handled) => handled,
                Err(error) => {
                    activation.instance = Some(instance);
                    return Err(error);
                }
            };
            if let Some((refusal, reason)) = run.refusal.get() {
                return Err(Box::pin(run.refusal_error(*refusal, reason)).await);
            }
            invocation.check_features().await?;
            let change = invocation.take_change(run.persistence(), |persistence, previous| {
                (persistence.encode_checked)(&mut instance, previous)
            })?;
            activation.unknown_fields = invocation.unknown_fields;
            (activation.encoded, activation.instance) =
                (invocation.encoded, (!invocation.is_deleted).then_some(instance));
            Ok((outcome, change))
        };
        let handled = AssertUnwindSafe(handle).catch_unwind().instrument(self.span_of(run)).await;
        handled.unwrap_or_else(|panic| Err(EntityError::Panicked(describe_panic(&*panic))))
    }

    /// The span of a handler. Posts and reminders are stored, and so belong to no caller's trace.
    fn span_of(&self, run: &Run) -> Span {
        let (name, key) = (self.definition.name, &*self.key);
        match &run.cause {
            Cause::Call(Call { trace: Some(trace), name: message, .. }) => trace.handler_span(Subject {
                entity: Some(name),
                key: Some(key),
                message_type: Some(message),
                ..Subject::default()
            }),
            _ => tracing::debug_span!("entity", name, key),
        }
    }

    /// Creates the instance from the record. A migrated state is committed with the next answer.
    fn restore(&self, activation: &mut Activation) -> Result<Instance, String> {
        let Some(persistence) = &self.definition.persistence else { return Ok((self.definition.create)()) };
        let now_ms = self.node.now_ms();
        if activation.record.lock().record.suspicions.is_loading_paused(persistence.version, now_ms) {
            return Err(format!(
                "loading it has crashed a process, and is tried again within {LOAD_PAUSE_MINUTES} minutes"
            ));
        }
        activation.unknown_fields = UnknownFields::default();
        let Some((version, stored)) = activation.record.lock().record.state.clone() else {
            let mut instance = (self.definition.create)();
            activation.encoded = (persistence.encode)(&mut instance)?;
            return Ok(instance);
        };
        let kept_fields = activation.record.lock().record.unknown_fields.clone();
        let (mut instance, loaded) = self.decode(persistence, version, &stored, &kept_fields)?;
        if version != persistence.version {
            let encoded = (persistence.encode_checked)(&mut instance, &[]);
            let checked = persistence.check_change(encoded, &[]).map_err(|error| error.to_string())?;
            activation.encoded = checked.unwrap_or_default();
            let mut pending = activation.record.lock();
            pending.record.state = Some((persistence.version, activation.encoded.clone()));
            pending.record.unknown_fields = UnknownFields::default();
            pending.is_dirty = true;
            return Ok(instance);
        }
        let encoded = (persistence.encode)(&mut instance)?;
        activation.unknown_fields =
            UnknownFields::find(&loaded, &encoded, |bytes| decodes(persistence, version, bytes));
        if activation.unknown_fields.bytes() > UNKNOWN_BYTES_MAX {
            return Err(format!("its unknown fields exceed {UNKNOWN_BYTES_MAX} bytes: raise VERSION to drop them"));
        }
        // One copy suffices.
        activation.encoded = if encoded == stored { stored } else { encoded };
        Ok(instance)
    }

    /// Decodes a state with the fields that its last writer has kept, and also returns the bytes of both together.
    fn decode(
        &self,
        persistence: &Persistence,
        version: u32,
        stored: &Bytes,
        kept_fields: &UnknownFields,
    ) -> Result<(Instance, Bytes), String> {
        let decode = |bytes: &[u8]| (persistence.decode)(StoredState { version, bytes });
        let merged = kept_fields.merge_into(stored);
        let error = match decode(&merged) {
            Ok(instance) => return Ok((instance, merged)),
            Err(error) if kept_fields.is_empty() => return Err(error),
            Err(error) => error,
        };
        let merged = kept_fields.loadable(stored, |bytes| decodes(persistence, version, bytes)).merge_into(stored);
        let instance = decode(&merged)?;
        let entity = self.node.entity_id(self.ownership.type_index(), Arc::clone(&self.key));
        tracing::warn!(
            %entity,
            ?error,
            "a field that another build has stored does not fit this build, and is left out"
        );
        Ok((instance, merged))
    }
}

/// Tries bytes that no program has written, so even a panic only means that they do not fit.
fn decodes(persistence: &Persistence, version: u32, bytes: &[u8]) -> bool {
    catch_unwind(|| (persistence.decode)(StoredState { version, bytes }).is_ok()).unwrap_or(false)
}

fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    shorten(text.unwrap_or("without a message"))
}
