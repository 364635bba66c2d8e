//! Converts Iceberg types and values to Arrow. iceberg-rust's own conversion targets another Arrow version.

use std::collections::HashMap;

use arrow::array::{ArrayRef, new_null_array};
use arrow::datatypes::{DataType, Decimal128Type, Field, TimeUnit, validate_decimal_precision_and_scale};
use iceberg::spec::{Literal, PrimitiveLiteral, PrimitiveType, StructType, TableMetadata, Type};

use crate::types::{MappedFields, MappedType, list_of, map_of, struct_of, utc_timestamp};
use crate::{ColumnMapping, LakeError, Nesting, StoredValue};

/// For each field id its names in files without ids.
type StoredNames = HashMap<i32, Vec<String>>;

/// The table's name mapping, if it has one.
pub(super) fn stored_names(metadata: &TableMetadata) -> Result<Option<StoredNames>, LakeError> {
    let Some(mapping) = metadata.table_properties().default_name_mapping()? else { return Ok(None) };
    let (mut names, mut fields) = (StoredNames::new(), Vec::from_iter(mapping.fields()));
    while let Some(field) = fields.pop() {
        names.extend(field.field_id().map(|id| (id, field.names().to_vec())));
        fields.extend(field.fields().iter().map(|inner| &**inner));
    }
    Ok(Some(names))
}

pub(super) fn convert_fields(fields: &StructType, names: Option<&StoredNames>) -> Result<MappedFields, LakeError> {
    let converted = fields.fields().iter().map(|field| {
        let (data_type, nesting) = convert_type(&field.field_type, &field.name, names)?;
        let stored_names = match names {
            Some(names) => names.get(&field.id).cloned().unwrap_or_default(),
            None => vec![field.name.clone()],
        };
        let (nesting, has_default) = match field.initial_default.as_ref().map(convert_primitive_literal) {
            Some(Some(value)) => (Nesting::WithDefault(value), false),
            default => (nesting, default.is_some()),
        };
        let name = field.name.clone();
        let mapping = ColumnMapping { name, id: Some(field.id), stored_names, has_default, nesting };
        Ok((Field::new(&field.name, data_type, true), mapping))
    });
    converted.collect()
}

fn convert_type(data_type: &Type, column: &str, names: Option<&StoredNames>) -> Result<MappedType, LakeError> {
    let inner = |data_type| convert_type(data_type, column, names);
    let unsupported = || LakeError::Unsupported(format!("the type {data_type} of the column {column}"));
    Ok(match data_type {
        Type::Primitive(primitive) => (convert_primitive(primitive).ok_or_else(unsupported)?, Nesting::Primitive),
        Type::Struct(fields) => struct_of(convert_fields(fields, names)?),
        Type::List(list) => list_of(inner(&list.element_field.field_type)?),
        Type::Map(map) => map_of(inner(&map.key_field.field_type)?, inner(&map.value_field.field_type)?),
        Type::Variant(_) => return Err(unsupported()),
    })
}

fn convert_primitive(primitive: &PrimitiveType) -> Option<DataType> {
    Some(match *primitive {
        PrimitiveType::Boolean => DataType::Boolean,
        PrimitiveType::Int => DataType::Int32,
        PrimitiveType::Long => DataType::Int64,
        PrimitiveType::Float => DataType::Float32,
        PrimitiveType::Double => DataType::Float64,
        PrimitiveType::Decimal { precision, scale } => {
            let (precision, scale) = (u8::try_from(precision).ok()?, i8::try_from(scale).ok()?);
            validate_decimal_precision_and_scale::<Decimal128Type>(precision, scale).ok()?;
            DataType::Decimal128(precision, scale)
        }
        PrimitiveType::Date => DataType::Date32,
        PrimitiveType::Time => DataType::Time64(TimeUnit::Microsecond),
        PrimitiveType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
        PrimitiveType::Timestamptz => utc_timestamp(TimeUnit::Microsecond),
        PrimitiveType::TimestampNs => DataType::Timestamp(TimeUnit::Nanosecond, None),
        PrimitiveType::TimestamptzNs => utc_timestamp(TimeUnit::Nanosecond),
        PrimitiveType::String => DataType::Utf8,
        PrimitiveType::Uuid => DataType::FixedSizeBinary(16),
        PrimitiveType::Fixed(length) => DataType::FixedSizeBinary(length.try_into().ok()?),
        PrimitiveType::Binary => DataType::Binary,
    })
}

/// A partition value as an array of one element.
pub(super) fn convert_literal(value: Option<&Literal>, column: &Field) -> Result<ArrayRef, LakeError> {
    let Some(value) = value else { return Ok(new_null_array(column.data_type(), 1)) };
    let corrupt_error = || LakeError::Damaged(format!("a partition value does not have the type of {}", column.name()));
    convert_primitive_literal(value).ok_or_else(corrupt_error)?.to_array(column.data_type()).map_err(LakeError::read)
}

/// `None` for a nested value.
fn convert_primitive_literal(value: &Literal) -> Option<StoredValue> {
    Some(match value.as_primitive_literal()? {
        PrimitiveLiteral::Boolean(value) => StoredValue::Boolean(value),
        PrimitiveLiteral::Int(value) => StoredValue::Int(value),
        PrimitiveLiteral::Long(value) => StoredValue::Long(value),
        PrimitiveLiteral::Float(value) => StoredValue::Float(value.0.to_bits()),
        PrimitiveLiteral::Double(value) => StoredValue::Double(value.0.to_bits()),
        PrimitiveLiteral::String(value) => StoredValue::String(value),
        PrimitiveLiteral::Binary(value) => StoredValue::Binary(value),
        PrimitiveLiteral::UInt128(value) => StoredValue::Binary(value.to_be_bytes().to_vec()),
        PrimitiveLiteral::Int128(value) => StoredValue::Decimal(value),
        _ => return None,
    })
}
