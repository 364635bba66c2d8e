//! Fuzz target for converting Delta Lake schemas.

use delta_kernel::schema::StructType;
use delta_kernel::table_features::ColumnMappingMode;
use starling_testing::fuzzing::decoder;

use super::schema::convert_fields;
use crate::fuzzing::check_fields;

const SCHEMA: &str = r#"{"type":"struct","fields":[
{"name":"x","type":"decimal(9,2)","nullable":true,
"metadata":{"delta.columnMapping.id":1,"delta.columnMapping.physicalName":"a"}},
{"name":"b","type":{"type":"array","elementType":"integer","containsNull":true},"nullable":true,"metadata":{}},
{"name":"c","type":{"type":"map","keyType":"integer","valueType":"date","valueContainsNull":true},
"nullable":true,"metadata":{}}]}"#;

decoder!(table_schema, "tables", {
    serde_json::from_str::<StructType>(SCHEMA).expect("the sample is a schema");
    [SCHEMA]
});

fn table_schema(bytes: &[u8]) {
    let Ok(fields) = serde_json::from_slice::<StructType>(bytes) else { return };
    for mode in [ColumnMappingMode::None, ColumnMappingMode::Id, ColumnMappingMode::Name] {
        if let Ok(converted) = convert_fields(&fields, mode) {
            check_fields(converted);
        }
    }
}
