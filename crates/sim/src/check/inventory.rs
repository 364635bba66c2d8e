//! The inventory that a worker sends when it registers agrees with its node.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::ids::{Attempt, TaskId};
use starling_core::wire::{FromWorker, Inventory, ToWorker};

use crate::work;

/// The fate of an execution, as far as the node can see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExecutionFate {
    Wanted,
    /// The scheduler has cancelled the task, perhaps meaning an earlier attempt. A new assignment of the task does not
    /// revive a cancelled execution.
    MaybeCancelled,
    Abandoned,
}

/// The inventory that a node must send, derived from its messages and actions.
#[derive(Debug, Default)]
pub(crate) struct ExpectedInventory {
    /// The outputs on this node that a scheduler was told of and has not freed.
    reported: BTreeSet<TaskId>,
    /// The executions on threads, or just ended, with their first attempt.
    running: BTreeMap<TaskId, (Attempt, ExecutionFate)>,
    /// The pieces of an inventory that the node has sent so far.
    pieces: Inventory,
}

impl ExpectedInventory {
    /// Notes a message of the scheduler before the machine handles it.
    pub(crate) fn hear(&mut self, message: &ToWorker) {
        match message {
            ToWorker::Free { task } => drop(self.reported.remove(task)),
            ToWorker::Cancel { task, .. } => self.set_fate(*task, ExecutionFate::MaybeCancelled),
            _ => {}
        }
    }

    /// Notes a scattered value that the machine has accepted.
    pub(crate) fn put(&mut self, task: TaskId) {
        self.reported.insert(task);
    }

    pub(crate) fn hand_out(&mut self, task: TaskId, attempt: Attempt) {
        self.running.insert(task, (attempt, ExecutionFate::Wanted));
    }

    pub(crate) fn abandon(&mut self, task: TaskId) {
        self.set_fate(task, ExecutionFate::Abandoned);
    }

    /// Notes that the machine knows of the end of an execution.
    pub(crate) fn end(&mut self, task: TaskId) {
        self.running.remove(&task);
    }

    fn set_fate(&mut self, task: TaskId, fate: ExecutionFate) {
        if let Some((_, current)) = self.running.get_mut(&task).filter(|it| it.1 != ExecutionFate::Abandoned) {
            *current = fate;
        }
    }

    /// Notes a message of the machine to the scheduler. Fails if it completes a wrong inventory.
    pub(crate) fn say(&mut self, message: &FromWorker, store: &BTreeMap<TaskId, u64>) -> Result<(), String> {
        match message {
            FromWorker::Finished { task, .. } | FromWorker::Replica { task, .. } => drop(self.reported.insert(*task)),
            FromWorker::Inventory(piece) => {
                self.pieces.outputs.extend(&piece.outputs);
                self.pieces.running.extend(&piece.running);
                if piece.is_last {
                    let inventory = std::mem::take(&mut self.pieces);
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
            let is_so = |it: &&(Attempt, ExecutionFate)| it.0 <= running.attempt && it.1 != ExecutionFate::Abandoned;
            if self.running.get(&running.task).filter(is_so).is_none() {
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
        let mut wanted = self.running.iter().filter(|it| it.1.1 == ExecutionFate::Wanted);
        match wanted.find(|it| !running.contains(it.0)) {
            Some((task, _)) => Err(format!("the inventory lacks the running task {task}")),
            None => Ok(()),
        }
    }
}
