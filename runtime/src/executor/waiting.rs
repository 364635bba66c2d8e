//! Waiting inside a task, which gives the task's slot up meanwhile.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::{Either, select};
use futures::task::AtomicWaker;
use starling_core::worker::Event;

use super::claim::{Cancellation, may_stop, unwind};
use super::run::outside_task;
use super::{ExecutorShared, own_thread};

/// The time after which a waiting task gives its slot up.
const SLOT_RELEASED_AFTER: Duration = Duration::from_millis(1);

/// Runs a future to its end on this thread. For `async` tasks, and for tasks that wait for others.
///
/// Inside a task, the thread's slot is given up when the future has been pending for more than a millisecond, so that
/// another task may run. When the future goes on, so does the task, even if all slots are taken by then; no other task
/// begins until a slot is free.
///
/// If the task is cancelled or reaches its time limit meanwhile, the future is dropped and this function does not
/// return: the task's stack is unwound, as in a panic of which nobody hears.
///
/// # Panics
/// Outside of a tokio runtime's context; executor threads are always in one.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Handle::current();
    let Some((shared, number)) = own_thread() else { return runtime.block_on(future) };
    let cancellation = if may_stop() { Cancellation::current() } else { Cancellation::default() };
    let output = runtime.block_on(async {
        let (future, cancelled) = (pin!(releasing_slot(future, &shared, number)), pin!(cancellation.cancelled()));
        match select(future, cancelled).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    });
    output.unwrap_or_else(|| unwind())
}

/// Polls the future to its end, and frees the slot for other tasks while the future is pending for long.
async fn releasing_slot<F: Future>(future: F, shared: &Arc<ExecutorShared>, number: usize) -> F::Output {
    let mut future = pin!(future);
    let mut slot = TaskSlot { shared, number, is_given_up: false };
    let mut release_timer = pin!(tokio::time::sleep(SLOT_RELEASED_AFTER));
    // Tells a wake-up of the future from the end of the sleep.
    let inner_waker = Arc::new(InnerWaker { is_woken: AtomicBool::new(true), outer: AtomicWaker::new() });
    let waker = Waker::from(Arc::clone(&inner_waker));
    std::future::poll_fn(move |context| {
        inner_waker.outer.register(context.waker());
        if inner_waker.is_woken.swap(false, Ordering::AcqRel) {
            slot.take_back();
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(output);
            }
            release_timer.as_mut().reset(tokio::time::Instant::now() + SLOT_RELEASED_AFTER);
        }
        if !slot.is_given_up && release_timer.as_mut().poll(context).is_ready() {
            slot.give_up();
        }
        Poll::Pending
    })
    .await
}

/// Wakes the task that polls [`releasing_slot`], and notes that the inner future asked for it.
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

/// The slot of a running task, which has it back when this is dropped.
struct TaskSlot<'a> {
    shared: &'a Arc<ExecutorShared>,
    number: usize,
    is_given_up: bool,
}

impl TaskSlot<'_> {
    fn give_up(&mut self) {
        // The slot is offered once for each wait, whether the executor takes it or not.
        self.is_given_up = true;
        if let Some((task, attempt)) = self.shared.suspend(self.number) {
            outside_task(|| (self.shared.done)(Event::Suspended { task, attempt }));
        }
    }

    fn take_back(&mut self) {
        if std::mem::take(&mut self.is_given_up)
            && let Some((task, attempt)) = self.shared.resume(self.number)
        {
            outside_task(|| (self.shared.done)(Event::Resumed { task, attempt }));
        }
    }
}

impl Drop for TaskSlot<'_> {
    fn drop(&mut self) {
        self.take_back();
    }
}
