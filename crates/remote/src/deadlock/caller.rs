//! Knows which handler runs on this thread, and so what a wait blocks.
//!
//! The futures of `ResponseFuture`, `ResponseActFuture` and `Response` are polled in the [scope](RunningHandler::scope)
//! of their handler. Other responses keep theirs private, and run them in the actor's task. So a wait in that task counts
//! for all such handlers of the actor. A wait in a task that a handler has spawned counts for none.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{self, Poll};
use std::time::{Duration, Instant};

use actix::{Actor, ActorFuture, ResponseActFuture};
use parking_lot::Mutex;
use slab::Slab;
use starling_core::ids::NodeId;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::task::{Id as TaskId, try_id};

use crate::deadlock::graph::Origin;
use crate::protocol::wire::ActorId;

/// The time for which an actor must take no message to count as blocked by a future in its context.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);

thread_local! {
    static HANDLER: Cell<Option<RunningHandler>> = const { Cell::new(None) };
    static HAS_ACTORS: Cell<bool> = const { Cell::new(false) };
}

/// An asynchronous handler whose future has not ended.
#[derive(Clone, Copy)]
pub(crate) struct RunningHandler {
    actor: (NodeId, ActorId),
    origin: Origin,
    /// The task of the actor, if the handler [counts as the actor itself](ActorTask::is_caller).
    task: Option<TaskId>,
    /// The last actor for which a wait of this handler was broken.
    cycle_with: Option<ActorId>,
    /// True if the actor takes no messages until the handler ends.
    blocks_mailbox: bool,
}

impl RunningHandler {
    pub(crate) fn new(actor: (NodeId, ActorId), origin: Origin, task: Option<TaskId>) -> RunningHandler {
        RunningHandler { actor, origin, task, cycle_with: None, blocks_mailbox: false }
    }

    /// Runs a future as a part of this handler.
    pub(crate) async fn scope<F: Future>(mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|task| self.enter(|| future.as_mut().poll(task))).await
    }

    /// As [`scope`](RunningHandler::scope), for a future in the actor's context.
    pub(crate) fn scope_in_context<A: Actor, T: 'static>(
        self,
        future: ResponseActFuture<A, T>,
    ) -> ResponseActFuture<A, T> {
        Box::pin(ScopedActorFuture { handler: self, future })
    }

    fn enter<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        struct Exit<'a>(&'a mut RunningHandler, Option<RunningHandler>);
        impl Drop for Exit<'_> {
            fn drop(&mut self) {
                *self.0 = HANDLER.replace(self.1).unwrap_or(*self.0);
            }
        }
        let outer = HANDLER.replace(Some(*self));
        let _exit = Exit(self, outer);
        poll()
    }
}

struct ScopedActorFuture<A, T> {
    handler: RunningHandler,
    future: ResponseActFuture<A, T>,
}

impl<A: Actor, T> ActorFuture<A> for ScopedActorFuture<A, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, actor: &mut A, context: &mut A::Context, task: &mut task::Context<'_>) -> Poll<T> {
        let ScopedActorFuture { handler, future } = self.get_mut();
        handler.enter(|| future.as_mut().poll(actor, context, task))
    }
}

pub(super) fn note_cycle_with(actor: ActorId) {
    HANDLER.set(HANDLER.get().map(|handler| RunningHandler { cycle_with: Some(actor), ..handler }));
}

/// Records that the running handler is an atomic one of an inline actor.
pub(crate) fn note_mailbox_blocked() {
    HANDLER.set(HANDLER.get().map(|handler| RunningHandler { blocks_mailbox: true, ..handler }));
}

/// Returns whether the running handler is an atomic one of an inline actor.
pub(crate) fn is_mailbox_blocked() -> bool {
    HANDLER.get().is_some_and(|handler| handler.blocks_mailbox)
}

pub(super) fn is_in_cycle_with(actor: ActorId) -> bool {
    HANDLER.get().is_some_and(|handler| handler.cycle_with == Some(actor))
}

/// The code that waits.
#[derive(Clone, Copy)]
pub(crate) enum Caller {
    Handler {
        actor: (NodeId, ActorId),
        origin: Origin,
        blocks_mailbox: bool,
    },
    /// A task on a thread of actors, which may be the task of one.
    Task(TaskId),
}

impl Caller {
    /// `None` if no handler can be waiting.
    pub(crate) fn current() -> Option<Caller> {
        match HANDLER.get() {
            Some(RunningHandler { actor, origin, blocks_mailbox, .. }) => {
                Some(Caller::Handler { actor, origin, blocks_mailbox })
            }
            None if HAS_ACTORS.get() => try_id().map(Caller::Task),
            None => None,
        }
    }
}

/// The task of an actor's context, and what a wait in it may block.
#[derive(Default)]
pub(crate) struct ActorTask {
    /// It is set before the first handler runs.
    id: OnceLock<Option<TaskId>>,
    /// The running handlers with private futures.
    handlers: Arc<Mutex<Slab<Origin>>>,
    probe: Mutex<Option<MailboxProbe>>,
}

/// A barrier in the mailbox, with the number of handled messages at that time.
struct MailboxProbe {
    passed: oneshot::Receiver<()>,
    handled: u64,
    since: Instant,
}

/// Counts a handler in its [`ActorTask`] until it is dropped.
pub(crate) struct PrivateHandler(Arc<Mutex<Slab<Origin>>>, usize);

impl Drop for PrivateHandler {
    fn drop(&mut self) {
        self.0.lock().remove(self.1);
    }
}

impl ActorTask {
    /// Records that the current task is the actor's.
    pub(crate) fn note_current(&self) {
        self.id.get_or_init(try_id);
        HAS_ACTORS.set(true);
    }

    /// As [`note_current`](ActorTask::note_current). The task only runs futures in the scope of their handlers, so the
    /// other tasks of its thread need not count as possible actors.
    pub(crate) fn note_current_inline(&self) {
        self.id.get_or_init(try_id);
    }

    pub(crate) fn id(&self) -> Option<TaskId> {
        *self.id.get()?
    }

    /// Returns whether the caller runs in the actor's context, or in a `ResponseFuture` of one of its handlers. Such a
    /// caller must not wait for the actor's asynchronous handlers, since it may be one of them.
    pub(crate) fn is_caller(&self) -> bool {
        let caller = HANDLER.get().and_then(|handler| handler.task).or_else(try_id);
        caller.is_some() && caller == self.id()
    }

    pub(crate) fn has_private_handlers(&self) -> bool {
        !self.handlers.lock().is_empty()
    }

    pub(crate) fn add_handler(&self, origin: Origin) -> PrivateHandler {
        PrivateHandler(Arc::clone(&self.handlers), self.handlers.lock().insert(origin))
    }

    /// The earliest handler of each sender, since a flush that waits for a later one waits for that one too.
    pub(crate) fn earliest_handlers(&self) -> Vec<Origin> {
        let mut earliest: BTreeMap<Origin, Origin> = BTreeMap::new();
        for (_, origin) in &*self.handlers.lock() {
            let first = earliest.entry(origin.in_first_batch()).or_insert(*origin);
            *first = (*origin).min(*first);
        }
        earliest.into_values().collect()
    }

    /// Returns whether the actor has taken no message for a while, as in `Context::wait`.
    pub(crate) fn is_stalled(
        &self,
        count_handled: impl FnOnce() -> u64,
        send_barrier: impl FnOnce() -> oneshot::Receiver<()>,
    ) -> bool {
        let mut probe = self.probe.lock();
        let handled = count_handled();
        if let Some(probe) = &mut *probe
            && probe.passed.try_recv() == Err(TryRecvError::Empty)
        {
            if std::mem::replace(&mut probe.handled, handled) != handled {
                probe.since = Instant::now();
            }
            return probe.since.elapsed() >= STALL_TIMEOUT;
        }
        *probe = Some(MailboxProbe { passed: send_barrier(), handled, since: Instant::now() });
        false
    }
}
