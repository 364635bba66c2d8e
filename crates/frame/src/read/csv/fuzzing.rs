//! Fuzz target for inferring and parsing the types of CSV fields.

use datafusion::arrow::datatypes::DataType;
use starling_files::csv_parse::Dialect;
use starling_testing::fuzzing::decoder;

use super::columns::new_text_column;
use super::stray_quotes::QuoteChecker;
use super::value_types::infer_value_type;

decoder!(
    csv_field,
    "tables",
    [
        "-12",
        "1.50e3",
        "1.200,5",
        "true",
        "NaN",
        "2024-02-29",
        "2024-02-29T12:30:59.123+01:00",
        "12:30:59",
        "\"a\"\"b\",c",
        "123456789012345678901234567890.5",
    ]
);

fn csv_field(bytes: &[u8]) {
    QuoteChecker::new(bytes, &Dialect::default(), 1).find_stray();
    if bytes.is_empty() {
        return;
    }
    let text = String::from_utf8_lossy(bytes);
    let inferred = infer_value_type(&text).lossless_type(&text).data_type();
    for data_type in [inferred, DataType::Int32, DataType::Float64, DataType::Decimal128(20, 4), DataType::Date32] {
        let Ok(mut column) = new_text_column(&data_type, 1) else { continue };
        if column.push(bytes).is_ok() {
            drop(column.finish());
        }
    }
}
