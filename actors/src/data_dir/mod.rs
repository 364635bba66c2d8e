//! The data directory, which persists a node's identity, its Raft log, its `peers` and actors' snapshots across
//! restarts. This module imports nothing else from the crate.

pub(crate) mod addresses;
mod cluster;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub(crate) mod joining;
pub(crate) mod lease_holders;
mod machine;
pub(crate) mod peers;
mod privacy;
mod skipped;
pub(crate) mod stored;
pub(crate) mod superseded;

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use starling_client::DataError;
use starling_runtime::mesh::identity::Keypair;
use starling_runtime::whole_file;
use tokio::time::{Instant, sleep};

use self::addresses::RecordedAddresses;
pub(crate) use self::cluster::{ClusterLabel, has_state};
use self::joining::RunningCluster;
pub use self::skipped::{SkipReason, SkippedDirectory};

/// The location of a node's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDir {
    /// This directory, which no other node may use at the same time.
    At(PathBuf),
    /// The first numbered subdirectory of this directory that no other node and no other machine uses. It suits several
    /// nodes with the same options on one machine.
    FirstFree(PathBuf),
}

impl DataDir {
    /// Makes the location specific to this machine, for shared file systems such as NFS home directories. Returns the
    /// directory itself or, if another machine owns it, a sibling with this machine's hostname as a suffix.
    ///
    /// The directory belongs to the first machine that uses it, unless another one is using it at that moment. That
    /// also holds for a directory of an earlier release, which does not name its machine. It is created if it does not
    /// exist.
    #[must_use]
    pub fn of_machine(self) -> DataDir {
        match self {
            DataDir::At(path) => DataDir::At(machine::choose_directory(&path, machine::name().as_deref())),
            DataDir::FirstFree(base) => DataDir::FirstFree(base),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        let (DataDir::At(path) | DataDir::FirstFree(path)) = self;
        path
    }

    fn name(&self) -> Option<String> {
        Some(self.path().file_name()?.to_string_lossy().into_owned())
    }

    /// What a claimed directory has recorded, for the node to update. `default` is set unless the user has chosen it.
    pub(crate) fn addresses_in(directory: &Path, default: Option<&DataDir>) -> RecordedAddresses {
        // The addresses of a worker's former cluster say nothing about the vote that it may get.
        let mut recorded =
            if has_state(directory) { RecordedAddresses::read(directory) } else { RecordedAddresses::default() };
        if let Some(default) = default {
            recorded.default_name = default.name();
        }
        recorded
    }

    /// The directories that may be used, the preferred one first. Only a default directory has a `label`.
    fn candidates(&self, label: Option<&ClusterLabel>, running: Option<&RunningCluster>) -> Vec<PathBuf> {
        let base_paths = match self {
            DataDir::At(path) => vec![path.clone()],
            DataDir::FirstFree(base) => (1..=NUMBERED_DIRS_MAX).map(|number| base.join(number.to_string())).collect(),
        };
        match label {
            Some(label) => joining::candidates(label, &base_paths, running),
            None => base_paths,
        }
    }

    /// The candidates without the default directories that are superseded.
    fn usable_candidates(&self, label: Option<&ClusterLabel>, running: Option<&RunningCluster>) -> Vec<PathBuf> {
        let mut candidates = self.candidates(label, running);
        if let Some(label) = label {
            candidates.retain(|path| !superseded::is_marked(path));
            if candidates.is_empty() {
                candidates.extend(joining::unused_tagged_path(label, self.path()));
            }
        }
        candidates
    }
}

/// The longest wait for a directory that is in use.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between attempts to lock a directory.
pub(crate) const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The largest number of numbered subdirectories that are tried.
const NUMBERED_DIRS_MAX: u32 = 256;
/// The name of the locked file. Its modification time is that of the last start with a quorum.
const LOCK_FILE: &str = "lock";
/// The name of the directory with the files of the quorum.
pub(crate) const QUORUM_DIRECTORY: &str = "quorum";
/// The name of the file with the revoked tickets.
pub(crate) const ACCESS_FILE: &str = "access";
/// The name of the file with the node's key pair.
const IDENTITY_FILE: &str = "identity";
/// The name and the size of the file that tests for free space. The first files of a quorum take less.
const SPACE_TEST_FILE: &str = "space-test";
const SPACE_TEST_BYTES: usize = 64 * 1024;

/// A directory that no other node can use before this value is dropped.
#[derive(Debug)]
pub(crate) struct ClaimedDirectory {
    pub(crate) path: PathBuf,
    /// The node's identity, generated when the directory is first used.
    pub(crate) keypair: Keypair,
    /// The locked file.
    lock: File,
}

impl ClaimedDirectory {
    /// Reserves a default directory for the cluster that is about to store its state there.
    pub(crate) fn reserve_for(&self, cluster: &ClusterLabel) {
        // The disk may be full, which does not keep a node from resuming.
        if let Err(error) = cluster.write_label(&self.path).and_then(|()| self.lock.set_modified(SystemTime::now())) {
            tracing::warn!(directory = %self.path.display(), %error, "another cluster may resume this data directory");
        }
        // A node with another `--listen` adopts only a directory that names its host.
        machine::claim_for_machine(&self.path, machine::name().as_deref());
    }

    /// Fails if the disk or the quota has no room for the files of a quorum.
    pub(crate) fn check_space(&self) -> Result<(), DataError> {
        let path = self.path.join(SPACE_TEST_FILE);
        let written = whole_file::write_private(&path, &vec![1; SPACE_TEST_BYTES]);
        written.and_then(|()| std::fs::remove_file(&path)).map_err(|source| DataError::Io { path, source })
    }
}

/// Claims a directory. Retries briefly if it is in use, because a killed process may not have exited yet. With a
/// `cluster`, skips the directories of other clusters, and those that are superseded.
pub(crate) async fn claim_with_retry(
    directory: &DataDir,
    cluster: Option<&ClusterLabel>,
    running: Option<&RunningCluster>,
) -> Result<ClaimedDirectory, DataError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match claim(directory, cluster, running) {
            Err(DataError::InUse(_)) if Instant::now() < deadline => sleep(LOCK_RETRY_INTERVAL).await,
            outcome => return outcome,
        }
    }
}

/// Claims a directory, and creates it if it does not exist.
fn claim(
    directory: &DataDir,
    cluster: Option<&ClusterLabel>,
    running: Option<&RunningCluster>,
) -> Result<ClaimedDirectory, DataError> {
    let candidates = directory.usable_candidates(cluster, running);
    match directory {
        DataDir::At(path) => claim_at(candidates.first().unwrap_or(path)),
        DataDir::FirstFree(base) => {
            let mut last_error = DataError::InUse(base.clone());
            let machine = machine::name();
            for candidate in candidates {
                match lock(&candidate) {
                    Err(error @ DataError::InUse(_)) => last_error = error,
                    Ok(lock) if machine::claim_for_machine(&candidate, machine.as_deref()) => {
                        return open_claimed(&candidate, lock);
                    }
                    Ok(_) => {}
                    Err(error) => return Err(error),
                }
            }
            Err(last_error)
        }
    }
}

/// Claims this very directory, and creates it if it does not exist.
pub(crate) fn claim_at(directory: &Path) -> Result<ClaimedDirectory, DataError> {
    open_claimed(directory, lock(directory)?)
}

fn open_claimed(directory: &Path, lock: File) -> Result<ClaimedDirectory, DataError> {
    privacy::restrict_own_files(directory);
    // A voter that has forgotten its votes and its log must not take part under its old id.
    if !cluster::has_state(directory) && !peers::read(directory).is_empty() {
        tracing::warn!(directory = %directory.display(), "the quorum's files are gone, so this node starts as a new one");
        let _ = std::fs::remove_file(directory.join(IDENTITY_FILE));
    }
    Ok(ClaimedDirectory { keypair: identity(directory)?, path: directory.to_owned(), lock })
}

/// Locks a directory, and creates it if it does not exist.
pub(crate) fn lock(directory: &Path) -> Result<File, DataError> {
    let path = directory.join(LOCK_FILE);
    let io_error = |source| DataError::Io { path: path.clone(), source };
    let mut builder = DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(directory).map_err(io_error)?;
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(whole_file::PRIVATE_MODE);
    let lock = options.open(&path).map_err(io_error)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(DataError::InUse(directory.to_owned())),
        Err(TryLockError::Error(error)) => Err(io_error(error)),
    }
}

/// Reads the key pair from a directory, or generates one if there is none.
fn identity(directory: &Path) -> Result<Keypair, DataError> {
    let path = directory.join(IDENTITY_FILE);
    let io_error = |source| DataError::Io { path: path.clone(), source };
    match std::fs::read(&path) {
        Ok(bytes) => Keypair::from_protobuf_encoding(&bytes).map_err(|_| DataError::Identity(path.clone())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let keypair = Keypair::generate_ed25519();
            let bytes = keypair.to_protobuf_encoding().map_err(|error| io_error(io::Error::other(error)))?;
            whole_file::write_private(&path, &bytes).map_err(io_error)?;
            Ok(keypair)
        }
        Err(error) => Err(io_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(directory: &DataDir) -> Result<ClaimedDirectory, DataError> {
        super::claim(directory, None, None)
    }

    #[test]
    fn the_identity_is_persistent_and_private() {
        let temp_dir = tempfile::tempdir().unwrap();
        let directory = temp_dir.path().join("a/b");
        let first = claim(&DataDir::At(directory.clone())).unwrap().keypair;
        assert_eq!(claim(&DataDir::At(directory.clone())).unwrap().keypair.public(), first.public());
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            let mode = std::fs::metadata(directory.join("identity")).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
    }

    #[test]
    fn a_directory_has_one_node_at_a_time() {
        let temp_dir = tempfile::tempdir().unwrap();
        let fixed = DataDir::At(temp_dir.path().join("1"));
        let first_free = DataDir::FirstFree(temp_dir.path().to_owned());
        let first_claim = claim(&fixed).unwrap();
        let error = claim(&fixed).unwrap_err();
        assert!(error.to_string().contains("in use by another node"), "{error}");
        let second_claim = claim(&first_free).unwrap();
        assert!(second_claim.path.ends_with("2") && second_claim.keypair.public() != first_claim.keypair.public());
        let public = first_claim.keypair.public();
        drop(first_claim);
        let third_claim = claim(&first_free).unwrap();
        assert!(third_claim.path.ends_with("1") && third_claim.keypair.public() == public);
    }

    #[test]
    fn an_invalid_identity_file_is_reported_and_not_overwritten() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("identity");
        for invalid in [&b""[..], b"something else"] {
            std::fs::write(&path, invalid).unwrap();
            let error = claim(&DataDir::At(temp_dir.path().to_owned())).unwrap_err();
            assert!(matches!(&error, DataError::Identity(named) if *named == path), "{error}");
            assert!(error.to_string().contains("--data-dir"));
            assert_eq!(std::fs::read(&path).unwrap(), invalid);
        }
    }
}
