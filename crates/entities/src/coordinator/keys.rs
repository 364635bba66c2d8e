//! The leader's side of [idempotency keys](crate::idempotency): it writes, reads, counts and expires their rows.

use bytes::Bytes;
use starling_quorum::{Quorum, TableError, TableWrite};

use super::Coordinator;
use super::post_office::first_rows;
use crate::idempotency::{EXPIRY_PREFIX, StoredKey, TOTAL_KEY, expiry_bound, expiry_key, row_key};
use crate::ids::MessageId;
use crate::mail::{encode_row, id_in};

/// The size of the rows that are read at a time.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// The total size of all keys.
#[derive(Default)]
pub(super) struct KeyTotal {
    pub(super) bytes: u64,
    /// The total in the table. A cluster that has never stored a key lacks that row.
    stored_bytes: u64,
}

impl KeyTotal {
    pub(super) fn load(&mut self, row: &[u8]) {
        self.stored_bytes = postcard::from_bytes(row).unwrap_or_default();
        self.bytes = self.stored_bytes;
    }

    /// The writes that store a key. An earlier write of the same key counts toward the total until it expires.
    pub(super) fn store(&mut self, id: MessageId, key: &StoredKey, unique: MessageId) -> [TableWrite; 2] {
        let bytes = key.bytes() as u64;
        self.bytes += bytes;
        [(row_key(id), encode_row(key)), (expiry_key(key.expires_ms, unique, id), encode_row(&bytes))]
    }

    /// The write of the total, if it has changed.
    pub(super) fn take_write(&mut self) -> Option<TableWrite> {
        let has_changed = std::mem::replace(&mut self.stored_bytes, self.bytes) != self.bytes;
        has_changed.then(|| (Bytes::from_static(TOTAL_KEY), encode_row(&self.bytes)))
    }
}

/// The rows of the first keys, and at least one result.
pub(super) async fn read(quorum: &Quorum, ids: &[MessageId]) -> Vec<Result<Option<Bytes>, String>> {
    match quorum.read_table(ids.iter().copied().map(row_key).collect(), READ_BYTES).await {
        Ok(rows) => rows.into_iter().map(Ok).collect(),
        // The error concerns only the first key.
        Err(error) => vec![Err(error.to_string())],
    }
}

/// The writes that remove a page of expired keys. Only the writer calls this, so no key is stored meanwhile.
pub(super) async fn expire(coordinator: &Coordinator) -> Result<Vec<TableWrite>, TableError> {
    let now_ms = {
        let state = coordinator.state.lock();
        state.now_ms().filter(|_| state.keys.bytes > 0)
    };
    let Some(now_ms) = now_ms else { return Ok(Vec::new()) };
    let quorum = &coordinator.quorum;
    let (index, _) = first_rows(quorum, Bytes::from_static(EXPIRY_PREFIX), expiry_bound(now_ms)).await?;
    if index.is_empty() {
        return Ok(Vec::new());
    }
    let ids: Vec<_> = index.iter().map(|(key, _)| id_in(key).unwrap_or_default()).collect();
    let rows = match quorum.read_table(ids.iter().copied().map(row_key).collect(), READ_BYTES).await {
        // A damaged key has its only chance to go now.
        Err(TableError::Damaged(_)) => vec![None],
        rows => rows?,
    };
    let (mut writes, mut freed_bytes) = (Vec::new(), 0);
    for (((index_key, size), id), row) in index.into_iter().zip(ids).zip(rows) {
        let stored = row.and_then(|row| postcard::from_bytes::<StoredKey>(&row).ok());
        // The key may have been used again since it has expired.
        if stored.is_none_or(|stored| stored.expires_ms <= now_ms) {
            writes.push((row_key(id), None));
        }
        writes.push((index_key, None));
        freed_bytes += postcard::from_bytes::<u64>(&size).unwrap_or_default();
    }
    let total = &mut coordinator.state.lock().keys;
    total.bytes = total.bytes.saturating_sub(freed_bytes);
    Ok(writes)
}
