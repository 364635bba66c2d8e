//! Group commit: sends the loads and changes of all entities of a node to the coordinator in batches, and releases
//! each answer when its batch is done. Changes of one entity in a batch are written once.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout_at;

use super::in_flight::InFlight;
use super::{Ownership, ReplyTo};
use crate::error::EntityError;
use crate::ids::MessageId;
use crate::linger::Linger;
use crate::mail::MailChange;
use crate::node::EntityNode;
use crate::outbox::Outbox;
use crate::receipts::Outcome;
use crate::record::Record;
use crate::router::CALL_OVERHEAD_BYTES;
use crate::wire::{Batch, BatchDone, BatchMail, FoundKeys, InboxPage, ToCoordinator, Write};

/// The size of the writes, and the number of operations, at which a batch is full.
pub(crate) const BATCH_BYTES: usize = 1024 * 1024;
pub(crate) const BATCH_OPERATIONS_MAX: usize = 4096;
/// The size of the uncommitted answers and states above which entities wait.
const UNCOMMITTED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The operations of a node's entities, in order.
pub(crate) struct Committer {
    /// Each running entity has at most one load in it, and `capacity` bounds the commits.
    queue: Mutex<VecDeque<Operation>>,
    wake: Notify,
    capacity: Arc<Semaphore>,
}

/// The record of an entity in memory.
pub(super) struct PendingRecord {
    pub(super) record: Record,
    /// True if it has a change that is in no batch yet.
    pub(super) is_dirty: bool,
    /// The number of times that it was put into a batch.
    writes: u64,
    /// The entity's time in the index of due times, as of the last batch.
    indexed_due_ms: Option<u64>,
    /// The mail that is in no batch yet, and its size.
    mail: Vec<MailChange>,
    pub(super) mail_bytes: usize,
}

/// The outcome of a call.
pub(super) struct Answer {
    pub(super) reply_to: ReplyTo,
    pub(super) sequence: u64,
    pub(super) outcome: Outcome,
}

/// Who waits for a commit.
pub(super) enum Waiter {
    Nobody,
    Caller(Answer),
    Task(oneshot::Sender<()>),
}

/// Everything that the coordinator has sent in response to a batch.
pub(crate) struct BatchAnswer {
    pub(crate) done: BatchDone,
    pub(crate) pages: Vec<InboxPage>,
    pub(crate) keys: FoundKeys,
}

/// The result of looking up an idempotency key.
pub(super) struct FoundKey {
    pub(super) row: Result<Option<Bytes>, String>,
    /// The size of all keys of the cluster.
    pub(super) total_bytes: u64,
}

/// A batch that is being put together.
#[derive(Default)]
struct OutgoingBatch {
    batch: Batch,
    mail: BatchMail,
    /// The ids of the idempotency keys to look up.
    keys: Vec<MessageId>,
    /// The size of the writes and their mail.
    bytes: usize,
}

impl OutgoingBatch {
    fn into_item(self) -> ToCoordinator {
        let OutgoingBatch { batch, mail, keys, .. } = self;
        if !keys.is_empty() {
            ToCoordinator::KeyBatch(batch, mail, keys)
        } else if !mail.changes.is_empty() || !mail.reads.is_empty() {
            ToCoordinator::MailBatch(batch, mail)
        } else {
            ToCoordinator::Batch(batch)
        }
    }
}

type Loaded = Result<Option<Bytes>, EntityError>;

struct Operation {
    ownership: Arc<Ownership>,
    key: Arc<str>,
    kind: OperationKind,
}

enum OperationKind {
    Load(oneshot::Sender<Loaded>),
    /// Reads the posts after this id.
    ReadInbox(MessageId, oneshot::Sender<InboxPage>),
    FindKey(MessageId, oneshot::Sender<FoundKey>),
    Commit {
        record: Arc<Mutex<PendingRecord>>,
        /// The number of writes of the record that must precede the answer.
        writes: u64,
        waiter: Waiter,
        _permit: OwnedSemaphorePermit,
    },
}

impl PendingRecord {
    pub(super) fn new(record: Record) -> PendingRecord {
        PendingRecord {
            indexed_due_ms: record.due_ms(),
            is_dirty: false,
            writes: 0,
            mail: Vec::new(),
            mail_bytes: 0,
            record,
        }
    }

    /// Adds mail of the entity with this type and key to the next write.
    pub(super) fn add_mail(&mut self, change: MailChange, type_name: &str, key: &str) {
        self.mail_bytes += change.bytes(type_name.len() + key.len());
        self.mail.push(change);
        self.is_dirty = true;
    }

    /// Moves the periodic reminders that are more than a period away to the end of the next period.
    pub(super) fn limit_reminders(&mut self, now_ms: u64) {
        for reminder in self.record.reminders.iter_mut().filter(|reminder| reminder.is_too_distant(now_ms)) {
            reminder.due_ms = now_ms.saturating_add(reminder.period_ms.map_or(0, u64::from));
            reminder.scheduled_ms = None;
            self.is_dirty = true;
        }
    }

    /// Drops expired receipts, and returns whether the record must be written for that.
    pub(super) fn purge(&mut self, now_ms: u64) -> bool {
        self.record.receipts.expire(now_ms);
        self.record.suspicions.expire(now_ms);
        self.is_dirty |= self.indexed_due_ms.is_some() && self.indexed_due_ms != self.record.due_ms();
        self.is_dirty
    }

    /// The write of the record, unless it has had this many. Later changes alone would fill each batch with a busy entity.
    fn take_write(&mut self, writes: u64, fence: u32, key: &str) -> Option<Write> {
        (self.writes < writes).then(|| {
            (self.writes, self.is_dirty) = (writes, false);
            let new_due_ms = self.record.due_ms();
            let old_due_ms = std::mem::replace(&mut self.indexed_due_ms, new_due_ms);
            Write { fence, key: key.to_owned(), record: self.record.encode(), old_due_ms, new_due_ms }
        })
    }
}

impl Committer {
    pub(super) fn new() -> Committer {
        Committer {
            queue: Mutex::default(),
            wake: Notify::new(),
            capacity: Arc::new(Semaphore::new(UNCOMMITTED_BYTES_MAX)),
        }
    }

    /// The stored record of an entity. `None` if the ownership has ended.
    pub(super) async fn load(&self, ownership: &Arc<Ownership>, key: &Arc<str>) -> Option<Loaded> {
        let (reply, loaded) = oneshot::channel();
        self.push(ownership, key, OperationKind::Load(reply));
        loaded.await.ok()
    }

    /// The first posts of an entity after an id. `None` if the ownership has ended.
    pub(super) async fn read_inbox(
        &self,
        ownership: &Arc<Ownership>,
        key: &Arc<str>,
        after: MessageId,
    ) -> Option<InboxPage> {
        let (reply, page) = oneshot::channel();
        self.push(ownership, key, OperationKind::ReadInbox(after, reply));
        page.await.ok()
    }

    /// Looks up an idempotency key, after all earlier commits. `None` if the ownership has ended.
    pub(super) async fn find_key(&self, ownership: &Arc<Ownership>, key: &Arc<str>, id: MessageId) -> Option<FoundKey> {
        let (reply, found) = oneshot::channel();
        self.push(ownership, key, OperationKind::FindKey(id, reply));
        found.await.ok()
    }

    /// Commits the record and waits for that. Returns false if the ownership has ended.
    pub(super) async fn commit_and_wait(
        &self,
        ownership: &Arc<Ownership>,
        key: &Arc<str>,
        record: &Arc<Mutex<PendingRecord>>,
    ) -> bool {
        let (done, committed) = oneshot::channel();
        self.commit(ownership, key, record, Waiter::Task(done)).await;
        committed.await.is_ok()
    }

    /// Queues a waiter until the record is committed, or, if that has not changed, until the ownership is confirmed.
    pub(super) async fn commit(
        &self,
        ownership: &Arc<Ownership>,
        key: &Arc<str>,
        record: &Arc<Mutex<PendingRecord>>,
        waiter: Waiter,
    ) {
        let answer_bytes =
            if let Waiter::Caller(Answer { outcome: Ok(answer), .. }) = &waiter { answer.len() } else { 0 };
        let (state_bytes, writes) = {
            let pending = record.lock();
            let state_bytes = pending.record.state.as_ref().map_or(0, |(_, state)| state.len());
            (state_bytes + pending.mail_bytes, pending.writes + u64::from(pending.is_dirty))
        };
        let bytes = (CALL_OVERHEAD_BYTES + answer_bytes + state_bytes) as u32;
        if let Ok(permit) = Arc::clone(&self.capacity).acquire_many_owned(bytes).await {
            self.push(
                ownership,
                key,
                OperationKind::Commit { record: Arc::clone(record), writes, waiter, _permit: permit },
            );
        }
    }

    fn push(&self, ownership: &Arc<Ownership>, key: &Arc<str>, kind: OperationKind) {
        self.queue.lock().push_back(Operation { ownership: Arc::clone(ownership), key: Arc::clone(key), kind });
        self.wake.notify_one();
    }

    /// Drops all operations. Their ownerships must have ended.
    pub(crate) fn clear(&self) {
        drop(std::mem::take(&mut *self.queue.lock()));
    }

    /// Sends batches on a session. Returns if the session must end.
    pub(crate) async fn run(
        &self,
        node: &EntityNode,
        outbox: &Outbox,
        protocol: u32,
        mut answers: mpsc::Receiver<BatchAnswer>,
    ) -> Option<()> {
        let mut in_flight = InFlight::new(protocol);
        loop {
            tokio::select! {
                biased;
                answer = answers.recv() => self.finish(node, in_flight.pop()?, answer?)?,
                () = self.wait_for_batch(&in_flight.linger), if in_flight.has_room() => {
                    let (batch, operations) = self.next_batch();
                    if !operations.is_empty() {
                        in_flight.push(operations, batch.bytes);
                        outbox.push(&batch.into_item());
                    }
                }
            }
        }
    }

    async fn wait_for_batch(&self, linger: &Linger) {
        self.wait_for_queue(|length| length > 0).await;
        // The batch leaves as it is if no more operations come.
        let _ = timeout_at(linger.deadline(), self.wait_for_queue(|length| linger.is_large(length))).await;
    }

    async fn wait_for_queue(&self, has_length: impl Fn(usize) -> bool) {
        while !has_length(self.queue.lock().len()) {
            self.wake.notified().await;
        }
    }

    /// A batch, and its operations with the indices of their fences.
    fn next_batch(&self) -> (OutgoingBatch, Vec<(u32, Operation)>) {
        let mut outgoing = OutgoingBatch::default();
        let OutgoingBatch { batch, mail, keys, bytes } = &mut outgoing;
        let (mut operations, mut fences) = (Vec::new(), HashMap::new());
        while *bytes < BATCH_BYTES && operations.len() < BATCH_OPERATIONS_MAX {
            let Some(operation) = self.queue.lock().pop_front() else { break };
            if operation.ownership.is_over() {
                continue;
            }
            let fence = *fences.entry(operation.ownership.fence.epoch).or_insert_with(|| {
                batch.fences.push(operation.ownership.fence);
                batch.fences.len() as u32 - 1
            });
            match &operation.kind {
                OperationKind::Load(_) => batch.loads.push((fence, operation.key.to_string())),
                OperationKind::ReadInbox(after, _) => mail.reads.push((fence, operation.key.to_string(), *after)),
                OperationKind::FindKey(id, _) => keys.push(*id),
                OperationKind::Commit { record, writes, .. } => {
                    let mut pending = record.lock();
                    if let Some(write) = pending.take_write(*writes, fence, &operation.key) {
                        *bytes += write.bytes(operation.ownership.type_name) + std::mem::take(&mut pending.mail_bytes);
                        let changes = std::mem::take(&mut pending.mail).into_iter();
                        mail.changes.extend(changes.map(|change| (batch.writes.len() as u32, change)));
                        batch.writes.push(write);
                    }
                }
            }
            operations.push((fence, operation));
        }
        (outgoing, operations)
    }

    /// Releases the answers of a batch. `None` if the coordinator has taken a shard away that this node still holds.
    fn finish(&self, node: &EntityNode, operations: Vec<(u32, Operation)>, answer: BatchAnswer) -> Option<()> {
        let BatchAnswer { done, pages, keys: FoundKeys { rows, total_bytes } } = answer;
        let (mut pages, mut key_rows) = (pages.into_iter(), rows.into_iter());
        let (mut loaded, mut postponed) = (done.loaded.map(Vec::into_iter), Vec::new());
        for (fence, Operation { ownership, key, kind }) in operations {
            let is_current = *done.is_current.get(fence as usize)?;
            if !is_current && !ownership.is_over() {
                return None;
            }
            match kind {
                OperationKind::Load(reply) => {
                    match loaded.as_mut().map(Iterator::next).map_err(|error| error.clone()).transpose() {
                        // An error means that the entity's task was cancelled.
                        Some(record) if is_current => drop(reply.send(record)),
                        _ => postponed.push(Operation { ownership, key, kind: OperationKind::Load(reply) }),
                    }
                }
                OperationKind::ReadInbox(after, reply) => match pages.next() {
                    Some(page) if is_current => drop(reply.send(page)),
                    _ => postponed.push(Operation { ownership, key, kind: OperationKind::ReadInbox(after, reply) }),
                },
                OperationKind::FindKey(id, reply) => match key_rows.next() {
                    Some(row) if is_current => drop(reply.send(FoundKey { row, total_bytes })),
                    _ => postponed.push(Operation { ownership, key, kind: OperationKind::FindKey(id, reply) }),
                },
                OperationKind::Commit { waiter: Waiter::Task(done), .. } if is_current => done.send(()).unwrap_or(()),
                OperationKind::Commit { waiter: Waiter::Caller(Answer { reply_to, sequence, outcome }), .. }
                    if is_current =>
                {
                    reply_to.answer(node, ownership.request_id(&key, sequence), outcome);
                }
                OperationKind::Commit { .. } => {}
            }
        }
        // Loads of large states go last, so that they do not hold up commits.
        self.queue.lock().extend(postponed);
        Some(())
    }
}
