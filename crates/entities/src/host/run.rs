//! One run of a handler, and what its end changes in the entity's record.
//!
//! A run is shared, since others than its own task act on it: the handler's context commits in the middle, and the node
//! ends it when its process is about to die.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use starling_codec::UnknownFields;
use starling_context::Trace;
use tokio::time::{Instant, sleep};

use super::committer::{Answer, PendingRecord, Waiter};
use super::{Ownership, ReplyTo};
use crate::clock::millis;
use crate::codec;
use crate::error::EntityError;
use crate::ids::{EntityId, Epoch, MessageId};
use crate::mail::{Content, MailChange, POST_BYTES_MAX, StoredDeadLetter};
use crate::node::EntityNode;
use crate::receipts::Outcome;
use crate::record::Reminder;
use crate::registry::Persistence;
use crate::retries::Retry;
use crate::suspicions::{LOAD_PAUSE_MINUTES, Suspect};

/// The time until a failed reminder is repeated, unless its period is shorter.
const REMINDER_RETRY_MS: u64 = 10_000;
/// The longest wait for the network to find out whether the process of an earlier attempt has ended.
const FATE_TIMEOUT: Duration = Duration::from_secs(10);
const FATE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest text of the program that is logged, stored or sent with an error, in characters.
const REASON_CHARS_MAX: usize = 1_000;

/// A message or reminder that an entity is handling.
pub(crate) struct Run {
    pub(crate) node: Arc<EntityNode>,
    pub(super) ownership: Arc<Ownership>,
    pub(crate) key: Arc<str>,
    pub(super) record: Arc<Mutex<PendingRecord>>,
    pub(super) cause: Cause,
    /// True once the handler has committed a change of its own. It then never runs again.
    pub(super) has_committed: AtomicBool,
    /// True while the state is being decoded, migrated or created.
    pub(super) is_loading: AtomicBool,
    /// Set once the handler of a post has asked for a retry.
    pub(super) retry_reason: OnceLock<String>,
}

/// What a run handles.
pub(super) enum Cause {
    Call(Call),
    Post {
        id: MessageId,
        name: String,
        payload: Bytes,
        /// The start of the time for its retries, if that is before this attempt.
        failing_since_ms: Option<u64>,
    },
    Reminder {
        reminder: Reminder,
        now_ms: u64,
    },
}

/// What has become of the cause of a run.
pub(super) enum Ending {
    Handled,
    Failed,
    /// The post stays in the inbox until its next attempt.
    Retried(Retry),
    /// The post stays in the inbox, since another program may load its entity.
    Blocked(EntityError),
    /// The shard's next owner gets it.
    HandedOver,
}

/// A message whose sender waits for the outcome.
pub(super) struct Call {
    pub(super) id: MessageId,
    pub(super) first_unanswered: u64,
    pub(super) deadline: Instant,
    pub(super) name: &'static str,
    pub(super) payload: Bytes,
    pub(super) trace: Option<Trace>,
    pub(super) reply_to: ReplyTo,
}

/// A handler's changes to the record.
pub(crate) struct Change {
    /// The new value of [`Record::state`](crate::record::Record::state), if it has changed.
    pub(crate) state: Option<Option<(u32, Bytes)>>,
    /// Those of the new state.
    pub(crate) unknown_fields: UnknownFields,
    pub(crate) reminders: Vec<Reminder>,
    pub(crate) posts: Vec<MailChange>,
}

impl Cause {
    /// The name of the message or of the reminder.
    pub(super) fn name(&self) -> &str {
        match self {
            Cause::Call(call) => call.name,
            Cause::Post { name, .. } => name,
            Cause::Reminder { reminder, .. } => &reminder.name,
        }
    }

    /// The argument of the handler.
    pub(super) fn payload(&self) -> &[u8] {
        match self {
            Cause::Call(Call { payload, .. }) | Cause::Post { payload, .. } => payload,
            Cause::Reminder { reminder, .. } => reminder.name.as_bytes(),
        }
    }

    fn suspect(&self) -> Suspect {
        match self {
            Cause::Call(Call { id, .. }) | Cause::Post { id, .. } => Suspect::Message(*id),
            Cause::Reminder { reminder, .. } => Suspect::Reminder(reminder.name.clone()),
        }
    }
}

impl Run {
    pub(crate) fn epoch(&self) -> Epoch {
        self.ownership.fence.epoch
    }

    pub(crate) fn message_id(&self) -> Option<MessageId> {
        match &self.cause {
            Cause::Call(Call { id, .. }) | Cause::Post { id, .. } => Some(*id),
            Cause::Reminder { .. } => None,
        }
    }

    pub(super) fn entity(&self) -> EntityId {
        self.node.entity_id(self.ownership.type_index(), Arc::clone(&self.key))
    }

    /// `None` for a volatile type.
    pub(crate) fn persistence(&self) -> Option<&'static Persistence> {
        self.node.types[self.ownership.type_index()].persistence.as_ref()
    }

    pub(super) fn is_durable(&self) -> bool {
        self.persistence().is_some()
    }

    /// Returns false unless the run handles a post.
    pub(crate) fn request_retry(&self, reason: &str) -> bool {
        let is_post = matches!(self.cause, Cause::Post { .. });
        if is_post {
            self.retry_reason.get_or_init(|| shorten(reason));
        }
        is_post
    }

    /// Finds out which earlier attempts have ended their processes.
    pub(super) async fn review_attempts(&self) {
        let suspect = self.cause.suspect();
        let review = || self.record.lock().record.suspicions.review(&suspect, |process| self.node.fate_of(process));
        let deadline = Instant::now() + FATE_TIMEOUT;
        while !review() && Instant::now() < deadline {
            sleep(FATE_POLL_INTERVAL).await;
        }
    }

    /// Returns whether the message is set aside if this attempt is lost too.
    pub(super) fn is_last_attempt(&self) -> bool {
        self.record.lock().record.suspicions.is_last_attempt(&self.cause.suspect())
    }

    /// The error of a run whose thread has crashed. A crash while loading is not the fault of the message.
    pub(super) fn crash_error(&self, reason: &str) -> EntityError {
        let Some(persistence) = self.persistence().filter(|_| self.is_loading.load(Ordering::Relaxed)) else {
            return EntityError::Crashed(reason.to_owned());
        };
        self.record.lock().record.suspicions.pause_loading(persistence.version, self.node.now_ms());
        let error = EntityError::Load(format!("{}: loading it has crashed a process: {reason}", self.entity()));
        tracing::error!(%error, "an entity is not loaded for {LOAD_PAUSE_MINUTES} minutes");
        error
    }

    /// Commits a mark before an attempt that may not be the first. Fails if there have been too many.
    pub(super) async fn mark_attempt(&self) -> Result<(), EntityError> {
        if !self.is_durable() {
            return Ok(());
        }
        {
            let (mut pending, now_ms) = (self.record.lock(), self.node.now_ms());
            if !pending.record.suspicions.mark(self.cause.suspect(), self.node.process(), now_ms) {
                return Err(EntityError::Crashed("its process was lost in each attempt".to_owned()));
            }
            pending.is_dirty = true;
        }
        self.wait_for_commit().await;
        Ok(())
    }

    /// Commits an [excuse](crate::suspicions::Suspicions::excuse) of this attempt, if it is marked.
    pub(super) async fn excuse_attempt(&self, is_cancelled: bool) {
        if self.record.lock().record.suspicions.excuse(&self.cause.suspect(), self.node.router.sender, is_cancelled) {
            self.record.lock().is_dirty = true;
            self.wait_for_commit().await;
        }
    }

    /// Commits the handler's changes so far, and waits for all earlier ones. If there are any of its own, the message
    /// counts as handled from then on, since another attempt would apply them twice.
    pub(crate) async fn commit(&self, change: Change) {
        {
            let mut pending = self.record.lock();
            let reminders_before = self.reminders_in(&pending);
            if change.state.is_some() || !change.posts.is_empty() || change.reminders != reminders_before {
                self.apply(change, &mut pending);
                let unfinished = EntityError::Interrupted("it was cancelled, or its node was lost".to_owned());
                self.note_handled(&mut pending, &Err(Box::new(unfinished)));
                self.has_committed.store(true, Ordering::Relaxed);
            }
        }
        self.wait_for_commit().await;
    }

    /// Never returns if the shard is lost first, which cancels the entity's task.
    pub(super) async fn wait_for_commit(&self) {
        if !self.node.host.committer.commit_and_wait(&self.ownership, &self.key, &self.record).await {
            std::future::pending().await
        }
    }

    /// The reminders as the handler sees them: the one that it handles is removed, or moved to its next period.
    pub(super) fn reminders_in(&self, pending: &PendingRecord) -> Vec<Reminder> {
        let mut reminders = pending.record.reminders.clone();
        if let Cause::Reminder { reminder, now_ms } = &self.cause
            && let Some(index) = reminders.iter().position(|other| other == reminder)
            && !self.has_committed.load(Ordering::Relaxed)
        {
            match reminder.period_ms {
                Some(period) => {
                    reminders[index].due_ms = now_ms.saturating_add(period.get() - (now_ms - reminder.due_ms) % period);
                }
                None => drop(reminders.remove(index)),
            }
        }
        reminders
    }

    /// Records the end of the handler, and queues the commit and the answer.
    pub(super) async fn finish(&self, handled: Result<(Outcome, Change), EntityError>, must_store: bool) -> Ending {
        let has_failed = match &handled {
            Ok((outcome, _)) => self.log_refusal(outcome),
            Err(_) => true,
        };
        self.node.host.runs.count(self.ownership.type_index(), has_failed);
        // The change and its receipt must be committed together.
        let (ending, outcome) = {
            let mut pending = self.record.lock();
            let was_marked =
                !pending.record.suspicions.is_empty() && pending.record.suspicions.remove(&self.cause.suspect());
            pending.is_dirty |= must_store || was_marked || self.has_committed.load(Ordering::Relaxed);
            let (ending, outcome) = match handled {
                Ok((outcome, change)) => {
                    self.apply(change, &mut pending);
                    (Ending::Handled, outcome)
                }
                Err(error) => match self.keep_post(&error, &mut pending) {
                    Some(ending) => (ending, Err(Box::new(error))),
                    None => (Ending::Failed, Err(Box::new(self.fail(error, &mut pending)))),
                },
            };
            if matches!(ending, Ending::Handled | Ending::Failed) {
                self.note_handled(&mut pending, &outcome);
            }
            if !pending.record.reminders.is_empty() {
                pending.limit_reminders(self.node.now_ms());
            }
            (ending, outcome)
        };
        self.answer(outcome).await;
        ending
    }

    /// Logs the answer to a post if it is an `Err`, which nobody else sees. Returns whether it is.
    fn log_refusal(&self, outcome: &Outcome) -> bool {
        let (Cause::Post { id, name, .. }, Ok(answer)) = (&self.cause, outcome) else { return false };
        let Some(error) = codec::describe_err(answer) else { return false };
        tracing::warn!(
            entity = %self.entity(),
            message_type = ?name,
            %id,
            error = ?shorten(&error),
            "the handler of a post has returned an error, which is final; `Context::retry_post` asks for a retry"
        );
        true
    }

    /// Keeps a failed post in the inbox, if it gets another attempt.
    fn keep_post(&self, error: &EntityError, pending: &mut PendingRecord) -> Option<Ending> {
        let Cause::Post { id, name, failing_since_ms, .. } = &self.cause else { return None };
        let may_pass = match error {
            EntityError::Load(_) => return Some(Ending::Blocked(error.clone())),
            EntityError::Crashed(_) => false,
            EntityError::Panicked(_) | EntityError::TimedOut { .. } => true,
            // The host of a later version may be restarting.
            EntityError::UnknownMessage { .. } | EntityError::Message(_) => {
                self.node.session.roster().rollouts.contains_key(self.ownership.type_name)
            }
            _ => self.retry_reason.get().is_some(),
        };
        if !may_pass || self.has_committed.load(Ordering::Relaxed) {
            return None;
        }
        let now_ms = self.node.now_ms();
        let timeout_ms = millis(self.persistence()?.post_retry_timeout);
        let is_first_failure = pending.record.retries.find(*id).is_none();
        if !pending.record.retries.schedule(*id, failing_since_ms.unwrap_or(now_ms), timeout_ms, now_ms) {
            return None;
        }
        if is_first_failure {
            let error = error.to_string();
            tracing::warn!(entity = %self.entity(), message_type = ?name, ?error, "a post has failed, and is retried");
        }
        pending.is_dirty = true;
        pending.record.retries.find(*id).map(Ending::Retried)
    }

    /// Queues the commit of the record, and behind it the answer of a call.
    pub(super) async fn answer(&self, outcome: Outcome) {
        let Run { node, ownership, key, record, .. } = self;
        let call = if let Cause::Call(call) = &self.cause { Some(call) } else { None };
        if self.is_durable() {
            let answer = |call: &Call| Answer { reply_to: call.reply_to.clone(), sequence: call.id.sequence, outcome };
            let waiter = call.map(answer).map_or(Waiter::Nobody, Waiter::Caller);
            return node.host.committer.commit(ownership, key, record, waiter).await;
        }
        if !node.session.has_lease() {
            Box::pin(node.session.wait_for_lease()).await;
        }
        if let Some(call) = call.filter(|_| !ownership.is_over()) {
            call.reply_to.answer(node, ownership.request_id(key, call.id.sequence), outcome);
        }
    }

    fn apply(&self, change: Change, pending: &mut PendingRecord) {
        pending.is_dirty |= change.state.is_some() || change.reminders != pending.record.reminders;
        pending.record.reminders = change.reminders;
        if let Some(state) = change.state {
            pending.record.state = state;
            pending.record.unknown_fields = change.unknown_fields;
        }
        change.posts.into_iter().for_each(|post| pending.add_mail(post, self.ownership.type_name, &self.key));
    }

    /// Keeps the message from being handled again.
    fn note_handled(&self, pending: &mut PendingRecord, outcome: &Outcome) {
        match &self.cause {
            Cause::Call(call) => {
                let now_ms = self.node.now_ms();
                let deadline_ms = now_ms + call.deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
                pending.record.receipts.expire(now_ms);
                pending.record.receipts.insert(call.id, call.first_unanswered, deadline_ms, outcome.clone());
            }
            Cause::Post { id, .. } if !self.has_committed.load(Ordering::Relaxed) => {
                pending.record.retries.remove(*id);
                pending.add_mail(MailChange::Consume(*id), self.ownership.type_name, &self.key);
            }
            Cause::Post { .. } | Cause::Reminder { .. } => {}
        }
    }

    /// Records a failure, and returns the error for the caller.
    fn fail(&self, error: EntityError, pending: &mut PendingRecord) -> EntityError {
        let (has_committed, has_crashed) =
            (self.has_committed.load(Ordering::Relaxed), matches!(error, EntityError::Crashed(_)));
        let error = if has_committed { EntityError::Interrupted(error.to_string()) } else { error };
        let (entity, name) = (self.entity(), self.cause.name());
        match &self.cause {
            Cause::Reminder { .. } if has_crashed => pending.record.reminders.retain(|other| other.name != name),
            Cause::Reminder { reminder, now_ms } => {
                tracing::warn!(%entity, reminder = ?name, %error, "a reminder has failed");
                let failed = pending.record.reminders.iter_mut().find(|other| *other == reminder && !has_committed);
                let delay_ms = reminder.period_ms.map_or(u64::MAX, u64::from).min(REMINDER_RETRY_MS);
                failed.into_iter().for_each(|failed| failed.due_ms = now_ms.saturating_add(delay_ms));
                pending.is_dirty = true;
                return error;
            }
            Cause::Call(_) if !has_crashed => return error,
            Cause::Call(_) | Cause::Post { .. } => {}
        }
        tracing::error!(%entity, message_type = ?name, %error, "a message is set aside as a dead letter");
        pending.is_dirty = true;
        if self.is_durable() {
            let (content, at_ms) = (self.dead_content(has_committed), self.node.now_ms());
            let letter = StoredDeadLetter { entity, content, reason: error.to_string(), at_ms };
            pending.add_mail(MailChange::SetAside(letter), self.ownership.type_name, &self.key);
        }
        error
    }

    fn dead_content(&self, has_committed: bool) -> Content {
        let name = self.cause.name().to_owned();
        match &self.cause {
            Cause::Reminder { reminder, .. } if !has_committed || reminder.period_ms.is_some() => {
                Content::Reminder { name, period_ms: reminder.period_ms }
            }
            Cause::Call(Call { payload, .. }) | Cause::Post { payload, .. }
                if !has_committed && payload.len() <= POST_BYTES_MAX =>
            {
                Content::Message { name, payload: payload.clone() }
            }
            _ => Content::Discarded { name },
        }
    }
}

pub(super) fn shorten(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).collect()
}
