//! Founds a new cluster from the state of an old one, in the files of a stopped node.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::{CommittedLeaderId, Membership};
use starling_core::ids::{NodeId, Term};
use starling_core::protocol::{LedgerEntry, LedgerState};
use tokio::sync::watch;

use crate::disk::Disk;
use crate::error::QuorumError;
use crate::machine::AppliedLedger;
use crate::raft::{LogId, SnapshotMeta, StoredMembership};
use crate::store::{ClusterId, QuorumStore, files};
use crate::table::{Table, TableStorage};

/// The backup from which a cluster is restored.
pub struct BackupOrigin {
    /// The ledger in the backup.
    pub ledger: LedgerState,
    /// The [lineage](crate::Quorum::lineage) of the original. Backups of protocol 12 have none.
    pub lineage: Option<[u8; 4]>,
    /// Tells this backup from others.
    pub checksum: u32,
    /// True if the original must stop even if it still serves.
    pub replaces_original: bool,
}

/// Makes `node` the only voter of a new cluster, which has the rows of `storage` and all entries of the node's log. The
/// ledger is that of `backup`, if there is one. A program without entities has no `storage`. The call blocks, and can
/// be repeated after a crash.
///
/// Entries that were never committed count too, and those that only other voters had are lost. The new cluster's terms
/// are later than the old one's, whose other nodes cannot join it with their files.
///
/// # Errors
/// If the files are damaged, have no cluster's state, or cannot be written.
pub fn found_anew(
    node: NodeId,
    disk: Box<dyn Disk>,
    storage: Option<Arc<dyn TableStorage>>,
    backup: Option<BackupOrigin>,
    unix_seconds: u64,
) -> Result<(), QuorumError> {
    let (store, snapshot) = QuorumStore::open(node, disk)?;
    let io_error = |source| QuorumError::Io { place: store.path().to_owned(), source };
    let (table, snapshot_end) = (storage.map(Table::new), snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id));
    let applied = AppliedLedger::new(&store, snapshot, watch::Sender::default())?;
    applied.check_table(&store, table.as_ref())?;
    let stored_index = table.as_ref().map_or(Ok(None), |table| table.storage().index()).map_err(io_error)?;
    // Entries of an earlier term than the snapshot's are left from before it was installed.
    let entries = store.entries(snapshot_end.map_or(0, |id| id.index + 1), u64::MAX, u64::MAX);
    for entry in entries.into_iter().take_while(|entry| Some(entry.log_id) > snapshot_end) {
        applied.apply(entry, table.as_ref());
    }
    if let Some((table, index)) = table.as_ref().zip(stored_index) {
        table.trim_memtable(index);
    }
    let (cluster, mut ledger) = match backup {
        Some(backup) => (Some(ClusterId::restored(&backup)), backup.ledger),
        None => (store.hard_state().cluster.map(ClusterId::recovered), LedgerState::clone(&applied.ledger())),
    };
    let Some(cluster) = cluster.filter(|_| ledger.terms_after != Term::default()) else {
        return Err(QuorumError::Config("the data directory has no state of a cluster"));
    };
    if ledger.has_table() && table.is_none() {
        return Err(QuorumError::Config("the cluster has entities: build this binary with the feature `entities`"));
    }

    let hard_state = store.hard_state();
    let last = store.last().max(snapshot_end);
    let term = hard_state.vote.map(|vote| vote.leader_id.term).max(last.map(|id| id.leader_id.term)).unwrap_or(0) + 1;
    let index = [store.last().map(|id| id.index), snapshot_end.map(|id| id.index), stored_index].into_iter().max();
    let last = LogId::new(CommittedLeaderId::new(term, node), index.flatten().unwrap_or(0) + 1);
    // The clock may be behind that of the old cluster's founder.
    let old_seconds = ledger.terms_after.0 / Term::before_founding(1, 0).0;
    ledger.apply(LedgerEntry::Founded(Term::before_founding(unix_seconds.max(old_seconds + 1), rand::random())));
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), Membership::new(vec![BTreeSet::from([node])], None)),
        snapshot_id: format!("{term}-{}", last.index + 1),
    };

    let mut disk = store.close();
    files::leave_cluster(hard_state, cluster, &ledger, last, &mut *disk).map_err(io_error)?;
    if let Some(table) = table.filter(|_| ledger.has_table()) {
        table.flush_blocking(last.index).map_err(io_error)?;
    }
    files::replace_history(&meta, &ledger, &mut *disk).map_err(io_error)
}
