//! Lets the actors of a shared thread take turns.
//!
//! actix empties a mailbox without yielding, so a flooded actor would stop its neighbours. After [`TURN`] it therefore
//! waits in its context, where it takes no messages. It must not wake itself, since a `LocalSet` prefers such tasks to
//! those that other threads have woken. [`share_thread`] wakes it instead, between two rounds of the set.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use actix::fut::wrap_future;
use actix::{Actor, AsyncContext, Context};

/// The time for which an actor handles messages in a row.
const TURN: Duration = Duration::from_micros(500);
/// The number of messages between two readings of the clock, which costs as much as a simple handler.
const CLOCK_STRIDE: u32 = 4;

thread_local! {
    /// `None` unless the thread is shared.
    static CURRENT: Cell<Option<Turn>> = const { Cell::new(None) };
    static WAITING: RefCell<Waiting> = const { RefCell::new(Waiting { actors: Vec::new(), thread: None }) };
}

/// The messages that one actor has handled in a row.
#[derive(Clone, Copy, Default)]
struct Turn {
    /// The address of the actor's context.
    actor: usize,
    messages: u32,
    /// The time after the second message. Most turns have only one.
    timed_from: Option<Instant>,
}

struct Waiting {
    /// The actors whose turns are over.
    actors: Vec<Waker>,
    thread: Option<Waker>,
}

/// Makes the actors of this thread take turns. It must be a part of the future that the thread's `LocalSet` is run with.
pub async fn share_thread() -> Infallible {
    poll_fn(|task| {
        CURRENT.set(Some(Turn::default()));
        let actors = WAITING.with_borrow_mut(|waiting| {
            waiting.thread.get_or_insert_with(|| task.waker().clone());
            std::mem::take(&mut waiting.actors)
        });
        actors.into_iter().for_each(Waker::wake);
        Poll::Pending
    })
    .await
}

/// Counts a handled message.
#[inline]
pub(crate) fn yield_if_turn_is_over<A: Actor<Context = Context<A>>>(context: &mut Context<A>) {
    if is_turn_over(std::ptr::from_ref(context).addr()) {
        context.wait(wrap_future(wait_for_next_turn()));
    }
}

fn is_turn_over(actor: usize) -> bool {
    let Some(mut turn) = CURRENT.get() else { return false };
    if turn.actor != actor {
        turn = Turn { actor, ..Turn::default() };
    }
    turn.messages += 1;
    let is_over = match turn.timed_from {
        Some(from) => turn.messages.is_multiple_of(CLOCK_STRIDE) && from.elapsed() >= TURN,
        None => {
            turn.timed_from = (turn.messages > 1).then(Instant::now);
            false
        }
    };
    CURRENT.set(Some(if is_over { Turn::default() } else { turn }));
    is_over
}

fn wait_for_next_turn() -> impl Future<Output = ()> {
    let mut has_waited = false;
    poll_fn(move |task| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        WAITING.with_borrow_mut(|waiting| {
            waiting.actors.push(task.waker().clone());
            waiting.thread.iter().for_each(Waker::wake_by_ref);
        });
        Poll::Pending
    })
}
