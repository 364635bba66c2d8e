//! Errors of Python processes and of the protocol with them.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use starling_client::ClusterError;
use starling_core::failure::FailureCause;

use crate::memory::OverLimit;

/// Errors of talking to a Python process.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The node was started without a Python interpreter.
    #[error("this node runs no Python: start it with `--python PATH`, where PATH is an interpreter that has starling")]
    NoPython,
    /// The interpreter could not be started.
    #[error("{} cannot be started: {source}; name an interpreter with --python", .python.display())]
    Start {
        /// The interpreter.
        python: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The interpreter exited before it was ready.
    #[error(
        "{} ended before it ran a task ({status}): install this release of Starling's Python package for it; its own \
         message is in the node's log",
        .python.display()
    )]
    NotReady {
        /// The interpreter.
        python: PathBuf,
        /// The exit code or signal.
        status: ExitStatus,
    },
    /// Too many tasks of this node wait for others.
    #[error("{count} Python tasks run or wait on this node, which is the limit: let fewer tasks wait for others")]
    TooManyProcesses {
        /// The number of tasks.
        count: usize,
    },
    /// The task's process has exited.
    #[error("the task's process ended ({status}): it called os._exit, crashed, or was killed for lack of memory")]
    Ended {
        /// The exit code or signal.
        status: ExitStatus,
    },
    /// The task's process was killed, so that its worker stays within the memory limit.
    #[error("{0}")]
    OverLimit(OverLimit),
    /// The node is shutting down, and starts no more processes.
    #[error("the task's node has ended its Python processes")]
    Closed,
    /// The process that held an unpicklable input has exited.
    #[error("the process that held an input of the task has ended")]
    InputLost,
    /// An actor, or a result that cannot be pickled, cannot be kept on this worker.
    #[error("{0}")]
    State(String),
    /// The task was cancelled, or ran out of time.
    #[error("the task was cancelled")]
    Cancelled,
    /// The other process violated the protocol.
    #[error("the Python process broke the protocol, and sent {0}")]
    Protocol(String),
    /// The socket or shared memory failed.
    #[error("the connection to a Python process failed: {0}")]
    Io(#[from] io::Error),
    /// The task's node has no connection to its scheduler.
    #[error(transparent)]
    Cluster(Box<ClusterError>),
}

impl From<ClusterError> for HostError {
    fn from(error: ClusterError) -> HostError {
        HostError::Cluster(Box::new(error))
    }
}

impl HostError {
    /// The failure of a task that could not be run because of this error.
    pub(crate) fn into_cause(self) -> FailureCause {
        match self {
            HostError::Cancelled => FailureCause::Cancelled,
            HostError::Ended { .. } | HostError::OverLimit(_) | HostError::Closed | HostError::InputLost => {
                FailureCause::process_ended(self.to_string())
            }
            other => FailureCause::Error { message: other.to_string(), sources: Vec::new() },
        }
    }
}

/// The failure codes, which match those in Python's `errors.py`.
pub(crate) mod reason {
    pub(crate) const RAISED: u8 = 1;
    pub(crate) const CANCELLED: u8 = 2;
    pub(crate) const TIMED_OUT: u8 = 3;
    pub(crate) const WORKERS_LOST: u8 = 4;
    pub(crate) const PROCESS_ENDED: u8 = 5;
    pub(crate) const CLUSTER_LOST: u8 = 6;
    pub(crate) const OTHER: u8 = 7;
}
