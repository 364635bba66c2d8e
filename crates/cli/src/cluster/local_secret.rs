//! Secrets of the local clusters that this user's Python programs host, keyed by address. They let the same user's
//! other programs, and no one else's, connect with only the address.
//!
//! Each secret is a file in a private directory. It is valid only while its cluster holds a lock on it or on the lock
//! file next to it, so a stale file from a killed cluster is never used for a later cluster at the same address.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rustix::process::geteuid;
use starling_link::socket_addr;
use starling_runtime::mesh::{Mesh, Multiaddr, parse_addr};
use starling_runtime::secret::ClusterSecret;
use starling_runtime::whole_file;

/// The extension of the lock file.
const LOCK_EXTENSION: &str = "lock";

/// The files that publish a cluster's secret, one for each address. Empty after `unpublish`.
pub(crate) struct PublishedSecret(Mutex<Vec<PublishedFile>>);

struct PublishedFile {
    path: PathBuf,
    /// The original secret file, and the lock file, whose lock survives when the secret file is replaced.
    _locked: [File; 2],
}

impl PublishedSecret {
    pub(crate) fn publish(secret: &ClusterSecret, addrs: &[Multiaddr]) -> io::Result<PublishedSecret> {
        create_private_dir()?;
        let lock = |path: &Path| -> io::Result<File> {
            let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
            // A cluster in another network namespace may have the same address.
            file.try_lock()?;
            Ok(file)
        };
        let write = |path: PathBuf| {
            let (lock_file, mut file) = (lock(&path.with_added_extension(LOCK_EXTENSION))?, lock(&path)?);
            file.set_len(0)?;
            writeln!(file, "{}", secret.to_text())?;
            Ok(PublishedFile { path, _locked: [file, lock_file] })
        };
        let files = addrs.iter().filter_map(path_of).map(write).collect::<io::Result<_>>()?;
        Ok(PublishedSecret(Mutex::new(files)))
    }

    /// Publishes each rotated secret of this mesh, until the future is dropped.
    pub(crate) async fn track_rotations(self: Arc<Self>, mesh: Mesh) {
        let mut report = mesh.access_report();
        loop {
            let old_authority = report.authority;
            report = mesh.access_changed(&report).await;
            let Some(secret) = mesh.secret().filter(|_| report.authority != old_authority) else { continue };
            for PublishedFile { path, .. } in self.files().iter() {
                // `write_private` replaces the last extension for its temporary file, and that would otherwise be the
                // port.
                let temp_path = path.with_added_extension("draft");
                let written = whole_file::write_private(&temp_path, secret.to_text().as_bytes());
                if let Err(error) = written.and_then(|()| fs::rename(&temp_path, path)) {
                    tracing::error!(%error, "other programs will not find this cluster's new secret");
                }
            }
        }
    }

    pub(crate) fn path(&self) -> Option<PathBuf> {
        self.files().first().map(|file| file.path.clone())
    }

    /// Removes the files. A leftover file loses its lock when this process exits.
    pub(crate) fn unpublish(&self) {
        for PublishedFile { path, .. } in self.files().drain(..) {
            for path in [path.with_added_extension("previous"), path.with_added_extension(LOCK_EXTENSION), path] {
                drop(fs::remove_file(path));
            }
        }
    }

    fn files(&self) -> MutexGuard<'_, Vec<PublishedFile>> {
        self.0.lock()
    }
}

/// The secret of the running cluster at this address, if this user has published one.
pub(crate) fn find(addr: &str) -> Option<ClusterSecret> {
    private_dir().ok()?;
    let path = path_of(&parse_addr(&addr.replace("localhost", "127.0.0.1")).ok()?)?;
    (is_locked(&path) || is_locked(&path.with_added_extension(LOCK_EXTENSION)))
        .then(|| ClusterSecret::read(&path).ok())?
}

pub(crate) fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

pub(crate) fn create_private_dir() -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(secrets_dir())?;
    private_dir()
}

/// The per-user directory, if it exists and nobody else can use it.
pub(crate) fn private_dir() -> io::Result<PathBuf> {
    check_private(&secrets_dir()).map(|()| secrets_dir())
}

/// The per-user directory. Ignores `TMPDIR`, which may differ between a program, its tasks and a terminal.
fn secrets_dir() -> PathBuf {
    format!("/tmp/starling-clusters-{}", geteuid().as_raw()).into()
}

fn path_of(addr: &Multiaddr) -> Option<PathBuf> {
    socket_addr(addr).map(|addr| secrets_dir().join(addr.to_string()))
}

fn check_private(dir: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(dir)?;
    if metadata.is_dir() && metadata.uid() == geteuid().as_raw() && metadata.mode() & 0o077 == 0 {
        return Ok(());
    }
    Err(io::Error::other(format!("{} is not a private directory of this user: remove it", dir.display())))
}
