//! The `tracing` spans that follow a request through actors, entities and tasks.
//!
//! Work that is sent inside a span gets a span `send` or `submit`, and runs in a span `handle` or `run`. The second is
//! never the child of the first, since two actors that keep answering each other would keep all their spans open. It
//! *follows from* the sender if that is in the same process, and all have the fields `trace_id`, `span_id` and `parent_id`.
//!
//! The ids come from the [`Propagator`](crate::Propagator). Without one they are random, and are stored in the
//! subscriber's [`Registry`], where later sends inside the span find them.

use std::fmt;
use std::sync::Arc;

use starling_core::protocol::W3cContext;
use tracing::field::display;
use tracing::level_filters::LevelFilter;
use tracing::{Id, Span, info_span};
use tracing_subscriber::Registry;
use tracing_subscriber::registry::LookupSpan;

use crate::propagator::propagator;
use crate::senders;

/// The target of all these spans, which the filters of users name.
const TARGET: &str = "starling_remote::spans";

/// What a span is about.
#[derive(Clone, Copy, Debug, Default)]
pub struct Subject<'a> {
    /// The name of an actor.
    pub actor: Option<&'a str>,
    /// The type of an entity.
    pub entity: Option<&'a str>,
    /// The key of an entity.
    pub key: Option<&'a str>,
    /// The type of a message.
    pub message_type: Option<&'a str>,
    /// The function of a task.
    pub function: Option<&'a str>,
}

/// The trace of a message or a task on its way. Clones are cheap.
#[derive(Clone)]
pub struct Trace(Arc<TraceParts>);

struct TraceParts {
    context: W3cContext,
    /// The span `send`, which stays open as long as this value. `None` if only the ids have arrived.
    sender: Option<Span>,
}

/// The OpenTelemetry kind of a span. Service graphs draw an edge from each producer to its consumer.
fn span_kind(name: &str) -> &'static str {
    if matches!(name, "send" | "submit") { "producer" } else { "consumer" }
}

/// Creates a span. The ids that are `None` can be recorded later.
macro_rules! new_span {
    ($local_parent:expr, $name:literal, $subject:expr, $context:expr, $parent_id:expr) => {
        info_span!(
            target: TARGET,
            parent: $local_parent,
            $name,
            otel.kind = span_kind($name),
            actor = $subject.actor,
            entity = $subject.entity,
            key = $subject.key,
            message_type = $subject.message_type,
            function = $subject.function,
            trace_id = $context.map(|context: &W3cContext| display(Hex(&context.trace_id))),
            span_id = $context.map(|context: &W3cContext| display(Hex(&context.span_id))),
            parent_id = $parent_id.map(|id: &[u8; 8]| display(Hex(id))),
        )
    };
}

/// The id of the span in which work would be traced now. It costs one atomic load if the program has no subscriber.
#[inline]
pub fn current_span_id() -> Option<Id> {
    if LevelFilter::current() < LevelFilter::INFO { None } else { Span::current().id() }
}

impl Trace {
    /// The trace of a message that is sent now. `None` outside of any span.
    #[inline]
    pub fn send(subject: Subject<'_>) -> Option<Trace> {
        if LevelFilter::current() < LevelFilter::INFO {
            return None;
        }
        let trace =
            Trace::begin(&|current, context, parent_id| new_span!(current, "send", subject, context, parent_id))?;
        trace.0.sender.as_ref()?.in_scope(|| tracing::debug!(target: TARGET, "sending a message"));
        Some(trace)
    }

    /// The context of tasks that are submitted now. `None` outside of any span.
    pub fn submit() -> Option<W3cContext> {
        let subject = Subject::default();
        let trace =
            Trace::begin(&|current, context, parent_id| new_span!(current, "submit", subject, context, parent_id))?;
        trace.0.sender.as_ref()?.in_scope(|| tracing::debug!(target: TARGET, "submitting tasks"));
        Some(trace.0.context.clone())
    }

    #[allow(clippy::type_complexity, reason = "an alias would only repeat the arguments of the macro")]
    fn begin(new_span: &dyn Fn(&Span, Option<&W3cContext>, Option<&[u8; 8]>) -> Span) -> Option<Trace> {
        let current = Span::current();
        // A subscriber that sends its events to an actor would otherwise recurse without end.
        if current.metadata().is_some_and(|span| span.target() == TARGET && ["send", "submit"].contains(&span.name())) {
            return None;
        }
        let caller = current.id()?;
        let (span, context) = match propagator() {
            Some(propagator) => {
                let span = new_span(&current, None, None);
                let context = propagator.context_of(&span).unwrap_or_else(|| child_of(&stored_context(&current)));
                record_ids(&span, &context);
                (span, context)
            }
            None => {
                let parent = stored_context(&current);
                let context = child_of(&parent);
                (new_span(&current, Some(&context), Some(&parent.span_id)), context)
            }
        };
        if span.is_disabled() {
            return None;
        }
        senders::remember(&context, caller);
        Some(Trace(Arc::new(TraceParts { context, sender: Some(span) })))
    }

    /// The trace of work that another node has sent with this context.
    pub fn received(context: W3cContext) -> Trace {
        Trace(Arc::new(TraceParts { context: context.bounded(), sender: None }))
    }

    /// The context to send to another node.
    pub fn context(&self) -> &W3cContext {
        &self.0.context
    }

    /// The span in which the message is handled.
    pub fn handler_span(&self, subject: Subject<'_>) -> Span {
        let parent_id = Some(&self.0.context.span_id);
        self.continue_in(&|context| new_span!(None, "handle", subject, context, parent_id))
    }

    /// The span in which the task runs.
    pub fn task_span(&self, function: &str) -> Span {
        let subject = Subject { function: Some(function), ..Subject::default() };
        let parent_id = Some(&self.0.context.span_id);
        self.continue_in(&|context| new_span!(None, "run", subject, context, parent_id))
    }

    fn continue_in(&self, new_span: &dyn Fn(Option<&W3cContext>) -> Span) -> Span {
        let parent = &self.0.context;
        let (span, context) = match propagator() {
            Some(propagator) => {
                let span = new_span(None);
                propagator.set_parent(&span, parent);
                self.link_to_sender(&span);
                let context = propagator.context_of(&span).unwrap_or_else(|| child_of(parent));
                record_ids(&span, &context);
                (span, context)
            }
            None => {
                let context = child_of(parent);
                let span = new_span(Some(&context));
                self.link_to_sender(&span);
                (span, context)
            }
        };
        with_registry(&span, |registry, id| registry.span(id)?.extensions_mut().replace(context));
        span
    }

    fn link_to_sender(&self, span: &Span) {
        let open_caller = || {
            let caller = senders::find(&self.0.context)?;
            with_registry(span, |registry, _| registry.span(&caller).map(|caller| caller.id()))
        };
        span.follows_from(self.0.sender.as_ref().and_then(Span::id).or_else(open_caller));
    }
}

fn with_registry<T>(span: &Span, function: impl FnOnce(&Registry, &Id) -> Option<T>) -> Option<T> {
    span.with_subscriber(|(id, dispatch)| function(dispatch.downcast_ref()?, id))?
}

/// The context of the closest span that has one. If none has, the outermost span starts a trace.
fn stored_context(span: &Span) -> W3cContext {
    let stored = with_registry(span, |registry, id| {
        let span = registry.span(id)?;
        if let Some(context) = span.scope().find_map(|span| span.extensions().get::<W3cContext>().cloned()) {
            return Some(context);
        }
        let outermost = span.scope().last()?;
        let mut extensions = outermost.extensions_mut();
        // Another thread may have started the trace meanwhile.
        let context = extensions.get_mut::<W3cContext>().cloned().unwrap_or_else(new_trace);
        extensions.replace(context.clone());
        Some(context)
    });
    stored.unwrap_or_else(new_trace)
}

/// A span id of zeros means that there is no parent.
fn new_trace() -> W3cContext {
    W3cContext::new(rand::random(), [0; 8], W3cContext::SAMPLED, String::new())
}

fn child_of(parent: &W3cContext) -> W3cContext {
    W3cContext::new(parent.trace_id, rand::random(), parent.flags, parent.state.clone())
}

fn record_ids(span: &Span, context: &W3cContext) {
    span.record("trace_id", display(Hex(&context.trace_id)));
    span.record("span_id", display(Hex(&context.span_id)));
}

struct Hex<'a>(&'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
