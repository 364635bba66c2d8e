//! Atomic, durable file writes: write a temporary file, fsync it, and rename it. Neither a crash nor a power failure
//! leaves an empty or truncated file.

use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Writes a file under a temporary name and then moves it to `path`, where it replaces an existing file. A failure
/// leaves nothing behind.
///
/// # Errors
/// If the file cannot be written or moved.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = NewFile::create(path)?;
    new.file().write_all(bytes)?;
    new.put_in_place()
}

/// Writes a file that only its owner may read, and moves it to `path`, where it replaces an existing file. No other
/// process may write to the directory at the same time: the temporary name is always the same, so that the next call
/// overwrites what a crash has left.
///
/// # Errors
/// Those of [`write()`].
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let new = NewFile::open(path, path.with_extension("new"), &options)?;
    new.file().write_all(bytes)?;
    new.put_in_place()
}

/// A hidden temporary file in the directory of its destination. It is removed if it is dropped before
/// [`NewFile::put_in_place`].
#[derive(Debug)]
pub struct NewFile {
    path: PathBuf,
    temp_path: PathBuf,
    file: File,
    is_committed: bool,
}

impl NewFile {
    /// Creates an empty file for `path`.
    ///
    /// # Errors
    /// If the file cannot be created, or if `path` names no file.
    pub fn create(path: &Path) -> io::Result<NewFile> {
        let Some(name) = path.file_name() else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path names no file"));
        };
        // The name is random, since processes on other machines may write to the same disk.
        let number = RandomState::new().build_hasher().finish();
        let temp_path = path.with_file_name(format!(".{}.{number:016x}.part", name.to_string_lossy()));
        NewFile::open(path, temp_path, OpenOptions::new().write(true).create_new(true))
    }

    fn open(path: &Path, temp_path: PathBuf, options: &OpenOptions) -> io::Result<NewFile> {
        let file = options.open(&temp_path)?;
        Ok(NewFile { path: path.to_owned(), temp_path, file, is_committed: false })
    }

    /// The file, to be written to.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Atomically renames the file to its destination, replacing any existing file.
    ///
    /// # Errors
    /// Those of [`put_in_place`].
    pub fn put_in_place(mut self) -> io::Result<()> {
        put_in_place(&self.temp_path, &self.path)?;
        self.is_committed = true;
        Ok(())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_committed {
            // The file may have been removed with its directory.
            let _ = fs::remove_file(&self.temp_path);
        }
    }
}

/// Fsyncs the file `temp_path` and renames it to `path` in the same directory, replacing any existing file.
///
/// # Errors
/// If the rename failed, or may not survive a crash.
pub fn put_in_place(temp_path: &Path, path: &Path) -> io::Result<()> {
    File::open(temp_path)?.sync_all()?;
    fs::rename(temp_path, path)?;
    sync_directory(path.parent().unwrap_or(Path::new("/")))
}

/// Fsyncs a directory.
///
/// # Errors
/// If the system reports one. Where directories cannot be synced there is no error.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        // Some network and user-space file systems cannot sync directories, and some directories can be written but not
        // read.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied
            ) =>
        {
            Ok(())
        }
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_atomically() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("report.html");
        write(&path, b"one").unwrap();
        write(&path, b"two").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        let occupied = dir.path().join("folder");
        fs::create_dir_all(occupied.join("inside")).unwrap();
        assert!(write(&occupied, b"three").is_err());
        assert!(write(&dir.path().join("absent/report.html"), b"four").is_err());
        // A name in the working directory has no directory of its own.
        assert!(sync_directory(Path::new("")).is_ok());
        let mut names: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["folder", "report.html"]);
    }

    #[test]
    fn a_private_file_is_owner_only_and_overwrites_a_stale_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity");
        write_private(&path, b"one").unwrap();
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        }
        fs::write(path.with_extension("new"), "half of a longer one").unwrap();
        write_private(&path, b"two").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
