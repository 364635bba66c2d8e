//! The registry of executor threads that the profiler samples.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::KindId;

use crate::os;

/// The threads of an executor.
#[derive(Default)]
pub struct TaskThreads {
    /// All and only the threads that have entered and not ended.
    threads: Mutex<Vec<Arc<TaskThread>>>,
}

// Unwind safety is part of the public API, and the locks of `parking_lot` lack it.
impl std::panic::RefUnwindSafe for TaskThreads {}
impl std::panic::UnwindSafe for TaskThreads {}

/// A thread that runs tasks.
pub(super) struct TaskThread {
    /// The kernel's thread id.
    id: i32,
    /// The lowest address of the thread's stack, which grows downwards.
    stack_end: usize,
    /// The kind of the task that runs, or of the last one.
    kind: AtomicU64,
    /// The address on the stack at which the task's part begins. 0 if no task runs.
    task_start: AtomicUsize,
    /// False once the thread is about to end.
    is_alive: Mutex<bool>,
}

thread_local! {
    /// `None` on a thread that belongs to no executor.
    static CURRENT_THREAD: RefCell<Option<Arc<TaskThread>>> = const { RefCell::new(None) };
}

impl TaskThreads {
    /// Registers the calling thread until the returned guard is dropped.
    pub(crate) fn enter(self: &Arc<Self>) -> ThreadRegistration {
        let thread = Arc::new(TaskThread::current());
        self.threads.lock().push(Arc::clone(&thread));
        CURRENT_THREAD.set(Some(thread));
        ThreadRegistration(Arc::clone(self))
    }

    pub(super) fn all(&self) -> Vec<Arc<TaskThread>> {
        self.threads.lock().clone()
    }
}

/// Unregisters a thread when dropped.
pub(crate) struct ThreadRegistration(Arc<TaskThreads>);

impl Drop for ThreadRegistration {
    fn drop(&mut self) {
        if let Some(thread) = CURRENT_THREAD.take() {
            // This waits for a sample that is being taken.
            *thread.is_alive.lock() = false;
            self.0.threads.lock().retain(|other| !Arc::ptr_eq(other, &thread));
        }
    }
}

impl TaskThread {
    /// The calling thread.
    fn current() -> TaskThread {
        // Without the id, signals to the thread would fail, and it would seem to wait.
        let id = os::proc::current_thread_id().unwrap_or_default();
        let marker = 0_u8;
        let remaining = stacker::remaining_stack().unwrap_or_default();
        let stack_end = std::ptr::from_ref(&marker).addr().saturating_sub(remaining);
        TaskThread {
            id,
            stack_end,
            kind: AtomicU64::new(0),
            task_start: AtomicUsize::new(0),
            is_alive: Mutex::new(true),
        }
    }

    pub(super) fn id(&self) -> i32 {
        self.id
    }

    /// The thread cannot exit while this is locked. False if it may already have exited.
    pub(super) fn lock(&self) -> MutexGuard<'_, bool> {
        self.is_alive.lock()
    }

    /// The kind of the task whose function runs, and the addresses of the thread's stack up to the task's part.
    pub(super) fn task(&self) -> Option<(KindId, Range<usize>)> {
        match self.task_start.load(Ordering::Acquire) {
            0 => None,
            start => Some((KindId(self.kind.load(Ordering::Relaxed)), self.stack_end..start)),
        }
    }

    /// True if the thread runs or is ready to. False if it waits for anything, which only `/proc` reports.
    pub(super) fn is_runnable(&self) -> bool {
        os::is_portable() || os::proc::is_thread_running(self.id)
    }
}

/// Runs a task's function, whose part of the stack begins with this call.
#[inline(never)]
pub(crate) fn in_task<R>(kind: KindId, run: impl FnOnce() -> R) -> R {
    let marker = 0_u64;
    let start = std::ptr::from_ref(&marker).addr();
    CURRENT_THREAD.with_borrow(|thread| {
        if let Some(thread) = thread {
            thread.kind.store(kind.0, Ordering::Relaxed);
            thread.task_start.store(start, Ordering::Release);
        }
    });
    let _running = TaskGuard;
    run()
}

/// Marks the task as finished when dropped, including during a panic.
struct TaskGuard;

impl Drop for TaskGuard {
    fn drop(&mut self) {
        CURRENT_THREAD.with_borrow(|thread| {
            if let Some(thread) = thread {
                thread.task_start.store(0, Ordering::Release);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_has_ended_is_gone() {
        let threads = Arc::new(TaskThreads::default());
        drop(threads.enter());
        assert_eq!(threads.all().len(), 0);
    }

    #[test]
    fn a_task_that_has_panicked_runs_no_more() {
        let threads = Arc::new(TaskThreads::default());
        let _entered = threads.enter();
        let panicking = || in_task(KindId(1), || std::panic::resume_unwind(Box::new("no")));
        let _: Result<(), _> = std::panic::catch_unwind(panicking);
        assert_eq!(threads.all()[0].task(), None);
    }
}
