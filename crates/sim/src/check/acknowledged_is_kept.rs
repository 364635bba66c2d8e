//! A result that a client was told of stays available while the client holds it: at the end of a run some store has it,
//! with the right value.
//!
//! The report also counts, without an error, how often the scheduler frees the last copy of such a result, fails it or
//! computes it again although a worker has it. A few seeds in two thousand do so.
//!
//! The known copies follow from the messages that the scheduler receives, not from its state. They exclude copies that
//! somebody has failed to fetch, and those of a kept job whose client has not returned: the scheduler may compute that
//! job again.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::ids::{JobId, TaskId, WorkerId};
use starling_core::scheduler::Scheduler;
use starling_core::wire::{FromClient, FromWorker, ToClient};

use crate::client::SimClient;
use crate::node::SimNode;

/// The results that clients were told of, and their known copies.
#[derive(Debug, Default)]
pub(crate) struct Acknowledged {
    /// The results that the scheduler has announced and not reported as failed or lost since.
    acknowledged: BTreeSet<TaskId>,
    holders: BTreeMap<TaskId, BTreeSet<WorkerId>>,
}

impl Acknowledged {
    /// Notes a message of a worker before the scheduler handles it. `is_there` looks into that worker's store.
    pub(crate) fn hear_worker(&mut self, worker: WorkerId, message: &FromWorker, is_there: impl Fn(TaskId) -> bool) {
        match message {
            FromWorker::Finished { task, .. } | FromWorker::Replica { task, .. } if is_there(*task) => {
                self.add(*task, worker);
            }
            FromWorker::Inventory(inventory) => {
                let outputs = inventory.outputs.iter().map(|output| output.0);
                outputs.filter(|task| is_there(*task)).for_each(|task| self.add(task, worker));
            }
            FromWorker::InputsMissing { missing, .. } => {
                missing.iter().for_each(|(task, holders)| self.complain(*task, holders));
            }
            _ => {}
        }
    }

    /// Notes a message of a client before the scheduler handles it. `is_there` looks into a worker's store.
    pub(crate) fn hear_client(&mut self, message: &FromClient, is_there: impl Fn(WorkerId, TaskId) -> bool) {
        match message {
            FromClient::Scattered { job, values } => {
                for (index, _, workers) in values {
                    let task = TaskId::new(*job, *index);
                    for worker in workers.iter().filter(|worker| is_there(**worker, task)) {
                        self.add(task, *worker);
                    }
                }
            }
            FromClient::Unreachable { task, holders } => self.complain(*task, holders),
            _ => {}
        }
    }

    /// The scheduler has accepted a scattered value.
    pub(crate) fn take_value(&mut self, task: TaskId) {
        self.acknowledged.insert(task);
    }

    fn add(&mut self, task: TaskId, worker: WorkerId) {
        self.holders.entry(task).or_default().insert(worker);
    }

    fn complain(&mut self, task: TaskId, holders: &[WorkerId]) {
        holders.iter().for_each(|worker| self.drop_holder(task, *worker));
    }

    pub(crate) fn drop_holder(&mut self, task: TaskId, worker: WorkerId) {
        if let Some(holders) = self.holders.get_mut(&task) {
            holders.remove(&worker);
            if holders.is_empty() {
                self.holders.remove(&task);
            }
        }
    }

    /// Drops the copies of a worker that is lost.
    pub(crate) fn lose_worker(&mut self, worker: WorkerId) {
        for task in self.holders.keys().copied().collect::<Vec<_>>() {
            self.drop_holder(task, worker);
        }
    }

    /// Drops all copies, since the next scheduler knows of none.
    pub(crate) fn lose_scheduler(&mut self) {
        self.holders.clear();
    }

    /// Drops the promises to the client of this job, which is gone.
    pub(crate) fn leave(&mut self, job: JobId) {
        self.acknowledged.retain(|task| task.job != job);
    }

    /// Notes that a worker frees its copy. Returns true if that was the last copy of a result that a client was told of
    /// and, by `is_held`, still holds.
    pub(crate) fn free(&mut self, task: TaskId, worker: WorkerId, is_held: impl Fn(TaskId) -> bool) -> bool {
        let is_last = self.holders.get(&task).is_some_and(|holders| holders.len() == 1 && holders.contains(&worker));
        let is_early = is_last && self.acknowledged.contains(&task) && is_held(task);
        self.drop_holder(task, worker);
        is_early
    }

    /// Notes a message to a client. Returns the name under which the report counts a broken promise.
    pub(crate) fn tell_client(&mut self, message: &ToClient) -> Option<&'static str> {
        match message {
            ToClient::Finished { task, .. } => {
                self.acknowledged.insert(*task);
                None
            }
            ToClient::Failed { task, .. } | ToClient::Recomputing { task } if self.acknowledged.remove(task) => {
                let is_there = self.holders.contains_key(task);
                Some(if is_there { "acknowledged-given-up-early" } else { "acknowledged-lost" })
            }
            _ => None,
        }
    }
}

/// Fails unless a store that the scheduler names has each result that a client holds and was told of. Returns the
/// number of results.
pub(crate) fn check<'a>(
    scheduler: &Scheduler,
    clients: impl Iterator<Item = &'a SimClient>,
    node_of: impl Fn(WorkerId) -> Option<&'a SimNode>,
) -> Result<u64, String> {
    let mut checked = 0;
    for client in clients {
        let Some(job) = client.job() else { continue };
        for (index, value) in client.oracle.acknowledged() {
            let task = TaskId::new(job, index);
            let holders = scheduler.who_has(task);
            let has_it = |worker: &WorkerId| node_of(*worker).is_some_and(|node| node.store.get(&task) == Some(&value));
            if !holders.iter().any(has_it) {
                let state = scheduler.state(task);
                return Err(format!(
                    "the client was told of {task}, but no worker of {holders:?} has it; its state is {state:?}"
                ));
            }
            checked += 1;
        }
    }
    Ok(checked)
}
