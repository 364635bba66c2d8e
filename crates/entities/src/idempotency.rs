//! The stored form of idempotency keys.
//!
//! The entry that commits a handler's change also stores the key with the answer. So a key exists exactly if its message
//! was applied.
//!
//! | key | value, in postcard's encoding |
//! |---|---|
//! | `i`, the [id](key_id) of the key | [`StoredKey`] |
//! | `x`, the time of expiry as 8 big-endian bytes, a unique id, the id of the key | the size of both rows |
//! | [`TOTAL_KEY`] | the sum of those sizes |

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use starling_codec::MessageDigest;

use crate::ids::MessageId;
use crate::mail::with_id;
use crate::receipts::{Outcome, size_of_outcome};

/// The largest size of an answer that is stored with a key.
pub(crate) const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// The default of the total size of all keys at which new ones are refused.
pub(crate) const TOTAL_BYTES_DEFAULT: u64 = 1024 * 1024 * 1024;
/// An upper bound of the size of a key's two rows, without its answer.
const ROWS_OVERHEAD_BYTES: usize = 112;
/// A host of 0.5.0 would ignore the key of a message. It refuses the message instead, since it does not know a name with
/// this suffix.
pub(crate) const NAME_SUFFIX: &str = " with an idempotency key";

/// The first byte of all keys in the index of expiry times.
pub(crate) const EXPIRY_PREFIX: &[u8] = b"x";
pub(crate) const TOTAL_KEY: &[u8] = b"\0keys";

/// What is stored for an idempotency key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredKey {
    pub(crate) expires_ms: u64,
    pub(crate) digest: MessageDigest,
    pub(crate) outcome: Outcome,
}

impl StoredKey {
    /// The size that counts toward the limit of all keys.
    pub(crate) fn bytes(&self) -> usize {
        ROWS_OVERHEAD_BYTES + size_of_outcome(&self.outcome)
    }
}

/// The id of an entity's idempotency key, which is also the id of its message.
pub(crate) fn key_id(type_name: &str, entity_key: &str, idempotency_key: &str) -> MessageId {
    let mut hasher = Sha256::new();
    for part in [type_name, entity_key, idempotency_key] {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    let hash: [u8; 32] = hasher.finalize().into();
    let (words, _) = hash.as_chunks();
    MessageId { sender: u64::from_be_bytes(words[0]), sequence: u64::from_be_bytes(words[1]) }
}

pub(crate) fn row_key(id: MessageId) -> Bytes {
    with_id(b"i".to_vec(), id)
}

/// The key in the index of expiry times. `unique` distinguishes the writes of one idempotency key.
pub(crate) fn expiry_key(expires_ms: u64, unique: MessageId, id: MessageId) -> Bytes {
    with_id(with_id(expiry_bound(expires_ms).into(), unique).into(), id)
}

/// A key above those of all earlier expiry times, and below all others.
pub(crate) fn expiry_bound(expires_ms: u64) -> Bytes {
    [EXPIRY_PREFIX, &expires_ms.to_be_bytes()].concat().into()
}
