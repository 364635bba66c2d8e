//! Gathers the parts of a backup from a running cluster, and writes its file.

use std::io;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use starling_core::ids::NodeId;
use starling_core::protocol::LedgerState;
use starling_link::{Hello, question};
use starling_quorum::backup::{BackupPart, BackupWriter};
use starling_runtime::mesh::{Access, AccessReport, Mesh};
use starling_runtime::whole_file;
use tempfile::NamedTempFile;

use super::leader_link::{LeaderParts, current_leader};
use super::{BackupError, file_error};
use crate::node::snapshots::backup::{SnapshotCollector, actors_in};

/// The number of actors whose snapshots are fetched concurrently. Each may hold a copy from every voter.
const CONCURRENT_ACTORS_MAX: usize = 8;

/// Writes a backup of the mesh's cluster, and returns its size. The future is boxed, so that it is compiled in this
/// crate and not in the caller's.
#[inline(never)]
pub(in crate::node) fn write(mesh: Mesh, path: &Path) -> BoxFuture<'static, Result<u64, BackupError>> {
    Box::pin(gather(mesh, path.to_owned()))
}

async fn gather(mesh: Mesh, path: PathBuf) -> Result<u64, BackupError> {
    mesh.access().require(Access::Full, "a backup").map_err(|error| BackupError::Unavailable(error.to_string()))?;
    let mut file = PartialFile::create(path)?;
    let mut parts = LeaderParts::open(&mesh).await?;
    let mut ledger = loop {
        if let Some(ledger) = file.add(parts.next_part().await?).await? {
            break ledger;
        }
    };
    drop(parts);
    // The snapshots come after the ledger, so that none is older than its floor there.
    let leader = current_leader(&mesh).await?;
    add_snapshots(&mut file, &mesh, leader, &mut ledger).await?;
    add_revocations(&mut file, &mesh, leader).await?;
    file.finish(ledger).await
}

/// Adds the snapshots of the ledger's actors, and removes the actors that have been stopped since.
async fn add_snapshots(
    file: &mut PartialFile,
    mesh: &Mesh,
    leader: NodeId,
    ledger: &mut LedgerState,
) -> Result<(), BackupError> {
    let actors = actors_in(ledger);
    if actors.is_empty() {
        return Ok(());
    }
    let collector = SnapshotCollector::start(mesh, leader).await.map_err(BackupError::Unavailable)?;
    let mut without_snapshot = Vec::new();
    let mut fetched = stream::iter(actors).map(|actor| collector.fetch(actor)).buffer_unordered(CONCURRENT_ACTORS_MAX);
    while let Some(outcome) = fetched.next().await {
        match outcome {
            Ok(snapshot) => drop(file.add(BackupPart::Snapshot(snapshot)).await?),
            Err(missing) => without_snapshot.push(missing),
        }
    }
    if without_snapshot.is_empty() {
        return Ok(());
    }
    let specs = collector.current_specs(current_leader(mesh).await?).await.map_err(BackupError::Unavailable)?;
    for missing in without_snapshot {
        missing.settle(&specs, ledger).map_err(BackupError::Incomplete)?;
    }
    Ok(())
}

async fn add_revocations(file: &mut PartialFile, mesh: &Mesh, leader: NodeId) -> Result<(), BackupError> {
    let report = question::ask::<AccessReport>(mesh, leader, &Hello::Access).await;
    let mut revoked = report.map_err(|_| BackupError::Interrupted)?.revoked;
    // This node may have a revocation that is still on its way to the leader.
    revoked.extend(mesh.access_report().revoked);
    revoked.sort_unstable();
    revoked.dedup();
    if !revoked.is_empty() {
        let ids = revoked.iter().map(ToString::to_string).collect();
        file.add(BackupPart::RevokedTickets(ids)).await?;
    }
    Ok(())
}

/// A backup under a temporary name, which only this user can read. It is deleted unless it is finished.
struct PartialFile {
    path: PathBuf,
    /// `None` while a blocking thread has it, and after an error.
    writer: Option<BackupWriter<NamedTempFile>>,
}

impl PartialFile {
    fn create(path: PathBuf) -> Result<PartialFile, BackupError> {
        let file = tempfile::Builder::new().prefix(".partial-backup-").tempfile_in(directory_of(&path));
        let writer = file.and_then(BackupWriter::new).map_err(file_error(&path))?;
        Ok(PartialFile { path, writer: Some(writer) })
    }

    /// See [`BackupWriter::add`].
    async fn add(&mut self, part: BackupPart) -> Result<Option<LedgerState>, BackupError> {
        let (writer, ledger) =
            self.with_writer(move |mut writer| writer.add(&part).map(|ledger| (writer, ledger))).await?;
        self.writer = Some(writer);
        Ok(ledger)
    }

    /// Gives the file its name, and returns its size.
    async fn finish(mut self, ledger: LedgerState) -> Result<u64, BackupError> {
        let path = self.path.clone();
        let finish = move |writer: BackupWriter<NamedTempFile>| {
            let file = writer.finish(&ledger)?;
            file.as_file().sync_all()?;
            let size = file.persist(&path)?.metadata()?.len();
            whole_file::sync_directory(directory_of(&path))?;
            Ok(size)
        };
        self.with_writer(finish).await
    }

    async fn with_writer<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(BackupWriter<NamedTempFile>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let writer = self.writer.take().expect("an error ends the backup");
        let outcome = tokio::task::spawn_blocking(move || work(writer)).await;
        outcome.map_err(io::Error::other).and_then(|written| written).map_err(file_error(&self.path))
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}
