//! Commits the batches of all hosts, and reads their loads.
//!
//! Rounds run one after the other: check the fences, commit the writes as one log entry, read, confirm the leader's
//! lease, answer. So a new owner's load sees every write of the former owner, and an entry of the scheduler waits for at
//! most one entry of entities.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use starling_quorum::{TableError, TableWrite};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Coordinator, Peer};
use crate::environment::ConnectError;
use crate::error::EntityError;
use crate::host::{BATCH_BYTES, BATCH_OPERATIONS_MAX};
use crate::ids::{KEY_BYTES_MAX, shard_of};
use crate::linger::Linger;
use crate::record::{due_key, record_key};
use crate::wire::{Batch, BatchDone, FromCoordinator};

/// The size above which a batch is malformed. A host stops at [`BATCH_BYTES`], plus one record.
const BATCH_BYTES_MAX: usize = 4 * BATCH_BYTES;
/// The largest number of batches of a round, which bounds the memory for their loads.
const ROUND_BATCHES_MAX: usize = 64;
/// The size of the records that are loaded for one batch.
const LOADED_BYTES: usize = 4 * 1024 * 1024;
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause before a node that has not answered is asked again whether it can store entities.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A batch whose indices and keys are valid.
pub(super) struct QueuedBatch {
    peer: Arc<Peer>,
    batch: Batch,
}

impl QueuedBatch {
    /// `None` if the batch is malformed.
    pub(super) fn new(peer: Arc<Peer>, batch: Batch) -> Option<QueuedBatch> {
        let is_in_shard = |fence: u32, key: &str| {
            key.len() <= KEY_BYTES_MAX
                && batch.fences.get(fence as usize).is_some_and(|fence| fence.shard == shard_of(key))
        };
        let is_valid = batch.fences.len().max(batch.loads.len()).max(batch.writes.len()) <= BATCH_OPERATIONS_MAX
            && batch.fences.iter().all(|fence| (fence.type_index as usize) < peer.type_names.len())
            && batch.loads.iter().all(|(fence, key)| is_in_shard(*fence, key))
            && batch.writes.iter().all(|write| is_in_shard(write.fence, &write.key))
            && !peer.has_batch.swap(true, Ordering::SeqCst);
        is_valid.then_some(QueuedBatch { peer, batch }).filter(|queued| queued.bytes() <= BATCH_BYTES_MAX)
    }

    /// Its share of a round.
    fn bytes(&self) -> usize {
        let writes = self.batch.writes.iter().map(|write| write.bytes(self.type_name(write.fence)));
        writes.sum::<usize>() + BATCH_BYTES / ROUND_BATCHES_MAX
    }

    fn type_name(&self, fence: u32) -> &str {
        &self.peer.type_names[self.batch.fences[fence as usize].type_index as usize]
    }

    /// For each fence, whether the host still owns its shard.
    fn check_fences(&self, coordinator: &Coordinator) -> Vec<bool> {
        let state = coordinator.state.lock();
        let is_owner = |(index, fence)| state.placement.is_owner(self.peer.node, self.type_name(index), fence);
        (0..).zip(self.batch.fences.iter().copied()).map(|fence| is_owner(fence) || !coordinator.is_fencing).collect()
    }

    fn add_writes(&self, is_current: &[bool], rows: &mut Vec<TableWrite>) {
        for write in self.batch.writes.iter().filter(|write| is_current[write.fence as usize]) {
            let (type_name, key) = (self.type_name(write.fence), &write.key);
            rows.push((record_key(type_name, key), write.record.clone()));
            if write.old_due_ms != write.new_due_ms {
                rows.extend(write.old_due_ms.map(|due_ms| (due_key(due_ms, type_name, key), None)));
                rows.extend(write.new_due_ms.map(|due_ms| (due_key(due_ms, type_name, key), Some(Bytes::new()))));
            }
        }
    }

    async fn load(&self, coordinator: &Coordinator) -> Result<Vec<Option<Bytes>>, EntityError> {
        if self.batch.loads.is_empty() {
            return Ok(Vec::new());
        }
        let keys = self.batch.loads.iter().map(|(fence, key)| record_key(self.type_name(*fence), key)).collect();
        coordinator.quorum.read_table(keys, LOADED_BYTES).await.map_err(|error| EntityError::Load(error.to_string()))
    }
}

/// Returns when this node no longer leads.
pub(super) async fn run(coordinator: &Coordinator, mut queue: mpsc::Receiver<QueuedBatch>) -> Option<()> {
    let mut linger = Linger::default();
    loop {
        let batches = next_round(&mut queue, &linger).await?;
        let started = Instant::now();
        let answers = match create_table(coordinator).await? {
            Ok(()) => run_round(coordinator, &batches).await?,
            // A host writes only what it has loaded, so it has nothing else.
            Err(reason) => Vec::from_iter(batches.iter().map(|queued| BatchDone {
                is_current: vec![queued.batch.writes.is_empty(); queued.batch.fences.len()],
                loaded: Err(EntityError::Unsupported(reason.clone())),
            })),
        };
        linger.record(batches.iter().map(|queued| queued.batch.writes.len()).sum(), started.elapsed());
        for (queued, done) in batches.iter().zip(answers) {
            queued.peer.has_batch.store(false, Ordering::SeqCst);
            queued.peer.outbox.push(&FromCoordinator::BatchDone(done));
        }
    }
}

async fn next_round(queue: &mut mpsc::Receiver<QueuedBatch>, linger: &Linger) -> Option<Vec<QueuedBatch>> {
    let mut next = Some(queue.recv().await?);
    let (mut batches, mut bytes, mut writes, deadline) = (Vec::new(), 0, 0, linger.deadline());
    while let Some(queued) = next.take() {
        (bytes, writes) = (bytes + queued.bytes(), writes + queued.batch.writes.len());
        batches.push(queued);
        next = match linger.is_large(writes) {
            _ if bytes >= BATCH_BYTES => None,
            true => queue.try_recv().ok(),
            false => timeout_at(deadline, queue.recv()).await.ok().flatten(),
        };
    }
    Some(batches)
}

async fn run_round(coordinator: &Coordinator, batches: &[QueuedBatch]) -> Option<Vec<BatchDone>> {
    let checks: Vec<Vec<bool>> = batches.iter().map(|queued| queued.check_fences(coordinator)).collect();
    let mut rows = Vec::new();
    batches.iter().zip(&checks).for_each(|(queued, is_current)| queued.add_writes(is_current, &mut rows));
    if !rows.is_empty() {
        coordinator.quorum.write_table(coordinator.raft_term, rows).await.ok()?;
    }
    let mut answers = Vec::new();
    for (queued, is_current) in batches.iter().zip(checks) {
        answers.push(BatchDone { is_current, loaded: queued.load(coordinator).await });
    }
    // A later leader may have other owners and other states.
    while !coordinator.has_leader_lease() {
        sleep(LEASE_POLL_INTERVAL).await;
    }
    Some(answers)
}

/// Creates the table on first use, or returns the reason why the cluster cannot have one.
async fn create_table(coordinator: &Coordinator) -> Option<Result<(), String>> {
    while !coordinator.quorum.ledger().has_table() {
        let problem = match coordinator.node.environment.check_protocol().await {
            Err(ConnectError::Unsupported(reason)) => return Some(Err(reason)),
            Err(ConnectError::Unavailable(reason)) => reason,
            Ok(()) => match coordinator.quorum.create_table(coordinator.raft_term).await {
                Ok(()) => break,
                Err(TableError::NoStorage(node)) => {
                    return Some(Err(format!(
                        "node {node} may vote, and cannot store durable entities: give it a data directory and build it \
                         with the feature `entities`, or start it in the role `worker` or `service`"
                    )));
                }
                Err(TableError::NotLeader) => return None,
                Err(error) => error.to_string(),
            },
        };
        tracing::warn!(problem, "the store of entities cannot be created yet");
        sleep(RETRY_INTERVAL).await;
    }
    Some(Ok(()))
}
