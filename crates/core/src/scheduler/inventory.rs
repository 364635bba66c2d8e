//! The outputs and running tasks that workers have from before they registered.
//!
//! If the scheduler knows the task, it uses the output, unless somebody has computed it meanwhile; then the output is
//! dropped. Outputs and runs of unknown tasks wait as orphans for a client that may still want them: for a while after
//! the scheduler has begun, and as long as a client restores its job.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::ids::{Attempt, JobId, TaskId, Time, WorkerId};
use crate::protocol::Outputs;
use crate::wire::{Inventory, StillRunning, ToWorker};

use super::Scheduler;
use super::board::Board;
use super::pool::{NBYTES_MAX, PoolSlot};
use super::record::{NOBODY, StateData};

/// The time that orphans are kept after the recovery, in microseconds.
pub(super) const ORPHANS_US: u64 = 30_000_000;

/// The time between two searches for old orphans, in microseconds.
const PAUSE_US: u64 = 1_000_000;

/// The largest number of unknown tasks of which workers may have outputs or runs.
const ORPHANS_MAX: usize = 20_000_000;

/// An output of an unknown task.
#[derive(Clone, Copy, Debug)]
struct Orphan {
    slot: PoolSlot,
    attempt: Attempt,
    nbytes: u64,
}

/// The outputs and runs that workers have of unknown tasks.
#[derive(Debug, Default)]
pub(super) struct Orphans {
    outputs: BTreeMap<TaskId, SmallVec<[Orphan; 1]>>,
    running: BTreeMap<TaskId, SmallVec<[(PoolSlot, StillRunning); 1]>>,
    /// The time of the next search for old orphans.
    look_at: Time,
    /// The time until which clients from before may ask for orphans.
    pub(super) until: Time,
}

impl Orphans {
    pub(super) fn is_empty(&self) -> bool {
        self.outputs.is_empty() && self.running.is_empty()
    }

    fn has_room(&self) -> bool {
        self.outputs.len() + self.running.len() < ORPHANS_MAX
    }

    /// Adds a worker's output of a task, in place of another one that this worker had.
    fn add(&mut self, task: TaskId, orphan: Orphan) {
        let orphans = self.outputs.entry(task).or_default();
        orphans.retain(|other| other.slot != orphan.slot);
        orphans.push(orphan);
    }

    /// True if this worker has an output of this unknown task.
    pub(super) fn holds(&self, slot: PoolSlot, task: TaskId) -> bool {
        self.outputs.get(&task).is_some_and(|orphans| orphans.iter().any(|orphan| orphan.slot == slot))
    }

    /// Removes a run that has ended, and adds its output if there is one. Returns false if no such run waits here.
    pub(super) fn has_ended(&mut self, slot: PoolSlot, task: TaskId, attempt: Attempt, nbytes: Option<u64>) -> bool {
        let Some(running) = self.running.get_mut(&task) else { return false };
        let before = running.len();
        running.retain(|(at, running)| *at != slot || running.attempt != attempt);
        let has_ended = running.len() < before;
        if running.is_empty() {
            self.running.remove(&task);
        }
        if let Some(nbytes) = nbytes.filter(|_| has_ended) {
            self.add(task, Orphan { slot, attempt, nbytes });
        }
        has_ended
    }

    /// Notes that the run of an unknown task is suspended, or goes on.
    pub(super) fn set_suspended(&mut self, slot: PoolSlot, task: TaskId, attempt: Attempt, is_suspended: bool) {
        for (at, running) in self.running.get_mut(&task).into_iter().flatten() {
            if *at == slot && running.attempt == attempt {
                running.is_suspended = is_suspended;
            }
        }
    }

    /// Removes all orphans of a worker that is gone.
    pub(super) fn drop_at(&mut self, slot: PoolSlot) {
        self.outputs.retain(|_, orphans| {
            orphans.retain(|orphan| orphan.slot != slot);
            !orphans.is_empty()
        });
        self.running.retain(|_, orphans| {
            orphans.retain(|orphan| orphan.0 != slot);
            !orphans.is_empty()
        });
    }
}

/// The output, or the run, that workers have of a restored task.
#[derive(Debug)]
pub(super) enum ClaimedWork {
    Held { attempt: Attempt, nbytes: u64, holders: SmallVec<[PoolSlot; 2]> },
    Running { slot: PoolSlot, attempt: Attempt, is_suspended: bool },
}

impl Scheduler {
    pub(super) fn on_inventory(&mut self, slot: PoolSlot, inventory: Inventory, effects: &mut Outputs) {
        for (task, attempt, nbytes) in inventory.outputs {
            self.on_held(slot, task, attempt, nbytes.min(NBYTES_MAX), effects);
        }
        for running in inventory.running {
            self.on_still_running(slot, running, effects);
        }
    }

    /// True if somebody may still ask for this unknown task.
    fn may_be_wanted(&self, task: TaskId) -> bool {
        if task.is_part() || !self.orphans.has_room() {
            return false;
        }
        let may_be_resumed = self.board.jobs.job(task.job).is_none_or(|job| job.client == NOBODY);
        self.recovery.awaits(task.job) || self.is_early() && may_be_resumed
    }

    /// True if clients from before may still come.
    fn is_early(&self) -> bool {
        self.recovery.is_under_way || self.board.now < self.orphans.until
    }

    /// Adds the values that a client has scattered and will restore.
    pub(super) fn orphan_values(&mut self, job: JobId, values: Vec<(u32, u64, Vec<WorkerId>)>) {
        for (index, nbytes, workers) in values {
            let task = TaskId::new(job, index);
            for slot in workers.into_iter().filter_map(|worker| self.board.pool.slot(worker)) {
                if self.board.jobs.get(task).is_none() && self.orphans.has_room() {
                    self.orphans.add(task, Orphan { slot, attempt: Attempt(0), nbytes: nbytes.min(NBYTES_MAX) });
                }
            }
        }
    }

    pub(super) fn on_held(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        attempt: Attempt,
        nbytes: u64,
        effects: &mut Outputs,
    ) {
        if self.board.jobs.get(task).is_none() && self.may_be_wanted(task) {
            return self.orphans.add(task, Orphan { slot, attempt, nbytes });
        }
        let Some(record) = self.board.jobs.get_mut(task) else { return self.board.tell_to_free(slot, task, effects) };
        match &mut record.state {
            StateData::Memory { holders, .. } if holders.contains(&slot) => {}
            StateData::Memory { nbytes, holders } if record.attempt == attempt => {
                holders.push(slot);
                let nbytes = *nbytes;
                self.board.pool.hold(slot, task, nbytes);
                self.move_away_if_retiring(slot, task, effects);
                self.list_later(task);
            }
            state if state.is_pending() => self.take_in(task, slot, attempt, nbytes, effects),
            _ => self.board.tell_to_free(slot, task, effects),
        }
    }

    /// Uses an output of an earlier attempt for a task that was to be computed.
    fn take_in(&mut self, task: TaskId, slot: PoolSlot, attempt: Attempt, nbytes: u64, effects: &mut Outputs) {
        self.transition(task, StateData::Memory { nbytes, holders: [slot].into_iter().collect() }, effects);
        if let Some(record) = self.board.jobs.get_mut(task) {
            // The record names the attempt that computed the output. The highest attempt given out is remembered apart,
            // so that none is given out twice.
            self.board.attempts.after = self.board.attempts.after.max(record.attempt);
            record.attempt = attempt;
        }
        self.board.pool.hold(slot, task, nbytes);
        self.come_into_memory(task);
        self.board.announce(task, effects);
        self.tell_watchers_where(task, effects);
        self.move_away_if_retiring(slot, task, effects);
    }

    fn on_still_running(&mut self, slot: PoolSlot, running: StillRunning, effects: &mut Outputs) {
        let StillRunning { task, attempt, is_suspended } = running;
        let Some(record) = self.board.jobs.get(task) else {
            if self.may_be_wanted(task) {
                let orphans = self.orphans.running.entry(task).or_default();
                orphans.retain(|orphan| orphan.0 != slot);
                orphans.push((slot, running));
            } else {
                self.board.tell_to_cancel(slot, task, attempt, effects);
            }
            return;
        };
        // All inputs of a queued task are in memory, and nobody else runs it.
        let is_queued = matches!(record.state, StateData::Queued { .. } | StateData::NoWorker);
        if is_queued && record.attempt <= attempt && self.board.may_run_at(record.class, slot) {
            self.transition(task, StateData::Waiting { unfinished: 0 }, effects);
            self.board.take_up_running(task, slot, attempt, is_suspended);
        } else if !matches!(record.state, StateData::Processing { worker, .. } if worker == slot) {
            self.board.tell_to_cancel(slot, task, attempt, effects);
        }
    }

    /// Removes and returns the orphans of a task that is about to be restored. Of several outputs the one of the last
    /// attempt is taken, because others may have seen it.
    pub(super) fn claim(&mut self, task: TaskId, effects: &mut Outputs) -> Option<ClaimedWork> {
        if self.orphans.is_empty() {
            return None;
        }
        let running = self.orphans.running.remove(&task).unwrap_or_default();
        if let Some(outputs) = self.orphans.outputs.remove(&task) {
            let attempt = outputs.iter().map(|orphan| orphan.attempt).max()?;
            let mut holders = SmallVec::new();
            let mut nbytes = 0;
            for orphan in outputs {
                if orphan.attempt == attempt {
                    holders.push(orphan.slot);
                    nbytes = orphan.nbytes;
                } else {
                    self.board.tell_to_free(orphan.slot, task, effects);
                }
            }
            for (slot, running) in running {
                self.board.tell_to_cancel(slot, task, running.attempt, effects);
            }
            return Some(ClaimedWork::Held { attempt, nbytes, holders });
        }
        let last = running.iter().max_by_key(|(slot, running)| (running.attempt, *slot)).copied();
        for (slot, other) in running {
            if last.is_some_and(|last| last.0 != slot) {
                self.board.tell_to_cancel(slot, task, other.attempt, effects);
            }
        }
        last.map(|(slot, running)| ClaimedWork::Running {
            slot,
            attempt: running.attempt,
            is_suspended: running.is_suspended,
        })
    }

    /// Drops the orphans of a closed job, unless its client may come again. Then they wait like all others.
    pub(super) fn leave_orphans_of(&mut self, job: JobId, effects: &mut Outputs) {
        if !self.is_early() {
            self.drop_orphans_of(job, effects);
        }
    }

    /// Drops the orphans of a job that nobody will ask for.
    pub(super) fn drop_orphans_of(&mut self, job: JobId, effects: &mut Outputs) {
        if self.orphans.is_empty() {
            return;
        }
        let all = TaskId::new(job, 0)..=TaskId::new(job, u32::MAX);
        let outputs: Vec<TaskId> = self.orphans.outputs.range(all.clone()).map(|(task, _)| *task).collect();
        let running: Vec<TaskId> = self.orphans.running.range(all).map(|(task, _)| *task).collect();
        self.drop_orphans(outputs, running, effects);
    }

    /// Drops the orphans that nobody has asked for in time.
    pub(super) fn drop_old_orphans(&mut self, effects: &mut Outputs) {
        if self.orphans.is_empty() || self.is_early() || self.board.now < self.orphans.look_at {
            return;
        }
        self.orphans.look_at.0 = self.board.now.0.saturating_add(PAUSE_US);
        let recovery = &self.recovery;
        let is_old = |task: &TaskId| !recovery.awaits(task.job);
        let outputs: Vec<TaskId> = self.orphans.outputs.keys().copied().filter(is_old).collect();
        let running: Vec<TaskId> = self.orphans.running.keys().copied().filter(is_old).collect();
        self.drop_orphans(outputs, running, effects);
    }

    fn drop_orphans(&mut self, outputs: Vec<TaskId>, running: Vec<TaskId>, effects: &mut Outputs) {
        for task in outputs {
            for orphan in self.orphans.outputs.remove(&task).unwrap_or_default() {
                self.board.tell_to_free(orphan.slot, task, effects);
            }
        }
        for task in running {
            for (slot, running) in self.orphans.running.remove(&task).unwrap_or_default() {
                self.board.tell_to_cancel(slot, task, running.attempt, effects);
            }
        }
    }
}

impl Board {
    /// Frees or cancels claimed work that turned out to be useless.
    pub(super) fn give_up_claim(&mut self, task: TaskId, claim: Option<ClaimedWork>, effects: &mut Outputs) {
        match claim {
            Some(ClaimedWork::Held { holders, .. }) => {
                holders.into_iter().for_each(|slot| self.tell_to_free(slot, task, effects));
            }
            Some(ClaimedWork::Running { slot, attempt, .. }) => self.tell_to_cancel(slot, task, attempt, effects),
            None => {}
        }
    }

    fn tell_to_cancel(&self, slot: PoolSlot, task: TaskId, attempt: Attempt, effects: &mut Outputs) {
        if let Some(worker) = self.pool.get(slot) {
            effects.tell_worker(worker.id, ToWorker::Cancel { task, attempt });
        }
    }
}
