//! The checksums of rows. They have a table of their own, which reveals a row that a damaged key has hidden, and leaves
//! the rows readable for a release without checksums.

use std::io;
use std::ops::Bound;

use bytes::Bytes;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition, TableError};
use starling_quorum::{row_checksum, verify_row};

use super::{LOG_INDEX, ROWS};

pub(super) const CHECKSUMS: TableDefinition<'_, &[u8], u32> = TableDefinition::new("checksums");
pub(super) const STAGED_CHECKSUMS: TableDefinition<'_, &[u8], u32> = TableDefinition::new("staged-checksums");
/// It differs from [`LOG_INDEX`] if a release without checksums has written last.
pub(super) const CHECKSUMS_INDEX: TableDefinition<'_, (), u64> = TableDefinition::new("checksums-index");

/// The rows and their checksums in one transaction. The inner result of a read is the verdict on the rows.
pub(super) struct VerifiedRows {
    rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    checksums: ReadOnlyTable<&'static [u8], u32>,
}

impl VerifiedRows {
    /// `None` before the first write.
    pub(super) fn open(database: &Database) -> Result<Option<VerifiedRows>, redb::Error> {
        let transaction = database.begin_read()?;
        match (transaction.open_table(ROWS), transaction.open_table(CHECKSUMS)) {
            (Err(TableError::TableDoesNotExist(_)), Err(TableError::TableDoesNotExist(_))) => Ok(None),
            (rows, checksums) => Ok(Some(VerifiedRows { rows: rows?, checksums: checksums? })),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<io::Result<Option<Bytes>>, redb::Error> {
        let value = self.rows.get(key)?.map(|value| Bytes::copy_from_slice(value.value()));
        let checksum = self.checksums.get(key)?.map(|checksum| checksum.value());
        Ok(verify_row(key, value.as_deref(), checksum).map(|()| value))
    }

    /// Visits the rows up to the first key about which the two tables disagree.
    pub(super) fn scan(
        &self,
        after: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<io::Result<()>, redb::Error> {
        let range = (Bound::Excluded(after), Bound::Unbounded);
        let mut rows = self.rows.range(range)?;
        let mut checksums = self.checksums.range(range)?;
        let mut cursor = after.to_vec();
        loop {
            // A damaged key may be out of order. The other table then has the key that it was.
            let row = rows.find(|row| !row.as_ref().is_ok_and(|(key, _)| key.value() <= &cursor[..])).transpose()?;
            let sum =
                checksums.find(|sum| !sum.as_ref().is_ok_and(|(key, _)| key.value() <= &cursor[..])).transpose()?;
            let row_key = row.as_ref().map(|(key, _)| key.value());
            let sum_key = sum.as_ref().map(|(key, _)| key.value());
            let Some(key) = row_key.into_iter().chain(sum_key).min() else { return Ok(Ok(())) };
            let value = row.as_ref().filter(|_| row_key == Some(key)).map(|(_, value)| value.value());
            let checksum = sum.as_ref().filter(|_| sum_key == Some(key)).map(|(_, checksum)| checksum.value());
            let verdict = verify_row(key, value, checksum);
            if verdict.is_err() || !visit(key, value.unwrap_or_default()) {
                return Ok(verdict);
            }
            key.clone_into(&mut cursor);
        }
    }
}

/// Computes all checksums if they are missing or outdated. redb must have just verified the file.
pub(super) fn rebuild_if_outdated(database: &Database) -> Result<(), redb::Error> {
    let Some(index) = read_index(&database.begin_read()?, LOG_INDEX)? else { return Ok(()) };
    if read_index(&database.begin_read()?, CHECKSUMS_INDEX)? == Some(index) {
        return Ok(());
    }
    let transaction = database.begin_write()?;
    transaction.delete_table(CHECKSUMS)?;
    let mut checksums = transaction.open_table(CHECKSUMS)?;
    for row in transaction.open_table(ROWS)?.iter()? {
        let (key, value) = row?;
        checksums.insert(key.value(), row_checksum(key.value(), value.value()))?;
    }
    drop(checksums);
    transaction.open_table(CHECKSUMS_INDEX)?.insert((), index)?;
    Ok(transaction.commit()?)
}

/// The log index of the file, which is stored twice.
pub(super) fn verified_index(database: &Database) -> Result<Option<u64>, redb::Error> {
    let transaction = database.begin_read()?;
    let index = read_index(&transaction, LOG_INDEX)?;
    if read_index(&transaction, CHECKSUMS_INDEX)? != index {
        return Err(redb::Error::Corrupted("its two log indices differ".to_owned()));
    }
    Ok(index)
}

fn read_index(
    transaction: &redb::ReadTransaction,
    table: TableDefinition<'_, (), u64>,
) -> Result<Option<u64>, redb::Error> {
    match transaction.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        table => Ok(table?.get(())?.map(|index| index.value())),
    }
}
