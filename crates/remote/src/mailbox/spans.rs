//! The [traces](Trace) of messages, and the spans of their handlers.

use std::pin::Pin;
use std::task::{self, Poll};

use actix::{Actor, ActorFuture, ResponseActFuture};
use starling_context::{Subject, Trace};
use tracing::Span;

/// The trace of a message that is sent now. `None` outside of any span.
#[inline]
pub(crate) fn trace_message(actor: Option<&str>, message_type: &'static str) -> Option<Trace> {
    Trace::send(Subject { actor, message_type: Some(message_type), ..Subject::default() })
}

/// The span of a message's handler.
pub(crate) fn handler_span(trace: &Trace, actor: Option<&str>, message_type: &'static str) -> Span {
    trace.handler_span(Subject { actor, message_type: Some(message_type), ..Subject::default() })
}

/// An actor future that is polled inside a span.
pub(crate) struct InstrumentedActorFuture<A, T> {
    pub(crate) future: ResponseActFuture<A, T>,
    pub(crate) span: Span,
}

impl<A: Actor, T> ActorFuture<A> for InstrumentedActorFuture<A, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, actor: &mut A, context: &mut A::Context, task: &mut task::Context<'_>) -> Poll<T> {
        let InstrumentedActorFuture { future, span } = self.get_mut();
        span.in_scope(|| future.as_mut().poll(actor, context, task))
    }
}
