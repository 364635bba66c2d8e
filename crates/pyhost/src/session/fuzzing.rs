//! Fuzz targets for the frames of Python processes and the requests of other nodes.

use bytes::Bytes;
use futures::FutureExt;
use starling_runtime::profile::ProfileTable;
use starling_runtime::value::Buffer;
use starling_testing::fuzzing::{decoder, encode, generate_encoded, round_trip, socket_with};

use super::actors::join_chunks;
use super::options::Request;
use super::order::order_of;
use super::questions::JsonRequest;
use crate::frame::{HEADER_BYTES, Header, Kind};
use crate::interpreter::parse_handshake_version;
use crate::outcome::Outcome;
use crate::socket::{FrameReader, Received};
use crate::value::{PyValue, write_pieces};
use crate::{events, prefetch, requests, task};

starling_testing::watch_allocations!();

fn body_of(pieces: &[&[u8]]) -> Vec<u8> {
    let mut body = Vec::new();
    write_pieces(&pieces.iter().map(|piece| Buffer::from(piece.to_vec())).collect::<Vec<_>>(), &mut body);
    body
}

fn encode_u32s(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

decoder!(frames, "python", {
    let frame = |kind, body: &[u8]| {
        [&Header { length: body.len(), kind, has_descriptor: false, flags: 1, number: 7 }.encode(), body].concat()
    };
    [[frame(Kind::Hello, b"{}"), frame(Kind::Cancel, b""), frame(Kind::Return, &body_of(&[b"pickle"]))].concat()]
});

fn frames(bytes: &[u8]) {
    let (mut reader, mut rest) = (FrameReader::new(socket_with(bytes)), bytes);
    while let Ok(Received::Frame(frame)) = reader.next() {
        rest = rest[HEADER_BYTES..].strip_prefix(&frame.body[..]).expect("a frame has the bytes after its header");
    }
}

decoder!(
    values,
    "python",
    [
        body_of(&[b"pickle", b"", b"buffer"]),
        // A value in two parts, a graph of three tasks, a piece in shared memory, and an exception.
        body_of(&[&encode_u32s(&[1, 2]), b"a", b"b", b"c"]),
        body_of(&[&encode_u32s(&[0, 1, 3]), &encode_u32s(&[0, 0, 1])]),
        encode_u32s(&[1, 8, 0, 16, 0]),
        [&encode_u32s(&[5]), &b"errorpickle"[..]].concat(),
    ]
);

fn values(bytes: &[u8]) {
    let body = Bytes::copy_from_slice(bytes);
    drop((Outcome::raised(body.clone()), PyValue::read_from(body.clone(), Some(Bytes::from_static(&[0; 64])))));
    let Ok(value) = PyValue::read_from(body, None) else { return };
    let mut reencoded = Vec::new();
    write_pieces(value.pieces(), &mut reencoded);
    assert!(bytes.starts_with(&reencoded));
    drop((order_of(&value), value.into_parts()));
}

decoder!(submissions, "python", [
    r#"{"workers": ["a"], "resources": {"gpu": 0.5}, "retries": 2, "priority": -1, "timeout_ms": 10, "label": "b"}"#,
    r#"{"part": [1, 2, 1], "allow_other_workers": true}"#,
    "",
]
.map(|options| {
    let lengths = encode_u32s(&[options.len() as u32, 1]);
    let calls = body_of(&[&encode_u32s(&[3, 0]), b"head", b"tail"]);
    [&lengths, options.as_bytes(), &encode_u32s(&[1, 0]), &calls].concat()
}));

fn submissions(bytes: &[u8]) {
    let Ok(request) = Request::read(Bytes::copy_from_slice(bytes), None) else { return };
    drop(request.calls().map(Iterator::count));
    if let Ok(options) = request.options {
        let call = task::call(request.value, Vec::new(), options.part());
        drop(options.apply(call));
    }
}

decoder!(
    json_bodies,
    "python",
    [
        r#"{"protocol": 4, "python": "3.11"}"#,
        r#"{"ask": "acquire", "name": "a", "wait": 0.5, "leases": 2}"#,
        r#"{"ask": "set_metadata", "path": ["a"], "value": {"b": [1, null]}}"#,
        r#"{"log": {"at_ms": 1, "level": "INFO", "text": "a"}}"#,
        r#"{"names": ["a", "b"], "stacks": [[0, [1, 0], 3]]}"#,
    ]
);

fn json_bodies(bytes: &[u8]) {
    drop(parse_handshake_version(bytes));
    drop((serde_json::from_slice::<JsonRequest>(bytes), serde_json::from_slice::<events::Message>(bytes)));
    drop(serde_json::from_slice(bytes).map(ProfileTable::into_stacks));
}

decoder!(
    node_requests,
    "python",
    [generate_encoded::<requests::Request>(), generate_encoded::<requests::Answer>()].concat()
);

fn node_requests(bytes: &[u8]) {
    round_trip::<requests::Request>(bytes);
    round_trip::<requests::Answer>(bytes);
}

decoder!(
    prefetched_answer,
    "python",
    [[&encode_u32s(&[!4, crc32fast::hash(b"done")]), &b"done and more"[..]].concat()]
);

fn prefetched_answer(bytes: &[u8]) {
    if let Some(answer) = prefetch::decode_answer(bytes) {
        assert!(bytes[8..].starts_with(&answer));
    }
}

decoder!(actor_result, "python", {
    let value = encode(&PyValue::of(Bytes::from_static(b"a pickle")));
    [encode(&(value.len(), value.chunks(4).collect::<Vec<_>>()))]
});

/// The size that an actor's node claims, and the chunks that it gives.
fn actor_result(bytes: &[u8]) {
    let Some((nbytes, chunks)) = round_trip::<(usize, Vec<Bytes>)>(bytes) else { return };
    let (mut chunks, mut last_offset) = (chunks.into_iter(), None);
    let fetch = |offset: usize| {
        assert!(last_offset < Some(offset) && offset < nbytes, "the offsets increase");
        last_offset = Some(offset);
        std::future::ready(chunks.next())
    };
    assert!(join_chunks(nbytes, fetch).now_or_never().is_some());
}
