//! Checks the converted schemas of both formats.

use arrow::datatypes::DataType;
use parquet::schema::parser::parse_message_type;

use crate::rename_columns;
use crate::types::MappedFields;

starling_testing::watch_allocations!();

const FILE_SCHEMA: &str = "message file {
    optional int64 a;
    optional group b (LIST) { repeated group list { optional int32 element; } }
    optional group c (MAP) { repeated group key_value { required int32 key; optional int32 value; } }
}";

/// Checks that Arrow has such types, and applies the mapping to a file.
pub(crate) fn check_fields((fields, columns): MappedFields) {
    assert_eq!(fields.len(), columns.len());
    for field in fields {
        if let DataType::Decimal128(precision, scale) = *field.data_type() {
            assert!((1..=38).contains(&precision) && i16::from(scale) <= i16::from(precision));
        }
    }
    drop(rename_columns(&parse_message_type(FILE_SCHEMA).expect("the schema is valid"), &columns));
}
