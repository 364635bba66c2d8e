//! Copies the table to a member, ahead of a snapshot of the ledger. The member stages the pages, and names the next one
//! in each answer, so an interrupted transfer resumes.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;

use super::{Row, Table};
use crate::network::{CallError, QuorumRpc};
use crate::raft::Vote;
use crate::wire::{QuorumAnswer, QuorumRequest};

/// The approximate size of a page.
const PAGE_BYTES: usize = 1024 * 1024;

/// A range of the leader's table.
#[derive(Serialize, Deserialize)]
pub(crate) struct TablePage {
    pub(crate) vote: Vote,
    /// The last log index of the snapshot. No row is older.
    index: u64,
    /// The range starts after this key. Keys are never empty, so the first page has the empty one.
    after: Bytes,
    rows: Vec<Row>,
    /// The last key of the range. `None` in the last page.
    limit: Option<Bytes>,
}

/// The answer to a [`TablePage`].
#[derive(Serialize, Deserialize)]
pub(crate) enum TransferProgress {
    /// The member needs the rows after this key.
    ContinueAfter(Bytes),
    /// The member's storage has reached the snapshot's index.
    Complete,
}

impl Table {
    /// Stages a page if it is the next one. The last page replaces the table.
    pub(crate) fn receive_page(&self, page: &TablePage) -> io::Result<TransferProgress> {
        let mut staged = self.staged.lock();
        if self.storage.index()? >= Some(page.index) {
            return Ok(TransferProgress::Complete);
        }
        let cursor = staged.clone().filter(|(index, _)| *index == page.index).map(|(_, key)| key).unwrap_or_default();
        if cursor != page.after {
            return Ok(TransferProgress::ContinueAfter(cursor));
        }
        // After an error, the content of the staged table is unknown.
        *staged = None;
        self.storage.stage(cursor.is_empty(), &page.rows)?;
        let Some(limit) = page.limit.clone() else {
            self.storage.promote(page.index)?;
            return Ok(TransferProgress::Complete);
        };
        *staged = Some((page.index, limit.clone()));
        Ok(TransferProgress::ContinueAfter(limit))
    }
}

impl QuorumRpc {
    /// Sends pages until the member's storage has reached `index`. Does nothing in a cluster without a table.
    pub(crate) async fn send_table(&self, to: NodeId, vote: Vote, index: u64) -> Result<(), CallError> {
        let Some(table) = self.table.as_ref().filter(|_| self.store.hard_state().needs_table()) else { return Ok(()) };
        let mut after = Bytes::new();
        loop {
            let start = after.clone();
            let scanned = self.read_repairing(table, move |table| table.scan(&start, None, PAGE_BYTES)).await;
            let (rows, limit) = scanned.map_err(|error| CallError::Failed(error.to_string()))?;
            let page = TablePage { vote, index, after, rows, limit };
            match self.send_request(to, QuorumRequest::TablePage(page)).await? {
                QuorumAnswer::TablePage(TransferProgress::ContinueAfter(key)) => after = key,
                QuorumAnswer::TablePage(TransferProgress::Complete) => return Ok(()),
                _ => return Err(CallError::Failed("the response does not match the request".to_owned())),
            }
        }
    }
}
