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
    let bench = Bench::new().await;
    // The field extends to the end of the file, or to the next quote.
    for (name, tail) in [("end", String::new()), ("next", filler(500))] {
        let path = bench.write(&format!("{name}.csv"), format!("id,body\n{}2,\"open\n3,x\n{tail}", filler(500)));
        let error = bench.read_error(&path, fine(), 4).await;
        assert!(
            error.contains(&format!("{path}, line 1002: the quote that opens this field is never closed")),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_of_another_length_are_an_error_with_the_line_or_are_skipped_and_counted() {
    let bench = Bench::new().await;
    for (bad, found) in [("2\n", 1), ("2,x,y\n", 3)] {
        let path = bench.write("a.csv", format!("id,body\n{}{bad}{}", filler(500), filler(500)));
        let error = bench.read_error(&path, fine(), 4).await;
        let expected = format!("{path}, line 1002: the record has {found} fields, but the header has 2");
        assert!(error.contains(&expected), "{error}");
    }
    let bad = "2\n3,\"x\n\",y\n".repeat(3);
    let path = bench.write("b.csv", format!("id,body\n{}{bad}{}{bad}{}", filler(500), filler(300), filler(200)));
    let table = bench.open(&path, CsvReadOptions { on_bad_row: OnBadRow::Skip, ..fine() }).await;
    let context = context(4);
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    assert_eq!(rows(&context, Arc::clone(&plan)).await.unwrap().num_rows(), 1000);
    let metrics = plan.metrics().unwrap();
    assert_eq!(metrics.sum_by_name("bad_rows_skipped").map(|count| count.as_usize()), Some(12));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_of_another_type_is_an_error_with_line_column_and_value_or_is_skipped() {
    let bench = Bench::new().await;
    let path = bench.write("a.csv", format!("id,body\n{}x\"\"y,last\n{}", filler(2000), filler(10)));
    let error = bench.read_error(&path, fine(), 4).await;
    assert!(error.contains(&format!("{path}, line 4002: \"x\\\"\\\"y\" in column id is not of type Int64")), "{error}");
    let table = bench.open(&path, CsvReadOptions { on_bad_row: OnBadRow::Skip, ..fine() }).await;
    assert_eq!(bench.read(&table, 4).await.unwrap().num_rows(), 2010);
    // Only the columns of a query are parsed.
    let context = context(4);
    let table = bench.open(&path, fine()).await;
    let plan = table.scan(&context.state(), Some(&vec![1]), &[], None).await.unwrap();
    assert_eq!(rows(&context, plan).await.unwrap().num_rows(), 2011);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_null_where_the_schema_has_none_is_an_error() {
    let bench = Bench::new().await;
    let path = bench.write("a.csv", "a,b\n1,x\n2,\n");
    let fields = vec![Field::new("a", DataType::Int64, false), Field::new("b", DataType::Utf8, false)];
    let options = CsvReadOptions { schema: Some(Arc::new(Schema::new(fields))), ..fine() };
    let error = bench.read_error(&path, options, 1).await;
    assert!(error.contains(&format!("{path}, line 3: column b is empty, but may not be NULL")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_without_a_common_column_are_an_error_that_names_them() {
    let bench = Bench::new().await;
    let one = bench.write("one.csv", "a,b\n1,2\n");
    let other = bench.write("other.csv", "c,d\n1,2\n");
    let error = bench.open_error(&[&one, &other], fine()).await;
    let expected = format!("{other} has other columns than {one}, it lacks a, b, it adds c, d");
    assert!(error.contains(&expected), "{error}");
    let schema = Some(Arc::new(Schema::new(vec![Field::new("a", DataType::Int64, true)])));
    let error = bench.open_error(&[&one], CsvReadOptions { schema, ..fine() }).await;
    assert!(error.contains(&format!("the schema has 1 columns, but {one} has 2")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_types_that_differ_the_widest_is_taken_and_a_column_that_becomes_text_is_told() {
    let bench = Bench::new().await;
    let one = bench.write("one.csv", "a,b,c\n1,2,\n");
    let other = bench.write("other.csv", "a,b,c\n1.5,2,x\n");
    let third = bench.write("third.csv", "a,b,c\n1,x,y\n");
    let paths = vec![one.clone(), other];
    let table = CsvTable::open(&bench.cluster, paths, fine()).await.unwrap();
    let types: Vec<DataType> = table.schema().fields().iter().map(|field| field.data_type().clone()).collect();
    assert_eq!(types, [DataType::Float64, DataType::Int64, DataType::Utf8]);
    assert_eq!(bench.read(&table, 2).await.unwrap().num_rows(), 2);
    let table = CsvTable::open(&bench.cluster, vec![one.clone(), third.clone()], fine()).await.unwrap();
    assert_eq!(table.schema().field(1).data_type(), &DataType::Utf8);
    let expected =
        format!("column b is Utf8 in {third}, but Int64 in {one}; it is read as text unless a type is given");
    assert_eq!(table.warnings(), [expected]);
}

#[tokio::test(flavor = "multi_thread")]
async fn text_that_is_not_in_the_encoding_that_was_given_is_an_error_with_the_line() {
    let bench = Bench::new().await;
    let fine = || CsvReadOptions { encoding: Some("utf-8".to_owned()), ..fine() };
    let mut bytes = format!("id,body\n{}2,\"caf", filler(2000)).into_bytes();
    bytes.extend(b"\xe9\"\n");
    bytes.extend(filler(10).into_bytes());
    let path = bench.write("late.csv", &bytes);
    let error = bench.read_error(&path, fine(), 4).await;
    assert!(error.contains(&format!("{path}, line 4002: the text is not UTF-8")), "{error}");
    let path = bench.write("early.csv", b"id,body\n1,a\n2,caf\xe9\n");
    let error = bench.open_error(&[&path], fine()).await;
    assert!(error.contains(&format!("{path}, line 3: the text is not UTF-8")), "{error}");
    // The two bytes of one letter are in different fields, so each is invalid.
    let path = bench.write("halves.csv", b"id,body,c\n1,a,b\n2,\xc3,\xa9\n");
    let schema = ["id", "body", "c"].map(|name| Field::new(name, DataType::Utf8, true));
    let options = CsvReadOptions { schema: Some(Arc::new(Schema::new(schema.to_vec()))), ..fine() };
    let error = bench.read_error(&path, options, 1).await;
    assert!(error.contains("line 3: the text is not UTF-8"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_changes_or_vanishes_after_planning_is_an_error() {
    let bench = Bench::new().await;
    let path = bench.write("a.csv", format!("id,body\n{}", filler(1000)));
    let table = bench.open(&path, fine()).await;
    let context = context(3);
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    bench.write("a.csv", format!("id,body\n{}", filler(1001)));
    let error = rows(&context, Arc::clone(&plan)).await.unwrap_err();
    assert!(error.contains(&format!("{path} is not the file that was found: it has changed")), "{error}");
    fs::remove_file(&path).unwrap();
    let error = rows(&context, plan).await.unwrap_err();
    assert!(error.contains(&format!("{path} cannot be read")), "{error}");
    let error = bench.open_error(&[&path], fine()).await;
    assert!(error.contains(&format!("no worker has {path}")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_changes_while_it_is_read_is_an_error() {
    use futures::StreamExt;
    let bench = Bench::new().await;
    let path = bench.write("a.csv", format!("id,body\n{}", filler(1000)));
    let table = bench.open(&path, fine()).await;
    let context = context(1);
    let plan = table.scan(&context.state(), None, &[], None).await.unwrap();
    let mut batches = plan.execute(0, context.task_ctx()).unwrap();
    assert_eq!(batches.next().await.unwrap().unwrap().num_rows(), 100);
    bench.write("a.csv", format!("id,body\n{}", filler(1001)));
    let mut outcome = Ok(());
    while let Some(batch) = batches.next().await {
        outcome = batch.map(|_| ());
    }
    let error = chain(&outcome.unwrap_err());
    assert!(error.contains("it has changed"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stray_quotes_make_one_range_and_a_warning_and_give_datafusions_answer() {
    let bench = Bench::new().await;
    for (number, stray) in ["3,a\"b\n", "3,5\"\n4,6\"\n"].iter().enumerate() {
        let path = bench.write(&format!("{number}.csv"), format!("id,body\n{}{stray}{}", filler(500), filler(500)));
        let expected = theirs(&path, TheirOptions::new()).await;
        let table = bench.open(&path, fine()).await;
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
    let bench = Bench::new().await;
    let options = CsvOptions { block_bytes: 1 << 10, ..CsvOptions::default() };
    for (number, stray) in ["3,a\"b\n", "3,\"a\"b\n", "3,5\"\n4,6\"\n"].iter().enumerate() {
        let path = bench.write(&format!("{number}.csv"), format!("id,body\n{}{stray}{}", filler(500), filler(500)));
        let table = bench.open(&path, fine()).await;
        let read = bench.read(&table, 4).await.unwrap();
        let (ids, bodies) = (read.column(0).as_primitive::<Int64Type>(), read.column(1).as_string::<i32>());
        let expected: Vec<(i64, String)> =
            (0..read.num_rows()).map(|row| (ids.value(row), bodies.value(row).to_owned())).collect();
        let rows = Bag::<(i64, String)>::read_csv(&bench.cluster, &path, options.clone());
        assert!(rows.collect().await.unwrap() == expected, "{stray}");
    }
    let path = bench.write("open.csv", format!("id,body\n{}2,\"open\n3,x\n{}", filler(500), filler(500)));
    let message = bench.read_error(&path, fine(), 4).await;
    let error = Bag::<(i64, String)>::read_csv(&bench.cluster, &path, options).collect().await.unwrap_err();
    assert!(message.contains(&error.reason()), "{message}: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_file_and_a_type_without_texts_are_errors() {
    let bench = Bench::new().await;
    let path = bench.write("a.csv", "");
    let error = bench.open_error(&[&path], fine()).await;
    assert!(error.contains(&format!("{path} is empty")), "{error}");
    let path = bench.write("b.csv", "a\n1\n");
    let schema = Some(Arc::new(Schema::new(vec![Field::new("a", DataType::Binary, true)])));
    let error = bench.read_error(&path, CsvReadOptions { schema, ..fine() }, 1).await;
    assert!(error.contains("there is no CSV text for values of type Binary"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_file_without_a_header_has_no_rows_if_the_columns_are_known() {
    let bench = Bench::new().await;
    bench.write("d/a.csv", "1\n2\n");
    bench.write("d/b.csv", "");
    let schema = Some(Arc::new(Schema::new(vec![Field::new("a", DataType::Int64, true)])));
    let table = bench.open(&bench.path("d/"), CsvReadOptions { schema, has_header: false, ..fine() }).await;
    assert_eq!(bench.read(&table, 2).await.unwrap().num_rows(), 2);
}
