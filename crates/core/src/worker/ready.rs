//! The worker's ready queue.
//!
//! The highest user priority comes first. Within a priority, jobs are served round-robin. A new job goes ahead of the
//! waiting jobs, each of which can be overtaken once.
//!
//! Weights do not matter here: the scheduler applies them by the number of tasks that it sends.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use crate::ids::{JobId, TaskId};
use crate::wire::Priority;

/// A task with its priority and the serial number of its assignment, which may be stale.
pub(super) type ReadyEntry = (Priority, TaskId, u64);

#[derive(Debug, Default)]
struct JobTasks {
    job: JobId,
    /// True if a job that came later was put before this one.
    is_overtaken: bool,
    tasks: BinaryHeap<Reverse<ReadyEntry>>,
}

/// The ready tasks by job.
#[derive(Debug, Default)]
pub(super) struct ReadyTasks {
    /// The job that had the last turn. It may have no tasks.
    last: JobTasks,
    /// The other jobs with tasks, in the order of their turns.
    waiting: VecDeque<JobTasks>,
}

impl ReadyTasks {
    pub(super) fn push(&mut self, entry: ReadyEntry) {
        let job = entry.1.job;
        if job == self.last.job {
            return self.last.tasks.push(Reverse(entry));
        }
        match self.waiting.iter_mut().find(|waiting| waiting.job == job) {
            Some(waiting) => waiting.tasks.push(Reverse(entry)),
            None => {
                let at = self.waiting.iter().rposition(|waiting| waiting.is_overtaken).map_or(0, |at| at + 1);
                self.waiting.range_mut(at..).for_each(|waiting| waiting.is_overtaken = true);
                self.waiting
                    .insert(at, JobTasks { job, is_overtaken: false, tasks: BinaryHeap::from([Reverse(entry)]) });
            }
        }
    }

    /// The next task.
    #[inline]
    pub(super) fn peek(&self) -> Option<ReadyEntry> {
        let next = self.next_job().and_then(|at| self.waiting.get(at)).unwrap_or(&self.last);
        next.tasks.peek().map(|entry| entry.0)
    }

    /// Removes the next task, which ends the turn of its job.
    pub(super) fn pop(&mut self) {
        if let Some(next) = self.next_job().and_then(|at| self.waiting.remove(at)) {
            let last = std::mem::replace(&mut self.last, JobTasks { is_overtaken: false, ..next });
            self.waiting.extend(Some(last).filter(|last| !last.tasks.is_empty()));
        }
        self.last.tasks.pop();
    }

    /// True if the next task is of another job than the last one.
    pub(super) fn changes_job(&self) -> bool {
        self.next_job().is_some()
    }

    /// The index in `waiting` of the job whose turn it is; `None` if the last job continues.
    #[inline]
    fn next_job(&self) -> Option<usize> {
        if self.waiting.is_empty() {
            return None;
        }
        let user = |job: &JobTasks| job.tasks.peek().map(|Reverse((priority, ..))| priority.user);
        let (first, at) = self.waiting.iter().enumerate().filter_map(|(at, job)| Some((user(job)?, at))).min()?;
        user(&self.last).is_none_or(|last| first <= last).then_some(at)
    }

    /// All entries, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = ReadyEntry> {
        self.waiting.iter().chain([&self.last]).flat_map(|job| &job.tasks).map(|entry| entry.0)
    }
}
