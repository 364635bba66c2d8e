//! The PID file of a node.

use std::path::{Path, PathBuf};

use starling_runtime::whole_file;

use crate::error::launch::LaunchError;

/// A file containing this process's PID. It is removed on drop, unless another process has replaced it.
#[derive(Debug)]
pub(super) struct PidFile {
    path: PathBuf,
    text: String,
}

impl PidFile {
    pub(super) fn write(path: &Path) -> Result<PidFile, LaunchError> {
        let text = format!("{}\n", std::process::id());
        let failed = |source| LaunchError::PidFile { path: path.to_owned(), source };
        whole_file::write(path, text.as_bytes()).map_err(failed)?;
        Ok(PidFile { path: path.to_owned(), text })
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if std::fs::read_to_string(&self.path).is_ok_and(|text| text == self.text) {
            // If removal fails, a stale PID file is left behind.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_contains_the_pid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.pid");
        let _file = PidFile::write(&path).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{}\n", std::process::id()));
    }

    #[test]
    fn the_file_is_removed_on_drop() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.pid");
        drop(PidFile::write(&path).unwrap());
        assert!(!path.exists());
    }

    #[test]
    fn a_file_replaced_by_another_process_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.pid");
        let file = PidFile::write(&path).unwrap();
        std::fs::write(&path, "1\n").unwrap();
        drop(file);
        assert!(path.exists());
    }
}
