//! The errors of a node's process.

use std::path::PathBuf;

/// The errors of launching or restarting a node's process.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LaunchError {
    #[error("--interface and --listen both set the listen address: pass only one of them")]
    ConflictingListenOptions,
    #[error("the workers of --nworkers cannot share a port: use port 0 in --listen")]
    SharedPort,
    #[error("there are fewer ports than workers: pass a range of at least {0}")]
    TooFewPorts(u32),
    #[error("this command needs Python, and {} cannot be started: {source}; pass --python PATH", .python.display())]
    Python { python: PathBuf, source: std::io::Error },
    #[error("there is no interface {name} with an address: this machine has {known}")]
    NoInterface { name: String, known: String },
    #[error("the network interfaces could not be listed: {0}; pass an address with --listen")]
    Interfaces(#[source] std::io::Error),
    #[error("the process id cannot be written to {}: {source}", .path.display())]
    PidFile { path: PathBuf, source: std::io::Error },
    #[error("the node could not be started again after its lifetime: {0}")]
    Restart(#[source] std::io::Error),
    #[error("this program was not called with --nworkers itself: start one process for each worker")]
    MissingNworkersArg,
    #[error("a worker's process could not be started: {0}")]
    StartWorker(#[source] std::io::Error),
    #[error("{failed} of {count} workers have failed: see their errors above")]
    WorkersFailed { failed: usize, count: usize },
}

impl LaunchError {
    /// True for usage errors.
    pub(crate) fn is_usage(&self) -> bool {
        matches!(
            self,
            LaunchError::ConflictingListenOptions
                | LaunchError::SharedPort
                | LaunchError::TooFewPorts(_)
                | LaunchError::NoInterface { .. }
                | LaunchError::MissingNworkersArg
        )
    }
}
