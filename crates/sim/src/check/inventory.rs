//! Checks that the inventory which a worker sends at registration matches its node's actual state.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::ids::{Attempt, TaskId};
use starling_core::wire::{FromWorker, Inventory, ToWorker};

use crate::work;

/// The cancellation state of an execution, as seen by the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExecutionState {
    Active,
    /// The scheduler has cancelled the task, perhaps meaning an earlier attempt. A new assignment of the task does not
    /// revive a cancelled execution.
    MaybeCancelled,
    Abandoned,
}

/// The inventory that a node must send, derived from its messages and actions.
#[derive(Debug, Default)]
pub(crate) struct ExpectedInventory {
    /// The outputs on this node that were reported to a scheduler and not yet freed.
    reported: BTreeSet<TaskId>,
    /// The executions on threads, or just ended, with their first attempt.
    running: BTreeMap<TaskId, (Attempt, ExecutionState)>,
    /// The inventory chunks that the node has sent so far.
    received: Inventory,
}

impl ExpectedInventory {
    /// Records a scheduler message before the worker handles it.
    pub(crate) fn on_scheduler_message(&mut self, message: &ToWorker) {
        match message {
            ToWorker::Free { task } => drop(self.reported.remove(task)),
            ToWorker::Cancel { task, .. } => self.set_state(*task, ExecutionState::MaybeCancelled),
            _ => {}
        }
    }

    /// Records a scattered value that the worker has accepted.
    pub(crate) fn put(&mut self, task: TaskId) {
        self.reported.insert(task);
    }

    pub(crate) fn dispatch(&mut self, task: TaskId, attempt: Attempt) {
        self.running.insert(task, (attempt, ExecutionState::Active));
    }

    pub(crate) fn abandon(&mut self, task: TaskId) {
        self.set_state(task, ExecutionState::Abandoned);
    }

    /// Records that the worker has been notified of an execution's completion.
    pub(crate) fn end(&mut self, task: TaskId) {
        self.running.remove(&task);
    }

    fn set_state(&mut self, task: TaskId, state: ExecutionState) {
        if let Some((_, current)) =
            self.running.get_mut(&task).filter(|execution| execution.1 != ExecutionState::Abandoned)
        {
            *current = state;
        }
    }

    /// Records a message to the scheduler. Fails if it completes an incorrect inventory.
    pub(crate) fn on_worker_message(
        &mut self,
        message: &FromWorker,
        store: &BTreeMap<TaskId, u64>,
    ) -> Result<(), String> {
        match message {
            FromWorker::Finished { task, .. } | FromWorker::Replica { task, .. } => drop(self.reported.insert(*task)),
            FromWorker::Inventory(chunk) => {
                self.received.outputs.extend(&chunk.outputs);
                self.received.running.extend(&chunk.running);
                if chunk.is_last {
                    let inventory = std::mem::take(&mut self.received);
                    self.check(&inventory, store)?;
                    self.reported = inventory.outputs.iter().map(|output| output.0).collect();
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check(&self, inventory: &Inventory, store: &BTreeMap<TaskId, u64>) -> Result<(), String> {
        for (task, attempt, nbytes) in &inventory.outputs {
            let stored = store.get(task).map(|value| work::nbytes(*value));
            if stored != Some(*nbytes) {
                return Err(format!(
                    "the inventory gives {task}, attempt {attempt:?}, {nbytes} bytes instead of {stored:?}"
                ));
            }
        }
        for running in &inventory.running {
            let is_consistent = |execution: &&(Attempt, ExecutionState)| {
                execution.0 <= running.attempt && execution.1 != ExecutionState::Abandoned
            };
            if self.running.get(&running.task).filter(is_consistent).is_none() {
                return Err(format!("the inventory lists {running:?}, which does not run"));
            }
        }
        let outputs: BTreeSet<TaskId> = inventory.outputs.iter().map(|output| output.0).collect();
        let running: BTreeSet<TaskId> = inventory.running.iter().map(|running| running.task).collect();
        if let Some(task) = outputs.intersection(&running).next() {
            return Err(format!("the inventory lists {task} as an output and as running"));
        }
        if let Some(task) = self.reported.iter().find(|task| !outputs.contains(*task) && !running.contains(*task)) {
            return Err(format!("the inventory lacks the output {task}"));
        }
        let mut active = self.running.iter().filter(|execution| execution.1.1 == ExecutionState::Active);
        match active.find(|execution| !running.contains(execution.0)) {
            Some((task, _)) => Err(format!("the inventory lacks the running task {task}")),
            None => Ok(()),
        }
    }
}
