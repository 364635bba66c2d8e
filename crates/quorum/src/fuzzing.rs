//! Fuzz targets for Raft messages and for the stored files.

use openraft::{CommittedLeaderId, EntryPayload};
use starling_core::ids::NodeId;
use starling_core::protocol::{LedgerEntry, LedgerState};
use starling_testing::fuzzing::{decoder, encode, generate_encoded, generate_values, sequence};

use crate::disk::{Disk, MemoryDisk};
use crate::raft::{AppendRequest, LogId, RaftEntry, SnapshotMeta, Vote};
use crate::record;
use crate::store::{ClusterId, FORMAT, LOG, QuorumStore, SNAPSHOT, VOTE};
use crate::wire::{QuorumAnswer, QuorumRequest, decode_answer, decode_request, encode_request};

starling_testing::watch_allocations!();

const NODE: NodeId = NodeId([1; 32]);

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(1, NODE), index)
}

/// A log entry with each kind of content, from index 1 on.
fn entries() -> Vec<RaftEntry> {
    let payloads = generate_values::<LedgerEntry>().into_iter().step_by(8).map(EntryPayload::Normal);
    (1..).zip(payloads).map(|(index, payload)| RaftEntry { log_id: log_id(index), payload }).collect()
}

decoder!(messages, "nodes", {
    let (vote, before) = (Vote::new_committed(1, NODE), Some(log_id(0)));
    let append = AppendRequest { vote, prev_log_id: before, entries: entries(), leader_commit: before };
    let requests = generate_values().into_iter().chain([QuorumRequest::Append(append)]);
    let requests = requests
        .filter_map(|request| encode_request(ClusterId([0; 16]), None, request, &[NODE], Default::default()))
        .map(Vec::from);
    requests.chain(generate_encoded::<QuorumAnswer>())
});

fn messages(bytes: &[u8]) {
    decode_answer(bytes);
    if let Some(envelope) = decode_request(NODE, bytes) {
        assert!(decode_request(NODE, &encode(&envelope)).is_some());
    }
}

decoder!(files, "nodes", {
    let mut ledger = LedgerState::default();
    generate_values().into_iter().step_by(8).for_each(|entry| ledger.apply(entry));
    let meta = SnapshotMeta { last_log_id: Some(log_id(0)), ..SnapshotMeta::default() };
    let vote = encode(&(FORMAT, NODE, Some([0_u8; 16]), Some(Vote::new(1, NODE)), Some(1_u64)));
    let first = [vote, encode(&(FORMAT, meta, encode(&ledger))), encode(&(FORMAT, Some(log_id(0))))];
    let sample = starling_testing::fuzzing::encode_all(first.into_iter().chain(entries().iter().map(encode)));
    assert!(open(&sample).is_some());
    [sample]
});

fn files(bytes: &[u8]) {
    open(bytes);
    record::content(bytes, 0);
}

/// Opens files with valid checksums. The input has the records of `vote` and `snapshot`, and then those of `log`.
fn open(bytes: &[u8]) -> Option<LedgerState> {
    let mut records = sequence::<&[u8]>(bytes).filter_map(record::frame);
    let mut disk = MemoryDisk::new();
    disk.replace(VOTE, &records.next()?).ok()?;
    disk.replace(SNAPSHOT, &records.next()?).ok()?;
    disk.replace(LOG, &records.collect::<Vec<_>>().concat()).ok()?;
    let (_, snapshot) = QuorumStore::open(NODE, Box::new(disk)).ok()?;
    starling_testing::fuzzing::round_trip(&snapshot?.1)
}
