//! Tests which files belong to a table, and their compression.

use datafusion::arrow::array::{AsArray, Int64Array};
use datafusion::arrow::datatypes::DataType;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use futures::{StreamExt, TryStreamExt};

use super::*;

pub(super) async fn compressed(kind: FileCompressionType, text: &str) -> Vec<u8> {
    let bytes = bytes::Bytes::from(text.to_owned());
    let plain = futures::stream::once(async move { Ok(bytes) }).boxed();
    let pieces: Vec<bytes::Bytes> = kind.convert_to_compress_stream(plain).unwrap().try_collect().await.unwrap();
    pieces.concat()
}

async fn query_rows(table: &Arc<CsvTable>, query: &str) -> Vec<String> {
    let context = context(3);
    let table = Arc::clone(table) as Arc<dyn TableProvider>;
    context.register_table("t", table).unwrap();
    let batches = context.sql(query).await.unwrap().collect().await.unwrap();
    let text = datafusion::arrow::util::pretty::pretty_format_batches(&batches).unwrap().to_string();
    text.lines().skip(3).filter(|line| !line.starts_with('+')).map(|line| line.replace(' ', "")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_files_are_read_by_their_names_or_by_option() {
    let fixture = Fixture::new().await;
    let text = format!("a,b\n{}", "1,\"x\n\"\"y\"\" z\"\n".repeat(5000));
    let plain = fixture.write("plain.csv", &text);
    let expected = read_with_arrow_schema(&plain).await;
    let kinds = [
        (FileCompressionType::GZIP, "gz"),
        (FileCompressionType::BZIP2, "bz2"),
        (FileCompressionType::XZ, "xz"),
        (FileCompressionType::ZSTD, "zst"),
    ];
    for (kind, extension) in kinds {
        let bytes = compressed(kind, &text).await;
        let path = fixture.write(&format!("a.csv.{extension}"), &bytes);
        let table = fixture.open(&path, finest_splits()).await;
        assert_same(&fixture.read(&table, 4).await.unwrap(), &expected, extension);
        let path = fixture.write(&format!("{extension}.data"), &bytes);
        let table = fixture.open(&path, CsvReadOptions { compression: Some(kind), ..finest_splits() }).await;
        assert_same(&fixture.read(&table, 4).await.unwrap(), &expected, extension);
        // Compressed files are read once, so lines are counted while reading.
        let bytes = compressed(kind, &format!("{text}2,x,y\n")).await;
        let path = fixture.write(&format!("bad.csv.{extension}"), &bytes);
        let error = fixture.read_error(&path, finest_splits(), 4).await;
        assert!(error.contains(&format!("{path}, line 10002: the record has 3 fields")), "{error}");
        // A truncated file is an error, and not a shorter table.
        let path = fixture.write(&format!("half.csv.{extension}"), &bytes[..bytes.len() / 2]);
        let opened = CsvTable::open(&fixture.cluster, vec![path], finest_splits()).await;
        let read = match opened {
            Ok(table) => fixture.read(&table, 4).await,
            Err(error) => Err(error_chain(&error)),
        };
        assert!(read.is_err(), "{extension}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_patterns_and_lists_are_one_table_in_order() {
    let fixture = Fixture::new().await;
    fixture.write("d/2.csv", "a,b\n2,x\n");
    fixture.write("d/1.csv", "a,b\n1,x\n");
    fixture.write("d/deep/3.csv", "a,b\n3,x\n");
    fixture.write("d/4.txt", "other\n");
    fixture.write("d/_5.csv", "other\n");
    fixture.write("d/.6.csv", "other\n");
    let gz = compressed(FileCompressionType::GZIP, "a,b\n7,x\n").await;
    fixture.write("d/7.csv.gz", gz);
    let numbers = async |path: &str| {
        let table = fixture.open(&fixture.path(path), finest_splits()).await;
        let read = fixture.read(&table, 2).await.unwrap();
        let numbers: &Int64Array = read.column(0).as_primitive();
        numbers.values().to_vec()
    };
    assert_eq!(numbers("d").await, [1, 2, 7, 3]);
    assert_eq!(numbers("d/").await, [1, 2, 7, 3]);
    assert_eq!(numbers("d/[12].csv").await, [1, 2]);
    assert_eq!(numbers("d/**/3.csv").await, [3]);
    let paths = vec![fixture.path("d/2.csv"), fixture.path("d/1.csv")];
    let table = CsvTable::open(&fixture.cluster, paths.clone(), finest_splits()).await.unwrap();
    assert_eq!(table.paths(), paths);
    let error = fixture.open_error(&[&fixture.path("d/*.json")], finest_splits()).await;
    assert!(error.contains("no worker has"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_names_are_columns() {
    let fixture = Fixture::new().await;
    fixture.write("h/year=2023/kind=a/x.csv", "v\n1\n2\n");
    fixture.write("h/year=2024/kind=b/x.csv", "v\n4\n");
    fixture.write("h/year=2024/kind=__HIVE_DEFAULT_PARTITION__/y.csv", "v\n8\n");
    let table = fixture.open(&fixture.path("h"), finest_splits()).await;
    let names: Vec<String> = table.schema().fields().iter().map(|field| field.name().clone()).collect();
    assert_eq!(names, ["v", "year", "kind"]);
    let text = DataType::Dictionary(Box::new(DataType::UInt16), Box::new(DataType::Utf8));
    assert_eq!(table.schema().field(1).data_type(), &text);
    let query = "select year, sum(v) from t group by year order by year";
    assert_eq!(query_rows(&table, query).await, ["|2023|3|", "|2024|12|"]);
    let query = "select kind, count(*) from t group by kind order by kind nulls last";
    assert_eq!(query_rows(&table, query).await, ["|a|2|", "|b|1|", "||1|"]);
    assert_eq!(query_rows(&table, "select count(*) from t where year = '2024'").await, ["|2|"]);

    let partition_columns = Some(vec![("year".to_owned(), DataType::Int32)]);
    let table =
        fixture.open(&fixture.path("h/*/*/*.csv"), CsvReadOptions { partition_columns, ..finest_splits() }).await;
    assert_eq!(query_rows(&table, "select max(year) + 1, sum(v) from t").await, ["|2025|15|"]);
    let partition_columns = Some(vec![("kind".to_owned(), DataType::Int32)]);
    let error =
        fixture.open_error(&[&fixture.path("h")], CsvReadOptions { partition_columns, ..finest_splits() }).await;
    assert!(error.contains("the value \"a\" of column kind") && error.contains("is not of type Int32"), "{error}");
    fixture.write("h/z.csv", "v\n1\n");
    let error = fixture.open_error(&[&fixture.path("h")], finest_splits()).await;
    assert!(error.contains("h/z.csv is not in directories for the columns year, kind"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_with_other_columns_are_put_together_by_name() {
    let fixture = Fixture::new().await;
    let one = fixture.write("1.csv", "a,b\n1,x\n");
    let two = fixture.write("2.csv", "c,a\n2.5,2\n");
    let options = CsvReadOptions { union_by_name: true, ..finest_splits() };
    let table = CsvTable::open(&fixture.cluster, vec![one, two], options).await.unwrap();
    let read = fixture.read(&table, 2).await.unwrap();
    let same = fixture.write("3.csv", "a,b,c\n1,x,\n2,,2.5\n");
    assert_same(&read, &read_with_datafusion(&same, DataFusionCsvOptions::new()).await, "union");
    assert_eq!(query_rows(&table, "select sum(c), count(b), sum(a) from t").await, ["|2.5|1|3|"]);
}
