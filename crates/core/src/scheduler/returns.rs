//! Returns a retry that has waited for long to an idle worker that it [avoids](super::failures).
//!
//! The other workers may never get a free thread, for example if their tasks wait for this one. But the idle worker
//! may be broken, and the others merely slow. So the wait doubles with each return, and a failed return is *free*: it
//! uses no retry. A task that fails everywhere must end, so returns are free only while its other attempts have failed
//! on a single worker, and only [`FREE_RETURNS_MAX`] times in a row.

use std::collections::BTreeSet;

use crate::fixed::FixedMap;
use crate::ids::{TaskId, Time, WorkerId};
use crate::protocol::Outputs;

use super::board::Board;
use super::pool::{PoolSlot, WorkerRoom};
use super::record::{ProcessingPhase, StateData};

/// The wait before the first return, in microseconds.
const FIRST_WAIT_US: u64 = 5_000_000;

/// The longest wait before a return that is not free, in microseconds.
const PAID_WAIT_MAX_US: u64 = 60_000_000;

/// The largest number of free returns in a row. Their waits add up to almost six hours.
const FREE_RETURNS_MAX: u32 = 12;

/// The pause after an overdue retry has found no idle worker, in microseconds.
const RECHECK_US: u64 = 1_000_000;

/// The largest number of overdue retries that one tick looks at.
const REVIEWED_MAX: usize = 256;

/// The returns of the tasks that have failed and not finished since.
#[derive(Debug, Default)]
pub(super) struct Returns {
    by_task: FixedMap<TaskId, TaskReturns>,
    /// All and only the tasks in [`Stage::Waiting`], by the end of their wait.
    deadlines: BTreeSet<(Time, TaskId)>,
}

#[derive(Debug, Default)]
struct TaskReturns {
    stage: Stage,
    /// The number of returns that have failed since the last other attempt.
    failed: u32,
    /// The worker on which the first attempt has failed.
    first_worker: Option<WorkerId>,
    /// True if an attempt that was no return has failed on another worker too.
    fails_elsewhere: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Unplanned,
    Waiting(Time),
    /// The task returns when it is next placed.
    Overdue,
    Returned(WorkerId),
}

impl TaskReturns {
    fn is_next_free(&self) -> bool {
        !self.fails_elsewhere && self.failed < FREE_RETURNS_MAX
    }

    fn wait_us(&self) -> u64 {
        let doubled = FIRST_WAIT_US << self.failed.min(FREE_RETURNS_MAX);
        if self.is_next_free() { doubled } else { doubled.min(PAID_WAIT_MAX_US) }
    }
}

impl Returns {
    pub(super) fn note_failure(&mut self, task: TaskId, worker: WorkerId) {
        let returns = self.by_task.entry(task).or_default();
        if returns.stage == Stage::Returned(worker) {
            returns.failed = returns.failed.saturating_add(1);
        } else {
            returns.failed = 0;
            returns.fails_elsewhere |= *returns.first_worker.get_or_insert(worker) != worker;
        }
        self.set_stage(task, Stage::Unplanned);
    }

    pub(super) fn forget_task(&mut self, task: TaskId) {
        self.set_stage(task, Stage::Unplanned);
        self.by_task.remove(&task);
    }

    fn set_stage(&mut self, task: TaskId, stage: Stage) {
        let Some(returns) = self.by_task.get_mut(&task) else { return };
        if let Stage::Waiting(end) = std::mem::replace(&mut returns.stage, stage) {
            self.deadlines.remove(&(end, task));
        }
        if let Stage::Waiting(end) = stage {
            self.deadlines.insert((end, task));
        }
    }
}

impl Board {
    /// True if the task's attempt on this worker is a return whose failure does not count against the task.
    pub(super) fn is_free_return(&self, task: TaskId, slot: PoolSlot) -> bool {
        let both = self.failures.returns.by_task.get(&task).zip(self.pool.get(slot));
        both.is_some_and(|(returns, worker)| returns.stage == Stage::Returned(worker.id) && returns.is_next_free())
    }

    /// Begins the wait of a ready task that avoids workers. If the wait is over, frees the task of that class and
    /// returns the worker to which the caller must assign it.
    pub(super) fn plan_return(&mut self, task: TaskId) -> Option<PoolSlot> {
        let returns = self.failures.returns.by_task.get(&task)?;
        match (returns.stage, self.idle_avoided_worker(task)) {
            (Stage::Waiting(_), _) => {}
            (Stage::Unplanned | Stage::Returned(_), _) => self.delay_return(task, returns.wait_us()),
            (Stage::Overdue, None) => self.delay_return(task, RECHECK_US),
            (Stage::Overdue, Some((slot, worker))) => {
                self.failures.returns.set_stage(task, Stage::Returned(worker));
                self.set_avoided(task, Vec::new());
                return Some(slot);
            }
        }
        None
    }

    fn delay_return(&mut self, task: TaskId, wait_us: u64) {
        self.failures.returns.set_stage(task, Stage::Waiting(Time(self.now.0.saturating_add(wait_us))));
    }

    /// Of the idle workers that could run the task if it did not avoid them, the one that failed it least recently.
    fn idle_avoided_worker(&self, task: TaskId) -> Option<(PoolSlot, WorkerId)> {
        let class = self.classes.get(self.jobs.get(task)?.class)?;
        let could_run = |slot: &PoolSlot| {
            self.pool.get(*slot).is_some_and(|worker| {
                worker.room() == WorkerRoom::Idle
                    && class.only_avoids(worker)
                    && worker.has_left(&class.requirements.resources)
            })
        };
        let idle = class.avoided.iter().filter_map(|id| Some((self.pool.slot(*id).filter(could_run)?, *id)));
        idle.min_by_key(|(_, id)| self.failures.workers_of(task).iter().position(|failed| failed == id))
    }

    /// Has overdue retries placed again, if a worker that they avoid is idle. Called at each tick.
    pub(super) fn review_returns(&mut self, effects: &mut Outputs) {
        let overdue = self.failures.returns.deadlines.iter().take_while(|(end, _)| *end <= self.now);
        for task in overdue.take(REVIEWED_MAX).map(|(_, task)| *task).collect::<Vec<TaskId>>() {
            let may_return = self.idle_avoided_worker(task).is_some();
            match self.jobs.get(task).map(|record| &record.state) {
                Some(&StateData::Queued { at }) if may_return => {
                    self.failures.returns.set_stage(task, Stage::Overdue);
                    self.make_ready(task);
                    self.leave_queue(task, at);
                }
                // The task may wait on a worker, behind those that occupy the threads.
                Some(&StateData::Processing { worker, phase: ProcessingPhase::Sent, .. })
                    if may_return && self.pool.get(worker).is_some_and(|worker| worker.spare() > 0) =>
                {
                    self.failures.returns.set_stage(task, Stage::Overdue);
                    self.ask_for(task, worker, worker, effects);
                }
                Some(
                    StateData::Queued { .. }
                    | StateData::Processing { phase: ProcessingPhase::Sent | ProcessingPhase::Asked { .. }, .. },
                ) => self.delay_return(task, RECHECK_US),
                _ => self.failures.returns.set_stage(task, Stage::Unplanned),
            }
        }
    }

    /// Panics if a task without a failure has returns, or if the deadlines disagree with the stages.
    pub(super) fn check_returns(&self) {
        let Returns { by_task, deadlines } = &self.failures.returns;
        assert!(by_task.keys().all(|task| self.failures.has_failed(*task)), "a task has returns and has not failed");
        let waiting = by_task.iter().filter_map(|(task, returns)| match returns.stage {
            Stage::Waiting(end) => Some((end, *task)),
            _ => None,
        });
        assert_eq!(&waiting.collect::<BTreeSet<_>>(), deadlines, "the deadlines of returns are listed wrongly");
    }
}
