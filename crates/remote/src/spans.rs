//! The [traces](Trace) of messages: their form on a link, and the futures of their handlers.

use std::pin::Pin;
use std::task::{self, Poll};

use actix::{Actor, ActorFuture, ResponseActFuture};
use serde::{Deserialize, Serialize};
use starling_context::{Subject, Trace, W3cContext};
use tracing::Span;

/// The context of a sampled trace without a `tracestate`, as all protocols know it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct TraceContext {
    trace_id: (u64, u64),
    span_id: u64,
}

impl From<&W3cContext> for TraceContext {
    fn from(context: &W3cContext) -> TraceContext {
        let trace_id = u128::from_be_bytes(context.trace_id);
        TraceContext {
            trace_id: ((trace_id >> 64) as u64, trace_id as u64),
            span_id: u64::from_be_bytes(context.span_id),
        }
    }
}

impl From<TraceContext> for W3cContext {
    fn from(TraceContext { trace_id: (high, low), span_id }: TraceContext) -> W3cContext {
        let trace_id = u128::from(high) << 64 | u128::from(low);
        W3cContext::new(trace_id.to_be_bytes(), span_id.to_be_bytes(), W3cContext::SAMPLED, String::new())
    }
}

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
