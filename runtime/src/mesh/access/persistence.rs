//! Persists a node's keyring across restarts. A rotated secret overwrites the file that held the old one; revocations
//! and retired secrets go to a file chosen by the mesh's owner.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{AccessReport, Keyring};
use crate::mesh::MeshError;
use crate::mesh::shared::MeshShared;
use crate::secret::{Authority, TicketId};
use crate::whole_file;

/// The version of the file's format.
const FORMAT: u32 = 1;

/// The retry interval after a failed write. An operator may also have installed the new secret by then.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct AccessFile {
    format: u32,
    /// The ticket ids, in their display form.
    revoked: Vec<String>,
    retired: Vec<Authority>,
}

/// See [`Mesh::keep_access_in`](crate::mesh::Mesh::keep_access_in).
pub(super) fn restore(shared: &MeshShared, path: PathBuf) -> Result<(), MeshError> {
    let (revoked, retired) = match read(&path) {
        Ok(content) => content,
        Err(source) => return Err(MeshError::AccessFile { path, source }),
    };
    if retired.contains(&shared.keyring().authority()) {
        return Err(MeshError::ReplacedSecret { path });
    }
    shared.access_file.get_or_init(|| path);
    shared.change_keyring(|keyring| {
        let keyring = keyring.with_retired(&retired);
        Some(keyring.with_revoked(&revoked, SystemTime::now()).unwrap_or(keyring))
    });
    Ok(())
}

/// Adds revoked tickets to the [file](crate::mesh::Mesh::keep_access_in) of a stopped node.
///
/// # Errors
/// If the file cannot be written, or exists and cannot be read.
pub fn add_revocations(path: &Path, tickets: &[TicketId]) -> io::Result<()> {
    let (mut revoked, retired) = read(path)?;
    revoked.extend(tickets);
    write(path, revoked.iter(), &retired)
}

/// Reads the revoked tickets and the retired secrets. A missing file has none.
fn read(path: &Path) -> io::Result<(Vec<TicketId>, Vec<Authority>)> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Default::default()),
        bytes => decode(&bytes?),
    }
}

pub(crate) fn decode(bytes: &[u8]) -> io::Result<(Vec<TicketId>, Vec<Authority>)> {
    let AccessFile { format, revoked, retired } = serde_json::from_slice(bytes)?;
    if format != FORMAT {
        return Err(io::Error::other(format!("it has format {format}, and this release reads {FORMAT}")));
    }
    let revoked = revoked.iter().map(|id| id.parse().map_err(io::Error::other)).collect::<io::Result<_>>()?;
    Ok((revoked, retired))
}

/// Saves each keyring before publishing its report, so that a report implies that the files are up to date.
pub(crate) async fn persist_keyrings(shared: Arc<MeshShared>, mut keyrings: watch::Receiver<Arc<Keyring>>) {
    let mut has_failed = false;
    loop {
        tokio::select! {
            // `shared` holds the sender, so the channel stays open.
            _ = keyrings.changed() => {}
            () = tokio::time::sleep(RETRY_INTERVAL), if has_failed => {}
        }
        let (keyring, file) = (keyrings.borrow_and_update().clone(), shared.access_file.get().cloned());
        let persistence =
            tokio::task::spawn_blocking(move || AccessReport::of(&keyring, save(&keyring, file.as_deref())));
        let Ok(report) = persistence.await else { return };
        has_failed = report.not_saved.is_some();
        let previous = shared.access_report.send_replace(report.clone());
        if let Some(why) = report.not_saved.as_ref().filter(|_| report != previous) {
            tracing::warn!(why, "the next start of this node will not know the new secret or the revoked tickets");
        }
    }
}

/// Returns the errors, if anything could not be saved.
fn save(keyring: &Keyring, access_file: Option<&Path>) -> Option<String> {
    let rotated = keyring.secret().filter(|_| keyring.rotated_at().is_some());
    let secret_error = rotated.and_then(|secret| secret.replace_in_file(keyring.retired()).err());
    let is_empty = keyring.revoked().is_empty() && keyring.retired().is_empty();
    let access_file_error = access_file.filter(|_| !is_empty).and_then(|path| {
        let written = write(path, keyring.revoked().iter(), keyring.retired());
        written.err().map(|error| format!("{} cannot be written: {error}", path.display()))
    });
    secret_error
        .map(|error| error.to_string())
        .into_iter()
        .chain(access_file_error)
        .reduce(|first, second| first + "; " + &second)
}

fn write<'a>(path: &Path, revoked: impl Iterator<Item = &'a TicketId>, retired: &[Authority]) -> io::Result<()> {
    let revoked = revoked.map(ToString::to_string).collect();
    let content = AccessFile { format: FORMAT, revoked, retired: retired.to_vec() };
    whole_file::write_private(path, &serde_json::to_vec(&content)?)
}
