//! The queue of ready tasks, ordered by priority.
//!
//! Most tasks arrive in order, as submissions are numbered that way. Adding and taking them costs a few nanoseconds
//! however long the queue is. The others go to a heap beside it. A task that has left the queue's state leaves a stale
//! entry, which is dropped when it reaches the front, or when stale entries are the majority.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use crate::ids::TaskId;
use crate::wire::Priority;

/// The length below which stale entries are not removed.
const COMPACTED_MIN: usize = 64;

pub(super) type QueueEntry = (Priority, TaskId);

/// Ready tasks in order of priority, the lowest first.
#[derive(Debug, Default)]
pub(super) struct ReadyQueue {
    /// The entries that arrived in order, ascending.
    run: VecDeque<QueueEntry>,
    /// The entries that arrived after a later one.
    late: BinaryHeap<Reverse<QueueEntry>>,
    /// The number of tasks in the queue. Stale entries do not count.
    live: usize,
}

impl ReadyQueue {
    /// The number of tasks that wait here.
    pub(super) fn len(&self) -> usize {
        self.live
    }

    pub(super) fn is_empty(&self) -> bool {
        self.live == 0
    }

    pub(super) fn push(&mut self, priority: Priority, task: TaskId) {
        let entry = (priority, task);
        match self.run.back() {
            Some(last) if *last > entry => self.late.push(Reverse(entry)),
            _ => self.run.push_back(entry),
        }
        self.live += 1;
    }

    /// Adds all tasks of another queue.
    pub(super) fn append(&mut self, other: ReadyQueue) {
        self.late.extend(other.run.into_iter().map(Reverse).chain(other.late));
        self.live += other.live;
    }

    /// Counts a task that has left the queue otherwise than through `pop`. Its entry stays until it reaches the front,
    /// or until such entries are the majority.
    pub(super) fn forget_one(&mut self, is_queued: impl Fn(TaskId) -> bool) {
        self.live = self.live.saturating_sub(1);
        if self.run.len() + self.late.len() > COMPACTED_MIN + 2 * self.live {
            self.compact(is_queued);
        }
    }

    /// The first task, which stays in the queue. Stale entries before it are dropped.
    pub(super) fn peek(&mut self, is_queued: impl Fn(TaskId) -> bool) -> Option<QueueEntry> {
        loop {
            let from_run = match (self.run.front(), self.late.peek()) {
                (Some(run), Some(Reverse(late))) => run <= late,
                (Some(_), None) => true,
                (None, Some(_)) => false,
                (None, None) => return None,
            };
            let entry = if from_run { self.run.front().copied() } else { self.late.peek().map(|entry| entry.0) }?;
            if is_queued(entry.1) {
                return Some(entry);
            }
            self.pop_front(from_run);
        }
    }

    /// The first task. This searches the whole queue and drops nothing.
    pub(super) fn first(&self, is_queued: impl Fn(TaskId) -> bool) -> Option<TaskId> {
        let in_run = self.run.iter().copied().find(|entry| is_queued(entry.1));
        let late = self.late.iter().map(|entry| entry.0).filter(|entry| is_queued(entry.1)).min();
        in_run.into_iter().chain(late).min().map(|entry| entry.1)
    }

    /// Takes the first task. The caller must change its state at once.
    pub(super) fn pop(&mut self, is_queued: impl Fn(TaskId) -> bool) -> Option<QueueEntry> {
        let entry = self.peek(is_queued)?;
        let from_run = self.run.front() == Some(&entry);
        self.pop_front(from_run);
        self.live = self.live.saturating_sub(1);
        if self.live == 0 {
            // The remaining entries are stale. A queue that was long gives its memory back.
            self.run.clear();
            self.late.clear();
            if self.run.capacity() > 1024 {
                self.run = VecDeque::new();
            }
        }
        Some(entry)
    }

    /// Empties the queue and returns its tasks in order.
    pub(super) fn drain(&mut self, is_queued: impl Fn(TaskId) -> bool) -> Vec<TaskId> {
        self.compact(is_queued);
        self.live = 0;
        std::mem::take(&mut self.run).into_iter().map(|entry| entry.1).collect()
    }

    fn pop_front(&mut self, from_run: bool) {
        if from_run {
            self.run.pop_front();
        } else {
            self.late.pop();
        }
    }

    fn compact(&mut self, is_queued: impl Fn(TaskId) -> bool) {
        let late = std::mem::take(&mut self.late).into_iter().map(|entry| entry.0);
        let mut entries: Vec<QueueEntry> = std::mem::take(&mut self.run).into_iter().chain(late).collect();
        entries.retain(|entry| is_queued(entry.1));
        entries.sort_unstable();
        entries.dedup();
        self.run = entries.into();
    }

    /// True if `task` has an entry. This searches the queue, and is meant for checks.
    pub(super) fn contains(&self, priority: Priority, task: TaskId) -> bool {
        self.run.binary_search(&(priority, task)).is_ok() || self.late.iter().any(|entry| entry.0.1 == task)
    }
}
