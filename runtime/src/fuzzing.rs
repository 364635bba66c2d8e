//! Fuzz targets for the decoders of secrets and values. The mesh and the store have their own.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_testing::fuzzing::{decoder, encode, generate_encoded, round_trip};

use crate::mesh::parse_addr;
use crate::parts::{Parts, encode_part};
use crate::profile::{Profile, ProfileTable};
use crate::secret::{ClusterSecret, SecretSource, Ticket, TicketId, TicketRole};
use crate::task::items::{Bucket, Buckets, Cell, Content, ItemBlock, Record, RecordPosition};
use crate::task::{Arg, TaskArgs};
use crate::value::{Buffer, Encoded, Value};

starling_testing::watch_allocations!();

/// Runs a future on a runtime of its own.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime starts").block_on(future)
}

pub(crate) fn secret() -> ClusterSecret {
    ClusterSecret::from_text(&"0123456789abcdef".repeat(4), SecretSource::Environment).expect("it is long enough")
}

pub(crate) fn ticket() -> Ticket {
    let addrs = ["10.0.0.1:8786", "[fd00::1]:9", "head.example.org:1"].map(parse_addr);
    let addrs: Vec<_> = addrs.into_iter().flatten().collect();
    Ticket::issue(&secret(), TicketRole::Worker, Duration::from_hours(24), &addrs).expect("a secret issues tickets")
}

/// A value with a head and buffers, and one in parts.
pub(crate) fn values() -> [Value; 2] {
    let sample = || (vec![Cell::List(vec![Cell::Text("text".into()), Cell::Int(-1)])], Buffer::from(vec![7; 40]));
    [Value::live(sample()), Value::live(Parts::live([sample(), sample()]))]
}

fn encoded(value: &impl serde::Serialize) -> Encoded {
    Encoded::of(value).expect("a sample can be encoded")
}

decoder!(credentials, "handshake", {
    let addr = "/dns4/head/tcp/8786".to_owned();
    [secret().to_text().to_owned(), ticket().to_text(), ticket().id().to_string(), addr, "[::1]:80".to_owned()]
});

fn credentials(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(ticket) = text.parse::<Ticket>() {
        assert_eq!(ticket.to_text().parse(), Ok(ticket));
    }
    if let Ok(id) = text.parse::<TicketId>() {
        assert_eq!(id.to_string().parse(), Ok(id));
    }
    if let Ok(secret) = ClusterSecret::from_text(&text, SecretSource::Environment) {
        let reparsed = ClusterSecret::from_text(secret.to_text(), SecretSource::Environment);
        assert_eq!(reparsed.ok().map(|reparsed| reparsed.authority()), Some(secret.authority()));
    }
    drop(parse_addr(&text));
}

decoder!(encoded_values, "values", {
    let block = || ItemBlock::of(["a", "bc"]).expect("strings can be encoded");
    let buckets = encoded(&Buckets(vec![Bucket { keys: Some(block()), items: block() }]));
    values().iter().flat_map(Value::encode).chain([buckets]).map(|value| encode(&value)).collect::<Vec<_>>()
});

fn encoded_values(bytes: &[u8]) {
    let Some(value) = round_trip::<Encoded>(bytes) else { return };
    drop(value.decode::<(Vec<Cell>, Buffer)>());
    for bucket in value.decode::<Buckets>().unwrap_or_default().0 {
        if let Ok(items) = bucket.items.items() {
            assert_eq!(items.count() as u64, bucket.count());
        }
        drop((bucket.items.decode::<String>(), bucket.pairs().map(Iterator::count)));
    }
    let part = encode_part(&Value::Encoded(value.clone()), 1).and_then(|part| part.decode::<Parts>());
    if let Ok(parts) = value.decode::<Parts>().as_ref() {
        drop(parts.get::<(Vec<Cell>, Buffer)>(1));
        if !value.buffers.is_empty() {
            assert_eq!(part.ok().map(|part| encoded(&part)), Some(encoded(&parts.only(1))));
        }
    }
}

decoder!(arguments, "values", generate_encoded::<Vec<Arg>>());

fn arguments(bytes: &[u8]) {
    let Ok(mut args) = TaskArgs::new(bytes, vec![Value::Encoded(Encoded::default())]) else {
        return;
    };
    (0..=args.len()).for_each(|index| drop(args.value(index)));
}

decoder!(record_fields, "values", [r#"{"a": [1, 2.5e3, null], "b": "é\n"}"#, "-12", "1e400", "True", " 0.5"]);

/// The bytes as a JSON record, and as a field of CSV or XML.
fn record_fields(bytes: &[u8]) {
    let cell = Cell::Loose(String::from_utf8_lossy(bytes).into_owned());
    for (content, errors_as_items) in
        [(Content::Json(bytes), false), (Content::Json(bytes), true), (Content::Cell(&cell), false)]
    {
        let record = Record { content, errors_as_items, path: "file", place: RecordPosition::Byte(0) };
        drop((record.take::<serde_json::Value>(), record.take::<Result<BTreeMap<String, Vec<f32>>, String>>()));
        drop((record.take::<Option<i8>>(), record.take::<u64>(), record.take::<f64>(), record.take::<bool>()));
    }
}

decoder!(profiles, "values", generate_encoded::<ProfileTable>());

fn profiles(bytes: &[u8]) {
    drop(round_trip::<ProfileTable>(bytes).map(|table| Profile::of(table.into_stacks())));
}
