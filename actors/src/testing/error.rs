//! The errors of a test cluster.

use std::io;
use std::time::Duration;

use starling_client::NodeError;

/// The errors of a [`TestCluster`](super::TestCluster).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TestClusterError {
    /// A node has not started. It can be restarted, unless it was new.
    #[error("node {index} could not start: {source}")]
    #[non_exhaustive]
    Start {
        /// The node's index.
        index: usize,
        /// The cause.
        source: Box<NodeError>,
    },
    /// The system has refused a temporary directory, or the threads of a node.
    #[error("a directory or a runtime for the test cluster could not be created: {0}")]
    Io(#[from] io::Error),
    /// The cluster has not reached the awaited state.
    #[error("after {waited:?}, {problem}: heal or restart nodes until a majority of the voters is connected")]
    #[non_exhaustive]
    Timeout {
        /// The time that the call has waited.
        waited: Duration,
        /// What was missing at the end.
        problem: String,
    },
}
