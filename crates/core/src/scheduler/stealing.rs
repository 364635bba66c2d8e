//! Work stealing: moves assigned tasks that have not started from a busy worker to an idle one.
//!
//! If a worker is idle and no task is queued, a busy worker is sent steal requests. This also helps when one task runs
//! much longer than expected and blocks those after it. A paused or retiring worker is asked for all its unstarted
//! tasks.

use smallvec::SmallVec;

use crate::ids::{Attempt, TaskId, Time};
use crate::protocol::Outputs;
use crate::wire::ToWorker;

use super::classes::ClassId;
use super::cluster_state::ClusterState;
use super::placement::{FETCH_BYTES_PER_US, FETCH_US};
use super::pool::{LoadLevel, PoolSlot};
use super::record::{ProcessingPhase, StateData};

/// The fixed cost of stealing a task, in microseconds.
const STEAL_US: u64 = 500;

/// The maximum number of steal requests to one worker at a time.
const STEAL_REQUESTS_MAX: usize = 32;

/// The maximum number of a victim's tasks that are considered.
const SCAN_MAX: usize = 128;

/// The maximum number of idle workers for which the cost of moving a task is computed. Each computation examines all
/// inputs.
const THIEVES_MAX: usize = 4;

/// The maximum number of victims per event.
const VICTIMS_MAX: usize = 4;

/// The pause after a search that found nothing to steal, in microseconds.
const BACKOFF_US: u64 = 1_000;

/// The state of the search for tasks to steal.
#[derive(Debug)]
pub(super) struct WorkStealing {
    pub(super) is_enabled: bool,
    /// The earliest time of the next search.
    not_before: Time,
}

impl WorkStealing {
    pub(super) fn new(is_enabled: bool) -> WorkStealing {
        WorkStealing { is_enabled, not_before: Time::default() }
    }
}

impl ClusterState {
    /// Asks busy workers for tasks that idle ones could run.
    pub(super) fn steal(&mut self, effects: &mut Outputs) {
        if !self.stealing.is_enabled || !self.pool.is_imbalanced() || self.now < self.stealing.not_before {
            return;
        }
        for _ in 0..VICTIMS_MAX {
            let has_requested = match self.pool.busiest() {
                Some(victim) if self.pool.is_imbalanced() => self.steal_from(victim, effects),
                _ => false,
            };
            if !has_requested {
                self.stealing.not_before.0 = self.now.0.saturating_add(BACKOFF_US);
                return;
            }
        }
    }

    /// Requests up to half of a victim's waiting tasks, where the gain exceeds the transfer cost, and distributes them
    /// round-robin over the idle workers. Returns false if nothing was requested.
    fn steal_from(&mut self, victim: PoolSlot, effects: &mut Outputs) -> bool {
        let Some(worker) = self.pool.get(victim) else { return false };
        let waiting = worker.waiting_tasks();
        // A task that has run for longer than expected may continue for as long again.
        let wait_us = worker.wait_us().max(self.now.micros_since(worker.progress_at));
        let steal_count = waiting.div_ceil(2).min(STEAL_REQUESTS_MAX);
        let thieves = self.pool.idle();
        let mut next = 0;
        let mut thief_for = |task: TaskId| {
            let is_worthwhile = |index: &usize| {
                let fetch_us = self.fetch_us(task, thieves[index % thieves.len()]);
                fetch_us.saturating_add(STEAL_US) < wait_us
            };
            let eligible =
                (next..next + thieves.len()).filter(|index| self.may_move(task, thieves[index % thieves.len()]));
            let found = eligible.take(THIEVES_MAX).find(is_worthwhile)?;
            next = (found + 1) % thieves.len();
            Some((task, thieves[found % thieves.len()]))
        };
        // The most recently assigned tasks would start last.
        let newest_tasks = worker.processing.iter().rev().take(SCAN_MAX).copied();
        let is_stealable = |task: &TaskId| matches!(self.phase_of(*task), Some(ProcessingPhase::Sent));
        let tasks: SmallVec<(TaskId, PoolSlot), STEAL_REQUESTS_MAX> =
            newest_tasks.filter(is_stealable).filter_map(&mut thief_for).take(steal_count).collect();
        for (task, thief) in &tasks {
            self.request_steal(*task, victim, *thief, effects);
        }
        !tasks.is_empty()
    }

    /// Sends steal requests for all tasks of a worker that may not have started.
    pub(super) fn steal_all_from(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        let Some(worker) = self.pool.get(slot) else { return };
        for task in worker.processing.clone() {
            if self.phase_of(task) == Some(ProcessingPhase::Sent) {
                self.request_steal(task, slot, slot, effects);
            }
        }
    }

    pub(super) fn request_steal(&mut self, task: TaskId, slot: PoolSlot, thief: PoolSlot, effects: &mut Outputs) {
        let Some(record) = self.jobs.get(task) else { return };
        let StateData::Processing { expected_us, .. } = record.state else { return };
        let attempt = record.attempt;
        self.change_phase(task, ProcessingPhase::StealRequested { thief }, expected_us);
        if let Some(worker) = self.pool.get(slot) {
            effects.send_to_worker(worker.id, ToWorker::Steal { task, attempt });
        }
    }

    pub(super) fn phase_of(&self, task: TaskId) -> Option<ProcessingPhase> {
        match self.jobs.get(task)?.state {
            StateData::Processing { phase, .. } => Some(phase),
            _ => None,
        }
    }

    /// True if `to` may run a task that is assigned elsewhere. Tasks that use resources stay, because the resources are
    /// taken where the task is. So do those with a pinned input. A task with cores or devices moves only if they are
    /// unused there.
    pub(super) fn may_move(&self, task: TaskId, to: PoolSlot) -> bool {
        if self.pinned_worker(task).is_some() {
            return false;
        }
        let class_id = self.jobs.get(task).map_or(ClassId::ANY, |record| record.class);
        let Some(class) = self.classes.get(class_id) else { return true };
        let Some(thief) = self.pool.get(to).filter(|_| class.is_eligible(to)) else { return false };
        let needs = &class.requirements.resources;
        !thief.delays_allocation(&class.requirements)
            && match thief.device_request(needs) {
                Some((load, request)) => load.has_unused_devices(request) && thief.has_free_resources(needs),
                None => class.requirements.used().next().is_none(),
            }
    }

    /// The time that a worker would need to fetch the missing inputs of a task, in microseconds.
    fn fetch_us(&self, task: TaskId, slot: PoolSlot) -> u64 {
        let Some(job) = self.jobs.job(task.job) else { return 0 };
        let Some(record) = job.get(task.index) else { return 0 };
        let missing = record.input_sizes().map(|(input, share)| match job.get(input).map(|record| &record.state) {
            Some(StateData::Memory { nbytes, holders }) if !holders.contains(&slot) => {
                share(self.sets.nbytes(TaskId::new(task.job, input)).unwrap_or(*nbytes)).max(1)
            }
            _ => 0,
        });
        match missing.fold(0_u64, u64::saturating_add) {
            0 => 0,
            bytes => FETCH_US + bytes / FETCH_BYTES_PER_US,
        }
    }

    /// Handles a steal response: the worker has either released the task, or keeps it because it has started.
    pub(super) fn on_steal_answer(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        attempt: Attempt,
        is_released: bool,
        effects: &mut Outputs,
    ) {
        if !self.is_current(slot, task, attempt) {
            return;
        }
        let phase = self.phase_of(task);
        if is_released {
            self.unassign_task(task, effects);
            self.stealing.not_before = self.now;
            if let Some(ProcessingPhase::StealRequested { thief }) = phase {
                self.assign_to_thief(task, slot, thief, effects);
            }
        } else if matches!(phase, Some(ProcessingPhase::StealRequested { .. })) {
            self.change_phase(task, ProcessingPhase::Started, self.slot_time_us(task));
            // The expected run time may be lower than when the task was sent.
            self.pending.with_capacity.push(slot);
        }
    }

    /// Assigns a stolen task to its thief. Regular placement might send it back, since the victim has capacity again
    /// and holds the inputs.
    fn assign_to_thief(&mut self, task: TaskId, from: PoolSlot, thief: PoolSlot, effects: &mut Outputs) {
        let is_ready = self.jobs.get(task).is_some_and(|record| record.state.is_ready());
        let has_capacity =
            self.pool.get(thief).is_some_and(|worker| worker.accepts_tasks() && worker.load_level() != LoadLevel::Full);
        if is_ready && has_capacity && thief != from && self.may_move(task, thief) {
            self.assign(task, thief, effects);
        }
    }
}
