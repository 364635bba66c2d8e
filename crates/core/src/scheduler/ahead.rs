//! Tasks that are sent before their inputs are finished.
//!
//! If one worker computes all unfinished inputs of a task, that worker gets the task at once and begins it as soon as
//! they are done. So a chain of tasks runs without a round trip for each link. The task goes back to waiting if one of
//! these inputs fails, is taken back or is lost.

use crate::ids::TaskId;
use crate::protocol::Outputs;
use crate::wire::ToWorker;

use super::board::Board;
use super::pool::PoolSlot;
use super::record::{ProcessingPhase, StateData};

/// The largest number of inputs of a task that is sent ahead, so that checking them costs little.
pub(super) const INPUTS_MAX: usize = 8;

/// The largest number of dependents that are checked after a task was sent.
pub(super) const DEPENDENTS_MAX: usize = 16;

/// The largest number of bytes of finished inputs that may be elsewhere. They are fetched while the task waits.
const BYTES_ELSEWHERE_MAX: u64 = 64 * 1024;

impl Board {
    /// Sends the dependents of tasks that were just sent, and tasks that could not be sent ahead earlier for lack of
    /// room.
    pub(super) fn send_ahead(&mut self, effects: &mut Outputs) {
        self.follow_sent(effects);
        while let Some(slot) = self.due.with_room_ahead.pop() {
            while self.pool.has_room_ahead(slot) {
                let later = self.pool.get_mut(slot).and_then(|worker| worker.ahead_later.pop_front());
                let Some(task) = later else { break };
                self.try_ahead(task, slot, effects);
                self.follow_sent(effects);
            }
        }
    }

    fn follow_sent(&mut self, effects: &mut Outputs) {
        while let Some((task, slot)) = self.due.ahead.pop() {
            let Some(record) = self.jobs.get(task) else { continue };
            if record.dependents.len() > DEPENDENTS_MAX {
                continue;
            }
            for dependent in record.dependents.clone() {
                self.try_ahead(TaskId::new(task.job, dependent), slot, effects);
            }
        }
    }

    /// Sends a waiting task to a worker if that worker computes all its unfinished inputs.
    fn try_ahead(&mut self, task: TaskId, slot: PoolSlot, effects: &mut Outputs) {
        if !self.may_send_ahead {
            return;
        }
        let Some(unfinished) = self.unfinished_at(task, slot) else { return };
        if self.has_rival(task, slot) {
            return;
        }
        if self.pool.has_room_ahead(slot) {
            self.send(task, slot, unfinished, effects);
        } else if let Some(worker) = self.pool.get_mut(slot).filter(|worker| worker.takes_tasks()) {
            worker.ahead_later.push_back(task);
        }
    }

    /// The number of unfinished inputs of a waiting task; `None` unless this worker computes all of them.
    fn unfinished_at(&self, task: TaskId, slot: PoolSlot) -> Option<u32> {
        let job = self.jobs.job(task.job)?;
        let record = job.get(task.index)?;
        let StateData::Waiting { unfinished } = record.state else { return None };
        if unfinished == 0 || record.inputs.len() > INPUTS_MAX || !self.runs_freely_at(record.class, slot) {
            return None;
        }
        // A task that has failed before gets its worker only when it is ready.
        if self.failures.has_failed(task) || self.pinned_worker(task).is_some_and(|pinned| pinned != slot) {
            return None;
        }
        let mut bytes_elsewhere = 0_u64;
        for (input, share) in record.shares() {
            let input = job.get(input)?;
            match &input.state {
                StateData::Memory { nbytes, holders } if !holders.contains(&slot) => {
                    bytes_elsewhere = bytes_elsewhere.saturating_add(share(*nbytes));
                }
                StateData::Memory { .. } => {}
                StateData::Processing {
                    worker,
                    phase: ProcessingPhase::Sent | ProcessingPhase::Begun | ProcessingPhase::Ahead { .. },
                    ..
                } if *worker == slot && !input.has_lost_pin => {}
                _ => return None,
            }
        }
        (bytes_elsewhere <= BYTES_ELSEWHERE_MAX).then_some(unfinished)
    }

    /// Takes back the tasks that were sent ahead of a task which is no longer computed there, and those that were sent
    /// ahead of them.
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

    /// Takes back a task that was sent ahead, so that it waits for its inputs again. Returns false if it was not sent
    /// ahead.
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
            effects.tell_worker(worker.id, ToWorker::Cancel { task, attempt });
        }
        true
    }
}
