//! The file of a backup: [`MAGIC`], and then [`BackupPart`]s in postcard's encoding. Each is preceded by its length and by
//! the CRC-32 of all parts up to it, both little endian.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use starling_core::ids::NodeId;
use starling_core::protocol::LedgerState;
use starling_quorum::{BackupOrigin, Disk, TableStorage, TableWrite, found_anew};

use super::wire::{AdminRequest, AdminResponse, BackupPart};
use super::{AdminError, EntityAdmin, receive};
use crate::environment::Connection;
use crate::mail::encode_row;

/// It ends with the version of the format.
const MAGIC: &[u8] = b"Starling backup 1\n";

/// The key of a row that only backups have.
const LINEAGE_KEY: &[u8] = b"\0lineage";

/// The last row of a backup, which says what cluster it is from.
pub(crate) fn lineage_row(lineage: [u8; 4]) -> TableWrite {
    (Bytes::from_static(LINEAGE_KEY), Some(Bytes::copy_from_slice(&lineage)))
}

/// The content of a backup's file, as it arrives.
pub struct BackupStream {
    /// `None` after the last part.
    connection: Option<Connection>,
    prefix: &'static [u8],
    checksum: crc32fast::Hasher,
}

impl BackupStream {
    /// The next bytes. `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, AdminError> {
        let Some(connection) = &mut self.connection else { return Ok(None) };
        let AdminResponse::Backup(part) = receive(connection).await? else { return Err(AdminError::Interrupted) };
        self.connection.take_if(|_| matches!(part, BackupPart::End));
        let part = encode_row(&part).unwrap_or_default();
        self.checksum.update(&part);
        let header = [part.len() as u32, self.checksum.clone().finalize()].map(u32::to_le_bytes);
        Ok(Some([std::mem::take(&mut self.prefix), header.as_flattened(), &part].concat()))
    }
}

impl EntityAdmin {
    /// Writes all entities, with their reminders, posts and dead letters, to a file that only this user can read. They
    /// are as they were at one moment near the end of the call, while the cluster keeps running. The file also has the
    /// cluster's detached jobs, data sets and coordination state. Returns its size.
    ///
    /// # Errors
    /// An earlier file of this name is then unchanged.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<u64, AdminError> {
        let path = path.as_ref().to_owned();
        let file_error = |source| AdminError::File { path: path.clone(), source };
        let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new(".")).to_owned();
        let mut file =
            tempfile::Builder::new().prefix(".partial-backup-").tempfile_in(&directory).map_err(file_error)?;
        let (mut stream, mut bytes) = (self.backup_stream().await?, 0);
        while let Some(chunk) = stream.next().await? {
            bytes += chunk.len() as u64;
            file = blocking(move || file.write_all(&chunk).map(|()| file)).await.map_err(file_error)?;
        }
        let target = path.clone();
        let finish = move || {
            file.as_file().sync_all()?;
            file.persist(target)?;
            std::fs::File::open(directory)?.sync_all()
        };
        blocking(finish).await.map_err(file_error)?;
        Ok(bytes)
    }

    /// Starts a [backup](EntityAdmin::backup) without a file.
    #[doc(hidden)]
    pub async fn backup_stream(&self) -> Result<BackupStream, AdminError> {
        let connection = Some(self.open(&AdminRequest::Backup).await?);
        Ok(BackupStream { connection, prefix: MAGIC, checksum: crc32fast::Hasher::new() })
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Founds a cluster with the content of the backup `path`, in a node's empty files. The call blocks.
pub fn restore(
    (path, mut file): (&Path, impl Read),
    node: NodeId,
    disk: Box<dyn Disk>,
    storage: Arc<dyn TableStorage>,
    unix_seconds: u64,
    replaces_original: bool,
) -> Result<(), AdminError> {
    let damaged = |what| AdminError::BadBackup { path: path.to_owned(), what };
    let mut read = |length: usize| {
        let mut bytes = Vec::new();
        match file.by_ref().take(length as u64).read_to_end(&mut bytes) {
            Ok(count) if count < length => Err(damaged("it ends too early")),
            outcome => outcome.map(|_| bytes).map_err(|source| AdminError::File { path: path.to_owned(), source }),
        }
    };
    if read(MAGIC.len())? != MAGIC {
        return Err(damaged("it is another kind of file, or a later release wrote it"));
    }
    let (mut checksum, mut ledger) = (crc32fast::Hasher::new(), Vec::new());
    let mut lineage = None;
    loop {
        let header = read(8)?;
        let [length, expected] = [0, 4].map(|at| u32::from_le_bytes([0, 1, 2, 3].map(|byte| header[at + byte])));
        let part = read(length as usize)?;
        checksum.update(&part);
        let part = postcard::from_bytes(&part).ok().filter(|_| checksum.clone().finalize() == expected);
        match part.ok_or_else(|| damaged("a checksum is wrong"))? {
            BackupPart::Rows(mut rows) => {
                for (_, value) in rows.extract_if(.., |(key, _)| *key == LINEAGE_KEY) {
                    lineage = value.and_then(|value| value[..].try_into().ok());
                }
                if rows.is_empty() {
                    continue;
                }
                let written = storage.write(0, &rows);
                written.map_err(|source| AdminError::File { path: storage.display_path().into(), source })?;
            }
            BackupPart::Ledger(chunk) => ledger.extend(chunk),
            BackupPart::End => break,
        }
    }
    let ledger: LedgerState = postcard::from_bytes(&ledger).map_err(|_| damaged("a later release wrote it"))?;
    if replaces_original && lineage.is_none() {
        let problem = format!(
            "{} is from an earlier release, and does not name the cluster to replace: stop that cluster, and restore \
             the backup without replacing",
            path.display()
        );
        return Err(AdminError::DataDir(problem.into()));
    }
    let origin = BackupOrigin { ledger, lineage, checksum: checksum.finalize(), replaces_original };
    found_anew(node, disk, storage, Some(origin), unix_seconds).map_err(|error| AdminError::DataDir(error.into()))
}
