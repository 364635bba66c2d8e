//! Backups, as far as they concern entities. The coordinator sends the rows and the ledger, and the node's
//! [environment](crate::embed::Environment::back_up) adds the rest and writes the file.

use std::path::Path;

use starling_quorum::backup::BackupPart;

use super::wire::{AdminRequest, AdminResponse};
use super::{AdminError, EntityAdmin, receive};
use crate::environment::Connection;

/// The rows and the ledger of a backup, as they arrive from the coordinator.
pub struct BackupStream(Connection);

impl BackupStream {
    /// The next part. The last one is [`BackupPart::End`].
    pub async fn next_part(&mut self) -> Result<BackupPart, AdminError> {
        match receive(&mut self.0).await? {
            AdminResponse::Backup(part) => Ok(part),
            _ => Err(AdminError::Interrupted),
        }
    }
}

impl EntityAdmin {
    /// Writes a backup of the whole cluster, as `Node::backup` does, and returns its size. The entities are as they were
    /// at one moment during the call, while the cluster keeps running.
    ///
    /// # Errors
    /// An earlier file of this name is then unchanged.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<u64, AdminError> {
        let backup = (self.back_up)(path.as_ref().to_owned());
        backup.await
    }

    /// Asks the coordinator for the rows and the ledger.
    #[doc(hidden)]
    pub async fn backup_stream(&self) -> Result<BackupStream, AdminError> {
        Ok(BackupStream(self.open(&AdminRequest::Backup).await?))
    }
}
