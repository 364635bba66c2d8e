//! The adaptive scaling target: an estimate of how many threads the cluster could use.
//!
//! Each unfinished task contributes its expected run time, capped at the target duration because a task cannot be
//! split. Tasks that additional workers could not run are ignored. Large jobs are sampled, so the cost barely grows
//! with the number of tasks.

use std::collections::{BTreeMap, BTreeSet};

use crate::scaling::{Demand, WorkerLoad};
use crate::task_state::TaskState;

use super::classes::{Class, ClassId};
use super::cluster_state::ClusterState;
use super::pool::{PoolSlot, PoolWorker};
use super::record::{Job, ProcessingPhase, SchedulerTask, StateData};

/// The assumed run time of a function without measurements, in microseconds.
const UNKNOWN_US: u64 = 500_000;
/// The approximate number of tasks sampled per job.
const SAMPLE_TASKS: u64 = 8_192;

/// The aggregate work of a set of unfinished tasks.
#[derive(Clone, Copy, Debug, Default)]
struct WorkEstimate {
    tasks: u64,
    /// The number of threads needed to run all of them concurrently.
    threads: u64,
    thread_us: u64,
}

impl WorkEstimate {
    fn add(&mut self, other: WorkEstimate) {
        self.tasks += other.tasks;
        self.threads += other.threads;
        self.thread_us = self.thread_us.saturating_add(other.thread_us);
    }

    /// Scales this sample up to `tasks` tasks.
    fn extrapolate(self, tasks: u64) -> WorkEstimate {
        let sample = if self.tasks == 0 { WorkEstimate { tasks: 1, threads: 1, thread_us: UNKNOWN_US } } else { self };
        let scaled = |sum| scale(sum, tasks, sample.tasks);
        WorkEstimate { tasks, threads: scaled(sample.threads), thread_us: scaled(sample.thread_us) }
    }
}

/// Extrapolates a sum over `sampled` items to `count` items.
fn scale(sum: u64, count: u64, sampled: u64) -> u64 {
    u64::try_from(u128::from(sum) * u128::from(count) / u128::from(sampled.max(1))).unwrap_or(u64::MAX)
}

/// The sums of one pass over workers and jobs.
#[derive(Default)]
struct DemandEstimate {
    target_us: u64,
    /// Per function: the number of assigned tasks, and the summed time since their workers last finished a task. The
    /// mean reveals tasks that overrun their estimate, but is barely affected by a single straggler.
    running: BTreeMap<u32, (u64, u64)>,
    busy_threads: u64,
    ready: WorkEstimate,
    /// The tasks that wait for inputs.
    blocked: WorkEstimate,
    nbytes: u64,
}

impl DemandEstimate {
    fn add_worker(&mut self, cluster: &ClusterState, worker: &PoolWorker) {
        let age_us = cluster.now.micros_since(worker.progress_at).min(self.target_us);
        let mut assigned = WorkEstimate::default();
        for task in &worker.processing {
            let Some(record) = cluster.jobs.get(*task) else { continue };
            match record.state {
                StateData::Processing { phase: ProcessingPhase::Suspended, .. } => {}
                StateData::Processing { phase: ProcessingPhase::Ahead { .. }, .. } => {
                    self.blocked.add(self.work_of(cluster, record));
                }
                _ if cluster.pinned_worker(*task).is_some() => assigned.tasks += 1,
                _ => {
                    let (count, sum_us) = self.running.entry(record.kind).or_default();
                    (*count, *sum_us) = (*count + 1, sum_us.saturating_add(age_us));
                    assigned.add(self.work_of(cluster, record));
                }
            }
        }
        self.busy_threads += assigned.threads.max(assigned.tasks).min(worker.nthreads().into());
        self.ready.add(assigned);
    }

    fn add_job(&mut self, cluster: &ClusterState, job: &Job) {
        let (mut ready, mut blocked, mut outputs, mut sum_bytes) =
            (WorkEstimate::default(), WorkEstimate::default(), 0, 0_u64);
        for record in job.sample((job.counts.total() / SAMPLE_TASKS) as usize | 1) {
            match record.state {
                StateData::Queued { .. } | StateData::NoWorker => ready.add(self.work_of(cluster, record)),
                StateData::Waiting { .. } | StateData::AwaitingResend => blocked.add(self.work_of(cluster, record)),
                StateData::Memory { nbytes, .. } => {
                    (outputs, sum_bytes) = (outputs + 1, sum_bytes.saturating_add(nbytes))
                }
                StateData::Released | StateData::Processing { .. } | StateData::Erred { .. } => {}
            }
        }
        let count = |state| job.counts.get(state);
        self.ready.add(ready.extrapolate(count(TaskState::Queued) + count(TaskState::NoWorker)));
        self.blocked.add(blocked.extrapolate(count(TaskState::Waiting)));
        self.nbytes = self.nbytes.saturating_add(scale(sum_bytes, count(TaskState::Memory), outputs));
    }

    fn work_of(&self, cluster: &ClusterState, record: &SchedulerTask) -> WorkEstimate {
        let mean_us = cluster.kinds.measured_us(record.kind).unwrap_or(UNKNOWN_US);
        let run_us = mean_us.max(self.running.get(&record.kind).map_or(0, |(count, sum_us)| sum_us / count));
        let threads = cluster.threads_per_task(record.class);
        WorkEstimate { tasks: 1, threads, thread_us: threads.saturating_mul(run_us.clamp(1, self.target_us)) }
    }

    fn threads(&self) -> u64 {
        let for_target = self.ready.thread_us.saturating_add(self.blocked.thread_us).div_ceil(self.target_us);
        for_target.min(self.ready.threads).max(self.busy_threads)
    }
}

/// True if only the workers that the class names may run its tasks.
fn is_restricted(class: &Class) -> bool {
    !class.requirements.workers.is_empty() && !class.requirements.allow_other_workers
}

impl ClusterState {
    /// Estimates the resources needed to finish the known tasks within `target_us`.
    pub(super) fn demand(&self, target_us: u64) -> Demand {
        let mut estimate = DemandEstimate { target_us: target_us.max(1), ..DemandEstimate::default() };
        self.pool.iter().for_each(|(_, worker)| estimate.add_worker(self, worker));
        self.jobs.iter().for_each(|(_, job)| estimate.add_job(self, job));
        let pinned = self.pinned_workers();
        let workers: Vec<_> =
            self.pool.iter().map(|(slot, worker)| self.load_of(worker, pinned.contains(&slot))).collect();
        // A sample may miss a few large outputs, or consist of them.
        let worker_bytes = || workers.iter().map(|worker| worker.nbytes);
        let nbytes =
            estimate.nbytes.clamp(worker_bytes().max().unwrap_or(0), worker_bytes().fold(0, u64::saturating_add));
        let lacks_worker = !self.unrunnable.is_empty() || (self.pool.is_empty() && estimate.blocked.tasks > 0);
        let mut demand = Demand { threads: estimate.threads(), nbytes, lacks_worker, workers };
        demand.sort_workers();
        demand
    }

    /// The number of a new worker's threads that one task occupies: all of them if it needs the only GPU. 0 if a worker
    /// like the current ones could not run the task.
    fn threads_per_task(&self, class: ClassId) -> u64 {
        let Some(class) = self.classes.get(class) else { return 1 };
        if is_restricted(class) {
            return 0;
        }
        let Some(worker) = class.eligible().first().and_then(|slot| self.pool.get(*slot)) else {
            return self.pool.is_empty().into();
        };
        let offered = |name| worker.info.resources.get(name).map_or(0, |amount| amount.0);
        let concurrency = class.requirements.used().map(|(name, needed)| offered(name) / needed.0).min();
        let threads = concurrency.map_or(1, |concurrency| u64::from(worker.nthreads()).div_ceil(concurrency.max(1)));
        threads.max(class.requirements.slots().into())
    }

    /// The workers that have pinned outputs, or to which unfinished tasks are restricted. If any task is restricted,
    /// this examines all tasks.
    pub(super) fn pinned_workers(&self) -> BTreeSet<PoolSlot> {
        let mut restricted: BTreeMap<_, _> = self.classes.iter().filter(|(_, class)| is_restricted(class)).collect();
        let mut pinned: BTreeSet<_> =
            self.pool.iter().map(|(slot, _)| slot).filter(|slot| self.pinned_at(*slot) > 0).collect();
        for (_, record) in self.jobs.iter().flat_map(|(_, job)| job.iter()) {
            if restricted.is_empty() {
                break;
            }
            if record.state.is_pending()
                && let Some(class) = restricted.remove(&record.class)
            {
                pinned.extend(class.eligible());
            }
        }
        pinned
    }

    fn load_of(&self, worker: &PoolWorker, is_pinned: bool) -> WorkerLoad {
        let tasks = worker.processing.len() as u64;
        WorkerLoad {
            node: worker.info.node,
            name: worker.info.name.clone(),
            nthreads: worker.nthreads(),
            memory_limit: worker.info.memory_limit,
            tasks,
            outputs: worker.output_count as u64,
            nbytes: worker.nbytes,
            idle_us: if tasks == 0 { self.now.micros_since(worker.progress_at) } else { 0 },
            is_pinned,
            is_retiring: worker.is_retiring,
        }
    }
}
