//! Tasks that list, read and write a node's files for a client. Each targets one node. If that node has left and
//! another runs the task, the result reports it.

use starling_client::CurrentNode;
use starling_core::ids::NodeId;
use starling_macros::task;
use starling_runtime::value::Buffer;

use super::error::FilesError;
use super::listing::{FileEntry, Found};
use super::read;
use super::write;
// A task id depends on how its signature is spelled.
use super::write::DestinationState as Begun;

/// The id of the node that runs this, and its files under `path`.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::tasks")]
pub(super) fn find(path: &str) -> Result<(Option<NodeId>, Found), FilesError> {
    Ok((CurrentNode::get().map(|node| node.node()), read::find(path)?))
}

/// The id of the node that runs this, and those of `paths` that are files there.
#[task(crate = starling_runtime, json = false)]
pub(super) fn find_files(paths: &[String]) -> Result<(Option<NodeId>, Found), FilesError> {
    let mut files = Vec::with_capacity(paths.len());
    for path in paths {
        if let Found::File(file) = read::find(path)? {
            files.push(file);
        }
    }
    Ok((CurrentNode::get().map(|node| node.node()), Found::Files(files)))
}

fn check_node(expected: NodeId) -> Result<(), FilesError> {
    match CurrentNode::get() {
        Some(current) if current.node() != expected => Err(FilesError::NodeGone(expected.to_string())),
        _ => Ok(()),
    }
}

/// The bytes `start..end` of a file; `None` if the file has changed since it was found.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::tasks")]
pub(super) fn read_range(node: NodeId, file: &FileEntry, start: u64, end: u64) -> Result<Option<Buffer>, FilesError> {
    check_node(node)?;
    let Some(open) = read::open_if_unchanged(file)? else { return Ok(None) };
    let bytes = read::read_at(&open, start, end.min(file.size)).map_err(FilesError::io(&*file.path))?;
    let is_complete = bytes.len() as u64 == end.min(file.size).saturating_sub(start).min(read::READ_BYTES_MAX);
    Ok(is_complete.then(|| Buffer::from(bytes)))
}

/// The SHA-256 of a file; `None` if the file has changed since it was found.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::tasks")]
pub(super) fn digest(node: NodeId, file: &FileEntry) -> Result<Option<[u8; 32]>, FilesError> {
    check_node(node)?;
    let Some(open) = read::open_if_unchanged(file)? else { return Ok(None) };
    read::digest(&open).map(Some).map_err(FilesError::io(&*file.path))
}

/// Prepares the node for a file of `size` bytes.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::tasks")]
pub(super) fn put_begin(
    node: NodeId,
    path: &str,
    transfer: u64,
    size: u64,
    overwrite: bool,
    make_directories: bool,
) -> Result<Begun, FilesError> {
    check_node(node)?;
    write::begin(path, transfer, size, overwrite, make_directories, false)
}

/// Like [`fn@put_begin`], for a file that gets a mode at its end.
#[task(crate = starling_runtime, json = false)]
pub(super) fn put_begin_with_mode(
    node: NodeId,
    path: &str,
    transfer: u64,
    size: u64,
    overwrite: bool,
    make_directories: bool,
) -> Result<Begun, FilesError> {
    check_node(node)?;
    write::begin(path, transfer, size, overwrite, make_directories, true)
}

/// Writes a chunk of the file.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::tasks")]
pub(super) fn put_piece(node: NodeId, path: &str, transfer: u64, at: u64, bytes: &Buffer) -> Result<(), FilesError> {
    check_node(node)?;
    write::write_chunk(path, transfer, at, bytes)
}

/// Verifies the SHA-256 and renames the file into place. Returns false on a mismatch.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::tasks")]
pub(super) fn put_end(node: NodeId, path: &str, transfer: u64, sent: [u8; 32], time: u64) -> Result<bool, FilesError> {
    check_node(node)?;
    write::end(path, transfer, sent, time, None)
}

/// Like [`fn@put_end`], and sets the file's mode.
#[task(crate = starling_runtime, json = false)]
pub(super) fn put_end_with_mode(
    node: NodeId,
    path: &str,
    transfer: u64,
    sent: [u8; 32],
    time: u64,
    mode: u32,
) -> Result<bool, FilesError> {
    check_node(node)?;
    write::end(path, transfer, sent, time, Some(mode))
}

/// Sets the mode of a copy that has the right content already.
#[task(crate = starling_runtime, json = false)]
pub(super) fn put_mode(node: NodeId, path: &str, mode: u32) -> Result<(), FilesError> {
    check_node(node)?;
    write::update_mode(path, mode).map_err(FilesError::io(path))
}

/// Removes the partial file.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::tasks")]
pub(super) fn put_abort(node: NodeId, path: &str, transfer: u64) -> Result<(), FilesError> {
    check_node(node)?;
    write::abort(path, transfer);
    Ok(())
}
