//! The destination of a new Zarr array: checks that it can be written, and commits the array once it is complete.

use std::fs;
use std::io;
use std::path::Path;

use bytes::Bytes;
use starling_files::blobs;
use starling_files::plain::is_url;
use starling_runtime::whole_file::sync_directory;
use tempfile::TempDir;

use super::consolidated;
use crate::error::ArrayError;
use crate::formats::errors::file_error;
use crate::formats::zarr::metadata::{Described, ZarrNode, group_file, inspect_folder};
use crate::formats::zarr::options::ZarrVersion;

/// The parent groups of an array: its ancestor directories, starting at the first whose name ends in `.zarr`.
fn groups_above(target: &str) -> Vec<&str> {
    // In a URL the host is not a directory.
    let begin = if is_url(target) { target.match_indices('/').nth(2).map_or(target.len(), |(at, _)| at) } else { 0 };
    let folders = target.match_indices('/').filter(|(at, _)| *at > begin).map(|(at, _)| &target[..at]);
    folders.skip_while(|folder| !folder.ends_with(".zarr")).collect()
}

/// Fails if a new array cannot be written to `target`. Returns true if existing data must be replaced.
pub(super) fn check(target: &str, version: ZarrVersion, overwrite: bool) -> Result<bool, ArrayError> {
    blobs::check_writable(target)?;
    for above in groups_above(target) {
        match inspect_folder(above)? {
            ZarrNode::Array(_) => {
                return Err(file_error(above, "this is an array, which cannot contain another array"));
            }
            ZarrNode::Group(other) if other != version => {
                return Err(file_error(
                    above,
                    format!("this is a group of another Zarr version: set the version to {other:?}"),
                ));
            }
            ZarrNode::Group(_) | ZarrNode::Nothing => {}
        }
    }
    let problem = match inspect_folder(target)? {
        ZarrNode::Array(_) if overwrite => return Ok(true),
        ZarrNode::Array(_) => "there is an array already: set overwrite to replace it, or choose another path",
        ZarrNode::Group(_) => "there is a group: add a name for the array to the path",
        ZarrNode::Nothing if !is_url(target) && Path::new(target).is_file() => "there is a file: choose another path",
        ZarrNode::Nothing => {
            let names = blobs::names(target)?;
            if names.is_empty() {
                return Ok(false);
            }
            let is_partial_array = names.iter().all(|name| is_chunk(name));
            if is_partial_array && overwrite {
                return Ok(true);
            }
            if is_partial_array {
                "there is an incomplete array: set overwrite to replace it, or choose another path"
            } else {
                "there are other files: choose another path"
            }
        }
    };
    Err(file_error(target, problem))
}

/// True for the names of chunks, and of directories of them.
fn is_chunk(name: &str) -> bool {
    let name = name.trim_end_matches('/');
    name == "c" || !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
}

/// Writes group metadata to the parent directories that lack it.
fn write_groups(target: &str, version: ZarrVersion) -> Result<(), ArrayError> {
    for above in groups_above(target) {
        if inspect_folder(above)? == ZarrNode::Nothing {
            write_files(above, &[group_file(version)])?;
        }
    }
    Ok(())
}

fn write_files(root: &str, files: &[Described]) -> Result<(), ArrayError> {
    for (name, text) in files {
        blobs::write(&format!("{root}/{name}"), Bytes::from(text.clone()))?;
    }
    Ok(())
}

/// Creates a hidden temporary directory next to `target`, with the array's metadata. It is removed on drop.
pub(super) fn create_temp_directory(target: &str, files: &[Described]) -> Result<TempDir, ArrayError> {
    let made = || -> io::Result<TempDir> {
        let path = Path::new(target);
        let (Some(above), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path names no folder"));
        };
        fs::create_dir_all(above)?;
        tempfile::Builder::new().prefix(&format!(".{}.", name.to_string_lossy())).suffix(".part").tempdir_in(above)
    };
    let folder = made().map_err(|error| file_error(target, error.to_string()))?;
    write_files(&folder.path().display().to_string(), files)?;
    Ok(folder)
}

/// Renames the complete array to `target`, replacing any existing array.
pub(super) fn commit_directory(
    folder: &TempDir,
    target: &str,
    version: ZarrVersion,
    overwrite: bool,
) -> Result<(), ArrayError> {
    // Another writer may have used the destination in the meantime.
    check(target, version, overwrite)?;
    write_groups(target, version)?;
    replace(folder.path(), Path::new(target)).map_err(|error| file_error(target, error.to_string()))?;
    consolidated::update(target, version)
}

fn replace(new: &Path, target: &Path) -> io::Result<()> {
    // A non-empty directory cannot be replaced atomically.
    let earlier = target.exists().then(|| new.with_extension("old"));
    if let Some(earlier) = &earlier {
        fs::rename(target, earlier)?;
    }
    if let Err(error) = fs::rename(new, target) {
        if let Some(earlier) = &earlier {
            // The first error is the one to report.
            let _ = fs::rename(earlier, target);
        }
        return Err(error);
    }
    sync_directory(target.parent().unwrap_or(Path::new("/")))?;
    earlier.map_or(Ok(()), fs::remove_dir_all)
}

/// Writes the metadata, which turns the chunks in an object store into an array.
pub(super) fn write_metadata(target: &str, files: &[Described], version: ZarrVersion) -> Result<(), ArrayError> {
    write_groups(target, version)?;
    write_files(target, files)?;
    consolidated::update(target, version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_groups_above_an_array_begin_at_the_folder_with_the_extension() {
        assert_eq!(groups_above("/data/t.zarr/2026/wind"), ["/data/t.zarr", "/data/t.zarr/2026"]);
        assert_eq!(groups_above("s3://b.zarr/t.zarr/wind"), ["s3://b.zarr/t.zarr"]);
        assert!(groups_above("/data/t.zarr").is_empty() && groups_above("s3://b.zarr/wind").is_empty());
    }

    #[test]
    fn chunks_are_recognized_by_their_names() {
        assert!(["c/", "c", "0.0", "12", "0/"].into_iter().all(is_chunk));
        assert!(!["notes.txt", "zarr.json", ".zattrs", "", "data/"].into_iter().any(is_chunk));
    }
}
