//! Reads and checks the files of a store, and rewrites them for another cluster.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_core::protocol::{LedgerState, V11};

use super::{
    ACKNOWLEDGED, CachedLog, ClusterId, FORMAT, HALTED, HardState, LOG, LogHeader, SNAPSHOT, SavedSnapshot, TABLE_FLAG,
    VOTE,
};
use crate::disk::Disk;
use crate::error::QuorumError;
use crate::raft::{LogId, RaftEntry, SnapshotMeta, Vote};
use crate::record;

pub(super) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    let content = postcard::to_stdvec(value).map_err(io::Error::other)?;
    record::frame(&content).ok_or_else(|| io::Error::other("the record is larger than 4 GiB"))
}

fn corruption_error(disk: &dyn Disk, name: &str, what: impl Into<String>) -> QuorumError {
    QuorumError::Damaged { place: disk.display_path(name), what: what.into() }
}

pub(super) fn read(disk: &mut dyn Disk, name: &str) -> Result<Option<Vec<u8>>, QuorumError> {
    disk.read(name).map_err(|source| QuorumError::Io { place: disk.display_path(name), source })
}

/// Decodes a file that consists of one record.
fn read_single_record<T: for<'a> Deserialize<'a>>(disk: &mut dyn Disk, name: &str) -> Result<Option<T>, QuorumError> {
    let Some(file) = read(disk, name)? else { return Ok(None) };
    let content_range = record::content(&file, 0).filter(|range| range.end == file.len());
    let value = content_range.and_then(|range| postcard::from_bytes(&file[range]).ok());
    value.map(Some).ok_or_else(|| corruption_error(disk, name, "its checksum or its content is wrong"))
}

pub(super) fn read_hard_state(node: NodeId, disk: &mut dyn Disk) -> Result<HardState, QuorumError> {
    if let Some(mut hard_state) = read_single_record::<HardState>(disk, VOTE)? {
        if hard_state.format != FORMAT && hard_state.log_protocol().is_none() {
            return Err(corruption_error(disk, VOTE, "another version of the program wrote it"));
        }
        if hard_state.node != node {
            return Err(QuorumError::OtherNode { place: disk.display_path(VOTE), node: hard_state.node });
        }
        hard_state.acknowledged = hard_state.acknowledged.max(read_acknowledged(disk));
        return Ok(hard_state);
    }
    for name in [LOG, SNAPSHOT] {
        if read(disk, name)?.is_some() {
            return Err(corruption_error(disk, VOTE, format!("it is missing, although {name} exists")));
        }
    }
    let hard_state = HardState { format: FORMAT, node, ..HardState::default() };
    let written = encode(&hard_state).and_then(|record| disk.replace(VOTE, &record));
    written.map_err(|source| QuorumError::Io { place: disk.display_path(VOTE), source })?;
    Ok(hard_state)
}

pub(super) fn read_snapshot(disk: &mut dyn Disk) -> Result<Option<SavedSnapshot>, QuorumError> {
    let Some((format, meta, ledger)) = read_single_record::<(u32, SnapshotMeta, Vec<u8>)>(disk, SNAPSHOT)? else {
        return Ok(None);
    };
    match format {
        FORMAT => Ok(Some((meta, ledger))),
        _ => Err(corruption_error(disk, SNAPSHOT, "another version of the program wrote it")),
    }
}

pub(super) fn read_log(disk: &mut dyn Disk, hard_state: &HardState) -> Result<CachedLog, QuorumError> {
    let Some(file) = read(disk, LOG)? else {
        if hard_state.acknowledged.is_some() {
            return Err(corruption_error(disk, LOG, "it is missing"));
        }
        let header = encode(&LogHeader { format: FORMAT, purged: None });
        let written = header.and_then(|header| disk.replace(LOG, &header).map(|()| header.len() as u64));
        let len = written.map_err(|source| QuorumError::Io { place: disk.display_path(LOG), source })?;
        return Ok(CachedLog { len, ..CachedLog::default() });
    };
    let log = parse_log(disk, &file)?;
    let next = log.entries.keys().next_back().copied().or(log.purged.map(|id| id.index)).map_or(0, |last| last + 1);
    if hard_state.acknowledged.is_some_and(|end| next <= end) {
        return Err(corruption_error(
            disk,
            LOG,
            format!("entry {next} is missing or wrong, at byte {} of {}", log.len, file.len()),
        ));
    }
    if log.len < file.len() as u64 {
        let place = disk.display_path(LOG);
        tracing::warn!(
            place,
            at = log.len,
            len = file.len(),
            "removed a record from the end of the log that was never acknowledged"
        );
        disk.truncate(LOG, log.len).map_err(|source| QuorumError::Io { place, source })?;
    }
    Ok(log)
}

/// The entries of the log up to the first record that is wrong. Unlike [`read_log`], it repairs nothing.
pub(super) fn inspect_log(disk: &mut dyn Disk) -> Result<CachedLog, QuorumError> {
    match read(disk, LOG)? {
        Some(file) => parse_log(disk, &file),
        None => Ok(CachedLog::default()),
    }
}

fn parse_log(disk: &mut dyn Disk, file: &[u8]) -> Result<CachedLog, QuorumError> {
    let header = record::content(file, 0)
        .and_then(|range| Some((range.end, postcard::from_bytes::<LogHeader>(&file[range]).ok()?)));
    let Some((mut offset, header)) = header.filter(|(_, header)| header.format == FORMAT) else {
        return Err(corruption_error(
            disk,
            LOG,
            "its first record is wrong, or another version of the program wrote it",
        ));
    };
    let mut entries = BTreeMap::new();
    let mut next = header.purged.map_or(0, |id| id.index + 1);
    while offset < file.len() {
        let entry = record::content(file, offset)
            .and_then(|range| Some((range.end, postcard::from_bytes::<RaftEntry>(&file[range]).ok()?)))
            .filter(|(_, entry)| entry.log_id.index == next);
        let Some((end, entry)) = entry else { break };
        entries.insert(next, (entry, offset as u64));
        (offset, next) = (end, next + 1);
    }
    Ok(CachedLog { entries, purged: header.purged, len: offset as u64, has_stale_tail: false })
}

/// The content of `acknowledged`. It always has the same length, so that it can be overwritten in place.
pub(super) fn encode_acknowledged(index: Option<u64>) -> io::Result<Vec<u8>> {
    encode(&index.map_or(0, |index| index + 1).to_le_bytes())
}

/// `None` also if a power failure has torn the file.
fn read_acknowledged(disk: &mut dyn Disk) -> Option<u64> {
    u64::from_le_bytes(read_single_record(disk, ACKNOWLEDGED).ok()??).checked_sub(1)
}

/// Makes the files those of a new node. After a crash, the node still has its cluster.
pub(crate) fn erase(mut hard_state: HardState, disk: &mut dyn Disk) -> io::Result<()> {
    hard_state.acknowledged = None;
    disk.replace(ACKNOWLEDGED, &encode_acknowledged(None)?)?;
    disk.replace(VOTE, &encode(&hard_state)?)?;
    disk.replace(LOG, &encode(&LogHeader { format: FORMAT, purged: None })?)?;
    if disk.read(SNAPSHOT)?.is_some() {
        disk.remove(SNAPSHOT)?;
    }
    disk.replace(VOTE, &encode(&HardState { format: FORMAT, node: hard_state.node, ..HardState::default() })?)
}

/// Moves the files to a new cluster, so that the node can no longer take part in its former one.
pub(crate) fn leave_cluster(
    mut hard_state: HardState,
    cluster: ClusterId,
    ledger: &LedgerState,
    last: LogId,
    disk: &mut dyn Disk,
) -> io::Result<()> {
    if ledger.protocol() >= V11 {
        hard_state.format = ledger.protocol() | if ledger.has_table() { TABLE_FLAG } else { 0 };
    }
    hard_state.cluster = Some(cluster);
    hard_state.vote = Some(Vote::new(last.leader_id.term, hard_state.node));
    disk.replace(VOTE, &encode(&hard_state)?)
}

/// Replaces the log with a snapshot, which must end after it.
pub(crate) fn replace_history(meta: &SnapshotMeta, ledger: &LedgerState, disk: &mut dyn Disk) -> io::Result<()> {
    let ledger = postcard::to_stdvec(ledger).map_err(io::Error::other)?;
    disk.replace(SNAPSHOT, &encode(&(FORMAT, meta, ledger))?)?;
    disk.replace(LOG, &encode(&LogHeader { format: FORMAT, purged: meta.last_log_id })?)?;
    disk.replace(HALTED, b"")
}
