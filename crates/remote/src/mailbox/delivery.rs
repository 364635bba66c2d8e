//! The envelope of a message in an actor's mailbox, and the run of its handler.
//!
//! A message is handled once its handler has a result, so for an asynchronous handler once its future has ended. Until
//! then it counts in the sender's window, unless it is a request from the same node.

use std::any::{Any, TypeId};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use actix::dev::MessageResponse;
use actix::fut::wrap_future;
use actix::{
    Actor, ActorContext, AsyncContext, AtomicResponse, Context, Handler, Message, MessageResult, Response,
    ResponseActFuture, ResponseFuture,
};
use futures::FutureExt;
use futures::future::{Either, select};
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_context::Trace;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::task::{self, LocalSet};
use tracing::{Instrument, Span};

use crate::deadlock::caller::{PrivateHandler, RunningHandler};
use crate::mailbox::end_observer::EndObserver;
use crate::mailbox::held_answer::HeldAnswer;
use crate::mailbox::kinds::DeliveryContext;
use crate::mailbox::metrics::Sample;
use crate::mailbox::receipt::{FlowControl, Receipt, Reply};
use crate::mailbox::snapshot_gate::SnapshotGate;
use crate::mailbox::spans::{InstrumentedActorFuture, handler_span};
use crate::mailbox::status::HostedStatus;
use crate::mailbox::turns::yield_if_turn_is_over;
use crate::protocol::end_reason::EndReason;
use crate::protocol::message::RemoteMessage;
use crate::protocol::wire::NoReply;

/// An actor that accepts messages of type `M` from other nodes.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not take `{M}` from other nodes",
    note = "list the actor on the message: `#[derive(RemoteMessage)] #[remote({Self})]`, or use `starling::accept!`",
    note = "for an entity, import `starling::entities::Accepts`: `starling::Accepts` and `RemoteMessage` are for actors"
)]
pub trait Accepts<M: RemoteMessage>:
    Actor<Context: DeliveryContext<Self, M>> + Handler<M> + Handler<Delivered<M>>
{
}

/// An envelope: a message for an actor, with the reply channel to its sender.
pub struct Delivered<M: RemoteMessage>(Option<Delivery<M>>);

pub(super) enum Delivery<M: RemoteMessage> {
    Message(QueuedMessage<M>),
    Control(Control),
}

/// A message whose handler has not started.
pub(super) struct QueuedMessage<M: RemoteMessage> {
    pub(super) message: M,
    pub(super) channel: ReplyChannel<M::Result>,
    pub(super) trace: Option<Trace>,
    /// Takes a local request back to its sender.
    return_tx: Option<oneshot::Sender<M>>,
}

impl<M: RemoteMessage> QueuedMessage<M> {
    /// Returns the message if its handler may start, and otherwise abandons it. `will_wait` says that the handler will
    /// wait in the context.
    #[inline]
    pub(super) fn admit(self, actor: &dyn Any, context: &mut impl ActorContext, will_wait: bool) -> Option<Self> {
        let Some(status) = self.channel.receipt().and_then(Receipt::status) else { return Some(self) };
        if !status.is_cut.load(Ordering::Acquire) {
            if status.snapshot_gate.get().is_none_or(|gate| gate.take_if_due(actor, will_wait)) {
                return Some(self);
            }
            context.terminate();
        }
        self.abandon();
        None
    }

    /// Reports that the handler will never start. The sender of a request may try the actor's successor.
    fn abandon(self) {
        if !self.channel.receipt().and_then(Receipt::status).is_some_and(HostedStatus::returns_requests) {
            return;
        }
        if let Some(return_tx) = self.return_tx {
            // The caller may have stopped waiting.
            drop(return_tx.send(self.message));
        }
        if let ReplyChannel::Ask(reply) = self.channel {
            reply.refuse(NoReply::NoActor);
        }
    }
}

impl<M: RemoteMessage> Drop for Delivered<M> {
    fn drop(&mut self) {
        if let Some(Delivery::Message(queued)) = self.0.take() {
            queued.abandon();
        }
    }
}

/// An item of the node itself in an actor's mailbox.
pub(crate) enum Control {
    /// Holds a [batch](crate::flow::tells::TellBatch) until the actor has got past all earlier messages.
    FlushMarker(Arc<dyn FlowControl>),
    /// Is dropped once the handlers of all earlier messages have started.
    Barrier(Box<dyn Send + Sync>),
    Observe(EndObserver),
    /// Makes the actor take the snapshot that was requested, unless it has done so between two handlers.
    Snapshot(Arc<SnapshotGate>),
}

impl Control {
    /// Does what the item asks for. An observer is returned, for the actor's context to keep.
    pub(super) fn apply(self, actor: &dyn Any, context: &mut impl ActorContext) -> Option<EndObserver> {
        match self {
            Control::FlushMarker(batch) => {
                if let Some(gate) = batch.status().holding_gate() {
                    gate.note_flush(&batch);
                }
            }
            Control::Snapshot(gate) => {
                if !gate.take_if_requested(actor) {
                    context.terminate();
                }
            }
            Control::Barrier(signal) => drop(signal),
            Control::Observe(observer) => return Some(observer),
        }
        None
    }
}

/// Where the outcome of a message goes. Dropping it reports that the message was not handled.
pub(crate) enum ReplyChannel<R> {
    /// The message has no answer.
    Tell(Receipt),
    /// The sender waits on this node.
    LocalAsk(Receipt, oneshot::Sender<R>),
    /// The sender waits on another node.
    Ask(Reply),
}

impl<M: RemoteMessage> Message for Delivered<M> {
    type Result = ();
}

impl<M: RemoteMessage> Delivered<M> {
    pub(crate) fn new(message: M, channel: ReplyChannel<M::Result>, trace: Option<Trace>) -> Delivered<M> {
        Delivered::returnable(message, channel, trace, None)
    }

    /// As [`new`](Delivered::new). If the actor returns the request, `return_tx` gets it before the channel closes.
    pub(crate) fn returnable(
        message: M,
        channel: ReplyChannel<M::Result>,
        trace: Option<Trace>,
        return_tx: Option<oneshot::Sender<M>>,
    ) -> Delivered<M> {
        Delivered(Some(Delivery::Message(QueuedMessage { message, channel, trace, return_tx })))
    }

    pub(crate) fn control(control: Control) -> Delivered<M> {
        Delivered(Some(Delivery::Control(control)))
    }

    pub(super) fn open(mut self) -> Option<Delivery<M>> {
        self.0.take()
    }

    /// The status of the actor, unless this is an item of the node itself.
    fn status(&self) -> Option<&HostedStatus> {
        let Some(Delivery::Message(queued)) = &self.0 else { return None };
        queued.channel.receipt()?.status()
    }

    /// Pauses the actor until its lease is valid, or it is cut. Later messages stay in the mailbox.
    #[cold]
    fn hand_over_after_pause<A: Actor<Context = Context<A>> + Handler<M>>(self, context: &mut Context<A>) {
        let pause = wrap_future::<_, A>(async move {
            if let Some(status) = self.status() {
                status.wait_until(HostedStatus::may_take_message).await;
            }
            self
        });
        context.wait(actix::ActorFutureExt::map(pause, |envelope: Self, actor: &mut A, context: &mut Context<A>| {
            envelope.hand_to_ordinary(actor, context);
        }));
    }

    /// Makes the actor handle the message. Only the generated [`Handler`] calls this.
    #[doc(hidden)]
    pub fn hand_to<A: Accepts<M>>(self, actor: &mut A, context: &mut A::Context) {
        context.deliver(actor, self);
    }

    pub(super) fn hand_to_ordinary<A: Actor<Context = Context<A>> + Handler<M>>(
        self,
        actor: &mut A,
        context: &mut Context<A>,
    ) {
        if self.status().is_some_and(|status| !status.may_take_message()) {
            return self.hand_over_after_pause(context);
        }
        let Some(delivery) = self.open() else { return };
        match delivery {
            Delivery::Message(queued) => {
                run_handler(actor, context, queued);
                yield_if_turn_is_over(context);
            }
            Delivery::Control(control) => {
                let Some(observer) = control.apply(&*actor, context) else { return };
                observer.status().actor_task.note_current();
                observer.index_task();
                let unhosted = wrap_future::<_, A>(observer.run());
                context.spawn(actix::ActorFutureExt::map(unhosted, |must_stop, _, context: &mut Context<A>| {
                    if must_stop {
                        context.stop();
                    }
                }));
            }
        }
    }
}

fn run_handler<A: Actor<Context = Context<A>> + Handler<M>, M: RemoteMessage>(
    actor: &mut A,
    context: &mut Context<A>,
    queued: QueuedMessage<M>,
) {
    let response_type = TypeId::of::<<A as Handler<M>>::Result>();
    let is_atomic = response_type == TypeId::of::<AtomicResponse<A, M::Result>>();
    let Some(QueuedMessage { message, channel, trace, .. }) = queued.admit(&*actor, context, is_atomic) else { return };
    let status = channel.receipt().and_then(Receipt::status);
    let gate = status.and_then(|status| status.snapshot_gate.get()).cloned();
    let span = trace.map(|trace| handler_span(&trace, status.map(|status| &*status.name), M::DEF.name));
    let _entered = span.as_ref().map(Span::enter);
    let sample = status.and_then(|status| status.stats.start());
    let outcome = catch_unwind(AssertUnwindSafe(|| <A as Handler<M>>::handle(actor, message, context)));
    let mut response = outcome.unwrap_or_else(|panic| {
        if let Some(status) = status {
            status.set_end_reason(EndReason::from_panic(&*panic));
        }
        resume_unwind(panic)
    });
    // These responses are the result itself, so no channel has to be allocated to learn when it is there.
    let is_immediate = is_synchronous::<A, M>() && !gate.as_ref().is_some_and(|gate| gate.holds_answers());
    match channel {
        ReplyChannel::Tell(receipt) if is_immediate => {
            response.handle(context, None);
            receipt.handled(sample);
        }
        ReplyChannel::LocalAsk(receipt, result_tx) if is_immediate => {
            receipt.handled(sample);
            response.handle(context, Some(result_tx));
        }
        channel => {
            if let Some(span) = &span {
                instrument::<A, M::Result>(&mut response, span);
            }
            run_response::<A, M, _>(response, context, channel, sample, span.clone());
        }
    }
    if let Some(gate) = gate {
        take_snapshot_after_handler(&gate, actor, context, context.waiting());
    }
}

/// Returns whether the handler of `M` always has its result when it returns.
pub(super) fn is_synchronous<A: Handler<M>, M: Message + 'static>() -> bool {
    let response_type = TypeId::of::<A::Result>();
    response_type == TypeId::of::<M::Result>() || response_type == TypeId::of::<MessageResult<M>>()
}

pub(super) fn take_snapshot_after_handler(
    gate: &SnapshotGate,
    actor: &dyn Any,
    context: &mut impl ActorContext,
    is_waiting: bool,
) {
    let can_be_stored = if context.state().alive() {
        // A handler that waits in the context may have made only a part of its change.
        is_waiting || gate.take_if_due(actor, false)
    } else {
        // The handler has stopped its actor, so there is no later chance.
        gate.take_snapshot(actor)
    };
    if !can_be_stored {
        context.terminate();
    }
}

/// Runs a response that may be asynchronous, and passes its result on.
fn run_response<A: Actor<Context = Context<A>>, M: RemoteMessage, R: MessageResponse<A, M> + 'static>(
    mut response: R,
    context: &mut Context<A>,
    mut channel: ReplyChannel<M::Result>,
    sample: Option<Sample>,
    span: Option<Span>,
) {
    let Some((status, origin)) = channel.receipt().and_then(|receipt| receipt.status().zip(receipt.origin())) else {
        return;
    };
    let actor = (status.node, status.id);
    let running = RunningHandler::new(actor, origin, task::try_id());
    if let Some(future) = take_future::<M::Result>(&mut response) {
        channel.release_request();
        return drop(actix::spawn(running.scope(async move { channel.complete(future.await, sample) })));
    }
    if (&response as &dyn Any).is::<AtomicResponse<A, M::Result>>()
        && !context.waiting()
        && let Some(gate) = status.holding_gate().cloned()
    {
        let (private, (result_tx, result_rx)) = (status.actor_task.add_handler(origin), oneshot::channel());
        channel.release_request();
        let handler = AsyncHandler { result_rx, channel: Some(channel), sample, _span: span, _private: Some(private) };
        // actix runs the latest wait first. So this one follows the response, and precedes the next message, which could
        // otherwise delay the snapshot.
        context.wait(actix::ActorFutureExt::map(
            wrap_future::<_, A>(handler.wait()),
            move |(), actor: &mut A, context: &mut Context<A>| {
                take_snapshot_after_handler(&gate, actor, context, context.waiting())
            },
        ));
        return response.handle(context, Some(result_tx));
    }
    let is_scoped = scope_actor_future::<A, M::Result>(&mut response, running);
    // A `Response` spawns its future, which this set catches.
    let tasks = (&response as &dyn Any).is::<Response<M::Result>>().then(LocalSet::new);
    let (result_tx, mut result_rx) = oneshot::channel();
    let entered = tasks.as_ref().map(LocalSet::enter);
    response.handle(context, Some(result_tx));
    drop(entered);
    match result_rx.try_recv() {
        Ok(result) => channel.complete(result, sample),
        Err(TryRecvError::Empty) => {
            let private = (!is_scoped && tasks.is_none()).then(|| status.actor_task.add_handler(origin));
            let is_running = tasks.map(|tasks| spawn_tasks(RunningHandler::new(actor, origin, None), tasks));
            channel.release_request();
            let handler = AsyncHandler { result_rx, channel: Some(channel), sample, _span: span, _private: private };
            drop(actix::spawn(handler.wait().map(|()| drop(is_running))));
        }
        // A custom response has dropped the sender. That is a loss only for someone who waits for the answer.
        Err(TryRecvError::Closed) => {
            if let ReplyChannel::Tell(receipt) = channel {
                complete_tell(receipt, sample);
            }
        }
    }
}

/// Runs the tasks of a `Response` as its handler until the result is dropped. Those that it has spawned may outlast it.
fn spawn_tasks(handler: RunningHandler, mut tasks: LocalSet) -> oneshot::Sender<()> {
    let (is_running, has_ended) = oneshot::channel();
    drop(actix::spawn(async move {
        if matches!(handler.scope(select(has_ended, &mut tasks)).await, Either::Left(_)) {
            tasks.await;
        }
    }));
    is_running
}

/// Makes a `ResponseActFuture` run as this handler. Returns false for other responses.
fn scope_actor_future<A: Actor, R: 'static>(response: &mut dyn Any, handler: RunningHandler) -> bool {
    let Some(slot) = response.downcast_mut::<ResponseActFuture<A, R>>() else { return false };
    *slot = handler.scope_in_context(std::mem::replace(slot, Box::pin(wrap_future(std::future::pending()))));
    true
}

/// Takes the future out of a `ResponseFuture`.
fn take_future<R: 'static>(response: &mut dyn Any) -> Option<ResponseFuture<R>> {
    Some(std::mem::replace(response.downcast_mut::<ResponseFuture<R>>()?, Box::pin(std::future::pending())))
}

/// Makes a response's future run inside the span. actix's other asynchronous responses keep their futures private.
fn instrument<A: Actor, R: 'static>(response: &mut dyn Any, span: &Span) {
    if let Some(slot) = response.downcast_mut::<ResponseFuture<R>>() {
        let future = std::mem::replace(slot, Box::pin(std::future::pending()));
        *slot = Box::pin(future.instrument(span.clone()));
    } else if let Some(slot) = response.downcast_mut::<ResponseActFuture<A, R>>() {
        let future = std::mem::replace(slot, Box::pin(wrap_future(std::future::pending())));
        *slot = Box::pin(InstrumentedActorFuture { future, span: span.clone() });
    }
}

impl<R: Serialize + DeserializeOwned + Send + 'static> ReplyChannel<R> {
    pub(super) fn receipt(&self) -> Option<&Receipt> {
        match self {
            ReplyChannel::Tell(receipt) | ReplyChannel::LocalAsk(receipt, _) => Some(receipt),
            ReplyChannel::Ask(reply) => reply.receipt(),
        }
    }

    /// Takes a request out of its sender's bound when its asynchronous handler has started. Its caller waits for the answer
    /// anyway, and the handler may wait for a later message. One from another node still counts in the number.
    pub(super) fn release_request(&mut self) {
        match self {
            ReplyChannel::LocalAsk(receipt, _) => receipt.release_permit(),
            ReplyChannel::Ask(reply) => reply.receipt().into_iter().for_each(Receipt::started),
            ReplyChannel::Tell(_) => {}
        }
    }

    /// As [`complete`](ReplyChannel::complete). Without a result, the message is reported as not handled.
    pub(super) fn complete_if_answered(self, result: Option<R>, sample: Option<Sample>) {
        if let Some(result) = result {
            self.complete(result, sample);
        }
    }

    /// Passes a handler's result on, or leaves that to the actor's snapshot gate.
    pub(super) fn complete(self, result: R, sample: Option<Sample>) {
        match self {
            ReplyChannel::Tell(receipt) => complete_tell(receipt, sample),
            ReplyChannel::LocalAsk(receipt, result_tx) if let Some(gate) = receipt.holding_gate() => {
                receipt.finish_handler(sample);
                gate.hold(HeldAnswer::Local(receipt, Box::new((result_tx, result))));
            }
            ReplyChannel::LocalAsk(receipt, result_tx) => {
                receipt.handled(sample);
                // The caller may have stopped waiting.
                drop(result_tx.send(result));
            }
            ReplyChannel::Ask(reply) => {
                // A drain must wait for the encoding too.
                let encoded = reply.encode(&result);
                if let Some(receipt) = reply.receipt() {
                    receipt.finish_handler(sample);
                }
                match reply.receipt().and_then(Receipt::holding_gate) {
                    Some(gate) => gate.hold(HeldAnswer::Remote(reply, encoded)),
                    None => reply.settle(encoded),
                }
            }
        }
    }
}

fn complete_tell(receipt: Receipt, sample: Option<Sample>) {
    let Some(gate) = receipt.holding_gate() else { return receipt.handled(sample) };
    receipt.finish_handler(sample);
    // The message is gone, so its bytes must not keep the sender waiting for the next snapshot.
    receipt.started();
    gate.hold(HeldAnswer::Tell(receipt));
}

/// An asynchronous handler whose future has not ended.
struct AsyncHandler<R: Serialize + DeserializeOwned + Send + 'static> {
    result_rx: oneshot::Receiver<R>,
    /// `None` once the result is passed on.
    channel: Option<ReplyChannel<R>>,
    sample: Option<Sample>,
    _span: Option<Span>,
    _private: Option<PrivateHandler>,
}

impl<R: Serialize + DeserializeOwned + Send + 'static> AsyncHandler<R> {
    async fn wait(mut self) {
        if let Ok(result) = (&mut self.result_rx).await {
            self.complete(result);
        }
    }

    fn complete(&mut self, result: R) {
        if let Some(channel) = self.channel.take() {
            channel.complete(result, self.sample.take());
        }
    }
}

impl<R: Serialize + DeserializeOwned + Send + 'static> Drop for AsyncHandler<R> {
    /// The actor's arbiter may stop between the end of the handler and the next poll of this task.
    fn drop(&mut self) {
        if let Ok(result) = self.result_rx.try_recv() {
            self.complete(result);
        }
    }
}
