//! Node startup errors. They are defined in this crate because a client can start an embedded cluster.

use std::io;
use std::path::PathBuf;

use starling_link::LinkRefusal;
use starling_quorum::QuorumError;
use starling_runtime::command::command_name;
use starling_runtime::mesh::{MeshError, Multiaddr};
use starling_runtime::recorder::RecordError;
use starling_runtime::secret::{SecretError, WeakSecret};
use starling_runtime::store::StoreStartError;

/// The reasons why a node could not be started. Nothing of it is left running.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The mesh could not be started or joined.
    #[error(transparent)]
    Mesh(#[from] MeshError),
    /// A thread could not be started.
    #[error("a thread could not be started: {0}")]
    Thread(#[from] std::io::Error),
    /// The mesh that was joined at this address has no leader.
    #[error(
        "joined the mesh at {0}, but it has no leader: start a scheduler with `{command} --role scheduler`, or \
         restart the voters that `{command} status` shows as down",
        command = command_name()
    )]
    NoScheduler(Multiaddr),
    /// The scheduler's events cannot be recorded in this file.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The node cannot take part in the quorum.
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    /// A worker has no address to join.
    #[error("a worker needs a node to join: pass --join ADDRESS, such as --join 10.12.0.10:8786")]
    NoJoin,
    /// The scheduler refused the worker.
    #[error("the scheduler refused this node: {0}")]
    Refused(#[from] LinkRefusal),
    /// The worker's memory options cannot be used.
    #[error(transparent)]
    Store(#[from] StoreStartError),
    /// The node would listen at this address, which other machines can reach, and has no secret.
    #[error(
        "a node that listens on {0} needs a secret, or anybody who can reach it could run code: set `NodeConfig::secret`, \
         for example to `Some(ClusterSecret::find(None, None)?.0)`, or start it with `MeshOptions::insecure` to admit \
         everybody"
    )]
    NoSecret(Multiaddr),
    /// The node has no secret of its own, and the user's default secret is missing or unusable.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The node would bootstrap a cluster with a secret that could be guessed.
    #[error("no cluster was started: {0}")]
    WeakSecret(#[from] WeakSecret),
}

/// The reasons why a data directory cannot be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// A file could not be read or written.
    #[error("{}: {source}: the data directory cannot be used; choose another with --data-dir", .path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file with the node's identity is damaged.
    #[error(
        "{} is damaged and holds no node identity: restore it, or start the node as a new one with another --data-dir",
        .0.display()
    )]
    Identity(PathBuf),
    /// Another node uses the directory.
    #[error(
        "the data directory {} is in use by another node: stop that node, or start this one with another --data-dir",
        .0.display()
    )]
    InUse(PathBuf),
}
