//! The Raft state machine, which applies committed entries to the ledger.

use std::io::Cursor;
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, StorageIOError};
use parking_lot::{Mutex, MutexGuard};
use starling_core::protocol::{LedgerEntry, LedgerState};
use tokio::sync::watch;

use crate::error::QuorumError;
use crate::raft::{LogId, RaftEntry, RaftSnapshot, SnapshotMeta, StorageError, StoredMembership, Types};
use crate::store::{QuorumStore, SNAPSHOT, SavedSnapshot, WritePriority};
use crate::table::Table;

/// The ledger with all entries that this node has applied.
pub(crate) struct AppliedLedger {
    state: Mutex<AppliedState>,
    /// The number of applied entries, which is one more than the index of the last one.
    pub(crate) count: watch::Sender<u64>,
}

#[derive(Clone, Default)]
struct AppliedState {
    ledger: Arc<LedgerState>,
    last: Option<LogId>,
    membership: StoredMembership,
    snapshot: Option<(SnapshotMeta, Arc<Vec<u8>>)>,
}

impl AppliedLedger {
    /// The ledger of a snapshot, or an empty one.
    pub(crate) fn new(
        store: &QuorumStore,
        snapshot: Option<SavedSnapshot>,
        count: watch::Sender<u64>,
    ) -> Result<AppliedLedger, QuorumError> {
        let state = match snapshot {
            None => AppliedState::default(),
            Some((meta, bytes)) => AppliedState::from_snapshot(meta, Arc::new(bytes)).map_err(|error| {
                QuorumError::Damaged { place: format!("{}/{SNAPSHOT}", store.path()), what: error.to_string() }
            })?,
        };
        count.send_replace(state.count());
        Ok(AppliedLedger { state: Mutex::new(state), count })
    }

    /// Fails unless `table` has everything that this node's snapshot and log need.
    pub(crate) fn check_table(&self, store: &QuorumStore, table: Option<&Table>) -> Result<(), QuorumError> {
        if !store.hard_state().needs_table() {
            return Ok(());
        }
        let storage = table.map(Table::storage).ok_or(QuorumError::Config(
            "the data directory has the state of entities: build this binary with the feature `entities`",
        ))?;
        let place = storage.display_path();
        let index = storage.index().map_err(|source| match source.kind() {
            std::io::ErrorKind::InvalidData => QuorumError::Damaged { place: place.clone(), what: source.to_string() },
            _ => QuorumError::Io { place: place.clone(), source },
        })?;
        let state = self.state();
        if state.ledger.has_table() && index < state.last.map(|id| id.index) {
            return Err(QuorumError::Damaged { place, what: "it is missing or older than the snapshot".to_owned() });
        }
        Ok(())
    }

    pub(crate) fn ledger(&self) -> Arc<LedgerState> {
        Arc::clone(&self.state().ledger)
    }

    /// The last membership that is known to be committed.
    pub(crate) fn membership(&self) -> StoredMembership {
        self.state().membership.clone()
    }

    /// Applies an entry, and passes its writes to the table.
    pub(crate) fn apply(&self, entry: RaftEntry, table: Option<&Table>) {
        let mut state = self.state();
        state.last = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(LedgerEntry::Table(batch)) => {
                if let Some(table) = table.filter(|_| batch.term.0 == entry.log_id.leader_id.term) {
                    table.apply(entry.log_id.index, &batch);
                }
                // This may copy the whole ledger.
                if !state.ledger.has_table() {
                    Arc::make_mut(&mut state.ledger).apply(LedgerEntry::Table(batch));
                }
            }
            EntryPayload::Normal(change) => Arc::make_mut(&mut state.ledger).apply(change),
            EntryPayload::Membership(members) => state.membership = StoredMembership::new(Some(entry.log_id), members),
        }
    }

    fn state(&self) -> MutexGuard<'_, AppliedState> {
        self.state.lock()
    }
}

impl AppliedState {
    fn from_snapshot(meta: SnapshotMeta, bytes: Arc<Vec<u8>>) -> Result<AppliedState, postcard::Error> {
        Ok(AppliedState {
            ledger: Arc::new(postcard::from_bytes(&bytes)?),
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
            snapshot: Some((meta, bytes)),
        })
    }

    fn count(&self) -> u64 {
        self.last.map_or(0, |id| id.index + 1)
    }
}

/// The state machine that openraft drives: the ledger, the table, and the files for snapshots.
#[derive(Clone)]
pub(crate) struct LedgerStateMachine {
    pub(crate) store: Arc<QuorumStore>,
    pub(crate) applied: Arc<AppliedLedger>,
    pub(crate) table: Option<Arc<Table>>,
}

impl RaftSnapshotBuilder<Types> for LedgerStateMachine {
    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, StorageError> {
        let state = self.applied.state().clone();
        let storage_error = |error: &(dyn std::error::Error + 'static)| {
            StorageError::from(StorageIOError::write_snapshot(None, openraft::AnyError::error(error.to_string())))
        };
        if let Some((table, last)) = self.table.as_ref().zip(state.last).filter(|_| state.ledger.has_table()) {
            table.flush(last.index, &self.store).await.map_err(|error| storage_error(&error))?;
        }
        let bytes = Arc::new(postcard::to_stdvec(&*state.ledger).map_err(|error| storage_error(&error))?);
        let meta = SnapshotMeta {
            last_log_id: state.last,
            snapshot_id: format!("{}-{}", state.last.map_or(0, |id| id.leader_id.term), state.count()),
            last_membership: state.membership,
        };
        let saved = self.store.save_snapshot(WritePriority::Background, meta.clone(), Arc::clone(&bytes)).await;
        saved.map_err(|error| storage_error(&error))?;
        {
            let mut state = self.applied.state();
            // A later snapshot may have come from the leader in the meantime.
            if state.snapshot.as_ref().is_none_or(|(last, _)| last.last_log_id <= meta.last_log_id) {
                state.snapshot = Some((meta.clone(), Arc::clone(&bytes)));
            }
        }
        Ok(RaftSnapshot { meta, snapshot: Box::new(Cursor::new(bytes.to_vec())) })
    }
}

impl RaftStateMachine<Types> for LedgerStateMachine {
    type SnapshotBuilder = LedgerStateMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        let state = self.applied.state();
        Ok((state.last, state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>, StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let results = entries.into_iter().map(|entry| self.applied.apply(entry, self.table.as_deref())).collect();
        self.applied.count.send_replace(self.applied.state().count());
        Ok(results)
    }

    async fn get_snapshot_builder(&mut self) -> LedgerStateMachine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let bytes = Arc::new(snapshot.into_inner());
        let state = AppliedState::from_snapshot(meta.clone(), Arc::clone(&bytes)).map_err(|error| {
            self.store.mark_failed(format!("a snapshot that cannot be read: {error}"));
            StorageIOError::read_snapshot(Some(meta.signature()), &error)
        })?;
        let required = self.store.require_format(state.ledger.protocol(), state.ledger.has_table()).await;
        required.map_err(|error| StorageIOError::write_snapshot(Some(meta.signature()), &error))?;
        let saved = self.store.save_snapshot(WritePriority::Blocking, meta.clone(), bytes).await;
        saved.map_err(|error| StorageIOError::write_snapshot(Some(meta.signature()), &error))?;
        if let Some((table, last)) = self.table.as_ref().zip(state.last) {
            table.trim_memtable(last.index);
        }
        self.applied.count.send_replace(state.count());
        *self.applied.state() = state;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, StorageError> {
        let snapshot = self.applied.state().snapshot.clone();
        Ok(snapshot.map(|(meta, bytes)| RaftSnapshot { meta, snapshot: Box::new(Cursor::new(bytes.to_vec())) }))
    }
}
