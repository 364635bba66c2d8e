//! The trace context that travels with messages and tasks.

use serde::{Deserialize, Serialize};

/// The longest `tracestate` that is passed on, in bytes. W3C asks for at least 512.
const STATE_BYTES_MAX: usize = 512;

/// The position of a span in a trace, as [W3C Trace Context](https://www.w3.org/TR/trace-context/) defines it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct W3cContext {
    /// The id of the trace.
    pub trace_id: [u8; 16],
    /// The id of the span.
    pub span_id: [u8; 8],
    /// The trace flags. The lowest bit is set if the trace is sampled.
    pub flags: u8,
    /// The header `tracestate`. It may be empty.
    pub state: String,
}

impl W3cContext {
    /// The flag of a trace that is recorded.
    pub const SAMPLED: u8 = 1;

    /// Creates a context. A `state` of more than 512 bytes is left out.
    pub fn new(trace_id: [u8; 16], span_id: [u8; 8], flags: u8, state: String) -> W3cContext {
        W3cContext { trace_id, span_id, flags, state }.bounded()
    }

    /// This context without a `state` beyond the limit. Each one from a peer goes through this.
    #[doc(hidden)]
    #[must_use]
    pub fn bounded(mut self) -> W3cContext {
        if self.state.len() > STATE_BYTES_MAX {
            self.state = String::new();
        }
        self
    }
}
