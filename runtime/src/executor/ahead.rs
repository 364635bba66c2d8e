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

use super::run::args_of;
use super::{ExecutorShared, ExecutorState, ThreadState, own_thread};
use crate::task::{TaskArgs, TaskDef, Tasks};

/// A process that accepts pipelined tasks and runs them in order.
pub trait TakesAhead: Send + Sync {
    /// Accepts a task with these arguments. Returns false if it cannot.
    fn take(&self, task: TaskId, attempt: Attempt, args: &mut TaskArgs) -> bool;

    /// Releases all tasks that have not started, and returns them in order. Called under the executor's lock, so it
    /// must not block or call the executor.
    fn give_back(&self) -> Vec<(TaskId, Attempt)>;
}

/// The tasks that a thread has forwarded, in execution order.
#[derive(Default)]
pub(super) struct PassedOn {
    tasks: VecDeque<PassedTask>,
    taker: Option<Arc<dyn TakesAhead>>,
}

struct PassedTask {
    execution: Execution,
    /// True if the task was cancelled or timed out after it had started.
    is_cancelled: bool,
}

/// Forwards the next queued task to `taker`, if it calls the function `def` and no other thread is free to run it.
/// Must be called on a task's thread. Returns false if no task was forwarded.
pub fn pass_on(def: &'static TaskDef, taker: &Arc<dyn TakesAhead>) -> bool {
    let Some((shared, number)) = own_thread() else { return false };
    let Some(next) = shared.reserve(number, def, taker) else { return false };
    // Reading the arguments is slow, so it happens outside the executor's lock.
    let is_taken = args_of(&next, &shared.store).is_ok_and(|mut args| taker.take(next.task, next.attempt, &mut args));
    if !is_taken {
        shared.put_back(number, next.task, next.attempt);
    }
    is_taken
}

/// Requeues the tasks that this thread has forwarded and that have not started.
pub fn take_all_back() {
    if let Some((shared, number)) = own_thread() {
        let mut state = shared.state.lock();
        state.take_back_from(number);
        shared.wake_threads(&mut state);
    }
}

impl ExecutorShared {
    /// Dequeues the next task so that this thread can forward it.
    fn reserve(&self, number: usize, def: &'static TaskDef, taker: &Arc<dyn TakesAhead>) -> Option<Execution> {
        let mut state = self.state.lock();
        let is_own = |next: &Execution| Tasks::linked().get(next.kind).is_some_and(|task| std::ptr::eq(task.def, def));
        if !matches!(state.thread_states.get(number), Some(ThreadState::Busy(_)))
            || state.queue.len() <= state.looking + state.woken
            || !state.queue.front().is_some_and(is_own)
        {
            return None;
        }
        let is_same = |before: &Arc<dyn TakesAhead>| Arc::ptr_eq(before, taker);
        if !state.passed_on(number).taker.as_ref().is_some_and(is_same) {
            state.take_back_from(number);
            state.passed_on(number).taker = Some(Arc::clone(taker));
        }
        let execution = state.queue.pop_front()?;
        state.passed_on(number).tasks.push_back(PassedTask { execution: execution.clone(), is_cancelled: false });
        self.queued.store(state.queue.len(), Ordering::Release);
        Some(execution)
    }

    /// Requeues a task that the process did not accept.
    fn put_back(self: &Arc<Self>, number: usize, task: TaskId, attempt: Attempt) {
        let mut state = self.state.lock();
        state.return_to_queue(number, &[(task, attempt)]);
        self.wake_threads(&mut state);
    }
}

impl ExecutorState {
    fn passed_on(&mut self, number: usize) -> &mut PassedOn {
        if self.passed_on.len() <= number {
            self.passed_on.resize_with(number + 1, PassedOn::default);
        }
        &mut self.passed_on[number]
    }

    /// The next task that this thread has forwarded, and whether it has been cancelled since.
    pub(super) fn next_passed_on(&mut self, number: usize) -> Option<(Execution, bool)> {
        let next = self.passed_on.get_mut(number)?.tasks.pop_front()?;
        Some((next.execution, next.is_cancelled))
    }

    /// Moves a thread's forwarded tasks that have not started to the front of the queue.
    pub(super) fn take_back_from(&mut self, number: usize) {
        let Some(passed_on) = self.passed_on.get(number).filter(|passed_on| !passed_on.tasks.is_empty()) else {
            return;
        };
        let not_begun = passed_on.taker.as_ref().map(|taker| taker.give_back()).unwrap_or_default();
        self.return_to_queue(number, &not_begun);
    }

    /// As [`take_back_from`](ExecutorState::take_back_from), for all threads.
    pub(super) fn take_back_from_all(&mut self) {
        for number in 0..self.passed_on.len() {
            self.take_back_from(number);
        }
    }

    /// If this task was forwarded and has not started, requeues it along with the thread's other forwarded tasks.
    pub(super) fn take_back_with(&mut self, task: TaskId, attempt: Attempt) {
        if let Some((number, _)) = self.find_passed_on(task, attempt) {
            self.take_back_from(number);
        }
    }

    /// Marks a forwarded task as cancelled. The process has started it, but its thread has not reached it yet.
    pub(super) fn cancel_passed_on(&mut self, task: TaskId, attempt: Attempt) {
        if let Some((number, at)) = self.find_passed_on(task, attempt) {
            self.passed_on[number].tasks[at].is_cancelled = true;
        }
    }

    fn find_passed_on(&self, task: TaskId, attempt: Attempt) -> Option<(usize, usize)> {
        self.passed_on.iter().enumerate().find_map(|(number, passed_on)| {
            let at = passed_on.tasks.iter().position(|passed| passed.is(task, attempt))?;
            Some((number, at))
        })
    }

    fn return_to_queue(&mut self, number: usize, tasks: &[(TaskId, Attempt)]) {
        let Some(passed_on) = self.passed_on.get_mut(number) else { return };
        for &(task, attempt) in tasks.iter().rev() {
            // The thread may have just reached the task, in which case it discovers that the task has not started.
            let at = passed_on.tasks.iter().rposition(|passed| passed.is(task, attempt));
            if let Some(passed) = at.and_then(|at| passed_on.tasks.remove(at)) {
                self.queue.push_front(passed.execution);
            }
        }
    }
}

impl PassedTask {
    fn is(&self, task: TaskId, attempt: Attempt) -> bool {
        self.execution.task == task && self.execution.attempt == attempt
    }
}
