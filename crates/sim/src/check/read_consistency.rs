//! Read consistency: all readers of an output see the same execution. Within a term, dependent tasks and the fetching
//! client see one execution, until the scheduler loses that output and reruns the task. The scheduler of a new term
//! adopts the latest attempt among the surviving outputs.
//!
//! One exception is allowed. A task that is cancelled while running still stores its output, even over a copy that its
//! node has fetched meanwhile. Tasks on that node may read it.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::ids::{Attempt, TaskId, WorkerId};
use starling_core::wire::FromWorker;

/// Identifies the execution that produced a value, since one attempt may execute twice; 0 for a scattered value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ValueOrigin(u64);

impl ValueOrigin {
    /// The origin for a thread in one incarnation (`life`) of a node.
    pub(crate) fn of(node: u8, life: u32, thread: u64) -> ValueOrigin {
        ValueOrigin(u64::from(node) << 56 | u64::from(life) << 40 | (thread + 1))
    }

    fn node(self) -> u64 {
        self.0 >> 40
    }
}

/// The executions of one task that readers have seen in this term.
#[derive(Debug, Default)]
struct SeenOrigins {
    origins: BTreeSet<ValueOrigin>,
    /// The number of reruns after the scheduler knew of an output or lost the worker that ran the task.
    losses: usize,
    /// True while the task runs again.
    is_run_again: bool,
    /// The worker of the last assignment.
    at: Option<WorkerId>,
}

impl SeenOrigins {
    /// Returns true if readers may see no further execution.
    fn is_full(&self) -> bool {
        self.origins.len() > self.losses
    }
}

/// The executions that readers have seen in this term, by task.
#[derive(Debug, Default)]
pub(crate) struct ReadConsistencyCheck {
    seen: BTreeMap<TaskId, SeenOrigins>,
    /// The attempt of each output that a worker has reported in this term.
    reported: BTreeMap<TaskId, BTreeMap<WorkerId, Attempt>>,
    /// The inputs of each execution that has begun in this term.
    inputs_taken: BTreeMap<ValueOrigin, Vec<(TaskId, ValueOrigin)>>,
}

impl ReadConsistencyCheck {
    /// An execution begins with these inputs.
    pub(crate) fn record_inputs(&mut self, execution: ValueOrigin, inputs: Vec<(TaskId, ValueOrigin)>) {
        self.inputs_taken.insert(execution, inputs);
    }

    /// The scheduler accepts the output of an execution. Returns the number of its inputs, and of those that fall under
    /// the exception for cancelled tasks on the same node.
    pub(crate) fn check_inputs(&mut self, execution: ValueOrigin) -> Result<(u64, u64), String> {
        let inputs = self.inputs_taken.remove(&execution).unwrap_or_default();
        let mut own = 0;
        for (task, origin) in &inputs {
            let is_seen = self.seen.get(task).is_none_or(|seen| seen.origins.contains(origin) || !seen.is_full());
            if !is_seen && origin.node() == execution.node() {
                own += 1;
            } else {
                self.observe(*task, *origin)?;
            }
        }
        Ok((inputs.len() as u64, own))
    }

    /// A reader sees the output of this execution. Fails if others have seen another one.
    pub(crate) fn observe(&mut self, task: TaskId, origin: ValueOrigin) -> Result<(), String> {
        let seen = self.seen.entry(task).or_default();
        if !seen.origins.contains(&origin) && seen.is_full() {
            return Err(format!("a reader sees another execution of {task}, {origin:?}: {seen:?}"));
        }
        seen.origins.insert(origin);
        Ok(())
    }

    /// The scheduler learns from an inventory that the output of an unfinished task exists.
    pub(crate) fn adopt_output(&mut self, task: TaskId) {
        let seen = self.seen.entry(task).or_default();
        seen.losses += usize::from(!std::mem::replace(&mut seen.is_run_again, false));
    }

    /// The scheduler assigns a task to a worker.
    pub(crate) fn assign(&mut self, task: TaskId, worker: WorkerId) {
        let is_reported = self.reported.contains_key(&task);
        let seen = self.seen.entry(task).or_default();
        seen.at = Some(worker);
        if is_reported {
            seen.losses += usize::from(!std::mem::replace(&mut seen.is_run_again, true));
        }
    }

    /// The scheduler accepts the output of a task.
    pub(crate) fn finish(&mut self, task: TaskId) {
        if let Some(seen) = self.seen.get_mut(&task) {
            seen.is_run_again = false;
        }
    }

    /// Forgets everything, since a new term begins.
    pub(crate) fn begin_term(&mut self) {
        self.seen.clear();
        self.reported.clear();
        self.inputs_taken.clear();
    }

    /// Notes a message of a worker before the scheduler handles it.
    pub(crate) fn on_worker_message(&mut self, worker: WorkerId, message: &FromWorker) {
        match message {
            FromWorker::Finished { task, attempt, .. } => {
                self.reported.entry(*task).or_default().insert(worker, *attempt);
            }
            FromWorker::Inventory(inventory) => {
                for (task, attempt, _) in &inventory.outputs {
                    self.reported.entry(*task).or_default().insert(worker, *attempt);
                }
            }
            _ => {}
        }
    }

    /// Notes that a worker frees an output, or with `None` is lost.
    pub(crate) fn forget_outputs(&mut self, worker: WorkerId, task: Option<TaskId>) {
        match task {
            Some(task) => {
                self.reported.get_mut(&task).map(|reported| reported.remove(&worker));
            }
            None => {
                for (task, seen) in self.seen.iter_mut().filter(|(_, seen)| seen.at == Some(worker)) {
                    self.reported.entry(*task).or_default();
                    (seen.at, seen.is_run_again) = (None, false);
                }
                for reported in self.reported.values_mut() {
                    reported.remove(&worker);
                }
            }
        }
    }

    /// The last attempt among the reported outputs of a task, and the number of different attempts.
    pub(crate) fn last_attempt_reported(&self, task: TaskId) -> Option<(Attempt, usize)> {
        let attempts: BTreeSet<Attempt> = self.reported.get(&task)?.values().copied().collect();
        Some((*attempts.last()?, attempts.len()))
    }

    /// The tasks with reported outputs.
    pub(crate) fn reported(&self) -> Vec<TaskId> {
        self.reported.keys().copied().collect()
    }

    /// Fails if the scheduler takes a restored output from a worker that has an earlier attempt than the last.
    pub(crate) fn check_claimed(&self, task: TaskId, last: Attempt, holders: &[WorkerId]) -> Result<(), String> {
        let reported = self.reported.get(&task);
        let attempt_at = |worker: &WorkerId| reported.and_then(|reported| reported.get(worker)).copied();
        match holders.iter().find(|worker| attempt_at(worker) != Some(last)) {
            Some(worker) => Err(format!(
                "{task} is taken from {worker:?}, which has attempt {:?} instead of {last:?}",
                attempt_at(worker)
            )),
            None => Ok(()),
        }
    }
}
