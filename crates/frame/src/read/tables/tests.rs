//! Tests that files of every format and location become tables, or an error with advice.

use std::fs;
use std::path::Path;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::arrow::util::pretty::pretty_format_batches;
use datafusion::error::DataFusionError;
use datafusion::prelude::SessionContext;
use starling_client::Cluster;
use tempfile::TempDir;

use super::*;
use starling_bag::csv_files::{KnownPosts, known_posts};

struct Fixture {
    temp_dir: TempDir,
    frames: Frames,
    /// A plain session that writes files.
    context: SessionContext,
}

impl Fixture {
    async fn new() -> Fixture {
        let cluster = Cluster::local(1).await.unwrap();
        Fixture { temp_dir: tempfile::tempdir().unwrap(), frames: Frames::of(&cluster), context: SessionContext::new() }
    }

    fn path(&self, name: &str) -> String {
        self.temp_dir.path().join(name).to_str().unwrap().to_owned()
    }

    fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        let path = self.path(name);
        fs::create_dir_all(Path::new(&path).parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        path
    }

    /// Writes two rows with DataFusion's own writer.
    async fn copy(&self, name: &str, options: &str) -> String {
        let path = self.path(name);
        let query = format!("COPY (SELECT * FROM (VALUES (1, 'a\nb'), (2, 'ü')) AS t(n, s)) TO '{path}' {options}");
        self.context.sql(&query).await.unwrap().collect().await.unwrap();
        path
    }

    async fn table(&self, source: TableSource) -> Result<Arc<dyn TableProvider>, TableError> {
        self.frames.provider(&source).await.map_err(|error| match error {
            FrameError::Table(error) => error,
            other => TableError::Read(DataFusionError::External(Box::new(other))),
        })
    }

    /// The rows of a query over `source`, which is the table `t`.
    async fn query_rows(&self, source: TableSource, query: &str) -> Vec<String> {
        let table = self.table(source).await.unwrap();
        let context = self.frames.context();
        context.deregister_table("t").unwrap();
        context.register_table("t", table).unwrap();
        let batches = context.sql(query).await.unwrap().collect().await.unwrap();
        let text = pretty_format_batches(&batches).unwrap().to_string();
        let rows = text.lines().filter(|line| line.starts_with('|')).skip(1);
        rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>().join(",").trim_matches(',').to_owned())
            .collect()
    }

    async fn error(&self, source: TableSource) -> TableError {
        self.table(source).await.expect_err("a table")
    }
}

const ROWS: &str = "SELECT n, replace(s, chr(10), '/') FROM t ORDER BY n";
const EXPECTED: [&str; 2] = ["1,a/b", "2,ü"];

/// An Avro file with the two rows in one block.
fn avro() -> Vec<u8> {
    fn text(out: &mut Vec<u8>, text: &str) {
        long(out, text.len() as i64);
        out.extend(text.as_bytes());
    }
    fn long(out: &mut Vec<u8>, value: i64) {
        let mut zigzag = ((value << 1) ^ (value >> 63)) as u64;
        while zigzag > 0x7F {
            out.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        out.push(zigzag as u8);
    }
    let sync = [7_u8; 16];
    let mut out = b"Obj\x01".to_vec();
    long(&mut out, 1);
    text(&mut out, "avro.schema");
    text(
        &mut out,
        r#"{"type":"record","name":"r","fields":[{"name":"n","type":"long"},{"name":"s","type":"string"}]}"#,
    );
    long(&mut out, 0);
    out.extend(sync);
    let mut block = Vec::new();
    for (n, s) in [(1, "a\nb"), (2, "ü")] {
        long(&mut block, n);
        text(&mut block, s);
    }
    long(&mut out, 2);
    long(&mut out, block.len() as i64);
    out.extend(block);
    out.extend(sync);
    out
}

#[tokio::test(flavor = "multi_thread")]
async fn every_format_is_read_by_its_name() {
    let fixture = Fixture::new().await;
    let mut paths = vec![
        fixture.file("x.csv", "n,s\n1,\"a\nb\"\n2,ü\n"),
        fixture.file("x.TSV", "n\ts\n1\t\"a\nb\"\n2\tü\n"),
        fixture.file("x.ndjson", "{\"n\":1,\"s\":\"a\\nb\"}\n{\"n\":2,\"s\":\"ü\"}\n"),
        fixture.file("x.jsonl", "{\"n\":1,\"s\":\"a\\nb\"}\n{\"n\":2,\"s\":\"ü\"}\n"),
        fixture.file("array.json", " \n[{\"n\":1,\"s\":\"a\\nb\"},\n {\"n\":2,\"s\":\"ü\"}]\n"),
        fixture.file("x.avro", avro()),
    ];
    for name in ["x.parquet", "x.arrow"] {
        paths.push(fixture.copy(name, "").await);
    }
    paths.push(fixture.file("x.feather", fs::read(&paths[7]).unwrap()));
    for path in paths {
        assert_eq!(fixture.query_rows(TableSource::new(&path), ROWS).await, EXPECTED, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn text_is_read_from_compressed_files_and_through_globs_and_directories() {
    let fixture = Fixture::new().await;
    for (end, compression) in [("gz", "gzip"), ("zst", "zstd"), ("bz2", "bzip2"), ("xz", "xz")] {
        let options =
            format!("STORED AS CSV OPTIONS ('format.compression' '{compression}', 'format.has_header' 'true')");
        let path = fixture.copy(&format!("csv/{end}/x.csv.{end}"), &options).await;
        assert_eq!(fixture.query_rows(TableSource::new(&path), ROWS).await, EXPECTED, "{path}");
        let options = format!("STORED AS JSON OPTIONS ('format.compression' '{compression}')");
        let path = fixture.copy(&format!("json/{end}/x.json.{end}"), &options).await;
        assert_eq!(fixture.query_rows(TableSource::new(&path), ROWS).await, EXPECTED, "{path}");
        let directory = fixture.path(&format!("json/{end}"));
        assert_eq!(fixture.query_rows(TableSource::new(&directory), ROWS).await, EXPECTED, "{directory}");
        let glob = fixture.path(&format!("csv/{end}/*.csv.*"));
        assert_eq!(fixture.query_rows(TableSource::new(&glob), ROWS).await, EXPECTED, "{glob}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_files_are_one_table_with_the_columns_of_all() {
    let fixture = Fixture::new().await;
    fixture.file("d/a1.csv", "n,s\n1,x\n");
    fixture.file("d/a2.csv", "n,s\n2,y\n");
    fixture.file("d/below/b.csv", "n,s\n3,z\n");
    fixture.file("d/_SUCCESS", "");
    fixture.file("d/.hidden.csv", "other\n1\n");
    fixture.file("d/_temporary/x.csv", "other\n1\n");
    fixture.file("d/README", "read me");
    let count = "SELECT count(*), sum(n) FROM t";
    assert_eq!(fixture.query_rows(TableSource::new(fixture.path("d")), count).await, ["3,6"]);
    assert_eq!(fixture.query_rows(TableSource::new(fixture.path("d/")), count).await, ["3,6"]);
    assert_eq!(fixture.query_rows(TableSource::new(fixture.path("d/a?.csv")), count).await, ["2,3"]);
    assert_eq!(fixture.query_rows(TableSource::new(fixture.path("*/a*.csv")), count).await, ["2,3"]);
    let two = TableSource::of([fixture.path("d/below/b.csv"), fixture.path("d/a1.csv")]);
    assert_eq!(fixture.query_rows(two, count).await, ["2,4"]);
    let url = format!("file://{}", fixture.path("d/a*.csv"));
    assert_eq!(fixture.query_rows(TableSource::new(url), count).await, ["2,3"]);
    let with_parent = TableSource::new(fixture.path("d/../d/below/b.csv"));
    assert_eq!(fixture.query_rows(with_parent, count).await, ["1,3"]);
    let odd = fixture.file("odd[1] name*.csv", "n\n7\n");
    assert_eq!(fixture.query_rows(TableSource::new(odd), count).await, ["1,7"], "a file whose name looks like a glob");
}

#[tokio::test(flavor = "multi_thread")]
async fn extensions_are_case_insensitive() {
    let fixture = Fixture::new().await;
    let rows = |format: &str, n: u32| match format {
        "csv" => format!("n\n{n}\n"),
        _ => format!("{{\"n\": {n}}}\n"),
    };
    for format in ["csv", "json"] {
        let directory = fixture.path(format);
        fixture.file(&format!("{format}/JAN.{}", format.to_uppercase()), rows(format, 1));
        fixture.file(&format!("{format}/feb 5%.{format}"), rows(format, 2));
        fixture.file(&format!("{format}/below/Mar.{format}"), rows(format, 4));
        let sum = "SELECT count(*), sum(n) FROM t";
        assert_eq!(fixture.query_rows(TableSource::new(&directory), sum).await, ["3,7"], "{format}");
        // A file with an unknown extension is skipped.
        fixture.file(&format!("{format}/README.txt"), "read me");
        assert_eq!(fixture.query_rows(TableSource::new(&directory), sum).await, ["3,7"], "{format}");

        fixture.file(&format!("{format}-years/year=2024/A.{}", format.to_uppercase()), rows(format, 1));
        fixture.file(&format!("{format}-years/year=2025/a.{format}"), rows(format, 2));
        let years = TableSource::new(fixture.path(&format!("{format}-years")));
        assert_eq!(
            fixture.query_rows(years, "SELECT year, n FROM t ORDER BY 1").await,
            ["2024,1", "2025,2"],
            "{format}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_another_format_are_named_in_the_error() {
    let fixture = Fixture::new().await;
    fixture.file("d/notes.txt", "x");
    fixture.file("d/b/Makefile", "x");
    let unknown_error = fixture.error(TableSource::new(fixture.path("d"))).await.to_string();
    assert!(
        unknown_error.contains("d holds Makefile, notes.txt, whose names have no known extension"),
        "{unknown_error}"
    );
    fixture.file("d/a.csv", "n\n1\n");
    let one = fixture.error(TableSource::new(fixture.path("d/*.*"))).await.to_string();
    assert!(one.contains("d/notes.txt has no known extension"), "{one}");
    let archive = fixture.error(TableSource::new(fixture.file("posts.csv.ZIP", "x"))).await.to_string();
    assert!(
        archive.ends_with("posts.csv.ZIP is an archive: unpack it, and name the files that were in it"),
        "{archive}"
    );
    let names: Vec<String> = (1..=7).map(|n| n.to_string()).collect();
    assert_eq!(error::abbreviate_names(&names), "1, 2, 3, 4, 5 and 2 more");
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_named_key_and_value_give_columns() {
    let fixture = Fixture::new().await;
    fixture.file("h/year=2023/kind=a/x.csv", "n\n1\n");
    fixture.file("h/year=2024/kind=b/x.csv", "n\n2\n");
    fixture.file("h/year=2024/kind=b/y.csv", "n\n4\n");
    let query = "SELECT year + 1, kind, sum(n) FROM t GROUP BY 1, 2 ORDER BY 1, 2";
    for location in ["h", "h/year=*/kind=*/*.csv"] {
        let rows = fixture.query_rows(TableSource::new(fixture.path(location)), query).await;
        assert_eq!(rows, ["2024,a,1", "2025,b,6"], "{location}");
    }
    let some = fixture.query_rows(TableSource::new(fixture.path("h/year=*/kind=*/x.csv")), query).await;
    assert_eq!(some, ["2024,a,1", "2025,b,2"]);
    let chosen = fixture.error(TableSource::new(fixture.path("h/year=2024/kind=?/*.csv"))).await;
    assert!(matches!(&chosen, TableError::PartitionGlob { key, .. } if key == "kind"), "{chosen}");
    fixture.file("h/year=2025/x.csv", "n\n1\n");
    let uneven = fixture.error(TableSource::new(fixture.path("h"))).await;
    assert!(matches!(&uneven, TableError::Partitions { .. }), "{uneven}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_explicit_format_overrides_the_extension() {
    let fixture = Fixture::new().await;
    let path = fixture.file("rows.txt", "n,s\n1,\"a\nb\"\n2,ü\n");
    let source = TableSource::new(&path).format(TableFormat::Csv);
    assert_eq!(fixture.query_rows(source, ROWS).await, EXPECTED);
    let piped = fixture.file("rows", "1|x\n2|y\n");
    let options = TableOptions { has_header: false, delimiter: Some(b'|'), ..TableOptions::default() };
    let source = TableSource::new(&piped).format(TableFormat::Csv).options(options);
    assert_eq!(fixture.query_rows(source, "SELECT sum(column_1), max(column_2) FROM t").await, ["3,y"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn options_have_the_same_names_everywhere() {
    let fixture = Fixture::new().await;
    let path = fixture.file("prices.csv", "1;x\n2;-\n");
    let source =
        TableSource::new(&path).option("Delimiter", ";").option("header", "false").option("null_values", "-,?");
    let query = "SELECT sum(column_1), count(column_2) FROM t";
    assert_eq!(fixture.query_rows(source, query).await, ["3,1"]);
    // An option by its name overrides the others.
    let typed = TableOptions { has_header: false, delimiter: Some(b'|'), ..TableOptions::default() };
    let source = TableSource::new(&path).options(typed).option("format.delimiter", ";");
    assert_eq!(fixture.query_rows(source, query).await, ["3,2"]);

    let create = |name: &str, format: &str, options: &str| {
        format!("CREATE EXTERNAL TABLE {name} STORED AS {format} LOCATION '{path}' OPTIONS ({options})")
    };
    let options = "delimiter ';', header 'false', null_values '-,?'";
    fixture.frames.sql(&create("prices", "CSV", options)).await.unwrap();
    let sum = fixture.frames.sql("SELECT sum(column_1) * 100 + count(column_2) AS n FROM prices").await.unwrap();
    assert!(sum.to_string().await.unwrap().contains("| 301 |"));

    // The error for an unknown option lists the known ones.
    let expected = "csv files have no option delimeter: there are delimiter, has_header, ";
    let unknown = fixture.error(TableSource::new(&path).option("delimeter", ";")).await.to_string();
    assert!(unknown.starts_with(expected), "{unknown}");
    let unknown = fixture.frames.sql(&create("wrong", "CSV", "delimeter ';'")).await.unwrap_err().to_string();
    assert!(unknown.contains(expected), "{unknown}");
    let json = fixture.file("x.json", "{\"n\": 1}");
    let unknown = fixture.error(TableSource::new(&json).option("delimiter", ";")).await.to_string();
    assert!(unknown.starts_with("json files have no option delimiter: there are "), "{unknown}");
    let unknown = fixture.error(TableSource::new(fixture.file("x.avro", avro())).option("delimiter", ";")).await;
    assert!(matches!(unknown, TableError::Option { format: TableFormat::Avro, .. }), "{unknown}");
    let parquet = fixture.copy("x.parquet", "").await;
    assert_eq!(fixture.query_rows(TableSource::new(&parquet).option("pruning", "false"), ROWS).await, EXPECTED);
}

#[tokio::test(flavor = "multi_thread")]
async fn statements_find_files_in_any_case() {
    let fixture = Fixture::new().await;
    fixture.file("d/JAN.JSON", "{\"n\": 1}\n");
    fixture.file("d/feb.json", "{\"n\": 2}\n");
    fixture.file("d/mar.jsonl", "{\"n\": 4, \"note\": \"late\"}\n");
    fixture.file("d/apr.ndjson", "{\"n\": 8}\n");
    fixture.file("d/README", "read me");
    let create = format!("CREATE EXTERNAL TABLE months STORED AS JSON LOCATION '{}/'", fixture.path("d"));
    fixture.frames.sql(&create).await.unwrap();
    let sum = fixture.frames.sql("SELECT sum(n) + 40 AS n FROM months").await.unwrap().to_string().await.unwrap();
    assert!(sum.contains("| 55 |"), "{sum}");

    for name in ["a.json.gz", "b.JSONL.gz"] {
        let mut compressed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        std::io::Write::write_all(&mut compressed, b"{\"n\": 1}\n").unwrap();
        fixture.file(&format!("packed/{name}"), compressed.finish().unwrap());
    }
    let create = format!(
        "CREATE EXTERNAL TABLE packed STORED AS JSON LOCATION '{}/' OPTIONS (compression gzip)",
        fixture.path("packed")
    );
    fixture.frames.sql(&create).await.unwrap();
    let sum = fixture.frames.sql("SELECT sum(n) + 40 AS n FROM packed").await.unwrap().to_string().await.unwrap();
    assert!(sum.contains("| 42 |"), "{sum}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_locations_give_errors_with_advice() {
    let fixture = Fixture::new().await;
    let missing = fixture.error(TableSource::new(fixture.path("none.csv"))).await;
    assert!(missing.to_string().starts_with("there is no file at "), "{missing}");
    let missing = fixture.error(TableSource::new(fixture.path("*.csv"))).await;
    assert!(matches!(missing, TableError::NoMatch { .. }), "{missing}");
    fs::create_dir(fixture.path("empty")).unwrap();
    let missing = fixture.error(TableSource::new(fixture.path("empty"))).await;
    assert!(matches!(missing, TableError::NoFiles { .. }), "{missing}");
    let unknown = fixture.error(TableSource::new(fixture.file("x.dat", "x"))).await;
    assert!(unknown.to_string().contains("x.dat has no known extension: it should end in .csv"), "{unknown}");
    let compressed = fixture.error(TableSource::new(fixture.file("x.parquet.gz", "x"))).await;
    assert!(matches!(compressed, TableError::Compressed { .. }), "{compressed}");
    fixture.file("mixed/a.csv", "n\n1\n");
    fixture.file("mixed/b.json", "{\"n\":1}\n");
    let mixed = fixture.error(TableSource::new(fixture.path("mixed"))).await;
    assert!(mixed.to_string().ends_with("holds csv files and json files: choose one kind with a glob, such as *.csv"));
    fixture.file("lines/a.json", "{\"n\":1}\n");
    fixture.file("lines/b.jsonl", "{\"n\":2}\n");
    assert_eq!(fixture.query_rows(TableSource::new(fixture.path("lines")), "SELECT sum(n) FROM t").await, ["3"]);
    let all = TableSource::new(fixture.path("lines")).format(TableFormat::Json);
    assert_eq!(fixture.query_rows(all, "SELECT count(*) FROM t").await, ["2"]);
    let stores =
        fixture.error(TableSource::of([fixture.path("mixed/a.csv"), "http://localhost/b.csv".to_owned()])).await;
    assert!(matches!(stores, TableError::Stores { .. }), "{stores}");
    let none = fixture.error(TableSource::of(Vec::<String>::new())).await;
    assert!(matches!(none, TableError::NoLocation), "{none}");
    let skipping = TableOptions { on_bad_row: OnBadRow::Skip, ..TableOptions::default() };
    let refused = fixture.error(TableSource::new(fixture.copy("x.parquet", "").await).options(skipping)).await;
    assert!(matches!(refused, TableError::NoSkipping { format: TableFormat::Parquet }), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_with_incompatible_schemas_are_named() {
    let fixture = Fixture::new().await;
    fs::create_dir(fixture.path("p")).unwrap();
    for (name, value) in [("a", "1"), ("b", "2"), ("c", "'three'")] {
        let query = format!("COPY (SELECT {value} AS n) TO '{}'", fixture.path(&format!("p/{name}.parquet")));
        fixture.context.sql(&query).await.unwrap().collect().await.unwrap();
    }
    let error = fixture.error(TableSource::new(fixture.path("p"))).await.to_string();
    assert!(
        error.contains("p/c.parquet cannot be combined with those of ") && error.contains("p/a.parquet: "),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn parquet_files_are_matched_by_column_name_and_the_widest_type_wins() {
    let fixture = Fixture::new().await;
    fs::create_dir(fixture.path("p")).unwrap();
    let files = [
        ("a", "SELECT arrow_cast(5000, 'Int32') AS n, 'x' AS s"),
        ("b", "SELECT 3 AS n"),
        ("c", "SELECT true AS late, 7 AS n"),
    ];
    for (name, query) in files {
        let copy = format!("COPY ({query}) TO '{}'", fixture.path(&format!("p/{name}.parquet")));
        fixture.context.sql(&copy).await.unwrap().collect().await.unwrap();
    }
    let source = || TableSource::new(fixture.path("p"));
    assert_eq!(fixture.query_rows(source(), "SELECT min(n), max(n), count(*) FROM t").await, ["3,5000,3"]);
    let query = "SELECT n, s IS NULL, late FROM t ORDER BY n";
    assert_eq!(fixture.query_rows(source(), query).await, ["3,true", "7,true,true", "5000,false"]);
    let decimal = format!("COPY (SELECT 0.5::DOUBLE AS n) TO '{}'", fixture.path("p/d.parquet"));
    fixture.context.sql(&decimal).await.unwrap().collect().await.unwrap();
    assert_eq!(fixture.query_rows(source(), "SELECT sum(n), max(n) FROM t WHERE n < 10").await, ["10.5,7.0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn known_posts_have_their_expected_values() {
    let fixture = Fixture::new().await;
    let query = "SELECT \"PostTypeId\", count(*), sum(\"Score\") FROM t GROUP BY 1 ORDER BY 1";
    for KnownPosts { path, truths } in known_posts() {
        let scores = truths["score_sum_by_post_type"].as_object().unwrap();
        let counts = &truths["by_post_type"];
        let expected: Vec<String> =
            scores.iter().map(|(kind, score)| format!("{kind},{},{score}", counts[kind])).collect();
        assert_eq!(fixture.query_rows(TableSource::new(&path), query).await, expected, "{path}");
    }
}

/// JSON lines with `key: value` on line `special_line`, counted from 1, and whole numbers on the others.
fn lines(count: usize, special_line: usize, key: &str, value: &str) -> String {
    let line = |line| match line == special_line {
        true => format!("{{\"id\": {line}, \"{key}\": {value}}}\n"),
        false => format!("{{\"id\": {line}, \"kwh\": 1}}\n"),
    };
    (1..=count).map(line).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_json_value_widens_its_column() {
    let fixture = Fixture::new().await;
    let late = |name: &str, key: &str, value: &str| fixture.file(name, lines(1100, 1100, key, value));
    let last = "SELECT id, kwh FROM t ORDER BY id DESC LIMIT 2";
    let decimal = TableSource::new(late("decimal.jsonl", "kwh", "2.75"));
    assert_eq!(fixture.query_rows(decimal, last).await, ["1100,2.75", "1099,1.0"]);
    let text = TableSource::new(late("text.jsonl", "kwh", "\"none\""));
    assert_eq!(fixture.query_rows(text, last).await, ["1100,none", "1099,1"]);
    let long = TableSource::new(late("long.jsonl", "kwh", "12345678901234567891"));
    assert_eq!(fixture.query_rows(long, last).await, ["1100,12345678901234567891", "1099,1"]);
    let key = TableSource::new(late("key.jsonl", "note", "\"changed\""));
    let notes = "SELECT count(*), count(note), max(note), count(kwh) FROM t";
    assert_eq!(fixture.query_rows(key, notes).await, ["1100,1,changed,1099"]);

    // The same holds for later files, compressed files and arrays.
    fixture.file("many/a.jsonl", lines(10, 0, "", ""));
    fixture.file("many/b.jsonl", lines(1100, 1100, "kwh", "0.5"));
    assert_eq!(fixture.query_rows(TableSource::new(fixture.path("many")), "SELECT sum(kwh) FROM t").await, ["1109.5"]);
    let mut compressed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut compressed, lines(1100, 1100, "kwh", "0.5").as_bytes()).unwrap();
    let compressed = fixture.file("packed.json.gz", compressed.finish().unwrap());
    assert_eq!(fixture.query_rows(TableSource::new(compressed), "SELECT sum(kwh) FROM t").await, ["1099.5"]);
    let array = format!("[{}]", lines(1100, 1100, "kwh", "0.5").trim_end().replace('\n', ",\n"));
    let array = fixture.file("array.json", array);
    assert_eq!(fixture.query_rows(TableSource::new(array), "SELECT sum(kwh) FROM t").await, ["1099.5"]);

    // The same holds in SQL.
    let path = fixture.path("decimal.jsonl");
    let create = format!("CREATE EXTERNAL TABLE late STORED AS JSON LOCATION '{path}'");
    fixture.frames.sql(&create).await.unwrap();
    let sum = fixture.frames.sql("SELECT sum(kwh) AS kwh FROM late").await.unwrap().to_string().await.unwrap();
    assert!(sum.contains("1101.75"), "{sum}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_json_schema_mismatch_is_reported_with_its_line() {
    let fixture = Fixture::new().await;
    let path = fixture.file("late.jsonl", lines(3000, 2500, "kwh", "2.75"));
    let schema = |data_type| Arc::new(Schema::new(vec![Field::new("kwh", data_type, true)]));
    let source =
        |schema| TableSource::new(&path).options(TableOptions { schema: Some(schema), ..TableOptions::default() });
    // Keys without a column in the schema are ignored.
    assert_eq!(fixture.query_rows(source(schema(DataType::Float64)), "SELECT * FROM t WHERE kwh > 1").await, ["2.75"]);
    let table = fixture.table(source(schema(DataType::Int64))).await.unwrap();
    fixture.frames.context().register_table("whole", table).unwrap();
    let error =
        fixture.frames.sql("SELECT sum(kwh) FROM whole").await.unwrap().collect().await.unwrap_err().to_string();
    assert!(
        error.contains("late.jsonl, line 2500: 2.75 in column kwh is not of type Int64; change the schema"),
        "{error}"
    );

    let broken = fixture.file("broken.jsonl", format!("{}{{\"id\": 1,}}\n", lines(1500, 0, "", "")));
    let error = fixture.error(TableSource::new(broken)).await.to_string();
    assert!(error.contains("broken.jsonl, line 1501: Not valid JSON: key must be a string"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn json_records_that_are_broken_or_do_not_fit_can_be_left_out() {
    let fixture = Fixture::new().await;
    let path = fixture.file("log.jsonl", "{\"n\": 1}\n{\"n\": 2,}\nrestarted\n{\"n\": 4}\n{\"n\": \"x\"}\n{\"n\": 8}");
    let error = fixture.error(TableSource::new(&path)).await.to_string();
    assert!(error.contains("log.jsonl, line 2: ") && error.contains("--on-bad-row skip"), "{error}");
    let count = "SELECT count(*), count(n) FROM t";
    let skipping = TableOptions { on_bad_row: OnBadRow::Skip, ..TableOptions::default() };
    assert_eq!(fixture.query_rows(TableSource::new(&path).options(skipping.clone()), count).await, ["4,4"]);
    assert_eq!(fixture.query_rows(TableSource::new(&path).option("on_bad_row", "skip"), count).await, ["4,4"]);
    // With a schema, a string that is not a number is skipped too.
    let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]));
    let numbers = TableSource::new(&path).options(TableOptions { schema: Some(schema), ..skipping });
    assert_eq!(fixture.query_rows(numbers, "SELECT n FROM t ORDER BY n").await, ["1", "4", "8"]);
    let create = format!(
        "CREATE EXTERNAL TABLE log (n BIGINT, seen TIMESTAMP) STORED AS JSON LOCATION '{path}' OPTIONS (on_bad_row skip)"
    );
    fixture.frames.sql(&create).await.unwrap();
    let sum = fixture.frames.sql("SELECT sum(n) * 10 AS n, count(seen) AS s FROM log").await.unwrap();
    let sum = sum.to_string().await.unwrap();
    assert!(sum.contains("| 130 | 0 |"), "{sum}");
    let wrong = fixture.error(TableSource::new(&path).option("on_bad_row", "maybe")).await.to_string();
    assert!(wrong.contains("on_bad_row is maybe; it may be fail or skip"), "{wrong}");
}

#[tokio::test(flavor = "multi_thread")]
async fn json_is_read_in_every_record_layout() {
    let fixture = Fixture::new().await;
    let files = [
        ("lines", "\u{feff}{\"n\": 1}\n{\"n\": 2}\n"),
        ("array", "\u{feff}[{\"n\": 1}, {\"n\": 2}]"),
        ("indented-array", "[\n  {\n    \"n\": 1\n  },\n  {\n    \"n\": 2\n  }\n]\n"),
        ("indented", "{\n  \"n\": 1\n}\n{\n  \"n\": 2\n}\n"),
    ];
    fixture.frames.sql("SET datafusion.optimizer.repartition_file_min_size = 1").await.unwrap();
    for (name, text) in files {
        let path = fixture.file(&format!("all/{name}.json"), text);
        assert_eq!(fixture.query_rows(TableSource::new(&path), "SELECT sum(n) FROM t").await, ["3"], "{name}");
        for columns in ["", "(n BIGINT)"] {
            let drop = "DROP TABLE IF EXISTS made";
            fixture.frames.sql(drop).await.unwrap();
            let create = format!("CREATE EXTERNAL TABLE made {columns} STORED AS JSON LOCATION '{path}'");
            fixture.frames.sql(&create).await.unwrap();
            let sum = fixture.frames.sql("SELECT sum(n) + 40 AS n FROM made").await.unwrap().to_string().await.unwrap();
            assert!(sum.contains("| 43 |"), "{name} {columns}: {sum}");
        }
    }
    fixture.file("all/nothing.json", "");
    let all = TableSource::new(fixture.path("all"));
    assert_eq!(fixture.query_rows(all, "SELECT count(*), sum(n) FROM t").await, ["8,12"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn json_in_utf_16_is_read() {
    let fixture = Fixture::new().await;
    fixture.frames.sql("SET datafusion.optimizer.repartition_file_min_size = 1").await.unwrap();
    // These letters take three bytes in UTF-8, so the text is longer than the file.
    let town = "東京".repeat(20);
    let lines: String = (1..=100).map(|n| format!("{{\"n\": {n}, \"town\": \"{town}\"}}\n")).collect();
    let array = format!("[{}]", lines.trim_end().replace('\n', ",\n"));
    let expected = [format!("100,5050,{town}")];
    for (name, text) in [("lines", lines), ("array", array)] {
        for (number, to_bytes) in [u16::to_le_bytes, u16::to_be_bytes].into_iter().enumerate() {
            let bytes: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(to_bytes).collect();
            let path = fixture.file(&format!("{name}-{number}.json"), bytes);
            let rows = fixture.query_rows(TableSource::new(&path), "SELECT count(*), sum(n), max(town) FROM t").await;
            assert_eq!(rows, expected, "{path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_json_files_have_no_rows_and_without_a_schema_no_columns() {
    let fixture = Fixture::new().await;
    let path = fixture.file("log.jsonl", "");
    fixture.file("logs/a.jsonl", " \n");
    fixture.file("logs/b.jsonl", "");
    for location in [path.clone(), fixture.path("logs")] {
        let table = fixture.table(TableSource::new(&location)).await.unwrap();
        assert!(table.schema().fields().is_empty(), "{location}");
        assert_eq!(
            fixture.query_rows(TableSource::new(&location), "SELECT count(*) FROM t").await,
            ["0"],
            "{location}"
        );
    }

    for (name, columns, counted) in [("inferred", "", "*"), ("declared", "(id BIGINT)", "id")] {
        let create = format!("CREATE EXTERNAL TABLE {name} {columns} STORED AS JSON LOCATION '{path}'");
        fixture.frames.sql(&create).await.unwrap();
        let count = fixture.frames.sql(&format!("SELECT count({counted}) + 40 AS n FROM {name}")).await.unwrap();
        let count = count.to_string().await.unwrap();
        assert!(count.contains("| 40 |"), "{name}: {count}");
    }
    let schema = Arc::new(Schema::new(vec![Field::new("id", DataType::Int64, true)]));
    let options = TableOptions { schema: Some(schema), ..TableOptions::default() };
    assert_eq!(fixture.query_rows(TableSource::new(&path).options(options), "SELECT count(id) FROM t").await, ["0"]);
}

/// Each line is read by exactly one part, and errors have its number in the file.
#[tokio::test(flavor = "multi_thread")]
async fn json_files_are_read_in_parts_that_begin_and_end_on_lines() {
    let fixture = Fixture::new().await;
    let padding = "x".repeat(1000);
    let line = |n: usize| format!("{{\"n\": {n}, \"s\": \"{}\"}}\n", &padding[n % 900..]);
    let path = fixture.file("large.jsonl", (1..=2000).map(line).collect::<String>());
    fixture.frames.sql("SET datafusion.optimizer.repartition_file_min_size = 1000").await.unwrap();
    let sums = "SELECT count(*), sum(n), sum(length(s)) FROM t";
    let lengths: usize = (1..=2000).map(|n| 1000 - n % 900).sum();
    assert_eq!(fixture.query_rows(TableSource::new(&path), sums).await, [format!("2000,2001000,{lengths}")]);
    let plan = fixture.frames.sql("EXPLAIN SELECT sum(n) FROM t").await.unwrap().to_string().await.unwrap();
    assert!(plan.contains("large.jsonl:0.."), "{plan}");

    let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int8, true)]));
    let options = TableOptions { schema: Some(schema), ..TableOptions::default() };
    let table = fixture.table(TableSource::new(&path).options(options)).await.unwrap();
    fixture.frames.context().register_table("small", table).unwrap();
    let error = fixture.frames.sql("SELECT sum(n) FROM small").await.unwrap().collect().await.unwrap_err().to_string();
    let line: String = error.split("line ").nth(1).unwrap().chars().take_while(char::is_ascii_digit).collect();
    assert!(error.contains(&format!("line {line}: {line} in column n is not of type Int8")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_file_that_is_not_there_has_no_partitions() {
    let fixture = Fixture::new().await;
    let path = fixture.path("none.csv");
    let create = |columns: &str| format!("CREATE EXTERNAL TABLE t (n INT) {columns} STORED AS CSV LOCATION '{path}'");
    let error = fixture.frames.sql(&create("PARTITIONED BY (town STRING)")).await.unwrap_err().to_string();
    assert!(error.contains("backed by a single file"), "{error}");
    fixture.frames.sql(&create("")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn declared_types_hold_or_are_an_error_with_the_column() {
    let fixture = Fixture::new().await;
    let run_query = async |query: &str| fixture.frames.sql(query).await.unwrap().to_string().await;
    let path = fixture.path("big.parquet");
    let copy = format!("COPY (SELECT * FROM (VALUES (1, 'a'), (3000000000, 'b')) AS t(a, b)) TO '{path}'");
    fixture.context.sql(&copy).await.unwrap().collect().await.unwrap();
    let create = |name: &str, columns: &str| {
        format!("CREATE EXTERNAL TABLE {name} ({columns}) STORED AS PARQUET LOCATION '{path}'")
    };
    fixture.frames.sql(&create("wide", "a DOUBLE, b TEXT")).await.unwrap();
    let wide = run_query("SELECT arrow_typeof(a) AS t, a FROM wide WHERE b = 'b'").await.unwrap();
    assert!(wide.contains("Float64") && wide.contains("3000000000.0"), "{wide}");
    fixture.frames.sql(&create("small", "a INT, b TEXT")).await.unwrap();
    let error = run_query("SELECT a FROM small").await.unwrap_err().to_string();
    assert!(error.contains("Can't cast value 3000000000 to type Int32 in column a"), "{error}");
    // Only the columns of a query are cast.
    assert!(run_query("SELECT count(b) + 40 AS n FROM small").await.unwrap().contains("| 42 |"));

    // Columns of Arrow files are matched by position.
    let path = fixture.copy("x.arrow", "").await;
    let create = |columns: &str| format!("CREATE EXTERNAL TABLE x ({columns}) STORED AS ARROW LOCATION '{path}'");
    let error = fixture.frames.sql(&create("s TEXT, n BIGINT")).await.unwrap_err().to_string();
    assert!(error.contains("column s is declared as ") && error.contains("x.arrow holds n Int64, s "), "{error}");
    assert!(error.contains("leave the columns out of the statement"), "{error}");
    fixture.frames.sql(&create("n BIGINT")).await.unwrap();
    assert!(run_query("SELECT sum(n) + 40 AS n FROM x").await.unwrap().contains("| 43 |"));
}
