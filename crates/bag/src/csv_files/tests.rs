//! Tests that block-parallel reads give the same records, or the same failure, as a sequential read.

use std::fs;
use std::io::Cursor;

use proptest::prelude::*;

use super::FileStamp;
use super::scan::BlockScan;
use super::split::{Split, split, verified_record_ends};
use super::testing::{KnownPosts, known_posts, written};
use starling_files::csv_parse::{CsvLayout, DialectOptions, Malformed, Punctuation, RecordFault, RowReader};

fn scan_blocks(bytes: &[u8], block_bytes: usize, read_bytes: usize) -> Vec<BlockScan> {
    bytes
        .chunks(block_bytes)
        .map(|block| {
            let mut scan = BlockScan::default();
            for (number, chunk) in block.chunks(read_bytes).enumerate() {
                scan.update(Punctuation::default(), (number * read_bytes) as u64, chunk);
            }
            scan
        })
        .collect()
}

type Rows = Vec<Vec<Vec<u8>>>;

#[derive(Debug)]
enum ReadFailure {
    Quotes,
    Malformed,
}

/// The `projection` fields of the records in `bytes`, a range at `offset` in a file of `column_count` columns.
fn read_rows(
    bytes: &[u8],
    offset: u64,
    column_count: usize,
    projection: impl IntoIterator<Item = usize>,
) -> Result<Rows, Malformed> {
    let (input, layout) = (Box::new(Cursor::new(bytes.to_vec())), CsvLayout::plain(column_count as u32));
    let mut records = RowReader::new(input, &layout, &DialectOptions::default(), offset, projection.into_iter());
    let mut rows = Rows::new();
    while records.advance()? {
        rows.push(records.fields().iter().map(<[u8]>::to_vec).collect());
    }
    Ok(rows)
}

fn read_in_blocks(bytes: &[u8], block_bytes: usize, read_bytes: usize) -> Result<(Split, Rows), ReadFailure> {
    let scans = scan_blocks(bytes, block_bytes, read_bytes);
    let ends = verified_record_ends("a.csv", Punctuation::default(), block_bytes as u64, &scans)
        .map_err(|_| ReadFailure::Quotes)?;
    let file_split = split(bytes.len() as u64, ends);
    let mut rows = oracle(&bytes[..file_split.header_end as usize]);
    let column_count = rows.first().map_or(0, Vec::len);
    for range in &file_split.ranges {
        let bytes = &bytes[range.start as usize..range.end as usize];
        rows.extend(read_rows(bytes, range.start, column_count, 0..column_count).map_err(|_| ReadFailure::Malformed)?);
    }
    Ok((file_split, rows))
}

/// The records that the csv crate reads from the whole file.
fn oracle(bytes: &[u8]) -> Rows {
    let mut reader = csv::ReaderBuilder::new().has_headers(false).flexible(true).from_reader(bytes);
    reader.byte_records().map(|record| record.unwrap().iter().map(<[u8]>::to_vec).collect()).collect()
}

/// The csv crate keeps the empty fields after the last column, which this reader ignores.
fn without_trailing_empty_fields(mut rows: Rows) -> Rows {
    for row in &mut rows {
        while row.last().is_some_and(Vec::is_empty) {
            row.pop();
        }
    }
    rows
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn any_table_is_read_exactly_whatever_the_block_size(
        rows in prop::collection::vec(prop::collection::vec("[a\"\n\r,é]{0,6}", 3), 1..12),
        crlf in any::<bool>(),
        last_newline in any::<bool>(),
        read_bytes in 1_usize..40,
    ) {
        let bytes = written(&rows, crlf, last_newline);
        let expected: Rows =
            rows.iter().map(|row| row.iter().map(|field| field.clone().into_bytes()).collect()).collect();
        for block_bytes in 1..=bytes.len() + 1 {
            let (file_split, found) = read_in_blocks(&bytes, block_bytes, read_bytes).unwrap();
            prop_assert_eq!(&found, &expected, "blocks of {}", block_bytes);
            let mut expected_start = file_split.header_end;
            for range in &file_split.ranges {
                prop_assert_eq!(range.start, expected_start);
                prop_assert!(range.end > range.start);
                expected_start = range.end;
            }
            prop_assert_eq!(expected_start, bytes.len() as u64);
        }
    }

    #[test]
    fn any_bytes_give_the_same_rows_for_every_block_size_or_an_error_for_every_one(
        text in "[a\"\n\r,]{1,24}",
    ) {
        let bytes = text.as_bytes();
        let sequential = read_in_blocks(bytes, bytes.len(), 1024);
        for block_bytes in 1..=bytes.len() {
            let file_split = read_in_blocks(bytes, block_bytes, 7);
            match (&sequential, file_split) {
                (Ok((_, expected)), Ok((_, found))) => {
                    prop_assert_eq!(&found, expected);
                    // If this reader accepts a file, it agrees with the csv crate.
                    prop_assert_eq!(without_trailing_empty_fields(found), without_trailing_empty_fields(oracle(bytes)));
                }
                (Err(_), Err(_)) => {}
                (expected, found) => prop_assert!(false, "{:?}, but in blocks of {} {:?}", expected, block_bytes, found),
            }
        }
    }
}

#[test]
fn a_record_that_spans_many_blocks_leaves_no_range_for_them() {
    let body = "x,\n\"\"".repeat(100);
    let bytes = format!("id,body\n1,\"{body}\"\n2,b\n");
    let (file_split, rows) = read_in_blocks(bytes.as_bytes(), 16, 5).unwrap();
    assert_eq!(rows.len(), 3);
    assert_eq!(rows[1][1], "x,\n\"".repeat(100).as_bytes());
    assert!(file_split.ranges.len() <= 2, "{file_split:?}");
}

#[test]
fn a_record_longer_than_the_read_buffer_is_read() {
    let body = "y\"\"\n".repeat(300_000);
    let bytes = format!("id,body\n1,\"{body}\"\n2,b\n");
    let (_, rows) = read_in_blocks(bytes.as_bytes(), 1 << 20, 1 << 16).unwrap();
    assert_eq!(rows[1][1].len(), 900_000);
    assert_eq!(rows[2], [b"2", b"b"]);
}

#[test]
fn only_wanted_columns_are_given_and_empty_fields_stay() {
    let bytes = b"1,,c\r\n2,\"b\"\"\",c\n\n3,b,\n";
    let project = |projection: &[usize]| read_rows(bytes, 9, 3, projection.iter().copied()).unwrap();
    assert_eq!(project(&[1]), [[b"".to_vec()], [b"b\"".to_vec()], [b"b".to_vec()]]);
    assert_eq!(project(&[0, 2]), [[b"1", b"c".as_slice()], [b"2", b"c"], [b"3", b""]]);
    assert_eq!(project(&[]).len(), 3);
}

#[test]
fn trailing_commas_and_lines_of_spaces_are_ignored_and_a_carriage_return_ends_a_record() {
    let rows = read_rows(b"1,a,,\n  \n2,b\r3,c\n", 9, 2, 0..2).unwrap();
    assert_eq!(rows, oracle(b"1,a\n2,b\n3,c\n"));
}

#[test]
fn a_field_that_begins_like_a_byte_order_mark_is_kept() {
    let bytes = "\u{feff}a,b\n".as_bytes();
    assert_eq!(read_rows(bytes, 9, 2, 0..2).unwrap()[0][0], "\u{feff}a".as_bytes());
}

fn fault(bytes: &[u8]) -> (u64, RecordFault) {
    let malformed = read_rows(bytes, 100, 2, 0..2).unwrap_err();
    (malformed.offset, malformed.fault)
}

#[test]
fn a_malformed_record_is_an_error_at_its_offset() {
    assert!(matches!(fault(b"1,a\n2,\"b\n"), (106, RecordFault::Unclosed)));
    assert!(matches!(fault(b"1,a\rb\n"), (104, RecordFault::FieldCount { expected: 2, found: 1 })));
    assert!(matches!(fault(b"1,a\n2,b,c\n"), (104, RecordFault::FieldCount { expected: 2, found: 3 })));
}

#[test]
fn an_odd_number_of_quotes_is_an_error_of_the_split() {
    let bytes = b"a,b\n1,\"x\n2,y\n";
    assert!(matches!(read_in_blocks(bytes, 4, 4), Err(ReadFailure::Quotes)));
}

#[test]
fn ambiguous_quotes_are_reported_with_offset() {
    let warning = |text: &str| {
        verified_record_ends("a.csv", Punctuation::default(), 8, &scan_blocks(text.as_bytes(), 8, 8)).unwrap_err()
    };
    let stray = "a.csv, near byte 8: a stray quote; put the field in quotes and write each quote in it twice";
    for text in ["a,b\n1,x\n5\",6\"\n", "a,b\n1,x\n5\",6\n"] {
        assert!(warning(text).starts_with(stray), "{}", warning(text));
    }
    assert!(warning("a,b\n1,\"x\n2,y\n").starts_with("a.csv, near byte 8: a quote that is never closed"));
}

#[test]
fn mtime_truncated_to_seconds_matches_but_older_mtime_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.csv").display().to_string();
    fs::write(&path, "a\n1\n").unwrap();
    let set_mtime = |nanos| {
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_nanos(nanos);
        fs::File::options().write(true).open(&path).unwrap().set_modified(time).unwrap();
        FileStamp::of(path.clone()).unwrap()
    };
    let (second, precise, truncated) =
        (1_700_000_000_000_000_000, 1_700_000_000_123_456_789, 1_700_000_000_000_000_000);
    let found = set_mtime(precise);
    assert!(found.open(0, 1).is_ok());
    // Either the reader's or the lister's copy may have an mtime truncated to seconds.
    set_mtime(truncated);
    assert!(found.open(0, 1).is_ok());
    let found = set_mtime(second);
    set_mtime(precise);
    assert!(found.open(0, 1).is_ok());
    for other in [1_700_000_001_000_000_000, 1_699_999_999_999_999_999] {
        set_mtime(other);
        let error = found.open(0, 1).unwrap_err().to_string();
        assert!(error.contains("is not the file that was found"), "{error}");
    }
    // Two times with fractions differ, even in the same second.
    let found = set_mtime(precise);
    set_mtime(precise + 1);
    assert!(found.open(0, 1).is_err());
    // If nodes have copies with several times, any time up to the newest is accepted.
    let found = FileStamp { or_older: true, ..set_mtime(precise) };
    set_mtime(precise - 5_000_000_000);
    assert!(found.open(0, 1).is_ok());
    set_mtime(precise + 1);
    assert!(found.open(0, 1).is_err());
}

#[test]
fn known_posts_are_read_exactly_whatever_the_block_size() {
    for KnownPosts { path, truths } in known_posts() {
        let bytes = fs::read(&path).unwrap();
        let expected = oracle(&bytes);
        assert_eq!(expected.len() as u64 - 1, truths["records"], "{path}");
        for block_bytes in [1 << 10, 4099, 1 << 16, 1 << 20, bytes.len(), 1 << 30] {
            let (_, rows) = read_in_blocks(&bytes, block_bytes, 1 << 16).unwrap();
            assert!(rows == expected, "{path}, blocks of {block_bytes}");
        }
    }
}
