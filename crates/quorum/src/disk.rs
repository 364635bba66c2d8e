//! Storage backends: [`DirectoryDisk`] keeps a node's files on disk, and [`MemoryDisk`] keeps them in memory, for tests and
//! for nodes without a data directory.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::error::QuorumError;

/// Durable storage for a few named files. After a successful call the data survives a crash. After a failed call any
/// part of it may have been written. A call that fails for lack of space ([`io::ErrorKind::StorageFull`],
/// [`io::ErrorKind::QuotaExceeded`]) is retried later.
pub trait Disk: Send + 'static {
    /// The file's content; `None` if there is no such file.
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>>;
    /// Replaces the file atomically: after a crash it has either the old or the new content.
    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()>;
    /// Replaces the file's content with one of the same length. A power failure may lose or tear the change.
    fn overwrite(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.replace(name, content)
    }
    /// Appends to the file. A crash may leave a part of the data at its end.
    fn append(&mut self, name: &str, data: &[u8]) -> io::Result<()>;
    /// Truncates the file to `len` bytes.
    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()>;
    /// Deletes the file.
    fn remove(&mut self, _name: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Syncs a write without a meaning, which shows whether an idle disk still works.
    fn probe(&mut self) -> io::Result<()> {
        Ok(())
    }
    /// The path or name of the file, for error messages.
    fn display_path(&self, name: &str) -> String;
    /// Returns whether the calls never block. Otherwise they run on a thread for blocking calls.
    /// Instead of blocking, a fast disk may fail with [`io::ErrorKind::WouldBlock`], and is then polled.
    fn is_fast(&self) -> bool {
        false
    }
}

/// A directory that is locked while this value exists.
#[derive(Debug)]
pub struct DirectoryDisk {
    path: PathBuf,
    /// The files that were last appended to and overwritten, which stay open for the next commit.
    append_file: Option<(String, File)>,
    overwrite_file: Option<(String, File)>,
    /// The open file carries the lock.
    lock: File,
}

impl DirectoryDisk {
    /// Opens and locks the directory, and creates it if it is missing. The error is [`io::ErrorKind::WouldBlock`] if
    /// another process has locked it.
    pub fn open(path: &Path) -> io::Result<DirectoryDisk> {
        if !path.try_exists()? {
            DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            // The directory and its parent may both be new. One that cannot be opened is not.
            let mut ancestors = path.ancestors().skip(1).take(2).filter_map(|ancestor| File::open(ancestor).ok());
            ancestors.try_for_each(|ancestor| ancestor.sync_all())?;
        }
        let lock = create_private().truncate(false).write(true).open(path.join("lock"))?;
        match lock.try_lock() {
            Ok(()) => Ok(DirectoryDisk { path: path.to_owned(), append_file: None, overwrite_file: None, lock }),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }

    /// Closes a file whose name is about to be replaced or removed.
    fn close_file(&mut self, name: &str) {
        self.append_file.take_if(|(open, _)| open == name);
        self.overwrite_file.take_if(|(open, _)| open == name);
    }

    fn append_file(&mut self, name: &str) -> io::Result<&mut File> {
        if self.append_file.as_ref().is_none_or(|(open, _)| open != name) {
            let path = self.path.join(name);
            let is_new = !path.try_exists()?;
            let file = create_private().append(true).open(path)?;
            if is_new {
                self.sync_directory()?;
            }
            self.append_file = Some((name.to_owned(), file));
        }
        let open = self.append_file.as_mut().map(|(_, file)| file);
        open.ok_or_else(|| io::Error::other("the file was closed"))
    }
}

/// The options that create a missing file, which only its owner may read.
fn create_private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.create(true).mode(0o600);
    options
}

/// As [`DirectoryDisk::open`], with an error that names the directory and the remedy.
pub fn lock_directory(path: &Path) -> Result<DirectoryDisk, QuorumError> {
    let place = path.display().to_string();
    DirectoryDisk::open(path).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => QuorumError::InUse { place },
        _ => QuorumError::Io { place, source },
    })
}

impl Disk for DirectoryDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match std::fs::read(self.path.join(name)) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.close_file(name);
        // The runtime's `whole_file` does the same, but this crate does not depend on the runtime, and `core`, on which
        // both depend, touches no files.
        let temp_path = self.path.join(format!("{name}.new"));
        let written = create_private().write(true).truncate(true).open(&temp_path).and_then(|mut file| {
            file.write_all(content)?;
            file.sync_all()
        });
        if written.is_err() {
            // The partial file uses space on a disk that may be full.
            drop(std::fs::remove_file(&temp_path));
        }
        written?;
        std::fs::rename(&temp_path, self.path.join(name))?;
        self.sync_directory()
    }

    fn overwrite(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        let open = match self.overwrite_file.take().filter(|(open, _)| open == name) {
            Some(open) => open,
            None => (name.to_owned(), create_private().truncate(false).write(true).open(self.path.join(name))?),
        };
        let (_, file) = self.overwrite_file.insert(open);
        // No other step of a commit would notice that the data directory has been deleted.
        if file.metadata()?.nlink() == 0 {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("the file {name} has been deleted")));
        }
        file.write_all_at(content, 0)
    }

    fn append(&mut self, name: &str, data: &[u8]) -> io::Result<()> {
        let file = self.append_file(name)?;
        file.write_all(data)?;
        file.sync_data()
    }

    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()> {
        let file = self.append_file(name)?;
        file.set_len(len)?;
        file.sync_all()
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.close_file(name);
        std::fs::remove_file(self.path.join(name))?;
        self.sync_directory()
    }

    fn probe(&mut self) -> io::Result<()> {
        self.lock.rewind()?;
        self.lock.write_all(b"\n")?;
        self.lock.sync_data()
    }

    fn display_path(&self, name: &str) -> String {
        self.path.join(name).display().to_string()
    }
}

/// Files in memory. Clones share the files, so that a test can restart a node on the files of a stopped one.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<BTreeMap<String, Vec<u8>>>>);

// Unwind safety is part of the public API, and the locks of `parking_lot` lack it.
impl std::panic::RefUnwindSafe for MemoryDisk {}
impl std::panic::UnwindSafe for MemoryDisk {}

impl MemoryDisk {
    /// Creates an empty set of files.
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.0.lock()
    }
}

impl fmt::Debug for MemoryDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.files().iter().map(|(name, content)| (name, content.len()))).finish()
    }
}

impl Disk for MemoryDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.files().get(name).cloned())
    }

    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.files().insert(name.to_owned(), content.to_vec());
        Ok(())
    }

    fn append(&mut self, name: &str, data: &[u8]) -> io::Result<()> {
        self.files().entry(name.to_owned()).or_default().extend_from_slice(data);
        Ok(())
    }

    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        self.files().entry(name.to_owned()).or_default().truncate(len);
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.files().remove(name);
        Ok(())
    }

    fn display_path(&self, name: &str) -> String {
        format!("{name} in memory")
    }

    fn is_fast(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overwrite_fails_once_the_directory_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = DirectoryDisk::open(directory.path()).unwrap();
        disk.overwrite("acknowledged", b"1").unwrap();
        directory.close().unwrap();
        assert_eq!(disk.overwrite("acknowledged", b"2").unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
