//! The mailbox of an inline actor, with the slot in which the actor rests.
//!
//! While the queue has envelopes, somebody is bound to look at it: the thread that has the actor and will put it back, the
//! [turn](super::turn) that has deferred the mailbox, or the actor's task, which the end of an atomic handler wakes.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;

use super::context::{InlineActor, InlineContext};
use super::instance::Instance;
use super::turn::{self, Deferred, EnteredRuntime};
use crate::mailbox::kinds::MailboxSender;

/// The number of times that a caller waits for a fast actor which another thread runs. Each pause is twice as long as the
/// last, and together they take a few microseconds.
const SPIN_ROUNDS: u32 = 7;
/// The capacity that the queue of an idle actor keeps.
const IDLE_CAPACITY: usize = 16;

/// A message or an item of the node, as the function that hands it to the actor.
pub(super) type Envelope<A> = Box<dyn FnOnce(&mut A, &mut InlineContext<A>) + Send>;

pub(super) struct Mailbox<A> {
    /// False once the actor has ended. Envelopes are still queued until the mailbox is closed, which drops them in order.
    is_open: AtomicBool,
    /// The runtime of the actor's task, once that is started.
    pub(super) runtime: OnceLock<Handle>,
    state: Mutex<MailboxState<A>>,
}

struct MailboxState<A> {
    /// `None` while a thread runs the actor, before its start, and after its end.
    slot: Option<Box<Instance<A>>>,
    /// [`Instance::is_fast`] when the actor was last put back.
    is_fast: bool,
    /// The number of [`Blocked`] guards. No envelope is taken while there is one.
    blocks: u32,
    /// The senders' windows bound this queue.
    queue: VecDeque<Envelope<A>>,
    /// The futures of handlers that the actor's task has not taken yet.
    futures: Vec<BoxFuture<'static, ()>>,
    /// `None` if the task has been woken, or is running.
    task: Option<Waker>,
    /// True once the task waits for the actor in order to end it.
    is_ending: bool,
    is_closed: bool,
}

/// Keeps the actor from taking messages, during an [atomic](InlineContext::atomic) handler.
pub(super) struct Blocked<A>(Arc<Mailbox<A>>);

impl<A> Drop for Blocked<A> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.blocks -= 1;
        if state.has_next() {
            wake_task(state);
        }
    }
}

/// The sending end of an inline actor's mailbox.
pub struct InlineSender<A>(pub(super) Arc<Mailbox<A>>);

impl<A> Clone for InlineSender<A> {
    fn clone(&self) -> InlineSender<A> {
        InlineSender(self.0.clone())
    }
}

impl<A: InlineActor> MailboxSender for InlineSender<A> {
    type Actor = A;
    const IS_INLINE: bool = true;

    fn is_open(&self) -> bool {
        self.0.is_open()
    }
}

impl<A: InlineActor> Mailbox<A> {
    pub(super) fn new() -> Arc<Mailbox<A>> {
        let state = MailboxState {
            slot: None,
            is_fast: false,
            blocks: 0,
            queue: VecDeque::new(),
            futures: Vec::new(),
            task: None,
            is_ending: false,
            is_closed: false,
        };
        Arc::new(Mailbox { is_open: AtomicBool::new(true), runtime: OnceLock::new(), state: Mutex::new(state) })
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// For a thread that is about to run the actor outside of its task.
    pub(super) fn enter_runtime(&self) -> Option<EnteredRuntime<'_>> {
        turn::enter_runtime(self.runtime.get()?)
    }

    /// Queues an envelope. It runs none of the program's code, since the sender may hold a lock.
    ///
    /// The current turn takes on only a synchronous envelope. A future would begin with the task-local values of the turn's
    /// caller, which does not wait for it.
    pub(super) fn push(self: &Arc<Self>, is_synchronous: bool, envelope: Envelope<A>) {
        let mut state = self.state.lock();
        if state.is_closed {
            drop(state);
            return drop(envelope);
        }
        state.queue.push_back(envelope);
        let Some(instance) = state.slot.as_ref().filter(|_| state.blocks == 0) else { return };
        let is_deferred = is_synchronous && state.is_fast && state.queue.len() == 1 && turn::defer(|| self.clone());
        if is_deferred {
            turn::spend_microseconds(instance.context.handler_time.microseconds());
        } else {
            wake_task(state);
        }
    }

    pub(super) fn block(self: &Arc<Self>) -> Blocked<A> {
        self.state.lock().blocks += 1;
        Blocked(self.clone())
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.state.lock().blocks > 0
    }

    /// Hands the future of a handler to the actor's task.
    pub(super) fn add_future(&self, future: BoxFuture<'static, ()>) {
        let mut state = self.state.lock();
        if state.is_closed {
            drop(state);
            return drop(future);
        }
        state.futures.push(future);
        wake_task(state);
    }

    /// Takes the actor for a caller, if it is fast and has no earlier message.
    pub(super) fn take_idle(&self) -> Option<Box<Instance<A>>> {
        for round in 0..=SPIN_ROUNDS {
            (1..1 << round).for_each(|_| std::hint::spin_loop());
            let mut state = self.state.lock();
            if !state.is_fast || !state.queue.is_empty() || state.blocks > 0 {
                return None;
            }
            if let Some(instance) = state.slot.take() {
                return Some(instance);
            }
        }
        None
    }

    /// Takes the actor with its next envelope, for its task. That is not woken until it registers again.
    pub(super) fn take_next(&self) -> Option<(Box<Instance<A>>, Envelope<A>)> {
        let mut state = self.state.lock();
        state.task = None;
        state.take_next()
    }

    /// Takes the next envelope, for the task while it has the actor.
    pub(super) fn pop(&self) -> Option<Envelope<A>> {
        let mut state = self.state.lock();
        if state.has_next() { state.queue.pop_front() } else { None }
    }

    /// Puts the actor back, and wakes its task if that has something to do.
    pub(super) fn put_back(&self, instance: Box<Instance<A>>) {
        let (has_ended, is_fast) = (instance.has_ended(), instance.is_fast());
        if has_ended {
            self.is_open.store(false, Ordering::Release);
        }
        let mut state = self.state.lock();
        if state.is_closed {
            drop(state);
            return instance.finish();
        }
        let needs_end = has_ended || state.is_ending;
        (state.slot, state.is_fast) = (Some(instance), is_fast && !needs_end);
        if needs_end || state.has_next() {
            wake_task(state);
        } else if state.queue.is_empty() && state.queue.capacity() > IDLE_CAPACITY {
            state.queue = VecDeque::new();
        }
    }

    /// Registers the waker of the actor's task, and moves the added futures to it. Returns whether the actor is in its slot
    /// although it has an envelope.
    pub(super) fn register_task(&self, waker: &Waker, futures: &mut impl Extend<BoxFuture<'static, ()>>) -> bool {
        let mut state = self.state.lock();
        state.task = Some(waker.clone());
        futures.extend(std::mem::take(&mut state.futures));
        state.slot.is_some() && state.has_next()
    }

    /// Takes the actor in order to end it. If a caller has it, the task is woken once it is back.
    pub(super) fn take_for_end(&self, waker: &Waker) -> Option<Box<Instance<A>>> {
        let mut state = self.state.lock();
        (state.is_ending, state.is_fast, state.task) = (true, false, Some(waker.clone()));
        state.slot.take()
    }

    /// Drops the envelopes and the futures, now and from now on. Returns the actor if it is in its slot.
    pub(super) fn close(&self) -> Option<Box<Instance<A>>> {
        self.is_open.store(false, Ordering::Release);
        let mut state = self.state.lock();
        (state.is_closed, state.is_fast, state.task) = (true, false, None);
        let (instance, backlog) =
            (state.slot.take(), (std::mem::take(&mut state.queue), std::mem::take(&mut state.futures)));
        drop(state);
        drop(backlog);
        instance
    }
}

impl<A> MailboxState<A> {
    fn has_next(&self) -> bool {
        !self.queue.is_empty() && self.blocks == 0
    }

    fn take_next(&mut self) -> Option<(Box<Instance<A>>, Envelope<A>)> {
        let has_next = self.has_next();
        let may_take = |instance: &mut Box<Instance<A>>| {
            has_next && !instance.has_ended() && instance.context.status.may_take_message()
        };
        let instance = self.slot.take_if(may_take)?;
        Some((instance, self.queue.pop_front()?))
    }
}

fn wake_task<A>(mut state: MutexGuard<'_, MailboxState<A>>) {
    let task = state.task.take();
    drop(state);
    if let Some(task) = task {
        task.wake();
    }
}

impl<A: InlineActor> Deferred for Mailbox<A> {
    fn run_next(&self) {
        let mut state = self.state.lock();
        let next = if state.is_fast { state.take_next() } else { None };
        let Some((mut instance, envelope)) = next else { return wake_task(state) };
        drop(state);
        let runtime = self.enter_runtime();
        instance.run(envelope);
        drop(runtime);
        self.put_back(instance);
    }

    fn leave_to_task(&self) {
        wake_task(self.state.lock());
    }
}
