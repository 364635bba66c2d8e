//! The results of an inline actor's handlers.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use actix::dev::MessageResponse;
use actix::{Handler, Message, MessageResult};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tracing::{Instrument, Span};

use super::context::{InlineActor, InlineContext};
use crate::deadlock::caller::RunningHandler;
use crate::deadlock::graph::Origin;
use crate::mailbox::status::HostedStatus;

/// The result of an asynchronous handler of an [inline actor](InlineContext), in place of actix's `ResponseFuture`.
///
/// The future is polled once right after its handler, and from then on by the actor's task. So it outlives a caller that
/// is cancelled, and ends with the actor. The actor handles other messages meanwhile. A panic in the future fails only its
/// message. To change the actor after an `await`, use [`InlineContext::after`].
///
/// ```
/// # use actix::{Actor, Handler, Message};
/// # use starling_remote::{InlineContext, InlineFuture};
/// # struct Alarm;
/// # impl Actor for Alarm {
/// #     type Context = InlineContext<Alarm>;
/// # }
/// # #[derive(Message)]
/// # #[rtype(result = "()")]
/// # struct Wait(std::time::Duration);
/// impl Handler<Wait> for Alarm {
///     type Result = InlineFuture<()>;
///
///     fn handle(&mut self, Wait(time): Wait, _: &mut InlineContext<Alarm>) -> InlineFuture<()> {
///         InlineFuture::new(async move { tokio::time::sleep(time).await })
///     }
/// }
/// ```
#[must_use = "the future runs only if the handler returns it"]
pub struct InlineFuture<R>(BoxFuture<'static, Option<R>>);

impl<R: Send + 'static> InlineFuture<R> {
    /// Answers with the output of a future.
    pub fn new(future: impl Future<Output = R> + Send + 'static) -> InlineFuture<R> {
        InlineFuture::fallible(future.map(Some))
    }

    /// Answers at once, in a handler that has to wait only for some messages.
    pub fn ready(result: R) -> InlineFuture<R> {
        InlineFuture::new(std::future::ready(result))
    }

    /// An output of `None` means that there will be no answer.
    pub(super) fn fallible(future: impl Future<Output = Option<R>> + Send + 'static) -> InlineFuture<R> {
        InlineFuture(Box::pin(future))
    }

    /// Runs the future as a part of its handler, for traces and for the search for deadlocks.
    pub(super) fn into_handler(
        self,
        status: &HostedStatus,
        origin: Origin,
        span: Option<Span>,
    ) -> BoxFuture<'static, Option<R>> {
        let handler = RunningHandler::new((status.node, status.id), origin, status.actor_task.id());
        // The panic hook has reported a panic.
        let future = AssertUnwindSafe(handler.scope(self.0)).catch_unwind().map(|output| output.ok().flatten());
        match span {
            Some(span) => Box::pin(future.instrument(span)),
            None => Box::pin(future),
        }
    }
}

impl<A: InlineActor, M: Message<Result: Send>> MessageResponse<A, M> for InlineFuture<M::Result> {
    /// Only a response of the program's own type calls this, for a future that it wraps.
    fn handle(self, context: &mut InlineContext<A>, result_tx: Option<oneshot::Sender<M::Result>>) {
        let future = self.into_handler(&context.status, Origin::Ask { link: None }, None);
        context.spawn_future(Box::pin(future.map(|result| {
            if let Some((result_tx, result)) = result_tx.zip(result) {
                // The caller may have stopped waiting.
                drop(result_tx.send(result));
            }
        })));
    }
}

/// What a handler has returned.
pub(super) enum Response<R> {
    Ready(R),
    Future(InlineFuture<R>),
}

/// Takes a handler's return value apart. actix passes results only through a channel, which the known types avoid.
pub(super) fn open_response<A, M>(response: A::Result, context: &mut InlineContext<A>) -> Response<M::Result>
where
    A: InlineActor + Handler<M>,
    M: Message<Result: Send> + 'static,
{
    let mut response = Some(response);
    if let Some(result) = take_as::<M::Result>(&mut response) {
        return Response::Ready(result);
    }
    if let Some(MessageResult(result)) = take_as::<MessageResult<M>>(&mut response) {
        return Response::Ready(result);
    }
    if let Some(future) = take_as::<InlineFuture<M::Result>>(&mut response) {
        return Response::Future(future);
    }
    let (result_tx, result_rx) = oneshot::channel();
    if let Some(response) = response {
        response.handle(context, Some(result_tx));
    }
    Response::Future(InlineFuture::fallible(result_rx.map(Result::ok)))
}

fn take_as<T: 'static>(value: &mut dyn Any) -> Option<T> {
    value.downcast_mut::<Option<T>>()?.take()
}
