//! Tests the detection of dialects, encodings and number formats.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;

use super::*;

/// The rows of a file as strings.
async fn texts(fixture: &Fixture, table: &Arc<CsvTable>) -> Vec<Vec<String>> {
    let read = fixture.read(table, 3).await.unwrap();
    let row = |row| read.columns().iter().map(|column| array_value_to_string(column, row).unwrap()).collect();
    (0..read.num_rows()).map(row).collect()
}

fn types(table: &Arc<CsvTable>) -> Vec<DataType> {
    table.schema().fields().iter().map(|field| field.data_type().clone()).collect()
}

fn names(table: &Arc<CsvTable>) -> Vec<String> {
    table.schema().fields().iter().map(|field| field.name().clone()).collect()
}

const PLAIN: &str = "id,name,sum\n1,\"Müller, A\n\",2.5\n2,Åse,\n";

#[tokio::test(flavor = "multi_thread")]
async fn every_form_of_a_table_is_the_same_table() {
    let fixture = Fixture::new().await;
    let expected = read_with_datafusion(&fixture.write("plain.csv", PLAIN), DataFusionCsvOptions::new()).await;
    let with_semicolons = "id;name;sum\n1;\"Müller, A\n\";2,5\n2;Åse;\n";
    let utf_16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    let forms: Vec<(&str, Vec<u8>)> = vec![
        ("semicolons", with_semicolons.into()),
        ("tabs", "id\tname\tsum\n1\t\"Müller, A\n\"\t2.5\n2\tÅse\t\n".into()),
        ("bars", "id|name|sum\n1|\"Müller, A\n\"|2.5\n2|Åse|\n".into()),
        ("sep", format!("sep=;\n{with_semicolons}").into()),
        ("title", format!("Sums of May\n\n{PLAIN}").into()),
        ("blank lines", format!("  \n\n{PLAIN}   \n").into()),
        ("trailing commas", "id,name,sum,,\n1,\"Müller, A\n\",2.5,,\n2,Åse,,,\n".into()),
        ("trailing commas of records", "id,name,sum\n1,\"Müller, A\n\",2.5,\n2,Åse,,\n".into()),
        ("mark", format!("\u{feff}{PLAIN}").into()),
        ("utf-16le", utf_16(&format!("\u{feff}{PLAIN}"), u16::to_le_bytes)),
        ("utf-16be", utf_16(&format!("\u{feff}{with_semicolons}"), u16::to_be_bytes)),
    ];
    for (case, bytes) in forms {
        let table = fixture.open(&fixture.write(&format!("{case}.csv"), bytes), finest_splits()).await;
        assert_same(&fixture.read(&table, 3).await.unwrap(), &expected, case);
        assert!(table.warnings().is_empty(), "{case}: {:?}", table.warnings());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn explicit_options_are_not_inferred() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "a;b\n1;2\n");
    let table = fixture.open(&path, CsvReadOptions { find_delimiter: false, ..finest_splits() }).await;
    assert_eq!(names(&table), ["a;b"]);
    let path = fixture.write("b.csv", b"town\n\xa3\xf3d\x9f\n");
    let error = fixture.open_error(&[&path], finest_splits()).await;
    assert!(error.contains(&format!("{path}, line 2: the text is not UTF-8")) && error.contains("encoding"), "{error}");
    let options = CsvReadOptions { encoding: Some("windows-1250".to_owned()), ..finest_splits() };
    assert_eq!(texts(&fixture, &fixture.open(&path, options).await).await, [["Łódź"]]);
    let error =
        fixture.open_error(&[&path], CsvReadOptions { encoding: Some("polish".to_owned()), ..finest_splits() }).await;
    assert!(error.contains("the option encoding is \"polish\""), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_file_with_semicolons_below_a_title_is_read_in_ranges() {
    let fixture = Fixture::new().await;
    let rows = "1;\"x;\n\"\n".repeat(2000);
    let path = fixture.write("a.csv", format!("Numbers\n\nid;text\n{rows}"));
    let table = fixture.open(&path, finest_splits()).await;
    let context = context(4);
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    assert_eq!(plan.properties().partitioning.partition_count(), 4);
    assert_eq!(super::rows(&context, plan).await.unwrap().num_rows(), 2000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_non_utf_8_character_is_an_error_until_the_encoding_is_named() {
    let fixture = Fixture::new().await;
    let mut bytes = format!("id,text\n{}", "1,x\n".repeat(40_000)).into_bytes();
    bytes.extend(b"2,caf\xe9\n");
    let path = fixture.write("a.csv", bytes);
    let error = fixture.read_error(&path, finest_splits(), 3).await;
    assert!(error.contains(&format!("{path}, line 40002: the text is not UTF-8")), "{error}");
    let table = fixture.open(&path, CsvReadOptions { encoding: Some("latin1".to_owned()), ..finest_splits() }).await;
    assert_eq!(texts(&fixture, &table).await.last().unwrap(), &["2", "café"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_column_names_are_numbered() {
    let fixture = Fixture::new().await;
    let table = fixture.open(&fixture.write("a.csv", "phone,phone,x\n1,2,3\n"), finest_splits()).await;
    assert_eq!(names(&table), ["phone", "phone_1", "x"]);
    assert_eq!(texts(&fixture, &table).await, [["1", "2", "3"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn backslashes_before_quotes_are_escapes() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "user,name\n1,\"Ann, \\\"Bo\\\"\"\n2,C:\\\n");
    let table = fixture.open(&path, finest_splits()).await;
    assert_eq!(texts(&fixture, &table).await, [["1", "Ann, \"Bo\""], ["2", "C:\\"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn leading_zeros_stay_and_times_show_their_offset() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "zip,at\n01067,2024-03-31T00:30:00+01:00\n80331,2024-03-30T23:45:00Z\n");
    let table = fixture.open(&path, finest_splits()).await;
    assert_eq!(types(&table), [DataType::Utf8, DataType::Timestamp(TimeUnit::Second, Some("+00:00".into()))]);
    let rows = texts(&fixture, &table).await;
    assert_eq!(rows, [["01067", "2024-03-30T23:30:00Z"], ["80331", "2024-03-30T23:45:00Z"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn ambiguous_numbers_are_strings_until_an_option_resolves_them() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "n\n\"1,200.50\"\n80.00\n");
    let table = fixture.open(&path, finest_splits()).await;
    assert_eq!(types(&table), [DataType::Utf8]);
    let warning = &table.warnings()[0];
    assert!(
        warning.contains("\"1,200.50\"") && warning.contains("line 2; ") && warning.contains("thousands"),
        "{warning}"
    );
    let table = fixture.open(&path, CsvReadOptions { thousands: Some(b','), ..finest_splits() }).await;
    assert_eq!(texts(&fixture, &table).await, [["1200.5"], ["80.0"]]);

    let path = fixture.write("b.csv", "a;b\n1,200;x\n");
    assert_eq!(types(&fixture.open(&path, finest_splits()).await), [DataType::Utf8, DataType::Utf8]);
    let table = fixture.open(&path, CsvReadOptions { decimal: Some(b','), ..finest_splits() }).await;
    assert_eq!(texts(&fixture, &table).await, [["1.2", "x"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_strings_for_missing_values_warn_and_become_null_when_configured() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "id,age\n1,34\n2,N/A\n3,-\n");
    let table = fixture.open(&path, finest_splits()).await;
    let expected = format!(
        "column age is text, not numbers, because of \"-\" in {path}, line 4; if such strings mean NULL, say \
         so: option nulls=-"
    );
    assert_eq!(table.warnings(), [expected]);
    let mut options = finest_splits();
    assert!(options.set("format.nulls", "N/A,-").unwrap());
    let table = fixture.open(&path, options).await;
    assert_eq!(types(&table), [DataType::Int64, DataType::Int64]);
    let mut options = finest_splits();
    assert!(options.set("types", "age text").unwrap());
    assert!(fixture.open(&path, options).await.warnings().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_a_table_are_matched_by_name() {
    let fixture = Fixture::new().await;
    fixture.write("d/1.csv", "id,town,delay\n1,Delft,3\n");
    fixture.write("d/2.csv", "delay;id;platform\n1,5;2;5b\n");
    fixture.write("d/3.csv", "id,town,delay\n");
    fixture.write("d/4.csv", "");
    let table = fixture.open(&fixture.path("d"), CsvReadOptions { union_by_name: true, ..finest_splits() }).await;
    assert_eq!(names(&table), ["id", "town", "delay", "platform"]);
    assert_eq!(texts(&fixture, &table).await, [["1", "Delft", "3.0", ""], ["2", "", "1.5", "5b"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn decimals_in_the_middle_of_a_large_file_make_a_column_of_decimals() {
    let fixture = Fixture::new().await;
    let row = format!("2,\"{}\n,\"\n", "x".repeat(990));
    let late = row.replace("2,", "2.5,");
    let path = fixture.write("a.csv", format!("n,text\n{}{}", row.repeat(10_000), late.repeat(8_000)));
    let table = fixture.open(&path, finest_splits()).await;
    assert_eq!(types(&table), [DataType::Float64, DataType::Utf8]);
}

#[tokio::test(flavor = "multi_thread")]
async fn probable_misreadings_warn_with_advice() {
    let fixture = Fixture::new().await;
    let files = [
        (
            "day\n31/01/2024\n01/02/2024\n",
            "column day is text, not dates, because of \"31/01/2024\" in ",
            "to_date(day, '%d/%m/%Y')",
        ),
        ("at\n31.01.2024 08:30\n", "column at is text, not times, because of ", "to_timestamp(at, '%d.%m.%Y %H:%M')"),
        ("Sum\n$12.50\n$7\n", "column Sum is text, not numbers, because of \"$12.50\"", "replace(\"Sum\", '$', '')"),
        ("sum\n(0.75)\n12.50\n", "column sum is text, not numbers, because of \"(0.75)\"", "with a leading minus sign"),
        ("day\n2024-02-01\n?\n", "column day is text, not dates, because of \"?\"", "option nulls=?"),
        ("a,b\n1,x\n,\n,\n", "ends in rows of nothing but separators, from line 3 on", "WHERE a IS NOT NULL"),
        ("id, name\n1, Ann\n", "begin with the space after each separator", "ltrim(name)"),
        ("a,b\n1, \"x\"\n", "the quotes in column b of ", "remove the spaces after separators from the file"),
    ];
    for (text, cause, advice) in files {
        let table = fixture.open(&fixture.write("a.csv", text), finest_splits()).await;
        let warnings = table.warnings();
        assert!(
            matches!(&warnings[..], [warning] if warning.contains(cause) && warning.contains(advice)),
            "{text:?}: {warnings:?}"
        );
    }
    let path = fixture.write("a.tsv", "id,name\n1,x\n");
    let options = CsvReadOptions { delimiter: b'\t', find_delimiter: false, ..finest_splits() };
    let expected =
        format!("{path} has one column, \"id,name\"; if these are several, name their separator: option delimiter=','");
    assert_eq!(fixture.open(&path, options).await.warnings(), [expected]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_totals_row_warns_and_is_skipped_if_its_column_has_a_type() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "id,sum\n1,2.5\n2,3\n3,4\nTotal,9.5\n");
    let table = fixture.open(&path, finest_splits()).await;
    let expected = format!(
        "column id is text, not numbers, because of \"Total\" in {path}, line 5; if it means NULL, say so: option \
         nulls=Total; if its row is not a record, leave that out: options types=id bigint and on_bad_row=skip"
    );
    assert_eq!(table.warnings(), [expected]);
    let mut options = finest_splits();
    assert!(options.set("types", "id bigint").unwrap() && options.set("on_bad_row", "skip").unwrap());
    let table = fixture.open(&path, options).await;
    assert_eq!(texts(&fixture, &table).await, [["1", "2.5"], ["2", "3.0"], ["3", "4.0"]]);
    assert_eq!(table.warnings(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_point_between_thousands_is_no_decimal_point() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "sum;visits\n12,5;3\n0,75;1.200\n");
    let table = fixture.open(&path, finest_splits()).await;
    assert_eq!(types(&table), [DataType::Float64, DataType::Utf8]);
    let warning = &table.warnings()[0];
    assert!(warning.contains("column visits is text, not numbers, because of \"1.200\""), "{warning}");
    let table = fixture.open(&path, CsvReadOptions { thousands: Some(b'.'), ..finest_splits() }).await;
    assert_eq!(texts(&fixture, &table).await, [["12.5", "3"], ["0.75", "1200"]]);
    // A late value is an error.
    let path = fixture.write("b.csv", format!("sum;visits\n{}0,75;1.200\n", "12,5;3\n".repeat(1500)));
    let error = fixture.read_error(&path, finest_splits(), 2).await;
    assert!(
        error.contains("line 1502: \"1.200\" in column visits is not of type Int64") && error.contains("thousands"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_break_spaces_between_thousands_are_spaces() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "sum;name\n1\u{a0}234,25;x\n1\u{202f}000;y\n12,5;z\n");
    let table = fixture.open(&path, finest_splits()).await;
    assert!(table.warnings()[0].contains("option thousands"), "{:?}", table.warnings());
    let table = fixture.open(&path, CsvReadOptions { thousands: Some(b' '), ..finest_splits() }).await;
    assert_eq!(texts(&fixture, &table).await, [["1234.25", "x"], ["1000.0", "y"], ["12.5", "z"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_broken_letter_changes_no_others() {
    let fixture = Fixture::new().await;
    let rows = "Zoë,1\n".repeat(20_000);
    for (name, rows, line) in [("early", "Zoë,1\n", 3), ("late", rows.as_str(), 20_002)] {
        let bytes = [format!("name,n\n{rows}").as_bytes(), b"caf\xe9,2\n"].concat();
        let path = fixture.write(&format!("{name}.csv"), bytes);
        let error = match CsvTable::open(&fixture.cluster, vec![path.clone()], finest_splits()).await {
            Ok(table) => fixture.read(&table, 2).await.unwrap_err(),
            Err(error) => error_chain(&error),
        };
        assert!(error.contains(&format!("{path}, line {line}: the text is not UTF-8")), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_file_names_the_cause() {
    let fixture = Fixture::new().await;
    let compressed = super::files::compressed(FileCompressionType::GZIP, PLAIN).await;
    let path = fixture.write("a.csv", compressed);
    let error = fixture.open_error(&[&path], finest_splits()).await;
    assert!(error.contains("the file is compressed") && error.contains("option compression=gzip"), "{error}");
    let table =
        fixture.open(&path, CsvReadOptions { compression: Some(FileCompressionType::GZIP), ..finest_splits() }).await;
    assert_eq!(names(&table), ["id", "name", "sum"]);
    let path = fixture.write("b.csv", "id, name, n\n1, \"Hill, Tom\", 2\n");
    let error = fixture.read_error(&path, finest_splits(), 1).await;
    assert!(error.contains("line 2: a space is between a separator and a quote"), "{error}");
}
