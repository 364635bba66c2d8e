//! The directory in which a node keeps its identity from one start to the next. The quorum's log and the list of
//! `peers` are there, too. This folder imports nothing else of the crate.

mod cluster;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod machine;
pub(crate) mod peers;

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_client::DataError;
use starling_runtime::mesh::identity::Keypair;
use starling_runtime::whole_file;
use tokio::time::{Instant, sleep};

pub(crate) use self::cluster::ClusterLabel;

/// The place of a node's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDir {
    /// This directory, which no other node may use at the same time.
    At(PathBuf),
    /// The first numbered folder in this directory that no other node and no other machine uses. It suits several nodes
    /// with the same options on one machine.
    FirstFree(PathBuf),
}

impl DataDir {
    /// The same place for this machine alone, where several machines see the same folders, as in home directories on a
    /// file server. It is the directory itself, or, if that belongs to another machine, one beside it with this
    /// machine's name at its end.
    ///
    /// The directory belongs to the first machine that uses it, unless another one is using it at that moment. That
    /// also holds for a directory of an earlier release, which does not name its machine. It is created if it does not
    /// exist.
    #[must_use]
    pub fn of_machine(self) -> DataDir {
        match self {
            DataDir::At(path) => DataDir::At(machine::place(&path, machine::name().as_deref())),
            DataDir::FirstFree(base) => DataDir::FirstFree(base),
        }
    }
}

/// The longest wait for a directory that is in use.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two tries to lock a directory.
pub(crate) const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The largest number of folders that are tried.
const FOLDERS_MAX: u32 = 256;

/// A directory that no other node can use before this value is dropped.
#[derive(Debug)]
pub(crate) struct ClaimedDirectory {
    pub(crate) path: PathBuf,
    /// The node's identity, made at the first use of the directory.
    pub(crate) keypair: Keypair,
    /// The locked file.
    _lock: File,
}

impl ClaimedDirectory {
    /// Reserves a default directory for the cluster that is about to store its state there.
    pub(crate) fn reserve_for(&self, cluster: &ClusterLabel) {
        // The disk may be full, which does not keep a node from resuming.
        if let Err(error) = cluster.mark(&self.path) {
            tracing::warn!(directory = %self.path.display(), %error, "another cluster may resume this data directory");
        }
    }
}

/// Claims a directory. If it is in use, this waits a moment, because a killed process may not have ended yet. With a
/// `cluster`, the directories of other clusters are avoided.
pub(crate) async fn claim_soon(
    directory: &DataDir,
    cluster: Option<&ClusterLabel>,
) -> Result<ClaimedDirectory, DataError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match claim(directory, cluster) {
            Err(DataError::InUse(_)) if Instant::now() < deadline => sleep(LOCK_RETRY_INTERVAL).await,
            outcome => return outcome,
        }
    }
}

/// Claims a directory, and creates it if it does not exist.
fn claim(directory: &DataDir, cluster: Option<&ClusterLabel>) -> Result<ClaimedDirectory, DataError> {
    match directory {
        DataDir::At(path) => {
            let own = cluster.and_then(|cluster| cluster.candidates(vec![path.clone()]).next());
            let path = own.as_ref().unwrap_or(path);
            claimed(path, lock(path)?)
        }
        DataDir::FirstFree(base) => {
            let mut last = DataError::InUse(base.clone());
            let machine = machine::name();
            let numbered: Vec<PathBuf> = (1..=FOLDERS_MAX).map(|number| base.join(number.to_string())).collect();
            let folders = match cluster {
                Some(cluster) => cluster.candidates(numbered),
                None => Box::new(numbered.into_iter()),
            };
            for folder in folders {
                match lock(&folder) {
                    Err(error @ DataError::InUse(_)) => last = error,
                    Ok(lock) if machine::takes(&folder, machine.as_deref()) => return claimed(&folder, lock),
                    Ok(_) => {}
                    Err(error) => return Err(error),
                }
            }
            Err(last)
        }
    }
}

fn claimed(directory: &Path, lock: File) -> Result<ClaimedDirectory, DataError> {
    Ok(ClaimedDirectory { keypair: identity(directory)?, path: directory.to_owned(), _lock: lock })
}

/// Locks a directory, and creates it if it does not exist.
pub(crate) fn lock(directory: &Path) -> Result<File, DataError> {
    let path = directory.join("lock");
    let failed = |source| DataError::Io { path: path.clone(), source };
    let mut builder = DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(directory).map_err(failed)?;
    let lock = OpenOptions::new().write(true).create(true).truncate(false).open(&path).map_err(failed)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(DataError::InUse(directory.to_owned())),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Reads the identity from a directory, and makes one if there is none.
fn identity(directory: &Path) -> Result<Keypair, DataError> {
    let path = directory.join("identity");
    let failed = |source| DataError::Io { path: path.clone(), source };
    match std::fs::read(&path) {
        Ok(bytes) => Keypair::from_protobuf_encoding(&bytes).map_err(|_| DataError::Identity(path.clone())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let keypair = Keypair::generate_ed25519();
            let bytes = keypair.to_protobuf_encoding().map_err(|error| failed(io::Error::other(error)))?;
            whole_file::write_private(&path, &bytes).map_err(failed)?;
            Ok(keypair)
        }
        Err(error) => Err(failed(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(directory: &DataDir) -> Result<ClaimedDirectory, DataError> {
        super::claim(directory, None)
    }

    #[test]
    fn an_identity_stays_and_is_its_owners_alone() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("a/b");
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
        let folder = tempfile::tempdir().unwrap();
        let at = DataDir::At(folder.path().join("1"));
        let first_free = DataDir::FirstFree(folder.path().to_owned());
        let one = claim(&at).unwrap();
        let error = claim(&at).unwrap_err();
        assert!(error.to_string().contains("in use by another node"), "{error}");
        let other = claim(&first_free).unwrap();
        assert!(other.path.ends_with("2") && other.keypair.public() != one.keypair.public());
        let public = one.keypair.public();
        drop(one);
        let again = claim(&first_free).unwrap();
        assert!(again.path.ends_with("1") && again.keypair.public() == public);
    }

    #[test]
    fn what_is_no_identity_is_told_with_its_path_and_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("identity");
        for damaged in [&b""[..], b"something else"] {
            std::fs::write(&path, damaged).unwrap();
            let error = claim(&DataDir::At(folder.path().to_owned())).unwrap_err();
            assert!(matches!(&error, DataError::Identity(named) if *named == path), "{error}");
            assert!(error.to_string().contains("--data-dir"));
            assert_eq!(std::fs::read(&path).unwrap(), damaged);
        }
    }
}
