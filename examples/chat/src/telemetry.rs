//! Makes a request one tree of OpenTelemetry spans, on whatever replicas its parts run.

use anyhow::Result;
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TracerProvider};
use opentelemetry_sdk::trace::SdkTracerProvider;
use starling::trace::{Propagator, W3cContext};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;

/// Sends the spans of this process to the provider, and its warnings to standard error.
pub fn install(provider: &SdkTracerProvider) -> Result<()> {
    let spans = tracing_opentelemetry::layer().with_tracer(provider.tracer("chat"));
    let warnings = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_filter(LevelFilter::WARN);
    tracing_subscriber::registry().with(LevelFilter::INFO).with(spans).with(warnings).try_init()?;
    Ok(starling::trace::set_propagator(OpenTelemetry)?)
}

struct OpenTelemetry;

impl Propagator for OpenTelemetry {
    fn context_of(&self, span: &Span) -> Option<W3cContext> {
        let context = span.context().span().span_context().clone();
        let (trace_id, span_id) = (context.trace_id().to_bytes(), context.span_id().to_bytes());
        let (flags, state) = (context.trace_flags().to_u8(), context.trace_state().header());
        context.is_valid().then(|| W3cContext::new(trace_id, span_id, flags, state))
    }

    fn set_parent(&self, span: &Span, parent: &W3cContext) {
        let (trace_id, span_id) = (TraceId::from_bytes(parent.trace_id), SpanId::from_bytes(parent.span_id));
        let (flags, state) = (TraceFlags::new(parent.flags), parent.state.parse().unwrap_or_default());
        let parent = SpanContext::new(trace_id, span_id, flags, true, state);
        // This fails only for a span that is filtered out.
        let _ = span.set_parent(Context::new().with_remote_span_context(parent));
    }
}
