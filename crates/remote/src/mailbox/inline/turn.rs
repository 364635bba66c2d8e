//! A turn: the inline handlers that one thread runs in a row, beginning with that of one caller or task.
//!
//! A handler's tells run after it has returned, so a chain of them needs no stack. Only the futures of handlers nest, when
//! they call further actors. Both are bounded, and whatever exceeds a bound is left to its actor's task.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;

use tokio::runtime::{self, EnterGuard, Handle};
use tokio::task;

/// The budget of a turn. A handler costs one unit, and another for each microsecond that it usually takes.
const BUDGET_MAX: u32 = 256;
/// The number of calls that may be nested in each other.
const DEPTH_MAX: u32 = 8;

thread_local! {
    /// 0 outside of a turn.
    static DEPTH: Cell<u32> = const { Cell::new(0) };
    /// What is left of the turn's budget.
    static BUDGET: Cell<u32> = const { Cell::new(0) };
    /// Each entry has been paid for from the budget.
    static DEFERRED: RefCell<VecDeque<Arc<dyn Deferred>>> = const { RefCell::new(VecDeque::new()) };
    /// The last task that was found to run on its actor's runtime. Asking tokio writes to memory that all threads share.
    static KNOWN_RUNTIME: Cell<Option<(task::Id, runtime::Id)>> = const { Cell::new(None) };
}

/// A mailbox to which a handler of this turn has sent a message.
pub(super) trait Deferred {
    fn run_next(&self);
    fn leave_to_task(&self);
}

/// Returns whether this thread is running an inline handler, or the first poll of its future.
#[inline]
pub(crate) fn is_in_turn() -> bool {
    DEPTH.get() > 0
}

/// Runs `handle` as a new turn, or as a part of the current one. `None` if that has reached a bound.
#[inline]
pub(super) fn take_turn<T>(handle: impl FnOnce() -> T) -> Option<T> {
    let depth = DEPTH.get();
    if depth == 0 {
        BUDGET.set(BUDGET_MAX);
    } else if depth >= DEPTH_MAX || !spend_budget() {
        return None;
    }
    DEPTH.set(depth + 1);
    let _exit = Exit { depth };
    let output = handle();
    if depth == 0 {
        while let Some(mailbox) = pop_deferred() {
            mailbox.run_next();
        }
    }
    Some(output)
}

/// Leaves a level of the turn, also if a panic unwinds it.
struct Exit {
    depth: u32,
}

impl Drop for Exit {
    #[inline]
    fn drop(&mut self) {
        DEPTH.set(self.depth);
        if self.depth == 0 {
            BUDGET.set(0);
            while let Some(mailbox) = pop_deferred() {
                mailbox.leave_to_task();
            }
        }
    }
}

#[inline]
fn pop_deferred() -> Option<Arc<dyn Deferred>> {
    DEFERRED.try_with(|deferred| deferred.borrow_mut().pop_front()).ok().flatten()
}

/// Takes one handler from the budget. Returns false if none is left, as outside of a turn.
#[inline]
pub(super) fn spend_budget() -> bool {
    BUDGET.replace(BUDGET.get().saturating_sub(1)) > 0
}

/// Charges the turn for the usual time of a handler that it takes on.
#[inline]
pub(super) fn spend_microseconds(microseconds: u32) {
    BUDGET.set(BUDGET.get().saturating_sub(microseconds));
}

/// Lets the turn take on no further handler, since they would have to wait for a slow one.
pub(super) fn exhaust_budget() {
    BUDGET.set(0);
}

/// Runs the next envelope of a mailbox at the end of the current turn. Returns false if there is none, or it is full.
#[inline]
pub(super) fn defer(mailbox: impl FnOnce() -> Arc<dyn Deferred>) -> bool {
    spend_budget() && DEFERRED.try_with(|deferred| deferred.borrow_mut().push_back(mailbox())).is_ok()
}

/// Keeps a runtime entered.
pub(super) struct EnteredRuntime<'a> {
    _guard: EnterGuard<'a>,
}

impl Drop for EnteredRuntime<'_> {
    fn drop(&mut self) {
        KNOWN_RUNTIME.set(None);
    }
}

/// Makes the actor's runtime the current one unless it is. A handler's timers, sockets and tasks must not end with the
/// runtime of some caller.
#[inline]
pub(super) fn enter_runtime(runtime: &Handle) -> Option<EnteredRuntime<'_>> {
    let wanted = task::try_id().map(|task| (task, runtime.id()));
    if wanted.is_some() && KNOWN_RUNTIME.get() == wanted {
        return None;
    }
    KNOWN_RUNTIME.set(wanted);
    let is_current = Handle::try_current().is_ok_and(|current| current.id() == runtime.id());
    (!is_current).then(|| EnteredRuntime { _guard: runtime.enter() })
}
