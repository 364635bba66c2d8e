//! The trace context that travels with messages and tasks.

use serde::{Deserialize, Serialize};

/// The longest `tracestate` that is passed on, in bytes. W3C asks for at least 512.
const STATE_BYTES_MAX: usize = 512;
/// When a `tracestate` must be shortened, W3C first removes the entries that are longer than this.
const LONG_ENTRY_BYTES: usize = 128;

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

    /// Creates a context. A `state` of more than 512 bytes is shortened by whole entries.
    pub fn new(trace_id: [u8; 16], span_id: [u8; 8], flags: u8, state: String) -> W3cContext {
        W3cContext { trace_id, span_id, flags, state }.bounded()
    }

    /// This context with its `state` shortened to the limit. Each context from a peer goes through this.
    #[doc(hidden)]
    #[must_use]
    pub fn bounded(mut self) -> W3cContext {
        if self.state.len() > STATE_BYTES_MAX {
            self.state = shorten_state(&self.state);
        }
        self
    }
}

/// Removes long entries, and then entries from the end, until the `tracestate` is within the limit.
fn shorten_state(state: &str) -> String {
    let mut entries: Vec<&str> = state.split(',').collect();
    let mut bytes = state.len();
    entries.reverse();
    entries.retain(|entry| {
        let must_go = bytes > STATE_BYTES_MAX && entry.len() > LONG_ENTRY_BYTES;
        if must_go {
            bytes = bytes.saturating_sub(entry.len() + 1);
        }
        !must_go
    });
    entries.reverse();
    while bytes > STATE_BYTES_MAX
        && let Some(entry) = entries.pop()
    {
        bytes = bytes.saturating_sub(entry.len() + 1);
    }
    entries.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounded(entries: &[String]) -> String {
        W3cContext::new([1; 16], [2; 8], 0, entries.join(",")).state
    }

    #[test]
    fn a_long_tracestate_loses_its_long_entries_and_then_its_last_ones() {
        let entry = |key: usize, bytes: usize| format!("{key}={}", "x".repeat(bytes - 2));
        assert_eq!(bounded(&[entry(1, 512)]), entry(1, 512));
        assert_eq!(bounded(&[entry(1, 513)]), "");
        assert_eq!(bounded(&[entry(1, 300), entry(2, 300), entry(3, 9)]), [entry(1, 300), entry(3, 9)].join(","));
        let short: Vec<String> = (0..7).map(|key| entry(key, 100)).collect();
        assert_eq!(bounded(&short), short[..5].join(","));
    }
}
