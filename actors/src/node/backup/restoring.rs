//! Bootstraps a cluster in a data directory, from a backup or from what the directory has.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::Path;
use std::sync::Arc;

use starling_core::ids::NodeId;
use starling_quorum::backup::{BackupPart, BackupReader, ReadError};
use starling_quorum::{BackupOrigin, Disk, TableStorage, found_anew, lock_directory};
use starling_runtime::mesh::{add_revocations, node_of};
use starling_runtime::secret::TicketId;
use starling_runtime::{unix_time, whole_file};

use super::{BackupError, file_error};
use crate::data_dir::{self, ACCESS_FILE, ClaimedDirectory, QUORUM_DIRECTORY, peers};
use crate::node::snapshots::backup::{SNAPSHOTS_FOLDER, restore_snapshot};

/// The name of the quorum's directory until a backup is restored whole. It has the snapshots too, until they are moved.
const PARTIAL_DIRECTORY: &str = "quorum.partial";

/// Makes a new data directory that of the only voter of a new cluster, which has the content of a
/// [backup](crate::Node::backup). Start a node on it, and let others join with empty directories, or with ones that are
/// restored from the same backup. The call blocks.
///
/// If the new cluster meets the original, one of them stops serving: the new one if the original has served ever since
/// the restore, and otherwise the original.
///
/// # Errors
/// If the backup is not whole, or the directory has a cluster's state or is in use. It then gets no state.
pub fn restore(backup: impl AsRef<Path>, data_dir: impl AsRef<Path>) -> Result<(), BackupError> {
    restore_into(backup.as_ref(), data_dir.as_ref(), false)
}

/// As [`restore`], but the original stops serving when it meets the new cluster, even if it is healthy.
///
/// # Errors
/// As [`restore`], and if the backup is from a release that did not record its cluster.
pub fn restore_replacing(backup: impl AsRef<Path>, data_dir: impl AsRef<Path>) -> Result<(), BackupError> {
    restore_into(backup.as_ref(), data_dir.as_ref(), true)
}

/// Makes the data directory of a stopped node that of the only voter of a new cluster, with all the state that it has.
/// Use it when a majority of the voters is lost for good. Start the node, and let others join with empty directories. The
/// call blocks.
///
/// The last changes may be missing, if this node lagged. The old cluster's other nodes cannot join with their directories.
///
/// # Errors
/// If the directory has no cluster's state, is damaged, or is in use.
pub fn recover(data_dir: impl AsRef<Path>) -> Result<(), BackupError> {
    let (data_dir, quorum) = (data_dir.as_ref(), data_dir.as_ref().join(QUORUM_DIRECTORY));
    quorum.metadata().map_err(file_error(&quorum))?;
    let (_claimed, node) = claim(data_dir)?;
    let founded = found_anew(node, lock(&quorum)?, table_in(&quorum), None, unix_time::now().as_secs());
    founded.map_err(|error| BackupError::DataDir(error.into()))?;
    peers::forget(data_dir).map_err(file_error(data_dir))
}

fn restore_into(backup: &Path, data_dir: &Path, replaces_original: bool) -> Result<(), BackupError> {
    let file = File::open(backup).map_err(file_error(backup))?;
    let (_claimed, node) = claim(data_dir)?;
    let (partial, quorum) = (data_dir.join(PARTIAL_DIRECTORY), data_dir.join(QUORUM_DIRECTORY));
    if quorum.exists() {
        return Err(occupied_error(data_dir));
    }
    // An earlier attempt may have left it.
    let _ = fs::remove_dir_all(&partial);
    let restored = unpack(backup, file, node, &partial, replaces_original)
        .and_then(|revoked| put_in_place(&partial, data_dir, &revoked));
    restored.inspect_err(|_| drop(fs::remove_dir_all(&partial)))?;
    peers::forget(data_dir).map_err(file_error(data_dir))
}

/// Writes the quorum's files and the snapshots into `partial`, and returns the revoked tickets.
fn unpack(
    backup: &Path,
    file: File,
    node: NodeId,
    partial: &Path,
    replaces_original: bool,
) -> Result<Vec<TicketId>, BackupError> {
    let invalid = |what| BackupError::BadBackup { path: backup.to_owned(), what };
    let read_error = |error| match error {
        ReadError::Io(source) => file_error(backup)(source),
        ReadError::Invalid(what) => invalid(what),
    };
    let (disk, table, snapshots) = (lock(partial)?, table_in(partial), partial.join(SNAPSHOTS_FOLDER));
    let mut reader = BackupReader::new(BufReader::new(file)).map_err(read_error)?;
    let mut revoked = Vec::new();
    while let Some(part) = reader.next_part().map_err(read_error)? {
        match part {
            BackupPart::Rows(rows) => {
                let problem = "it has entities, and this binary was built without the feature `entities`";
                table.as_ref().ok_or_else(|| invalid(problem))?.write(0, &rows).map_err(file_error(partial))?;
            }
            BackupPart::Snapshot(bytes) => match restore_snapshot(&snapshots, &bytes) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(invalid("a later release wrote one of its snapshots"));
                }
                written => written.map_err(file_error(&snapshots))?,
            },
            BackupPart::RevokedTickets(ids) => {
                for id in ids {
                    revoked.push(id.parse::<TicketId>().map_err(|_| invalid("the id of a ticket is malformed"))?);
                }
            }
            // The reader keeps these.
            BackupPart::Ledger(_) | BackupPart::End => {}
        }
    }
    let origin = reader.into_origin(replaces_original).map_err(read_error)?;
    check_can_replace(backup, &origin)?;
    let founded = found_anew(node, disk, table, Some(origin), unix_time::now().as_secs());
    founded.map_err(|error| BackupError::DataDir(error.into()))?;
    Ok(revoked)
}

fn check_can_replace(backup: &Path, origin: &BackupOrigin) -> Result<(), BackupError> {
    if origin.replaces_original && origin.lineage.is_none() {
        let problem = format!(
            "{} is from an earlier release, and does not name the cluster to replace: stop that cluster, and restore \
             the backup without replacing",
            backup.display()
        );
        return Err(BackupError::DataDir(problem.into()));
    }
    Ok(())
}

/// Moves the unpacked state into the data directory. The quorum comes last, so that a crash never leaves a cluster
/// that lacks its snapshots or admits a revoked ticket.
fn put_in_place(partial: &Path, data_dir: &Path, revoked: &[TicketId]) -> Result<(), BackupError> {
    if !revoked.is_empty() {
        let access = data_dir.join(ACCESS_FILE);
        add_revocations(&access, revoked).map_err(file_error(&access))?;
    }
    let (unpacked, snapshots) = (partial.join(SNAPSHOTS_FOLDER), data_dir.join(SNAPSHOTS_FOLDER));
    if unpacked.exists() {
        match fs::rename(&unpacked, &snapshots) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => return Err(occupied_error(data_dir)),
            moved => moved.and_then(|()| whole_file::sync_directory(data_dir)).map_err(file_error(&snapshots))?,
        }
    }
    let quorum = data_dir.join(QUORUM_DIRECTORY);
    fs::rename(partial, &quorum).and_then(|()| whole_file::sync_directory(data_dir)).map_err(file_error(&quorum))
}

fn occupied_error(data_dir: &Path) -> BackupError {
    let problem = format!("{} has the state of a cluster: restore into a new directory", data_dir.display());
    BackupError::DataDir(problem.into())
}

/// The storage of the entities in a quorum's directory.
#[cfg(feature = "entities")]
fn table_in(quorum_directory: &Path) -> Option<Arc<dyn TableStorage>> {
    Some(crate::node::entities::storage_in(quorum_directory))
}

#[cfg(not(feature = "entities"))]
fn table_in(_: &Path) -> Option<Arc<dyn TableStorage>> {
    None
}

fn claim(path: &Path) -> Result<(ClaimedDirectory, NodeId), BackupError> {
    let claimed = data_dir::claim_at(path).map_err(|error| BackupError::DataDir(error.into()))?;
    let node = node_of(&claimed.keypair.public().to_peer_id());
    Ok((claimed, node.ok_or_else(|| BackupError::DataDir("the identity has an unsupported type of key".into()))?))
}

fn lock(quorum_directory: &Path) -> Result<Box<dyn Disk>, BackupError> {
    Ok(Box::new(lock_directory(quorum_directory).map_err(|error| BackupError::DataDir(error.into()))?))
}
