//! The file of one snapshot. Its name has the version, so that even a damaged file tells whether it is the latest.

use starling_core::directory::Incarnation;
use starling_core::ids::Term;
use starling_remote::Version;

use super::wire::SnapshotRecord;

const MAGIC: &[u8; 8] = b"STARSNAP";
/// The version of the file's format.
const FORMAT: u32 = 1;
const FENCE_SUFFIX: &str = ".fence";

/// The reason why a file has no usable snapshot.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FileError {
    #[error("is damaged")]
    Damaged,
    #[error("has format {0}, which needs a later release")]
    UnknownFormat(u32),
}

pub(super) fn name(Version { spec, incarnation, number }: Version) -> String {
    format!("{spec:016x}-{:x}-{:x}-{number:x}", incarnation.term.0, incarnation.number)
}

/// The inverse of [`name`].
pub(super) fn parse_name(text: &str) -> Option<Version> {
    let numbers: Option<Vec<u64>> = text.split('-').map(|part| u64::from_str_radix(part, 16).ok()).collect();
    let [spec, term, start, number] = numbers?[..] else { return None };
    let version = Version { spec, incarnation: Incarnation { term: Term(term), number: start }, number };
    (name(version) == text).then_some(version)
}

/// The name of the empty file that refuses the snapshots of incarnations before this one.
pub(super) fn fence_name(spec: u64, incarnation: Incarnation) -> String {
    format!("{}{FENCE_SUFFIX}", name(Version { spec, incarnation, number: 0 }))
}

/// The inverse of [`fence_name`].
pub(super) fn parse_fence_name(text: &str) -> Option<(u64, Incarnation)> {
    let version = parse_name(text.strip_suffix(FENCE_SUFFIX)?)?;
    Some((version.spec, version.incarnation))
}

/// The magic number, the format, the record, and a CRC-32 of all these.
pub(super) fn encode(record: &SnapshotRecord) -> Result<Vec<u8>, postcard::Error> {
    let mut bytes = postcard::to_extend(record, [&MAGIC[..], &FORMAT.to_le_bytes()].concat())?;
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    Ok(bytes)
}

pub(super) fn decode(bytes: &[u8]) -> Result<SnapshotRecord, FileError> {
    let (content, checksum) = bytes.split_last_chunk().ok_or(FileError::Damaged)?;
    if crc32fast::hash(content) != u32::from_le_bytes(*checksum) {
        return Err(FileError::Damaged);
    }
    let (format, record) = content.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk).ok_or(FileError::Damaged)?;
    match u32::from_le_bytes(*format) {
        FORMAT => postcard::from_bytes(record).map_err(|_| FileError::Damaged),
        format => Err(FileError::UnknownFormat(format)),
    }
}
