//! Implements openraft's log storage traits on top of [`QuorumStore`].

use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader, StorageIOError};

use crate::raft::{LogId, RaftEntry, StorageError, Types, Vote};
use crate::store::QuorumStore;

/// The approximate number of bytes of entries in one request. A single entry may be larger.
const BATCH_BYTES: u64 = 1024 * 1024;

/// A handle to the log.
///
/// Openraft 0.9 replicates an entry only after the leader's append has completed, so a commit would take two syncs in
/// series. The leader therefore reports its own new entries as flushed at once, and syncs them in the background.
/// Openraft may then count an entry as committed too early. That has no effect before the sync has ended, because
/// everything that follows from a commit waits for the sync, and fails with it:
///
/// - This node applies the entry, and answers its proposer, only after `save_committed`.
/// - Other members learn of the commit only from requests, which [`RaftPeer`](crate::network::RaftPeer) holds back.
/// - This node votes for another one, or follows it, only after `save_vote`.
///
/// A leader that crashes may lose entries that its followers have. It never leads in that term again, so it cannot
/// write other entries with the same ids.
#[derive(Clone)]
pub(crate) struct Log(pub(crate) Arc<QuorumStore>);

impl Log {
    /// Returns whether this node has proposed the entries as the current leader. A follower's answer promises that its
    /// entries are on disk. Changes of membership are rare, and are not synced in the background either.
    fn are_own_proposals(&self, entries: &[RaftEntry]) -> bool {
        let vote = self.0.hard_state().vote;
        entries.iter().all(|entry| {
            matches!(entry.payload, EntryPayload::Normal(_))
                && vote == Some(Vote::new_committed(entry.log_id.leader_id.term, self.0.node))
        })
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<RaftEntry>, StorageError> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(to) => *to,
            Bound::Unbounded => u64::MAX,
        };
        Ok(self.0.entries(from, to, u64::MAX))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<RaftEntry>, StorageError> {
        Ok(self.0.entries(start, end, BATCH_BYTES))
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        Ok(LogState { last_purged_log_id: self.0.purged(), last_log_id: self.0.last() })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.0.save_vote(*vote).await.map_err(|error| StorageIOError::write_vote(&error).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        // A restarted leader must not resume its term: its leader state was lost with the process.
        let uncommit =
            |vote: Vote| Vote { committed: vote.committed && vote.leader_id.voted_for != Some(self.0.node), ..vote };
        Ok(self.0.hard_state().vote.map(uncommit))
    }

    /// Stores nothing. Openraft awaits this call before it applies the entries, and handles nothing meanwhile.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let Some(committed) = committed else { return Ok(()) };
        self.0.wait_until_synced(committed.index).await.map_err(|error| StorageIOError::write_logs(&error).into())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = Vec::from_iter(entries);
        let appended = match self.are_own_proposals(&entries) {
            true => self.0.append_in_background(entries).await,
            false => self.0.append(entries).await,
        };
        match appended {
            Ok(()) => {
                callback.log_io_completed(Ok(()));
                Ok(())
            }
            Err(error) => Err(StorageIOError::write_logs(&error).into()),
        }
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.0.truncate(log_id.index).await.map_err(|error| StorageIOError::write_logs(&error).into())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.0.purge(log_id).await.map_err(|error| StorageIOError::write_logs(&error).into())
    }
}
