//! Tests that no digit, row or field is lost without a warning.

use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::{DataType, Field, Int64Type};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn numbers_that_a_double_would_round_stay_text_with_a_warning() {
    let fixture = Fixture::new().await;
    let pairs = [
        ("2.5", "9007199254740993"),
        ("9007199254740993", "2.5"),
        ("0.10", "12345678901234567.89"),
        ("0,10", "12345678901234567,89"),
        ("2.5", "123456789012345678901234567"),
    ];
    for (number, (usual, last)) in pairs.into_iter().enumerate() {
        let text = |count: usize| format!("a;b\n{}{last};x\n", format!("{usual};x\n").repeat(count));
        fixture.write(&format!("{number}/1.csv"), format!("a;b\n{usual};x\n"));
        fixture.write(&format!("{number}/2.csv"), text(0));
        let early = fixture.write(&format!("early{number}.csv"), text(1));
        let late = fixture.write(&format!("late{number}.csv"), text(2000));
        for path in [early, late, fixture.path(&format!("{number}/*.csv"))] {
            let table = fixture.open(&path, finest_splits()).await;
            let rows = fixture.read(&table, 1).await.unwrap();
            let column = rows.column(0).as_string::<i32>();
            assert_eq!((column.value(0), column.value(rows.num_rows() - 1)), (usual, last));
            assert!(table.warnings().concat().contains("column a is text, since"), "{path}");

            let types = vec![("a".to_owned(), DataType::Decimal128(38, 2))];
            let table = fixture.open(&path, CsvReadOptions { types, ..finest_splits() }).await;
            fixture.read(&table, 1).await.unwrap();
            assert!(table.warnings().is_empty(), "{path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn results_of_arithmetic_stay_doubles() {
    let fixture = Fixture::new().await;
    let path = fixture.write("means.csv", "a,b\n1,2.5\n114.8571428571428571,1234567890123456800\n2.5,1\n");
    let table = fixture.open(&path, finest_splits()).await;
    let rows = fixture.read(&table, 1).await.unwrap();
    assert!(rows.columns().iter().all(|column| *column.data_type() == DataType::Float64));
    assert!(matches!(&table.warnings()[..], [warning] if warning.contains("column a is rounded")));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_line_of_one_column_is_null_however_the_file_is_cut() {
    let fixture = Fixture::new().await;
    // The file is longer than the reader's buffer.
    let values: Vec<Option<i64>> = (0..100_001).map(|number| (number % 5 > 1).then_some(number)).collect();
    let lines: String =
        values.iter().map(|value| value.map_or("\n".to_owned(), |value| format!("{value}\n"))).collect();
    let files = [
        (format!("\n\na\n{lines}"), finest_splits()),
        (format!("a\n{lines}").replace('\n', "\r\n"), finest_splits()),
        (format!("a\n{lines}").replace('\n', "\r\r\n"), finest_splits()),
        (format!("a\n{lines}").replace('\n', "\r"), finest_splits()),
        (format!("a\n#x\n#y\n{lines}#z"), CsvReadOptions { comment: Some(b'#'), ..finest_splits() }),
        (lines, CsvReadOptions { has_header: false, ..finest_splits() }),
    ];
    for (number, (text, options)) in files.into_iter().enumerate() {
        let table = fixture.open(&fixture.write(&format!("{number}.csv"), text), options).await;
        for partitions in [1, 50] {
            let rows = fixture.read(&table, partitions).await.unwrap();
            let read: Vec<_> = rows.column(0).as_primitive::<Int64Type>().iter().collect();
            assert!(read == values, "file {number} in {partitions} partitions has {} rows", read.len());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quotes_that_shift_fields_give_a_warning() {
    let fixture = Fixture::new().await;
    let records = [
        ("2,\"say \"hi, you\"\n", Some("line 2002: a stray quote")),
        ("2,to \"a,b\"\n", Some("line 2002: a stray quote")),
        ("2,\"say \"\"hi\"\",\nyou, there\",x\n", None),
    ];
    for (number, (record, expected)) in records.into_iter().enumerate() {
        let path = fixture.write(&format!("{number}.csv"), format!("a,b,c\n{}{record}", "1,\"x\",y\n".repeat(2000)));
        let warnings = fixture.open(&path, CsvReadOptions::default()).await.warnings().concat();
        assert!(expected.map_or(warnings.is_empty(), |part| warnings.contains(part)), "{record:?}: {warnings}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn merged_rows_are_an_error_also_beyond_the_sample() {
    let fixture = Fixture::new().await;
    let fields = ["a", "b", "c"].map(|name| Field::new(name, DataType::Utf8, true));
    // With a schema only the first records are sampled.
    let options = || CsvReadOptions { schema: Some(Arc::new(Schema::new(fields.to_vec()))), ..finest_splits() };
    let rows = format!("{}2,\"pipe,x\n3,nut,y\n4,5\",z\n", "1,x,y\n".repeat(2000));
    for line_end in ["\n", "\r\n"] {
        let path = fixture.write(&format!("{}.csv", line_end.len()), format!("a,b,c\n{rows}").replace('\n', line_end));
        for partitions in [1, 7] {
            let error = fixture.read_error(&path, options(), partitions).await;
            assert!(error.contains(&format!("{path}, line 2002: a quote joins lines")), "{error}");
        }
        let table = fixture.open(&path, CsvReadOptions { allow_merged_rows: true, ..options() }).await;
        assert_eq!(fixture.read(&table, 7).await.unwrap().num_rows(), 2001);
    }
    // In a file with other newlines in its values, one that looks like rows is a coincidence.
    let table = fixture.open(&fixture.write("prose.csv", format!("a,b,c\n0,\"Dear\nAnn\",y\n{rows}")), options()).await;
    assert_eq!(fixture.read(&table, 7).await.unwrap().num_rows(), 2002);
    // Only the sample decides that, so the result does not depend on how the file is cut.
    let path = fixture.write("late.csv", format!("a,b,c\n{}0,\"Dear\nAnn\",y\n{rows}", "1,x,y\n".repeat(1500)));
    for partitions in [1, 7] {
        let error = fixture.read_error(&path, options(), partitions).await;
        assert!(error.contains("line 3504: a quote joins lines"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn digits_that_an_inferred_type_would_lose_are_an_error_beyond_the_sample() {
    let fixture = Fixture::new().await;
    let pairs = [("80331", "01067"), ("7", "-007"), ("2.5", "01067"), ("2.5", "010.20"), ("2.5", "9007199254740993")];
    for (usual, last) in pairs {
        // The sample ends at a record that is not UTF-8.
        let rows = format!("a,b\n{}{usual},", format!("{usual},x\n").repeat(1500));
        let bytes = [rows.as_bytes(), b"\xe9\n", format!("{last},x\n").as_bytes()].concat();
        let path = fixture.write(&format!("{usual}-{last}.csv"), bytes);
        let read_numbers = async |options| {
            let (table, context) = (fixture.open(&path, options).await, context(1));
            let plan = table.scan(&context.state(), Some(&vec![0]), &[], None).await.unwrap();
            let decoded = CsvScanExec::decode(&scan_of(&plan).encode().unwrap(), &context.task_ctx()).unwrap();
            super::rows(&context, decoded).await
        };
        let error = read_numbers(finest_splits()).await.unwrap_err();
        assert!(error.contains(&format!("line 1503: \"{last}\" in column a")), "{error}");
        assert!(error.contains("would not keep all its digits"), "{error}");
        let types = vec![("a".to_owned(), DataType::Float64)];
        assert_eq!(read_numbers(CsvReadOptions { types, ..finest_splits() }).await.unwrap().num_rows(), 1502);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_column_that_begins_without_values_gets_its_type_from_the_middle_of_a_large_file() {
    let fixture = Fixture::new().await;
    let text = "x".repeat(990);
    let rows = format!("NA,,{text}\n").repeat(9_000) + &format!("7,8,{text}\n").repeat(9_000);
    let table = fixture.open(&fixture.write("a.csv", format!("a,b,text\n{rows}")), finest_splits()).await;
    let rows = fixture.read(&table, 2).await.unwrap();
    for column in &rows.columns()[..2] {
        assert_eq!((column.data_type(), column.null_count()), (&DataType::Int64, 9_000));
    }
}
