//! Reads the voters from the files of a node that does not run, without locking or changing them.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use openraft::EntryPayload;
use starling_core::ids::NodeId;

use super::{LOG, SNAPSHOT, files};
use crate::disk::{Disk, MemoryDisk};
use crate::error::QuorumError;

/// The voters according to the last entry in this directory. During a change, those are the old and the new ones. It is
/// empty for a node that belongs to no cluster. The call blocks.
///
/// # Errors
/// The files cannot be read, or are damaged.
pub fn stored_voters(directory: &Path) -> Result<BTreeSet<NodeId>, QuorumError> {
    let log = files::inspect_log(&mut copy_of(directory, LOG)?)?;
    for (entry, _) in log.entries.values().rev() {
        if let EntryPayload::Membership(membership) = &entry.payload {
            return Ok(membership.voter_ids().collect());
        }
    }
    let snapshot = files::read_snapshot(&mut copy_of(directory, SNAPSHOT)?)?;
    Ok(snapshot.map(|(meta, _)| meta.last_membership.voter_ids().collect()).unwrap_or_default())
}

/// A disk with a copy of one file, since opening the real one would lock it.
pub(super) fn copy_of(directory: &Path, name: &str) -> Result<MemoryDisk, QuorumError> {
    let (path, mut disk) = (directory.join(name), MemoryDisk::new());
    match std::fs::read(&path).and_then(|content| disk.replace(name, &content)) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(QuorumError::Io { place: path.display().to_string(), source })
        }
        _ => Ok(disk),
    }
}
