//! Tests that record and field boundaries are exact, however a file is split.

use datafusion::arrow::array::{Array, AsArray};
use datafusion::arrow::datatypes::{DataType, Field};
use proptest::prelude::*;

use super::*;
use crate::read::csv::boundaries::SplitPoints;
use crate::read::csv::options::Format;
use crate::read::csv::reader::{BatchProgress, BatchReader, BatchReaderConfig, ColumnOrigin};
use crate::read::csv::row_error::CsvRowErrorKind;
use starling_bag::csv_files::{BlockScan, KnownPosts, known_posts, written};
use starling_bag::stackexchange::{GenerateOptions, generate};
use starling_files::csv_parse::{Dialect, Punctuation};

type Rows = Vec<Vec<Option<String>>>;

fn format() -> Format {
    Format { has_header: false, truncated_rows: true, ..Format::of(&CsvReadOptions::default()).unwrap() }
}

/// Parses bytes that begin at `offset` in their file, and arrive in pieces of `chunk_size` bytes.
fn read(
    format: &Format,
    bytes: &[u8],
    offset: u64,
    columns: usize,
    chunk_size: usize,
) -> Result<Rows, CsvRowErrorKind> {
    let fields: Vec<Field> = (0..columns).map(|n| Field::new(format!("c{n}"), DataType::Utf8, true)).collect();
    let config = BatchReaderConfig {
        format,
        dialect: &Dialect { escape: format.escape, comment: format.comment, ..Dialect::default() },
        columns,
        schema: Arc::new(Schema::new(fields)),
        origins: (0..columns).map(ColumnOrigin::File).collect(),
        batch_size: 3,
        limit: usize::MAX,
        offset,
        commas: &[],
        counts_lines: false,
        rejects_merged_rows: false,
    };
    // The buffer is reused, since a fresh one for each of the many runs would take most of the time.
    thread_local!(static BUFFER: std::cell::Cell<Vec<u8>> = const { std::cell::Cell::new(Vec::new()) });
    let mut reader = BatchReader::new(config, BUFFER.take()).unwrap();
    let mut rest = bytes;
    let mut rows = Rows::new();
    loop {
        match reader.next().map_err(|fault| fault.kind)? {
            BatchProgress::Done => {
                BUFFER.set(reader.into_buffer());
                return Ok(rows);
            }
            BatchProgress::More => {
                let buffer = reader.buffer_space();
                let nbytes = chunk_size.min(rest.len()).min(buffer.len());
                buffer[..nbytes].copy_from_slice(&rest[..nbytes]);
                rest = &rest[nbytes..];
                reader.filled(nbytes);
            }
            BatchProgress::Batch(batch) => {
                for row in 0..batch.num_rows() {
                    let value = |column: &datafusion::arrow::array::ArrayRef| {
                        let column = column.as_string::<i32>();
                        column.is_valid(row).then(|| column.value(row).to_owned())
                    };
                    rows.push(batch.columns().iter().map(value).collect());
                }
            }
        }
    }
}

/// The rows that the `csv` crate reads. Empty and missing fields are NULL.
fn oracle(bytes: &[u8], columns: usize) -> Rows {
    let mut reader = csv::ReaderBuilder::new().has_headers(false).flexible(true).from_reader(bytes);
    let records = reader.byte_records().map(|record| {
        let record = record.unwrap();
        let text = |n| Some(String::from_utf8(record.get(n)?.to_vec()).unwrap()).filter(|text| !text.is_empty());
        (0..columns).map(text).collect()
    });
    records.collect()
}

fn cut(bytes: &[u8], block_bytes: usize, chunk_size: usize) -> SplitPoints {
    let marks = Punctuation::default();
    let scans: Vec<BlockScan> = bytes
        .chunks(block_bytes)
        .map(|block| {
            let mut scan = BlockScan::default();
            for (number, chunk) in block.chunks(chunk_size).enumerate() {
                scan.update(marks, (number * chunk_size) as u64, chunk);
            }
            scan
        })
        .collect();
    SplitPoints::of("bytes", marks, block_bytes as u64, &scans)
}

/// The number of pieces that a file was cut into, and the rows of all pieces.
fn read_in_ranges(
    bytes: &[u8],
    block_bytes: usize,
    chunk_size: usize,
    columns: usize,
) -> (usize, Result<Rows, CsvRowErrorKind>) {
    let split_points = cut(bytes, block_bytes, chunk_size);
    let ranges: Vec<_> = split_points.ranges(0, 0, bytes.len() as u64).collect();
    let mut rows = Rows::new();
    for part in &ranges {
        let bytes = &bytes[part.start as usize..part.end as usize];
        match read(&format(), bytes, part.start, columns, chunk_size) {
            Ok(more) => rows.extend(more),
            Err(kind) => return (ranges.len(), Err(kind)),
        }
    }
    (ranges.len(), Ok(rows))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn any_table_gives_the_csv_crates_rows_wherever_it_is_cut(
        rows in prop::collection::vec(prop::collection::vec("[a\"\n\r,é]{0,9}", 3), 1..12),
        crlf in any::<bool>(),
        last_newline in any::<bool>(),
        chunk_size in 1_usize..40,
    ) {
        let bytes = written(&rows, crlf, last_newline);
        let expected = oracle(&bytes, 3);
        prop_assert_eq!(expected.len(), rows.len());
        for block_bytes in 1..=bytes.len() + 1 {
            let (_, found) = read_in_ranges(&bytes, block_bytes, chunk_size, 3);
            let found = found.map_err(|kind| TestCaseError::fail(format!("blocks of {block_bytes}: {kind:?}")))?;
            prop_assert_eq!(&found, &expected, "blocks of {}", block_bytes);
        }
        prop_assert!(cut(&bytes, 4, chunk_size).warning.is_none(), "a well-formed file is cut");
    }

    #[test]
    fn any_bytes_give_the_csv_crates_rows_or_an_unclosed_quote_wherever_they_are_cut(
        text in "[ab\"\n\r,]{1,32}",
        chunk_size in 1_usize..9,
    ) {
        let bytes = text.as_bytes();
        let columns = 40;
        let expected = oracle(bytes, columns);
        let unsplit = read(&format(), bytes, 0, columns, 1024);
        match &unsplit {
            Ok(rows) => prop_assert_eq!(rows, &expected),
            Err(kind) => prop_assert!(matches!(kind, CsvRowErrorKind::Unclosed), "{:?}", kind),
        }
        for block_bytes in 1..=bytes.len() {
            let (ranges, found) = read_in_ranges(bytes, block_bytes, chunk_size, columns);
            match (&unsplit, &found) {
                (Ok(expected), Ok(found)) => prop_assert_eq!(found, expected, "blocks of {}", block_bytes),
                (Err(_), Err(_)) => prop_assert_eq!(ranges, 1),
                other => prop_assert!(false, "blocks of {}: {:?}", block_bytes, other),
            }
        }
    }

    #[test]
    fn escapes_give_the_csv_crates_rows(text in "[a\\\\\"\n,]{1,24}", chunk_size in 1_usize..9) {
        let bytes = text.as_bytes();
        let format = Format { escape: Some(b'\\'), ..format() };
        let mut reader =
            csv::ReaderBuilder::new().has_headers(false).flexible(true).escape(Some(b'\\')).from_reader(bytes);
        let records: Vec<csv::ByteRecord> = reader.byte_records().map(Result::unwrap).collect();
        // With one column an empty line would be a row, which the crate skips.
        let columns = records.iter().map(csv::ByteRecord::len).fold(2, usize::max);
        let text = |record: &csv::ByteRecord, n| {
            Some(String::from_utf8(record.get(n)?.to_vec()).unwrap()).filter(|text| !text.is_empty())
        };
        let expected: Rows = records.iter().map(|record| (0..columns).map(|n| text(record, n)).collect()).collect();
        match read(&format, bytes, 0, columns, chunk_size) {
            Ok(rows) => prop_assert_eq!(rows, expected),
            Err(kind) => prop_assert!(matches!(kind, CsvRowErrorKind::Unclosed), "{:?}", kind),
        }
    }
}

#[test]
fn a_line_end_that_arrives_in_pieces_is_no_empty_line() {
    let expected = [None, Some("a"), None, None, Some("b"), None].map(|text| vec![text.map(str::to_owned)]);
    for end in ["\n", "\r", "\r\n", "\r\r\n"] {
        let text = "\na\n\n\n\"b\"\n\n".replace('\n', end);
        for size in 1..=text.len() {
            assert_eq!(read_in_ranges(text.as_bytes(), size, 1 + size % 3, 1).1.unwrap(), expected, "{text:?}");
        }
    }
}

#[test]
fn a_record_longer_than_the_buffer_is_read() {
    let body = "y\"\"\n".repeat(300_000);
    let bytes = format!("1,\"{body}\"\n2,b\n");
    let (_, rows) = read_in_ranges(bytes.as_bytes(), 1 << 20, 1 << 16, 2);
    let rows = rows.unwrap();
    assert_eq!(rows[0][1].as_ref().map(String::len), Some(900_000));
    assert_eq!(rows[1], [Some("2".to_owned()), Some("b".to_owned())]);
}

#[test]
fn stray_quotes_and_only_they_keep_a_file_in_one_piece() {
    let filler = "1,\"a \"\"b\"\" c,\n\"\n".repeat(20);
    let is_split = |middle: &str| {
        let text = format!("{filler}{middle}{filler}");
        // With blocks of different sizes the quote is within a block or at its edge.
        let split_points: Vec<bool> =
            (1..80).map(|block_bytes| cut(text.as_bytes(), block_bytes, 7).warning.is_none()).collect();
        assert!(
            split_points.iter().all(|cut| *cut == split_points[0]),
            "{middle}: it does not depend on where blocks begin"
        );
        split_points[0]
    };
    for valid in ["", "\"\",\"\"\n", "\"\"\"\",x\n", "x,\"\"\"\"\"\"\r\n", "\"a\"\"\n\",\"\"\"\"\n", "\n\n"] {
        assert!(is_split(valid), "{valid}");
    }
    // The quotes come in pairs, so their number does not show the error.
    for stray in ["a\"b,c\"d\n", "\"a\"b,\"c\"d\n", "5\",6\"\n", "\"\"a,\"b\"\n", "\"a\\\"b\\\"\",c\n", " \"a\",b\n"] {
        assert!(!is_split(stray), "{stray}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn posts_are_read_as_datafusion_reads_them_in_any_number_of_partitions() {
    let fixture = Fixture::new().await;
    for clean in [false, true] {
        let mut bytes = Vec::new();
        generate(&GenerateOptions { size: 2_000_000, clean, ..GenerateOptions::default() }, &mut bytes).unwrap();
        let path = fixture.write(&format!("posts-{clean}.csv"), &bytes);
        // The file has more records than the sample, and columns that are empty at first.
        let expected = read_with_arrow_schema(&path).await;
        let table = fixture.open(&path, CsvReadOptions { schema_infer_max_rec: 1_000_000, ..finest_splits() }).await;
        for partitions in [1, 2, 7, 64] {
            let context = context(partitions);
            let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
            let scan = scan_of(&plan);
            assert_eq!(scan.properties().partitioning.partition_count(), partitions);
            let even = bytes.len() as u64 / partitions as u64;
            assert!((0..partitions).all(|number| scan.nbytes(number).abs_diff(even) < 40_000), "{scan:?}");
            assert_same(&rows(&context, plan).await.unwrap(), &expected, &format!("{clean}, {partitions}"));
        }
        assert_eq!(table.warnings(), Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn known_posts_are_read_as_datafusion_reads_them() {
    let fixture = Fixture::new().await;
    for KnownPosts { path, truths } in known_posts() {
        let expected = read_with_arrow_schema(&path).await;
        assert_eq!(expected.num_rows() as u64, truths["records"], "{path}");
        let table = fixture.open(&path, CsvReadOptions { schema_infer_max_rec: 1_000_000, ..finest_splits() }).await;
        for partitions in [1, 5] {
            assert_same(&fixture.read(&table, partitions).await.unwrap(), &expected, &path);
        }
        assert_eq!(table.nbytes(), fs::metadata(&path).unwrap().len());
    }
}
