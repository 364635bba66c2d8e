//! Adaptive scaling. The scheduler reports its [`Demand`], and an [`Autoscaler`] turns a series of such reports into
//! workers to start and to retire.

mod autoscaler;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::autoscaler::{Autoscaler, ScalingPlan, ScalingPolicy};
use crate::ids::NodeId;

/// The default of the time in which the known tasks should be done.
pub const TARGET_DURATION: Duration = Duration::from_secs(5);

/// What a cluster needs at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Demand {
    /// The number of threads that would finish the known tasks within the target duration. It is at least the number
    /// that are busy, and at most the number that the ready tasks could occupy.
    pub threads: u64,
    /// The size of all outputs in bytes. Copies are not counted.
    pub nbytes: u64,
    /// True if a task, a scattered value or an actor waits, and none of the present workers can take it.
    pub lacks_worker: bool,
    /// The workers, starting with the one that is cheapest to retire.
    pub workers: Vec<WorkerLoad>,
}

/// What it costs to retire a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerLoad {
    /// The worker's node.
    pub node: NodeId,
    /// The worker's name.
    pub name: String,
    /// The number of tasks that it runs at a time.
    pub nthreads: u32,
    /// Its memory limit in bytes; 0 for none.
    pub memory_limit: u64,
    /// The number of its unfinished tasks.
    pub tasks: u64,
    /// The number of outputs that it holds.
    pub outputs: u64,
    /// The size of these outputs in bytes.
    pub nbytes: u64,
    /// The time since it last had a task, or else since it joined, in microseconds.
    pub idle_us: u64,
    /// True if it has to stay: an unfinished task names it, or it has state that cannot move, such as an actor.
    pub is_pinned: bool,
    /// True if it is leaving already.
    pub is_retiring: bool,
}

impl WorkerLoad {
    fn is_empty(&self) -> bool {
        self.tasks == 0 && self.outputs == 0
    }

    /// The size of the outputs that it can be left with. Half of its memory keeps it below the threshold for spilling.
    fn capacity_bytes(&self) -> u64 {
        if self.memory_limit == 0 { u64::MAX } else { self.memory_limit / 2 }
    }
}

impl Demand {
    /// The number of workers that the cluster could use, if new ones are like the average present one. Without any, a
    /// worker is taken to have one thread.
    pub fn desired_workers(&self) -> u64 {
        let (count, threads) = (self.active_workers().count() as u64, threads_of(self.active_workers()));
        if self.threads > threads {
            return self.threads.saturating_mul(count.max(1)).div_ceil(threads.max(1));
        }
        (count - self.surplus().len() as u64).max(self.lacks_worker.into())
    }

    /// The idle workers that the cluster can do without, the cheapest first.
    pub fn surplus(&self) -> Vec<&WorkerLoad> {
        let mut remaining = RemainingCapacity::of(self);
        self.active_workers().filter(|worker| remaining.release_if_spare(&[worker], self.threads)).collect()
    }

    /// Marks the workers of these nodes as having to stay.
    pub fn pin(&mut self, is_pinned: impl Fn(NodeId) -> bool) {
        self.workers.iter_mut().for_each(|worker| worker.is_pinned |= is_pinned(worker.node));
        self.sort_workers();
    }

    pub(crate) fn sort_workers(&mut self) {
        self.workers.sort_by_key(|worker| retirement_cost(&[worker]));
    }

    fn active_workers(&self) -> impl Iterator<Item = &WorkerLoad> {
        self.workers.iter().filter(|worker| !worker.is_retiring)
    }
}

fn threads_of<'a>(workers: impl IntoIterator<Item = &'a WorkerLoad>) -> u64 {
    workers.into_iter().map(|worker| u64::from(worker.nthreads)).sum()
}

fn capacity_of<'a>(workers: impl IntoIterator<Item = &'a WorkerLoad>) -> u128 {
    workers.into_iter().map(|worker| u128::from(worker.capacity_bytes())).sum()
}

/// Orders workers by the tasks to wait for, and then by the data to move.
fn retirement_cost(workers: &[&WorkerLoad]) -> (bool, u64, u64) {
    workers.iter().fold((false, 0, 0), |(is_pinned, tasks, nbytes), worker| {
        (is_pinned || worker.is_pinned, tasks.saturating_add(worker.tasks), nbytes.saturating_add(worker.nbytes))
    })
}

/// The workers that are left while others are chosen to retire.
struct RemainingCapacity {
    threads: u64,
    capacity_bytes: u128,
    needed_bytes: u128,
    /// True if no worker has a task or an output, so that the last one may go.
    is_cluster_empty: bool,
    /// True if a retiring worker has outputs, for which empty workers may be needed.
    are_outputs_moving: bool,
}

impl RemainingCapacity {
    fn of(demand: &Demand) -> RemainingCapacity {
        RemainingCapacity {
            threads: threads_of(demand.active_workers()),
            capacity_bytes: capacity_of(demand.active_workers()),
            needed_bytes: demand.nbytes.into(),
            is_cluster_empty: demand.workers.iter().all(WorkerLoad::is_empty),
            are_outputs_moving: demand.workers.iter().any(|worker| worker.is_retiring && worker.outputs > 0),
        }
    }

    fn without(&self, workers: &[&WorkerLoad]) -> RemainingCapacity {
        let capacity_bytes = capacity_of(workers.iter().copied());
        let threads = self.threads - threads_of(workers.iter().copied());
        RemainingCapacity { threads, capacity_bytes: self.capacity_bytes - capacity_bytes, ..*self }
    }

    /// True if the remaining workers have memory for the outputs of these workers.
    fn has_memory_without(&self, workers: &[&WorkerLoad]) -> bool {
        let is_unused = !self.are_outputs_moving && workers.iter().all(|worker| worker.outputs == 0);
        is_unused || self.without(workers).capacity_bytes >= self.needed_bytes
    }

    /// Removes these workers if no data or state would be lost.
    fn release_if_safe(&mut self, workers: &[&WorkerLoad]) -> bool {
        let rest = self.without(workers);
        let is_safe = workers.iter().all(|worker| !worker.is_pinned) && (rest.threads > 0 || self.is_cluster_empty);
        if is_safe {
            *self = rest;
        }
        is_safe
    }

    /// Removes these workers if that is safe, they are idle, and the rest have `threads` and memory for their outputs.
    fn release_if_spare(&mut self, workers: &[&WorkerLoad], threads: u64) -> bool {
        let rest = self.without(workers);
        let is_idle = workers.iter().all(|worker| worker.tasks == 0);
        is_idle && self.has_memory_without(workers) && rest.threads >= threads && self.release_if_safe(workers)
    }
}
