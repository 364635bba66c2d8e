//! What the test and its nodes tell each other, as lines of JSON on the standard streams.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The number of actors.
pub(crate) const JOURNALS: usize = 3;
/// The variable that has a [`Setup`], and makes this program a node.
pub(crate) const SETUP_VARIABLE: &str = "SOAK_NODE";

#[derive(Serialize, Deserialize)]
pub(crate) struct Setup {
    /// The directory of the whole cluster.
    pub(crate) directory: PathBuf,
    pub(crate) index: usize,
    /// The ports of all nodes.
    pub(crate) ports: Vec<u16>,
    /// Identifies this process.
    pub(crate) writer: u32,
}

/// A writer numbers its changes to each journal from 0, and sends each once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ChangeId {
    pub(crate) writer: u32,
    pub(crate) number: u64,
}

/// Consecutive changes of one writer, which a journal has applied in this order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) writer: u32,
    pub(crate) numbers: std::ops::Range<u64>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Order {
    Isolate,
    Heal,
    ShutDown,
    /// Makes a handler of each journal panic.
    PanicJournals,
    /// Asks for [`Report::Journal`] of each journal.
    ReadJournals,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Report {
    Status(Status),
    Outcome { journal: usize, change: ChangeId, outcome: Outcome },
    Journal { journal: usize, runs: Vec<Run> },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    /// The reason why the node is not ready, or may not stop.
    pub(crate) problem: Option<String>,
    pub(crate) is_leader: bool,
    pub(crate) hosted_journals: Vec<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Acknowledged,
    /// This error says that the change was not handled.
    Refused(String),
    /// This error leaves open whether the change was handled.
    Unknown(String),
}
