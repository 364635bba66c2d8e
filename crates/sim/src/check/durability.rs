//! Durability of results: a result announced to a client stays available while the client holds it. At the end of a run
//! some store has it, with the right value.
//!
//! The report also counts, without failing, how often the scheduler frees the last copy of such a result, fails it or
//! recomputes it although a worker has it. This happens in a few of every two thousand seeds.
//!
//! Copies are tracked from the messages that the scheduler receives, not from its state. They exclude copies that could
//! not be fetched, and those of a kept job whose client has not reconnected, since the scheduler may recompute that
//! job.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::ids::{JobId, TaskId, WorkerId};
use starling_core::scheduler::Scheduler;
use starling_core::wire::{FromClient, FromWorker, ToClient};

use crate::client::SimClient;
use crate::node::SimNode;

/// The results announced to clients, and their known copies.
#[derive(Debug, Default)]
pub(crate) struct DurabilityCheck {
    /// The results that the scheduler has announced and not reported as failed or lost since.
    acknowledged: BTreeSet<TaskId>,
    holders: BTreeMap<TaskId, BTreeSet<WorkerId>>,
}

impl DurabilityCheck {
    /// Records a worker's message before the scheduler handles it. `is_present` checks that worker's store.
    pub(crate) fn on_worker_message(
        &mut self,
        worker: WorkerId,
        message: &FromWorker,
        is_present: impl Fn(TaskId) -> bool,
    ) {
        match message {
            FromWorker::Finished { task, .. } | FromWorker::Replica { task, .. } if is_present(*task) => {
                self.add(*task, worker);
            }
            FromWorker::Inventory(inventory) => {
                let outputs = inventory.outputs.iter().map(|output| output.0);
                outputs.filter(|task| is_present(*task)).for_each(|task| self.add(task, worker));
            }
            FromWorker::InputsMissing { missing, .. } => {
                missing.iter().for_each(|(task, holders)| self.mark_unreachable(*task, holders));
            }
            _ => {}
        }
    }

    /// Records a client's message before the scheduler handles it. `is_present` checks a worker's store.
    pub(crate) fn on_client_message(&mut self, message: &FromClient, is_present: impl Fn(WorkerId, TaskId) -> bool) {
        match message {
            FromClient::Scattered { job, values } => {
                for (index, _, workers) in values {
                    let task = TaskId::new(*job, *index);
                    for worker in workers.iter().filter(|worker| is_present(**worker, task)) {
                        self.add(task, *worker);
                    }
                }
            }
            FromClient::Unreachable { task, holders } => self.mark_unreachable(*task, holders),
            _ => {}
        }
    }

    /// The scheduler has accepted a scattered value.
    pub(crate) fn on_scattered(&mut self, task: TaskId) {
        self.acknowledged.insert(task);
    }

    fn add(&mut self, task: TaskId, worker: WorkerId) {
        self.holders.entry(task).or_default().insert(worker);
    }

    fn mark_unreachable(&mut self, task: TaskId, holders: &[WorkerId]) {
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
    pub(crate) fn on_worker_lost(&mut self, worker: WorkerId) {
        for task in self.holders.keys().copied().collect::<Vec<_>>() {
            self.drop_holder(task, worker);
        }
    }

    /// Drops all copies, since the next scheduler knows of none.
    pub(crate) fn on_scheduler_lost(&mut self) {
        self.holders.clear();
    }

    /// Stops tracking the results of a job whose client has disconnected.
    pub(crate) fn forget_job(&mut self, job: JobId) {
        self.acknowledged.retain(|task| task.job != job);
    }

    /// Records that a worker frees its copy. Returns true if it was the last copy of an announced result that the
    /// client still holds, according to `is_held`.
    pub(crate) fn free(&mut self, task: TaskId, worker: WorkerId, is_held: impl Fn(TaskId) -> bool) -> bool {
        let is_last = self.holders.get(&task).is_some_and(|holders| holders.len() == 1 && holders.contains(&worker));
        let is_premature = is_last && self.acknowledged.contains(&task) && is_held(task);
        self.drop_holder(task, worker);
        is_premature
    }

    /// Records a message to a client. Returns the report counter to increment if it revokes an announced result.
    pub(crate) fn on_message_to_client(&mut self, message: &ToClient) -> Option<&'static str> {
        match message {
            ToClient::Finished { task, .. } => {
                self.acknowledged.insert(*task);
                None
            }
            ToClient::Failed { task, .. } | ToClient::Recomputing { task } if self.acknowledged.remove(task) => {
                let is_present = self.holders.contains_key(task);
                Some(if is_present { "acknowledged-given-up-early" } else { "acknowledged-lost" })
            }
            _ => None,
        }
    }
}

/// Checks that each announced result that a client holds is on a worker that the scheduler lists for it. Returns the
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
            let has_output =
                |worker: &WorkerId| node_of(*worker).is_some_and(|node| node.store.get(&task) == Some(&value));
            if !holders.iter().any(has_output) {
                let state = scheduler.state(task);
                return Err(format!(
                    "{task} was announced to the client, but no worker of {holders:?} has it; its state is {state:?}"
                ));
            }
            checked += 1;
        }
    }
    Ok(checked)
}
