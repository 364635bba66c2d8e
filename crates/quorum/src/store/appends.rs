//! Appends entries to the log, either before the call returns or in the background.
//!
//! A background append lets the leader replicate an entry during its own sync. At most one is in progress, and every
//! other change of the log or of the vote waits for it. [`Log`](crate::log::Log) explains why that is safe.

use std::io;
use std::sync::Arc;

use openraft::EntryPayload;
use starling_core::protocol::LedgerEntry;

use super::files::{encode, encode_acknowledged};
use super::{ACKNOWLEDGED, LOG, QuorumStore, WritePriority, has_data};
use crate::raft::RaftEntry;

/// The state of the last background append.
#[derive(Clone, Copy, Default)]
pub(super) enum BackgroundAppend {
    #[default]
    Synced,
    /// The entries from this index on are in the cached log, and may not be on disk.
    Pending { first: u64 },
    /// The entries from this index on may never be on disk. The store has failed.
    Failed { first: u64 },
}

/// The records of consecutive entries, and their place in the file.
struct LogWrite {
    records: Vec<u8>,
    /// The length of the valid part of the file before the write.
    offset: u64,
    has_stale_tail: bool,
    /// The index of the first entry, and of the last one.
    first: u64,
    last: u64,
}

/// The same entries for the cached log.
struct CacheUpdate {
    /// The entries, each with the position of its record in the file.
    entries: Vec<(RaftEntry, u64)>,
    /// The length of the file after the write.
    len: u64,
}

impl QuorumStore {
    /// Appends entries to the log, and returns once they are on disk. The first must follow the log's last one.
    pub(crate) async fn append(self: &Arc<QuorumStore>, entries: Vec<RaftEntry>) -> io::Result<()> {
        let Some((write, update)) = self.prepare_append(entries).await? else { return Ok(()) };
        self.write_records(write).await?;
        self.update_cache(update);
        Ok(())
    }

    /// As [`append`](Self::append), but returns once the entries can be read. They are on disk only after
    /// [`wait_until_synced`](Self::wait_until_synced).
    pub(crate) async fn append_in_background(self: &Arc<QuorumStore>, entries: Vec<RaftEntry>) -> io::Result<()> {
        let Some((write, update)) = self.prepare_append(entries).await? else { return Ok(()) };
        let (store, first) = (Arc::clone(self), write.first);
        self.background_append.send_replace(BackgroundAppend::Pending { first });
        self.update_cache(update);
        tokio::spawn(async move {
            let state = match store.write_records(write).await {
                Ok(()) => BackgroundAppend::Synced,
                Err(error) => {
                    store.mark_failed(format!("{}: {error}", store.path));
                    BackgroundAppend::Failed { first }
                }
            };
            store.background_append.send_replace(state);
        });
        Ok(())
    }

    /// Waits until the log is on disk up to this index. Fails if a background append of those entries has failed.
    pub(crate) async fn wait_until_synced(&self, index: u64) -> io::Result<()> {
        let is_decided =
            |state: &BackgroundAppend| !matches!(state, BackgroundAppend::Pending { first } if *first <= index);
        let state = *self.background_append.subscribe().wait_for(is_decided).await.map_err(io::Error::other)?;
        match state {
            BackgroundAppend::Failed { first } if first <= index => {
                Err(io::Error::other(self.failure().unwrap_or_default()))
            }
            _ => Ok(()),
        }
    }

    /// Waits until the whole log is on disk. Fails if a background append has failed.
    pub(crate) async fn finish_background_append(&self) -> io::Result<()> {
        self.wait_until_synced(u64::MAX).await
    }

    /// Encodes the entries, and raises the format of the log for them. `None` if there are no entries.
    async fn prepare_append(
        self: &Arc<QuorumStore>,
        entries: Vec<RaftEntry>,
    ) -> io::Result<Option<(LogWrite, CacheUpdate)>> {
        self.finish_background_append().await?;
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(None) };
        let (first, last) = (first.log_id.index, last.log_id.index);
        let previous = self.last().map(|id| id.index);
        if previous.map_or(0, |previous| previous + 1) != first {
            return Err(io::Error::other(format!("entry {first} does not follow the last one, {previous:?}")));
        }
        let (offset, has_stale_tail) = {
            let log = self.log();
            (log.len, log.has_stale_tail)
        };
        let mut records = Vec::new();
        let mut placed = Vec::with_capacity(entries.len());
        for entry in entries {
            if let EntryPayload::Normal(change) = &entry.payload {
                self.require_format(change.protocol(), matches!(change, LedgerEntry::Table(_))).await?;
            }
            self.status().has_data |= has_data(&entry);
            let position = offset + records.len() as u64;
            records.extend(encode(&entry)?);
            placed.push((entry, position));
        }
        let update = CacheUpdate { entries: placed, len: offset + records.len() as u64 };
        Ok(Some((LogWrite { records, offset, has_stale_tail, first, last }, update)))
    }

    async fn write_records(self: &Arc<QuorumStore>, write: LogWrite) -> io::Result<()> {
        let LogWrite { records, offset, mut has_stale_tail, first, last } = write;
        self.run(WritePriority::Blocking, move |store, disk| {
            if has_stale_tail {
                store.limit_acknowledged(disk, first.checked_sub(1))?;
                disk.truncate(LOG, offset)?;
            }
            // From here on the file may end with a part of the records.
            has_stale_tail = true;
            disk.append(LOG, &records)?;
            // Even a failed write may have raised it.
            store.status().hard_state.acknowledged = Some(last);
            disk.overwrite(ACKNOWLEDGED, &encode_acknowledged(Some(last))?)
        })
        .await
    }

    fn update_cache(&self, update: CacheUpdate) {
        let mut log = self.log();
        log.entries.extend(update.entries.into_iter().map(|(entry, position)| (entry.log_id.index, (entry, position))));
        (log.len, log.has_stale_tail) = (update.len, false);
    }
}
