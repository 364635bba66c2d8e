//! What the end of a [run](super::run) changes in its entity's record: the state, receipts and idempotency keys, and the
//! retries, outcomes and dead letters of posts.

use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::committer::PendingRecord;
use super::run::{Call, Cause, Change, Refusal, Run};
use crate::clock::millis;
use crate::envelope::Envelope;
use crate::error::EntityError;
use crate::mail::{Content, MailChange, POST_BYTES_MAX, StoredDeadLetter};
use crate::post;
use crate::receipts::Outcome;
use crate::retries::Retry;

/// The time until a failed reminder is repeated, unless its period is shorter.
const REMINDER_RETRY_MS: u64 = 10_000;
/// Why a handler that has committed a change has no outcome of its own.
pub(super) const LOST_HANDLER: &str = "it was cancelled, or its node was lost";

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

impl Run {
    /// Commits the handler's changes so far, and waits for all earlier ones. If there are any of its own, the message
    /// counts as handled from then on, since another attempt would apply them twice.
    pub(crate) async fn commit(&self, change: Change) {
        {
            let mut pending = self.record.lock();
            let reminders_before = self.reminders_in(&pending);
            if change.state.is_some() || !change.posts.is_empty() || change.reminders != reminders_before {
                self.apply(change, &mut pending);
                if !self.has_committed.load(Ordering::Relaxed) {
                    self.note_first_commit(&mut pending);
                    self.has_committed.store(true, Ordering::Relaxed);
                }
            }
        }
        self.wait_for_commit().await;
    }

    fn note_first_commit(&self, pending: &mut PendingRecord) {
        let unfinished = Err(Box::new(EntityError::Interrupted(LOST_HANDLER.to_owned())));
        match &self.cause {
            // The post stays in the inbox, so that the next owner reports its failure if this one is lost.
            Cause::Post { id, envelope, .. } if envelope.return_address().is_some() => {
                pending.record.committed_posts.push(*id);
            }
            _ => self.note_handled(pending, &unfinished),
        }
        self.store_key(pending, &unfinished);
    }

    /// Records the end of the handler at once. The returned future queues the commit and the answer.
    pub(super) fn finish(
        &self,
        handled: Result<(Outcome, Change), EntityError>,
        must_store: bool,
    ) -> impl Future<Output = Ending> {
        self.node.host.runs.count(self.ownership.type_index(), handled.is_err());
        let has_committed = self.has_committed.load(Ordering::Relaxed);
        // The change and its receipt must be committed together.
        let (ending, outcome) = {
            let mut pending = self.record.lock();
            let was_marked =
                !pending.record.suspicions.is_empty() && pending.record.suspicions.remove(&self.cause.suspect());
            pending.is_dirty |= must_store || was_marked || has_committed;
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
            if matches!(ending, Ending::Handled) || has_committed {
                self.store_key(&mut pending, &outcome);
            }
            if !pending.record.reminders.is_empty() {
                pending.limit_reminders(self.node.now_ms());
            }
            (ending, outcome)
        };
        async move {
            self.answer(outcome).await;
            ending
        }
    }

    /// Ends the run with this outcome, without calling its handler.
    pub(super) async fn skip(&self, outcome: Outcome, must_store: bool) {
        {
            let mut pending = self.record.lock();
            pending.is_dirty |= must_store;
            self.note_handled(&mut pending, &outcome);
        }
        self.answer(outcome).await;
    }

    /// Keeps a failed post in the inbox, if it gets another attempt.
    fn keep_post(&self, error: &EntityError, pending: &mut PendingRecord) -> Option<Ending> {
        let Cause::Post { id, name, envelope, stored_ms, failing_since_ms, .. } = &self.cause else { return None };
        let own_limit_ms = envelope.post_options().and_then(|options| options.retry_ms);
        let is_requested = matches!(self.refusal.get(), Some((Refusal::Retry, _)));
        let may_pass = match error {
            EntityError::Load(_) if own_limit_ms.is_none() => return Some(Ending::Blocked(error.clone())),
            EntityError::Crashed(_) => false,
            EntityError::Panicked(_)
            | EntityError::TimedOut { .. }
            | EntityError::StateTooLarge { .. }
            | EntityError::Load(_)
            | EntityError::Unsupported(_)
            | EntityError::IdempotencyKeysFull { .. } => true,
            // The host of a later version may be restarting.
            EntityError::UnknownMessage { .. } | EntityError::Message(_) => {
                is_requested || self.node.session.roster().rollouts.contains_key(self.ownership.type_name)
            }
            _ => is_requested,
        };
        if !may_pass || self.has_committed.load(Ordering::Relaxed) {
            return None;
        }
        let now_ms = self.node.now_ms();
        let (since_ms, timeout_ms) = match own_limit_ms {
            Some(limit_ms) => (stored_ms.or(*failing_since_ms), limit_ms),
            None => (*failing_since_ms, millis(self.persistence()?.post_retry_timeout)),
        };
        let is_first_failure = pending.record.retries.find(*id).is_none();
        if !pending.record.retries.schedule(*id, since_ms.unwrap_or(now_ms), timeout_ms, now_ms) {
            return None;
        }
        if is_first_failure {
            let error = error.to_string();
            tracing::warn!(entity = %self.entity(), message_type = ?name, ?error, "a post has failed, and is retried");
        }
        pending.is_dirty = true;
        pending.record.retries.find(*id).map(Ending::Retried)
    }

    fn apply(&self, change: Change, pending: &mut PendingRecord) {
        pending.is_dirty |= change.state.is_some() || change.reminders != pending.record.reminders;
        pending.record.reminders = change.reminders;
        if let Some(state) = change.state {
            pending.record.state = state;
            pending.record.unknown_fields = change.unknown_fields;
        }
        change.posts.into_iter().for_each(|post| self.add_mail(pending, post));
    }

    pub(super) fn add_mail(&self, pending: &mut PendingRecord, change: MailChange) {
        pending.add_mail(change, self.ownership.type_name, &self.key);
    }

    /// Keeps the message from being handled again, and reports the outcome of a post if its sender has asked for that.
    fn note_handled(&self, pending: &mut PendingRecord, outcome: &Outcome) {
        match &self.cause {
            Cause::Call(call) => {
                let now_ms = self.node.now_ms();
                let deadline_ms = now_ms + millis(call.deadline.saturating_duration_since(Instant::now()));
                pending.record.receipts.expire(now_ms);
                pending.record.receipts.insert(call.id, call.first_unanswered, deadline_ms, outcome.clone());
            }
            Cause::Post { id, payload, envelope, .. } => {
                if let Some(address) = envelope.return_address() {
                    pending.record.committed_posts.retain(|committed| committed != id);
                    self.add_mail(pending, post::report(address, &self.key, payload, outcome));
                } else if self.has_committed.load(Ordering::Relaxed) {
                    // Its first commit has removed it from the inbox.
                    return;
                }
                pending.record.retries.remove(*id);
                self.add_mail(pending, MailChange::Consume(*id));
            }
            Cause::Reminder { .. } => {}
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
                failed.into_iter().for_each(|failed| failed.retry_at(now_ms.saturating_add(delay_ms)));
                pending.is_dirty = true;
                return error;
            }
            Cause::Call(_) if !has_crashed => return error,
            Cause::Call(_) | Cause::Post { .. } => {}
        }
        if self.cause.envelope().and_then(Envelope::return_address).is_some() {
            // The handler has decided that, and the sender learns of it, so an operator has nothing to do.
            if matches!(error, EntityError::Failed(_)) {
                return error;
            }
            tracing::warn!(
                %entity,
                message_type = ?name,
                %error,
                "a post has failed permanently, and its sender is notified"
            );
        } else {
            tracing::error!(%entity, message_type = ?name, %error, "a message is moved to the dead letters");
        }
        pending.is_dirty = true;
        if self.is_durable() {
            let (content, at_ms) = (self.dead_content(has_committed), self.node.now_ms());
            let letter = StoredDeadLetter { entity, content, reason: error.to_string(), at_ms };
            self.add_mail(pending, MailChange::SetAside(letter));
        }
        error
    }

    fn dead_content(&self, has_committed: bool) -> Content {
        let name = self.cause.name().to_owned();
        let is_large_call = matches!(&self.cause, Cause::Call(call) if call.payload.len() > POST_BYTES_MAX);
        match &self.cause {
            Cause::Reminder { reminder, .. } if !has_committed || reminder.period_ms.is_some() => {
                Content::Reminder { name, period_ms: reminder.period_ms }
            }
            Cause::Call(Call { payload, envelope, .. }) | Cause::Post { payload, envelope, .. }
                if !has_committed && !is_large_call && envelope.return_address().is_none() =>
            {
                // A retry is a new post, whose handler must see the same id.
                let envelope = Envelope { id: self.message_id(), ..envelope.clone() };
                Content::Message { name, payload: envelope.seal(payload) }
            }
            _ => Content::Discarded { name },
        }
    }
}
