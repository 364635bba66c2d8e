//! Blocking inside a task. The task releases its slot while it waits, like Dask's `secede` and `rejoin`.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::{Either, select};
use futures::task::AtomicWaker;
use starling_core::worker::Event;

use super::claim::{Cancellation, can_unwind, unwind};
use super::run::outside_task;
use super::{ExecutorShared, current_executor};

/// How long a task blocks before it releases its slot.
const SLOT_RELEASE_DELAY: Duration = Duration::from_millis(1);

/// Runs a future to completion on this thread. For `async` tasks, and for tasks that wait for other tasks.
///
/// Inside a task, the slot is released once the future has been pending for a millisecond, so that another task can
/// run. The task resumes as soon as the future is woken, even if all slots are in use; no new task starts until a slot
/// is free.
///
/// If the task is cancelled or times out meanwhile, the future is dropped and this function does not return: the
/// task's stack is unwound, as in a silent panic.
///
/// # Panics
/// Outside of a tokio runtime's context; executor threads are always in one.
#[doc(alias = "secede")]
pub fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Handle::current();
    let Some((shared, thread_index)) = current_executor() else { return runtime.block_on(future) };
    let cancellation = if can_unwind() { Cancellation::current() } else { Cancellation::default() };
    let output = runtime.block_on(async {
        let (future, cancelled) =
            (pin!(poll_releasing_slot(future, &shared, thread_index)), pin!(cancellation.cancelled()));
        match select(future, cancelled).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    });
    output.unwrap_or_else(|| unwind())
}

/// Polls the future to completion, and releases the slot whenever it stays pending.
async fn poll_releasing_slot<F: Future>(future: F, shared: &Arc<ExecutorShared>, thread_index: usize) -> F::Output {
    let mut future = pin!(future);
    let mut slot = TaskSlot { shared, thread_index, is_released: false };
    let mut release_timer = pin!(tokio::time::sleep(SLOT_RELEASE_DELAY));
    // Distinguishes a wake-up by the future from one by the timer.
    let inner_waker = Arc::new(InnerWaker { is_woken: AtomicBool::new(true), outer: AtomicWaker::new() });
    let waker = Waker::from(Arc::clone(&inner_waker));
    std::future::poll_fn(move |context| {
        inner_waker.outer.register(context.waker());
        if inner_waker.is_woken.swap(false, Ordering::AcqRel) {
            slot.reacquire();
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(output);
            }
            release_timer.as_mut().reset(tokio::time::Instant::now() + SLOT_RELEASE_DELAY);
        }
        if !slot.is_released && release_timer.as_mut().poll(context).is_ready() {
            slot.release();
        }
        Poll::Pending
    })
    .await
}

/// Wakes the task that polls [`poll_releasing_slot`], and records that the wake-up came from the inner future.
struct InnerWaker {
    is_woken: AtomicBool,
    outer: AtomicWaker,
}

impl Wake for InnerWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.outer.wake();
    }
}

/// A guard that reacquires the task's slot when dropped.
struct TaskSlot<'a> {
    shared: &'a Arc<ExecutorShared>,
    thread_index: usize,
    is_released: bool,
}

impl TaskSlot<'_> {
    fn release(&mut self) {
        // The slot is offered once for each wait, whether the executor takes it or not.
        self.is_released = true;
        if let Some((task, attempt)) = self.shared.suspend(self.thread_index) {
            outside_task(|| (self.shared.done)(Event::Suspended { task, attempt }));
        }
    }

    fn reacquire(&mut self) {
        if std::mem::take(&mut self.is_released)
            && let Some((task, attempt)) = self.shared.resume(self.thread_index)
        {
            outside_task(|| (self.shared.done)(Event::Resumed { task, attempt }));
        }
    }
}

impl Drop for TaskSlot<'_> {
    fn drop(&mut self) {
        self.reacquire();
    }
}
