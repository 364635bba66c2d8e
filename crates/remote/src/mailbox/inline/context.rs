//! The context of an inline actor: [`InlineContext`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{Actor, ActorContext, ActorState};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::sleep_until;

use super::instance::HandlerTime;
use super::mailbox::Mailbox;
use super::response::InlineFuture;
use crate::deadlock::caller::note_mailbox_blocked;
use crate::flow::deadline::deadline_after;
use crate::mailbox::delivery::take_snapshot_after_handler;
use crate::mailbox::end_observer::EndObserver;
use crate::mailbox::status::HostedStatus;

/// An actor that is `Send`, and whose context is an [`InlineContext`]. Every such type implements this trait.
pub trait InlineActor: Actor<Context = InlineContext<Self>> + Send {}

impl<A: Actor<Context = InlineContext<A>> + Send> InlineActor for A {}

/// The context of an inline actor. While such an actor is idle, a caller on its node runs the handler itself, so that a
/// message costs little more than a function call. A busy or slow actor runs as a task on its node's tokio runtime.
///
/// ```
/// use actix::{Actor, Handler, Message};
/// # use starling_remote::{InlineContext, RemoteMessage};
///
/// struct Counter(u64);
///
/// impl Actor for Counter {
///     type Context = InlineContext<Counter>;
/// }
///
/// #[derive(serde::Serialize, serde::Deserialize, Message, RemoteMessage)]
/// #[rtype(result = "u64")]
/// #[remote(Counter)]
/// # #[remote(crate = starling_remote)]
/// struct Add(u64);
///
/// impl Handler<Add> for Counter {
///     type Result = u64;
///
///     fn handle(&mut self, Add(number): Add, _: &mut InlineContext<Counter>) -> u64 {
///         self.0 += number;
///         self.0
///     }
/// }
/// ```
///
/// A handler must not block, and no deadline interrupts it. An asynchronous one returns an [`InlineFuture`]. The actor has
/// no thread, so this is not an `AsyncContext`, and `spawn`, `wait` and `address` do not compile:
///
/// ```compile_fail,E0599
/// # use actix::{Actor, AsyncContext};
/// # use starling_remote::InlineContext;
/// # struct Counter(u64);
/// impl Actor for Counter {
///     type Context = InlineContext<Counter>;
///
///     fn started(&mut self, context: &mut InlineContext<Counter>) {
///         context.spawn(actix::fut::ready(()));
///     }
/// }
/// ```
pub struct InlineContext<A> {
    pub(super) state: ActorState,
    pub(super) status: Arc<HostedStatus>,
    pub(super) mailbox: Arc<Mailbox<A>>,
    pub(super) handler_time: HandlerTime,
    pub(super) observer: Option<EndObserver>,
}

impl<A: InlineActor> InlineContext<A> {
    /// The response of a handler that awaits `future`, and then answers with the result of `finish`, which may change the
    /// actor. The actor handles other messages during the wait. If it ends meanwhile, `finish` is not called.
    pub fn after<T: Send + 'static, R: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
        finish: impl FnOnce(T, &mut A, &mut InlineContext<A>) -> R + Send + 'static,
    ) -> InlineFuture<R> {
        InlineFuture::fallible(self.finish_in_actor(future, finish))
    }

    /// The response of a handler during whose `future` the actor handles no other message or timer, like actix's
    /// `AtomicResponse`. A call that needs this actor to take a message therefore fails at its deadline, which
    /// `tell` and `flush` have here too. A snapshot may contain the handler's changes before the future has completed.
    #[doc(alias = "AtomicResponse")]
    pub fn atomic<R: Send + 'static>(&self, future: impl Future<Output = R> + Send + 'static) -> InlineFuture<R> {
        let blocked = self.mailbox.block();
        InlineFuture::new(async move {
            let _blocked = blocked;
            note_mailbox_blocked();
            future.await
        })
    }

    /// Calls `callback` after a delay, between two handlers, unless the actor has ended by then.
    pub fn run_later(&self, delay: Duration, callback: impl FnOnce(&mut A, &mut InlineContext<A>) + Send + 'static) {
        let due_at = deadline_after(delay);
        // The timer is created in the actor's task, so it belongs to the node's runtime.
        let timer = async move { sleep_until(due_at).await };
        let called = self.finish_in_actor(timer, |(), actor, context| callback(actor, context));
        self.spawn_future(Box::pin(called.map(drop)));
    }

    /// Calls `callback` repeatedly until the actor ends. The interval counts from the end of the last call.
    pub fn run_interval(
        &self,
        interval: Duration,
        mut callback: impl FnMut(&mut A, &mut InlineContext<A>) + Send + 'static,
    ) {
        self.run_later(interval, move |actor, context| {
            callback(actor, context);
            context.run_interval(interval, callback);
        });
    }

    /// Awaits `future`, and lets the actor run `finish`. `None` if the actor ends first.
    fn finish_in_actor<T, R, F, G>(&self, future: F, finish: G) -> impl Future<Output = Option<R>> + use<A, T, R, F, G>
    where
        T: Send + 'static,
        R: Send + 'static,
        F: Future<Output = T> + Send + 'static,
        G: FnOnce(T, &mut A, &mut InlineContext<A>) -> R + Send + 'static,
    {
        let mailbox = self.mailbox.clone();
        async move {
            let output = future.await;
            let (result_tx, result_rx) = oneshot::channel();
            mailbox.push(
                true,
                Box::new(move |actor, context| {
                    // The mailbox of an actor that is cut is emptied even without a lease.
                    if !context.status.is_cut.load(Ordering::Acquire) || context.status.holds_lease() {
                        // The actor's task may have dropped the receiver.
                        drop(result_tx.send(finish(output, actor, context)));
                        context.note_change(actor);
                    }
                }),
            );
            result_rx.await.ok()
        }
    }

    /// Lets the actor's task run a future until the actor ends.
    pub(super) fn spawn_future(&self, future: BoxFuture<'static, ()>) {
        self.mailbox.add_future(future);
    }

    /// Takes a snapshot after a handler, if the actor has snapshots and one is due.
    pub(super) fn note_change(&mut self, actor: &A) {
        let Some(gate) = self.status.snapshot_gate.get().cloned() else { return };
        take_snapshot_after_handler(&gate, actor, self, false);
        // An atomic handler may wait for a caller whose answer is still held.
        if self.state.alive() && self.mailbox.is_blocked() && !gate.take_if_due(actor, true) {
            self.terminate();
        }
    }

    /// Returns whether the next handler may start now.
    pub(super) fn may_handle(&self) -> bool {
        !self.status.is_cut.load(Ordering::Acquire) && self.status.holds_lease()
    }
}

impl<A> ActorContext for InlineContext<A> {
    fn stop(&mut self) {
        if self.state.alive() {
            self.state = ActorState::Stopping;
        }
    }

    fn terminate(&mut self) {
        self.state = ActorState::Stopped;
    }

    fn state(&self) -> ActorState {
        self.state
    }
}
