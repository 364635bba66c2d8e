//! The records of the task stream, which exist only while a client asks for them.
//!
//! The last [`RECORDS_MAX`] ended tasks are kept and numbered from 0. Clients are told how many older records are gone.
//! While no client asks, a task costs only a check of an empty option.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::failure::TaskFailure;
use crate::ids::{Attempt, ClientId, KindId, TaskId, Term, WorkerId};
use crate::label::Label;
use crate::task_stream::{StreamFailure, StreamPage, StreamWorker, TaskOutcome, TaskRecord};
use crate::wire::ToClient;

use super::Effects;
use super::board::Board;
use super::pool::{PoolSlot, PoolWorker};

/// The number of ended tasks that the scheduler remembers.
pub const RECORDS_MAX: usize = 100_000;
/// The largest number of records in one page.
pub const PAGE_RECORDS_MAX: usize = 4_096;
/// The number of failures whose message is remembered.
const FAILURES_MAX: usize = 100;
/// The largest size of such a message, in bytes.
const FAILURE_BYTES_MAX: usize = 500;
/// The number of workers that are remembered. The oldest are forgotten first.
const WORKERS_MAX: usize = 10_000;
/// The number of labels that are remembered beyond the end of their jobs.
const LABELS_MAX: usize = 10_000;

/// The recorder of the task stream.
#[derive(Debug, Default)]
pub(super) struct StreamRecorder {
    ring: Option<Box<StreamRing>>,
}

#[derive(Debug, Default)]
struct StreamRing {
    /// The clients that ask for the stream; never empty.
    clients: BTreeSet<ClientId>,
    /// The number of the first record in `records`.
    first: u64,
    records: VecDeque<TaskRecord>,
    /// The messages of the last failures, each with the number of its record.
    failures: VecDeque<StreamFailure>,
    workers: BTreeMap<WorkerId, StreamWorker>,
    /// The texts of the records' labels.
    labels: BTreeMap<KindId, String>,
}

impl StreamRing {
    fn end(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    fn add(&mut self, record: TaskRecord, worker: &PoolWorker) {
        if self.records.len() >= RECORDS_MAX {
            self.records.pop_front();
            self.first += 1;
        }
        if !self.workers.contains_key(&record.worker) {
            if self.workers.len() >= WORKERS_MAX {
                self.workers.pop_first();
            }
            self.workers.insert(record.worker, worker_of(worker));
        }
        self.records.push_back(record);
    }

    fn add_label(&mut self, kind: KindId, label: &Label) {
        if !self.labels.contains_key(&kind) {
            if self.labels.len() >= LABELS_MAX {
                self.labels.pop_first();
            }
            self.labels.insert(kind, label.text.clone());
        }
    }

    fn add_failure(&mut self, failure: &TaskFailure) {
        if self.failures.len() >= FAILURES_MAX {
            self.failures.pop_front();
        }
        let mut message = failure.to_string();
        message.truncate(message.floor_char_boundary(FAILURE_BYTES_MAX));
        self.failures.push_back(StreamFailure { number: self.end().saturating_sub(1), message });
    }
}

fn worker_of(worker: &PoolWorker) -> StreamWorker {
    StreamWorker { worker: worker.id, name: worker.info.name.clone(), nthreads: worker.nthreads() }
}

impl StreamRecorder {
    /// Answers with a page of records from number `since` on, and records further tasks for this client.
    pub(super) fn on_request(
        &mut self,
        (client, token): (ClientId, u64),
        since: u64,
        term: Term,
        board: &Board,
        effects: &mut Effects,
    ) {
        let ring = self.ring.get_or_insert_default();
        ring.clients.insert(client);
        let end = ring.end();
        // A request for records that do not exist yet begins with the next one.
        let first = since.clamp(ring.first, end);
        let skipped = (first - ring.first) as usize;
        let records: Vec<TaskRecord> = ring.records.iter().skip(skipped).take(PAGE_RECORDS_MAX).copied().collect();
        let numbers = first..first + records.len() as u64;
        let kinds: BTreeSet<_> = records.iter().map(|record| record.kind).collect();
        let name_of = |kind: KindId| ring.labels.get(&kind).cloned().unwrap_or_else(|| board.kinds.name_of_id(kind));
        let named: BTreeSet<_> = records.iter().map(|record| record.worker).collect();
        let failures = ring.failures.iter().filter(|failure| numbers.contains(&failure.number)).cloned().collect();
        // The page names all connected workers, including those that ran nothing.
        let present: BTreeSet<WorkerId> = board.pool.iter().map(|(_, worker)| worker.id).collect();
        let gone =
            ring.workers.values().filter(|worker| named.contains(&worker.worker) && !present.contains(&worker.worker));
        let workers = gone.cloned().chain(board.pool.iter().map(|(_, worker)| worker_of(worker))).collect();
        let page = StreamPage {
            term,
            now: board.now,
            first,
            end,
            forgotten: first.saturating_sub(since),
            records,
            kinds: kinds.into_iter().map(|kind| (kind, name_of(kind))).collect(),
            workers,
            failures,
        };
        effects.tell_client(client, ToClient::TaskStream { token, page: Box::new(page) });
    }

    /// Ends the stream of one client. The records are dropped with the last one.
    pub(super) fn end(&mut self, client: ClientId) {
        let Some(ring) = &mut self.ring else { return };
        ring.clients.remove(&client);
        if ring.clients.is_empty() {
            self.ring = None;
        }
    }

    /// Records the end of a task on this worker.
    pub(super) fn record(
        &mut self,
        (task, attempt): (TaskId, Attempt),
        slot: PoolSlot,
        run_us: u64,
        nbytes: u64,
        outcome: TaskOutcome,
        board: &Board,
    ) {
        let Some(ring) = &mut self.ring else { return };
        let (Some(worker), Some(record)) = (board.pool.get(slot), board.jobs.get(task)) else { return };
        let kind = board.kinds.shown_id(record.kind);
        if let Some(label) = board.kinds.label(record.kind) {
            ring.add_label(kind, label);
        }
        ring.add(
            TaskRecord { task, kind, worker: worker.id, attempt, ended: board.now, run_us, nbytes, outcome },
            worker,
        );
    }

    /// Records the message of the task that was recorded last.
    pub(super) fn record_failure(&mut self, failure: &TaskFailure) {
        if let Some(ring) = &mut self.ring {
            ring.add_failure(failure);
        }
    }
}
