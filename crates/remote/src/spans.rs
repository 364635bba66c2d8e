//! `tracing` spans that follow a message.
//!
//! A message that is sent inside a span gets a span `send`, and its handler a span `handle`. They are linked by the
//! fields `trace_id`, `span_id` and `parent_id`, and not as parent and child, even on one node: two actors that keep
//! answering each other would otherwise keep all their spans open.
//!
//! The ids of a span are stored in the subscriber's [`Registry`], where later sends inside that span find them.

use std::pin::Pin;
use std::task::{self, Poll};

use actix::{Actor, ActorFuture, ResponseActFuture};
use serde::{Deserialize, Serialize};
use tracing::level_filters::LevelFilter;
use tracing::{Span, info_span};
use tracing_subscriber::Registry;
use tracing_subscriber::registry::LookupSpan;

/// The ids of a trace and of a span in it, with the sizes of W3C Trace Context.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct TraceContext {
    trace_id: (u64, u64),
    span_id: u64,
}

impl TraceContext {
    /// A new trace. The span id 0 means that there is no parent.
    fn root() -> TraceContext {
        TraceContext { trace_id: (rand::random(), rand::random()), span_id: 0 }
    }
}

/// Creates a span below the context `$parent`, and returns it with its own context.
macro_rules! child_span {
    ($local_parent:expr, $name:literal, $parent:expr, $actor:expr, $message_type:expr) => {{
        let context = TraceContext { span_id: rand::random(), ..$parent };
        let span = info_span!(
            parent: $local_parent,
            $name,
            actor = $actor,
            message_type = $message_type,
            trace_id = %format_args!("{:016x}{:016x}", context.trace_id.0, context.trace_id.1),
            span_id = %format_args!("{:016x}", context.span_id),
            parent_id = %format_args!("{:016x}", $parent.span_id),
        );
        (span, context)
    }};
}

/// The span of a message that is sent now, and the context that travels with it. `None` outside of any span.
#[inline]
pub(crate) fn send_span(actor: Option<&str>, message_type: &'static str) -> Option<(Span, TraceContext)> {
    if LevelFilter::current() < LevelFilter::INFO { None } else { send_span_in_current(actor, message_type) }
}

fn send_span_in_current(actor: Option<&str>, message_type: &'static str) -> Option<(Span, TraceContext)> {
    let current = Span::current();
    // A subscriber that sends its events to an actor would otherwise recurse without end on the event below.
    if current.metadata().is_some_and(|span| span.name() == "send" && span.target() == module_path!()) {
        return None;
    }
    let parent = current.with_subscriber(|(id, dispatch)| {
        dispatch.downcast_ref().and_then(|registry| find_context(registry, id)).unwrap_or_else(TraceContext::root)
    })?;
    let (span, context) = child_span!(&current, "send", parent, actor, message_type);
    if span.is_disabled() {
        return None;
    }
    span.in_scope(|| tracing::debug!("sending a message"));
    Some((span, context))
}

/// The context of the closest span that has one. If none has, the outermost span starts a trace.
fn find_context(registry: &Registry, id: &tracing::Id) -> Option<TraceContext> {
    let span = registry.span(id)?;
    if let Some(context) = span.scope().find_map(|span| span.extensions().get::<TraceContext>().copied()) {
        return Some(context);
    }
    let outermost = span.scope().last()?;
    let mut extensions = outermost.extensions_mut();
    // Another thread may have started the trace meanwhile.
    let context = extensions.get_mut::<TraceContext>().copied().unwrap_or_else(TraceContext::root);
    extensions.replace(context);
    Some(context)
}

/// The span of the handler of a message that came with the context `parent`.
pub(crate) fn handler_span(parent: TraceContext, actor: Option<&str>, message_type: &'static str) -> Span {
    let (span, context) = child_span!(None, "handle", parent, actor, message_type);
    span.with_subscriber(|(id, dispatch)| {
        if let Some(span) = dispatch.downcast_ref::<Registry>().and_then(|registry| registry.span(id)) {
            span.extensions_mut().replace(context);
        }
    });
    span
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
