//! Fuzz targets for JSON arrays, XML rows and CSV splitting.

use starling_files::csv_parse::Punctuation;
use starling_testing::fuzzing::decoder;

use super::array::ArrayItems;
use super::xml;
use crate::csv_files::{BlocksScanner, verified_record_ends};
use crate::stackexchange::{Moment, tags};

starling_testing::watch_allocations!();

decoder!(json_array, "text", ["\u{feff}[]", r#" [{"a": [1, {"b": "]\"}"}]}, "c" , -2.5e3, null, []] "#]);

fn json_array(bytes: &[u8]) {
    let (mut items, mut count) = (ArrayItems::new(bytes, 1 << 20), 0);
    while let Ok(Some((offset, Ok(item)))) = items.next() {
        count += 1;
        assert!(count <= bytes.len() && bytes[offset as usize..].starts_with(item));
    }
    if let Ok(valid) = serde_json::from_slice::<Vec<serde::de::IgnoredAny>>(bytes) {
        assert_eq!(count, valid.len());
    }
}

decoder!(xml_row, "text", ["  <row Id=\"1\" Body='a&lt;b\t&#xE9;' />", "<posts>", "2008-07-31T21:42:52.667", "<a><b>"]);

/// The bytes as a line of Stack Exchange's dumps, and as one of its fields.
fn xml_row(bytes: &[u8]) {
    drop((xml::row(bytes, "row", None), xml::row(bytes, "row", Some(&["Id".to_owned()]))));
    let text = String::from_utf8_lossy(bytes);
    assert!(tags(&text).all(|tag| text.contains(tag)));
    if let Some(moment) = Moment::parse(&text) {
        let mut written = Vec::new();
        moment.write(&mut written);
        assert_eq!(Moment::parse(&String::from_utf8_lossy(&written)), Some(moment));
    }
}

decoder!(csv_cuts, "text", ["\u{feff}a,b\r\n\"one\ntwo\",\"\"\"\"\n3,4\n\"five, six\",7\n"]);

fn csv_cuts(bytes: &[u8]) {
    const BLOCK_BYTES: u64 = 7;
    let mut scanner = BlocksScanner::new(Punctuation::default(), BLOCK_BYTES, 0..bytes.len() as u64);
    bytes.chunks(16).for_each(|chunk| scanner.update(chunk));
    let scans = scanner.finish().expect("the whole range was scanned");
    for end in verified_record_ends("file", Punctuation::default(), BLOCK_BYTES, &scans).unwrap_or_default() {
        let quotes = bytes[..end as usize].iter().filter(|byte| **byte == b'"').count();
        assert!(quotes % 2 == 0, "the cut at {end} is inside of a field");
    }
}
