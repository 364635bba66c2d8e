//! Fuzz targets for Iceberg deletion vectors and schemas.

use iceberg::spec::StructType;
use roaring::RoaringTreemap;
use starling_testing::fuzzing::decoder;

use super::deletes::{VECTOR_MAGIC, decode_vector};
use super::schema::convert_fields;
use crate::fuzzing::check_fields;

decoder!(deletion_vector, "tables", {
    let mut bitmap = Vec::new();
    RoaringTreemap::from_iter([1, 2, 70_000, 1 << 40]).serialize_into(&mut bitmap).map(|()| bitmap)
});

/// Decodes the input as a complete blob, and then as the bitmap of a blob with a valid checksum.
fn deletion_vector(bytes: &[u8]) {
    decode_vector(bytes);
    let body = [&VECTOR_MAGIC, bytes].concat();
    decode_vector(&[&(body.len() as u32).to_be_bytes(), &body[..], &crc32fast::hash(&body).to_be_bytes()].concat());
}

const SCHEMA: &str = r#"{"type":"struct","fields":[
{"id":1,"name":"a","required":false,"type":"decimal(9,2)"},
{"id":2,"name":"b","required":true,"type":{"type":"list","element-id":4,"element-required":false,"element":"fixed[4]"}},
{"id":3,"name":"c","required":false,
"type":{"type":"map","key-id":5,"key":"int","value-id":6,"value-required":false,"value":"date"}}]}"#;

decoder!(table_schema, "tables", {
    serde_json::from_str::<StructType>(SCHEMA).expect("the sample is a schema");
    [SCHEMA]
});

fn table_schema(bytes: &[u8]) {
    let Ok(fields) = serde_json::from_slice::<StructType>(bytes) else { return };
    if let Ok(converted) = convert_fields(&fields, None) {
        check_fields(converted);
    }
}

#[test]
fn a_decimal_that_arrow_does_not_have_is_refused() {
    for digits in ["0,0", "39,2", "9,10"] {
        let fields: StructType = serde_json::from_str(&SCHEMA.replace("9,2", digits)).unwrap();
        assert!(convert_fields(&fields, None).is_err(), "{digits}");
    }
}
