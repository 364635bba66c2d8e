//! Identifiers of entities, messages and shard assignments.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::error::EntityError;

/// The number of shards of each entity type.
pub(crate) const SHARDS: usize = 256;
/// The largest length of the name of a type or of a reminder.
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// The largest length of a key or of the name of a topic.
pub(crate) const KEY_BYTES_MAX: usize = 1024;

/// The shard of a key. All nodes must agree on it, so the hash is fixed.
pub(crate) fn shard_of(key: &str) -> u8 {
    (hash(key) >> 24) as u8
}

/// A CRC is linear, so a multiplication spreads similar keys over the high bits.
pub(crate) fn hash(text: &str) -> u32 {
    crc32fast::hash(text.as_bytes()).wrapping_mul(0x9e37_79b1)
}

pub(crate) fn check_length(what: &str, text: &str, bytes_max: usize) -> Result<(), EntityError> {
    if text.len() > bytes_max {
        return Err(EntityError::Invalid(format!("{what} has {} bytes, and the limit is {bytes_max}", text.len())));
    }
    Ok(())
}

/// One assignment of a shard to a node. Each later owner of a durable entity has a greater epoch, so it is a fencing
/// token for other systems.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Epoch {
    /// The leader's term.
    pub(crate) term: u64,
    /// Counts the assignments of that term.
    pub(crate) number: u64,
}

impl From<Epoch> for u128 {
    fn from(epoch: Epoch) -> u128 {
        u128::from(epoch.term) << 64 | u128::from(epoch.number)
    }
}

/// Identifies a message. It is the same each time that the cluster delivers the message, so it is an idempotency key
/// for a handler's outside effects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MessageId {
    /// A random number for each start of a node, or for a post the term of the leader that has stored it.
    pub(crate) sender: u64,
    /// Increases with each message of the sender.
    pub(crate) sequence: u64,
}

impl MessageId {
    /// Greater than all ids of posts.
    pub(crate) const MAX: MessageId = MessageId { sender: u64::MAX, sequence: u64::MAX };

    /// The inverse of `to_string`.
    pub(crate) fn parse(text: &str) -> Option<MessageId> {
        let (sender, sequence) = text.split_once('-')?;
        Some(MessageId { sender: u64::from_str_radix(sender, 16).ok()?, sequence: sequence.parse().ok()? })
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.sender, self.sequence)
    }
}

/// The name of an entity's type, and its key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct EntityId {
    pub(crate) type_name: Cow<'static, str>,
    pub(crate) key: Arc<str>,
}

impl EntityId {
    pub(crate) fn from_utf8(type_name: &[u8], key: &[u8]) -> Option<EntityId> {
        let type_name = str::from_utf8(type_name).ok()?.to_owned().into();
        Some(EntityId { type_name, key: str::from_utf8(key).ok()?.into() })
    }
}

impl fmt::Display for EntityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.type_name.escape_debug(), self.key)
    }
}
