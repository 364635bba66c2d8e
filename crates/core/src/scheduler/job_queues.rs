//! A ready queue that is partitioned by job, so that fair sharing can pop the first task of any job.

use std::collections::BTreeMap;

use crate::ids::{JobId, TaskId};
use crate::wire::Priority;

use super::queue::{QueueEntry, ReadyQueue};
use super::rules::Rules;

/// The maximum number of jobs, other than the owner, that are sampled to choose the next job.
const SAMPLE_SIZE: usize = 16;

/// Ready tasks by job. A single job needs no map lookup.
#[derive(Debug, Default)]
pub(super) struct JobQueues {
    /// The job that pushed into the empty queue; `None` without fair sharing, where `main` holds all tasks.
    owner: Option<JobId>,
    main: ReadyQueue,
    /// The tasks of the other jobs, by user priority and job. None of these queues is empty.
    other_jobs: BTreeMap<(i32, JobId), ReadyQueue>,
    len: usize,
    /// The first and last job of the sample window, which advances with each pop.
    cursor: JobId,
    sampled_last: JobId,
}

impl JobQueues {
    /// The number of tasks that wait here.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn is_in_main(&self, job: JobId) -> bool {
        self.owner.is_none_or(|owner| owner == job)
    }

    pub(super) fn push(&mut self, priority: Priority, task: TaskId, rules: Rules) {
        if self.is_empty() && rules.uses_fair_share && self.owner != Some(task.job) {
            // Stale entries of the previous owner must not become valid again when its tasks are requeued.
            (self.owner, self.main) = (Some(task.job), ReadyQueue::default());
        }
        self.len += 1;
        if self.is_in_main(task.job) {
            self.main.push(priority, task);
        } else {
            self.other_jobs.entry((priority.user, task.job)).or_default().push(priority, task);
        }
    }

    /// Accounts for a task that left the queue without `pop`.
    pub(super) fn mark_removed(&mut self, entry: QueueEntry, is_queued: impl Fn(TaskId) -> bool) {
        self.remove_one(entry, |queue| queue.mark_removed(is_queued));
    }

    /// A task of the highest user priority that is the first of its job. It stays in the queue.
    #[inline]
    pub(super) fn peek(&mut self, is_queued: impl Fn(TaskId) -> bool) -> Option<QueueEntry> {
        if self.is_empty() {
            return None;
        }
        let main = self.main.peek(&is_queued);
        if self.other_jobs.is_empty() {
            return main;
        }
        main.into_iter().chain(self.other_jobs.values_mut().next().and_then(|queue| queue.peek(is_queued))).min()
    }

    /// Removes the task that `peek` returns. The caller must change its state immediately.
    pub(super) fn pop(&mut self, is_queued: impl Fn(TaskId) -> bool) -> Option<QueueEntry> {
        if self.other_jobs.is_empty() {
            return self.main.pop(is_queued).inspect(|_| self.len -= 1);
        }
        let head = self.peek(&is_queued)?;
        self.pop_head(head, is_queued)
    }

    /// Takes the first task of a job. The caller must change its state immediately.
    pub(super) fn pop_head(&mut self, head: QueueEntry, is_queued: impl Fn(TaskId) -> bool) -> Option<QueueEntry> {
        self.cursor = JobId(self.sampled_last.0.wrapping_add(1));
        self.remove_one(head, |queue| queue.pop(is_queued))?
    }

    fn remove_one<T>(&mut self, (priority, task): QueueEntry, remove: impl FnOnce(&mut ReadyQueue) -> T) -> Option<T> {
        self.len = self.len.saturating_sub(1);
        if self.is_in_main(task.job) {
            return Some(remove(&mut self.main));
        }
        let key = (priority.user, task.job);
        let queue = self.other_jobs.get_mut(&key)?;
        let removed = remove(queue);
        if queue.is_empty() {
            self.other_jobs.remove(&key);
        }
        Some(removed)
    }

    /// Visits the first task of the owner, and of a sample of the other jobs with the highest user priority, each with
    /// the length of its queue.
    pub(super) fn heads(&mut self, is_queued: impl Fn(TaskId) -> bool, mut visit: impl FnMut(QueueEntry, usize)) {
        let mut visit_head = |queue: &mut ReadyQueue| {
            if let Some(head) = queue.peek(&is_queued) {
                visit(head, queue.len());
            }
        };
        visit_head(&mut self.main);
        let Some(&(user, _)) = self.other_jobs.keys().next() else { return };
        let (start, mut remaining) = ((user, self.cursor), SAMPLE_SIZE);
        for (key, queue) in self.other_jobs.range_mut(start..=(user, JobId(u32::MAX))).take(SAMPLE_SIZE) {
            visit_head(queue);
            (self.sampled_last, remaining) = (key.1, remaining - 1);
        }
        for (key, queue) in self.other_jobs.range_mut(..start).take(remaining) {
            visit_head(queue);
            self.sampled_last = key.1;
        }
    }

    /// The first task of a job. This searches the whole queue and drops nothing.
    pub(super) fn first_of(&self, job: JobId, is_queued: impl Fn(TaskId) -> bool) -> Option<TaskId> {
        let other = self.other_jobs.iter().find(|(key, _)| key.1 == job);
        other.map_or(&self.main, |(_, queue)| queue).first(is_queued)
    }

    /// Empties the queue and returns its tasks, in order of priority.
    pub(super) fn drain(&mut self, is_queued: impl Fn(TaskId) -> bool) -> Vec<TaskId> {
        self.len = 0;
        std::mem::take(&mut self.other_jobs).into_values().for_each(|queue| self.main.append(queue));
        self.main.drain(is_queued)
    }

    /// True if `task` has an entry. This searches the queue, and is meant for checks.
    pub(super) fn contains(&self, priority: Priority, task: TaskId) -> bool {
        self.other_jobs.get(&(priority.user, task.job)).unwrap_or(&self.main).contains(priority, task)
    }
}
