//! Reconciliation of worker inventories: the outputs and running tasks that a worker reports when it registers.
//!
//! An output of a known task is adopted, unless the task was recomputed in the meantime; then it is freed. Outputs and
//! executions of unknown tasks become *orphans*, which a reconnecting client may claim: for a grace period after the
//! scheduler starts, and for as long as a client is restoring that job.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::ids::{Attempt, JobId, TaskId, Time, WorkerId};
use crate::protocol::Outputs;
use crate::wire::{Inventory, StillRunning, ToWorker};

use super::Scheduler;
use super::cluster_state::ClusterState;
use super::pool::{NBYTES_MAX, PoolSlot};
use super::record::{NO_CLIENT, StateData};

/// The time that orphans are kept after the recovery, in microseconds.
pub(super) const ORPHAN_GRACE_US: u64 = 30_000_000;

/// The interval between sweeps for expired orphans, in microseconds.
const SWEEP_INTERVAL_US: u64 = 1_000_000;

/// The maximum number of orphaned tasks.
const ORPHANS_MAX: usize = 20_000_000;

/// An output of an unknown task.
#[derive(Clone, Copy, Debug)]
struct OrphanOutput {
    slot: PoolSlot,
    attempt: Attempt,
    nbytes: u64,
}

/// The outputs and executions of unknown tasks.
#[derive(Debug, Default)]
pub(super) struct OrphanTable {
    outputs: BTreeMap<TaskId, SmallVec<OrphanOutput, 1>>,
    running: BTreeMap<TaskId, SmallVec<(PoolSlot, StillRunning), 1>>,
    /// The time of the next sweep.
    next_sweep_at: Time,
    /// The end of the grace period in which reconnecting clients may claim orphans.
    pub(super) grace_ends_at: Time,
}

impl OrphanTable {
    pub(super) fn is_empty(&self) -> bool {
        self.outputs.is_empty() && self.running.is_empty()
    }

    fn has_capacity(&self) -> bool {
        self.outputs.len() + self.running.len() < ORPHANS_MAX
    }

    /// Adds a worker's output of a task, replacing that worker's previous one.
    fn add(&mut self, task: TaskId, orphan: OrphanOutput) {
        let orphans = self.outputs.entry(task).or_default();
        orphans.retain(|other| other.slot != orphan.slot);
        orphans.push(orphan);
    }

    /// True if this worker has an output of this unknown task.
    pub(super) fn holds(&self, slot: PoolSlot, task: TaskId) -> bool {
        self.outputs.get(&task).is_some_and(|orphans| orphans.iter().any(|orphan| orphan.slot == slot))
    }

    /// Removes a completed execution and adds its output, if any. Returns false if the execution is not an orphan.
    pub(super) fn complete_execution(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        attempt: Attempt,
        nbytes: Option<u64>,
    ) -> bool {
        let Some(running) = self.running.get_mut(&task) else { return false };
        let len_before = running.len();
        running.retain(|(holder, running)| *holder != slot || running.attempt != attempt);
        let has_ended = running.len() < len_before;
        if running.is_empty() {
            self.running.remove(&task);
        }
        if let Some(nbytes) = nbytes.filter(|_| has_ended) {
            self.add(task, OrphanOutput { slot, attempt, nbytes });
        }
        has_ended
    }

    /// Records that an orphaned execution was suspended or resumed.
    pub(super) fn set_suspended(&mut self, slot: PoolSlot, task: TaskId, attempt: Attempt, is_suspended: bool) {
        for (holder, running) in self.running.get_mut(&task).into_iter().flatten() {
            if *holder == slot && running.attempt == attempt {
                running.is_suspended = is_suspended;
            }
        }
    }

    /// Removes all orphans of a worker that is gone.
    pub(super) fn remove_worker(&mut self, slot: PoolSlot) {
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

/// An orphaned output or execution that a restored task has claimed.
#[derive(Debug)]
pub(super) enum ClaimedWork {
    Output { attempt: Attempt, nbytes: u64, holders: SmallVec<PoolSlot, 2> },
    Running { slot: PoolSlot, attempt: Attempt, is_suspended: bool },
}

impl Scheduler {
    pub(super) fn on_inventory(&mut self, slot: PoolSlot, inventory: Inventory, effects: &mut Outputs) {
        for (task, attempt, nbytes) in inventory.outputs {
            self.on_reported_output(slot, task, attempt, nbytes.min(NBYTES_MAX), effects);
        }
        for running in inventory.running {
            self.on_still_running(slot, running, effects);
        }
    }

    /// True if a client may still claim this unknown task.
    pub(super) fn may_be_claimed(&self, task: TaskId) -> bool {
        if task.is_part() || !self.orphans.has_capacity() {
            return false;
        }
        let may_be_resumed = self.cluster.jobs.job(task.job).is_none_or(|job| job.client == NO_CLIENT);
        self.recovery.is_restoring(task.job) || self.is_in_grace_period() && may_be_resumed
    }

    /// True while clients of the previous scheduler may still reconnect.
    pub(super) fn is_in_grace_period(&self) -> bool {
        self.recovery.is_in_progress || self.cluster.now < self.orphans.grace_ends_at
    }

    /// Adds the values that a client has scattered and will restore.
    pub(super) fn orphan_values(&mut self, job: JobId, values: Vec<(u32, u64, Vec<WorkerId>)>) {
        for (index, nbytes, workers) in values {
            let task = TaskId::new(job, index);
            for slot in workers.into_iter().filter_map(|worker| self.cluster.pool.slot(worker)) {
                if self.cluster.jobs.get(task).is_none() && self.orphans.has_capacity() {
                    self.orphans.add(task, OrphanOutput { slot, attempt: Attempt(0), nbytes: nbytes.min(NBYTES_MAX) });
                }
            }
        }
    }

    pub(super) fn on_reported_output(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        attempt: Attempt,
        nbytes: u64,
        effects: &mut Outputs,
    ) {
        if self.cluster.jobs.get(task).is_none() && self.may_be_claimed(task) {
            return self.orphans.add(task, OrphanOutput { slot, attempt, nbytes });
        }
        if self.fingerprints.is_stale(task, attempt) {
            return self.free_unexpected(slot, task, effects);
        }
        let Some(record) = self.cluster.jobs.get_mut(task).filter(|record| !record.is_set) else {
            return self.cluster.send_free(slot, task, effects);
        };
        match &mut record.state {
            StateData::Memory { holders, .. } if holders.contains(&slot) => {}
            StateData::Memory { nbytes, holders } if record.attempt == attempt => {
                holders.push(slot);
                let nbytes = *nbytes;
                self.cluster.pool.add_output(slot, task, nbytes);
                self.evacuate_if_retiring(slot, task, effects);
                self.schedule_listing(task);
            }
            state if state.is_pending() => self.adopt_output(task, slot, attempt, nbytes, effects),
            _ => self.cluster.send_free(slot, task, effects),
        }
    }

    /// Completes a pending task with the output of an earlier attempt.
    fn adopt_output(&mut self, task: TaskId, slot: PoolSlot, attempt: Attempt, nbytes: u64, effects: &mut Outputs) {
        self.transition(task, StateData::Memory { nbytes, holders: [slot].into_iter().collect() }, effects);
        if let Some(record) = self.cluster.jobs.get_mut(task) {
            // The record holds the attempt that computed the output. Track the highest issued attempt separately, so
            // that no number is reused.
            self.cluster.attempts.after = self.cluster.attempts.after.max(record.attempt);
            record.attempt = attempt;
        }
        self.cluster.pool.add_output(slot, task, nbytes);
        self.propagate_completion(task);
        self.cluster.announce(task, effects);
        self.notify_watchers_finished(task, effects);
        self.evacuate_if_retiring(slot, task, effects);
    }

    fn on_still_running(&mut self, slot: PoolSlot, running: StillRunning, effects: &mut Outputs) {
        let StillRunning { task, attempt, is_suspended } = running;
        let Some(record) = self.cluster.jobs.get(task) else {
            if self.may_be_claimed(task) {
                let orphans = self.orphans.running.entry(task).or_default();
                orphans.retain(|orphan| orphan.0 != slot);
                orphans.push((slot, running));
            } else {
                self.cluster.send_cancel(slot, task, attempt, effects);
            }
            return;
        };
        // All inputs of a queued task are in memory, and nobody else runs it.
        let is_queued = matches!(record.state, StateData::Queued { .. } | StateData::NoWorker);
        let is_valid = record.attempt <= attempt && !self.fingerprints.is_stale(task, attempt);
        if is_queued && is_valid && self.cluster.may_run_on(record.class, slot) {
            self.transition(task, StateData::Waiting { unfinished: 0 }, effects);
            self.cluster.adopt_running(task, slot, attempt, is_suspended);
        } else if !matches!(record.state, StateData::Processing { worker, .. } if worker == slot) {
            self.cluster.send_cancel(slot, task, attempt, effects);
        }
    }

    /// Removes and returns the orphans of a task that is being restored. The output of the latest attempt wins, because
    /// other tasks may already have read it.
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
                    self.cluster.send_free(orphan.slot, task, effects);
                }
            }
            for (slot, running) in running {
                self.cluster.send_cancel(slot, task, running.attempt, effects);
            }
            return Some(ClaimedWork::Output { attempt, nbytes, holders });
        }
        let latest = running.iter().max_by_key(|(slot, running)| (running.attempt, *slot)).copied();
        for (slot, other) in running {
            if latest.is_some_and(|latest| latest.0 != slot) {
                self.cluster.send_cancel(slot, task, other.attempt, effects);
            }
        }
        latest.map(|(slot, running)| ClaimedWork::Running {
            slot,
            attempt: running.attempt,
            is_suspended: running.is_suspended,
        })
    }

    /// Drops the orphans of a closed job, unless its client may still reconnect. In that case they expire as usual.
    pub(super) fn expire_orphans_of(&mut self, job: JobId, effects: &mut Outputs) {
        if !self.is_in_grace_period() {
            self.drop_orphans_of(job, effects);
        }
    }

    /// Drops all orphans of a job.
    pub(super) fn drop_orphans_of(&mut self, job: JobId, effects: &mut Outputs) {
        if self.orphans.is_empty() {
            return;
        }
        let task_range = TaskId::new(job, 0)..=TaskId::new(job, u32::MAX);
        let outputs: Vec<TaskId> = self.orphans.outputs.range(task_range.clone()).map(|(task, _)| *task).collect();
        let running: Vec<TaskId> = self.orphans.running.range(task_range).map(|(task, _)| *task).collect();
        self.drop_orphans(outputs, running, effects);
    }

    /// Drops the orphans that were not claimed in time.
    pub(super) fn drop_expired_orphans(&mut self, effects: &mut Outputs) {
        if self.orphans.is_empty() || self.is_in_grace_period() || self.cluster.now < self.orphans.next_sweep_at {
            return;
        }
        self.orphans.next_sweep_at.0 = self.cluster.now.0.saturating_add(SWEEP_INTERVAL_US);
        let recovery = &self.recovery;
        let is_expired = |task: &TaskId| !recovery.is_restoring(task.job);
        let outputs: Vec<TaskId> = self.orphans.outputs.keys().copied().filter(is_expired).collect();
        let running: Vec<TaskId> = self.orphans.running.keys().copied().filter(is_expired).collect();
        self.drop_orphans(outputs, running, effects);
    }

    fn drop_orphans(&mut self, outputs: Vec<TaskId>, running: Vec<TaskId>, effects: &mut Outputs) {
        for task in outputs {
            for orphan in self.orphans.outputs.remove(&task).unwrap_or_default() {
                self.cluster.send_free(orphan.slot, task, effects);
            }
        }
        for task in running {
            for (slot, running) in self.orphans.running.remove(&task).unwrap_or_default() {
                self.cluster.send_cancel(slot, task, running.attempt, effects);
            }
        }
    }
}

impl ClusterState {
    /// Frees or cancels claimed work that cannot be used.
    pub(super) fn discard_claim(&mut self, task: TaskId, claim: Option<ClaimedWork>, effects: &mut Outputs) {
        match claim {
            Some(ClaimedWork::Output { holders, .. }) => {
                holders.into_iter().for_each(|slot| self.send_free(slot, task, effects));
            }
            Some(ClaimedWork::Running { slot, attempt, .. }) => self.send_cancel(slot, task, attempt, effects),
            None => {}
        }
    }

    fn send_cancel(&self, slot: PoolSlot, task: TaskId, attempt: Attempt, effects: &mut Outputs) {
        if let Some(worker) = self.pool.get(slot) {
            effects.send_to_worker(worker.id, ToWorker::Cancel { task, attempt });
        }
    }
}
