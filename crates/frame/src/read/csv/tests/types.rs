//! Tests the types of values.

use std::collections::HashMap;

use datafusion::arrow::datatypes::{DataType, Field, TimeUnit};

use super::*;
use crate::FrameExt;
use crate::read::csv::options::{Compression, Format};
use crate::read::csv::tasks;
use starling_bag::csv_files::FileStamp;

/// Small files of many kinds. Each must be read as DataFusion reads it, with the same types.
const TEXTS: &[(&str, &str)] = &[
    ("integers", "a,b\n1,-2\n9223372036854775807,-9223372036854775808\n,7\n"),
    ("too large for integers", "a\n9223372036854775808\n1\n"),
    ("floats", "a,b,c\n1.5,1,7\n-2e10,2.25,inf\n.5,,-inf\n5.,3e-7,1\n"),
    ("booleans", "a,b\ntrue,TRUE\nFalse,\n,false\n"),
    ("dates", "a,b\n2024-02-29,1969-12-31\n,0001-01-01\n"),
    (
        "timestamps",
        "a,b,c,d,e\n2008-07-31T21:42:52,2008-07-31T21:42:52.667,2008-07-31 21:42:52.123456,2008-07-31T21:42:52.123456789,2020-01-01\n\
         1969-12-31 23:59:59,2008-07-31T21:42:52.6,2008-07-31T21:42:52.667,2008-07-31T21:42:52.1,2020-01-01T00:00:00\n",
    ),
    ("mixed", "a,b,c\n1,true,2024-01-01\nx,1,2024\n"),
    ("quoted numbers are numbers", "a,b\n\"1\",\"2.5\"\n\"-3\",\"\"\n"),
    ("empty fields are NULL, quoted or not", "a,b,c\n,x,\n\"\",\"\",1\n"),
    ("nothing at all", "a,b\n,1\n,2\n"),
    ("a header only", "a,b,c\n"),
    ("newlines, commas, quotes", "a,b\n\"x,\n\"\"y\"\"\r\nz\",1\n\"\"\"\",2\n"),
    ("carriage returns", "a,b\r\n1,x\r\n2,\"y\r\n\"\r\n"),
    ("carriage returns alone", "a,b\r1,x\r2,y\r"),
    ("no last newline", "a,b\n1,x\n2,y"),
    ("no last newline, an empty field", "a,b\n1,x\n2,"),
    ("empty lines", "\n\na,b\n\n1,x\n\r\n\n2,y\n\n"),
    ("a byte order mark", "\u{feff}a,b\n1,x\n"),
    ("a byte order mark before a quote", "\u{feff}\"a\",\"b\"\n\"1\",\"x\"\n"),
    ("one column", "a\n1\n2\n\"\"\n3\n"),
    ("one column of texts", "a\nx\n\"\"\n\"y\ny\"\n"),
    ("spaces are text", "a,b\n w,x \n2, y\n"),
    ("texts beyond ASCII", "ä,b\né,\"日本\n語\"\n"),
    ("a duplicate null byte", "a,b\nx\0y,1\n"),
    ("a stray quote", "a,b\nx\"y,1\nz,2\n"),
    ("text after a quote", "a,b\n\"x\"y,1\n\"z\"\"\"\"z\"q\"\",2\n"),
];

#[tokio::test(flavor = "multi_thread")]
async fn inferred_types_and_values_are_datafusions() {
    let fixture = Fixture::new().await;
    for (number, (case, text)) in TEXTS.iter().enumerate() {
        let path = fixture.write(&format!("{number}.csv"), text);
        let expected = read_with_datafusion(&path, DataFusionCsvOptions::new()).await;
        let table = fixture.open(&path, finest_splits()).await;
        for partitions in [1, 3] {
            assert_same(&fixture.read(&table, partitions).await.unwrap(), &expected, case);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dialects_are_datafusions() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "# one\na;b\n'x;\n''y''';1\n# two, with a ' quote\n'z\\'';2\n;3\n");
    let expected = read_with_datafusion(
        &path,
        DataFusionCsvOptions::new().delimiter(b';').quote(b'\'').escape(b'\\').comment(b'#'),
    )
    .await;
    let options =
        CsvReadOptions { delimiter: b';', quote: b'\'', escape: Some(b'\\'), comment: Some(b'#'), ..finest_splits() };
    let table = fixture.open(&path, options).await;
    assert_same(&fixture.read(&table, 4).await.unwrap(), &expected, "all at once");
    assert_eq!(table.warnings(), Vec::<String>::new(), "this was asked for");

    let path = fixture.write("b.csv", "1,x\n2,\"y\n\"\n");
    let expected = read_with_datafusion(&path, DataFusionCsvOptions::new().has_header(false)).await;
    let table = fixture.open(&path, CsvReadOptions { has_header: false, ..finest_splits() }).await;
    assert_same(&fixture.read(&table, 4).await.unwrap(), &expected, "no header");

    let path = fixture.write("c.csv", "a,b\n1\n2,x\n");
    let schema = Schema::new(vec![Field::new("a", DataType::Int64, true), Field::new("b", DataType::Utf8, true)]);
    let expected = read_with_datafusion(&path, DataFusionCsvOptions::new().truncated_rows(true).schema(&schema)).await;
    let table = fixture.open(&path, CsvReadOptions { truncated_rows: true, ..finest_splits() }).await;
    assert_same(&fixture.read(&table, 4).await.unwrap(), &expected, "truncated rows");
}

#[tokio::test(flavor = "multi_thread")]
async fn given_types_are_parsed_as_datafusion_parses_them() {
    let fixture = Fixture::new().await;
    let utc = Some(Arc::from("+02:00"));
    let dictionary = DataType::Dictionary(Box::new(DataType::Int8), Box::new(DataType::Utf8));
    let columns: Vec<(DataType, [&str; 3])> = vec![
        (DataType::Int8, ["-128", "", "+7"]),
        (DataType::Int16, ["1", "2", "3"]),
        (DataType::Int32, ["-2147483648", "0", "12"]),
        (DataType::UInt8, ["255", "0", ""]),
        (DataType::UInt16, ["1", "2", "3"]),
        (DataType::UInt32, ["1", "2", "3"]),
        (DataType::UInt64, ["18446744073709551615", "2", "3"]),
        (DataType::Float32, ["1.5", "-0", "1e3"]),
        (DataType::Float64, ["1.5", "-0", "1e300"]),
        (DataType::Boolean, ["TRUE", "false", ""]),
        (DataType::Date32, ["2024-02-29", "1999-1-2", ""]),
        (DataType::Date64, ["2024-02-29", "2024-02-29T12:00:00", ""]),
        (DataType::Time32(TimeUnit::Second), ["12:34:56", "01:02:03 PM", ""]),
        (DataType::Time64(TimeUnit::Nanosecond), ["12:34:56.789", "00:00:00", ""]),
        (DataType::Timestamp(TimeUnit::Second, None), ["2024-02-29T12:00:00", "2024-02-29 12:00:00Z", ""]),
        (DataType::Timestamp(TimeUnit::Millisecond, utc), ["2024-02-29T12:00:00", "2024-02-29 12:00:00.5Z", ""]),
        (DataType::Timestamp(TimeUnit::Nanosecond, None), ["2024-02-29", "2024-02-29 12:00:00.123456789", ""]),
        (DataType::Decimal128(10, 2), ["12345678.91", "-0.5", "7"]),
        (DataType::Decimal256(40, 3), ["1.2345", "-1e2", ""]),
        (DataType::Utf8View, ["a text that is longer than twelve bytes", "short", ""]),
        (dictionary, ["x", "y", "x"]),
        (DataType::Null, ["", "", ""]),
    ];
    let fields: Vec<Field> =
        columns.iter().enumerate().map(|(n, (kind, _))| Field::new(format!("c{n}"), kind.clone(), true)).collect();
    let schema = Arc::new(Schema::new(fields));
    let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
    let mut text = names.join(",") + "\n";
    for row in 0..3 {
        text += &(columns.iter().map(|(_, values)| values[row]).collect::<Vec<_>>().join(",") + "\n");
    }
    let path = fixture.write("a.csv", text);
    let expected = read_with_datafusion(&path, DataFusionCsvOptions::new().schema(&schema)).await;
    let table = fixture.open(&path, CsvReadOptions { schema: Some(schema), ..finest_splits() }).await;
    assert_same(&fixture.read(&table, 2).await.unwrap(), &expected, "given types");
}

#[tokio::test(flavor = "multi_thread")]
async fn null_values_are_null_beside_the_empty_one_in_every_column() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "a,b,c\n1,NA,x\nNA,\"N\"\"A\",\n-,2,\"NA\"\n");
    let null_values = vec!["NA".to_owned(), "-".to_owned(), "N\"A".to_owned()];
    let table = fixture.open(&path, CsvReadOptions { null_values, ..finest_splits() }).await;
    let read = fixture.read(&table, 2).await.unwrap();
    let plain = fixture.write("b.csv", "a,b,c\n1,,x\n,,\n,2,\n");
    assert_same(&read, &read_with_datafusion(&plain, DataFusionCsvOptions::new()).await, "nulls");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_all_null_column_is_a_string_unless_the_whole_file_was_sampled() {
    let fixture = Fixture::new().await;
    let text = format!("a,b\n{}5,late\n", "1,\n".repeat(20));
    let path = fixture.write("a.csv", text);
    let types = async |records| {
        let table = fixture.open(&path, CsvReadOptions { schema_infer_max_rec: records, ..finest_splits() }).await;
        let read = fixture.read(&table, 2).await.unwrap();
        assert_eq!(read.num_rows(), 21);
        assert_eq!(read.column(1).null_count(), 20, "nothing is lost");
        table.schema().fields().iter().map(|field| field.data_type().clone()).collect::<Vec<_>>()
    };
    assert_eq!(types(10).await, [DataType::Int64, DataType::Utf8]);
    assert_eq!(types(100).await, [DataType::Int64, DataType::Utf8]);
    assert_eq!(types(0).await, [DataType::Utf8, DataType::Utf8]);
    let empty = fixture.write("b.csv", "a,b\n1,\n2,\n");
    let table = fixture.open(&empty, finest_splits()).await;
    assert_eq!(table.schema().field(1).data_type(), &DataType::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_decimal_widens_an_integer_column_and_a_late_string_is_an_error() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", format!("a,b\n{}2.5,x\n", "4,y\n".repeat(1500)));
    let table = fixture.open(&path, finest_splits()).await;
    assert_eq!(table.schema().field(0).data_type(), &DataType::Float64);
    assert_eq!(fixture.read(&table, 2).await.unwrap().num_rows(), 1501);
    let path = fixture.write("b.csv", format!("a,b\n{}none,x\n", "4,y\n".repeat(1500)));
    let error = fixture.read_error(&path, finest_splits(), 2).await;
    assert!(error.contains("line 1502: \"none\" in column a is not of type Int64"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_of_a_given_schema_is_kept() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "a\n1\n");
    let metadata = HashMap::from([("unit".to_owned(), "m".to_owned())]);
    let schema = Schema::new(vec![Field::new("x", DataType::Int8, true)]).with_metadata(metadata);
    let table = fixture.open(&path, CsvReadOptions { schema: Some(Arc::new(schema.clone())), ..finest_splits() }).await;
    assert_eq!(table.schema().as_ref(), &schema);
    assert_eq!(fixture.read(&table, 1).await.unwrap().schema().as_ref(), &schema);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_for_old_workers_has_types_that_need_no_null_markers() {
    let fixture = Fixture::new().await;
    let table = fixture.open(&fixture.write("a.csv", "a,b\n1,1\nNA,NaN\n"), finest_splits()).await;
    assert!(table.schema().fields().iter().all(|field| *field.data_type() == DataType::Int64));

    let listing = fixture.cluster.frames().files().look_up(&fixture.path("a.csv")).await.unwrap();
    let file = &listing.files[0];
    let stamp = FileStamp { path: file.path.clone(), len: file.size(), modified: file.modified(), or_older: false };
    let task = tasks::sample_file::task(stamp, Format::of(&finest_splits()).unwrap(), Compression::None, 1000);
    let sample = fixture.cluster.submit(task).result().await.unwrap();
    let types: Vec<DataType> = sample.columns.iter().map(|(_, kind)| kind.data_type()).collect();
    assert_eq!(types, [DataType::Utf8, DataType::Float64]);
}
