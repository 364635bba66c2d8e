//! The upkeep of replicas: outputs that are to be on several workers, so that the loss of some copies costs nothing.
//!
//! In each event, a few outputs with too few copies are copied to the workers with the least data
//! ([`moves`](super::moves)). An output for which there are not enough workers waits until one joins or is no longer
//! paused. An output that no worker could take waits for a while.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::ids::{TaskId, Time};
use crate::protocol::Outputs;

use super::Scheduler;
use super::board::Board;
use super::record::{SchedulerTask, StateData};

/// The number of outputs that one event, and one tick, looks at.
const LOOKED_AT_MAX: (usize, usize) = (16, 1_024);

/// The time that an output waits after no worker could take it, in microseconds.
const PAUSE_US: u64 = 2_000_000;

/// The outputs that have, or may have, too few copies. Each is in at most one of the three collections.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The outputs that will be looked at next.
    short: BTreeSet<TaskId>,
    /// The outputs that every open worker has a copy of already.
    starved: BTreeSet<TaskId>,
    /// The outputs that no worker could take, each with the time of the next try.
    refused: BTreeMap<TaskId, Time>,
}

impl Copies {
    fn is_empty(&self) -> bool {
        self.short.is_empty() && self.starved.is_empty() && self.refused.is_empty()
    }

    fn remove(&mut self, task: TaskId) {
        self.short.remove(&task);
        self.starved.remove(&task);
        self.refused.remove(&task);
    }

    fn holds(&self, task: TaskId) -> bool {
        self.short.contains(&task) || self.starved.contains(&task) || self.refused.contains_key(&task)
    }

    /// Looks at the outputs again that lack a worker, because there may be one.
    pub(super) fn look_at_starved(&mut self) {
        self.short.append(&mut self.starved);
    }

    /// The outputs that wait here, for checks.
    pub(super) fn iter(&self) -> impl Iterator<Item = TaskId> + '_ {
        self.short.iter().chain(&self.starved).chain(self.refused.keys()).copied()
    }

    /// Removes an output that is gone.
    pub(super) fn forget(&mut self, task: TaskId) {
        if !self.is_empty() {
            self.remove(task);
        }
    }
}

impl Scheduler {
    /// Marks an output that has come, or has lost a copy, to be looked at.
    pub(super) fn look_at_copies(&mut self, task: TaskId) {
        if self.board.jobs.get(task).is_some_and(|record| record.replicas > 1 && record.state.is_memory()) {
            self.copies.remove(task);
            self.copies.short.insert(task);
        }
    }

    /// Marks an output that no worker can take at the moment.
    pub(super) fn copy_was_refused(&mut self, task: TaskId) {
        if self.board.jobs.get(task).is_some_and(|record| record.replicas > 1 && record.state.is_memory()) {
            self.copies.remove(task);
            self.copies.refused.insert(task, Time(self.board.now.0.saturating_add(PAUSE_US)));
        }
    }

    /// Looks at waiting outputs. Called at each tick.
    pub(super) fn look_at_refused(&mut self, effects: &mut Outputs) {
        if self.copies.is_empty() {
            return;
        }
        let now = self.board.now;
        let due: Vec<TaskId> = self.copies.refused.extract_if(.., |_, until| *until <= now).map(|it| it.0).collect();
        self.copies.short.extend(due);
        self.keep_up(LOOKED_AT_MAX.1, effects);
    }

    /// Has missing copies made, for a few outputs.
    pub(super) fn keep_up_copies(&mut self, effects: &mut Outputs) {
        if !self.copies.short.is_empty() {
            self.keep_up(LOOKED_AT_MAX.0, effects);
        }
    }

    fn keep_up(&mut self, looked_at_max: usize, effects: &mut Outputs) {
        for _ in 0..looked_at_max {
            let Some(task) = self.copies.short.pop_first() else { return };
            for _ in 0..self.copies_lacking(task) {
                let to = self.target(task, &[]);
                let Some(to) = to.filter(|to| self.board.pool.get(*to).is_some_and(|worker| worker.is_open())) else {
                    self.copies.starved.insert(task);
                    break;
                };
                self.start_move(task, to, None, None, SmallVec::new(), effects);
            }
        }
    }

    /// The number of copies of an output that neither exist nor are on their way. Copies on workers that are about to
    /// leave do not count.
    fn copies_lacking(&self, task: TaskId) -> usize {
        let Some(SchedulerTask { replicas, state: StateData::Memory { holders, .. }, .. }) = self.board.jobs.get(task)
        else {
            return 0;
        };
        let is_leaving = |slot| self.board.pool.get(slot).is_none_or(|worker| worker.is_retiring);
        let stay = holders.iter().filter(|slot| !is_leaving(**slot)).count();
        usize::from(*replicas).saturating_sub(stay + self.moves.coming(task, is_leaving))
    }

    /// Panics if an output waits here that is not in memory, or waits twice.
    pub(super) fn check_copies(&self) {
        for task in self.copies.iter() {
            assert!(
                self.board.jobs.get(task).is_some_and(|record| record.state.is_memory()),
                "{task} lacks copies and is gone"
            );
        }
        let count = self.copies.short.len() + self.copies.starved.len() + self.copies.refused.len();
        assert_eq!(self.copies.iter().collect::<BTreeSet<_>>().len(), count, "an output lacks copies twice");
    }

    /// Panics if this output, which is in memory, has too few copies and does not wait here.
    pub(super) fn check_copies_of(&self, task: TaskId, record: &SchedulerTask) {
        if record.replicas > 1 && self.copies_lacking(task) > 0 {
            assert!(self.copies.holds(task), "{task} lacks copies, and nobody sees to it");
        }
    }
}

impl Board {
    /// Raises the number of workers that shall hold this output to at least `copies`.
    pub(super) fn raise_copies(&mut self, task: TaskId, copies: u32) {
        if let Some(record) = self.jobs.get_mut(task) {
            record.replicas = record.replicas.max(u8::try_from(copies).unwrap_or(u8::MAX));
        }
    }
}
