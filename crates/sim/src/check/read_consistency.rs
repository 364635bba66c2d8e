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
    /// The origin for a thread in one incarnation of a node.
    pub(crate) fn of(node: u8, incarnation: u32, thread: u64) -> ValueOrigin {
        ValueOrigin(u64::from(node) << 56 | u64::from(incarnation) << 40 | (thread + 1))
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
    reruns: usize,
    /// True while the task runs again.
    is_rerunning: bool,
    /// The worker of the last assignment.
    assigned_worker: Option<WorkerId>,
}

impl SeenOrigins {
    /// Returns true if readers have already seen as many executions as the reruns allow.
    fn is_at_limit(&self) -> bool {
        self.origins.len() > self.reruns
    }
}

/// The executions that readers have seen in this term, by task.
#[derive(Debug, Default)]
pub(crate) struct ReadConsistencyCheck {
    seen: BTreeMap<TaskId, SeenOrigins>,
    /// The attempt of each output that a worker has reported in this term.
    reported: BTreeMap<TaskId, BTreeMap<WorkerId, Attempt>>,
    /// The inputs of each execution that has begun in this term.
    execution_inputs: BTreeMap<ValueOrigin, Vec<(TaskId, ValueOrigin)>>,
}

impl ReadConsistencyCheck {
    /// Records the inputs of a starting execution.
    pub(crate) fn record_inputs(&mut self, execution: ValueOrigin, inputs: Vec<(TaskId, ValueOrigin)>) {
        self.execution_inputs.insert(execution, inputs);
    }

    /// Checks the inputs of an execution whose output the scheduler has accepted. Returns the number of inputs, and
    /// how many of them are exempt because a cancelled task on the same node produced them.
    pub(crate) fn check_inputs(&mut self, execution: ValueOrigin) -> Result<(u64, u64), String> {
        let inputs = self.execution_inputs.remove(&execution).unwrap_or_default();
        let mut exempt = 0;
        for (task, origin) in &inputs {
            let is_consistent =
                self.seen.get(task).is_none_or(|seen| seen.origins.contains(origin) || !seen.is_at_limit());
            if !is_consistent && origin.node() == execution.node() {
                exempt += 1;
            } else {
                self.observe(*task, *origin)?;
            }
        }
        Ok((inputs.len() as u64, exempt))
    }

    /// Records a read of this execution's output. Fails if other readers have seen a different execution.
    pub(crate) fn observe(&mut self, task: TaskId, origin: ValueOrigin) -> Result<(), String> {
        let seen = self.seen.entry(task).or_default();
        if !seen.origins.contains(&origin) && seen.is_at_limit() {
            return Err(format!("a reader sees another execution of {task}, {origin:?}: {seen:?}"));
        }
        seen.origins.insert(origin);
        Ok(())
    }

    /// The scheduler learns from an inventory that the output of an unfinished task exists.
    pub(crate) fn adopt_output(&mut self, task: TaskId) {
        let seen = self.seen.entry(task).or_default();
        seen.reruns += usize::from(!std::mem::replace(&mut seen.is_rerunning, false));
    }

    /// The scheduler assigns a task to a worker.
    pub(crate) fn assign(&mut self, task: TaskId, worker: WorkerId) {
        let is_reported = self.reported.contains_key(&task);
        let seen = self.seen.entry(task).or_default();
        seen.assigned_worker = Some(worker);
        if is_reported {
            seen.reruns += usize::from(!std::mem::replace(&mut seen.is_rerunning, true));
        }
    }

    /// The scheduler accepts the output of a task.
    pub(crate) fn finish(&mut self, task: TaskId) {
        if let Some(seen) = self.seen.get_mut(&task) {
            seen.is_rerunning = false;
        }
    }

    /// Forgets everything, since a new term begins.
    pub(crate) fn begin_term(&mut self) {
        self.seen.clear();
        self.reported.clear();
        self.execution_inputs.clear();
    }

    /// Records a worker's message before the scheduler handles it.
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

    /// Records that a worker frees the output of `task`, or, for `None`, that the worker is lost.
    pub(crate) fn forget_outputs(&mut self, worker: WorkerId, task: Option<TaskId>) {
        match task {
            Some(task) => {
                self.reported.get_mut(&task).map(|reported| reported.remove(&worker));
            }
            None => {
                for (task, seen) in self.seen.iter_mut().filter(|(_, seen)| seen.assigned_worker == Some(worker)) {
                    self.reported.entry(*task).or_default();
                    (seen.assigned_worker, seen.is_rerunning) = (None, false);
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

    /// Fails if the scheduler adopts a restored output that is not from the latest attempt.
    pub(crate) fn check_adopted(&self, task: TaskId, last: Attempt, holders: &[WorkerId]) -> Result<(), String> {
        let reported = self.reported.get(&task);
        let attempt_on = |worker: &WorkerId| reported.and_then(|reported| reported.get(worker)).copied();
        match holders.iter().find(|worker| attempt_on(worker) != Some(last)) {
            Some(worker) => Err(format!(
                "{task} is taken from {worker:?}, which has attempt {:?} instead of {last:?}",
                attempt_on(worker)
            )),
            None => Ok(()),
        }
    }
}
