//! Backups of a cluster's durable state, and new clusters from a backup or from one voter's directory.
//!
//! The process that writes the file gathers the state, so a backup is complete under a leader of protocol 15 too:
//!
//! ```text
//! writing <== leader_link ==  the leader: the table and the ledger, as of one moment
//!         <== snapshots ====  the voters: the latest snapshot of each actor in that ledger
//!         <== a question ===  the leader: the revoked tickets
//! ```
//!
//! `starling_quorum::backup` has the format of the file, and `restoring` reads it into a data directory.

mod leader_link;
mod restoring;
mod writing;

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use starling_client::Cluster;

pub(super) use self::leader_link::serve;
pub use self::restoring::{recover, restore, restore_replacing};
pub(super) use self::writing::write;
use super::{Node, NodeHandle};

/// The reason why a backup, a restore or a recovery has failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant describes its fields")]
#[non_exhaustive]
pub enum BackupError {
    /// The leader or the voters cannot be reached, or do not allow a backup.
    #[error("{0}")]
    Unavailable(String),
    /// Some of the cluster's state cannot be read, so the backup would be incomplete.
    #[error("{0}")]
    Incomplete(String),
    /// The leader was lost, or has not answered in time. Retry.
    #[error("the leader was lost during the backup: try again")]
    Interrupted,
    /// A file cannot be read or written.
    #[error("{}: {source}", .path.display())]
    File { path: PathBuf, source: io::Error },
    /// The file is not a whole backup, or this program cannot restore it. Nothing was changed.
    #[error("{} cannot be restored: {what}", .path.display())]
    BadBackup { path: PathBuf, what: &'static str },
    /// A data directory cannot be used.
    #[error(transparent)]
    DataDir(Box<dyn Error + Send + Sync>),
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |source| BackupError::File { path: path.to_owned(), source }
}

/// Writes a backup of a client's cluster, as [`Node::backup`] does, and returns its size in bytes.
///
/// # Errors
/// An earlier file of this name is then unchanged.
pub async fn create(cluster: &Cluster, path: impl AsRef<Path>) -> Result<u64, BackupError> {
    write(cluster.mesh().clone(), path.as_ref()).await
}

impl Node {
    /// Writes all durable state of the running cluster to a file that only this user can read, and returns its size in
    /// bytes. It needs the cluster's secret.
    ///
    /// The file has the entities, detached jobs, data sets and coordination state as of one moment during the call. It
    /// also has the revoked tickets, and the spawned actors with snapshots that are no older than that moment.
    ///
    /// # Errors
    /// An earlier file of this name is then unchanged.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<u64, BackupError> {
        write(self.mesh().clone(), path.as_ref()).await
    }
}

impl NodeHandle {
    /// As [`Node::backup`].
    ///
    /// # Errors
    /// An earlier file of this name is then unchanged.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<u64, BackupError> {
        write(self.mesh.clone(), path.as_ref()).await
    }
}
