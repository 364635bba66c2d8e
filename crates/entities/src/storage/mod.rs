//! The quorum's table in a `redb` file.

mod checksums;

use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use redb::backends::InMemoryBackend;
use redb::{CompactionMode, Database, TableDefinition, WriteTransaction};
use starling_quorum::{Row, TableStorage, TableWrite, row_checksum};

use self::checksums::{CHECKSUMS, CHECKSUMS_INDEX, STAGED_CHECKSUMS, VerifiedRows};

const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
const STAGED_ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("staged-rows");
const LOG_INDEX: TableDefinition<'_, (), u64> = TableDefinition::new("log-index");

/// The size of redb's page cache.
const CACHE_BYTES: usize = 128 * 1024 * 1024;

/// The size below which a file is never compacted.
const COMPACTED_BYTES_MIN: u64 = 4 * 1024 * 1024;

/// A table in one file, which the first write creates.
#[derive(Debug)]
pub struct RedbStorage {
    /// Empty for a table in memory.
    path: PathBuf,
    state: Mutex<FileState>,
    /// The bytes that writes have freed since the file was last measured. It starts high, since that is not known.
    freed_bytes: AtomicU64,
    /// False until this process has staged rows. Those of an earlier one are abandoned.
    has_staged: AtomicBool,
}

#[derive(Debug)]
enum FileState {
    /// The file was not opened yet, or there is none.
    Unopened,
    /// Only a compaction takes the write lock.
    Open(Arc<RwLock<Database>>),
    /// An operation has failed, after which redb must be reopened.
    Failed,
    Closed,
}

impl RedbStorage {
    /// Uses the file at this path. Nothing is read yet.
    pub fn new(path: PathBuf) -> RedbStorage {
        let (freed_bytes, has_staged) = (AtomicU64::new(u64::MAX), AtomicBool::new(false));
        RedbStorage { path, state: Mutex::new(FileState::Unopened), freed_bytes, has_staged }
    }

    /// A table without a file, for tests.
    pub fn in_memory() -> RedbStorage {
        let database = Database::builder().create_with_backend(InMemoryBackend::new()).expect("memory does not fail");
        let state = Mutex::new(FileState::Open(Arc::new(RwLock::new(database))));
        RedbStorage { state, ..RedbStorage::new(PathBuf::new()) }
    }

    /// Shrinks the file if more than half of it is free. Reads wait meanwhile. Measuring it visits all pages, so that is
    /// done only after an eighth has been freed.
    fn compact_if_sparse(&self, freed_bytes: u64) -> io::Result<()> {
        let (file_bytes, freed_bytes) =
            (self.disk_bytes(), self.freed_bytes.load(Ordering::Relaxed).saturating_add(freed_bytes));
        let is_due = file_bytes >= COMPACTED_BYTES_MIN && freed_bytes >= file_bytes / 8;
        self.freed_bytes.store(if is_due { 0 } else { freed_bytes.min(file_bytes) }, Ordering::Relaxed);
        if !is_due {
            return Ok(());
        }
        self.run(false, |database| {
            let stats = database.read().begin_write()?.stats()?;
            if 2 * (stats.stored_bytes() + stats.metadata_bytes()) < file_bytes {
                database.write().compact(CompactionMode::Balanced)?;
            }
            Ok(())
        })
    }

    /// The open database. `None` if there is no file, and none may be created.
    fn database(&self, may_create: bool) -> Result<Option<Arc<RwLock<Database>>>, redb::Error> {
        let mut state = self.state.lock();
        match &*state {
            FileState::Open(database) => return Ok(Some(Arc::clone(database))),
            FileState::Closed => return Err(redb::Error::DatabaseClosed),
            FileState::Unopened if !self.path.try_exists()? => match may_create {
                true => self.create_file()?,
                false => return Ok(None),
            },
            FileState::Unopened | FileState::Failed => {}
        }
        let is_first = matches!(*state, FileState::Unopened);
        let mut builder = Database::builder();
        let database = builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(is_first).open(&self.path)?;
        if is_first {
            checksums::rebuild_if_outdated(&database)?;
        }
        let database = Arc::new(RwLock::new(database));
        *state = FileState::Open(Arc::clone(&database));
        Ok(Some(database))
    }

    /// Creates an empty database atomically, since a partial one would be taken for a damaged one.
    fn create_file(&self) -> Result<(), redb::Error> {
        let partial = self.path.with_extension("new");
        std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        Database::create(&partial)?.close()?;
        std::fs::rename(&partial, &self.path)?;
        Ok(self.path.parent().map_or(Ok(()), |directory| std::fs::File::open(directory)?.sync_all())?)
    }

    /// Runs an operation. The result is the default if there is nothing to read yet.
    fn run<T: Default>(
        &self,
        may_create: bool,
        operation: impl FnOnce(&RwLock<Database>) -> Result<T, redb::Error>,
    ) -> io::Result<T> {
        let Some(database) = self.database(may_create).map_err(into_io_error)? else { return Ok(T::default()) };
        operation(&database).map_err(|error| {
            let mut state = self.state.lock();
            if matches!(&*state, FileState::Open(open) if Arc::ptr_eq(open, &database)) {
                *state = FileState::Failed;
            }
            into_io_error(error)
        })
    }

    /// A damaged row is no failure of redb, so the file stays open.
    fn read<T: Default>(
        &self,
        read: impl FnOnce(&VerifiedRows) -> Result<io::Result<T>, redb::Error>,
    ) -> io::Result<T> {
        let verdict = self.run(false, |database| {
            let database = database.read();
            VerifiedRows::open(&database)?.as_ref().map(read).transpose()
        })?;
        verdict.unwrap_or_else(|| Ok(T::default()))
    }

    fn commit(&self, change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>) -> io::Result<()> {
        self.run(true, |database| {
            let database = database.read();
            let transaction = database.begin_write()?;
            change(&transaction)?;
            Ok(transaction.commit()?)
        })
    }
}

impl TableStorage for RedbStorage {
    fn index(&self) -> io::Result<Option<u64>> {
        self.run(false, |database| checksums::verified_index(&database.read()))
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.read(|rows| rows.get(key))
    }

    fn scan(&self, after: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        self.read(|rows| rows.scan(after, visit))
    }

    fn write(&self, index: u64, writes: &[TableWrite]) -> io::Result<()> {
        let mut freed_bytes = 0;
        self.commit(|transaction| {
            if !self.has_staged.load(Ordering::Relaxed) {
                transaction.delete_table(STAGED_ROWS)?;
                transaction.delete_table(STAGED_CHECKSUMS)?;
            }
            let mut table = transaction.open_table(ROWS)?;
            let mut checksums = transaction.open_table(CHECKSUMS)?;
            for (key, value) in writes {
                match value {
                    Some(value) => checksums.insert(&key[..], row_checksum(key, value))?,
                    None => checksums.remove(&key[..])?,
                };
                let old = match value {
                    Some(value) => table.insert(&key[..], &value[..])?,
                    None => table.remove(&key[..])?,
                };
                let size = |value: Option<&[u8]>| value.map_or(0, |value| key.len() + value.len());
                freed_bytes += size(old.as_ref().map(|old| old.value())).saturating_sub(size(value.as_deref())) as u64;
            }
            set_index(transaction, index)
        })?;
        if let Err(error) = self.compact_if_sparse(freed_bytes) {
            tracing::warn!(path = %self.path.display(), %error, "the entity database could not be shrunk");
        }
        Ok(())
    }

    fn stage(&self, is_first: bool, rows: &[Row]) -> io::Result<()> {
        self.has_staged.store(true, Ordering::Relaxed);
        self.commit(|transaction| {
            if is_first {
                transaction.delete_table(STAGED_ROWS)?;
                transaction.delete_table(STAGED_CHECKSUMS)?;
            }
            let mut table = transaction.open_table(STAGED_ROWS)?;
            let mut checksums = transaction.open_table(STAGED_CHECKSUMS)?;
            for (key, value) in rows {
                table.insert(&key[..], &value[..])?;
                checksums.insert(&key[..], row_checksum(key, value))?;
            }
            Ok(())
        })
    }

    fn promote(&self, index: u64) -> io::Result<()> {
        self.freed_bytes.store(u64::MAX, Ordering::Relaxed);
        self.commit(|transaction| {
            transaction.delete_table(ROWS)?;
            transaction.rename_table(STAGED_ROWS, ROWS)?;
            transaction.delete_table(CHECKSUMS)?;
            transaction.rename_table(STAGED_CHECKSUMS, CHECKSUMS)?;
            set_index(transaction, index)
        })
    }

    fn disk_bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |metadata| metadata.len())
    }

    fn is_fast(&self) -> bool {
        self.path.as_os_str().is_empty()
    }

    fn close(&self) {
        *self.state.lock() = FileState::Closed;
    }

    fn display_path(&self) -> String {
        self.path.display().to_string()
    }
}

fn set_index(transaction: &WriteTransaction, index: u64) -> Result<(), redb::Error> {
    transaction.open_table(LOG_INDEX)?.insert((), index)?;
    transaction.open_table(CHECKSUMS_INDEX)?.insert((), index)?;
    Ok(())
}

fn into_io_error(error: redb::Error) -> io::Error {
    match error {
        redb::Error::Io(error) => error,
        redb::Error::Corrupted(_) => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
        // Another operation has failed and still holds the file. The quorum retries this kind.
        redb::Error::PreviousIo | redb::Error::DatabaseAlreadyOpen => {
            io::Error::new(io::ErrorKind::ResourceBusy, error.to_string())
        }
        error => io::Error::other(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(storage: &RedbStorage, after: &str) -> Vec<String> {
        let mut rows = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            rows.push(format!("{}={}", key.escape_ascii(), value.escape_ascii()));
            true
        };
        storage.scan(after.as_bytes(), &mut visit).unwrap();
        rows
    }

    #[test]
    fn writes_and_promoted_rows_survive_reopening() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("table");
        let storage = RedbStorage::new(path.clone());
        assert_eq!((storage.index().unwrap(), storage.get(b"a").unwrap(), path.exists()), (None, None, false));
        storage.write(3, &["a", "b", "c"].map(|key| (key.into(), Some("1".into())))).unwrap();
        storage.write(4, &[("b".into(), None)]).unwrap();
        storage.stage(true, &[("abandoned".into(), "2".into())]).unwrap();
        storage.close();

        let storage = RedbStorage::new(path);
        assert_eq!((storage.index().unwrap(), rows(&storage, "a")), (Some(4), vec!["c=1".to_owned()]));
        storage.stage(true, &[("x".into(), "3".into())]).unwrap();
        storage.stage(false, &[("y".into(), "4".into())]).unwrap();
        assert_eq!(rows(&storage, ""), ["a=1", "c=1"]);
        storage.promote(9).unwrap();
        assert_eq!(rows(&storage, ""), ["x=3", "y=4"]);
        assert_eq!(storage.index().unwrap(), Some(9));
    }

    #[test]
    fn the_file_shrinks_when_rows_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let storage = RedbStorage::new(directory.path().join("table"));
        let writes = |keys: std::ops::Range<u32>, value: Option<Bytes>| {
            keys.map(|key| (format!("{key:03}").into(), value.clone())).collect::<Vec<TableWrite>>()
        };
        storage.write(1, &writes(0..200, Some(vec![7; 60_000].into()))).unwrap();
        assert!(storage.disk_bytes() > 12_000_000);
        storage.write(2, &writes(0..190, None)).unwrap();
        assert!(storage.disk_bytes() < 2_500_000, "{}", storage.disk_bytes());
        assert_eq!(storage.get(b"199").unwrap().unwrap(), [7; 60_000][..]);
    }

    #[test]
    fn a_bit_that_flips_in_a_value_or_a_key_after_the_start_is_noticed() {
        for (pattern, offset, bit) in [("balance=1000", 8, 8), ("key-4", 4, 4), ("key-4", 4, 8)] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("table");
            let storage = RedbStorage::new(path.clone());
            let rows = [("key-2", "a"), ("key-4", "balance=1000"), ("key-6", "b")];
            storage.write(3, &rows.map(|(key, value)| (key.into(), Some(value.into())))).unwrap();
            // This empties the cache, and the file is not verified again.
            *storage.state.lock() = FileState::Failed;
            let mut file = std::fs::read(&path).unwrap();
            let position = file.windows(pattern.len()).position(|bytes| bytes == pattern.as_bytes()).unwrap();
            file[position + offset] ^= bit;
            std::fs::write(&path, file).unwrap();

            for error in [storage.get(b"key-4").unwrap_err(), storage.scan(b"", &mut |_, _| true).unwrap_err()] {
                assert_eq!(error.to_string(), "the stored row \"key-4\" is damaged");
            }
            storage.write(4, &[("key-5".into(), Some("c".into()))]).unwrap();
            assert!(storage.get(b"key-4").is_err(), "a write to the same page has hidden the damage");
        }
    }

    #[test]
    fn rows_that_a_release_without_checksums_has_written_get_them() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("table");
        // The second round is a downgrade and another upgrade.
        for (index, value) in [(1, "old"), (2, "new")] {
            let database = Database::create(&path).unwrap();
            let transaction = database.begin_write().unwrap();
            transaction.open_table(ROWS).unwrap().insert(&b"key"[..], value.as_bytes()).unwrap();
            transaction.open_table(LOG_INDEX).unwrap().insert((), index).unwrap();
            transaction.commit().unwrap();
            drop(database);
            assert_eq!(rows(&RedbStorage::new(path.clone()), ""), [format!("key={value}")]);
        }
    }

    #[test]
    fn a_damaged_value_is_never_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("table");
        let storage = RedbStorage::new(path.clone());
        storage.write(3, &[("key".into(), Some("a balance of 70".into()))]).unwrap();
        storage.close();
        let mut file = std::fs::read(&path).unwrap();
        let position = file.windows(10).position(|bytes| bytes == b"balance of").unwrap();
        file[position] ^= 1;
        std::fs::write(&path, file).unwrap();
        assert_eq!(RedbStorage::new(path).index().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
