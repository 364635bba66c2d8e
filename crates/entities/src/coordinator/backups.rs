//! Copies the table for a backup, while the writer keeps changing it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use starling_quorum::TableWrite;
use starling_quorum::backup::lineage_row;

use super::admin::PAGE_BYTES;
use super::writer::Writer;
use crate::admin::wire::Refusal;

/// The size of the changes by which a backup may fall behind.
const BACKLOG_BYTES_MAX: usize = 128 * 1024 * 1024;

/// A backup copies the table page by page, and again each row that changes after its page. It ends when no row is left,
/// so it has the table of that moment.
#[derive(Default)]
pub(super) struct BackupProgress {
    /// The last key that was copied. `None` before the first page.
    copied: Option<Bytes>,
    has_all_pages: bool,
    changes: BTreeMap<Bytes, Option<Bytes>>,
    /// The size of `changes`. Above the limit it stays, and nothing is recorded any more.
    backlog_bytes: usize,
    /// Set with the last rows.
    pub(super) ledger: Option<Arc<starling_core::protocol::LedgerState>>,
}

fn size_of_write(key: &Bytes, value: Option<&Bytes>) -> usize {
    key.len() + value.map_or(0, Bytes::len)
}

impl BackupProgress {
    /// Notes committed writes.
    pub(super) fn record(&mut self, writes: &[TableWrite]) {
        for (key, value) in writes {
            if self.backlog_bytes <= BACKLOG_BYTES_MAX && (self.has_all_pages || Some(key) <= self.copied.as_ref()) {
                self.backlog_bytes += size_of_write(key, value.as_ref());
                let replaced = self.changes.insert(key.clone(), value.clone());
                self.backlog_bytes -= replaced.map_or(0, |value| size_of_write(key, value.as_ref()));
            }
        }
    }

    /// Takes more changes than a round usually makes.
    fn take_changes(&mut self) -> Vec<TableWrite> {
        let (mut writes, rest_bytes) = (Vec::new(), self.backlog_bytes.saturating_sub(4 * PAGE_BYTES));
        while self.backlog_bytes > rest_bytes
            && let Some((key, value)) = self.changes.pop_first()
        {
            self.backlog_bytes -= size_of_write(&key, value.as_ref());
            writes.push((key, value));
        }
        writes
    }
}

impl Writer<'_> {
    /// The next rows of a backup. With the last ones, it gets the ledger.
    pub(super) async fn continue_backup(
        &mut self,
        backup: &Arc<Mutex<BackupProgress>>,
    ) -> Result<Vec<TableWrite>, Refusal> {
        let (mut rows, next_page) = {
            let mut progress = backup.lock();
            if progress.backlog_bytes > BACKLOG_BYTES_MAX {
                return Err(Refusal(
                    "the entities change faster than the backup is written: use a faster link or disk".to_owned(),
                ));
            }
            if progress.copied.is_none() {
                self.backups.push(Arc::downgrade(backup));
            }
            let copied = progress.copied.get_or_insert_default().clone();
            let rows = progress.take_changes();
            (rows, (!progress.has_all_pages && progress.changes.is_empty()).then_some(copied))
        };
        if let Some(after) = next_page {
            let (page, limit) = self.scan(after, Bytes::from_static(&[u8::MAX])).await?;
            rows.extend(page.into_iter().map(|(key, value)| (key, Some(value))));
            let mut progress = backup.lock();
            (progress.has_all_pages, progress.copied) = (limit.is_none(), limit.or(Some(Bytes::new())));
        }
        let mut progress = backup.lock();
        if progress.has_all_pages && progress.changes.is_empty() {
            rows.extend(self.coordinator.quorum.lineage().map(lineage_row));
            progress.ledger = Some(self.coordinator.quorum.ledger());
        }
        Ok(rows)
    }
}
