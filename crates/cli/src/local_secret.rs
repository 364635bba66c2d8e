//! The secrets of the clusters that this user's Python programs host on this machine, by their addresses. With them,
//! the address is enough for the same user's other programs, and for nobody else's.
//!
//! Each is a file in a private folder. It counts only while its cluster holds a lock on it, so the file of a killed
//! cluster is not taken for a later cluster at the same address.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;
use starling_link::socket_addr;
use starling_runtime::mesh::{Multiaddr, parse_addr};
use starling_runtime::secret::ClusterSecret;

/// The locked files with a cluster's secret, one for each address.
pub(super) struct PublishedSecret(Vec<(PathBuf, File)>);

impl PublishedSecret {
    pub(super) fn publish(secret: &ClusterSecret, addrs: &[Multiaddr]) -> io::Result<PublishedSecret> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder())?;
        check_private(&folder())?;
        let write = |path: PathBuf| {
            let mut file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
            // A cluster in another network namespace may have the same address.
            file.try_lock()?;
            file.set_len(0)?;
            writeln!(file, "{}", secret.to_text())?;
            Ok((path, file))
        };
        addrs.iter().filter_map(path_of).map(write).collect::<io::Result<_>>().map(PublishedSecret)
    }

    pub(super) fn path(&self) -> Option<&Path> {
        self.0.first().map(|(path, _)| path.as_path())
    }

    /// Removes the files. One that stays loses its lock with this process.
    pub(super) fn withdraw(&self) {
        self.0.iter().for_each(|(path, _)| drop(fs::remove_file(path)));
    }
}

/// The secret of the running cluster at this address, if this user has published one.
pub(super) fn find(addr: &str) -> Option<ClusterSecret> {
    check_private(&folder()).ok()?;
    let path = path_of(&parse_addr(&addr.replace("localhost", "127.0.0.1")).ok()?)?;
    let is_held = matches!(File::open(&path).ok()?.try_lock_shared(), Err(TryLockError::WouldBlock));
    is_held.then(|| ClusterSecret::read(&path).ok())?
}

/// It does not follow `TMPDIR`, which differs between a program, its tasks and a terminal.
fn folder() -> PathBuf {
    format!("/tmp/starling-clusters-{}", geteuid().as_raw()).into()
}

fn path_of(addr: &Multiaddr) -> Option<PathBuf> {
    socket_addr(addr).map(|addr| folder().join(addr.to_string()))
}

fn check_private(folder: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(folder)?;
    if metadata.is_dir() && metadata.uid() == geteuid().as_raw() && metadata.mode() & 0o077 == 0 {
        return Ok(());
    }
    Err(io::Error::other(format!("{} is not a private folder of this user: remove it", folder.display())))
}
