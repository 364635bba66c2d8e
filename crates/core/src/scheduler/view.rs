//! Read-only views of the scheduler's state, for diagnostics and dashboards.

use crate::failure::TaskFailure;
use crate::ids::{Attempt, ClientId, JobId, KindId, TaskId, WorkerId};
use crate::wire::WorkerInfo;

use super::Scheduler;
use super::cluster_state::ClusterState;
use super::pool::{PoolSlot, PoolWorker};
use super::record::StateData;

pub use crate::task_state::TaskState;

/// The number of tasks in each state. Forgotten tasks are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateCounts {
    by_state: [u64; 7],
}

impl StateCounts {
    /// The number of tasks in `state`; 0 for forgotten ones.
    pub fn get(&self, state: TaskState) -> u64 {
        self.by_state.get(state as usize).copied().unwrap_or(0)
    }

    /// The number of tasks in all states.
    pub fn total(&self) -> u64 {
        self.by_state.iter().sum()
    }

    pub(super) fn add(&mut self, state: TaskState, count: u64) {
        if let Some(slot) = self.by_state.get_mut(state as usize) {
            *slot += count;
        }
    }

    pub(super) fn remove(&mut self, state: TaskState, count: u64) {
        if let Some(slot) = self.by_state.get_mut(state as usize) {
            *slot -= count;
        }
    }
}

/// A worker as the scheduler sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerView {
    /// The worker's id.
    pub worker: WorkerId,
    /// The worker's description of itself.
    pub info: WorkerInfo,
    /// The number of tasks that are assigned to the worker.
    pub processing: usize,
    /// The number of tasks that wait at the scheduler for capacity on this worker.
    pub queued: usize,
    /// The number of outputs that the worker holds.
    pub outputs: usize,
    /// The size of these outputs in bytes.
    pub nbytes: u64,
    /// The expected run time of the assigned tasks on one thread, in microseconds.
    pub occupancy_us: u64,
}

/// A job as the scheduler sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobView {
    /// The job's id.
    pub job: JobId,
    /// The job's client.
    pub client: ClientId,
    /// The job's display name.
    pub name: String,
    /// The number of tasks that were ever submitted to the job.
    pub submitted: u32,
    /// The number of known tasks in each state.
    pub counts: StateCounts,
}

impl Scheduler {
    /// A task's state.
    pub fn state(&self, task: TaskId) -> TaskState {
        self.cluster.jobs.get(task).map_or(TaskState::Forgotten, |record| record.state.view())
    }

    /// The name of a function, or the text of a label; empty if the scheduler does not know it.
    pub fn name_of(&self, kind: KindId) -> String {
        self.cluster.kinds.name_of_id(kind)
    }

    /// The workers that hold a task's output, in no particular order; empty if there is no output.
    pub fn who_has(&self, task: TaskId) -> Vec<WorkerId> {
        match self.cluster.jobs.get(task).map(|record| &record.state) {
            Some(StateData::Memory { holders, .. }) => self.cluster.worker_ids(holders).collect(),
            _ => Vec::new(),
        }
    }

    /// The outputs that a worker holds, in order; empty if there is no such worker. The cost grows with their number.
    pub fn has_what(&self, worker: WorkerId) -> Vec<TaskId> {
        self.cluster.has_what(worker)
    }

    /// The size of a task's output in bytes, if it is in some store.
    pub fn nbytes(&self, task: TaskId) -> Option<u64> {
        self.cluster.nbytes(task)
    }

    /// The worker that runs a task, and the attempt; `None` if the task is not assigned.
    pub fn processing_on(&self, task: TaskId) -> Option<(WorkerId, Attempt)> {
        let record = self.cluster.jobs.get(task)?;
        match record.state {
            StateData::Processing { worker, .. } => Some((self.cluster.pool.get(worker)?.id, record.attempt)),
            _ => None,
        }
    }

    /// The reason why a task has failed; `None` if it has not.
    pub fn failure(&self, task: TaskId) -> Option<&TaskFailure> {
        match &self.cluster.jobs.get(task)?.state {
            StateData::Erred { failure } => Some(failure),
            _ => None,
        }
    }

    /// The number of tasks in each state, over all jobs.
    pub fn counts(&self) -> StateCounts {
        self.cluster.counts()
    }

    /// The open jobs, ordered by id.
    pub fn jobs(&self) -> Vec<JobView> {
        self.cluster
            .jobs
            .iter()
            .map(|(id, job)| JobView {
                job: id,
                client: job.client,
                name: job.name.clone(),
                submitted: job.next_index,
                counts: job.counts,
            })
            .collect()
    }

    /// One worker; `None` if it is not registered.
    pub fn worker(&self, worker: WorkerId) -> Option<WorkerView> {
        self.cluster.pool.get(self.cluster.pool.slot(worker)?).map(view_worker)
    }

    /// The workers, ordered by id.
    pub fn workers(&self) -> Vec<WorkerView> {
        self.cluster.pool.iter().map(|(_, worker)| view_worker(worker)).collect()
    }
}

impl ClusterState {
    pub(super) fn has_what(&self, worker: WorkerId) -> Vec<TaskId> {
        let Some(slot) = self.pool.slot(worker) else { return Vec::new() };
        let Some(pool_worker) = self.pool.get(slot) else { return Vec::new() };
        let mut tasks: Vec<TaskId> =
            pool_worker.outputs().iter().copied().filter(|task| self.has_output(slot, *task)).collect();
        tasks.sort_unstable();
        tasks.dedup();
        tasks
    }

    pub(super) fn nbytes(&self, task: TaskId) -> Option<u64> {
        match self.jobs.get(task)?.state {
            StateData::Memory { nbytes, .. } => Some(nbytes),
            _ => None,
        }
    }

    pub(super) fn counts(&self) -> StateCounts {
        let mut sum = StateCounts::default();
        for (_, job) in self.jobs.iter() {
            for (total, count) in sum.by_state.iter_mut().zip(job.counts.by_state) {
                *total += count;
            }
        }
        sum
    }

    pub(super) fn worker_ids<'a>(&'a self, holders: &'a [PoolSlot]) -> impl Iterator<Item = WorkerId> + 'a {
        holders.iter().filter_map(|slot| self.pool.get(*slot).map(|worker| worker.id))
    }

    pub(super) fn has_output(&self, slot: PoolSlot, task: TaskId) -> bool {
        match self.jobs.get(task).map(|record| &record.state) {
            Some(StateData::Memory { holders, .. }) => holders.contains(&slot),
            _ => false,
        }
    }
}

fn view_worker(worker: &PoolWorker) -> WorkerView {
    WorkerView {
        worker: worker.id,
        info: worker.info.clone(),
        processing: worker.processing.len(),
        queued: worker.queue.len(),
        outputs: worker.output_count,
        nbytes: worker.nbytes,
        occupancy_us: worker.occupancy_us,
    }
}
