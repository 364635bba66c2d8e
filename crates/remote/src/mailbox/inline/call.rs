//! Runs a handler in its caller. If the handler is synchronous, that needs no allocation, channel or timer.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use actix::Handler;
use futures::FutureExt;
use starling_context::Trace;
use tokio::sync::oneshot;
use tracing::Span;

use super::context::InlineActor;
use super::delivery::run_handler;
use super::mailbox::{InlineSender, Mailbox};
use super::response::Response;
use super::turn::{spend_microseconds, take_turn};
use crate::mailbox::delivery::{ReplyChannel, is_synchronous};
use crate::mailbox::dispatch::AnyAddr;
use crate::mailbox::receipt::{FlowControl, Receipt};
use crate::mailbox::spans::{handler_span, trace_message};
use crate::protocol::message::RemoteMessage;
use crate::protocol::wire::ActorId;

/// The function that runs one handler of one type of actor in its caller.
pub struct InlineCall<M: RemoteMessage>(fn(&AnyAddr, &mut Option<M>, Caller<'_>) -> CallOutcome<M::Result>);

impl<M: RemoteMessage> Clone for InlineCall<M> {
    fn clone(&self) -> InlineCall<M> {
        *self
    }
}

impl<M: RemoteMessage> Copy for InlineCall<M> {}

/// The sender of a message, on the actor's node.
pub(crate) struct Caller<'a> {
    /// The actor's flow control for its own node.
    pub(crate) flow: &'a dyn FlowControl,
    /// Creates a reference to `flow`, for a handler that outlasts the call.
    pub(crate) share_flow: &'a dyn Fn() -> Arc<dyn FlowControl>,
    pub(crate) is_tell: bool,
}

/// What has become of a message.
pub(crate) enum CallOutcome<R> {
    /// The handler has not run, and the message must go through the mailbox.
    Declined,
    Answered(R),
    /// The message is queued, or its handler's future goes on in the actor's task.
    Pending(PendingAnswer<R>),
    /// The handler has panicked, or gives no answer.
    Failed,
}

/// The answer of an actor of this node, which has yet to come.
pub(crate) struct PendingAnswer<R> {
    pub(crate) actor: ActorId,
    pub(crate) answer_rx: oneshot::Receiver<R>,
    /// Its span must last until the answer.
    pub(crate) _trace: Option<Trace>,
}

impl<M: RemoteMessage> InlineCall<M> {
    pub(super) const fn of<A: InlineActor + Handler<M>>() -> InlineCall<M> {
        InlineCall(call::<A, M>)
    }

    /// Takes the message and runs its handler, unless the call is declined.
    #[inline]
    pub(crate) fn run(self, addr: &AnyAddr, message: &mut Option<M>, caller: Caller<'_>) -> CallOutcome<M::Result> {
        (self.0)(addr, message, caller)
    }
}

fn call<A: InlineActor + Handler<M>, M: RemoteMessage>(
    addr: &AnyAddr,
    message: &mut Option<M>,
    caller: Caller<'_>,
) -> CallOutcome<M::Result> {
    // An asynchronous handler of a tell needs its place in the window, and in the batch of the next flush.
    if caller.is_tell && !is_synchronous::<A, M>() {
        return CallOutcome::Declined;
    }
    let Some(InlineSender(mailbox)) = addr.downcast_ref::<InlineSender<A>>() else { return CallOutcome::Declined };
    take_turn(|| call_if_idle(mailbox, message, &caller)).unwrap_or(CallOutcome::Declined)
}

fn call_if_idle<A: InlineActor + Handler<M>, M: RemoteMessage>(
    mailbox: &Mailbox<A>,
    message: &mut Option<M>,
    caller: &Caller<'_>,
) -> CallOutcome<M::Result> {
    let status = caller.flow.status();
    let Some(mut instance) = mailbox.take_idle() else { return CallOutcome::Declined };
    let _running = status.stats.count_inline_call();
    let Some(message) = message.take_if(|_| instance.context.may_handle()) else {
        mailbox.put_back(instance);
        return CallOutcome::Declined;
    };
    spend_microseconds(instance.context.handler_time.microseconds());
    let _runtime = mailbox.enter_runtime();
    let mut trace = None;
    let handled = instance.run(|actor, context| {
        trace = trace_message(Some(&status.name), M::DEF.name);
        let span = trace.as_ref().map(|trace| handler_span(trace, Some(&status.name), M::DEF.name));
        let entered = span.as_ref().map(Span::enter);
        let (response, sample) = run_handler(actor, message, context);
        drop(entered);
        // A snapshot that is merely due is left to the actor's task, which has a reminder of it.
        if !context.state.alive() {
            context.note_change(actor);
        }
        (response, sample, span)
    });
    mailbox.put_back(instance);
    let Some((response, sample, span)) = handled else { return CallOutcome::Failed };
    let result = match response {
        Response::Ready(result) => Some(result),
        Response::Future(future) => {
            let mut future = future.into_handler(status, caller.flow.origin(), span);
            let Poll::Ready(result) = future.poll_unpin(&mut Context::from_waker(Waker::noop())) else {
                let (result_tx, result_rx) = oneshot::channel();
                let channel = ReplyChannel::LocalAsk(Receipt::without_permit((caller.share_flow)()), result_tx);
                mailbox.add_future(Box::pin(future.map(|result| channel.complete_if_answered(result, sample))));
                return CallOutcome::Pending(PendingAnswer { actor: status.id, answer_rx: result_rx, _trace: trace });
            };
            result
        }
    };
    let Some(result) = result else { return CallOutcome::Failed };
    status.stats.finish(sample);
    CallOutcome::Answered(result)
}
