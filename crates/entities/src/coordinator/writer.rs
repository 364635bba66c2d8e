//! Commits the batches of all hosts, and reads their loads.
//!
//! Rounds run one after the other: check the fences, commit the writes as one log entry, read, confirm the leader's
//! lease, answer. So a new owner's load sees every write of the former owner, and an entry of the scheduler waits for at
//! most one entry of entities.
//!
//! A round may have several batches of one host. They keep their order, within the entry too, where the last write of a
//! row counts. An epoch that has ended never returns, so once a batch is refused for a shard, so are all later ones.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use starling_quorum::{TableError, TableWrite};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::admin::AdminJob;
use super::backups::BackupProgress;
use super::post_office::read_inbox;
use super::{Coordinator, Peer, State, feeds, keys};
use crate::error::EntityError;
use crate::host::{BATCH_BYTES, BATCH_OPERATIONS_MAX, batches_in_flight_max};
use crate::ids::{KEY_BYTES_MAX, MessageId, NAME_BYTES_MAX, shard_of};
use crate::linger::Linger;
use crate::mail::MailChange;
use crate::record::{Record, due_key, record_key};
use crate::wire::{Batch, BatchDone, BatchMail, FoundKeys, FromCoordinator, InboxPage};

/// The size above which a batch is malformed. A host stops at [`BATCH_BYTES`], plus one record and its mail.
const BATCH_BYTES_MAX: usize = 8 * BATCH_BYTES;
/// The largest number of batches of a round.
const ROUND_BATCHES_MAX: usize = 1024;
/// The same for batches that read, which bounds the memory for what they read.
const ROUND_READING_BATCHES_MAX: usize = 64;
/// A round waits to fill up only if a recent one had this many writes. Smaller rounds gain less than the wait costs.
const LINGER_WRITES_MIN: usize = 8;
/// The size of the records that are loaded for one batch.
const LOADED_BYTES: usize = 4 * 1024 * 1024;
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause before a node that has not answered is asked again whether it can store entities.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after expired keys and the marks of removed feeds have all been deleted.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The number of deleted rows from which a sweep has probably left some.
const LARGE_SWEEP_ROWS: usize = 512;

/// A batch whose indices and keys are valid.
pub(super) struct QueuedBatch {
    peer: Arc<Peer>,
    batch: Batch,
    mail: BatchMail,
    /// The ids of the idempotency keys to look up.
    keys: Vec<MessageId>,
}

impl QueuedBatch {
    /// `None` if the batch is malformed.
    pub(super) fn new(peer: Arc<Peer>, batch: Batch, mail: BatchMail, keys: Vec<MessageId>) -> Option<QueuedBatch> {
        let is_valid_change = |(write, change): &(u32, MailChange)| {
            let entity = match change {
                MailChange::Post(entity, _) => Some(entity),
                MailChange::SetAside(letter) => Some(&letter.entity),
                MailChange::Consume(_) | MailChange::StoreKey(..) => None,
            };
            (*write as usize) < batch.writes.len()
                && entity
                    .is_none_or(|entity| entity.type_name.len() <= NAME_BYTES_MAX && entity.key.len() <= KEY_BYTES_MAX)
        };
        let is_in_shard = |fence: u32, key: &str| {
            key.len() <= KEY_BYTES_MAX
                && batch.fences.get(fence as usize).is_some_and(|fence| fence.shard == shard_of(key))
        };
        let is_valid = batch.fences.len().max(batch.loads.len()).max(batch.writes.len()).max(mail.reads.len())
            <= BATCH_OPERATIONS_MAX
            && keys.len() <= BATCH_OPERATIONS_MAX
            && batch.fences.iter().all(|fence| (fence.type_index as usize) < peer.type_names.len())
            && batch.loads.iter().all(|(fence, key)| is_in_shard(*fence, key))
            && batch.writes.iter().all(|write| is_in_shard(write.fence, &write.key))
            && mail.reads.iter().all(|(fence, key, _)| is_in_shard(*fence, key))
            && mail.changes.iter().all(is_valid_change)
            && peer.unanswered_batches.fetch_add(1, Ordering::SeqCst) < batches_in_flight_max(peer.protocol);
        is_valid.then_some(QueuedBatch { peer, batch, mail, keys }).filter(|queued| queued.bytes() <= BATCH_BYTES_MAX)
    }

    /// Its share of a round.
    fn bytes(&self) -> usize {
        let writes = self.batch.writes.iter().map(|write| write.bytes(self.type_name(write.fence)));
        let mail = self.mail.changes.iter().map(|(write, change)| {
            let (type_name, key) = self.writer_of(*write);
            change.bytes(type_name.len() + key.len())
        });
        let has_reads = !(self.batch.loads.is_empty() && self.mail.reads.is_empty() && self.keys.is_empty());
        let batches_max = if has_reads { ROUND_READING_BATCHES_MAX } else { ROUND_BATCHES_MAX };
        writes.chain(mail).sum::<usize>() + BATCH_BYTES / batches_max
    }

    /// The type and the key of a write.
    fn writer_of(&self, write: u32) -> (&str, &str) {
        let write = &self.batch.writes[write as usize];
        (self.type_name(write.fence), &write.key)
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

    fn add_mail(&self, is_current: &[bool], state: &mut State, rows: &mut Vec<TableWrite>) {
        for (write, change) in &self.mail.changes {
            if is_current[self.batch.writes[*write as usize].fence as usize] {
                state.write_mail(self.writer_of(*write), change, rows);
            }
        }
    }

    /// Notes the versions of the written states, since a borrowed shard has a later one than is hosted.
    fn note_versions(&self, is_current: &[bool], state: &mut State) {
        if state.roster.rollouts.is_empty() {
            return;
        }
        for write in self.batch.writes.iter().filter(|write| is_current[write.fence as usize]) {
            if let Some(version) = write.record.as_deref().and_then(Record::peek_version) {
                state.versions.note_state(self.type_name(write.fence), version);
            }
        }
    }

    /// The pages of the first reads.
    async fn read_inboxes(&self, coordinator: &Coordinator) -> Vec<InboxPage> {
        let (mut pages, mut bytes) = (Vec::new(), 0);
        for (fence, key, after) in &self.mail.reads {
            let page = read_inbox(&coordinator.quorum, self.type_name(*fence), key, *after).await;
            bytes += page.posts.iter().map(|(_, post)| post.content.bytes()).sum::<usize>();
            pages.push(page);
            if bytes >= LOADED_BYTES {
                break;
            }
        }
        pages
    }

    async fn find_keys(&self, coordinator: &Coordinator) -> Option<FoundKeys> {
        if self.keys.is_empty() {
            return None;
        }
        let rows = keys::read(&coordinator.quorum, &self.keys).await;
        Some(FoundKeys { rows, total_bytes: coordinator.state.lock().keys.bytes })
    }

    async fn load(&self, coordinator: &Coordinator) -> Result<Vec<Option<Bytes>>, EntityError> {
        if self.batch.loads.is_empty() {
            return Ok(Vec::new());
        }
        let keys = self.batch.loads.iter().map(|(fence, key)| record_key(self.type_name(*fence), key)).collect();
        coordinator.read_records(keys, LOADED_BYTES).await.map_err(|error| EntityError::Load(error.to_string()))
    }
}

/// What a round has done and read for one batch.
type BatchResult = (BatchDone, Vec<InboxPage>, Option<FoundKeys>);

/// The only writer of the table.
pub(super) struct Writer<'a> {
    pub(super) coordinator: &'a Coordinator,
    /// The backups in progress.
    pub(super) backups: Vec<Weak<Mutex<BackupProgress>>>,
    linger: Linger,
}

/// Returns when this node no longer leads.
pub(super) async fn run(
    coordinator: &Coordinator,
    mut queue: mpsc::Receiver<QueuedBatch>,
    mut admin_jobs: mpsc::Receiver<AdminJob>,
) -> Option<()> {
    let mut writer = Writer { coordinator, backups: Vec::new(), linger: Linger::new(LINGER_WRITES_MIN) };
    let mut sweep_timer = pin!(sleep(SWEEP_INTERVAL));
    loop {
        tokio::select! {
            biased;
            () = &mut sweep_timer => {
                let pause = writer.sweep().await?;
                sweep_timer.as_mut().reset(Instant::now() + pause);
            }
            first = queue.recv() => {
                let batches = fill_round(first?, &mut queue, &writer.linger).await;
                writer.run_round(&batches).await?;
                // Rounds and jobs take turns.
                if let Ok(job) = admin_jobs.try_recv() {
                    writer.run_admin_job(job).await?;
                }
            }
            job = admin_jobs.recv() => writer.run_admin_job(job?).await?,
            () = coordinator.metadata_changed.notified() => writer.commit(Vec::new()).await?,
        }
    }
}

async fn fill_round(first: QueuedBatch, queue: &mut mpsc::Receiver<QueuedBatch>, linger: &Linger) -> Vec<QueuedBatch> {
    let mut next = Some(first);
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
    batches
}

impl Writer<'_> {
    async fn run_round(&mut self, batches: &[QueuedBatch]) -> Option<()> {
        let started = Instant::now();
        let answers = match create_table(self.coordinator).await? {
            Ok(()) => self.write_and_read(batches).await?,
            // A host writes only what it has loaded, so it has nothing else.
            Err(reason) => Vec::from_iter(batches.iter().map(|queued| {
                let is_current = vec![queued.batch.writes.is_empty(); queued.batch.fences.len()];
                (BatchDone { is_current, loaded: Err(EntityError::Unsupported(reason.clone())) }, Vec::new(), None)
            })),
        };
        self.linger.record(batches.iter().map(|queued| queued.batch.writes.len()).sum(), started.elapsed());
        for (queued, (done, pages, keys)) in batches.iter().zip(answers) {
            queued.peer.unanswered_batches.fetch_sub(1, Ordering::SeqCst);
            if let Some(keys) = keys {
                queued.peer.outbox.push(&FromCoordinator::FoundKeys(keys));
            }
            queued.peer.outbox.push(&match pages.is_empty() {
                true => FromCoordinator::BatchDone(done),
                false => {
                    let origins = pages.iter().flat_map(|page| &page.posts).map(|(_, post)| post.origin).collect();
                    FromCoordinator::MailBatchDoneWithOrigins(done, pages, origins)
                }
            });
        }
        Some(())
    }

    async fn write_and_read(&mut self, batches: &[QueuedBatch]) -> Option<Vec<BatchResult>> {
        let coordinator = self.coordinator;
        let checks: Vec<Vec<bool>> = batches.iter().map(|queued| queued.check_fences(coordinator)).collect();
        let mut rows = Vec::new();
        for (queued, is_current) in batches.iter().zip(&checks) {
            queued.add_writes(is_current, &mut rows);
            queued.note_versions(is_current, &mut coordinator.state.lock());
            queued.add_mail(is_current, &mut coordinator.state.lock(), &mut rows);
        }
        self.commit(rows).await?;
        let mut answers = Vec::new();
        for (queued, is_current) in batches.iter().zip(checks) {
            let done = BatchDone { is_current, loaded: queued.load(coordinator).await };
            answers.push((done, queued.read_inboxes(coordinator).await, queued.find_keys(coordinator).await));
        }
        coordinator.wait_for_lease().await;
        Some(answers)
    }

    /// Deletes a page of expired keys and one of obsolete marks, and returns the pause before the next sweep.
    async fn sweep(&mut self) -> Option<Duration> {
        let (started, mut rows) = (Instant::now(), Vec::new());
        for page in [keys::expire(self.coordinator).await, feeds::delete_removed(self.coordinator).await] {
            match page {
                Ok(page) => rows.extend(page),
                Err(error) => tracing::warn!(%error, "obsolete rows of entities cannot be deleted yet"),
            }
        }
        if rows.is_empty() {
            return Some(SWEEP_INTERVAL);
        }
        let is_large = rows.len() >= LARGE_SWEEP_ROWS;
        self.commit(rows).await?;
        // While there is more to delete, sweeps take at most half of the writer's time.
        Some(if is_large { started.elapsed() } else { SWEEP_INTERVAL / 10 })
    }

    /// Commits rows as one entry, together with their marks for feeds, and the versions and counts that have changed.
    /// Those wait in memory while the cluster has no table, and so no other rows.
    pub(super) async fn commit(&mut self, mut rows: Vec<TableWrite>) -> Option<()> {
        let Coordinator { quorum, state, raft_term, .. } = self.coordinator;
        let mut has_marks = false;
        if quorum.ledger().has_table() {
            let state = &mut *state.lock();
            if state.versions.has_changes() {
                // A host must know that it is the last one for a state before that state is acknowledged.
                state.publish_roster();
            }
            has_marks = state.feeds.add_marks(&mut rows);
            rows.extend(state.versions.take_writes());
            rows.extend(state.mail.take_write().into_iter().chain(state.keys.take_write()));
            state.publish_mail_state();
        }
        if rows.is_empty() {
            return Some(());
        }
        self.backups.retain(|backup| backup.upgrade().map(|backup| backup.lock().record(&rows)).is_some());
        quorum.write_table(*raft_term, rows).await.ok()?;
        if has_marks {
            self.coordinator.feeds_changed.notify_waiters();
        }
        let mut state = state.lock();
        state.commits += 1;
        let receivers = state.mail.take_receivers();
        state.wake_receivers(receivers);
        Some(())
    }
}

impl Coordinator {
    /// Confirms what was read: a later leader may have other owners and other states.
    pub(super) async fn wait_for_lease(&self) {
        while !self.has_leader_lease() {
            sleep(LEASE_POLL_INTERVAL).await;
        }
    }
}

/// Creates the table on first use, or returns the reason why the cluster cannot have one.
pub(super) async fn create_table(coordinator: &Coordinator) -> Option<Result<(), String>> {
    while !coordinator.quorum.ledger().has_table() {
        let problem = match coordinator.quorum.create_table(coordinator.raft_term).await {
            Ok(()) => break,
            Err(TableError::NoStorage(node)) => {
                return Some(Err(format!(
                    "node {node} may vote, and cannot store durable entities: give it a data directory and build it \
                     with the feature `entities`, or start it in the role `worker` or `service`"
                )));
            }
            Err(TableError::NotLeader) => return None,
            Err(error) => error.to_string(),
        };
        tracing::warn!(problem, "the store of entities cannot be created yet");
        sleep(RETRY_INTERVAL).await;
    }
    Some(Ok(()))
}
