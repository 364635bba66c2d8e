//! Decides when a snapshot is made, and when the log drops the entries that it covers.
//!
//! A member that needs dropped entries gets a copy of the whole table instead. So while one lags or is absent, a cluster
//! with a table keeps its log, up to a limit. Followers keep theirs too, since one of them may be the next leader.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::ids::NodeId;
use tokio::time::Instant;

use crate::raft::Metrics;
use crate::shared::QuorumShared;

/// The number of entries at which a log is long, regardless of their size.
const LOG_ENTRIES_MAX: u64 = 10_000;
/// The number of entries before the end of a snapshot that stay in the log.
const KEPT_ENTRIES: u64 = 16;
/// The multiple of [`log_bytes_max`](crate::QuorumConfig::log_bytes_max) up to which the log is kept for a member.
const RETENTION_FACTOR: u64 = 24;
/// The size of the log above which writes to the table wait.
pub(crate) const LOG_BYTES_STALL: u64 = 256 << 20;
/// The least time between two snapshots, and that while the log grows fast.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);
const URGENT_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time that writes stay in the memtable. Deletions are small in the log, and free space only when flushed.
const FLUSH_INTERVAL: Duration = Duration::from_secs(15);

/// The state of a node's snapshots.
pub(crate) struct Compaction {
    started_at: Instant,
    /// The time at which the last snapshot was requested.
    snapshot_at: Option<Instant>,
    /// The index up to which the log was last asked to be purged.
    purge_end: Option<u64>,
    /// The absent members whose entries are already dropped.
    outdated: BTreeSet<NodeId>,
}

impl Compaction {
    pub(crate) fn new(now: Instant) -> Compaction {
        Compaction { started_at: now, snapshot_at: None, purge_end: None, outdated: BTreeSet::new() }
    }

    /// Requests a snapshot or a purge if one is due. Errors mean that openraft has stopped, which the view reports.
    pub(crate) async fn step(&mut self, shared: &QuorumShared, metrics: &Metrics, now: Instant) {
        let (store, bytes_max) = (&shared.store, shared.config.log_bytes_max);
        if store.disk_full().is_some() {
            return;
        }
        let is_long = |(bytes, entries): (u64, u64)| bytes > bytes_max || entries > LOG_ENTRIES_MAX;
        let snapshot_end = metrics.snapshot.map(|id| id.index);
        let (whole, recent) = (store.log_size(0), store.log_size(snapshot_end.map_or(0, |end| end + 1)));

        let lagging = if store.hard_state().needs_table() { shared.rpc.lagging.lock().clone() } else { Vec::new() };
        let answers = |node| shared.rpc.lease.has_acked(metrics.current_term, node, now, shared.config.timeouts.lease);
        self.outdated.retain(|node| lagging.contains(node) && !answers(*node));
        let retained_bytes_max = bytes_max.saturating_mul(RETENTION_FACTOR);
        let is_retained = whole.0 < retained_bytes_max && lagging.iter().any(|node| !self.outdated.contains(node));
        // After a start, it takes a heartbeat to learn who lags.
        let must_purge = is_long(whole) && !is_retained && now >= self.started_at + shared.config.timeouts.lease * 2;

        let interval = if recent.0 > retained_bytes_max / 2 { URGENT_SNAPSHOT_INTERVAL } else { SNAPSHOT_INTERVAL };
        let must_flush = now >= self.snapshot_at.unwrap_or(self.started_at) + FLUSH_INTERVAL
            && shared.rpc.table.as_ref().is_some_and(|table| table.has_unflushed_data());
        let is_due = recent.1 > 0 && (must_purge || must_flush || is_long(recent));
        if is_due && self.snapshot_at.is_none_or(|at| now >= at + interval) {
            self.snapshot_at = Some(now);
            let _ = shared.raft.trigger_snapshot().await;
        }
        let purge_end = snapshot_end.and_then(|end| end.checked_sub(KEPT_ENTRIES));
        if let Some(end) = purge_end.filter(|_| must_purge && purge_end > self.purge_end) {
            self.purge_end = purge_end;
            self.outdated.extend(lagging);
            let _ = shared.raft.trigger_purge(end).await;
        }
    }
}
