//! Keeps a node's messages to one actor in the order of sending, also while the actor's name changes its holder.
//!
//! A link and a mailbox keep the order. So a call can be overtaken only while it waits to be sent, or when a holder
//! returns it unhandled. Two rules prevent that:
//!
//! - A call that has to wait keeps its [`Place`] in a queue, and later calls wait behind it.
//!   One that only [yields](super::yielded_calls) holds up just the calls of its own task.
//! - Nothing is sent to another holder while a request may still return from the previous one. A request that returns
//!   takes its former place.
//!
//! ```text
//!              has its turn                   answered
//! new -------------------------> unanswered ------------> done
//!  |  has to wait             ^      |
//!  +--------------> queued ---+      | returned
//!                     ^--------------+
//! ```

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::coop::poll_proceed;
use tokio::task::try_id;
use tokio::time::sleep;

use crate::flow::call_queue::{CallQueue, Sender, Ticket};
use crate::flow::yielded_calls::{YieldedCalls, may_include};
use crate::protocol::wire::ActorId;

/// The interval at which a queue with blocked calls is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of probes for which calls wait for the requests to the previous holder. A holder returns requests before
/// its successor starts, so those that take longer have running handlers.
const ANSWER_PROBES_MAX: u32 = 2;
/// Stands for no actor.
const NO_HOLDER: ActorId = 0;

/// The order of a node's calls to one name, or through one address without a name.
pub(crate) struct SendOrder {
    /// The holder to which any call may be sent at once. It spares the usual call a lock.
    open_holder: AtomicU64,
    /// A copy of [`CallQueue::is_rerouting`].
    is_rerouting: AtomicBool,
    /// A copy of [`YieldedCalls::mask`].
    yielded_mask: AtomicU64,
    /// False for an address without a name, whose requests go to no other holder.
    follows_name: bool,
    runtime: Handle,
    state: Mutex<OrderState>,
}

#[derive(Default)]
struct OrderState {
    next_ticket: Ticket,
    /// The actor to which the last call was sent.
    holder: ActorId,
    /// The number of times that `holder` has changed.
    generation: u64,
    /// The number of requests of this generation that have neither an answer nor have returned.
    unanswered: usize,
    /// True if `holder` has returned a request, so that the unanswered ones may return too.
    has_returned: bool,
    /// The number of probes since the first call began to wait for `unanswered`. `None` if it does not wait for that.
    answer_probes: Option<u32>,
    /// `None` while no call waits.
    queue: Option<Box<CallQueue>>,
    /// `None` while no call has yielded.
    yielded: Option<Box<YieldedCalls>>,
    is_probing: bool,
}

/// What a call has to wait for before it is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    EarlierCalls,
    /// Requests that may still return.
    UnansweredRequests,
}

impl SendOrder {
    /// The order of an address without a name.
    pub(crate) fn without_name(runtime: &Handle) -> Arc<SendOrder> {
        SendOrder::new(runtime, false)
    }

    fn new(runtime: &Handle, follows_name: bool) -> Arc<SendOrder> {
        Arc::new(SendOrder {
            open_holder: AtomicU64::new(NO_HOLDER),
            is_rerouting: AtomicBool::new(false),
            yielded_mask: AtomicU64::new(0),
            follows_name,
            runtime: runtime.clone(),
            state: Mutex::default(),
        })
    }

    /// The place of a new call.
    pub(crate) fn begin_call(self: &Arc<SendOrder>) -> Place<'_> {
        Place { order: self, stage: Stage::New, may_overtake: false }
    }

    /// Returns whether calls of the current task are queued because the name has changed its holder.
    pub(crate) fn is_rerouting_own_calls(&self) -> bool {
        self.is_rerouting.load(Ordering::Acquire)
            && self.state.lock().queue.as_ref().is_some_and(|queue| queue.has_calls_of_current_task())
    }

    /// Changes the state, and updates its copies.
    fn update<T>(&self, change: impl FnOnce(&mut OrderState) -> T) -> T {
        let mut state = self.state.lock();
        let output = change(&mut state);
        let is_open = state.queue.is_none() && !state.has_returned;
        self.open_holder.store(if is_open { state.holder } else { NO_HOLDER }, Ordering::Release);
        self.is_rerouting.store(state.queue.as_ref().is_some_and(|queue| queue.is_rerouting), Ordering::Release);
        self.yielded_mask.store(state.yielded.as_ref().map_or(0, |yielded| yielded.mask()), Ordering::Release);
        output
    }

    /// Returns whether a call of the current task can be sent to this actor without a look at the state.
    #[inline]
    fn is_open_to(&self, actor: ActorId) -> bool {
        let mask = self.yielded_mask.load(Ordering::Acquire);
        (mask == 0 || !may_include(mask, try_id())) && self.open_holder.load(Ordering::Acquire) == actor
    }

    fn start_probing(self: &Arc<SendOrder>) {
        if !std::mem::replace(&mut self.state.lock().is_probing, true) {
            self.runtime.spawn(probe_until_empty(Arc::downgrade(self)));
        }
    }
}

async fn probe_until_empty(order: Weak<SendOrder>) {
    loop {
        sleep(PROBE_INTERVAL).await;
        if !order.upgrade().is_some_and(|order| order.update(OrderState::probe)) {
            return;
        }
    }
}

impl OrderState {
    fn take_ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        self.next_ticket
    }

    fn take_yielded(&mut self, sender: Sender) -> Option<(Ticket, Waker)> {
        let call = self.yielded.as_mut()?.remove(sender);
        self.yielded.take_if(|yielded| yielded.mask() == 0);
        call
    }

    /// Moves the yielded call of the current task to the queue, since the task has begun another call.
    fn queue_own_yielded_call(&mut self) {
        if let Some((ticket, waker)) = self.take_yielded(try_id()) {
            self.queue.get_or_insert_default().register(ticket, &waker);
        }
    }

    fn is_next(&mut self, ticket: Option<Ticket>) -> bool {
        self.queue.as_mut().is_none_or(|queue| queue.is_next(ticket))
    }

    /// Returns whether a message to this actor can overtake no request that returns.
    fn may_send_to(&self, actor: ActorId) -> bool {
        (actor == self.holder && !self.has_returned)
            || self.unanswered == 0
            || self.answer_probes.is_some_and(|probes| probes >= ANSWER_PROBES_MAX)
    }

    fn set_holder(&mut self, actor: ActorId) {
        if actor != self.holder {
            self.holder = actor;
            self.generation += 1;
            self.unanswered = 0;
        }
        self.has_returned = false;
        self.answer_probes = None;
    }

    fn dequeue(&mut self, ticket: Ticket) {
        if let Some(queue) = &mut self.queue {
            queue.remove(ticket);
        }
        if self.queue.take_if(|queue| queue.is_empty()).is_some() {
            self.answer_probes = None;
        }
    }

    /// Notes that a request was answered, or has returned.
    fn settle(&mut self, generation: u64) {
        if generation == self.generation {
            self.unanswered -= 1;
            if let (0, Some(queue)) = (self.unanswered, &self.queue) {
                queue.wake_first();
            }
        }
    }

    /// Returns whether calls still wait.
    fn probe(&mut self) -> bool {
        if let Some(probes) = &mut self.answer_probes {
            *probes += 1;
        }
        if let Some(queue) = &mut self.queue {
            queue.probe();
        }
        self.is_probing = self.queue.is_some();
        self.is_probing
    }
}

/// The position of one call among the others. Every wait before the call is sent must go through this value.
pub(crate) struct Place<'a> {
    order: &'a Arc<SendOrder>,
    stage: Stage,
    /// True if waiting for earlier calls would be a deadlock.
    may_overtake: bool,
}

#[derive(Clone, Copy)]
enum Stage {
    New,
    /// The call may have been moved to the queue meanwhile.
    Yielded(Sender, Ticket),
    Queued(Ticket),
    Unanswered {
        ticket: Ticket,
        generation: u64,
    },
}

impl Stage {
    fn ticket(self) -> Option<Ticket> {
        match self {
            Stage::New => None,
            Stage::Yielded(_, ticket) | Stage::Queued(ticket) | Stage::Unanswered { ticket, .. } => Some(ticket),
        }
    }
}

impl Place<'_> {
    /// Takes a unit of tokio's cooperative budget for a new call, and yields if none is left. `will_change_task` says
    /// that the caller is about to move to another task, as the future of an inline handler does.
    #[inline]
    pub(crate) fn poll_budget(&mut self, task: &mut Context<'_>, will_change_task: fn() -> bool) -> Poll<()> {
        self.end_yield();
        let Poll::Ready(budget) = poll_proceed(task) else {
            self.begin_yield(task.waker(), will_change_task());
            return Poll::Pending;
        };
        budget.made_progress();
        Poll::Ready(())
    }

    #[cold]
    fn begin_yield(&mut self, waker: &Waker, will_change_task: bool) {
        let (order, sender) = (self.order, try_id());
        order.update(|state| {
            let has_other_call = state.yielded.as_ref().is_some_and(|yielded| yielded.ticket_of(sender).is_some())
                || state.queue.as_ref().is_some_and(|queue| queue.has_calls_of_current_task());
            if has_other_call || will_change_task || !matches!(self.stage, Stage::New) {
                self.enqueue(state, waker);
            } else {
                let ticket = state.take_ticket();
                state.yielded.get_or_insert_default().insert(sender, ticket, waker.clone());
                self.stage = Stage::Yielded(sender, ticket);
            }
        });
    }

    #[inline]
    fn end_yield(&mut self) {
        let Stage::Yielded(sender, ticket) = self.stage else { return };
        self.stage = self.order.update(|state| {
            if state.yielded.as_ref().and_then(|yielded| yielded.ticket_of(sender)) != Some(ticket) {
                return Stage::Queued(ticket);
            }
            state.take_yielded(sender);
            Stage::New
        });
    }

    /// Takes the turn to send to this actor.
    #[inline]
    pub(crate) fn take_turn(&mut self, actor: ActorId) -> Result<(), Obstacle> {
        if self.may_overtake || self.order.is_open_to(actor) {
            return Ok(());
        }
        self.order.update(|state| {
            state.queue_own_yielded_call();
            if !state.is_next(self.stage.ticket()) {
                return Err(Obstacle::EarlierCalls);
            }
            if !state.may_send_to(actor) {
                return Err(Obstacle::UnansweredRequests);
            }
            state.set_holder(actor);
            Ok(())
        })
    }

    /// Waits until an obstacle is gone, and returns true. If `ends_at_full_window`, it returns false as soon as the earlier
    /// calls wait for capacity.
    pub(crate) async fn wait_for_turn(
        &mut self,
        actor: ActorId,
        obstacle: Obstacle,
        ends_at_full_window: bool,
    ) -> bool {
        let order = self.order;
        let check = |state: &mut OrderState, stage: Stage| {
            if !state.is_next(stage.ticket()) {
                let is_window_full = state.queue.as_ref().is_some_and(|queue| queue.is_window_full);
                return if ends_at_full_window && is_window_full { Poll::Ready(false) } else { Poll::Pending };
            }
            if obstacle == Obstacle::UnansweredRequests && !state.may_send_to(actor) {
                state.answer_probes.get_or_insert(0);
                return Poll::Pending;
            }
            Poll::Ready(true)
        };
        poll_fn(|task| {
            let outcome = order.update(|state| {
                self.enqueue(state, task.waker());
                check(state, self.stage)
            });
            if outcome.is_pending() {
                order.start_probing();
            }
            outcome
        })
        .await
    }

    /// Lets the call pass the earlier ones.
    pub(crate) fn overtake(&mut self) {
        self.may_overtake = true;
    }

    /// Runs a future, and keeps the call's place while that is pending.
    pub(crate) fn keep_during<F: Future + Unpin>(&mut self, future: F) -> impl Future<Output = F::Output> {
        self.keep_and_mark(future, |_| {})
    }

    /// As [`keep_during`](Place::keep_during), for a call that has its turn and waits for capacity.
    pub(crate) fn keep_during_backpressure<F: Future + Unpin>(&mut self, future: F) -> impl Future<Output = F::Output> {
        self.keep_and_mark(future, |queue| queue.is_window_full = true)
    }

    /// As [`keep_during`](Place::keep_during), for a call that waits for the next holder of the name.
    pub(crate) fn keep_during_rerouting<F: Future + Unpin>(&mut self, future: F) -> impl Future<Output = F::Output> {
        self.order.start_probing();
        self.keep_and_mark(future, |queue| queue.is_rerouting = true)
    }

    fn keep_and_mark<F: Future + Unpin>(
        &mut self,
        mut future: F,
        mark: fn(&mut CallQueue),
    ) -> impl Future<Output = F::Output> {
        poll_fn(move |task| {
            let outcome = future.poll_unpin(task);
            if outcome.is_pending() {
                let order = self.order;
                order.update(|state| mark(self.enqueue(state, task.waker())));
            }
            outcome
        })
    }

    /// Notes that the call is a request, and was sent. Later calls may follow it.
    pub(crate) fn note_sent(&mut self) {
        let count = |state: &mut OrderState, ticket| {
            state.unanswered += 1;
            Stage::Unanswered { ticket, generation: state.generation }
        };
        self.stage = match self.stage {
            Stage::New if !self.order.follows_name => Stage::New,
            Stage::New => {
                let mut state = self.order.state.lock();
                let ticket = state.take_ticket();
                count(&mut state, ticket)
            }
            Stage::Queued(ticket) => self.order.update(|state| {
                state.dequeue(ticket);
                count(state, ticket)
            }),
            stage @ (Stage::Yielded(..) | Stage::Unanswered { .. }) => stage,
        };
    }

    /// Puts a request that its actor has not handled back into its place.
    pub(crate) fn note_returned(&mut self) {
        let order = self.order;
        order.update(|state| self.enqueue(state, Waker::noop()).is_rerouting = true);
    }

    fn enqueue<'s>(&mut self, state: &'s mut OrderState, waker: &Waker) -> &'s mut CallQueue {
        state.queue_own_yielded_call();
        if let Stage::Unanswered { generation, .. } = self.stage {
            state.has_returned |= generation == state.generation;
            state.settle(generation);
        }
        let ticket = self.stage.ticket().unwrap_or_else(|| state.take_ticket());
        self.stage = Stage::Queued(ticket);
        let queue = state.queue.get_or_insert_default();
        queue.register(ticket, waker);
        queue
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.end_yield();
        match self.stage {
            Stage::New | Stage::Yielded(..) => {}
            Stage::Queued(ticket) => self.order.update(|state| state.dequeue(ticket)),
            Stage::Unanswered { generation, .. } => self.order.state.lock().settle(generation),
        }
    }
}

/// The orders of the names to which a node has addresses.
#[derive(Default)]
pub(crate) struct SendOrders(Mutex<HashMap<Box<str>, Weak<SendOrder>>>);

impl SendOrders {
    /// The order that all addresses with this name share.
    pub(crate) fn of_name(&self, name: &str, runtime: &Handle) -> Arc<SendOrder> {
        let mut orders = self.0.lock();
        if let Some(order) = orders.get(name).and_then(Weak::upgrade) {
            return order;
        }
        if orders.len() == orders.capacity() {
            orders.retain(|_, order| order.strong_count() > 0);
            // The spare capacity keeps these passes rare.
            let live = orders.len();
            orders.reserve(live);
        }
        let order = SendOrder::new(runtime, true);
        orders.insert(name.into(), Arc::downgrade(&order));
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: ActorId = 1;
    const NEW: ActorId = 2;

    fn send_request(order: &Arc<SendOrder>, actor: ActorId) -> Place<'_> {
        let mut place = order.begin_call();
        assert!(place.take_turn(actor).is_ok());
        place.note_sent();
        place
    }

    #[tokio::test]
    async fn the_next_holder_gets_returned_requests_first_in_whatever_order_they_return() {
        let order = SendOrder::new(&Handle::current(), true);
        let (mut first, mut second) = (send_request(&order, OLD), send_request(&order, OLD));
        assert!(order.begin_call().take_turn(NEW) == Err(Obstacle::UnansweredRequests));
        second.note_returned();
        assert!(second.take_turn(NEW) == Err(Obstacle::UnansweredRequests));
        first.note_returned();
        assert!(second.take_turn(NEW) == Err(Obstacle::EarlierCalls));
        assert!(first.take_turn(NEW).is_ok());
        first.note_sent();
        assert!(order.is_rerouting_own_calls() && second.take_turn(NEW).is_ok());
        second.note_sent();
        assert!(!order.is_rerouting_own_calls() && order.begin_call().take_turn(NEW).is_ok());
    }

    #[tokio::test]
    async fn a_call_that_yields_holds_up_only_the_later_calls_of_its_own_task() {
        let order = SendOrder::new(&Handle::current(), true);
        let mut task = Context::from_waker(Waker::noop());
        let mut yielded = order.begin_call();
        while yielded.poll_budget(&mut task, || false).is_ready() {}

        let shared = order.clone();
        assert!(tokio::spawn(async move { shared.begin_call().take_turn(OLD).is_ok() }).await.unwrap());
        assert!(order.begin_call().take_turn(OLD) == Err(Obstacle::EarlierCalls));

        assert!(yielded.poll_budget(&mut task, || false).is_ready() && yielded.take_turn(OLD).is_ok());
        drop(yielded);
        assert!(order.is_open_to(OLD));
    }

    #[tokio::test]
    async fn the_orders_of_dropped_addresses_are_forgotten() {
        let (orders, runtime) = (SendOrders::default(), Handle::current());
        let kept = orders.of_name("kept", &runtime);
        for number in 0..1_000 {
            orders.of_name(&number.to_string(), &runtime);
        }
        assert!(Arc::ptr_eq(&kept, &orders.of_name("kept", &runtime)));
        assert!(orders.0.lock().len() < 16);
    }
}
