//! Raft's persistent state, in these files:
//!
//! - `vote`: the node's last vote, its cluster, an entry that it has acknowledged, and the protocol that `log` and
//!   `snapshot` need.
//! - `log`: a header and the entries. Records are appended and synced before they are acknowledged.
//! - `snapshot`: the ledger up to some entry, which allows the log to drop the entries before.
//! - `acknowledged`: the last entry that the node has acknowledged, which tells a damaged log from a torn append. It is
//!   not synced, so that an append costs one sync. After a power failure it may be behind, but never ahead.
//! - `halted`: the reason why the node has stopped serving, after a [conflict](crate::conflict) with another cluster
//!   or a [rollback](crate::rollback).
//!
//! `vote` and `snapshot` are replaced atomically. After a crash the files hold at least everything that was
//! acknowledged; otherwise the node refuses to start, since a lost vote or entry would break Raft's safety.
//!
//! When the disk is full, a write is retried from its beginning until it succeeds. After any other error the content of
//! the files is unknown, so the node stops participating in the quorum.

mod appends;
mod cluster_id;
pub(crate) mod files;
mod latency;
pub(crate) mod stored_voters;
pub(crate) mod stored_work;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use starling_core::ids::{NodeId, Term};
use starling_core::protocol::{LedgerEntry, V11};
use starling_core::wire::PROTOCOL_VERSION;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::appends::BackgroundAppend;
pub(crate) use self::cluster_id::ClusterId;
use self::files::{encode, encode_acknowledged, read, read_hard_state, read_log, read_snapshot};
pub(crate) use self::latency::DiskLatency;
use self::latency::{LatencyMeter, WriteKind};
use crate::disk::{Disk, MemoryDisk};
use crate::error::QuorumError;
use crate::raft::{LogId, RaftEntry, SnapshotMeta, Vote};
use crate::table::is_metadata;

pub(crate) const VOTE: &str = "vote";
pub(crate) const LOG: &str = "log";
pub(crate) const SNAPSHOT: &str = "snapshot";
const ACKNOWLEDGED: &str = "acknowledged";
pub(crate) const HALTED: &str = "halted";

/// The version of the file format. Files of another version are refused.
pub(crate) const FORMAT: u32 = 2;

/// The flag in a log's format which says that the log writes to the table.
pub(crate) const TABLE_FLAG: u32 = 1 << 16;

/// The range of the backoff between attempts to write to a full disk.
const DISK_FULL_RETRY_MIN: Duration = Duration::from_millis(100);
pub(crate) const DISK_FULL_RETRY_MAX: Duration = Duration::from_secs(2);

/// The interval at which a fast disk is polled while it would block.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The content of `snapshot`: the position in the log that it covers, and the encoded ledger.
pub(crate) type SavedSnapshot = (SnapshotMeta, Vec<u8>);

/// The content of `vote`: Raft's hard state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HardState {
    /// [`FORMAT`], or the [format of the log](HardState::log_format). So a release that cannot read the log refuses
    /// the directory. It would otherwise read a snapshot without the fields that it does not know.
    format: u32,
    /// The node that wrote the file.
    node: NodeId,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) vote: Option<Vote>,
    /// The index of the last entry that was acknowledged. `None` before the first.
    pub(crate) acknowledged: Option<u64>,
}

impl HardState {
    /// The latest protocol of any entry or snapshot that this node has stored. `None` if that is protocol 10.
    pub(crate) fn log_protocol(&self) -> Option<u32> {
        Some(self.format & !TABLE_FLAG).filter(|protocol| (V11..=PROTOCOL_VERSION).contains(protocol))
    }

    /// The [protocol of the log](HardState::log_protocol), with [`TABLE_FLAG`] if the log needs the table.
    pub(crate) fn log_format(&self) -> Option<u32> {
        self.log_protocol().map(|_| self.format)
    }

    /// Returns whether any entry or snapshot that this node has stored needs the table.
    pub(crate) fn needs_table(&self) -> bool {
        self.format & TABLE_FLAG != 0
    }
}

/// The first record of `log`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct LogHeader {
    format: u32,
    /// The last entry that was removed from the front of the file.
    purged: Option<LogId>,
}

/// The files of a node, with a copy of its log in memory.
pub(crate) struct QuorumStore {
    pub(crate) node: NodeId,
    /// The path of the files, for error messages.
    path: String,
    is_fast: bool,
    /// Locked during a write, so callers that must not wait do not lock it.
    disk: Mutex<Box<dyn Disk>>,
    pub(crate) latency: LatencyMeter,
    status: Mutex<StoreStatus>,
    log: Mutex<CachedLog>,
    background_append: watch::Sender<BackgroundAppend>,
    /// The last entry that the snapshot on disk covers. Watchers are also woken when the store fails or shuts down.
    snapshot_end: watch::Sender<Option<u64>>,
}

/// The persisted hard state, and the health of the disk.
struct StoreStatus {
    hard_state: HardState,
    /// The error after which nothing is written any more, since the content of the files is unknown.
    failure: Option<String>,
    /// The number of blocking writes that wait for disk space, and the disk's last error. `None` if there are none.
    disk_full_state: Option<(usize, String)>,
    /// True if the node is stopping. Writes then fail instead of waiting for disk space.
    is_stopping: bool,
    /// The reason why the node does not serve its cluster, until an operator acts.
    halted: Option<String>,
    /// True once the files have had a snapshot, or an entry with a user's data.
    has_data: bool,
}

/// The copy of the log in memory.
#[derive(Default)]
struct CachedLog {
    /// The entries by index, each with the position of its record in the file.
    entries: BTreeMap<u64, (RaftEntry, u64)>,
    purged: Option<LogId>,
    /// The length of the valid part of the file, in bytes.
    len: u64,
    /// True if truncated entries follow the valid part. They reappear after a crash.
    has_stale_tail: bool,
}

impl QuorumStore {
    /// Reads the files, and returns the store and its snapshot.
    pub(crate) fn open(
        node: NodeId,
        mut disk: Box<dyn Disk>,
    ) -> Result<(QuorumStore, Option<SavedSnapshot>), QuorumError> {
        let hard_state = read_hard_state(node, &mut *disk)?;
        let snapshot = read_snapshot(&mut *disk)?;
        let log = read_log(&mut *disk, &hard_state)?;
        let snapshot_end = snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id);
        if log.purged.map(|id| id.index) > snapshot_end.map(|id| id.index) {
            let what = "it is missing or older than the log's beginning".to_owned();
            return Err(QuorumError::Damaged { place: disk.display_path(SNAPSHOT), what });
        }
        let is_fast = disk.is_fast();
        let path = disk.display_path("").trim_end_matches('/').to_owned();
        let halted = read(&mut *disk, HALTED)?.filter(|reason| !reason.is_empty());
        let status = Mutex::new(StoreStatus {
            hard_state,
            failure: None,
            disk_full_state: None,
            is_stopping: false,
            halted: halted.map(|reason| String::from_utf8_lossy(&reason).into_owned()),
            has_data: snapshot.is_some() || log.entries.values().any(|(entry, _)| has_data(entry)),
        });
        let store = QuorumStore {
            node,
            path,
            is_fast,
            disk: Mutex::new(disk),
            latency: LatencyMeter::new(),
            status,
            log: Mutex::new(log),
            background_append: watch::Sender::default(),
            snapshot_end: watch::Sender::new(snapshot_end.map(|id| id.index)),
        };
        Ok((store, snapshot))
    }

    /// Returns whether this node has neither a log nor a vote.
    pub(crate) fn is_new(&self) -> bool {
        let hard_state = self.hard_state();
        hard_state.vote.is_none() && hard_state.acknowledged.is_none() && self.last().is_none()
    }

    /// Returns whether the files are as a restore or a recovery has left them, so that their cluster has never served.
    pub(crate) fn is_unused(&self) -> bool {
        let HardState { cluster, vote, .. } = self.hard_state();
        let log = self.log();
        let founding_vote = log.purged.map(|last| Vote::new(last.leader_id.term, self.node));
        cluster.is_some_and(ClusterId::is_restored) && log.entries.is_empty() && vote.is_some() && vote == founding_vote
    }

    pub(crate) fn hard_state(&self) -> HardState {
        self.status().hard_state.clone()
    }

    /// The path of the files, for error messages.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Closes the files, and returns them. Once they are dropped, another store can open them.
    pub(crate) fn close(&self) -> Box<dyn Disk> {
        self.mark_failed("it was stopped".to_owned());
        std::mem::replace(&mut *self.disk(), Box::new(MemoryDisk::new()))
    }

    /// Returns whether a thread is in a call of the disk, even if its caller has been dropped.
    pub(crate) fn is_writing(&self) -> bool {
        self.disk.is_locked()
    }

    /// Returns once the disk has been in use for this long without a pause.
    pub(crate) async fn hangs_for(&self, duration: Duration) {
        let mut free_at = Instant::now();
        while free_at.elapsed() < duration {
            sleep(BLOCKED_POLL_INTERVAL).await;
            if !self.is_writing() {
                free_at = Instant::now();
            }
        }
    }

    /// Returns whether anything would be lost without these files.
    pub(crate) fn has_data(&self) -> bool {
        self.status().has_data
    }

    /// The term with which the cluster was founded, while the log still begins with it.
    pub(crate) fn founding_term(&self) -> Option<Term> {
        self.log().entries.values().take(16).find_map(|(entry, _)| match entry.payload {
            EntryPayload::Normal(LedgerEntry::Founded(term)) => Some(term),
            _ => None,
        })
    }

    pub(crate) fn halted(&self) -> Option<String> {
        self.status().halted.clone()
    }

    /// Stops the node's service at once, and then also for later starts.
    pub(crate) async fn halt(self: &Arc<QuorumStore>, reason: String) -> io::Result<()> {
        self.status().halted = Some(reason.clone());
        self.run(WritePriority::Background, move |_, disk| disk.replace(HALTED, reason.as_bytes())).await
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.status().failure.clone()
    }

    /// The disk's error, while a write that other voters rely on waits for disk space.
    pub(crate) fn disk_full(&self) -> Option<String> {
        self.status().disk_full_state.as_ref().map(|(_, reason)| reason.clone())
    }

    /// Fails all current and future writes that wait for disk space. Openraft cannot stop while a write is pending.
    pub(crate) fn cancel_disk_waits(&self) {
        self.status().is_stopping = true;
        // Each waiting write tries once more.
        self.snapshot_end.send_modify(|_| ());
    }

    /// Returns whether a write that failed with this error is retried.
    fn retries_after(&self, error: &io::Error) -> bool {
        (is_full(error) || self.would_block(error)) && !self.is_stopping()
    }

    fn would_block(&self, error: &io::Error) -> bool {
        self.is_fast && error.kind() == io::ErrorKind::WouldBlock
    }

    /// Probes the disk until it works, or another write has returned. A failed probe harms no file, so it only counts as
    /// pending.
    pub(crate) async fn probe(self: &Arc<QuorumStore>) {
        let _pending = self.latency.begin(WriteKind::Probe);
        let started = Instant::now();
        loop {
            let store = Arc::clone(self);
            let has_failed = move || store.disk().probe().is_err_and(|error| !is_full(&error));
            let has_failed = if self.is_fast {
                has_failed()
            } else {
                tokio::task::spawn_blocking(has_failed).await.unwrap_or(false)
            };
            if !has_failed || self.latency.current().idle < started.elapsed() {
                return;
            }
            sleep(if self.is_fast { BLOCKED_POLL_INTERVAL } else { DISK_FULL_RETRY_MIN }).await;
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.status().is_stopping
    }

    /// Waits until no write is blocked on disk space, or until the store has failed.
    pub(crate) async fn wait_for_disk_space(&self) {
        while self.disk_full().is_some() && self.failure().is_none() {
            sleep(DISK_FULL_RETRY_MIN).await;
        }
    }

    /// The last entry of the log. It may be in the snapshot only.
    pub(crate) fn last(&self) -> Option<LogId> {
        let log = self.log();
        log.entries.last_key_value().map(|(_, (entry, _))| entry.log_id).or(log.purged)
    }

    pub(crate) fn purged(&self) -> Option<LogId> {
        self.log().purged
    }

    /// The size of the log from an index on, in bytes and in entries.
    pub(crate) fn log_size(&self, from: u64) -> (u64, u64) {
        let log = self.log();
        let first_and_last = log.entries.range(from..).next().zip(log.entries.last_key_value());
        first_and_last.map_or((0, 0), |((first, (_, offset)), (last, _))| (log.len - offset, last - first + 1))
    }

    /// The entries in `from..to`, limited to about `bytes_max` bytes, but at least one if the range has any.
    pub(crate) fn entries(&self, from: u64, to: u64, bytes_max: u64) -> Vec<RaftEntry> {
        let log = self.log();
        if from >= to {
            return Vec::new();
        }
        let first = log.entries.get(&from).map_or(0, |(_, offset)| *offset);
        let batch =
            log.entries.range(from..to).take_while(|(_, (_, offset))| offset.saturating_sub(first) <= bytes_max);
        batch.map(|(_, (entry, _))| entry.clone()).collect()
    }

    /// Persists the node's cluster id.
    pub(crate) async fn save_cluster(self: &Arc<QuorumStore>, cluster: ClusterId) -> io::Result<()> {
        self.run(WritePriority::Blocking, move |store, disk| {
            store.update_hard_state(disk, |hard_state| hard_state.cluster = Some(cluster))
        })
        .await
    }

    /// Persists the node's vote.
    pub(crate) async fn save_vote(self: &Arc<QuorumStore>, vote: Vote) -> io::Result<()> {
        self.finish_background_append().await?;
        self.run(WritePriority::Blocking, move |store, disk| {
            store.update_hard_state(disk, |hard_state| hard_state.vote = Some(vote))
        })
        .await
    }

    /// Raises the [format of the log](HardState::log_format). Call this before data that needs it is stored.
    pub(crate) async fn require_format(self: &Arc<QuorumStore>, protocol: u32, needs_table: bool) -> io::Result<()> {
        let raise = move |hard_state: &HardState| {
            let flag = if needs_table || hard_state.needs_table() { TABLE_FLAG } else { 0 };
            (hard_state.format & !TABLE_FLAG).max(protocol) | flag
        };
        let hard_state = self.hard_state();
        if protocol < V11 || raise(&hard_state) == hard_state.format {
            return Ok(());
        }
        self.run(WritePriority::Blocking, move |store, disk| {
            store.update_hard_state(disk, |hard_state| hard_state.format = raise(hard_state))
        })
        .await
    }

    /// Removes the entries from index `from` on. A later write removes them from the file. Until then they stay there,
    /// since they may have been acknowledged and a snapshot that replaces them may not be on disk yet.
    pub(crate) async fn truncate(&self, from: u64) -> io::Result<()> {
        self.finish_background_append().await?;
        let mut log = self.log();
        let removed = log.entries.split_off(&from);
        if let Some((_, (_, offset))) = removed.first_key_value() {
            (log.len, log.has_stale_tail) = (*offset, true);
        }
        Ok(())
    }

    /// Removes the entries up to this one, after the snapshot that covers them is on disk.
    pub(crate) async fn purge(self: &Arc<QuorumStore>, up_to: LogId) -> io::Result<()> {
        self.finish_background_append().await?;
        let mut snapshot_end = self.snapshot_end.subscribe();
        let has_snapshot = |snapshot_end: &Option<u64>| self.failure().is_some() || *snapshot_end >= Some(up_to.index);
        drop(snapshot_end.wait_for(has_snapshot).await.map_err(io::Error::other)?);
        let mut file = encode(&LogHeader { format: FORMAT, purged: Some(up_to) })?;
        let mut remaining = BTreeMap::new();
        for (index, (entry, _)) in self.log().entries.range(up_to.index.saturating_add(1)..) {
            // Terms never decrease within a log. An entry of an older term is left from before a snapshot was
            // installed.
            if entry.log_id.leader_id < up_to.leader_id {
                break;
            }
            remaining.insert(*index, (entry.clone(), file.len() as u64));
            file.extend(encode(entry)?);
        }
        let len = file.len() as u64;
        let end = remaining.last_key_value().map_or(up_to.index, |(index, _)| *index);
        self.run(WritePriority::Blocking, move |store, disk| {
            store.limit_acknowledged(disk, Some(end))?;
            disk.replace(LOG, &file)
        })
        .await?;
        *self.log() = CachedLog { entries: remaining, purged: Some(up_to), len, has_stale_tail: false };
        Ok(())
    }

    /// Replaces the snapshot, unless the one on disk is newer. A newer one may have been installed while this write
    /// waited for disk space.
    pub(crate) async fn save_snapshot(
        self: &Arc<QuorumStore>,
        priority: WritePriority,
        meta: SnapshotMeta,
        ledger: Arc<Vec<u8>>,
    ) -> io::Result<()> {
        let snapshot_end = meta.last_log_id.map(|id| id.index);
        let record = encode(&(FORMAT, meta, &*ledger))?;
        self.status().has_data = true;
        self.run(priority, move |store, disk| {
            // The log may begin where the later snapshot ends.
            if *store.snapshot_end.borrow() > snapshot_end {
                return Ok(());
            }
            disk.replace(SNAPSHOT, &record)?;
            store.snapshot_end.send_replace(snapshot_end);
            Ok(())
        })
        .await
    }

    /// Marks the store as failed for this reason, which stops all writes.
    pub(crate) fn mark_failed(&self, reason: String) {
        self.status().failure.get_or_insert(reason);
        // Wakes the tasks that wait for a snapshot.
        self.snapshot_end.send_modify(|_| ());
    }

    /// Runs a write, and retries it while the disk is full. `write` must tolerate a partial earlier attempt.
    async fn run(
        self: &Arc<QuorumStore>,
        priority: WritePriority,
        mut write: impl FnMut(&QuorumStore, &mut dyn Disk) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let mut backoff = DISK_FULL_RETRY_MIN;
        let mut disk_wait = None;
        loop {
            let pending = self.latency.begin(WriteKind::Data);
            let mut result;
            (write, result) = self.try_once(write).await?;
            while result.as_ref().is_err_and(|error| self.would_block(error)) {
                sleep(BLOCKED_POLL_INTERVAL).await;
                (write, result) = self.try_once(write).await?;
            }
            drop(pending);
            match result {
                Err(error) if is_full(&error) && self.failure().is_none() => {
                    let reason = format!("{}: {error}", self.path);
                    if disk_wait.is_none() {
                        tracing::warn!(why = reason, "the disk is full; retrying until it has free space");
                    }
                    disk_wait.get_or_insert_with(|| DiskSpaceWait::new(self, priority, reason));
                    // The channel also changes when the store fails or shuts down.
                    drop(timeout(backoff, self.snapshot_end.subscribe().changed()).await);
                    backoff = (backoff * 2).min(DISK_FULL_RETRY_MAX);
                }
                result => {
                    if disk_wait.is_some() && result.is_ok() {
                        tracing::info!(place = self.path, "the disk has free space again");
                    }
                    return result;
                }
            }
        }
    }

    /// Runs the write once, on a thread for blocking calls if the disk is slow.
    async fn try_once<W>(self: &Arc<QuorumStore>, mut write: W) -> io::Result<(W, io::Result<()>)>
    where
        W: FnMut(&QuorumStore, &mut dyn Disk) -> io::Result<()> + Send + 'static,
    {
        let store = Arc::clone(self);
        let run = move || {
            let mut disk = store.disk();
            if let Some(failure) = store.failure() {
                return (write, Err(io::Error::other(failure)));
            }
            let result = write(&store, &mut **disk);
            if let Err(error) = &result
                && !store.retries_after(error)
            {
                store.mark_failed(format!("{}: {error}", store.path));
            }
            (write, result)
        };
        if self.is_fast { Ok(run()) } else { tokio::task::spawn_blocking(run).await.map_err(io::Error::other) }
    }

    /// Lowers the last acknowledged entry, before the log loses those after `last`.
    fn limit_acknowledged(&self, disk: &mut dyn Disk, last: Option<u64>) -> io::Result<()> {
        if self.hard_state().acknowledged <= last {
            return Ok(());
        }
        disk.replace(ACKNOWLEDGED, &encode_acknowledged(last)?)?;
        self.update_hard_state(disk, |hard_state| hard_state.acknowledged = last)
    }

    fn update_hard_state(&self, disk: &mut dyn Disk, change: impl FnOnce(&mut HardState)) -> io::Result<()> {
        let mut hard_state = self.hard_state();
        change(&mut hard_state);
        disk.replace(VOTE, &encode(&hard_state)?)?;
        self.status().hard_state = hard_state;
        Ok(())
    }

    fn disk(&self) -> MutexGuard<'_, Box<dyn Disk>> {
        self.disk.lock()
    }

    fn status(&self) -> MutexGuard<'_, StoreStatus> {
        self.status.lock()
    }

    fn log(&self) -> MutexGuard<'_, CachedLog> {
        self.log.lock()
    }
}

/// The importance of a write to the other voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WritePriority {
    /// The node does not participate until the write is done.
    Blocking,
    /// The node continues meanwhile. Only the log grows.
    Background,
}

/// Counts a blocking write that waits for disk space, until this value is dropped.
struct DiskSpaceWait(Option<Arc<QuorumStore>>);

impl DiskSpaceWait {
    fn new(store: &Arc<QuorumStore>, priority: WritePriority, reason: String) -> DiskSpaceWait {
        if priority == WritePriority::Background {
            return DiskSpaceWait(None);
        }
        let mut status = store.status();
        let count = status.disk_full_state.take().map_or(0, |(count, _)| count);
        status.disk_full_state = Some((count + 1, reason));
        DiskSpaceWait(Some(Arc::clone(store)))
    }
}

impl Drop for DiskSpaceWait {
    fn drop(&mut self) {
        if let Some(store) = &self.0 {
            let mut status = store.status();
            status.disk_full_state = status
                .disk_full_state
                .take()
                .filter(|(count, _)| *count > 1)
                .map(|(count, reason)| (count - 1, reason));
        }
    }
}

/// Returns false for the entries that a cluster writes even if nobody uses it.
fn has_data(entry: &RaftEntry) -> bool {
    match &entry.payload {
        EntryPayload::Normal(LedgerEntry::Table(batch)) => batch.writes.iter().any(|(key, _)| !is_metadata(key)),
        EntryPayload::Normal(change) => !matches!(change, LedgerEntry::Founded(_) | LedgerEntry::JobsBelow(_)),
        EntryPayload::Blank | EntryPayload::Membership(_) => false,
    }
}

/// Returns whether the error may be transient: the disk is full, or the process has no free file descriptor.
pub(crate) fn is_full(error: &io::Error) -> bool {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    let lacks_descriptors = cfg!(unix) && matches!(error.raw_os_error(), Some(ENFILE | EMFILE));
    lacks_descriptors
        || matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
        )
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;

    #[tokio::test]
    async fn a_delayed_snapshot_does_not_replace_a_newer_one() {
        let (node, disk) = (NodeId([1; 32]), MemoryDisk::new());
        let (store, _) = QuorumStore::open(node, Box::new(disk.clone())).unwrap();
        let (store, ledger) = (Arc::new(store), Arc::new(Vec::new()));
        let up_to = |index| Some(LogId::new(CommittedLeaderId::new(1, node), index));
        for (priority, index) in
            [(WritePriority::Background, 3), (WritePriority::Blocking, 9), (WritePriority::Background, 5)]
        {
            let meta = SnapshotMeta { last_log_id: up_to(index), ..SnapshotMeta::default() };
            store.save_snapshot(priority, meta, Arc::clone(&ledger)).await.unwrap();
        }
        let (_, saved) = QuorumStore::open(node, Box::new(disk)).unwrap();
        assert_eq!(saved.unwrap().0.last_log_id, up_to(9));
    }
}
