//! Handles the envelopes in an inline actor's mailbox.

use std::task::{Context, Poll, Waker};

use actix::Handler;
use futures::FutureExt;
use tracing::Span;

use super::call::InlineCall;
use super::context::{InlineActor, InlineContext};
use super::mailbox::{InlineSender, Mailbox};
use super::response::{Response, open_response};
use super::task::InlineReceiver;
use crate::mailbox::delivery::{Delivered, Delivery, QueuedMessage, is_synchronous};
use crate::mailbox::kinds::{DeliveryContext, HostedContext};
use crate::mailbox::metrics::Sample;
use crate::mailbox::receipt::Receipt;
use crate::mailbox::spans::handler_span;
use crate::protocol::message::RemoteMessage;

impl<A: InlineActor> HostedContext<A> for InlineContext<A> {
    type Sender = InlineSender<A>;
    type Receiver = InlineReceiver<A>;

    fn new_mailbox() -> (InlineSender<A>, InlineReceiver<A>) {
        let mailbox = Mailbox::new();
        (InlineSender(mailbox.clone()), InlineReceiver::new(mailbox))
    }
}

/// The response must be `Send`, which rules out those of actix that need the thread of an arbiter.
impl<A, M> DeliveryContext<A, M> for InlineContext<A>
where
    A: InlineActor + Handler<M, Result: Send>,
    M: RemoteMessage,
{
    const INLINE_CALL: Option<InlineCall<M>> = Some(InlineCall::of::<A>());

    fn enqueue(InlineSender(mailbox): &InlineSender<A>, envelope: Delivered<M>) {
        mailbox.push(is_synchronous::<A, M>(), Box::new(move |actor, context| context.deliver(actor, envelope)));
    }

    fn deliver(&mut self, actor: &mut A, envelope: Delivered<M>) {
        match envelope.open() {
            Some(Delivery::Message(queued)) => handle_message(actor, self, queued),
            Some(Delivery::Control(control)) => {
                if let Some(observer) = control.apply(actor, self) {
                    self.observer = Some(observer);
                }
            }
            None => {}
        }
    }
}

fn handle_message<A: InlineActor + Handler<M>, M: RemoteMessage>(
    actor: &mut A,
    context: &mut InlineContext<A>,
    queued: QueuedMessage<M>,
) {
    let Some(QueuedMessage { message, mut channel, trace, .. }) = queued.admit(actor, context, false) else { return };
    let span = trace.map(|trace| handler_span(&trace, Some(&context.status.name), M::DEF.name));
    let entered = span.as_ref().map(Span::enter);
    let (response, sample) = run_handler(actor, message, context);
    drop(entered);
    match (response, channel.receipt().and_then(Receipt::origin)) {
        (Response::Ready(result), _) => channel.complete(result, sample),
        (Response::Future(future), Some(origin)) => {
            // The first poll happens here, so that futures begin in the order of their messages.
            let mut future = future.into_handler(&context.status, origin, span);
            match future.poll_unpin(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(result) => channel.complete_if_answered(result, sample),
                Poll::Pending => {
                    channel.release_request();
                    context.spawn_future(Box::pin(future.map(|result| channel.complete_if_answered(result, sample))));
                }
            }
        }
        (Response::Future(_), None) => {}
    }
    context.note_change(actor);
}

/// Calls a handler, and times it if it is sampled.
#[inline]
pub(super) fn run_handler<A: InlineActor + Handler<M>, M: RemoteMessage>(
    actor: &mut A,
    message: M,
    context: &mut InlineContext<A>,
) -> (Response<M::Result>, Option<Sample>) {
    let mut sample = context.status.stats.start();
    let response = actor.handle(message, context);
    let response = open_response::<A, M>(response, context);
    if let Some(sample) = &mut sample {
        let time = if matches!(response, Response::Ready(_)) { sample.stop() } else { sample.elapsed() };
        context.handler_time.add(time);
    }
    (response, sample)
}
