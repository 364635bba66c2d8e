//! The form of a trace context on a link.

use serde::{Deserialize, Serialize};
use starling_context::W3cContext;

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
