//! Tests that no digit, row or field is lost without a warning.

use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::{DataType, Int64Type};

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
async fn quotes_that_shift_fields_or_join_rows_give_a_warning() {
    let fixture = Fixture::new().await;
    let records = [
        ("2,\"say \"hi, you\"\n", Some("line 2002: a stray quote")),
        ("2,to \"a,b\"\n", Some("line 2002: a stray quote")),
        ("2,\"pipe,x\n3,nut,y\n4,5\",z\n", Some("line 2002: a quote joins lines")),
        ("2,\"say \"\"hi\"\",\nyou, there\",x\n", None),
    ];
    for (number, (record, expected)) in records.into_iter().enumerate() {
        let path = fixture.write(&format!("{number}.csv"), format!("a,b,c\n{}{record}", "1,\"x\",y\n".repeat(2000)));
        let warnings = fixture.open(&path, CsvReadOptions::default()).await.warnings().concat();
        assert!(expected.map_or(warnings.is_empty(), |part| warnings.contains(part)), "{record:?}: {warnings}");
    }
}
