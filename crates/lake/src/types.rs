//! Builds nested Arrow types together with their column mappings. List and map children are named as in `mapping`.
//! Everything except map keys is nullable, since writers mark required columns as optional in files.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, TimeUnit};

use crate::{ColumnMapping, Nesting};

pub(crate) type MappedType = (DataType, Nesting);
pub(crate) type MappedFields = (Vec<Field>, Vec<ColumnMapping>);

pub(crate) fn struct_of((fields, columns): MappedFields) -> MappedType {
    (DataType::Struct(fields.into()), Nesting::Struct(columns))
}

pub(crate) fn list_of((element, inner): MappedType) -> MappedType {
    (DataType::List(Arc::new(Field::new("element", element, true))), Nesting::List(Box::new(inner)))
}

pub(crate) fn map_of((key, keys): MappedType, (value, values): MappedType) -> MappedType {
    let pair = vec![Field::new("key", key, false), Field::new("value", value, true)];
    let entries = Arc::new(Field::new_struct("key_value", pair, false));
    (DataType::Map(entries, false), Nesting::Map(Box::new(keys), Box::new(values)))
}

pub(crate) fn utc_timestamp(unit: TimeUnit) -> DataType {
    DataType::Timestamp(unit, Some("UTC".into()))
}
