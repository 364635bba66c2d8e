//! Tests that errors report their position and cause.

use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::{DataType, Field, Int64Type};

use super::*;
use crate::read::csv::OnBadRow;
use starling_bag::Bag;
use starling_bag::csv_files::CsvOptions;

/// Rows on two lines each, enough for several partitions.
fn filler(rows: usize) -> String {
    "1,\"a\n\"\"b\"\"\"\n".repeat(rows)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quote_that_never_closes_is_an_error_with_the_line_where_it_opens() {
    let fixture = Fixture::new().await;
    // The field extends to the end of the file, or to the next quote.
    for (name, tail) in [("end", String::new()), ("next", filler(500))] {
        let path = fixture.write(&format!("{name}.csv"), format!("id,body\n{}2,\"open\n3,x\n{tail}", filler(500)));
        let error = fixture.read_error(&path, finest_splits(), 4).await;
        assert!(
            error.contains(&format!("{path}, line 1002: the quote that opens this field is never closed")),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_of_another_length_are_an_error_with_the_line_or_are_skipped_and_counted() {
    let fixture = Fixture::new().await;
    for (bad, found) in [("2\n", 1), ("2,x,y\n", 3)] {
        let path = fixture.write("a.csv", format!("id,body\n{}{bad}{}", filler(500), filler(500)));
        let error = fixture.read_error(&path, finest_splits(), 4).await;
        let expected = format!("{path}, line 1002: the record has {found} fields, but the header has 2");
        assert!(error.contains(&expected), "{error}");
    }
    let bad = "2\n3,\"x\n\",y\n".repeat(3);
    let path = fixture.write("b.csv", format!("id,body\n{}{bad}{}{bad}{}", filler(500), filler(300), filler(200)));
    let table = fixture.open(&path, CsvReadOptions { on_bad_row: OnBadRow::Skip, ..finest_splits() }).await;
    let context = context(4);
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    assert_eq!(rows(&context, Arc::clone(&plan)).await.unwrap().num_rows(), 1000);
    let metrics = plan.metrics().unwrap();
    assert_eq!(metrics.sum_by_name("bad_rows_skipped").map(|count| count.as_usize()), Some(12));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_of_another_type_is_an_error_with_line_column_and_value_or_is_skipped() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", format!("id,body\n{}x\"\"y,last\n{}", filler(2000), filler(10)));
    let error = fixture.read_error(&path, finest_splits(), 4).await;
    assert!(error.contains(&format!("{path}, line 4002: \"x\\\"\\\"y\" in column id is not of type Int64")), "{error}");
    let table = fixture.open(&path, CsvReadOptions { on_bad_row: OnBadRow::Skip, ..finest_splits() }).await;
    assert_eq!(fixture.read(&table, 4).await.unwrap().num_rows(), 2010);
    // Only the columns of a query are parsed.
    let context = context(4);
    let table = fixture.open(&path, finest_splits()).await;
    let plan = table.scan(&context.state(), Some(&vec![1]), &[], None).await.unwrap();
    assert_eq!(rows(&context, plan).await.unwrap().num_rows(), 2011);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_null_where_the_schema_has_none_is_an_error() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "a,b\n1,x\n2,\n");
    let fields = vec![Field::new("a", DataType::Int64, false), Field::new("b", DataType::Utf8, false)];
    let options = CsvReadOptions { schema: Some(Arc::new(Schema::new(fields))), ..finest_splits() };
    let error = fixture.read_error(&path, options, 1).await;
    assert!(error.contains(&format!("{path}, line 3: column b is empty, but may not be NULL")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_with_different_columns_are_an_error_that_names_them() {
    let fixture = Fixture::new().await;
    let one = fixture.write("one.csv", "a,b\n1,2\n");
    let other = fixture.write("other.csv", "b,c,d\n1,2,3\n");
    let error = fixture.open_error(&[&one, &other], finest_splits()).await;
    let expected = format!("{other} has other columns than {one}, it lacks a, it adds c, d");
    assert!(error.contains(&expected), "{error}");
    let schema = Some(Arc::new(Schema::new(vec![Field::new("a", DataType::Int64, true)])));
    let error = fixture.open_error(&[&one], CsvReadOptions { schema, ..finest_splits() }).await;
    assert!(error.contains(&format!("the schema has 1 columns, but {one} has 2")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn differing_types_are_widened_and_a_fallback_to_strings_warns() {
    let fixture = Fixture::new().await;
    let one = fixture.write("one.csv", "a,b,c\n1,2,\n");
    let other = fixture.write("other.csv", "a,b,c\n1.5,2,x\n");
    let third = fixture.write("third.csv", "a,b,c\n1,x,y\n");
    let paths = vec![one.clone(), other];
    let table = CsvTable::open(&fixture.cluster, paths, finest_splits()).await.unwrap();
    let types: Vec<DataType> = table.schema().fields().iter().map(|field| field.data_type().clone()).collect();
    assert_eq!(types, [DataType::Float64, DataType::Int64, DataType::Utf8]);
    assert_eq!(fixture.read(&table, 2).await.unwrap().num_rows(), 2);
    let table = CsvTable::open(&fixture.cluster, vec![one.clone(), third.clone()], finest_splits()).await.unwrap();
    assert_eq!(table.schema().field(1).data_type(), &DataType::Utf8);
    let expected =
        format!("column b is Utf8 in {third}, but Int64 in {one}; it is read as text unless a type is given");
    assert_eq!(table.warnings(), [expected]);
}

#[tokio::test(flavor = "multi_thread")]
async fn text_that_is_not_in_the_encoding_that_was_given_is_an_error_with_the_line() {
    let fixture = Fixture::new().await;
    let utf8 = || CsvReadOptions { encoding: Some("utf-8".to_owned()), ..finest_splits() };
    let mut bytes = format!("id,body\n{}2,\"caf", filler(2000)).into_bytes();
    bytes.extend(b"\xe9\"\n");
    bytes.extend(filler(10).into_bytes());
    let path = fixture.write("late.csv", &bytes);
    let error = fixture.read_error(&path, utf8(), 4).await;
    assert!(error.contains(&format!("{path}, line 4002: the text is not UTF-8")), "{error}");
    let path = fixture.write("early.csv", b"id,body\n1,a\n2,caf\xe9\n");
    let error = fixture.open_error(&[&path], utf8()).await;
    assert!(error.contains(&format!("{path}, line 3: the text is not UTF-8")), "{error}");
    // The two bytes of one letter are in different fields, so each is invalid.
    let path = fixture.write("halves.csv", b"id,body,c\n1,a,b\n2,\xc3,\xa9\n");
    let schema = ["id", "body", "c"].map(|name| Field::new(name, DataType::Utf8, true));
    let options = CsvReadOptions { schema: Some(Arc::new(Schema::new(schema.to_vec()))), ..utf8() };
    let error = fixture.read_error(&path, options, 1).await;
    assert!(error.contains("line 3: the text is not UTF-8"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_changes_or_vanishes_after_planning_is_an_error() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", format!("id,body\n{}", filler(1000)));
    let table = fixture.open(&path, finest_splits()).await;
    let context = context(3);
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    fixture.write("a.csv", format!("id,body\n{}", filler(1001)));
    let error = rows(&context, Arc::clone(&plan)).await.unwrap_err();
    assert!(error.contains(&format!("{path} is not the file that was found: it has changed")), "{error}");
    fs::remove_file(&path).unwrap();
    let error = rows(&context, plan).await.unwrap_err();
    assert!(error.contains(&format!("{path} cannot be read")), "{error}");
    let error = fixture.open_error(&[&path], finest_splits()).await;
    assert!(error.contains(&format!("no worker has {path}")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_changes_while_it_is_read_is_an_error() {
    use futures::StreamExt;
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", format!("id,body\n{}", filler(1000)));
    let table = fixture.open(&path, finest_splits()).await;
    let context = context(1);
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    let mut batches = plan.execute(0, context.task_ctx()).unwrap();
    assert_eq!(batches.next().await.unwrap().unwrap().num_rows(), 100);
    fixture.write("a.csv", format!("id,body\n{}", filler(1001)));
    let mut outcome = Ok(());
    while let Some(batch) = batches.next().await {
        outcome = batch.map(|_| ());
    }
    let error = error_chain(&outcome.unwrap_err());
    assert!(error.contains("it has changed"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stray_quotes_make_one_range_and_a_warning_and_give_datafusions_answer() {
    let fixture = Fixture::new().await;
    for (number, stray) in ["3,a\"b\n", "3,5\"\n4,6\"\n"].iter().enumerate() {
        let path = fixture.write(&format!("{number}.csv"), format!("id,body\n{}{stray}{}", filler(500), filler(500)));
        let expected = read_with_datafusion(&path, DataFusionCsvOptions::new()).await;
        let table = fixture.open(&path, finest_splits()).await;
        let context = context(4);
        let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
        assert_eq!(plan.properties().partitioning.partition_count(), 1);
        assert_same(&rows(&context, plan).await.unwrap(), &expected, stray);
        let warnings = table.warnings();
        assert!(warnings.len() == 2 && warnings.iter().all(|warning| warning.contains(&path)), "{warnings:?}");
        assert!(warnings[0].contains("line 1002: a stray quote"), "{warnings:?}");
        assert!(warnings[1].contains("is read in one piece, not in parallel"), "{warnings:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quotes_mean_the_same_in_a_bag_and_in_a_table() {
    let fixture = Fixture::new().await;
    let options = CsvOptions { block_bytes: 1 << 10, ..CsvOptions::default() };
    for (number, stray) in ["3,a\"b\n", "3,\"a\"b\n", "3,5\"\n4,6\"\n"].iter().enumerate() {
        let path = fixture.write(&format!("{number}.csv"), format!("id,body\n{}{stray}{}", filler(500), filler(500)));
        let table = fixture.open(&path, finest_splits()).await;
        let read = fixture.read(&table, 4).await.unwrap();
        let (ids, bodies) = (read.column(0).as_primitive::<Int64Type>(), read.column(1).as_string::<i32>());
        let expected: Vec<(i64, String)> =
            (0..read.num_rows()).map(|row| (ids.value(row), bodies.value(row).to_owned())).collect();
        let rows = Bag::<(i64, String)>::read_csv(&fixture.cluster, &path, options.clone());
        assert!(rows.collect().await.unwrap() == expected, "{stray}");
    }
    let path = fixture.write("open.csv", format!("id,body\n{}2,\"open\n3,x\n{}", filler(500), filler(500)));
    let message = fixture.read_error(&path, finest_splits(), 4).await;
    let error = Bag::<(i64, String)>::read_csv(&fixture.cluster, &path, options).collect().await.unwrap_err();
    assert!(message.contains(&error.reason()), "{message}: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_file_and_an_unparsable_type_are_errors() {
    let fixture = Fixture::new().await;
    let path = fixture.write("a.csv", "");
    let error = fixture.open_error(&[&path], finest_splits()).await;
    assert!(error.contains(&format!("{path} is empty")), "{error}");
    let path = fixture.write("b.csv", "a\n1\n");
    let schema = Some(Arc::new(Schema::new(vec![Field::new("a", DataType::Binary, true)])));
    let error = fixture.read_error(&path, CsvReadOptions { schema, ..finest_splits() }, 1).await;
    assert!(error.contains("values of type Binary cannot be read from CSV"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_file_without_a_header_has_no_rows_if_the_columns_are_known() {
    let fixture = Fixture::new().await;
    fixture.write("d/a.csv", "1\n2\n");
    fixture.write("d/b.csv", "");
    let schema = Some(Arc::new(Schema::new(vec![Field::new("a", DataType::Int64, true)])));
    let table =
        fixture.open(&fixture.path("d/"), CsvReadOptions { schema, has_header: false, ..finest_splits() }).await;
    assert_eq!(fixture.read(&table, 2).await.unwrap().num_rows(), 2);
}
