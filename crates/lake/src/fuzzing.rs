//! Invariant checks that the Delta Lake and Iceberg schema fuzz targets share.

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

/// Checks that the types are valid in Arrow, and applies the column mapping to a sample file schema.
pub(crate) fn check_fields((fields, columns): MappedFields) {
    assert_eq!(fields.len(), columns.len());
    for field in fields {
        if let DataType::Decimal128(precision, scale) = *field.data_type() {
            assert!((1..=38).contains(&precision) && i16::from(scale) <= i16::from(precision));
        }
    }
    drop(rename_columns(&parse_message_type(FILE_SCHEMA).expect("the schema is valid"), &columns));
}
