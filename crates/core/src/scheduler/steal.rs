//! Tasks that are taken back from one worker for another.
//!
//! If a worker has nothing to do and no task is queued, a busy worker is asked for tasks that it has not begun. That
//! also happens when one task takes much longer than expected and holds up those behind it. A worker that is paused or
//! about to leave is asked for all of them.

use smallvec::SmallVec;

use crate::ids::{Attempt, TaskId, Time};
use crate::protocol::Outputs;
use crate::wire::ToWorker;

use super::board::Board;
use super::classes::ClassId;
use super::place::{FETCH_BYTES_PER_US, FETCH_US};
use super::pool::{PoolSlot, WorkerRoom};
use super::record::{ProcessingPhase, StateData};

/// The cost of asking a task back and sending it elsewhere, in microseconds.
const STEAL_US: u64 = 500;

/// The largest number of tasks that one worker is asked for at a time.
const ASKED_MAX: usize = 32;

/// The largest number of a worker's tasks that are considered for that.
const LOOKED_AT_MAX: usize = 128;

/// The largest number of idle workers for which the cost of moving a task is computed. Each computation looks at all
/// inputs.
const THIEVES_MAX: usize = 4;

/// The largest number of workers that are asked in one event.
const VICTIMS_MAX: usize = 4;

/// The pause after a search that found nothing to steal, in microseconds.
const PAUSE_US: u64 = 1_000;

/// The state of the search for tasks to steal.
#[derive(Debug)]
pub(super) struct Stealing {
    is_allowed: bool,
    /// The earliest time of the next search.
    not_before: Time,
}

impl Stealing {
    pub(super) fn new(is_allowed: bool) -> Stealing {
        Stealing { is_allowed, not_before: Time::default() }
    }
}

impl Board {
    /// Asks busy workers for tasks that idle ones could run.
    pub(super) fn steal(&mut self, effects: &mut Outputs) {
        if !self.stealing.is_allowed || !self.pool.is_uneven() || self.now < self.stealing.not_before {
            return;
        }
        for _ in 0..VICTIMS_MAX {
            let has_asked = match self.pool.busiest() {
                Some(victim) if self.pool.is_uneven() => self.ask_back(victim, effects),
                _ => false,
            };
            if !has_asked {
                self.stealing.not_before.0 = self.now.0.saturating_add(PAUSE_US);
                return;
            }
        }
    }

    /// Asks a worker for up to half of its waiting tasks, as far as moving them pays. The idle workers get them in
    /// turn. Returns false if there was nothing to ask for.
    fn ask_back(&mut self, victim: PoolSlot, effects: &mut Outputs) -> bool {
        let Some(worker) = self.pool.get(victim) else { return false };
        let spare = worker.spare();
        // A task that has run for longer than expected may go on for as long again.
        let wait_us = worker.wait_us().max(self.now.micros_since(worker.progress_at));
        let wanted = spare.div_ceil(2).min(ASKED_MAX);
        let thieves = self.pool.idle();
        let mut next = 0;
        let mut thief_for = |task: TaskId| {
            let is_worth = |at: &usize| {
                let fetch_us = self.fetch_us(task, thieves[at % thieves.len()]);
                fetch_us.saturating_add(STEAL_US) < wait_us
            };
            let able = (next..next + thieves.len()).filter(|at| self.may_move(task, thieves[at % thieves.len()]));
            let found = able.take(THIEVES_MAX).find(is_worth)?;
            next = (found + 1) % thieves.len();
            Some((task, thieves[found % thieves.len()]))
        };
        // The worker begins the tasks that were sent last after all others.
        let last = worker.processing.iter().rev().take(LOOKED_AT_MAX).copied();
        let is_new = |task: &TaskId| matches!(self.phase_of(*task), Some(ProcessingPhase::Sent));
        let tasks: SmallVec<[(TaskId, PoolSlot); ASKED_MAX]> =
            last.filter(is_new).filter_map(&mut thief_for).take(wanted).collect();
        for (task, thief) in &tasks {
            self.ask_for(*task, victim, *thief, effects);
        }
        !tasks.is_empty()
    }

    /// Asks a worker for all tasks that it has not begun.
    pub(super) fn ask_back_all(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        let Some(worker) = self.pool.get(slot) else { return };
        for task in worker.processing.clone() {
            if self.phase_of(task) == Some(ProcessingPhase::Sent) {
                self.ask_for(task, slot, slot, effects);
            }
        }
    }

    pub(super) fn ask_for(&mut self, task: TaskId, slot: PoolSlot, thief: PoolSlot, effects: &mut Outputs) {
        let Some(record) = self.jobs.get(task) else { return };
        let StateData::Processing { expected_us, .. } = record.state else { return };
        let attempt = record.attempt;
        self.change_phase(task, ProcessingPhase::Asked { thief }, expected_us);
        if let Some(worker) = self.pool.get(slot) {
            effects.tell_worker(worker.id, ToWorker::Steal { task, attempt });
        }
    }

    pub(super) fn phase_of(&self, task: TaskId) -> Option<ProcessingPhase> {
        match self.jobs.get(task)?.state {
            StateData::Processing { phase, .. } => Some(phase),
            _ => None,
        }
    }

    /// True if `to` may run a task that is assigned elsewhere. Tasks that use resources stay, because the resources are
    /// taken where the task is. So do those with a pinned input.
    fn may_move(&self, task: TaskId, to: PoolSlot) -> bool {
        if self.pinned_worker(task).is_some() {
            return false;
        }
        let class_id = self.jobs.get(task).map_or(ClassId::ANY, |record| record.class);
        match self.classes.get(class_id) {
            None => true,
            Some(class) => class.requirements.used().next().is_none() && class.is_eligible(to),
        }
    }

    /// The time that a worker would need to fetch the missing inputs of a task, in microseconds.
    fn fetch_us(&self, task: TaskId, slot: PoolSlot) -> u64 {
        let Some(job) = self.jobs.job(task.job) else { return 0 };
        let Some(record) = job.get(task.index) else { return 0 };
        let missing = record.shares().map(|(input, share)| match job.get(input).map(|record| &record.state) {
            Some(StateData::Memory { nbytes, holders }) if !holders.contains(&slot) => share(*nbytes).max(1),
            _ => 0,
        });
        match missing.fold(0_u64, u64::saturating_add) {
            0 => 0,
            bytes => FETCH_US + bytes / FETCH_BYTES_PER_US,
        }
    }

    /// Handles a worker's answer: it has given a task back, or keeps it because it has begun.
    pub(super) fn on_steal_answer(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        attempt: Attempt,
        given: bool,
        effects: &mut Outputs,
    ) {
        if !self.is_current(slot, task, attempt) {
            return;
        }
        let phase = self.phase_of(task);
        if given {
            self.take_back(task, effects);
            self.stealing.not_before = self.now;
            if let Some(ProcessingPhase::Asked { thief }) = phase {
                self.hand_over(task, slot, thief, effects);
            }
        } else if matches!(phase, Some(ProcessingPhase::Asked { .. })) {
            let kind = self.jobs.get(task).map_or(0, |record| record.kind);
            self.change_phase(task, ProcessingPhase::Begun, self.expected_us(kind));
            // The expected run time may be lower than when the task was sent.
            self.due.with_room.push(slot);
        }
    }

    /// Assigns a task that was taken back to the worker that it was asked for. The usual placement might send it back,
    /// since the first worker has room again and holds the inputs.
    fn hand_over(&mut self, task: TaskId, from: PoolSlot, thief: PoolSlot, effects: &mut Outputs) {
        let is_ready = self.jobs.get(task).is_some_and(|record| record.state.is_ready());
        let has_room =
            self.pool.get(thief).is_some_and(|worker| worker.takes_tasks() && worker.room() != WorkerRoom::Full);
        if is_ready && has_room && thief != from && self.may_move(task, thief) {
            self.assign(task, thief, effects);
        }
    }
}
