//! Fuzz targets for the messages of entities and for their stored rows.

use bytes::Bytes;
use starling_testing::fuzzing::{decoder, encode_all, generate_encoded, generate_values, round_trip, sequence};

use crate::admin::wire::{AdminRequest, AdminResponse};
use crate::envelope::Envelope;
use crate::ids::{Epoch, MessageId};
use crate::mail::parse_inbox_key;
use crate::record::{Record, due_key, parse_due_key};
use crate::wire::{FromCoordinator, RequestId, ToCoordinator, ToHost, ToRouter};

starling_testing::watch_allocations!();

decoder!(calls, "nodes", {
    let (request, payload) =
        (RequestId { type_name: "cart", key: "a", sequence: 1, epoch: Epoch::default() }, Bytes::from("x"));
    let to_host = generate_values().into_iter().take(4).map(ToHost::Probe);
    let to_host = to_host.chain([ToHost::Publish { topic: "orders", payload: payload.clone() }]);
    [encode_all(to_host), encode_all([ToRouter::Answer(request, Ok(payload))])]
});

fn calls(bytes: &[u8]) {
    let to_host = encode_all(sequence::<ToHost<'_>>(bytes));
    assert_eq!(encode_all(sequence::<ToHost<'_>>(&to_host)), to_host);
    let to_router = encode_all(sequence::<ToRouter<'_>>(bytes));
    assert_eq!(encode_all(sequence::<ToRouter<'_>>(&to_router)), to_router);
}

decoder!(sessions, "nodes", {
    [
        generate_encoded::<ToCoordinator>(),
        generate_encoded::<FromCoordinator>(),
        generate_encoded::<AdminRequest>(),
        generate_encoded::<AdminResponse>(),
    ]
    .concat()
});

fn sessions(bytes: &[u8]) {
    round_trip::<ToCoordinator>(bytes);
    round_trip::<FromCoordinator>(bytes);
    round_trip::<AdminRequest>(bytes);
    round_trip::<AdminResponse>(bytes);
}

decoder!(rows, "nodes", {
    generate_values::<Record>()
        .into_iter()
        .filter_map(|record| record.encode())
        .chain([due_key(1, "cart", "a")])
        .map(Vec::from)
});

fn rows(bytes: &[u8]) {
    parse_due_key(bytes);
    parse_inbox_key(bytes);
    Envelope::open(bytes);
    let Ok(mut record) = Record::decode(bytes) else { return };
    let id = MessageId { sender: 1, sequence: u64::MAX };
    record.receipts.insert(id, 1, 1, Ok(Bytes::new()));
    assert!(record.receipts.find(id).is_some());
    assert_eq!(record.encode().map(|encoded| Record::decode(&encoded)), Some(Ok(record)));
}
