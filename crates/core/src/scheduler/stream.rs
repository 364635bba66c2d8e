//! The task stream: a ring buffer of completed tasks.
//!
//! Records are numbered from 0. The last [`HISTORY_RECORDS`] are always kept, since users often open the dashboard
//! after starting a job. While a client is subscribed, the last [`RECORDS_MAX`] are kept. Clients learn how many older
//! records were dropped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::failure::TaskFailure;
use crate::ids::{Attempt, ClientId, KindId, TaskId, Term, WorkerId};
use crate::label::Label;
use crate::protocol::Outputs;
use crate::task_stream::{StreamFailure, StreamPage, StreamWorker, TaskOutcome, TaskRecord};
use crate::wire::ToClient;

use super::cluster_state::ClusterState;
use super::failure_history;
use super::pool::{PoolSlot, PoolWorker};

/// The number of records that are kept while no client is subscribed.
pub(super) const HISTORY_RECORDS: usize = 4_096;
/// The number of task stream records that the scheduler keeps while a client is subscribed.
pub const RECORDS_MAX: usize = 100_000;
/// The maximum number of records in one page.
pub const PAGE_RECORDS_MAX: usize = 4_096;
/// The number of failures whose message is remembered.
const FAILURES_MAX: usize = 100;
/// The maximum size of such a message, in bytes.
const FAILURE_BYTES_MAX: usize = 500;
/// The number of workers that are remembered. The oldest are forgotten first.
const WORKERS_MAX: usize = 10_000;
/// How far labels may outnumber records before unused labels are evicted.
const SPARE_LABELS_MAX: usize = 1_000;

/// The recorder of the task stream.
#[derive(Debug, Default)]
pub(super) struct StreamRecorder {
    ring: StreamRing,
}

#[derive(Debug, Default)]
struct StreamRing {
    /// The subscribed clients.
    clients: BTreeSet<ClientId>,
    /// The number of the first record in `records`.
    first: u64,
    records: VecDeque<TaskRecord>,
    /// The messages of the last failures, each with the number of its record.
    failures: VecDeque<StreamFailure>,
    workers: BTreeMap<WorkerId, StreamWorker>,
    /// The strings of the records' labels.
    labels: BTreeMap<KindId, String>,
}

impl StreamRing {
    fn end(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    fn records_max(&self) -> usize {
        if self.clients.is_empty() { HISTORY_RECORDS } else { RECORDS_MAX }
    }

    fn add(&mut self, record: TaskRecord, worker: &PoolWorker) {
        if self.records.len() >= self.records_max() {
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
            if self.labels.len() >= self.records.len() + SPARE_LABELS_MAX {
                let used: BTreeSet<_> = self.records.iter().map(|record| record.kind).collect();
                self.labels.retain(|kind, _| used.contains(kind));
            }
            self.labels.insert(kind, label.text.clone());
        }
    }

    fn add_failure(&mut self, mut message: String) {
        if self.failures.len() >= FAILURES_MAX {
            self.failures.pop_front();
        }
        message.truncate(message.floor_char_boundary(FAILURE_BYTES_MAX));
        self.failures.push_back(StreamFailure { number: self.end().saturating_sub(1), message });
    }
}

fn worker_of(worker: &PoolWorker) -> StreamWorker {
    StreamWorker { worker: worker.id, name: worker.info.name.clone(), nthreads: worker.nthreads() }
}

impl StreamRecorder {
    /// Replies with a page of records from number `since` on, and subscribes the client.
    pub(super) fn on_request(
        &mut self,
        (client, token): (ClientId, u64),
        since: u64,
        term: Term,
        cluster: &ClusterState,
        effects: &mut Outputs,
    ) {
        let ring = &mut self.ring;
        ring.clients.insert(client);
        let end = ring.end();
        // A request for records that do not exist yet starts with the next one.
        let first = since.clamp(ring.first, end);
        let skipped = (first - ring.first) as usize;
        let records: Vec<TaskRecord> = ring.records.iter().skip(skipped).take(PAGE_RECORDS_MAX).copied().collect();
        let numbers = first..first + records.len() as u64;
        let kinds: BTreeSet<_> = records.iter().map(|record| record.kind).collect();
        let name_of = |kind: KindId| ring.labels.get(&kind).cloned().unwrap_or_else(|| cluster.kinds.name_of_id(kind));
        let recorded_workers: BTreeSet<_> = records.iter().map(|record| record.worker).collect();
        let failures = ring.failures.iter().filter(|failure| numbers.contains(&failure.number)).cloned().collect();
        // The page names all connected workers, including those that ran nothing.
        let connected: BTreeSet<WorkerId> = cluster.pool.iter().map(|(_, worker)| worker.id).collect();
        let lost_workers = ring
            .workers
            .values()
            .filter(|worker| recorded_workers.contains(&worker.worker) && !connected.contains(&worker.worker));
        let workers = lost_workers.cloned().chain(cluster.pool.iter().map(|(_, worker)| worker_of(worker))).collect();
        let page = StreamPage {
            term,
            now: cluster.now,
            first,
            end,
            forgotten: first.saturating_sub(since),
            records,
            kinds: kinds.into_iter().map(|kind| (kind, name_of(kind))).collect(),
            workers,
            failures,
        };
        effects.send_to_client(client, ToClient::TaskStream { token, page: Box::new(page) });
    }

    /// Unsubscribes a client. After the last one, the buffer shrinks to [`HISTORY_RECORDS`].
    pub(super) fn end(&mut self, client: ClientId) {
        let ring = &mut self.ring;
        if ring.clients.remove(&client) && ring.clients.is_empty() {
            let excess = ring.records.len().saturating_sub(HISTORY_RECORDS);
            ring.records.drain(..excess);
            ring.records.shrink_to(HISTORY_RECORDS);
            ring.first += excess as u64;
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
        cluster: &ClusterState,
    ) {
        let ring = &mut self.ring;
        let (Some(worker), Some(record)) = (cluster.pool.get(slot), cluster.jobs.get(task)) else { return };
        let kind = cluster.kinds.display_id(record.kind);
        if let Some(label) = cluster.kinds.label(record.kind) {
            ring.add_label(kind, label);
        }
        ring.add(
            TaskRecord { task, kind, worker: worker.id, attempt, ended: cluster.now, run_us, nbytes, outcome },
            worker,
        );
    }

    /// Records the message of the task that was recorded last.
    pub(super) fn record_failure(&mut self, failure: &TaskFailure, cluster: &ClusterState) {
        self.ring.add_failure(failure_history::describe(failure, &cluster.pool));
    }
}
