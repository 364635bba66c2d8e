//! The receiving side of a file transfer. Chunks go to a hidden temporary file next to the destination, which is
//! renamed into place once its checksum is verified.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use starling_runtime::unix_time;
use starling_runtime::whole_file;

use super::error::FilesError;
use super::read::digest;

/// The age at which the partial file of an abandoned transfer is removed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The state of a transfer's destination.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum DestinationState {
    /// The destination is free or may be overwritten, and is ready for chunks.
    Ready,
    /// There is a file of another size.
    DifferentSize,
    /// There is a file of the same size, with this SHA-256.
    SameSize([u8; 32]),
    /// This directory does not exist.
    NoDirectory(String),
    /// There is a directory.
    IsDirectory,
}

/// The path of a transfer's temporary file.
pub(super) fn temporary_path(path: &str, transfer: u64) -> PathBuf {
    let path = Path::new(path);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!("{}{transfer:016x}.part", temporary_prefix(&name)))
}

fn temporary_prefix(name: &str) -> String {
    format!(".{name}.starling-")
}

/// Prepares the destination for a file of `size` bytes. Set `has_mode` if [`end`] will get a mode.
pub(super) fn begin(
    path: &str,
    transfer: u64,
    size: u64,
    overwrite: bool,
    make_directories: bool,
    has_mode: bool,
) -> Result<DestinationState, FilesError> {
    let directory = Path::new(path).parent().unwrap_or(Path::new("/"));
    if make_directories {
        fs::create_dir_all(directory).map_err(FilesError::io(directory.display().to_string()))?;
    }
    if !directory.is_dir() {
        return Ok(DestinationState::NoDirectory(directory.display().to_string()));
    }
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => return Ok(DestinationState::IsDirectory),
        Ok(_) if overwrite => {}
        Ok(metadata) if metadata.len() != size => return Ok(DestinationState::DifferentSize),
        Ok(_) => {
            let file = File::open(path).map_err(FilesError::io(path))?;
            return digest(&file).map(DestinationState::SameSize).map_err(FilesError::io(path));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(source) => return Err(FilesError::Io { path: path.to_owned(), source }),
    }
    remove_abandoned(directory, path);
    let temporary = temporary_path(path, transfer);
    // A file that gets its permissions at the end is private until then.
    let mode = if has_mode || Path::new(path).exists() { whole_file::PRIVATE_MODE } else { 0o666 };
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&temporary);
    // This reserves the space, so that a full disk is noticed before anything is sent.
    file.and_then(|file| file.set_len(size)).map_err(FilesError::io(temporary.display().to_string()))?;
    Ok(DestinationState::Ready)
}

fn remove_abandoned(directory: &Path, path: &str) {
    let prefix = temporary_prefix(&Path::new(path).file_name().unwrap_or_default().to_string_lossy());
    let Ok(entries) = fs::read_dir(directory) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let is_temporary = name.to_str().is_some_and(|name| name.starts_with(&prefix) && name.ends_with(".part"));
        let age = entry.metadata().ok().and_then(|metadata| metadata.modified().ok()?.elapsed().ok());
        if is_temporary && age.is_some_and(|age| age > ABANDONED_AFTER) {
            // Another node that shares the disk may have removed the file already.
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Writes a chunk. Chunks may arrive in any order and repeatedly.
pub(super) fn write_chunk(path: &str, transfer: u64, offset: u64, bytes: &[u8]) -> Result<(), FilesError> {
    let temporary = temporary_path(path, transfer);
    let file = OpenOptions::new().write(true).open(&temporary);
    file.and_then(|file| file.write_all_at(bytes, offset)).map_err(FilesError::io(temporary.display().to_string()))
}

/// Renames the file into place if its checksum equals `checksum`. Otherwise removes it and returns false. `mode` is
/// that of the original, if it is known.
pub(super) fn end(
    path: &str,
    transfer: u64,
    checksum: [u8; 32],
    modified_nanos: u64,
    mode: Option<u32>,
) -> Result<bool, FilesError> {
    let temporary = temporary_path(path, transfer);
    let to_error = || FilesError::io(temporary.display().to_string());
    let file = match File::open(&temporary) {
        Ok(file) => file,
        // An earlier attempt has finished, but its result was lost.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let file = File::open(path).map_err(FilesError::io(path))?;
            return Ok(digest(&file).map_err(FilesError::io(path))? == checksum);
        }
        Err(error) => return Err(to_error()(error)),
    };
    if digest(&file).map_err(to_error())? != checksum {
        abort(path, transfer);
        return Ok(false);
    }
    set_time(&file, modified_nanos).map_err(to_error())?;
    set_permissions(&file, Path::new(path), mode).map_err(to_error())?;
    whole_file::put_through_links(&temporary, Path::new(path)).map_err(FilesError::io(path))?;
    Ok(true)
}

/// A copy has the mode of its original, but gives the group and others no more than the file that it replaces.
fn set_permissions(file: &File, path: &Path, mode: Option<u32>) -> io::Result<()> {
    whole_file::inherit_permissions(file, path)?;
    let Some(mode) = mode else { return Ok(()) };
    let allowed = if path.exists() { file.metadata()?.mode() | 0o700 } else { 0o777 };
    whole_file::set_mode(file, mode & allowed & 0o777)
}

/// Gives an existing copy the mode that a replacement would get.
pub(super) fn update_mode(path: &str, mode: u32) -> io::Result<()> {
    let file = File::open(path)?;
    whole_file::set_mode(&file, mode & (file.metadata()?.mode() | 0o700) & 0o777)
}

/// Removes a transfer's temporary file.
pub(super) fn abort(path: &str, transfer: u64) {
    // There is no file if the transfer did not begin.
    let _ = fs::remove_file(temporary_path(path, transfer));
}

fn set_time(file: &File, modified_nanos: u64) -> io::Result<()> {
    file.set_modified(UNIX_EPOCH + Duration::from_nanos(modified_nanos))
}

/// Generates a random transfer id.
pub(super) fn new_transfer_id() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    let mut hash = RandomState::new().build_hasher();
    hash.write_u32(std::process::id());
    hash.write_u128(unix_time::now().as_nanos());
    hash.finish()
}
