//! Founds a cluster in a data directory, from a backup or from what the directory has.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;

use starling_core::ids::NodeId;
use starling_entities::AdminError;
use starling_entities::embed::{self, RedbStorage};
use starling_quorum::{Disk, TableStorage, found_anew, lock_directory};
use starling_runtime::mesh::node_of;
use starling_runtime::unix_time;

use crate::data_dir::{self, ClaimedDirectory, QUORUM_DIRECTORY, peers};

/// The file with the state of entities, in the quorum's directory.
const ENTITIES_FILE: &str = "entities.redb";
/// The name of the quorum's directory until a backup is restored whole.
const PARTIAL_DIRECTORY: &str = "quorum.partial";

pub(in crate::node) fn storage_in(quorum_directory: &Path) -> Arc<dyn TableStorage> {
    Arc::new(RedbStorage::new(quorum_directory.join(ENTITIES_FILE)))
}

/// Makes a new data directory that of the only voter of a new cluster, which has the content of a
/// [backup](starling_entities::EntityAdmin::backup). Start a node on it, and let others join with empty directories, or
/// with ones that are restored from the same backup. The call blocks.
///
/// If the new cluster meets the original, one of them stops serving: the new one if the original has served ever since
/// the restore, and otherwise the original.
///
/// # Errors
/// If the backup is not whole, or the directory has a cluster's state or is in use. It then gets no state.
pub fn restore(backup: impl AsRef<Path>, data_dir: impl AsRef<Path>) -> Result<(), AdminError> {
    restore_into(backup.as_ref(), data_dir.as_ref(), false)
}

/// As [`restore`], but the original stops serving when it meets the new cluster, even if it is healthy.
///
/// # Errors
/// As [`restore`], and if the backup is from a release that did not record its cluster.
pub fn restore_replacing(backup: impl AsRef<Path>, data_dir: impl AsRef<Path>) -> Result<(), AdminError> {
    restore_into(backup.as_ref(), data_dir.as_ref(), true)
}

fn restore_into(backup: &Path, data_dir: &Path, replaces_original: bool) -> Result<(), AdminError> {
    let file = File::open(backup).map_err(file_error(backup))?;
    let (_claimed, node) = claim(data_dir)?;
    let (partial, quorum) = (data_dir.join(PARTIAL_DIRECTORY), data_dir.join(QUORUM_DIRECTORY));
    if quorum.exists() {
        let problem = format!("{} has the state of a cluster: restore into a new directory", data_dir.display());
        return Err(AdminError::DataDir(problem.into()));
    }
    // An earlier attempt may have left it.
    let _ = fs::remove_dir_all(&partial);
    let restored = embed::restore(
        (backup, BufReader::new(file)),
        node,
        lock(&partial)?,
        storage_in(&partial),
        unix_time::now().as_secs(),
        replaces_original,
    );
    restored.inspect_err(|_| drop(fs::remove_dir_all(&partial)))?;
    fs::rename(&partial, &quorum).and_then(|()| File::open(data_dir)?.sync_all()).map_err(file_error(&quorum))?;
    peers::forget(data_dir).map_err(file_error(data_dir))
}

/// Makes the data directory of a stopped node that of the only voter of a new cluster, with all the state that it has.
/// Use it when a majority of the voters is lost for good. Start the node, and let others join with empty directories. The
/// call blocks.
///
/// The last changes may be missing, if this node lagged. The old cluster's other nodes cannot join with their directories.
///
/// # Errors
/// If the directory has no cluster's state, is damaged, or is in use.
pub fn recover(data_dir: impl AsRef<Path>) -> Result<(), AdminError> {
    let (data_dir, quorum) = (data_dir.as_ref(), data_dir.as_ref().join(QUORUM_DIRECTORY));
    quorum.metadata().map_err(file_error(&quorum))?;
    let (_claimed, node) = claim(data_dir)?;
    let founded = found_anew(node, lock(&quorum)?, storage_in(&quorum), None, unix_time::now().as_secs());
    founded.map_err(|error| AdminError::DataDir(error.into()))?;
    peers::forget(data_dir).map_err(file_error(data_dir))
}

fn claim(path: &Path) -> Result<(ClaimedDirectory, NodeId), AdminError> {
    let claimed = data_dir::claim_at(path).map_err(|error| AdminError::DataDir(error.into()))?;
    let node = node_of(&claimed.keypair.public().to_peer_id());
    Ok((claimed, node.ok_or_else(|| AdminError::DataDir("the identity has an unsupported type of key".into()))?))
}

fn lock(quorum_directory: &Path) -> Result<Box<dyn Disk>, AdminError> {
    Ok(Box::new(lock_directory(quorum_directory).map_err(|error| AdminError::DataDir(error.into()))?))
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> AdminError {
    move |source| AdminError::File { path: path.to_owned(), source }
}
