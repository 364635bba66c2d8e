//! Detects damaged rows, and replaces them with the copies of other members.
//!
//! A row is read from the storage only if the memtable lacks it, so it has not changed since the storage's index. Any
//! member that has applied that index therefore has a value that keeps the [table's invariant](super).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use thiserror::Error;
use tokio::time::sleep;

use super::Table;
use crate::network::QuorumRpc;
use crate::shared::QuorumShared;
use crate::store::is_full;
use crate::wire::{QuorumAnswer, QuorumRequest};

/// The number of times that the members are asked for a row, while some do not answer.
const FETCH_ROUNDS: usize = 3;

#[derive(Debug, Error)]
#[error("the stored row \"{}\" is damaged", .key.escape_ascii())]
struct DamagedRow {
    key: Bytes,
}

/// The CRC-32 of a row.
pub fn row_checksum(key: &[u8], value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&(key.len() as u64).to_le_bytes());
    hasher.update(key);
    hasher.update(value);
    hasher.finalize()
}

/// Fails unless a key has a value with its checksum, or neither. If a storage keeps the two apart, a row whose key is
/// damaged is not mistaken for one that was never written.
pub fn verify_row(key: &[u8], value: Option<&[u8]>, checksum: Option<u32>) -> io::Result<()> {
    if value.map(|value| row_checksum(key, value)) == checksum {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, DamagedRow { key: Bytes::copy_from_slice(key) }))
}

/// The key in an error of [`verify_row`].
pub(super) fn damaged_key(error: &io::Error) -> Option<Bytes> {
    Some(error.get_ref()?.downcast_ref::<DamagedRow>()?.key.clone())
}

impl Table {
    pub(crate) fn take_read_failure(&self) -> bool {
        self.has_read_failure.swap(false, Ordering::Relaxed)
    }

    /// Stores another member's copy of a row, unless the storage has left the index for which that was fetched.
    fn replace_row(&self, index: u64, key: Bytes, value: Option<Bytes>) -> io::Result<()> {
        let _storage_guard = self.staged.lock();
        if self.storage.index()? != Some(index) {
            return Ok(());
        }
        let is_intact = || self.storage.get(&key).is_ok();
        let is_repaired =
            !is_intact() && self.storage.write(index, &[(key.clone(), value.clone())]).is_ok() && is_intact();
        if !is_repaired {
            // The disk is full, or a damaged key is out of order, where scans find it and lookups do not.
            self.memtable.lock().entry(key).or_insert((index + 1, value));
        }
        Ok(())
    }
}

impl QuorumRpc {
    /// Runs a read, and again after the repair of each damaged row that it meets.
    pub(super) async fn read_repairing<T: Send + 'static>(
        &self,
        table: &Arc<Table>,
        read: impl Fn(&Table) -> io::Result<T> + Clone + Send + 'static,
    ) -> io::Result<T> {
        loop {
            let error = match table.run(read.clone()).await {
                Ok(value) => return Ok(value),
                Err(error) if is_full(&error) || error.kind() == io::ErrorKind::ResourceBusy => return Err(error),
                Err(error) => error,
            };
            let path = table.storage.display_path();
            let Some(key) = damaged_key(&error) else {
                table.has_read_failure.store(true, Ordering::Relaxed);
                self.report_problem(format!("{path} cannot be read: {error}"));
                return Err(error);
            };
            let index = table.run(|table| table.storage.index()).await?.unwrap_or(0);
            let Some(value) = self.fetch_row(&key, index).await else {
                self.report_problem(format!(
                    "{path}: {error}, and is not served until another node has an intact copy"
                ));
                return Err(error);
            };
            self.report_problem(format!("{path} had damaged rows, which another node has replaced: check its disk"));
            table.run(move |table| table.replace_row(index, key, value)).await?;
        }
    }

    /// The first intact copy of a row that a member has.
    async fn fetch_row(&self, key: &Bytes, index: u64) -> Option<Option<Bytes>> {
        for _ in 0..FETCH_ROUNDS {
            let mut have_all_answered = true;
            for member in self.health.reporting_members() {
                match self.exchange(member, QuorumRequest::ReadRow { key: key.clone(), index }).await {
                    Ok(QuorumAnswer::Row(value)) => return Some(value),
                    Ok(_) => {}
                    Err(_) => have_all_answered = false,
                }
            }
            if have_all_answered {
                break;
            }
            sleep(self.retry_interval).await;
        }
        None
    }
}

impl QuorumShared {
    /// This node's copy of a row. `None` if that is damaged too, or may be older than `index`.
    pub(crate) async fn answer_row(&self, key: Bytes, index: u64) -> Option<QuorumAnswer> {
        let table = self.rpc.table.as_ref()?;
        // A follower learns of a commit a little later than its leader.
        let mut applied = self.applied.count.subscribe();
        let caught_up = applied.wait_for(|count| *count > index);
        drop(tokio::time::timeout(self.config.timeouts.heartbeat, caught_up).await.ok()?.ok()?);
        table.run(move |table| table.get(&key)).await.ok().map(QuorumAnswer::Row)
    }
}
