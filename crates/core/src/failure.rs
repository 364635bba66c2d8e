//! Task failures: the errors that clients receive in place of a result.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, TaskId};

/// A task's failure as its client sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFailure {
    /// The task that failed. If a task did not run because an input had failed, this is the input that failed first.
    pub task: TaskId,
    /// The name of the failed task's function.
    pub name: String,
    /// The node on which the task failed, if it had been assigned to one.
    pub node: Option<NodeId>,
    /// The reason of the failure.
    pub cause: FailureCause,
}

/// The reason why a task failed. User errors, lost nodes and system faults are separate variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureCause {
    /// The task returned an error.
    Error {
        /// The error's own text.
        message: String,
        /// The messages of the error's chain of sources, nearest first.
        sources: Vec<String>,
    },
    /// The task panicked.
    Panicked {
        /// The panic's message.
        message: String,
        /// The position of the panic as `file:line:column`, if it is known.
        location: Option<String>,
    },
    /// Too many workers died while running the task, like Dask's `KilledWorker`.
    WorkersLost {
        /// The number of workers that were lost.
        count: u32,
    },
    /// An input cannot be recomputed: a client had scattered it, and every node that held it is gone.
    DataLost {
        /// The lost input.
        input: TaskId,
    },
    /// The worker's binary does not contain the task's function, or a scheduler before protocol 15 lacks the function
    /// of a task that the ledger keeps.
    UnknownKind,
    /// An argument or the result could not be encoded or decoded.
    Codec {
        /// The codec's message.
        message: String,
    },
    /// A client cancelled the task, or a task that this one needs.
    Cancelled,
    /// The task ran longer than its time limit.
    TimedOut {
        /// The time limit, in milliseconds.
        timeout_ms: u32,
    },
    /// The worker could not store the result or an input.
    Store {
        /// The store's message.
        message: String,
    },
    /// The task's function, which is in another language, raised an exception.
    Raised {
        /// The exception's type and text.
        message: String,
        /// The exception itself, for clients in the same language.
        data: Bytes,
    },
}

/// The maximum length of a failure message, in bytes.
const TEXT_BYTES_MAX: usize = 8 * 1024;
/// The largest exception of another language that a failure keeps, in bytes.
const DATA_BYTES_MAX: usize = 17 * 1024;
/// The maximum number of sources that a failure keeps.
const SOURCES_MAX: usize = 16;
/// The `data` of a [`FailureCause::Raised`] that stands for the end of a process.
const PROCESS_ENDED: &[u8] = &[5];
/// The markers of the trailers that may follow the traceback in the `data` of a Python exception, the last one first.
/// `python/starling/_protocol/error_format.py` writes them.
const LATER_TRAILERS: [u8; 4] = *b"KFDW";
const TRACEBACK_TRAILER: u8 = b'T';

impl FailureCause {
    /// The failure of a task whose process died while the worker kept running. The scheduler counts it like a lost
    /// worker, and runs the task again.
    pub fn process_ended(message: String) -> FailureCause {
        FailureCause::Raised { message, data: Bytes::from_static(PROCESS_ENDED) }
    }

    /// True for the failure of [`FailureCause::process_ended`].
    pub fn is_process_ended(&self) -> bool {
        matches!(self, FailureCause::Raised { data, .. } if data == PROCESS_ENDED)
    }

    /// The traceback of a Python exception and its causes, without source text. A worker of release 0.5.0 sends none.
    #[doc(hidden)]
    pub fn traceback(&self) -> Option<&str> {
        let FailureCause::Raised { data, .. } = self else { return None };
        let mut rest = &data[..];
        for marker in LATER_TRAILERS {
            rest = split_trailer(rest, marker).map_or(rest, |(before, _)| before);
        }
        let (_, traceback) = split_trailer(rest, TRACEBACK_TRAILER)?;
        str::from_utf8(traceback).ok()
    }

    /// Truncates long strings and the source chain. A failure is sent to every client that waits for a dependent of the
    /// failed task, so its size must be bounded.
    pub fn shortened(mut self) -> FailureCause {
        match &mut self {
            FailureCause::Error { message, sources } => {
                sources.truncate(SOURCES_MAX);
                sources.iter_mut().for_each(shorten);
                shorten(message);
            }
            FailureCause::Panicked { message, location } => {
                location.iter_mut().for_each(shorten);
                shorten(message);
            }
            FailureCause::Codec { message } | FailureCause::Store { message } => shorten(message),
            FailureCause::Raised { message, data } => {
                shorten(message);
                if data.len() > DATA_BYTES_MAX {
                    data.clear();
                }
            }
            FailureCause::WorkersLost { .. }
            | FailureCause::DataLost { .. }
            | FailureCause::UnknownKind
            | FailureCause::Cancelled
            | FailureCause::TimedOut { .. } => {}
        }
        self
    }
}

/// Splits data into what precedes its trailer, and the trailer's body. A trailer ends with its length and its marker.
fn split_trailer(data: &[u8], marker: u8) -> Option<(&[u8], &[u8])> {
    let (rest, length) = data.strip_suffix(&[marker])?.split_last_chunk()?;
    rest.split_at_checked(rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?)
}

fn shorten(text: &mut String) {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push_str(" ... (cut)");
    }
}

impl fmt::Display for TaskFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "task {} ({})", self.name, self.task)?;
        if let Some(node) = self.node {
            write!(f, " on node {node}")?;
        }
        write!(f, " {}", self.cause)
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FailureCause::Error { message, sources } => {
                write!(f, "failed: {message}")?;
                sources.iter().try_for_each(|source| write!(f, ": {source}"))
            }
            FailureCause::Panicked { message, location: Some(at) } => write!(f, "panicked at {at}: {message}"),
            FailureCause::Panicked { message, location: None } => write!(f, "panicked: {message}"),
            FailureCause::WorkersLost { count } => {
                write!(f, "failed permanently: {count} workers were lost while running it")
            }
            FailureCause::DataLost { input } => write!(f, "lost its input {input}: every node that held it is gone"),
            FailureCause::UnknownKind => f.write_str(
                "is not in the nodes' program, or has another signature or version there: start the nodes from a \
                     program that has it",
            ),
            FailureCause::Cancelled => write!(f, "was cancelled"),
            FailureCause::TimedOut { timeout_ms } => {
                write!(f, "ran longer than its timeout of {timeout_ms} ms and was abandoned")
            }
            FailureCause::Codec { message } => write!(f, "could not be encoded or decoded: {message}"),
            FailureCause::Store { message } => write!(f, "could not store what it needs or returned: {message}"),
            FailureCause::Raised { message, .. } if self.is_process_ended() => {
                write!(f, "failed permanently: {message}")
            }
            FailureCause::Raised { message, .. } => write!(f, "raised {message}"),
        }
    }
}

impl std::error::Error for TaskFailure {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_traceback_is_found_before_the_other_trailers() {
        let raised = |data| FailureCause::Raised { message: String::new(), data: Bytes::from_static(data) };
        assert_eq!(raised(b"\x01pickle.calls\x05\0\0\0Tbeta\x04\0\0\0Wk\x01\0\0\0K").traceback(), Some("calls"));
        assert_eq!(raised(b"\x01pickle.beta\x04\0\0\0W").traceback(), None);
        assert_eq!(raised(b"calls\xff\0\0\0T").traceback(), None);
    }

    #[test]
    fn long_strings_are_truncated_at_character_boundaries() {
        let long = FailureCause::Error { message: "ä".repeat(10_000), sources: vec!["x".repeat(9_000); 100] };
        let FailureCause::Error { message, sources } = long.shortened() else { panic!("another cause") };
        assert!(message.starts_with('ä') && message.ends_with("(cut)") && message.len() < 8_300);
        assert_eq!((sources.len(), sources[0].len()), (16, 8 * 1024 + " ... (cut)".len()));
        let short = FailureCause::Codec { message: "no".into() };
        assert_eq!(short.clone().shortened(), short);
    }
}
