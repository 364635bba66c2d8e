//! The rows that entities store in the quorum's table.
//!
//! | key | value |
//! |---|---|
//! | `e`, the length of the type's name, that name, the entity's key | [`FORMAT`] and a [`Record`], in postcard's encoding, and then its suspicions, [`Additions`] and [`Unfinished`] work, as far as it has any |
//! | `r`, a due time as 8 big-endian bytes, then as above | empty |
//!
//! [`mail`](crate::mail), [idempotency keys](crate::idempotency), feeds and the versions of types have further rows.

use std::num::NonZeroU64;

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};
use starling_codec::UnknownFields;

use crate::clock::TOLERANCE_MS;
use crate::ids::{EntityId, MessageId};
use crate::mail::encode_row;
use crate::receipts::Receipts;
use crate::retries::Retries;
use crate::roster::Process;
use crate::suspicions::Suspicions;

/// The version of the encoding of a record.
const FORMAT: u8 = 1;
/// Stands for a row that fails its checksum. No release decodes it.
pub(crate) const DAMAGED_RECORD: &[u8] = b"";
/// The first byte of all keys in the index of due times.
pub(crate) const DUE_PREFIX: &[u8] = b"r";

/// Everything that is stored about one entity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The version of the state, and its CBOR. `None` if it was never changed, or was deleted.
    pub(crate) state: Option<(u32, Bytes)>,
    pub(crate) reminders: Vec<Reminder>,
    pub(crate) receipts: Receipts,
    /// They follow the other fields. Records that were stored by protocol 11 lack them.
    #[serde(skip)]
    pub(crate) suspicions: Suspicions,
    #[serde(skip)]
    pub(crate) retries: Retries,
    /// The fields that the program which wrote the state did not know.
    #[serde(skip)]
    pub(crate) unknown_fields: UnknownFields,
    /// The posts whose handlers have committed a change, and whose senders still wait for their outcomes.
    #[serde(skip)]
    pub(crate) committed_posts: Vec<MessageId>,
}

/// The part of a record that follows its additions. Release 0.5.0 neither writes nor reads it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Unfinished {
    /// The index of each reminder that is being retried, and its [`Reminder::scheduled_ms`].
    schedules: Vec<(usize, u64)>,
    committed_posts: Vec<MessageId>,
}

/// The parts of a record that follow its suspicions. Records that were stored by protocol 12 lack them.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Additions {
    /// For each mark of the suspicions, the processes that are not known to have ended.
    unconfirmed: Vec<Vec<Process>>,
    retries: Retries,
    unknown_fields: UnknownFields,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reminder {
    pub(crate) name: String,
    /// Unix time.
    pub(crate) due_ms: u64,
    pub(crate) period_ms: Option<NonZeroU64>,
    /// The time at which a periodic reminder was due, while `due_ms` is the time of its retry.
    #[serde(skip)]
    pub(crate) scheduled_ms: Option<u64>,
}

impl Reminder {
    pub(crate) fn new(name: String, due_ms: u64, period_ms: Option<NonZeroU64>) -> Reminder {
        Reminder { name, due_ms, period_ms, scheduled_ms: None }
    }

    /// The reminder at the first time of its schedule after `now_ms`. `None` unless it is periodic.
    pub(crate) fn next_after(&self, now_ms: u64) -> Option<Reminder> {
        let period_ms = self.period_ms?;
        let late_ms = now_ms.saturating_sub(self.scheduled_ms.unwrap_or(self.due_ms)) % period_ms;
        Some(Reminder::new(self.name.clone(), now_ms.saturating_add(period_ms.get() - late_ms), self.period_ms))
    }

    /// Lets the reminder be tried again at this time, and keeps its schedule.
    pub(crate) fn retry_at(&mut self, due_ms: u64) {
        if self.period_ms.is_some() {
            self.scheduled_ms.get_or_insert(self.due_ms);
        }
        self.due_ms = due_ms;
    }

    /// Returns whether it is periodic and more than a period away, since a clock was ahead when it was set.
    pub(crate) fn is_too_distant(&self, now_ms: u64) -> bool {
        let remaining_ms = self.due_ms.saturating_sub(now_ms).saturating_sub(TOLERANCE_MS);
        self.period_ms.is_some_and(|period_ms| remaining_ms > period_ms.get())
    }
}

impl Record {
    /// The value of the row. `None` if there is nothing to store.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        let has_posts = !self.retries.is_empty() || !self.committed_posts.is_empty();
        if self.state.is_none() && self.due_ms().is_none() && !has_posts {
            return None;
        }
        let reminders = self.reminders.iter().enumerate();
        let schedules: Vec<_> =
            reminders.filter_map(|(index, reminder)| Some((index, reminder.scheduled_ms?))).collect();
        if self.suspicions.is_empty() && !has_posts && self.unknown_fields.is_empty() && schedules.is_empty() {
            return encode_row(&(FORMAT, self));
        }
        let additions = Additions {
            unconfirmed: self.suspicions.unconfirmed(),
            retries: self.retries.clone(),
            unknown_fields: self.unknown_fields.clone(),
        };
        if schedules.is_empty() && self.committed_posts.is_empty() {
            return encode_row(&(FORMAT, self, &self.suspicions, additions));
        }
        let unfinished = Unfinished { schedules, committed_posts: self.committed_posts.clone() };
        encode_row(&(FORMAT, self, &self.suspicions, additions, unfinished))
    }

    /// The version of the state in an encoded record.
    pub(crate) fn peek_version(bytes: &[u8]) -> Option<u32> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Record, String> {
        match bytes.split_first() {
            Some((&FORMAT, rest)) => {
                let (mut record, rest): (Record, _) =
                    postcard::take_from_bytes(rest).map_err(|error| format!("it is damaged: {error}"))?;
                let (mut suspicions, rest): (Suspicions, _) = postcard::take_from_bytes(rest).unwrap_or_default();
                let (Additions { unconfirmed, retries, unknown_fields }, rest) =
                    postcard::take_from_bytes(rest).unwrap_or_default();
                let Unfinished { schedules, committed_posts } = postcard::from_bytes(rest).unwrap_or_default();
                for (index, scheduled_ms) in schedules {
                    if let Some(reminder) = record.reminders.get_mut(index) {
                        reminder.scheduled_ms = Some(scheduled_ms);
                    }
                }
                suspicions.set_unconfirmed(unconfirmed);
                Ok(Record { suspicions, retries, unknown_fields, committed_posts, ..record })
            }
            None => Err("it is damaged on disk, and no other node has an intact copy".to_owned()),
            _ => Err("a later release of Starling wrote it".to_owned()),
        }
    }

    /// The time at which the entity must be woken: for a reminder, or to remove what a deleted state has left.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        let first_reminder = self.reminders.iter().map(|reminder| reminder.due_ms).min();
        first_reminder
            .or_else(|| self.receipts.expiry_ms().max(self.suspicions.expiry_ms()).filter(|_| self.state.is_none()))
    }
}

/// The key of an entity's record. The name has at most 255 bytes.
pub(crate) fn record_key(type_name: &str, key: &str) -> Bytes {
    with_entity(b"e", type_name, key)
}

/// The type's name and the entity's key in a [`record_key`]. `None` for the keys of other rows.
pub(crate) fn split_record_key(row_key: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = row_key.strip_prefix(b"e")?.split_first()?;
    rest.split_at_checked(usize::from(*length))
}

/// The key of an entity in the index of due times.
pub(crate) fn due_key(due_ms: u64, type_name: &str, key: &str) -> Bytes {
    with_entity(&due_bound(due_ms), type_name, key)
}

/// A key above those of all earlier due times, and below all others.
pub(crate) fn due_bound(due_ms: u64) -> Bytes {
    [DUE_PREFIX, &due_ms.to_be_bytes()].concat().into()
}

/// The entity of a [`due_key`].
pub(crate) fn parse_due_key(row_key: &[u8]) -> Option<EntityId> {
    let (length, rest) = row_key.strip_prefix(DUE_PREFIX)?.get(8..)?.split_first()?;
    let (type_name, key) = rest.split_at_checked(usize::from(*length))?;
    EntityId::from_utf8(type_name, key)
}

/// A key above those of all records of a type, and below later ones. UTF-8 never has this byte.
pub(crate) fn type_end(type_name: &str) -> Bytes {
    [&record_key(type_name, "")[..], &[u8::MAX]].concat().into()
}

fn with_entity(prefix: &[u8], type_name: &str, key: &str) -> Bytes {
    let mut bytes = Vec::with_capacity(prefix.len() + 1 + type_name.len() + key.len());
    bytes.put_slice(prefix);
    bytes.put_u8(type_name.len() as u8);
    bytes.put_slice(type_name.as_bytes());
    bytes.put_slice(key.as_bytes());
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_format_1_keep_their_bytes() {
        let reminders = vec![Reminder::new("r".to_owned(), 9, NonZeroU64::new(100))];
        let mut record = Record { state: Some((2, Bytes::from_static(&[0xf5]))), reminders, ..Record::default() };
        record.receipts.insert(MessageId { sender: 3, sequence: 4 }, 4, 5, Ok(Bytes::from_static(&[0xf6])));
        let bytes = [1, 1, 2, 1, 0xf5, 1, 1, b'r', 9, 1, 100, 1, 3, 4, 5, 1, 4, 0, 1, 0xf6, 17];
        assert_eq!(record.encode().unwrap(), bytes[..]);
        assert_eq!(Record::decode(&bytes), Ok(record));
        assert!((0..bytes.len()).all(|length| Record::decode(&bytes[..length]).is_err()));
        assert_eq!(record_key("cart", "a"), b"e\x04carta"[..]);
        assert_eq!(due_key(258, "cart", "a"), b"r\0\0\0\0\0\0\x01\x02\x04carta"[..]);
        assert_eq!(parse_due_key(&due_key(258, "cart", "ä")).unwrap().to_string(), "cart \"ä\"");
    }

    #[test]
    fn a_deleted_state_is_stored_until_its_receipts_expire() {
        let mut record = Record::default();
        record.receipts.insert(MessageId { sender: 3, sequence: 4 }, 4, 5, Ok(Bytes::new()));
        assert!(record.encode().is_some());
        record.receipts.expire(record.due_ms().unwrap());
        assert_eq!((record.encode(), record.due_ms()), (None, None));
    }
}
