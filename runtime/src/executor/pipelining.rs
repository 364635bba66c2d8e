//! Task pipelining: an executor thread forwards queued tasks to its helper process before the current task finishes.
//!
//! A forwarded task stays assigned to that thread, which runs it next and finds it already started or finished. Until
//! the process starts the task, it can be recalled to the queue. That happens when another thread is idle, when the
//! thread's current task blocks or is abandoned, and when the worker revokes the task.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use starling_core::ids::{Attempt, TaskId};
use starling_core::worker::Execution;

use super::claim::Stop;
use super::run::load_args;
use super::{ExecutorShared, ExecutorState, ThreadState, current_executor};
use crate::task::{TaskArgs, TaskDef, Tasks};

/// A process that accepts pipelined tasks and runs them in order.
pub trait TaskPipeline: Send + Sync {
    /// Accepts a task with these arguments. Returns false if it cannot.
    fn take(&self, task: TaskId, attempt: Attempt, args: &mut TaskArgs) -> bool;

    /// Releases all tasks that have not started, and returns them in order. Called under the executor's lock, so it
    /// must not block or call the executor.
    fn recall_unstarted(&self) -> Vec<(TaskId, Attempt)>;
}

/// The tasks that a thread has forwarded, in execution order.
#[derive(Default)]
pub(super) struct ForwardedTasks {
    tasks: VecDeque<ForwardedTask>,
    helper: Option<Arc<dyn TaskPipeline>>,
}

struct ForwardedTask {
    execution: Execution,
    /// `Some` if the task was cancelled or timed out after it had started.
    stop: Option<Stop>,
}

/// Forwards the next queued task to `helper`, if it calls the function `def` and no other thread is free to run it.
/// Must be called on a task's thread. Returns false if no task was forwarded.
pub fn forward_next_task(def: &'static TaskDef, helper: &Arc<dyn TaskPipeline>) -> bool {
    let Some((shared, thread_index)) = current_executor() else { return false };
    let Some(next) = shared.reserve(thread_index, def, helper) else { return false };
    // Reading the arguments is slow, so it happens outside the executor's lock.
    let is_accepted =
        load_args(&next, &shared.store).is_ok_and(|mut args| helper.take(next.task, next.attempt, &mut args));
    if !is_accepted {
        shared.requeue_rejected(thread_index, next.task, next.attempt);
    }
    is_accepted
}

/// Requeues the tasks that this thread has forwarded and that have not started.
pub fn recall_forwarded_tasks() {
    if let Some((shared, thread_index)) = current_executor() {
        let mut state = shared.state.lock();
        state.recall_from(thread_index);
        shared.wake_threads(&mut state);
    }
}

impl ExecutorShared {
    /// Dequeues the next task so that this thread can forward it.
    fn reserve(&self, thread_index: usize, def: &'static TaskDef, helper: &Arc<dyn TaskPipeline>) -> Option<Execution> {
        let mut state = self.state.lock();
        let calls_def =
            |next: &Execution| Tasks::linked().get(next.kind).is_some_and(|task| std::ptr::eq(task.def, def));
        if !matches!(state.thread_states.get(thread_index), Some(ThreadState::Busy(_)))
            || state.queue.len() <= state.searching + state.woken
            || !state.queue.front().is_some_and(calls_def)
        {
            return None;
        }
        let is_same = |previous: &Arc<dyn TaskPipeline>| Arc::ptr_eq(previous, helper);
        if !state.forwarded(thread_index).helper.as_ref().is_some_and(is_same) {
            state.recall_from(thread_index);
            state.forwarded(thread_index).helper = Some(Arc::clone(helper));
        }
        let execution = state.queue.pop_front()?;
        state.forwarded(thread_index).tasks.push_back(ForwardedTask { execution: execution.clone(), stop: None });
        self.queued.store(state.queue.len(), Ordering::Release);
        Some(execution)
    }

    /// Requeues a task that the process did not accept.
    fn requeue_rejected(self: &Arc<Self>, thread_index: usize, task: TaskId, attempt: Attempt) {
        let mut state = self.state.lock();
        state.return_to_queue(thread_index, &[(task, attempt)]);
        self.wake_threads(&mut state);
    }
}

impl ExecutorState {
    fn forwarded(&mut self, thread_index: usize) -> &mut ForwardedTasks {
        if self.forwarded.len() <= thread_index {
            self.forwarded.resize_with(thread_index + 1, ForwardedTasks::default);
        }
        &mut self.forwarded[thread_index]
    }

    /// The next task that this thread has forwarded, and how it has been cancelled since.
    pub(super) fn next_forwarded(&mut self, thread_index: usize) -> Option<(Execution, Option<Stop>)> {
        let next = self.forwarded.get_mut(thread_index)?.tasks.pop_front()?;
        Some((next.execution, next.stop))
    }

    /// Moves a thread's forwarded tasks that have not started to the front of the queue.
    pub(super) fn recall_from(&mut self, thread_index: usize) {
        let Some(forwarded) = self.forwarded.get(thread_index).filter(|forwarded| !forwarded.tasks.is_empty()) else {
            return;
        };
        let not_started = forwarded.helper.as_ref().map(|helper| helper.recall_unstarted()).unwrap_or_default();
        self.return_to_queue(thread_index, &not_started);
    }

    /// As [`recall_from`](ExecutorState::recall_from), for all threads.
    pub(super) fn recall_all(&mut self) {
        for thread_index in 0..self.forwarded.len() {
            self.recall_from(thread_index);
        }
    }

    /// If this task was forwarded and has not started, requeues it along with the thread's other forwarded tasks.
    pub(super) fn recall_if_forwarded(&mut self, task: TaskId, attempt: Attempt) {
        if let Some((thread_index, _)) = self.find_forwarded(task, attempt) {
            self.recall_from(thread_index);
        }
    }

    /// Marks a forwarded task as cancelled. The process has started it, but its thread has not reached it yet.
    pub(super) fn cancel_forwarded(&mut self, task: TaskId, attempt: Attempt, how: Stop) {
        if let Some((thread_index, index)) = self.find_forwarded(task, attempt) {
            self.forwarded[thread_index].tasks[index].stop = Some(how);
        }
    }

    fn find_forwarded(&self, task: TaskId, attempt: Attempt) -> Option<(usize, usize)> {
        self.forwarded.iter().enumerate().find_map(|(thread_index, forwarded)| {
            let index = forwarded.tasks.iter().position(|entry| entry.is(task, attempt))?;
            Some((thread_index, index))
        })
    }

    fn return_to_queue(&mut self, thread_index: usize, tasks: &[(TaskId, Attempt)]) {
        let Some(forwarded) = self.forwarded.get_mut(thread_index) else { return };
        for &(task, attempt) in tasks.iter().rev() {
            // The thread may have just reached the task, in which case it discovers that the task has not started.
            let index = forwarded.tasks.iter().rposition(|entry| entry.is(task, attempt));
            if let Some(entry) = index.and_then(|index| forwarded.tasks.remove(index)) {
                self.queue.push_front(entry.execution);
            }
        }
    }
}

impl ForwardedTask {
    fn is(&self, task: TaskId, attempt: Attempt) -> bool {
        self.execution.task == task && self.execution.attempt == attempt
    }
}
