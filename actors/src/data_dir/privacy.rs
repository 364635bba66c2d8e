//! Keeps other users out of a node's stored state, whatever the mode of the data directory is.
//!
//! The directory itself keeps its mode, and so do files that are not Starling's: an operator may have chosen both.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The names of Starling's files in a data directory.
const OWN_FILES: &[&str] =
    &["access", "addresses", "cluster", "founded", "identity", "lock", "machine", "peers", "superseded"];
/// The names of Starling's subdirectories in a data directory.
const OWN_DIRECTORIES: &[&str] = &["quorum", "quorum.partial", "snapshots"];

/// The permission bits of the group and of all other users.
const OTHERS_BITS: u32 = 0o077;

/// Takes all access to Starling's files and subdirectories away from other users. Some volumes refuse that, or have no
/// modes, so a failure is only logged.
pub(super) fn restrict_own_files(directory: &Path) {
    let mut first_error = None;
    for name in OWN_FILES.iter().chain(OWN_DIRECTORIES) {
        let path = directory.join(name);
        // A link is followed here, since the node itself follows it, as to a log on another disk.
        let restricted = fs::metadata(&path).and_then(|metadata| {
            // A directory with the name of one of Starling's files is the operator's, and so is the reverse.
            let is_own = metadata.is_dir() == OWN_DIRECTORIES.contains(name);
            if is_own { restrict_tree(&path, &metadata) } else { Ok(()) }
        });
        match restricted {
            Err(error) if error.kind() != io::ErrorKind::NotFound => first_error = first_error.or(Some((path, error))),
            _ => {}
        }
    }
    if let Some((path, error)) = first_error {
        tracing::warn!(path = %path.display(), %error, "stored state cannot be made private, so other users may be able to read it");
    }
}

/// Restricts a file, or a directory with all that it contains. Symbolic links in it are left alone.
fn restrict_tree(path: &Path, metadata: &Metadata) -> io::Result<()> {
    let mode = metadata.permissions().mode();
    let mut outcome = Ok(());
    if mode & OTHERS_BITS != 0 && !metadata.is_symlink() {
        outcome = fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS_BITS));
    }
    if metadata.is_dir() {
        // The files may be this user's even if their directory is not.
        for entry in fs::read_dir(path)? {
            let restricted = entry.and_then(|entry| restrict_tree(&entry.path(), &entry.metadata()?));
            outcome = outcome.and(restricted);
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn only_starlings_own_files_become_private() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = |name| temp_dir.path().join(name);
        for name in ["", "quorum", "photos", "cluster"] {
            fs::create_dir_all(path(name)).unwrap();
            set_mode(&path(name), 0o755);
        }
        for name in ["lock", "quorum/log", "notes.txt"] {
            fs::write(path(name), "").unwrap();
            set_mode(&path(name), 0o664);
        }
        std::os::unix::fs::symlink(path("notes.txt"), path("quorum/link")).unwrap();

        restrict_own_files(temp_dir.path());

        assert_eq!(["quorum", "quorum/log", "lock"].map(|name| mode(&path(name))), [0o700, 0o600, 0o600]);
        assert_eq!(["", "photos", "cluster", "notes.txt"].map(|name| mode(&path(name))), [0o755, 0o755, 0o755, 0o664]);
    }

    #[test]
    fn a_subdirectory_on_another_disk_becomes_private() {
        let (temp_dir, other_disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        set_mode(other_disk.path(), 0o755);
        std::os::unix::fs::symlink(other_disk.path(), temp_dir.path().join("quorum")).unwrap();
        restrict_own_files(temp_dir.path());
        assert_eq!(mode(other_disk.path()), 0o700);
    }
}
