//! Atomic, durable file writes: write a temporary file, fsync it, and rename it. Neither a crash nor a power failure
//! leaves an empty or truncated file.
//!
//! A rename would lose what writing to the old file keeps. So a new file gets the permissions of the one that it
//! replaces, and a symbolic link stays, while its target is replaced.

use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// The mode of a file that only its owner may read and write.
pub const PRIVATE_MODE: u32 = 0o600;
/// The longest chain of symbolic links, as in Linux.
const LINKS_MAX: usize = 40;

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
    options.write(true).create(true).truncate(true).mode(PRIVATE_MODE);
    let temp_path = path.with_extension("new");
    let new = NewFile { path: path.to_owned(), file: options.open(&temp_path)?, temp_path, is_committed: false };
    new.file().write_all(bytes)?;
    new.put_in_place()
}

/// Creates a directory that only its owner may enter. Its parent must exist.
///
/// # Errors
/// If the directory exists, or cannot be created.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(path)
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
    /// Creates an empty file for `path`, or for its target if it is a symbolic link.
    ///
    /// # Errors
    /// If the file cannot be created, or if `path` names no file.
    pub fn create(path: &Path) -> io::Result<NewFile> {
        let path = follow_links(path)?;
        let Some(name) = path.file_name() else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path names no file"));
        };
        // The name is random, since processes on other machines may write to the same disk.
        let number = RandomState::new().build_hasher().finish();
        let temp_path = path.with_file_name(format!(".{}.{number:016x}.part", name.to_string_lossy()));
        let file = create_replacement(&temp_path, &path)?;
        Ok(NewFile { path, temp_path, file, is_committed: false })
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

/// Creates the file `temp_path` with the permissions of the file `path`, which it will replace. If there is no such
/// file, the umask decides.
///
/// # Errors
/// If `temp_path` exists or cannot be created. A failure leaves nothing behind.
pub fn create_replacement(temp_path: &Path, path: &Path) -> io::Result<File> {
    if !path.is_file() {
        return File::create_new(temp_path);
    }
    // Whoever opens the file before it has its final permissions could read it later.
    let file = OpenOptions::new().write(true).create_new(true).mode(PRIVATE_MODE).open(temp_path)?;
    if let Err(error) = inherit_permissions(&file, path) {
        let _ = fs::remove_file(temp_path);
        return Err(error);
    }
    Ok(file)
}

/// Gives `file` the mode of the file `path`, if there is one, and its owner and group as far as this process may.
///
/// # Errors
/// If the mode cannot be read or set.
pub fn inherit_permissions(file: &File, path: &Path) -> io::Result<()> {
    let old = match fs::metadata(path) {
        Ok(old) if old.is_file() => old,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => return Ok(()),
    };
    // Only root may give a file away, and only members of a group may give it to that group.
    let _ = fchown(file, Some(old.uid()), Some(old.gid())).or_else(|_| fchown(file, None, Some(old.gid())));
    let mut mode = old.mode() & 0o777;
    if file.metadata()?.gid() != old.gid() {
        // The members of the new group were "others" to the old file.
        mode = (mode & 0o707) | ((mode & 0o007) << 3);
    }
    set_mode(file, mode)
}

/// Sets the mode of a file.
///
/// # Errors
/// If the system refuses it. A file system without modes is no error.
pub fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    if file.metadata()?.mode() & 0o777 == mode {
        return Ok(());
    }
    match file.set_permissions(fs::Permissions::from_mode(mode)) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
        outcome => outcome,
    }
}

/// The path of the file that a write to `path` would change or create.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let invalid = |problem: String| io::Error::new(io::ErrorKind::InvalidInput, problem);
    // The system follows the links first, since it refuses some, such as those of other users in /tmp.
    match fs::metadata(path) {
        Ok(old) if !old.is_file() && !old.is_dir() => return Err(invalid("it is not a regular file".to_owned())),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut target = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(next) = fs::read_link(&target) else { break };
        target = target.with_file_name(next);
        if target.parent().is_some_and(|parent| !parent.as_os_str().is_empty() && !parent.is_dir()) {
            return Err(invalid(format!("it is a link to {}, whose directory does not exist", target.display())));
        }
    }
    Ok(target)
}

/// Renames the synced file `temp_path` to `path`, or to its target if it is a symbolic link. The caller must sync the
/// directory of `path`.
///
/// # Errors
/// [`io::ErrorKind::NotFound`] if `temp_path` or the directory of `path` does not exist.
pub fn rename_through_links(temp_path: &Path, path: &Path) -> io::Result<()> {
    let target = follow_links(path)?;
    if target == path {
        return fs::rename(temp_path, path);
    }
    match fs::rename(temp_path, &target) {
        Ok(()) => sync_directory(target.parent().unwrap_or(Path::new("/"))),
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => move_by_copying(temp_path, &target),
        Err(error) => Err(error),
    }
}

/// Moves a file to another file system, with its mode and modification time.
fn move_by_copying(temp_path: &Path, path: &Path) -> io::Result<()> {
    let mut source = File::open(temp_path)?;
    let (metadata, copy) = (source.metadata()?, NewFile::create(path)?);
    set_mode(copy.file(), metadata.mode() & 0o777)?;
    io::copy(&mut source, &mut copy.file())?;
    copy.file().set_modified(metadata.modified()?)?;
    copy.put_in_place()?;
    fs::remove_file(temp_path)
}

/// Like [`put_in_place`], but if `path` is a symbolic link, its target is replaced.
///
/// # Errors
/// Those of [`put_in_place`].
pub fn put_through_links(temp_path: &Path, path: &Path) -> io::Result<()> {
    File::open(temp_path)?.sync_all()?;
    rename_through_links(temp_path, path)?;
    sync_directory(path.parent().unwrap_or(Path::new("/")))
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
    fn a_link_stays_and_its_target_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let (link, target) = (dir.path().join("latest"), dir.path().join("monday"));
        std::os::unix::fs::symlink("monday", &link).unwrap();
        write(&link, b"one").unwrap();
        fs::set_permissions(&target, fs::Permissions::from_mode(0o640)).unwrap();
        let new = NewFile::create(&link).unwrap();
        assert_eq!(new.file().metadata().unwrap().mode() & 0o777, 0o640);
        new.file().write_all(b"two").unwrap();
        new.put_in_place().unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read(&target).unwrap(), b"two");
        assert_eq!(fs::metadata(&target).unwrap().mode() & 0o777, 0o640);
    }

    #[test]
    fn a_private_file_is_owner_only_and_overwrites_a_stale_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity");
        write_private(&path, b"one").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, PRIVATE_MODE);
        fs::write(path.with_extension("new"), "half of a longer one").unwrap();
        write_private(&path, b"two").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
