//! The leader's reads and writes of the table.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use starling_core::ids::{NodeId, Term};
use starling_core::protocol::{LedgerEntry, TableBatch};
use thiserror::Error;
use tokio::time::{Instant, sleep};

use super::{Row, Table, TableWrite, damaged_key};
use crate::compaction::LOG_BYTES_STALL;
use crate::node::Quorum;
use crate::wire::{QuorumAnswer, QuorumRequest};

/// The interval at which a stalled write checks the size of the log.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why an operation on the table has failed.
#[derive(Debug, Error)]
pub enum TableError {
    /// A node that votes, or may be promoted, has no [storage](crate::QuorumConfig::table). Nothing was changed.
    #[error("node {0} may vote, and has no storage for the table")]
    NoStorage(NodeId),
    /// A member did not say whether it has a storage. Nothing was changed; retry.
    #[error("node {0} may vote, and does not answer")]
    NoAnswer(NodeId),
    /// This node no longer leads in the term. A write may still be committed.
    #[error("this node is not the leader")]
    NotLeader,
    /// A row fails its checksum, and no other member has sent an intact copy.
    #[error("{0}, and no other node has an intact copy")]
    Damaged(#[source] io::Error),
    /// The storage could not be read; retry.
    #[error("the table cannot be read: {0}")]
    Io(#[from] io::Error),
}

impl Quorum {
    /// Creates the table, unless the cluster has one. From then on, nodes without a storage neither vote nor lead.
    /// Every node must speak protocol 11.
    pub async fn create_table(&self, term: Term) -> Result<(), TableError> {
        let shared = self.shared();
        if self.ledger().has_table() {
            return Ok(());
        }
        self.table()?;
        // Voters without a storage would stop the ledger, so none may be promoted meanwhile.
        let _membership_guard = shared.membership_lock.lock().await;
        let membership = shared.metrics().membership_config;
        let may_vote = |node: &NodeId| {
            membership.voter_ids().any(|voter| voter == *node)
                || shared.rpc.lease.has_acked(term.0, *node, Instant::now(), shared.config.timeouts.lease)
        };
        let others = membership.nodes().map(|(node, _)| *node).filter(|node| *node != shared.config.node);
        let shared = &shared;
        let probe = |node| async move { (node, shared.rpc.send_request(node, QuorumRequest::HasTableStorage).await) };
        for (node, answer) in join_all(others.map(probe)).await {
            match answer {
                Ok(QuorumAnswer::HasTableStorage(true)) => {}
                Ok(QuorumAnswer::HasTableStorage(false)) => return Err(TableError::NoStorage(node)),
                _ if may_vote(&node) => return Err(TableError::NoAnswer(node)),
                _ => {}
            }
        }
        self.commit_batch(TableBatch { term, writes: Vec::new() }).await
    }

    /// Commits writes atomically to the [created](Quorum::create_table) table, if this node leads in `term`. Keys must
    /// not be empty.
    ///
    /// This has no timeout, so a leader always knows the outcome. It waits without a quorum, while the disk is full,
    /// and while the log grows faster than it is compacted.
    pub async fn write_table(&self, term: Term, writes: Vec<TableWrite>) -> Result<(), TableError> {
        while self.is_log_stalled() && self.shared().is_running() {
            sleep(STALL_POLL_INTERVAL).await;
        }
        self.commit_batch(TableBatch { term, writes }).await
    }

    async fn commit_batch(&self, batch: TableBatch) -> Result<(), TableError> {
        let term = batch.term;
        let shared = self.shared();
        // The node may have left the term's cluster.
        if !shared.is_elected(&shared.metrics()) {
            return Err(TableError::NotLeader);
        }
        match shared.raft.client_write(LedgerEntry::Table(Arc::new(batch))).await {
            Ok(response) if response.log_id.leader_id.term == term.0 => Ok(()),
            _ => Err(TableError::NotLeader),
        }
    }

    /// The values of the first keys, as many as fit in about `bytes_max`, and at least one. They are current if this
    /// node has the [leader lease](Quorum::has_leader_lease) of one term before and after the call.
    ///
    /// An error concerns only the first key.
    pub async fn read_table(&self, keys: Vec<Bytes>, bytes_max: usize) -> Result<Vec<Option<Bytes>>, TableError> {
        let read = move |table: &Table| {
            let (mut values, mut bytes) = (Vec::new(), 0);
            for key in &keys {
                let value = match table.get(key) {
                    Ok(value) => value,
                    Err(error) if values.is_empty() => return Err(error),
                    Err(_) => break,
                };
                bytes += value.as_ref().map_or(0, Bytes::len);
                values.push(value);
                if bytes >= bytes_max {
                    break;
                }
            }
            Ok(values)
        };
        self.read_verified(read).await
    }

    /// The first rows between two keys, both excluded, and the key after which further rows may follow. The rows have
    /// at most about twice `bytes_max`.
    pub async fn scan_table(
        &self,
        after: Bytes,
        end: Bytes,
        bytes_max: usize,
    ) -> Result<(Vec<Row>, Option<Bytes>), TableError> {
        self.read_verified(move |table| table.scan(&after, Some(&end), bytes_max)).await
    }

    /// As [`scan_table`](Quorum::scan_table), without the values. A damaged row that cannot be repaired ends the page
    /// instead of failing it. Its key is included, and may itself be damaged, so use the keys only as hints.
    pub async fn scan_table_keys(
        &self,
        after: Bytes,
        mut end: Bytes,
        bytes_max: usize,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), TableError> {
        let mut damaged: Option<Bytes> = None;
        let (rows, limit) = loop {
            match self.scan_table(after.clone(), end.clone(), bytes_max).await {
                Err(TableError::Damaged(error)) => {
                    damaged = damaged_key(&error).filter(|key| *key > after && *key < end);
                    end = damaged.clone().ok_or(TableError::Damaged(error))?;
                }
                page => break page?,
            }
        };
        let mut keys: Vec<Bytes> = rows.into_iter().map(|(key, _)| key).collect();
        if limit.is_none() {
            keys.extend(damaged.clone());
        }
        Ok((keys, limit.or(damaged)))
    }

    async fn read_verified<T: Send + 'static>(
        &self,
        read: impl Fn(&Table) -> io::Result<T> + Clone + Send + 'static,
    ) -> Result<T, TableError> {
        let outcome = self.shared().rpc.read_repairing(&self.table()?, read).await;
        outcome.map_err(|error| match damaged_key(&error) {
            Some(_) => TableError::Damaged(error),
            None => TableError::Io(error),
        })
    }

    /// The disk's error, while writes to the table wait for disk space on this node.
    pub fn table_disk_full(&self) -> Option<String> {
        let flush_error = || self.table().ok()?.disk_full.lock().clone().filter(|_| self.is_log_stalled());
        self.shared().store.disk_full().or_else(flush_error)
    }

    fn is_log_stalled(&self) -> bool {
        self.shared().store.log_size(0).0 > LOG_BYTES_STALL
    }

    /// The sizes of this node's table and of its log on disk, in bytes.
    pub fn disk_bytes(&self) -> (u64, u64) {
        (self.table().map_or(0, |table| table.storage.disk_bytes()), self.shared().store.log_size(0).0)
    }

    fn table(&self) -> Result<Arc<Table>, TableError> {
        let shared = self.shared();
        shared.rpc.table.clone().ok_or(TableError::NoStorage(shared.config.node))
    }
}
