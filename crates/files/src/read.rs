//! Worker-side listing, reading and checksumming of local files.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use sha2::{Digest, Sha256};
use starling_runtime::executor::stop_if_cancelled;

use super::error::FilesError;
use super::listing::{FileEntry, Found};
use super::stamp::{modified, same_time};

/// The largest number of files in a node's listing.
pub const FILES_MAX: usize = 250_000;
/// The largest number of directory entries that a node checks for one listing.
const ENTRIES_MAX: usize = 10 * FILES_MAX;
/// The largest depth of directories. Deeper ones are probably a loop of symbolic links.
const DEPTH_MAX: usize = 64;
/// The largest number of bytes that are read over the mesh at once.
pub const READ_BYTES_MAX: u64 = 16 << 20;
/// The number of bytes that a checksum reads at once.
const DIGEST_BYTES: usize = 1 << 20;

/// Finds the files under `path` on this node: a file, all files below a directory, or those that a pattern matches. An
/// existing path is taken literally, even with `*` in its name.
pub(super) fn find(path: &str) -> Result<Found, FilesError> {
    if !Path::new(path).is_absolute() {
        return Err(FilesError::Relative { path: path.to_owned() });
    }
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            let mut walk = DirectoryWalk { root: path, files: Vec::new(), entries: 0 };
            walk.directory(Path::new(path), 0)?;
            walk.files.sort_unstable_by(|a, b| a.path.cmp(&b.path));
            Ok(Found::Files(walk.files))
        }
        Ok(metadata) => Ok(Found::File(entry(Path::new(path), &metadata)?)),
        Err(error) if is_absent(&error) && path.contains(['*', '?', '[']) => find_matching(path),
        Err(error) if is_absent(&error) => Ok(Found::Nothing),
        Err(source) => Err(FilesError::Io { path: path.to_owned(), source }),
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn find_matching(pattern: &str) -> Result<Found, FilesError> {
    let invalid = |message: String| FilesError::Pattern { pattern: pattern.to_owned(), message };
    let mut files = Vec::new();
    for (number, path) in glob::glob(pattern).map_err(|error| invalid(error.to_string()))?.enumerate() {
        let path = path.map_err(|error| FilesError::Io {
            path: error.path().display().to_string(),
            source: io::Error::from(error.error().kind()),
        })?;
        if files.len() >= FILES_MAX || number >= ENTRIES_MAX {
            return Err(FilesError::TooMany { path: pattern.to_owned(), limit: FILES_MAX });
        }
        // A file that was removed meanwhile is left out.
        if let Ok(metadata) = fs::metadata(&path)
            && metadata.is_file()
        {
            files.push(entry(&path, &metadata)?);
        }
    }
    files.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(if files.is_empty() { Found::Nothing } else { Found::Files(files) })
}

struct DirectoryWalk<'a> {
    root: &'a str,
    files: Vec<FileEntry>,
    entries: usize,
}

impl DirectoryWalk<'_> {
    fn directory(&mut self, path: &Path, depth: usize) -> Result<(), FilesError> {
        let to_error = |source| FilesError::Io { path: path.display().to_string(), source };
        if depth > DEPTH_MAX {
            return Err(to_error(io::Error::other("directories are nested more than 64 levels deep")));
        }
        for child in fs::read_dir(path).map_err(to_error)? {
            stop_if_cancelled();
            let child = child.map_err(to_error)?.path();
            self.entries += 1;
            if self.files.len() >= FILES_MAX || self.entries > ENTRIES_MAX {
                return Err(FilesError::TooMany { path: self.root.to_owned(), limit: FILES_MAX });
            }
            match fs::metadata(&child) {
                Ok(metadata) if metadata.is_dir() => self.directory(&child, depth + 1)?,
                Ok(metadata) if metadata.is_file() => self.files.push(entry(&child, &metadata)?),
                // Devices, sockets, broken links and removed files have no data.
                Ok(_) => {}
                Err(error) if is_absent(&error) => {}
                Err(source) => return Err(FilesError::Io { path: child.display().to_string(), source }),
            }
        }
        Ok(())
    }
}

fn entry(path: &Path, metadata: &Metadata) -> Result<FileEntry, FilesError> {
    let path = path.to_str().ok_or_else(|| FilesError::NotUtf8 { path: path.display().to_string() })?;
    Ok(FileEntry { path: path.to_owned(), size: metadata.len(), modified: modified(metadata) })
}

/// Opens a file. Returns `None` if it has changed since it was found.
pub(super) fn open_if_unchanged(file: &FileEntry) -> Result<Option<File>, FilesError> {
    let open = match File::open(&file.path) {
        Err(error) if is_absent(&error) => return Ok(None),
        open => open.map_err(FilesError::io(&*file.path))?,
    };
    let metadata = open.metadata().map_err(FilesError::io(&*file.path))?;
    let is_unchanged = metadata.len() == file.size && same_time(modified(&metadata), file.modified);
    Ok(is_unchanged.then_some(open))
}

/// Reads the bytes `start..end` of an open file. The result is shorter if the file ends earlier.
pub(super) fn read_at(file: &File, start: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; end.saturating_sub(start).min(READ_BYTES_MAX) as usize];
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], start + filled as u64) {
            Ok(0) => break,
            Ok(nread) => filled += nread,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}

/// The SHA-256 of the whole file.
pub(super) fn digest(file: &File) -> io::Result<[u8; 32]> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; DIGEST_BYTES];
    let mut offset = 0;
    loop {
        stop_if_cancelled();
        match file.read_at(&mut buffer, offset) {
            Ok(0) => return Ok(hash.finalize().into()),
            Ok(nread) => {
                hash.update(&buffer[..nread]);
                offset += nread as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
