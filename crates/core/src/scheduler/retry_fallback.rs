//! Retry fallback: after a long wait, a retry runs on an idle worker that it [avoids](super::failures).
//!
//! The other workers may never free a thread, for example if their tasks wait for this one. But the idle worker may be
//! broken, and the others merely slow. So the wait doubles with each fallback, and a failed fallback is *free*: it does
//! not consume a retry. A task that fails everywhere must terminate, so fallbacks are free only while all its regular
//! attempts have failed on a single worker, and at most [`FREE_FALLBACKS_MAX`] times in a row.

use std::collections::BTreeSet;

use crate::fixed::FixedMap;
use crate::ids::{TaskId, Time, WorkerId};
use crate::protocol::Outputs;

use super::cluster_state::ClusterState;
use super::pool::{LoadLevel, PoolSlot};
use super::record::{ProcessingPhase, StateData};

/// The wait before the first fallback, in microseconds.
const FIRST_WAIT_US: u64 = 5_000_000;

/// The maximum wait before a fallback that consumes a retry, in microseconds.
const COUNTED_WAIT_MAX_US: u64 = 60_000_000;

/// The maximum number of consecutive free fallbacks. Their waits add up to almost six hours.
const FREE_FALLBACKS_MAX: u32 = 12;

/// The pause after an overdue retry has found no idle worker, in microseconds.
const RECHECK_US: u64 = 1_000_000;

/// The maximum number of overdue retries that one tick examines.
const SCAN_MAX: usize = 256;

/// The fallback state of all failed tasks that have not finished since.
#[derive(Debug, Default)]
pub(super) struct RetryFallbacks {
    by_task: FixedMap<TaskId, TaskFallback>,
    /// All and only the tasks in [`FallbackStage::Waiting`], by the end of their wait.
    deadlines: BTreeSet<(Time, TaskId)>,
}

#[derive(Debug, Default)]
struct TaskFallback {
    stage: FallbackStage,
    /// The number of failed fallbacks since the last regular attempt.
    failed: u32,
    /// The worker on which the first attempt has failed.
    first_worker: Option<WorkerId>,
    /// True if a regular attempt has also failed on another worker.
    fails_elsewhere: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FallbackStage {
    #[default]
    Unplanned,
    Waiting(Time),
    /// The task falls back when it is next placed.
    Overdue,
    Assigned(WorkerId),
}

impl TaskFallback {
    fn is_next_free(&self) -> bool {
        !self.fails_elsewhere && self.failed < FREE_FALLBACKS_MAX
    }

    fn wait_us(&self) -> u64 {
        let backoff_us = FIRST_WAIT_US << self.failed.min(FREE_FALLBACKS_MAX);
        if self.is_next_free() { backoff_us } else { backoff_us.min(COUNTED_WAIT_MAX_US) }
    }
}

impl RetryFallbacks {
    pub(super) fn record_failure(&mut self, task: TaskId, worker: WorkerId) {
        let fallback = self.by_task.entry(task).or_default();
        if fallback.stage == FallbackStage::Assigned(worker) {
            fallback.failed = fallback.failed.saturating_add(1);
        } else {
            fallback.failed = 0;
            fallback.fails_elsewhere |= *fallback.first_worker.get_or_insert(worker) != worker;
        }
        self.set_stage(task, FallbackStage::Unplanned);
    }

    pub(super) fn forget_task(&mut self, task: TaskId) {
        self.set_stage(task, FallbackStage::Unplanned);
        self.by_task.remove(&task);
    }

    fn set_stage(&mut self, task: TaskId, stage: FallbackStage) {
        let Some(fallback) = self.by_task.get_mut(&task) else { return };
        if let FallbackStage::Waiting(end) = std::mem::replace(&mut fallback.stage, stage) {
            self.deadlines.remove(&(end, task));
        }
        if let FallbackStage::Waiting(end) = stage {
            self.deadlines.insert((end, task));
        }
    }
}

impl ClusterState {
    /// True if the task's attempt on this worker is a fallback whose failure does not consume a retry.
    pub(super) fn is_free_fallback(&self, task: TaskId, slot: PoolSlot) -> bool {
        let fallback_and_worker = self.failures.fallbacks.by_task.get(&task).zip(self.pool.get(slot));
        fallback_and_worker.is_some_and(|(fallback, worker)| {
            fallback.stage == FallbackStage::Assigned(worker.id) && fallback.is_next_free()
        })
    }

    /// Starts the fallback timer of a ready task that avoids workers. If the timer has expired, lifts the exclusion and
    /// returns the worker to which the caller must assign the task.
    pub(super) fn plan_fallback(&mut self, task: TaskId) -> Option<PoolSlot> {
        let fallback = self.failures.fallbacks.by_task.get(&task)?;
        match (fallback.stage, self.idle_avoided_worker(task)) {
            (FallbackStage::Waiting(_), _) => {}
            (FallbackStage::Unplanned | FallbackStage::Assigned(_), _) => self.delay_fallback(task, fallback.wait_us()),
            (FallbackStage::Overdue, None) => self.delay_fallback(task, RECHECK_US),
            (FallbackStage::Overdue, Some((slot, worker))) => {
                self.failures.fallbacks.set_stage(task, FallbackStage::Assigned(worker));
                self.set_avoided(task, Vec::new());
                return Some(slot);
            }
        }
        None
    }

    fn delay_fallback(&mut self, task: TaskId, wait_us: u64) {
        self.failures.fallbacks.set_stage(task, FallbackStage::Waiting(Time(self.now.0.saturating_add(wait_us))));
    }

    /// Of the idle workers that could run the task if it did not avoid them, the one that failed it least recently.
    fn idle_avoided_worker(&self, task: TaskId) -> Option<(PoolSlot, WorkerId)> {
        let class = self.classes.get(self.jobs.get(task)?.class)?;
        let could_run = |slot: &PoolSlot| {
            self.pool.get(*slot).is_some_and(|worker| {
                worker.load_level() == LoadLevel::Idle
                    && class.is_only_avoided(worker)
                    && worker.has_free_resources(&class.requirements.resources)
            })
        };
        let idle = class.avoided.iter().filter_map(|id| Some((self.pool.slot(*id).filter(could_run)?, *id)));
        idle.min_by_key(|(_, id)| self.failures.workers_of(task).iter().position(|failed| failed == id))
    }

    /// Resubmits overdue retries for placement if a worker that they avoid is idle. Called on each tick.
    pub(super) fn review_fallbacks(&mut self, effects: &mut Outputs) {
        let overdue = self.failures.fallbacks.deadlines.iter().take_while(|(end, _)| *end <= self.now);
        for task in overdue.take(SCAN_MAX).map(|(_, task)| *task).collect::<Vec<TaskId>>() {
            let may_fall_back = self.idle_avoided_worker(task).is_some();
            match self.jobs.get(task).map(|record| &record.state) {
                Some(&StateData::Queued { queue_id }) if may_fall_back => {
                    self.failures.fallbacks.set_stage(task, FallbackStage::Overdue);
                    self.make_ready(task);
                    self.leave_queue(task, queue_id);
                }
                // The task may be waiting for a thread on its worker.
                Some(&StateData::Processing { worker, phase: ProcessingPhase::Sent, .. })
                    if may_fall_back && self.pool.get(worker).is_some_and(|worker| worker.waiting_tasks() > 0) =>
                {
                    self.failures.fallbacks.set_stage(task, FallbackStage::Overdue);
                    self.request_steal(task, worker, worker, effects);
                }
                Some(
                    StateData::Queued { .. }
                    | StateData::Processing {
                        phase: ProcessingPhase::Sent | ProcessingPhase::StealRequested { .. }, ..
                    },
                ) => self.delay_fallback(task, RECHECK_US),
                _ => self.failures.fallbacks.set_stage(task, FallbackStage::Unplanned),
            }
        }
    }

    /// Panics if a task without a failure has fallback state, or if the deadlines disagree with the stages.
    pub(super) fn check_fallbacks(&self) {
        let RetryFallbacks { by_task, deadlines } = &self.failures.fallbacks;
        assert!(
            by_task.keys().all(|task| self.failures.has_failed(*task)),
            "a task has fallback state and has not failed"
        );
        let waiting = by_task.iter().filter_map(|(task, fallback)| match fallback.stage {
            FallbackStage::Waiting(end) => Some((end, *task)),
            _ => None,
        });
        assert_eq!(&waiting.collect::<BTreeSet<_>>(), deadlines, "the fallback deadlines are listed wrongly");
    }
}
