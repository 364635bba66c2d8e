//! Fuzz target for JSON files, from record splitting to column building.

use starling_testing::fuzzing::decoder;

use super::columns::{JsonColumn, TypeOrigin};
use super::inferred_type::JsonShape;
use super::mismatch::LateMismatches;
use super::records::{RecordLayout, RecordSplitter};
use super::value::JsonValue;

decoder!(
    json_file,
    "tables",
    [
        "{\"a\": 1, \"b\": [1.5, null], \"c\": {\"d\": \"\\u00e9\\\"\"}}\n{\"a\": NaN, \"b\": []}\n{\"a\": oops}\n{}",
        "\u{feff}[{\"a\": 123456789012345678901}, 5, {\"a\": -Infinity, \"b\": \"x\ty\"},\n {\"a\": [}]",
    ]
);

fn json_file(bytes: &[u8]) {
    let records = split(bytes, 7);
    let mut shape = JsonShape::default();
    records.iter().for_each(|record| shape.observe(JsonValue::new(record)));
    let Ok(mut column) = JsonColumn::new(&shape.data_type(true), TypeOrigin::Inferred, records.len()) else { return };
    if records.iter().all(|record| column.push(JsonValue::new(record)).is_ok()) {
        drop(column.finish(&mut LateMismatches::default()));
    }
}

/// The records of a file that comes in pieces of this size. Broken ones are skipped.
fn split(bytes: &[u8], piece_nbytes: usize) -> Vec<String> {
    let (mut splitter, mut chunks) = (RecordSplitter::new(RecordLayout::Either, 0), bytes.chunks(piece_nbytes));
    let mut records = Vec::new();
    for _ in 0..3 * bytes.len() + 3 {
        match splitter.next().map(|record| record.map(|record| record.value.raw().to_owned())) {
            Ok(Some(record)) => records.push(record),
            Ok(None) if splitter.is_at_end() => return records,
            Ok(None) => match chunks.next() {
                Some(chunk) => splitter.fill(chunk),
                None => splitter.end(),
            },
            Err(malformed) if splitter.skip_malformed(&malformed) => {}
            Err(_) => return records,
        }
    }
    panic!("the splitter makes no progress");
}
