//! The file of a backup: a line that names the format, and then [`BackupPart`]s in postcard's encoding. Each part is
//! preceded by its length and by the CRC-32 of all parts up to it, both little endian.
//!
//! Format 1 has only rows and a ledger of at most protocol 15. A backup is written in format 2 if it has anything else,
//! so that earlier releases refuse the file and do not restore a part of it.

use std::io::{self, Read, Seek, Write};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::protocol::{LedgerState, V16};
use starling_core::wire::PROTOCOL_VERSION;

use crate::recovery::BackupOrigin;
use crate::table::TableWrite;

/// The first lines of the two formats, which have the same length.
const MAGIC_1: &[u8] = b"Starling backup 1\n";
const MAGIC_2: &[u8] = b"Starling backup 2\n";

/// The key of a row that only backups have.
const LINEAGE_KEY: &[u8] = b"\0lineage";

/// The size of a chunk of the ledger.
const LEDGER_CHUNK_BYTES: usize = 1024 * 1024;

/// A part of a backup, as the leader sends it and the file stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupPart {
    /// Rows of the table, which replace those of earlier parts.
    Rows(Vec<TableWrite>),
    /// The next chunk of the encoded ledger.
    Ledger(Bytes),
    /// The last part.
    End,
    /// The snapshot file of a spawned actor.
    Snapshot(Bytes),
    /// The ids of the revoked tickets, in their display form.
    RevokedTickets(Vec<String>),
}

/// The row that says which cluster a backup is from.
pub fn lineage_row(lineage: [u8; 4]) -> TableWrite {
    (Bytes::from_static(LINEAGE_KEY), Some(Bytes::copy_from_slice(&lineage)))
}

/// The parts that end a backup: the chunks of the ledger, and [`BackupPart::End`].
pub fn final_parts(ledger: &LedgerState) -> Vec<BackupPart> {
    let encoded = Bytes::from(postcard::to_stdvec(ledger).expect("a ledger has only known lengths"));
    let chunks = encoded.chunks(LEDGER_CHUNK_BYTES).map(|chunk| BackupPart::Ledger(encoded.slice_ref(chunk)));
    chunks.chain([BackupPart::End]).collect()
}

/// `None` if the ledger is from a later release, which may have appended fields that this one would drop.
fn decode_ledger(encoded: &[u8]) -> Option<LedgerState> {
    postcard::from_bytes::<LedgerState>(encoded).ok().filter(|ledger| ledger.protocol() <= PROTOCOL_VERSION)
}

/// Writes the file of a backup. All calls block.
pub struct BackupWriter<W> {
    file: W,
    checksum: crc32fast::Hasher,
    /// The chunks of the ledger that the leader has sent so far.
    ledger: Vec<u8>,
    needs_format_2: bool,
}

impl<W: Write + Seek> BackupWriter<W> {
    /// Begins a backup in an empty file.
    pub fn new(mut file: W) -> io::Result<BackupWriter<W>> {
        file.write_all(MAGIC_2)?;
        Ok(BackupWriter { file, checksum: crc32fast::Hasher::new(), ledger: Vec::new(), needs_format_2: false })
    }

    /// Adds a part. The ledger is held back and is returned at [`BackupPart::End`], so that the caller can add the
    /// snapshots of its actors before [`finish`](BackupWriter::finish).
    pub fn add(&mut self, part: &BackupPart) -> io::Result<Option<LedgerState>> {
        match part {
            BackupPart::Rows(_) => self.write(part)?,
            BackupPart::Snapshot(_) | BackupPart::RevokedTickets(_) => {
                self.needs_format_2 = true;
                self.write(part)?;
            }
            BackupPart::Ledger(chunk) => self.ledger.extend_from_slice(chunk),
            BackupPart::End => {
                let ledger = decode_ledger(&std::mem::take(&mut self.ledger));
                let error = || io::Error::other("the cluster runs a later release: take the backup with that release");
                return ledger.map(Some).ok_or_else(error);
            }
        }
        Ok(None)
    }

    /// Ends the backup with its ledger, and returns the file.
    pub fn finish(mut self, ledger: &LedgerState) -> io::Result<W> {
        for part in final_parts(ledger) {
            self.write(&part)?;
        }
        if !self.needs_format_2 && ledger.protocol() < V16 {
            self.file.rewind()?;
            self.file.write_all(MAGIC_1)?;
        }
        Ok(self.file)
    }

    fn write(&mut self, part: &BackupPart) -> io::Result<()> {
        let encoded = postcard::to_stdvec(part).map_err(io::Error::other)?;
        let length = u32::try_from(encoded.len()).map_err(io::Error::other)?;
        self.checksum.update(&encoded);
        let header = [length, self.checksum.clone().finalize()].map(u32::to_le_bytes);
        self.file.write_all(header.as_flattened())?;
        self.file.write_all(&encoded)
    }
}

/// The reason why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The system has failed to read the file.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is not a whole backup.
    #[error("{0}")]
    Invalid(&'static str),
}

/// Reads the file of a backup of any release. All calls block.
pub struct BackupReader<R> {
    file: R,
    checksum: crc32fast::Hasher,
    ledger: Vec<u8>,
    lineage: Option<[u8; 4]>,
}

impl<R: Read> BackupReader<R> {
    /// Checks the file's format.
    pub fn new(mut file: R) -> Result<BackupReader<R>, ReadError> {
        let magic = read_bytes(&mut file, MAGIC_1.len())?;
        if magic != MAGIC_1 && magic != MAGIC_2 {
            return Err(ReadError::Invalid("it is another kind of file, or a later release wrote it"));
        }
        Ok(BackupReader { file, checksum: crc32fast::Hasher::new(), ledger: Vec::new(), lineage: None })
    }

    /// The next rows, snapshot or revocations. After `None`, call [`into_origin`](BackupReader::into_origin).
    pub fn next_part(&mut self) -> Result<Option<BackupPart>, ReadError> {
        loop {
            match self.read_part()? {
                BackupPart::Rows(mut rows) => {
                    for (_, value) in rows.extract_if(.., |(key, _)| *key == LINEAGE_KEY) {
                        self.lineage = value.and_then(|value| value[..].try_into().ok());
                    }
                    if !rows.is_empty() {
                        return Ok(Some(BackupPart::Rows(rows)));
                    }
                }
                BackupPart::Ledger(chunk) => self.ledger.extend(chunk),
                BackupPart::End => return Ok(None),
                part @ (BackupPart::Snapshot(_) | BackupPart::RevokedTickets(_)) => return Ok(Some(part)),
            }
        }
    }

    /// What [`found_anew`](crate::found_anew) needs besides the rows.
    pub fn into_origin(self, replaces_original: bool) -> Result<BackupOrigin, ReadError> {
        let ledger = decode_ledger(&self.ledger).ok_or(ReadError::Invalid("a later release wrote it"))?;
        Ok(BackupOrigin { ledger, lineage: self.lineage, checksum: self.checksum.finalize(), replaces_original })
    }

    fn read_part(&mut self) -> Result<BackupPart, ReadError> {
        let header = read_bytes(&mut self.file, 8)?;
        let [length, expected] = [0, 4].map(|at| u32::from_le_bytes([0, 1, 2, 3].map(|byte| header[at + byte])));
        let encoded = read_bytes(&mut self.file, length as usize)?;
        self.checksum.update(&encoded);
        let part = postcard::from_bytes(&encoded).ok().filter(|_| self.checksum.clone().finalize() == expected);
        part.ok_or(ReadError::Invalid("a checksum is wrong"))
    }
}

/// Reads exactly `length` bytes. A damaged length allocates no more than the file has.
fn read_bytes(file: &mut impl Read, length: usize) -> Result<Vec<u8>, ReadError> {
    let mut bytes = Vec::new();
    if file.take(length as u64).read_to_end(&mut bytes)? < length {
        return Err(ReadError::Invalid("it is truncated"));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use starling_core::protocol::LedgerEntry;

    use super::*;

    fn write(parts: &[BackupPart], ledger: &LedgerState) -> Vec<u8> {
        let mut writer = BackupWriter::new(io::Cursor::new(Vec::new())).unwrap();
        writer.add(&BackupPart::Rows(vec![lineage_row([7; 4])])).unwrap();
        for part in parts {
            writer.add(part).unwrap();
        }
        writer.finish(ledger).unwrap().into_inner()
    }

    fn read(file: &[u8]) -> Result<(Vec<BackupPart>, BackupOrigin), ReadError> {
        let (mut reader, mut parts) = (BackupReader::new(file)?, Vec::new());
        while let Some(part) = reader.next_part()? {
            parts.push(part);
        }
        Ok((parts, reader.into_origin(false)?))
    }

    fn all_parts() -> [BackupPart; 3] {
        [
            BackupPart::Rows(vec![(Bytes::from("key"), Some(Bytes::from("value")))]),
            BackupPart::Snapshot(Bytes::from("snapshot")),
            BackupPart::RevokedTickets(vec!["id".to_owned()]),
        ]
    }

    #[test]
    fn a_backup_has_format_2_exactly_if_earlier_releases_would_lose_a_part() {
        let ledger = &LedgerState::default();
        let [rows, snapshot, revoked] = all_parts();
        for (part, magic) in [(&rows, MAGIC_1), (&snapshot, MAGIC_2), (&revoked, MAGIC_2)] {
            let file = write(std::slice::from_ref(part), ledger);
            assert!(file.starts_with(magic), "{part:?}");
            let (parts, origin) = read(&file).unwrap();
            assert_eq!(
                (&parts[..], &origin.ledger, origin.lineage),
                (std::slice::from_ref(part), ledger, Some([7; 4]))
            );
        }
    }

    #[test]
    fn a_backup_has_format_2_once_protocol_16_was_used() {
        let mut ledger = LedgerState::default();
        ledger.apply(LedgerEntry::Protocol16Used { feature: "change feeds".to_owned() });
        let file = write(&[], &ledger);
        assert!(file.starts_with(MAGIC_2));
        assert_eq!(read(&file).unwrap().1.ledger.protocol(), V16);
    }

    #[test]
    fn every_truncation_and_every_changed_byte_is_noticed() {
        let file = write(&all_parts(), &LedgerState::default());
        for index in 0..file.len() {
            let mut changed = file.clone();
            changed[index] ^= 0x10;
            for damaged in [&file[..index], &changed] {
                assert!(matches!(read(damaged), Err(ReadError::Invalid(_))), "byte {index}");
            }
        }
    }
}
