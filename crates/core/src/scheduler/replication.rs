//! Replica maintenance: keeps each output on as many workers as its replication factor requires.
//!
//! Each event copies a few under-replicated outputs to the workers with the least data
//! ([`transfers`](super::transfers)). If there are too few workers, the output waits until one joins or unpauses. If
//! the transfer fails, it is retried after a delay.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::ids::{TaskId, Time};
use crate::protocol::Outputs;

use super::Scheduler;
use super::cluster_state::ClusterState;
use super::record::{SchedulerTask, StateData};

/// The maximum number of outputs that are checked per event and per tick.
const SCAN_MAX: (usize, usize) = (16, 1_024);

/// The delay before a failed replication is retried, in microseconds.
const RETRY_DELAY_US: u64 = 2_000_000;

/// The outputs that may be under-replicated. Each is in at most one of the three collections.
#[derive(Debug, Default)]
pub(super) struct ReplicationQueue {
    /// The outputs to check next.
    unchecked: BTreeSet<TaskId>,
    /// The outputs that every available worker already holds.
    starved: BTreeSet<TaskId>,
    /// The outputs whose transfer failed, each with its retry time.
    delayed: BTreeMap<TaskId, Time>,
}

impl ReplicationQueue {
    fn is_empty(&self) -> bool {
        self.unchecked.is_empty() && self.starved.is_empty() && self.delayed.is_empty()
    }

    fn remove(&mut self, task: TaskId) {
        self.unchecked.remove(&task);
        self.starved.remove(&task);
        self.delayed.remove(&task);
    }

    fn contains(&self, task: TaskId) -> bool {
        self.unchecked.contains(&task) || self.starved.contains(&task) || self.delayed.contains_key(&task)
    }

    /// Requeues the outputs that wait for a worker, because one may have become available.
    pub(super) fn requeue_starved(&mut self) {
        self.unchecked.append(&mut self.starved);
    }

    /// All queued outputs, for invariant checks.
    pub(super) fn iter(&self) -> impl Iterator<Item = TaskId> + '_ {
        self.unchecked.iter().chain(&self.starved).chain(self.delayed.keys()).copied()
    }

    /// Removes an output that is gone.
    pub(super) fn forget(&mut self, task: TaskId) {
        if !self.is_empty() {
            self.remove(task);
        }
    }
}

impl Scheduler {
    /// Schedules a replica check for an output that is new or has lost a replica.
    pub(super) fn queue_replica_check(&mut self, task: TaskId) {
        if self.cluster.jobs.get(task).is_some_and(|record| record.replicas > 1 && record.state.is_memory()) {
            self.replication.remove(task);
            self.replication.unchecked.insert(task);
        }
    }

    /// Schedules a retry for an output whose transfer failed.
    pub(super) fn delay_replication(&mut self, task: TaskId) {
        if self.cluster.jobs.get(task).is_some_and(|record| record.replicas > 1 && record.state.is_memory()) {
            self.replication.remove(task);
            self.replication.delayed.insert(task, Time(self.cluster.now.0.saturating_add(RETRY_DELAY_US)));
        }
    }

    /// Retries failed replications that are due, and checks a larger batch of outputs. Called on each tick.
    pub(super) fn retry_replication(&mut self, effects: &mut Outputs) {
        if self.replication.is_empty() {
            return;
        }
        let now = self.cluster.now;
        let due: Vec<TaskId> =
            self.replication.delayed.extract_if(.., |_, until| *until <= now).map(|entry| entry.0).collect();
        self.replication.unchecked.extend(due);
        self.replicate_batch(SCAN_MAX.1, effects);
    }

    /// Starts transfers for a small batch of under-replicated outputs.
    pub(super) fn maintain_replicas(&mut self, effects: &mut Outputs) {
        if !self.replication.unchecked.is_empty() {
            self.replicate_batch(SCAN_MAX.0, effects);
        }
    }

    fn replicate_batch(&mut self, scan_max: usize, effects: &mut Outputs) {
        for _ in 0..scan_max {
            let Some(task) = self.replication.unchecked.pop_first() else { return };
            for _ in 0..self.missing_replicas(task) {
                let recipient = self.choose_recipient(task, &[]);
                let Some(recipient) = recipient
                    .filter(|recipient| self.cluster.pool.get(*recipient).is_some_and(|worker| worker.accepts_data()))
                else {
                    self.replication.starved.insert(task);
                    break;
                };
                self.start_transfer(task, recipient, None, None, SmallVec::new(), effects);
            }
        }
    }

    /// The number of replicas that neither exist nor are in flight. Replicas on retiring workers do not count.
    fn missing_replicas(&self, task: TaskId) -> usize {
        let Some(SchedulerTask { replicas, state: StateData::Memory { holders, .. }, .. }) =
            self.cluster.jobs.get(task)
        else {
            return 0;
        };
        let is_leaving = |slot| self.cluster.pool.get(slot).is_none_or(|worker| worker.is_retiring);
        let remaining = holders.iter().filter(|slot| !is_leaving(**slot)).count();
        usize::from(*replicas).saturating_sub(remaining + self.transfers.incoming_replicas(task, is_leaving))
    }

    /// Panics if a queued output is not in memory, or is queued twice.
    pub(super) fn check_replication(&self) {
        for task in self.replication.iter() {
            assert!(
                self.cluster.jobs.get(task).is_some_and(|record| record.state.is_memory()),
                "{task} is queued for replication but is not in memory"
            );
        }
        let count = self.replication.unchecked.len() + self.replication.starved.len() + self.replication.delayed.len();
        assert_eq!(
            self.replication.iter().collect::<BTreeSet<_>>().len(),
            count,
            "an output is queued for replication twice"
        );
    }

    /// Panics if this in-memory output is under-replicated and not queued.
    pub(super) fn check_replicas_of(&self, task: TaskId, record: &SchedulerTask) {
        if record.replicas > 1 && self.missing_replicas(task) > 0 {
            assert!(self.replication.contains(task), "{task} is under-replicated but not queued");
        }
    }
}

impl ClusterState {
    /// Raises an output's replication factor to at least `copies`.
    pub(super) fn raise_replicas(&mut self, task: TaskId, copies: u32) {
        if let Some(record) = self.jobs.get_mut(task).filter(|record| !record.is_set) {
            record.replicas = record.replicas.max(u8::try_from(copies).unwrap_or(u8::MAX));
        }
    }
}
