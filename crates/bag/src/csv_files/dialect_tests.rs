//! Tests CSV dialects and encodings, both with block-parallel and with streaming reads.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;

use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use tempfile::TempDir;

use super::{CsvFileOptions, CsvFiles, CsvOptions, OnBadRow};
use crate::Bag;
use starling_files::input::Compression;

macro_rules! task {
    ($($input:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($input)*) };
}

/// Writes a file twice: uncompressed, so that it is split into blocks, and compressed, so that it is streamed.
fn write_plain_and_gzip(directory: &TempDir, name: &str, bytes: &[u8]) -> [String; 2] {
    let mut compressor = Compression::Gzip.pack().unwrap();
    compressor.write_all(bytes).unwrap();
    let files = [(format!("{name}.csv"), bytes.to_vec()), (format!("{name}.csv.gz"), compressor.finish().unwrap())];
    files.map(|(name, bytes)| {
        let path = directory.path().join(name);
        fs::write(&path, bytes).unwrap();
        path.display().to_string()
    })
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Row {
    id: u32,
    name: String,
    sum: Option<f64>,
}

fn row(id: u32, name: &str, sum: Option<f64>) -> Row {
    Row { id, name: name.to_owned(), sum }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_dialect_gives_the_same_rows() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let plain = "id,name,sum\n1,\"Müller, A\n\",2.5\n2,Åse,\n";
    let with_semicolons = "id;name;sum\n1;\"Müller, A\n\";2,5\n2;Åse;\n";
    let utf_16 = format!("\u{feff}{with_semicolons}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let dialects: [(&str, Vec<u8>); 7] = [
        ("plain", plain.into()),
        ("semicolons", with_semicolons.into()),
        ("sep", format!("sep=;\r\n{with_semicolons}").into()),
        ("empty lines", format!("\n\n{plain}").into()),
        ("title", format!("Sums of May\n\n{plain}").into()),
        ("trailing", "id,name,sum,\n1,\"Müller, A\n\",2.5,\n2,Åse,,\n".into()),
        ("utf-16", utf_16),
    ];
    for (label, bytes) in dialects {
        for path in write_plain_and_gzip(&directory, label, &bytes) {
            let rows = Bag::<Row>::read_csv(&cluster, &path, CsvOptions::default());
            let rows = rows.collect().await.unwrap();
            assert_eq!(rows, [row(1, "Müller, A\n", Some(2.5)), row(2, "Åse", None)], "{path}");
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Stock {
    column_1: u32,
    column_2: Option<f64>,
    column_3: String,
}

#[tokio::test(flavor = "multi_thread")]
async fn options_override_detection() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let options = CsvFileOptions {
        has_header: false,
        delimiter: Some(b'|'),
        quote: b'\'',
        escape: Some(b'\\'),
        comment: Some(b'#'),
        decimal: Some(b','),
        thousands: Some(b'.'),
        null_values: vec!["N/A".to_owned()],
        truncated_rows: true,
        ..CsvFileOptions::default()
    };
    let stock = |column_1, column_2, column_3: &str| Stock { column_1, column_2, column_3: column_3.to_owned() };
    let expected = [stock(1, None, "a|\n'b"), stock(2, Some(1200.5), "c"), stock(3, None, "")];
    for path in write_plain_and_gzip(&directory, "stock", b"# stock\n1|N/A|'a|\n\\'b'\n# more\n2|1.200,5|c\n3\n") {
        let rows = Bag::<Stock>::read_csv_with(&cluster, &path, options.clone());
        assert_eq!(rows.collect().await.unwrap(), expected, "{path}");
        assert_eq!(rows.map(task!(|row: Stock| row)).collect().await.unwrap(), expected, "{path}");
    }

    let with_encoding = |encoding: &str| CsvFileOptions { encoding: Some(encoding.to_owned()), ..Default::default() };
    for path in write_plain_and_gzip(&directory, "towns", b"id,name,sum\n1,\xa3\xf3d\x9f,\n") {
        let rows = Bag::<Row>::read_csv_with(&cluster, &path, with_encoding("windows-1250"));
        assert_eq!(rows.collect().await.unwrap(), [row(1, "Łódź", None)], "{path}");
        let error = Bag::<Row>::read_csv_with(&cluster, &path, with_encoding("polish")).count().await.unwrap_err();
        let expected = "the option encoding is \"polish\"; it may be the name of an encoding, such as utf-8";
        assert!(error.reason().contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_records_can_be_skipped() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let skipping = CsvFileOptions { on_bad_row: OnBadRow::Skip, ..CsvFileOptions::default() };
    let expected = [row(1, "a", Some(2.0)), row(4, "d", None), row(5, "e", None)];
    for path in write_plain_and_gzip(&directory, "log", b"id,name,sum\n1,a,2\n2,b\nrestarted,,\n4,d,\n5,e,\n") {
        let rows = Bag::<Row>::read_csv_with(&cluster, &path, skipping.clone());
        assert_eq!(rows.collect().await.unwrap(), expected, "{path}");
        assert_eq!(rows.take(2).await.unwrap(), expected[..2], "{path}");
        assert_eq!(rows.map(task!(|row: Row| row)).collect().await.unwrap(), expected, "{path}");
        let error = Bag::<Row>::read_csv_with(&cluster, &path, CsvFileOptions::default()).count().await.unwrap_err();
        assert!(error.reason().contains("line 3: the record has 2 fields"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stray_quote_is_text() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    for path in write_plain_and_gzip(&directory, "pipes", b"id,name,sum\n1,5\" pipe,2\n2,\"6\"\" pipe\",3\n") {
        let rows = Bag::<Row>::read_csv(&cluster, &path, CsvOptions::default()).collect().await.unwrap();
        assert_eq!(rows, [row(1, "5\" pipe", Some(2.0)), row(2, "6\" pipe", Some(3.0))], "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_files_of_any_dialect_are_split() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.csv");
    fs::write(&path, format!("Numbers\n\nid;name;sum\n{}", "1;\"x;\n\";2,5\n".repeat(10_000))).unwrap();
    let options = CsvOptions { block_bytes: 16 << 10, ..CsvOptions::default() };
    let files = CsvFiles::new(&cluster, &path.display().to_string(), options);
    let scanned = files.scan().await.unwrap();
    assert!(scanned.files[0].1.ranges.len() > 2, "{scanned:?}");
    let rows = files.records::<Row>().collect().await.unwrap();
    assert_eq!(rows.len(), 10_000);
    assert!(rows.iter().all(|found| *found == row(1, "x;\n", Some(2.5))));
}

#[tokio::test(flavor = "multi_thread")]
async fn non_utf8_beyond_the_sample_is_an_error() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("late.csv");
    let mut bytes = format!("id,name,sum\n{}", "1,x,\n".repeat(20_000)).into_bytes();
    bytes.extend(b"2,caf\xe9,\n");
    fs::write(&path, bytes).unwrap();
    let rows = Bag::<Row>::read_csv(&cluster, &path.display().to_string(), CsvOptions::default());
    let error = rows.collect().await.unwrap_err();
    assert!(error.reason().contains("late.csv, line 20002: the text is not UTF-8"), "{error}");
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Number {
    id: String,
    sum: f64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct SpacedNumber {
    #[serde(rename = " sum")]
    sum: f64,
}

#[tokio::test(flavor = "multi_thread")]
async fn items_keep_column_names_and_values() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    for path in write_plain_and_gzip(&directory, "spaces", b"id, sum,\n 1 ,1.200,\n2,3,\n") {
        let texts = Bag::<Vec<String>>::read_csv(&cluster, &path, CsvOptions::default()).collect().await.unwrap();
        assert_eq!(texts, [[" 1 ", "1.200", ""], ["2", "3", ""]], "{path}");
        let maps = Bag::<BTreeMap<String, String>>::read_csv(&cluster, &path, CsvOptions::default());
        let names: Vec<String> = maps.take(1).await.unwrap().remove(0).into_keys().collect();
        assert_eq!(names, ["", " sum", "id"], "{path}");
        let numbers = Bag::<Number>::read_csv(&cluster, &path, CsvOptions::default());
        let number = |id: &str, sum| Number { id: id.to_owned(), sum };
        assert_eq!(numbers.collect().await.unwrap(), [number(" 1 ", 1.2), number("2", 3.0)], "{path}");
        let sums = numbers.map(task!(|number: Number| number.sum)).collect().await.unwrap();
        assert_eq!(sums, [1.2, 3.0], "{path}");
        let spaced = Bag::<SpacedNumber>::read_csv(&cluster, &path, CsvOptions::default()).collect().await.unwrap();
        assert_eq!(spaced, [SpacedNumber { sum: 1.2 }, SpacedNumber { sum: 3.0 }], "{path}");
    }
    // The sample has no value in the last column, and a later record does.
    let late = format!("id,sum,\n{}2,3,x\n4,5\n", "1,2,\n".repeat(300));
    for path in write_plain_and_gzip(&directory, "late", late.as_bytes()) {
        let texts = Bag::<Vec<String>>::read_csv(&cluster, &path, CsvOptions::default()).collect().await.unwrap();
        assert_eq!(texts[300..], [["2", "3", "x"], ["4", "5", ""]], "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_utf8_fails_only_in_projected_columns() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let number = |id: &str, sum| Number { id: id.to_owned(), sum };
    for path in write_plain_and_gzip(&directory, "early", b"id,name,sum\n1,Zo\xc3\xab,2\n2,Zo\xeb,3\n") {
        let numbers = Bag::<Number>::read_csv(&cluster, &path, CsvOptions::default());
        assert_eq!(numbers.collect().await.unwrap(), [number("1", 2.0), number("2", 3.0)], "{path}");
        let rows = Bag::<Row>::read_csv(&cluster, &path, CsvOptions::default());
        let typed = rows.clone().map(task!(|row: Row| row));
        for error in [rows.collect().await.unwrap_err(), typed.collect().await.unwrap_err()] {
            let expected = "the text is not UTF-8; convert the file, or name its encoding (option encoding)";
            assert!(error.reason().ends_with(expected), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_encoding_is_an_error_with_its_line_even_if_bad_rows_are_skipped() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let skipping = CsvFileOptions { on_bad_row: OnBadRow::Skip, ..CsvFileOptions::default() };
    for path in write_plain_and_gzip(&directory, "towns", b"id,name,sum\n1,Brno,\n2,Plze\xf2,\n") {
        let rows = Bag::<Row>::read_csv_with(&cluster, &path, skipping.clone());
        let typed = rows.clone().map(task!(|row: Row| row));
        for error in [rows.collect().await.unwrap_err(), typed.collect().await.unwrap_err()] {
            assert!(error.reason().contains(&format!("{path}, line 3: the text is not UTF-8")), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_a_table_are_matched_by_name() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
    write("1.csv", "id,name\n1,a\n");
    write("2.csv", "sum;name;id\n1,5;b;2\n");
    write("3.csv", "name,id\n");
    write("4.csv", "");
    let pattern = directory.path().join("*.csv").display().to_string();
    let rows = Bag::<Row>::read_csv(&cluster, &pattern, CsvOptions::default()).collect().await.unwrap();
    assert_eq!(rows, [row(1, "a", None), row(2, "b", Some(1.5))]);
    write("5.csv", "id,sum\n3,4\n");
    let error = Bag::<Row>::read_csv(&cluster, &pattern, CsvOptions::default()).collect().await.unwrap_err();
    assert!(error.reason().contains("5.csv has other columns than"), "{error}");
    let options = CsvOptions { missing_columns: true, ..CsvOptions::default() };
    let rows = Bag::<Row>::read_csv(&cluster, &pattern, options).collect().await.unwrap();
    assert_eq!(rows.last(), Some(&row(3, "", Some(4.0))));
}
