//! Counts the tasks of a client's computations. Python's `_computations/monitor.py` is the other side.
//!
//! A task or query that names a computation's number creates its tally, and releasing that number drops it. Ends are
//! counted from the task stream, and only when the client asks, so a short computation costs the cluster nothing.

mod chains;
mod start_ups;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};
use starling_client::{Cluster, SubmissionListener, SubmissionScope, TaskRecording, WeakCluster};
use starling_core::ids::{TaskId, Term, WorkerId};
use starling_core::task_state::TaskState;
use starling_core::task_stream::{StreamPage, StreamWorker};
use starling_runtime::task::{ClientError, Future};

use self::start_ups::WorkerStartUps;
use self::tally::{ClusterView, Tally};
use crate::value::PyValue;

/// The client keeps fewer. Beyond this number, the oldest tally is dropped.
const TALLIES_MAX: usize = 1_024;
/// With so many unfinished tasks, the scheduler's few records might not last until the client first asks.
const RECORDED_TASKS_MIN: usize = 1_000;
/// The size of the sample of assigned tasks, which tells what is running.
const ASSIGNED_TASKS_MAX: u32 = 1_000;
/// The number of workers that one report asks for start-up times. The next one goes on with the others.
const ASKED_WORKERS_MAX: usize = 32;

/// The tallies of a session.
#[derive(Default)]
pub(super) struct Tallies {
    by_number: Mutex<BTreeMap<u64, Arc<LiveTally>>>,
    /// Locked during a read of the stream.
    position: tokio::sync::Mutex<StreamPosition>,
}

#[derive(Default)]
struct StreamPosition {
    /// `None` before the first read.
    term: Option<Term>,
    /// The number of the next record.
    next: u64,
    /// The highest `next` so far. It is higher only while earlier records are read again.
    reached: u64,
    /// As of the latest page, like `workers`.
    view: ClusterView,
    workers: Vec<StreamWorker>,
    /// The last one that was asked for start-up times.
    asked_worker: Option<WorkerId>,
}

struct LiveTally {
    tally: Mutex<Tally>,
    created: Instant,
    cluster: WeakCluster,
    /// Makes the scheduler keep many more records. Set for a large computation, and by the first read.
    recording: OnceLock<Option<TaskRecording>>,
}

impl LiveTally {
    fn start_recording(&self) {
        self.recording.get_or_init(|| self.cluster.upgrade().map(|cluster| cluster.record_tasks()));
    }

    /// `follows_gap` is true if the scheduler has dropped unread records before this page.
    fn count(&self, page: &StreamPage, follows_gap: bool) {
        let mut tally = self.tally.lock();
        // Records that were dropped before the computation began are not its own.
        let oldest_age_us = page.records.first().map_or(0, |record| page.now.micros_since(record.ended));
        if follows_gap && Duration::from_micros(oldest_age_us) < self.created.elapsed() {
            tally.note_gap();
        }
        for record in &page.records {
            tally.count(record);
        }
    }
}

impl SubmissionListener for LiveTally {
    fn on_submit(&self, task: TaskId, name: &str, inputs: &[TaskId]) {
        let mut tally = self.tally.lock();
        tally.add(task, name, inputs);
        let is_large = tally.unfinished_count() >= RECORDED_TASKS_MIN;
        drop(tally);
        if is_large {
            self.start_recording();
        }
    }

    fn on_submit_input_set(&self, set: TaskId, members: &[TaskId]) {
        self.tally.lock().add_input_set(set, members);
    }
}

impl Tallies {
    /// The scope whose submissions count for this computation.
    pub(super) fn scope(&self, cluster: &Cluster, computation: Option<u64>) -> SubmissionScope {
        computation.map(|number| SubmissionScope::of(&self.open(cluster, number))).unwrap_or_default()
    }

    fn open(&self, cluster: &Cluster, number: u64) -> Arc<LiveTally> {
        let mut by_number = self.by_number.lock();
        let create = || {
            let (tally, recording) = (Mutex::default(), OnceLock::new());
            Arc::new(LiveTally { tally, created: Instant::now(), cluster: cluster.downgrade(), recording })
        };
        let tally = Arc::clone(by_number.entry(number).or_insert_with(create));
        if by_number.len() > TALLIES_MAX {
            by_number.pop_first();
        }
        tally
    }

    /// Drops the tallies among these numbers.
    pub(super) fn release(&self, numbers: &[u64]) {
        let mut by_number = self.by_number.lock();
        for number in numbers {
            by_number.remove(number);
        }
    }

    /// Creates a tally of these tasks and all that they depend on.
    pub(super) async fn open_for_ancestors(&self, cluster: &Cluster, number: u64, futures: &[Future<PyValue>]) {
        let ancestors = cluster.ancestors(futures).await;
        // No read may pass the records of these tasks meanwhile. The next one starts over, which counts nothing twice.
        let mut position = self.position.lock().await;
        position.next = 0;
        let live = self.open(cluster, number);
        let mut tally = live.tally.lock();
        for ancestor in ancestors.into_iter().rev() {
            if ancestor.is_finished {
                tally.add_finished(ancestor.task, &ancestor.label);
            } else {
                tally.add(ancestor.task, &ancestor.label, &ancestor.inputs);
            }
        }
    }

    /// The present counts of these computations, in this order. One that has submitted no task yet has `null`.
    pub(super) async fn report(&self, cluster: &Cluster, numbers: &[u64]) -> Result<Value, ClientError> {
        let tallies: Vec<Option<Arc<LiveTally>>> = {
            let by_number = self.by_number.lock();
            numbers.iter().map(|number| by_number.get(number).cloned()).collect()
        };
        let mut assigned = Vec::new();
        if tallies.iter().any(Option::is_some) {
            // A read subscribes the client, and only the end of a recording undoes that.
            tallies.iter().flatten().for_each(|live| live.start_recording());
            self.read_stream(cluster).await?;
            self.subtract_start_ups(cluster, &tallies).await;
            let (tasks, _) = cluster.tasks_in(TaskState::Processing, Some(cluster.job()), ASSIGNED_TASKS_MAX).await?;
            assigned.extend(tasks.into_iter().map(|(task, _)| task));
        }
        let view = self.position.lock().await.view;
        let report = |live: &Arc<LiveTally>| live.tally.lock().report(cluster.job(), view, &assigned);
        Ok(json!(tallies.iter().map(|live| live.as_ref().map(report)).collect::<Vec<_>>()))
    }

    async fn subtract_start_ups(&self, cluster: &Cluster, tallies: &[Option<Arc<LiveTally>>]) {
        // No read may add runs that are later than the answers.
        let mut position = self.position.lock().await;
        let due: BTreeSet<WorkerId> =
            tallies.iter().flatten().flat_map(|live| live.tally.lock().workers_to_ask()).collect();
        let mut due: Vec<WorkerId> = due.into_iter().collect();
        if due.is_empty() {
            return;
        }
        let asked_count = due.partition_point(|worker| Some(*worker) <= position.asked_worker);
        due.rotate_left(asked_count);
        due.truncate(ASKED_WORKERS_MAX);
        position.asked_worker = due.last().copied();
        let name_of = |id| position.workers.iter().find(|known| known.worker == id).map(|known| known.name.clone());
        let named = due.into_iter().map(|worker| (worker, name_of(worker))).collect();
        for WorkerStartUps { worker, start_ups_us } in start_ups::fetch(cluster, named).await {
            tallies.iter().flatten().for_each(|live| live.tally.lock().subtract_start_ups(worker, &start_ups_us));
        }
    }

    /// Counts the records up to the present end of the stream, for all tallies.
    async fn read_stream(&self, cluster: &Cluster) -> Result<(), ClientError> {
        let mut position = self.position.lock().await;
        let mut end: Option<u64> = None;
        while end.is_none_or(|end| position.next < end) {
            let page = cluster.task_stream(position.next).await?;
            let tallies: Vec<Arc<LiveTally>> = self.by_number.lock().values().cloned().collect();
            if position.term.replace(page.term).is_some_and(|term| term != page.term) {
                // The new leader numbers its records from 0.
                (position.next, position.reached, end) = (0, 0, None);
                tallies.iter().for_each(|live| live.tally.lock().note_new_leader());
                continue;
            }
            end.get_or_insert(page.end);
            tallies.iter().for_each(|live| live.count(&page, page.first > position.reached));
            position.next = page.first + page.records.len() as u64;
            position.reached = position.reached.max(position.next);
            let threads = page.workers.iter().map(|worker| u64::from(worker.nthreads)).sum();
            (position.view, position.workers) = (ClusterView { now_us: page.now.0, threads }, page.workers);
        }
        Ok(())
    }
}
