//! Tells whether two messages with one idempotency key are the same, even if different programs have sent them.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::default_fields::{Cursor, DefaultFields, Order, rewrite};

/// The length of a prefix of SHA-256, in bytes.
const HASH_BYTES: usize = 16;

/// The hashes of one message. They are stored, so their computation must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageDigest {
    /// This hash does not depend on what a program takes for a default.
    all_fields: [u8; HASH_BYTES],
    /// This hash also ignores the order of hash sets.
    without_defaults: [u8; HASH_BYTES],
}

impl MessageDigest {
    /// The digest of the message called `name`. Bytes after the first item of `encoded` do not count.
    pub fn of(name: &str, encoded: &[u8], defaults: &DefaultFields) -> MessageDigest {
        let all_fields = hash(name, encoded, Cursor::EMPTY);
        let without_defaults = if defaults.is_empty() { all_fields } else { hash(name, encoded, defaults.cursor()) };
        MessageDigest { all_fields, without_defaults }
    }

    /// Returns whether two messages differ only in fields that have their defaults, and in the order of fields, map
    /// entries and hash sets. The order of a hash set still counts behind serde's `flatten`, `tag` and `untagged`.
    pub fn matches(&self, other: &MessageDigest) -> bool {
        self.all_fields == other.all_fields || self.without_defaults == other.without_defaults
    }
}

fn hash(name: &str, encoded: &[u8], defaults: Cursor<'_>) -> [u8; HASH_BYTES] {
    let canonical = rewrite(encoded, defaults, Order::Sorted);
    let mut hasher = Sha256::new();
    hasher.update((name.len() as u64).to_be_bytes());
    hasher.update(name);
    // The canonical form is valid CBOR, so malformed bytes cannot equal it.
    hasher.update(canonical.as_deref().unwrap_or(encoded));
    let mut prefix = [0; HASH_BYTES];
    prefix.copy_from_slice(&hasher.finalize()[..HASH_BYTES]);
    prefix
}
