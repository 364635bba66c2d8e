//! Looks up the [idempotency key](crate::idempotency) of a message before its handler runs, and stores it afterwards.
//!
//! An entity handles one message at a time, and its lookup is queued behind its earlier commits. So a repeat finds the
//! key even if it has arrived while the first call was still running.

use std::sync::atomic::Ordering;

use starling_codec::MessageDigest;

use super::committer::PendingRecord;
use super::ending::Ending;
use super::run::Run;
use crate::clock::millis;
use crate::envelope::Envelope;
use crate::error::EntityError;
use crate::gate::Feature;
use crate::idempotency::{ANSWER_BYTES_MAX, StoredKey};
use crate::ids::MessageId;
use crate::mail::MailChange;
use crate::receipts::Outcome;

impl Run {
    /// Ends the run if its message has an idempotency key and must not be handled. `None` if the handler must run.
    pub(super) async fn check_key(&self, must_store: bool) -> Option<Ending> {
        let (id, digest) = self.cause.envelope()?.idempotency_key().filter(|_| self.is_durable())?;
        let end = async {
            match self.find_key(id, digest).await.transpose()? {
                Ok(outcome) => {
                    self.skip(outcome, must_store).await;
                    Some(Ending::Handled)
                }
                Err(error) => Some(self.finish(Err(error), must_store).await),
            }
        };
        Box::pin(end).await
    }

    /// The stored outcome of a key. Never returns if the shard is lost first, which cancels the entity's task.
    async fn find_key(&self, id: MessageId, digest: MessageDigest) -> Result<Option<Outcome>, EntityError> {
        let host = &self.node.host;
        self.node.session.require(Feature::IdempotencyKeys).await?;
        let Some(found) = host.committer.find_key(&self.ownership, &self.key, id).await else {
            return std::future::pending().await;
        };
        let unreadable = |why: String| EntityError::Load(format!("an idempotency key of {}: {why}", self.entity()));
        let stored = found.row.map_err(unreadable)?.map(|row| postcard::from_bytes::<StoredKey>(&row));
        let stored = stored.transpose().map_err(|error| unreadable(error.to_string()))?;
        let max = host.key_bytes_max.load(Ordering::Relaxed);
        match stored.filter(|stored| stored.expires_ms > self.node.now_ms()) {
            Some(stored) if stored.digest.matches(&digest) => Ok(Some(stored.outcome)),
            Some(_) => Err(EntityError::IdempotencyKeyReused),
            None if found.total_bytes >= max => Err(EntityError::IdempotencyKeysFull { max }),
            None => Ok(None),
        }
    }

    /// Adds the key of an applied message, if it has one, to the entity's next commit.
    pub(super) fn store_key(&self, pending: &mut PendingRecord, outcome: &Outcome) {
        let Some((id, digest)) = self.cause.envelope().and_then(Envelope::idempotency_key) else { return };
        let Some(persistence) = self.persistence() else { return };
        let outcome = match outcome {
            Ok(answer) if answer.len() > ANSWER_BYTES_MAX => Err(Box::new(EntityError::Reply(format!(
                "it had {} bytes, and an idempotency key keeps at most {ANSWER_BYTES_MAX}",
                answer.len()
            )))),
            outcome => outcome.clone(),
        };
        let expires_ms = self.node.now_ms().saturating_add(millis(persistence.idempotency_key_ttl));
        self.add_mail(pending, MailChange::StoreKey(id, StoredKey { expires_ms, digest, outcome }));
    }
}
