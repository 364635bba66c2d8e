//! Fuzz targets for the files and messages of snapshots.

use starling_testing::fuzzing::{decoder, generate_encoded, round_trip};

use super::file;
use super::wire::{SnapshotRecord, SnapshotRequest, SnapshotResponse};

decoder!(snapshot_file, "nodes", {
    let state = Some(bytes::Bytes::from_static(b"state"));
    let durable_keepers = vec![Default::default()];
    file::encode(&SnapshotRecord { version: Default::default(), durable_keepers, is_final: true, state })
});

fn snapshot_file(bytes: &[u8]) {
    // With a valid checksum, the decoder gets past it.
    let content = &bytes[..bytes.len().saturating_sub(4)];
    for bytes in [bytes, &[content, &crc32fast::hash(content).to_le_bytes()].concat()] {
        let Ok(record) = file::decode(bytes) else { continue };
        assert_eq!(file::parse_name(&file::name(record.version)), Some(record.version));
        assert_eq!(file::encode(&record).ok().map(|again| file::decode(&again)), Some(Ok(record)));
    }
}

decoder!(
    snapshot_messages,
    "nodes",
    [generate_encoded::<SnapshotRequest>(), generate_encoded::<SnapshotResponse>()].concat()
);

fn snapshot_messages(bytes: &[u8]) {
    round_trip::<SnapshotRequest>(bytes);
    round_trip::<SnapshotResponse>(bytes);
}
