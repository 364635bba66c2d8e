//! Lists, retries and discards dead letters. These are jobs of the writer.

use bytes::Bytes;
use starling_quorum::{Row, TableWrite};

use super::State;
use super::admin::Answer;
use super::writer::Writer;
use crate::admin::wire::{AdminResponse, Refusal};
use crate::envelope::Envelope;
use crate::error::EntityError;
use crate::ids::MessageId;
use crate::mail::{Content, DEAD_LETTERS, MailChange, StoredDeadLetter, dead_letter_key, id_in};

/// The type and key that send retried dead letters, which thereby keep their order. No type has this name.
const OPERATOR: (&str, &str) = ("", "");

impl Writer<'_> {
    pub(super) async fn list_dead_letters(&self, after: MessageId) -> Answer {
        let (rows, limit) = self.scan(dead_letter_key(after), Bytes::from_static(DEAD_LETTERS.1)).await?;
        let letters = rows.iter().filter_map(decode_dead_letter).collect();
        Ok(AdminResponse::DeadLetters(letters, limit.and_then(|key| id_in(&key))))
    }

    pub(super) async fn remove_dead_letter(
        &self,
        id: MessageId,
        must_retry: bool,
        writes: &mut Vec<TableWrite>,
    ) -> Result<bool, Refusal> {
        let Some(row) = self.get(dead_letter_key(id)).await? else { return Ok(false) };
        let state = &mut *self.coordinator.state.lock();
        if must_retry {
            let letter: StoredDeadLetter = postcard::from_bytes(&row).map_err(|error| Refusal(error.to_string()))?;
            if let Content::Discarded { .. } = letter.content {
                return Err(Refusal(
                    "it cannot be retried: it was too large to keep, is applied in part, or was reported to its sender as \
                     failed".to_owned(),
                ));
            }
            state.check_retry(&letter)?;
            state.write_mail(OPERATOR, &MailChange::Post(letter.entity, letter.content), writes);
        }
        writes.push(state.mail.remove_dead_letter(id));
        Ok(true)
    }

    /// Retries the failed posts in a page of dead letters. Those that fail again get ids after `until`.
    pub(super) async fn retry_dead_letters(
        &self,
        type_name: Option<&str>,
        after: MessageId,
        until: MessageId,
        writes: &mut Vec<TableWrite>,
    ) -> Answer {
        let (rows, limit) = self.scan(dead_letter_key(after), Bytes::from_static(DEAD_LETTERS.1)).await?;
        let state = &mut *self.coordinator.state.lock();
        // A letter has only the text of its error.
        let crash_prefix = EntityError::Crashed(String::new()).to_string();
        let mut letters: Vec<_> = rows.iter().filter_map(decode_dead_letter).collect();
        letters.retain(|(id, letter)| *id <= until && type_name.is_none_or(|name| name == letter.entity.type_name));
        let selected = letters.len() as u64;
        letters.retain(|(_, letter)| {
            matches!(letter.content, Content::Message { .. }) && !letter.reason.starts_with(&crash_prefix)
        });
        letters.iter().try_for_each(|(_, letter)| state.check_retry(letter))?;
        let (retried, skipped) = (letters.len() as u64, selected - letters.len() as u64);
        for (id, letter) in letters {
            state.write_mail(OPERATOR, &MailChange::Post(letter.entity, letter.content), writes);
            writes.push(state.mail.remove_dead_letter(id));
        }
        let next = limit.and_then(|key| id_in(&key)).filter(|next| *next < until);
        Ok(AdminResponse::Retried { retried, skipped, next, until })
    }
}

impl State {
    /// Fails if a host of release 0.5.0 might handle the retry. It would give the message a new id.
    fn check_retry(&self, letter: &StoredDeadLetter) -> Result<(), Refusal> {
        let Content::Message { payload, .. } = &letter.content else { return Ok(()) };
        let mut old_hosts =
            self.outdated_peers().filter(|peer| peer.type_names.iter().any(|name| *name == letter.entity.type_name));
        match old_hosts.next().filter(|_| Envelope::open(payload).1.id.is_some()) {
            Some(peer) => Err(Refusal(format!(
                "node {} runs 0.5.0, and would give the message another id: upgrade that node, and then retry",
                peer.node
            ))),
            None => Ok(()),
        }
    }
}

fn decode_dead_letter((key, value): &Row) -> Option<(MessageId, StoredDeadLetter)> {
    Some((id_in(key)?, postcard::from_bytes(value).ok()?))
}
