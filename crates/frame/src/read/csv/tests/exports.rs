//! Tests that one table gives the same result in every form in which spreadsheets and other programs export it.

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use serde_json::json;

use super::files::compressed;
use super::*;
use crate::{Frames, TableSource};

const NAMES: [&str; 6] = ["id", "name", "amount", "day", "seen", "note"];

const ROWS: [[&str; 6]; 3] = [
    ["1", "Müller, Anna", "12.5", "2024-02-01", "2024-02-01 08:30:00", "first line\nsecond line"],
    ["2", "Åse Berg", "-0.75", "2023-11-23", "2023-11-23 17:05:00", "says \"yes\""],
    ["3", "Chloé Roux", "1234.25", "2024-12-31", "2024-12-31 00:00:00", ""],
];

/// The table with these separators and line ends. `write` spells a field, given its column's index.
fn table(separator: &str, end: &str, write: impl Fn(usize, &str) -> String) -> String {
    let line = |row: &[&str; 6]| {
        let fields: Vec<String> = row.iter().enumerate().map(|(column, field)| write(column, field)).collect();
        fields.join(separator) + end
    };
    std::iter::once(&NAMES).chain(&ROWS).map(line).collect()
}

/// Puts a field in quotes if it needs them.
fn quoted(separator: &str, field: &str) -> String {
    match field.contains(['"', '\n']) || field.contains(separator) {
        true => format!("\"{}\"", field.replace('"', "\"\"")),
        false => field.to_owned(),
    }
}

/// The table in plain form, with these separators and line ends.
fn plain(separator: &str, end: &str) -> String {
    table(separator, end, |_, field| quoted(separator, field))
}

/// The table as spreadsheets save it in countries with decimal commas.
fn european(end: &str) -> String {
    table(";", end, |column, field| match column {
        2 => field.replace('.', ","),
        _ => quoted(";", field),
    })
}

/// The table with another spelling in one column.
fn with_column(separator: &str, changed: usize, change: fn(&str) -> String) -> String {
    table(separator, "\n", |column, field| match column == changed {
        true => change(field),
        false => quoted(separator, field),
    })
}

fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

fn fail(path: &str, error: &dyn std::error::Error) -> ! {
    panic!("{path}: {}", error_chain(error))
}

/// The rows of a file as strings.
async fn query_rows(frames: &Frames, path: &str) -> Vec<Vec<String>> {
    frames.register("t", TableSource::new(path)).await.unwrap_or_else(|error| fail(path, &error));
    let query = "SELECT id, name, amount, day, seen, note FROM t ORDER BY id";
    let frame = frames.sql(query).await.unwrap_or_else(|error| fail(path, &error));
    let batches = frame.collect().await.unwrap_or_else(|error| fail(path, &error));
    let mut rows = Vec::new();
    for batch in &batches {
        for row in 0..batch.num_rows() {
            let text = |column: &ArrayRef| array_value_to_string(column, row).unwrap();
            rows.push(batch.columns().iter().map(text).collect());
        }
    }
    rows
}

/// The expected rows. `separator` separates dates from times.
fn expected(separator: &str) -> Vec<Vec<String>> {
    let field =
        |(column, field): (usize, &&str)| if column == 4 { field.replace(' ', separator) } else { (*field).to_owned() };
    ROWS.iter().map(|row| row.iter().enumerate().map(field).collect()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn csv_gives_the_same_answer_in_every_form() {
    let fixture = Fixture::new().await;
    let frames = Frames::of(&fixture.cluster);
    let commas = plain(",", "\n");
    let semicolons = european("\n");
    let tabs = plain("\t", "\r\n");
    let excel_csv = european("\r\n");
    let forms: Vec<(&str, Vec<u8>)> = vec![
        ("plain", commas.clone().into()),
        ("crlf", plain(",", "\r\n").into()),
        ("cr", plain(",", "\r").into()),
        ("no last newline", commas.trim_end_matches('\n').into()),
        ("semicolons", plain(";", "\n").into()),
        ("decimal commas", semicolons.clone().into()),
        ("tabs", tabs.clone().into()),
        ("bars", plain("|", "\n").into()),
        ("sep", format!("sep=;\r\n{semicolons}").into()),
        ("sep in quotes", format!("\u{feff}\"sep=;\"\r\n{semicolons}").into()),
        ("title", format!("Sums of May\n\n{commas}").into()),
        ("title with separators", format!("Sums of May,,,,,\n,,,,,\n{commas}").into()),
        ("names of groups", format!("Person,,Sums,,,\n{commas}").into()),
        ("empty lines", format!("\n  \n{commas}\n   \n").into()),
        ("trailing separators", plain(",", ",,\n").into()),
        ("all in quotes", table(",", "\n", |_, field| format!("\"{}\"", field.replace('"', "\"\""))).into()),
        ("spaces around names and numbers", with_column(",", 2, |amount| format!(" {amount} ")).into()),
        ("spaces around dates", with_column(",", 3, |day| format!(" {day}")).into()),
        ("minus signs of typesetters", with_column(",", 2, |amount| amount.replace('-', "\u{2212}")).into()),
        ("slashes in dates", with_column(",", 3, |day| day.replace('-', "/")).into()),
        (
            "times without seconds",
            with_column(",", 4, |time| time.strip_suffix(":00").unwrap_or(time).to_owned()).into(),
        ),
        ("mark", format!("\u{feff}{commas}").into()),
        ("utf-16le", utf_16(&format!("\u{feff}{commas}"), u16::to_le_bytes)),
        ("utf-16be", utf_16(&format!("\u{feff}{semicolons}"), u16::to_be_bytes)),
        ("unicode text of excel", utf_16(&format!("\u{feff}{tabs}"), u16::to_le_bytes)),
        ("csv of excel", format!("\u{feff}{excel_csv}").into()),
    ];
    for (case, bytes) in forms {
        let path = fixture.write(&format!("{case}.csv"), bytes);
        assert_eq!(query_rows(&frames, &path).await, expected("T"), "{case}");
    }
    assert_eq!(query_rows(&frames, &fixture.write("REPORT.CSV", &semicolons)).await, expected("T"));
    for (kind, end) in [(FileCompressionType::GZIP, "gz"), (FileCompressionType::ZSTD, "zst")] {
        let path = fixture.write(&format!("packed.csv.{end}"), compressed(kind, &excel_csv).await);
        assert_eq!(query_rows(&frames, &path).await, expected("T"), "{end}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tsv_gives_the_same_answer_in_every_form() {
    let fixture = Fixture::new().await;
    let frames = Frames::of(&fixture.cluster);
    let tabs = plain("\t", "\n");
    let forms: Vec<(&str, Vec<u8>)> = vec![
        ("plain", tabs.clone().into()),
        ("crlf", plain("\t", "\r\n").into()),
        ("no last newline", tabs.trim_end_matches('\n').into()),
        ("decimal commas", with_column("\t", 2, |amount| amount.replace('.', ",")).into()),
        ("title", format!("Sums of May\n\n{tabs}").into()),
        ("trailing separators", plain("\t", "\t\n").into()),
        ("mark", format!("\u{feff}{tabs}").into()),
        ("utf-16", utf_16(&format!("\u{feff}{tabs}"), u16::to_le_bytes)),
    ];
    for (case, bytes) in forms {
        let path = fixture.write(&format!("{case}.tsv"), bytes);
        assert_eq!(query_rows(&frames, &path).await, expected("T"), "{case}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_lines_give_the_same_answer_in_every_form() {
    let fixture = Fixture::new().await;
    let frames = Frames::of(&fixture.cluster);
    let object = |[id, name, amount, day, seen, note]: [&str; 6]| {
        let (id, amount): (i64, f64) = (id.parse().unwrap(), amount.parse().unwrap());
        let note = Some(note).filter(|note| !note.is_empty());
        json!({"id": id, "name": name, "amount": amount, "day": day, "seen": seen, "note": note}).to_string()
    };
    let objects = ROWS.map(object);
    let lines = objects.join("\n") + "\n";
    let escape = |character: char| match character.is_ascii() {
        true => character.to_string(),
        false => format!("\\u{:04x}", u32::from(character)),
    };
    let forms: [(&str, String); 7] = [
        ("plain.jsonl", lines.clone()),
        ("mark.jsonl", format!("\u{feff}{lines}")),
        ("crlf.ndjson", lines.replace('\n', "\r\n")),
        ("no last newline.jsonl", objects.join("\n")),
        ("empty lines.jsonl", format!("\n{}\n  \n", lines.replace('\n', "\n\n"))),
        ("escaped letters.json", lines.chars().map(escape).collect()),
        ("array.json", format!("[\n{}\n]\n", objects.join(",\n"))),
    ];
    for (name, text) in forms {
        assert_eq!(query_rows(&frames, &fixture.write(name, text)).await, expected(" "), "{name}");
    }
    let path = fixture.write("packed.jsonl.gz", compressed(FileCompressionType::GZIP, &lines).await);
    assert_eq!(query_rows(&frames, &path).await, expected(" "));
}
