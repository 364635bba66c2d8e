//! One run of a handler: its cause, its attempts, and what the handler says about it. [`ending`](super::ending) records
//! its result.
//!
//! A run is shared, since others than its own task act on it: the handler's context commits in the middle, and the node
//! ends it when its process is about to die.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_codec::UnknownFields;
use starling_codec::cbor::decode_refusing_unknown;
use starling_context::Trace;
use tokio::time::{Instant, sleep};

use super::committer::{Answer, PendingRecord, Waiter};
use super::{Ownership, ReplyTo};
use crate::codec;
use crate::envelope::Envelope;
use crate::error::EntityError;
use crate::gate::Feature;
use crate::ids::{EntityId, Epoch, MessageId};
use crate::mail::{MailChange, POST_BYTES_MAX};
use crate::node::EntityNode;
use crate::receipts::Outcome;
use crate::record::Reminder;
use crate::registry::Persistence;
use crate::suspicions::{LOAD_PAUSE_MINUTES, Suspect};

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
    /// Set, with the reason, once the handler has refused its message.
    pub(crate) refusal: OnceLock<(Refusal, String)>,
}

/// What follows when the changes of a handler are undone at its own request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The post gets another attempt.
    Retry,
    /// The failure is final.
    Fail,
}

/// What a run handles.
pub(super) enum Cause {
    Call(Call),
    Post {
        id: MessageId,
        name: String,
        payload: Bytes,
        envelope: Envelope,
        /// The time of its commit, if that is known.
        stored_ms: Option<u64>,
        /// The start of the time for its retries, if that is before this attempt.
        failing_since_ms: Option<u64>,
    },
    Reminder {
        reminder: Reminder,
        now_ms: u64,
    },
}

/// A message whose sender waits for the outcome.
pub(super) struct Call {
    pub(super) id: MessageId,
    pub(super) first_unanswered: u64,
    pub(super) deadline: Instant,
    pub(super) name: &'static str,
    /// The message, without its envelope.
    pub(super) payload: Bytes,
    pub(super) envelope: Envelope,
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

    pub(super) fn envelope(&self) -> Option<&Envelope> {
        match self {
            Cause::Call(Call { envelope, .. }) | Cause::Post { envelope, .. } => Some(envelope),
            Cause::Reminder { .. } => None,
        }
    }

    pub(super) fn suspect(&self) -> Suspect {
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
            Cause::Call(Call { id, envelope, .. }) | Cause::Post { id, envelope, .. } => envelope.id.or(Some(*id)),
            Cause::Reminder { .. } => None,
        }
    }

    pub(crate) fn entity(&self) -> EntityId {
        self.node.entity_id(self.ownership.type_index(), Arc::clone(&self.key))
    }

    /// `None` for a volatile type.
    pub(crate) fn persistence(&self) -> Option<&'static Persistence> {
        self.node.types[self.ownership.type_index()].persistence.as_ref()
    }

    pub(super) fn is_durable(&self) -> bool {
        self.persistence().is_some()
    }

    /// Decodes the message. A field that this program does not know is ignored only if it has its default, or if the
    /// sender has an earlier or unrecorded version.
    pub(crate) fn decode_message<M: DeserializeOwned>(&self, cbor: &[u8]) -> Result<M, EntityError> {
        let own_version = self.persistence().map_or(u32::MAX, |persistence| persistence.version);
        let Some(envelope) = self.cause.envelope().filter(|envelope| envelope.version >= own_version) else {
            return codec::decode(cbor).map_err(EntityError::Message);
        };
        decode_refusing_unknown(cbor, &envelope.defaults).map_err(|why| {
            if codec::decode::<M>(cbor).is_err() {
                return EntityError::Message(why);
            }
            // A program that knows the field may be on its way, even if its VERSION is the same.
            self.request_retry(&why);
            EntityError::Message(format!(
                "{why}: upgrade the node of {}, and raise VERSION when a message gains or loses a field",
                self.entity()
            ))
        })
    }

    /// Encodes the handler's answer. An `Err` fails a post, and so does an answer that cannot be reported as requested.
    pub(crate) fn encode_answer<R: Serialize + DeserializeOwned>(&self, answer: &R) -> Outcome {
        let encoded = codec::encode_bounded(answer);
        if let Cause::Post { envelope, .. } = &self.cause {
            let problem = match &encoded {
                Ok(bytes) if bytes.len() <= POST_BYTES_MAX => None,
                Ok(bytes) => Some(format!("it has {} bytes, and the limit is {POST_BYTES_MAX}", bytes.len())),
                Err(why) => Some(why.clone()),
            };
            if codec::is_err(answer) {
                let error = encoded.as_deref().ok().and_then(codec::describe_err).or(problem).unwrap_or_default();
                self.refuse(Refusal::Retry, &format!("the handler has returned an error: {error}"));
            } else if let Some(problem) = problem.filter(|_| envelope.return_address().is_some()) {
                self.refuse(Refusal::Fail, &format!("its answer cannot be reported: {problem}"));
            }
        }
        encoded.map_err(|why| Box::new(EntityError::Reply(why)))
    }

    /// Returns false unless the run handles a post.
    pub(crate) fn request_retry(&self, reason: &str) -> bool {
        let is_post = matches!(self.cause, Cause::Post { .. });
        if is_post {
            self.refuse(Refusal::Retry, &format!("the handler has asked for a retry: {reason}"));
        }
        is_post
    }

    /// Lets the run fail when its handler returns. The first refusal counts.
    pub(crate) fn refuse(&self, refusal: Refusal, reason: &str) {
        self.refusal.get_or_init(|| (refusal, shorten(reason)));
    }

    /// The error of a run whose handler has refused its message.
    pub(super) async fn refusal_error(&self, refusal: Refusal, reason: &str) -> EntityError {
        if refusal == Refusal::Retry {
            return EntityError::Invalid(reason.to_owned());
        }
        // Release 0.5.0 cannot read the error of a call, neither as an answer nor in a receipt.
        if matches!(self.cause, Cause::Call(_))
            && self.is_durable()
            && let Err(EntityError::Unsupported(why)) = self.node.session.require(Feature::FailedCalls).await
        {
            return EntityError::Unsupported(format!("{why}; the handler has failed: {reason}"));
        }
        if self.is_durable() { EntityError::Failed(reason.to_owned()) } else { EntityError::Invalid(reason.to_owned()) }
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
            match reminder.next_after(*now_ms) {
                Some(next) => reminders[index] = next,
                None => drop(reminders.remove(index)),
            }
        }
        reminders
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
}

pub(super) fn shorten(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).collect()
}
