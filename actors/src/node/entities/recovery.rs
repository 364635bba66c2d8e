//! The functions of [`crate::backup`] that restore and recover a cluster, with the error type of entities.

use std::path::Path;

use starling_entities::AdminError;

use crate::node::backup::{self, BackupError};

/// As [`backup::restore`].
///
/// # Errors
/// If the backup is not whole, or the directory has a cluster's state or is in use. It then gets no state.
pub fn restore(file: impl AsRef<Path>, data_dir: impl AsRef<Path>) -> Result<(), AdminError> {
    Ok(backup::restore(file, data_dir)?)
}

/// As [`backup::restore_replacing`].
///
/// # Errors
/// As [`restore`], and if the backup is from a release that did not record its cluster.
pub fn restore_replacing(file: impl AsRef<Path>, data_dir: impl AsRef<Path>) -> Result<(), AdminError> {
    Ok(backup::restore_replacing(file, data_dir)?)
}

/// As [`backup::recover`].
///
/// # Errors
/// If the directory has no cluster's state, is damaged, or is in use.
pub fn recover(data_dir: impl AsRef<Path>) -> Result<(), AdminError> {
    Ok(backup::recover(data_dir)?)
}

impl From<BackupError> for AdminError {
    fn from(error: BackupError) -> AdminError {
        match error {
            BackupError::Unavailable(reason) => AdminError::Unavailable(reason),
            BackupError::Incomplete(reason) => AdminError::Refused(reason),
            BackupError::Interrupted => AdminError::Interrupted,
            BackupError::File { path, source } => AdminError::File { path, source },
            BackupError::BadBackup { path, what } => AdminError::BadBackup { path, what },
            BackupError::DataDir(source) => AdminError::DataDir(source),
        }
    }
}
