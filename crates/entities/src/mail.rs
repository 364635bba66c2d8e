//! Posts and dead letters, as they are sent to the coordinator and stored in the table.
//!
//! The entry that commits a sender's state also adds its posts to their receivers' inboxes. The entry that commits a
//! receiver's state also removes the posts that it has handled. So a post is applied exactly once, without receipts.
//!
//! | key | value, in postcard's encoding |
//! |---|---|
//! | `m`, the lengths and texts of a type's name and of a key, the post's id | [`Post`], and then its [`Origin`] |
//! | `d`, an id | [`StoredDeadLetter`] |
//! | [`COUNTS_KEY`] | [`MailCounts`] |

use std::num::NonZeroU64;

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::idempotency::StoredKey;
use crate::ids::{EntityId, Epoch, MessageId};

/// The largest size of a post's message, of a reported answer, and of a call that a dead letter keeps.
pub(crate) const POST_BYTES_MAX: usize = 256 * 1024;
/// The size of an entity's uncommitted mail at which it waits, and the most that one handler may add.
pub(crate) const MAIL_BYTES_MAX: usize = 512 * 1024;
/// The number of posts and dead letters of a cluster at which further posts are refused.
pub(crate) const LETTERS_MAX: u64 = 1_000_000;
/// An upper bound of the size of a row, without its names and its message.
const ROW_OVERHEAD_BYTES: usize = 128;

/// The keys of all inboxes are between these two, and so are those of all dead letters.
pub(crate) const INBOXES: (&[u8], &[u8]) = (b"m", b"n");
pub(crate) const DEAD_LETTERS: (&[u8], &[u8]) = (b"d", b"e");
/// The key of the counts.
pub(crate) const COUNTS_KEY: &[u8] = b"\0mail";

/// Something that an entity can handle later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    Message {
        name: String,
        payload: Bytes,
    },
    Reminder {
        name: String,
        period_ms: Option<NonZeroU64>,
    },
    /// A message that cannot be retried: it is too large to keep, its handler has committed a change, or its sender was
    /// told that it has failed.
    Discarded {
        name: String,
    },
}

/// A row of an inbox.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Post {
    pub(crate) content: Content,
    /// The latest epoch when it was stored. An owner of a later one may not be the first to try it.
    pub(crate) stored_in: Epoch,
    /// `None` if a leader of protocol 12 has stored the post. It is encoded after the other fields.
    #[serde(skip)]
    pub(crate) origin: Option<Origin>,
}

/// Who has sent a post, and when.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// A hash of the sender's type and key. Two senders with the same hash only wait for each other's retries.
    pub(crate) sender: u64,
    pub(crate) stored_ms: u64,
}

/// A message or reminder that is set aside.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredDeadLetter {
    pub(crate) entity: EntityId,
    pub(crate) content: Content,
    pub(crate) reason: String,
    /// Unix time.
    pub(crate) at_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MailCounts {
    pub(crate) posts: u64,
    pub(crate) dead_letters: u64,
}

/// A change of inboxes, dead letters or idempotency keys, which is committed with an entity's record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MailChange {
    Post(EntityId, Content),
    /// The entity has handled this post of its inbox.
    Consume(MessageId),
    SetAside(StoredDeadLetter),
    /// The entity has applied the message of the idempotency key with this id. Needs protocol 16.
    StoreKey(MessageId, StoredKey),
}

impl Post {
    pub(crate) fn encode(&self) -> Option<Bytes> {
        encode_row(&(self, self.origin))
    }

    pub(crate) fn decode(row: &[u8]) -> Option<Post> {
        let (post, rest) = postcard::take_from_bytes(row).ok()?;
        Some(Post { origin: postcard::from_bytes(rest).unwrap_or(None), ..post })
    }
}

impl Content {
    /// The name of the message or of the reminder.
    pub(crate) fn name(&self) -> &str {
        let (Content::Message { name, .. } | Content::Reminder { name, .. } | Content::Discarded { name }) = self;
        name
    }

    pub(crate) fn bytes(&self) -> usize {
        self.name().len() + if let Content::Message { payload, .. } = self { payload.len() } else { 0 }
    }
}

impl MailChange {
    /// An upper bound of the size of its row. `own_bytes` is the length of the entity's type name and key.
    pub(crate) fn bytes(&self, own_bytes: usize) -> usize {
        let bytes_of = |entity: &EntityId| entity.type_name.len() + entity.key.len();
        ROW_OVERHEAD_BYTES
            + match self {
                MailChange::Post(entity, content) => bytes_of(entity) + content.bytes(),
                MailChange::Consume(_) => own_bytes,
                MailChange::SetAside(letter) => bytes_of(&letter.entity) + letter.content.bytes() + letter.reason.len(),
                MailChange::StoreKey(_, key) => key.bytes(),
            }
    }
}

pub(crate) fn encode_row<T: Serialize>(value: &T) -> Option<Bytes> {
    Some(postcard::to_stdvec(value).expect("a row has only known lengths").into())
}

/// The key of a post. Ids increase in the order of their commits.
pub(crate) fn inbox_key(type_name: &str, key: &str, id: MessageId) -> Bytes {
    let mut bytes = INBOXES.0.to_vec();
    bytes.put_u8(type_name.len() as u8);
    bytes.put_slice(type_name.as_bytes());
    bytes.put_u16(key.len() as u16);
    bytes.put_slice(key.as_bytes());
    with_id(bytes, id)
}

pub(crate) fn dead_letter_key(id: MessageId) -> Bytes {
    with_id(DEAD_LETTERS.0.to_vec(), id)
}

pub(crate) fn with_id(mut bytes: Vec<u8>, id: MessageId) -> Bytes {
    bytes.put_u64(id.sender);
    bytes.put_u64(id.sequence);
    bytes.into()
}

/// The id in the key of a post or a dead letter.
pub(crate) fn id_in(row_key: &[u8]) -> Option<MessageId> {
    let id = u128::from_be_bytes(*row_key.last_chunk()?);
    Some(MessageId { sender: (id >> 64) as u64, sequence: id as u64 })
}

/// The entity of an [`inbox_key`].
pub(crate) fn parse_inbox_key(row_key: &[u8]) -> Option<EntityId> {
    let (length, rest) = row_key.strip_prefix(INBOXES.0)?.split_first()?;
    let (type_name, rest) = rest.split_at_checked(usize::from(*length))?;
    let (length, rest) = rest.split_first_chunk()?;
    EntityId::from_utf8(type_name, rest.get(..usize::from(u16::from_be_bytes(*length)))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_of_mail_keep_their_bytes() {
        let id = MessageId { sender: 1, sequence: 2 };
        let key = inbox_key("cart", "ä", id);
        assert_eq!(key, b"m\x04cart\0\x02\xc3\xa4\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02"[..]);
        assert_eq!((parse_inbox_key(&key).unwrap().to_string(), id_in(&key)), ("cart \"ä\"".to_owned(), Some(id)));
        let content = Content::Message { name: "A".to_owned(), payload: Bytes::from_static(&[0xf6]) };
        let post =
            Post { content, stored_in: Epoch { term: 3, number: 4 }, origin: Some(Origin { sender: 5, stored_ms: 6 }) };
        let row = [0, 1, b'A', 1, 0xf6, 3, 4, 1, 5, 6];
        assert_eq!(post.encode().unwrap(), row[..]);
        assert!(Post::decode(&row).unwrap().origin.is_some() && Post::decode(&row[..7]).unwrap().origin.is_none());
        assert!(COUNTS_KEY.starts_with(starling_quorum::METADATA_PREFIX));
    }
}
