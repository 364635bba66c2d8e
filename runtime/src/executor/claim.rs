//! Claims on executions: the first claim decides what becomes of the output, and the thread learns from it that its
//! task was cancelled.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::Poll;

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};

use super::THREAD_CONTEXT;
use super::command::CommandGroup;

/// The claim on an execution. The first to change its state decides. The lock of the executor's state orders everything
/// else.
#[derive(Default)]
pub(super) struct ExecutionClaim {
    state: AtomicU8,
    /// The waker of the thread, while it waits for a future.
    waiting: AtomicWaker,
    /// The commands that the task has started, and that end with it.
    commands: Mutex<Vec<Arc<CommandGroup>>>,
}

// Unwind safety is part of the public API, and the locks of `parking_lot` lack it.
impl std::panic::RefUnwindSafe for ExecutionClaim {}

/// The fate of an output that a thread has computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExecutionEnd {
    Wanted,
    /// The output is dropped, and the end of the task is reported.
    Cancelled,
    /// The output is dropped, and nobody waits for the end of the task.
    Abandoned,
}

impl ExecutionClaim {
    const RUNNING: u8 = 0;
    /// The output is being stored, or was dropped.
    const ENDED: u8 = 1;
    const CANCELLED: u8 = 2;
    const ABANDONED: u8 = 3;

    fn change(&self, from: u8, to: u8) -> bool {
        self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// True if the execution was cancelled or abandoned.
    pub(super) fn is_stopped(&self) -> bool {
        self.state.load(Ordering::Relaxed) >= ExecutionClaim::CANCELLED
    }

    /// Ends the execution, on its own thread. Until this returns, the execution can still be cancelled or abandoned.
    pub(super) fn end(&self) -> ExecutionEnd {
        if self.change(ExecutionClaim::RUNNING, ExecutionClaim::ENDED) {
            ExecutionEnd::Wanted
        } else if self.change(ExecutionClaim::CANCELLED, ExecutionClaim::ENDED) {
            ExecutionEnd::Cancelled
        } else {
            ExecutionEnd::Abandoned
        }
    }

    /// Tells the thread to stop. Returns true if its output will be dropped because of that.
    pub(super) fn cancel(&self) -> bool {
        let is_first = self.change(ExecutionClaim::RUNNING, ExecutionClaim::CANCELLED);
        self.waiting.wake();
        self.kill_commands();
        is_first
    }

    /// Tells the thread to stop, and that nobody waits for it. Returns false if the execution has ended.
    pub(super) fn abandon(&self) -> bool {
        let is_first = self.change(ExecutionClaim::RUNNING, ExecutionClaim::ABANDONED)
            || self.change(ExecutionClaim::CANCELLED, ExecutionClaim::ABANDONED);
        self.waiting.wake();
        self.kill_commands();
        is_first
    }

    fn commands(&self) -> MutexGuard<'_, Vec<Arc<CommandGroup>>> {
        self.commands.lock()
    }

    /// Kills the commands that the task waits for.
    pub(super) fn kill_commands(&self) {
        self.commands().iter().for_each(|command| command.kill());
    }

    /// Prepares the claim for the thread's next execution. A new one takes its place if somebody still holds it.
    pub(super) fn renew(self: &mut Arc<Self>) {
        match Arc::get_mut(self) {
            Some(claim) => {
                *claim.state.get_mut() = ExecutionClaim::RUNNING;
                claim.waiting.take();
            }
            None => *self = Arc::default(),
        }
    }
}

/// Tells a task if its result is still wanted. It is not after the task was cancelled or has run out of time, or when
/// nobody is left to wait for it.
///
/// A thread cannot be stopped from outside: a task that computes for long should check this now and then, and return
/// early. Its result is dropped then. A check costs as much as reading a number. Waiting, in `async` tasks and for
/// other tasks, ends by itself.
///
/// Clones belong to the same task, also on threads that the task has started.
#[derive(Clone, Default)]
pub struct Cancellation(Option<Arc<ExecutionClaim>>);

impl Cancellation {
    /// The cancellation of the task that runs on this thread. Outside of a task it never comes.
    pub fn current() -> Cancellation {
        Cancellation(
            THREAD_CONTEXT.with_borrow(|thread| thread.as_ref().and_then(|thread| thread.claim.borrow().clone())),
        )
    }

    /// True if the task should stop.
    pub fn is_cancelled(&self) -> bool {
        self.0.as_ref().is_some_and(|claim| claim.is_stopped())
    }

    /// Ends the task at once if it should stop: its stack is unwound as in a panic, but nothing is printed. For loops
    /// that have no way to return early.
    pub fn stop_if_cancelled(&self) {
        if self.is_cancelled() && may_stop() {
            unwind();
        }
    }

    /// Has a command end with the task.
    pub(super) fn adopt(&self, command: &Arc<CommandGroup>) {
        let Some(claim) = &self.0 else { return };
        claim.commands().push(Arc::clone(command));
        // Whoever has stopped the task before did not know this command.
        if claim.is_stopped() {
            command.kill();
        }
    }

    /// Forgets a command that has ended.
    pub(super) fn release(&self, command: &Arc<CommandGroup>) {
        if let Some(claim) = &self.0 {
            claim.commands().retain(|other| !Arc::ptr_eq(other, command));
        }
    }

    /// Waits until the task should stop. Only for the task's own thread, and only once at a time.
    #[doc(hidden)]
    pub async fn cancelled(&self) {
        let Some(claim) = &self.0 else { return std::future::pending().await };
        poll_fn(|context| {
            claim.waiting.register(context.waker());
            if claim.is_stopped() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl std::fmt::Debug for Cancellation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Cancellation({})", self.is_cancelled())
    }
}

/// True if the task that runs on this thread should stop: see [`Cancellation`]. A tight loop should call
/// [`Cancellation::current`] once, and check the result.
///
/// ```
/// # use starling_runtime::executor::is_cancelled;
/// fn total(numbers: &[u64]) -> u64 {
///     let mut total = 0;
///     for some in numbers.chunks(10_000) {
///         if is_cancelled() {
///             break; // The returned value is dropped.
///         }
///         total += some.iter().sum::<u64>();
///     }
///     total
/// }
/// # assert_eq!(total(&[1, 2, 3]), 6);
/// ```
pub fn is_cancelled() -> bool {
    Cancellation::current().is_cancelled()
}

/// Ends the task that runs on this thread if it should stop: see [`Cancellation::stop_if_cancelled`].
pub fn stop_if_cancelled() {
    Cancellation::current().stop_if_cancelled();
}

/// The panic payload with which a task is unwound that was told to stop.
pub(super) struct StopPayload;

/// True if a task can be unwound. It cannot while it is being unwound already: a second panic would end the process.
pub(super) fn may_stop() -> bool {
    cfg!(panic = "unwind") && !std::thread::panicking()
}

/// Unwinds the task that runs on this thread.
pub(super) fn unwind() -> ! {
    std::panic::resume_unwind(Box::new(StopPayload))
}
