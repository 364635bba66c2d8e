//! Send-ahead: pipelining of task chains, by assigning a task before its inputs have finished.
//!
//! If one worker is computing all unfinished inputs of a task, the task is sent to that worker immediately and starts
//! as soon as they finish. A chain thus runs without a scheduler round trip per task. The task returns to `waiting` if
//! one of these inputs fails, is stolen or is lost.

use crate::ids::TaskId;
use crate::protocol::Outputs;
use crate::wire::ToWorker;

use super::cluster_state::ClusterState;
use super::pool::PoolSlot;
use super::record::{ProcessingPhase, StateData};

/// The maximum number of inputs of a task that is sent ahead, so that checking them costs little.
pub(super) const INPUTS_MAX: usize = 8;

/// The maximum number of dependents that are checked after a task was sent.
pub(super) const DEPENDENTS_MAX: usize = 16;

/// The maximum size of finished inputs on other workers, in bytes. They are fetched while the task waits.
const REMOTE_BYTES_MAX: u64 = 64 * 1024;

impl ClusterState {
    /// Sends ahead the dependents of newly assigned tasks, and tasks that were deferred for lack of capacity.
    pub(super) fn send_ahead(&mut self, effects: &mut Outputs) {
        self.send_dependents_ahead(effects);
        while let Some(slot) = self.pending.with_ahead_capacity.pop() {
            while self.pool.has_ahead_capacity(slot) {
                let deferred = self.pool.get_mut(slot).and_then(|worker| worker.deferred_ahead.pop_front());
                let Some(task) = deferred else { break };
                self.try_send_ahead(task, slot, effects);
                self.send_dependents_ahead(effects);
            }
        }
    }

    fn send_dependents_ahead(&mut self, effects: &mut Outputs) {
        while let Some((task, slot)) = self.pending.ahead.pop() {
            let Some(record) = self.jobs.get(task) else { continue };
            if record.dependents.len() > DEPENDENTS_MAX {
                continue;
            }
            for dependent in record.dependents.clone() {
                self.try_send_ahead(TaskId::new(task.job, dependent), slot, effects);
            }
        }
    }

    /// Sends a waiting task to a worker if that worker computes all its unfinished inputs.
    fn try_send_ahead(&mut self, task: TaskId, slot: PoolSlot, effects: &mut Outputs) {
        if !self.may_send_ahead {
            return;
        }
        let Some(unfinished) = self.unfinished_inputs_on(task, slot) else { return };
        if self.has_competitor(task, slot) {
            return;
        }
        if self.pool.has_ahead_capacity(slot) {
            self.send(task, slot, unfinished, effects);
        } else if let Some(worker) = self.pool.get_mut(slot).filter(|worker| worker.accepts_tasks()) {
            worker.deferred_ahead.push_back(task);
        }
    }

    /// The number of unfinished inputs of a waiting task; `None` unless this worker computes all of them.
    fn unfinished_inputs_on(&self, task: TaskId, slot: PoolSlot) -> Option<u32> {
        let job = self.jobs.job(task.job)?;
        let record = job.get(task.index)?;
        let StateData::Waiting { unfinished } = record.state else { return None };
        let may_be_sent = unfinished > 0 && record.inputs.len() <= INPUTS_MAX && !record.is_set;
        if !may_be_sent || !self.is_unrestricted_on(record.class, slot) {
            return None;
        }
        // A retry is placed only once it is ready.
        if self.failures.has_failed(task) || self.pinned_worker(task).is_some_and(|pinned| pinned != slot) {
            return None;
        }
        let mut remote_bytes = 0_u64;
        for (input, share) in record.input_sizes() {
            let input = job.get(input).filter(|input| !input.is_set)?;
            match &input.state {
                StateData::Memory { nbytes, holders } if !holders.contains(&slot) => {
                    remote_bytes = remote_bytes.saturating_add(share(*nbytes));
                }
                StateData::Memory { .. } => {}
                StateData::Processing {
                    worker,
                    phase: ProcessingPhase::Sent | ProcessingPhase::Started | ProcessingPhase::Ahead { .. },
                    ..
                } if *worker == slot && !input.has_lost_pin => {}
                _ => return None,
            }
        }
        (remote_bytes <= REMOTE_BYTES_MAX).then_some(unfinished)
    }

    /// Recalls, transitively, the dependents that were sent ahead of a task which its worker no longer computes.
    pub(super) fn recall_dependents(&mut self, task: TaskId, effects: &mut Outputs) {
        let mut stack = vec![task];
        while let Some(task) = stack.pop() {
            let Some(job) = self.jobs.job(task.job) else { continue };
            let Some(record) = job.get(task.index) else { continue };
            let is_ahead = |index: &u32| {
                let state = job.get(*index).map(|record| &record.state);
                matches!(state, Some(StateData::Processing { phase: ProcessingPhase::Ahead { .. }, .. }))
            };
            let ahead: Vec<u32> = record.dependents.iter().copied().filter(is_ahead).collect();
            for index in ahead {
                let dependent = TaskId::new(task.job, index);
                if self.recall(dependent, effects) {
                    stack.push(dependent);
                }
            }
        }
    }

    /// Moves a sent-ahead task back to `waiting`. Returns false if it was not sent ahead.
    fn recall(&mut self, task: TaskId, effects: &mut Outputs) -> bool {
        let Some(record) = self.jobs.get(task) else { return false };
        let StateData::Processing {
            worker,
            position,
            expected_us,
            phase: phase @ ProcessingPhase::Ahead { unfinished },
            ..
        } = record.state
        else {
            return false;
        };
        let attempt = record.attempt;
        self.jobs.set_state(task, StateData::Waiting { unfinished });
        self.end_processing(task, worker, position, expected_us, phase);
        if let Some(worker) = self.pool.get(worker) {
            effects.send_to_worker(worker.id, ToWorker::Cancel { task, attempt });
        }
        true
    }
}
