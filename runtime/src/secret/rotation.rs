//! Replaces the secret in its file after a rotation, so that the node's next start finds the new one.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{Authority, ClusterSecret, SecretError, write_private};
use crate::whole_file::put_in_place;

/// Why a rotated secret could not be saved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SaveError {
    #[error("its secret does not come from a file")]
    NoFile,
    #[error("{0} holds another secret by now")]
    Changed(PathBuf),
    #[error("{0} cannot be read")]
    Unreadable(PathBuf, #[source] SecretError),
    #[error("{0} cannot be replaced: {1}")]
    Io(PathBuf, #[source] io::Error),
}

impl ClusterSecret {
    /// Writes this secret or ticket over its predecessor, whose authority is among the `retired` ones. The predecessor
    /// stays beside it as `FILE.previous`, and earlier ones as `FILE.previous-KEY`, since other clusters may use them.
    /// Several processes may do this at once.
    pub(crate) fn replace_in_file(&self, retired: &[Authority]) -> Result<(), SaveError> {
        let path = self.file.as_ref().ok_or(SaveError::NoFile)?;
        let stored = ClusterSecret::read(path).map_err(|error| SaveError::Unreadable(path.clone(), error))?;
        let id = |secret: &ClusterSecret| secret.ticket().map(|ticket| ticket.id());
        if stored.authority() == self.authority() {
            return Ok(());
        }
        if !retired.contains(&stored.authority()) || id(&stored) != id(self) {
            return Err(SaveError::Changed(path.clone()));
        }
        let replace = || {
            let path = fs::canonicalize(path)?;
            let metadata = fs::metadata(&path)?;
            let previous = path.with_added_extension("previous");
            if let Some(older) = ClusterSecret::read(&previous).ok().filter(|older| *older != stored) {
                let [a, b, c, d, ..] = older.authority().0.0;
                let name = format!("previous-{:08x}", u32::from_be_bytes([a, b, c, d]));
                write_with_permissions(&path.with_added_extension(name), &older, &metadata)?;
            }
            write_with_permissions(&previous, &stored, &metadata)?;
            write_with_permissions(&path, self, &metadata)
        };
        replace().map_err(|error| SaveError::Io(path.clone(), error))
    }
}

/// Writes a file with the owner, group and mode of another.
fn write_with_permissions(path: &Path, secret: &ClusterSecret, template: &fs::Metadata) -> io::Result<()> {
    let temp_path = path.with_file_name(format!(".secret-{:016x}", rand::random::<u64>()));
    let written = write_private(&temp_path, secret.to_text()).and_then(|()| {
        #[cfg(unix)]
        {
            use std::os::unix::fs::{MetadataExt, chown};
            chown(&temp_path, Some(template.uid()), Some(template.gid()))?;
        }
        fs::set_permissions(&temp_path, template.permissions())?;
        put_in_place(&temp_path, path)
    });
    written.inspect_err(|_| drop(fs::remove_file(&temp_path)))
}
