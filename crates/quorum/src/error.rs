//! The errors of this crate.

use std::io;

use starling_core::ids::NodeId;
use thiserror::Error;

/// The reason why a node cannot take part in the quorum.
#[derive(Debug, Error)]
pub enum QuorumError {
    /// Another process uses the directory.
    #[error(
        "the data directory {place} is in use by another process: stop that process, or start this node with another \
         --data-dir"
    )]
    InUse {
        /// The directory.
        place: String,
    },
    /// A file could not be read or written. The failed write was not acknowledged to any node.
    #[error("{place}: {source}")]
    Io {
        /// The file.
        place: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A file is corrupt. Nothing was changed.
    #[error(
        "{place} is damaged ({what}): this node has acknowledged its contents to others, so it must not vote without \
         it: while the other voters run, start the node as a new one, with another --data-dir and with --join of one of \
         them; without them, use `recover` on an intact directory, or `restore` a backup"
    )]
    Damaged {
        /// The file.
        place: String,
        /// A description of the damage.
        what: String,
    },
    /// The files belong to another node. Nothing was changed.
    #[error("{place} belongs to node {node}, not to this one: start this one with another --data-dir")]
    OtherNode {
        /// The file.
        place: String,
        /// The node that wrote it.
        node: NodeId,
    },
    /// The node already has a log, so it cannot bootstrap a new cluster.
    #[error("this node already belongs to a cluster, so it cannot bootstrap a new one")]
    NotNew,
    /// The settings contradict each other or are out of range.
    #[error("quorum settings: {0}")]
    Config(&'static str),
    /// The node has stopped.
    #[error("the quorum has stopped: {0}")]
    Stopped(String),
}

/// The reason why an entry was not added to the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// Another node leads, or none does. The entry was not added. If this node was deposed after it had sent the entry,
    /// the entry may still be added.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// The entry is larger than [`ENTRY_BYTES_MAX`](starling_core::ledger::ENTRY_BYTES_MAX). It was not added.
    #[error("the entry has {bytes} bytes, more than the limit for replicated metadata")]
    TooLarge {
        /// Its encoded size.
        bytes: usize,
    },
    /// Too few voters have answered in time. The entry may still be added later.
    #[error("no quorum: too few voters have answered in time")]
    NoQuorum,
    /// The leader's disk is full. The entry may still be added once there is free space.
    #[error("the leader's disk is full; try again once it has free space: {0}")]
    Full(String),
    /// The node has stopped. The entry may have been added.
    #[error("the quorum has stopped")]
    Closed,
}

/// The reason why a request got no answer.
#[derive(Debug, Error)]
#[error("{0}")]
pub struct TransportError(pub String);
