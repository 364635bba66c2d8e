//! A replicated key-value table beside the ledger, for more data than fits in memory.
//!
//! The Raft log is the table's write-ahead log. Applied writes stay in a memtable, which is flushed to a
//! [`TableStorage`] before each snapshot of the ledger is saved.
//!
//! Writes are unconditional, so replaying them is harmless. That leaves one invariant: **each key of a storage has its
//! value of some committed log index at or after the storage's index.** So the table is exact on a node that has
//! applied all committed entries, as a leader has, and it can be copied page by page while it changes.
//!
//! - `leader`: reads and writes. `transfer`: copies the table to a member that lacks the log.
//! - `repair`: the checksums of rows, and the replacement of damaged rows.

mod leader;
mod repair;
mod transfer;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use parking_lot::Mutex;
use starling_core::protocol::TableBatch;
use tokio::time::sleep;

pub use self::leader::TableError;
use self::repair::damaged_key;
pub use self::repair::{row_checksum, verify_row};
pub(crate) use self::transfer::{TablePage, TransferProgress};
use crate::store::{DISK_FULL_RETRY_MAX, QuorumStore, is_full};

/// A key with its value.
pub type Row = (Bytes, Bytes);

/// A key with its new value. `None` deletes the key.
pub type TableWrite = (Bytes, Option<Bytes>);

/// The start of the keys that have no data of users. A cluster with only such rows has nothing to lose.
pub const METADATA_PREFIX: &[u8] = b"\0";

pub(crate) fn is_metadata(key: &[u8]) -> bool {
    key.starts_with(METADATA_PREFIX)
}

/// An ordered key-value store. Each change is atomic, and durable when it returns. A write that fails for lack of space,
/// or with [`io::ErrorKind::ResourceBusy`], is retried later.
///
/// It stores a [`row_checksum`] for each row, and passes each row that it reads through [`verify_row`].
pub trait TableStorage: Debug + Send + Sync + 'static {
    /// The log index of the last [`write`](Self::write) or [`promote`](Self::promote). `None` before the first.
    fn index(&self) -> io::Result<Option<u64>>;
    /// The value of a key.
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>>;
    /// Visits the rows after a key in order, until `visit` returns false.
    fn scan(&self, after: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()>;
    /// Applies writes and sets the index.
    fn write(&self, index: u64, writes: &[TableWrite]) -> io::Result<()>;
    /// Adds rows to a second, staged table, which is emptied before if `is_first`.
    fn stage(&self, is_first: bool, rows: &[Row]) -> io::Result<()>;
    /// Replaces the table with the staged one, and sets the index.
    fn promote(&self, index: u64) -> io::Result<()>;
    /// The size of the files in bytes.
    fn disk_bytes(&self) -> u64 {
        0
    }
    /// Releases the files. Later calls fail.
    fn close(&self) {}
    /// The location of the data, for error messages.
    fn display_path(&self) -> String;
    /// Returns whether the calls never block. Otherwise they run on a thread for blocking calls.
    fn is_fast(&self) -> bool {
        false
    }
}

/// The table of one node.
pub(crate) struct Table {
    storage: Arc<dyn TableStorage>,
    /// The writes since the last flush, each with its log index.
    memtable: Mutex<BTreeMap<Bytes, (u64, Option<Bytes>)>>,
    /// Locked while the storage changes, so that its index never decreases. Holds the log index and the last key of the
    /// staged table.
    staged: Mutex<Option<(u64, Bytes)>>,
    /// The storage's error, while a flush waits for disk space.
    disk_full: Mutex<Option<String>>,
    /// True if a read has failed in a way that no repair of a row can help, until the driver has seen that.
    has_read_failure: AtomicBool,
}

impl Table {
    pub(crate) fn new(storage: Arc<dyn TableStorage>) -> Table {
        Table {
            storage,
            memtable: Mutex::default(),
            staged: Mutex::default(),
            disk_full: Mutex::default(),
            has_read_failure: AtomicBool::new(false),
        }
    }

    pub(crate) fn storage(&self) -> &dyn TableStorage {
        &*self.storage
    }

    /// Closes the storage once a running change has finished.
    pub(crate) async fn close(self: &Arc<Table>) {
        let close = |table: &Table| {
            let _storage_guard = table.staged.lock();
            table.storage.close();
            Ok(())
        };
        // It fails only if the runtime is ending.
        let _ = self.run(close).await;
    }

    /// Deletes all rows of a table that has never been written through the log.
    pub(crate) fn clear(&self) -> io::Result<()> {
        self.storage.stage(true, &[])?;
        self.storage.promote(0)
    }

    /// Applies the batch of the log entry at `index`.
    pub(crate) fn apply(&self, index: u64, batch: &TableBatch) {
        self.memtable.lock().extend(batch.writes.iter().map(|(key, value)| (key.clone(), (index, value.clone()))));
    }

    /// Stores all applied writes, which must include those up to `index`. Waits while the disk is full.
    pub(crate) async fn flush(self: &Arc<Table>, index: u64, store: &QuorumStore) -> io::Result<()> {
        loop {
            match self.run(move |table| table.flush_blocking(index)).await {
                Err(error) if is_full(&error) && !store.is_stopping() => {
                    let reason = format!("{}: {error}", self.storage.display_path());
                    if self.disk_full.lock().replace(reason.clone()).is_none() {
                        tracing::warn!(why = reason, "the disk is full; retrying until it has free space");
                    }
                    sleep(DISK_FULL_RETRY_MAX).await;
                }
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => sleep(DISK_FULL_RETRY_MAX).await,
                result => {
                    *self.disk_full.lock() = None;
                    return result;
                }
            }
        }
    }

    /// Returns whether data of users waits for a flush.
    pub(crate) fn has_unflushed_data(&self) -> bool {
        self.memtable.lock().last_key_value().is_some_and(|(key, _)| !is_metadata(key))
    }

    pub(crate) fn flush_blocking(&self, index: u64) -> io::Result<()> {
        let _storage_guard = self.staged.lock();
        if self.storage.index()? < Some(index) {
            let writes: Vec<TableWrite> =
                self.memtable.lock().iter().map(|(key, (_, value))| (key.clone(), value.clone())).collect();
            self.storage.write(index, &writes)?;
        }
        self.trim_memtable(index);
        Ok(())
    }

    /// Drops the writes up to an index that the storage has reached.
    pub(crate) fn trim_memtable(&self, index: u64) {
        self.memtable.lock().retain(|_, (written_at, _)| *written_at > index);
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let recent = self.memtable.lock().get(key).map(|(_, value)| value.clone());
        recent.map_or_else(|| self.storage.get(key), Ok)
    }

    /// The rows after `after` and before `end`, limited to about `bytes_max` from the memtable and as much from the
    /// storage. Also returns the key after which further rows may follow.
    fn scan(&self, after: &[u8], end: Option<&[u8]>, bytes_max: usize) -> io::Result<(Vec<Row>, Option<Bytes>)> {
        let is_in_range = |key: &[u8]| end.is_none_or(|end| key < end);
        let mut limit: Option<Bytes> = None;
        // The memtable comes first, since a flush moves rows from there to the storage.
        let (mut rows, mut bytes) = (BTreeMap::new(), 0);
        for (key, (_, value)) in self.memtable.lock().range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded)) {
            if !is_in_range(key) {
                break;
            }
            rows.insert(key.clone(), value.clone());
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            if bytes >= bytes_max {
                limit = Some(key.clone());
                break;
            }
        }
        bytes = 0;
        let mut cursor = Bytes::copy_from_slice(after);
        loop {
            let is_wanted = |key: &[u8], limit: &Option<Bytes>| {
                is_in_range(key) && limit.as_deref().is_none_or(|limit| key <= limit)
            };
            let scanned = self.storage.scan(&cursor, &mut |key, value| {
                if !is_wanted(key, &limit) {
                    return false;
                }
                rows.entry(Bytes::copy_from_slice(key)).or_insert_with(|| Some(Bytes::copy_from_slice(value)));
                bytes += key.len() + value.len();
                if bytes >= bytes_max {
                    limit = Some(Bytes::copy_from_slice(key));
                }
                bytes < bytes_max
            });
            let Err(error) = scanned else { break };
            match damaged_key(&error) {
                Some(key) if !is_wanted(&key, &limit) => break,
                // The memtable has a later value.
                Some(key) if key > cursor && rows.contains_key(&key) => cursor = key,
                _ => return Err(error),
            }
        }
        let rows = rows.into_iter().take_while(|(key, _)| limit.as_ref().is_none_or(|limit| key <= limit));
        Ok((rows.filter_map(|(key, value)| Some((key, value?))).collect(), limit))
    }

    /// Runs a function that uses the storage, on a thread for blocking calls if the storage is slow.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Table>,
        function: impl FnOnce(&Table) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.storage.is_fast() {
            return function(self);
        }
        let table = Arc::clone(self);
        tokio::task::spawn_blocking(move || function(&table)).await.map_err(io::Error::other)?
    }
}
