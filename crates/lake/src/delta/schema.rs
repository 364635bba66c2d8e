//! Converts `delta_kernel` types to Arrow types, and filters to `delta_kernel` predicates.

use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use delta_kernel::expressions::Scalar;
use delta_kernel::schema::{DataType as DeltaType, PrimitiveType, StructType};
use delta_kernel::table_features::ColumnMappingMode;
use delta_kernel::{Expression, Predicate};

use crate::types::{MappedFields, MappedType, list_of, map_of, struct_of, utc_timestamp};
use crate::{ColumnMapping, Comparison, Filter, LakeError, Nesting, Value};

/// Some writers store the statistics of decimals as floats, which are exact up to this precision.
const EXACT_DIGITS: u8 = 15;

pub(super) fn convert_fields(fields: &StructType, mode: ColumnMappingMode) -> Result<MappedFields, LakeError> {
    let converted = fields.fields().map(|field| {
        let (data_type, nesting) = convert_type(field.data_type(), field.name(), mode)?;
        let id = field.column_mapping_id().filter(|_| mode == ColumnMappingMode::Id);
        let mapping = ColumnMapping {
            name: field.name().clone(),
            id: id.and_then(|id| id.try_into().ok()),
            stored_names: vec![field.physical_name(mode).to_owned()],
            has_default: false,
            nesting,
        };
        Ok((Field::new(field.name(), data_type, true), mapping))
    });
    converted.collect()
}

fn convert_type(data_type: &DeltaType, column: &str, mode: ColumnMappingMode) -> Result<MappedType, LakeError> {
    let inner = |data_type| convert_type(data_type, column, mode);
    let unsupported = || LakeError::Unsupported(format!("the type {data_type} of the column {column}"));
    Ok(match data_type {
        DeltaType::Primitive(primitive) => (convert_primitive(primitive).ok_or_else(unsupported)?, Nesting::Primitive),
        DeltaType::Struct(fields) => struct_of(convert_fields(fields, mode)?),
        DeltaType::Array(array) => list_of(inner(&array.element_type)?),
        DeltaType::Map(map) => map_of(inner(&map.key_type)?, inner(&map.value_type)?),
        _ => return Err(unsupported()),
    })
}

fn convert_primitive(primitive: &PrimitiveType) -> Option<DataType> {
    Some(match primitive {
        PrimitiveType::Void => DataType::Null,
        PrimitiveType::Boolean => DataType::Boolean,
        PrimitiveType::Byte => DataType::Int8,
        PrimitiveType::Short => DataType::Int16,
        PrimitiveType::Integer => DataType::Int32,
        PrimitiveType::Long => DataType::Int64,
        PrimitiveType::Float => DataType::Float32,
        PrimitiveType::Double => DataType::Float64,
        PrimitiveType::Decimal(decimal) => DataType::Decimal128(decimal.precision(), decimal.scale().try_into().ok()?),
        PrimitiveType::String => DataType::Utf8,
        PrimitiveType::Binary => DataType::Binary,
        PrimitiveType::Date => DataType::Date32,
        PrimitiveType::Timestamp => utc_timestamp(TimeUnit::Microsecond),
        PrimitiveType::TimestampNtz => DataType::Timestamp(TimeUnit::Microsecond, None),
        _ => return None,
    })
}

/// `None` if the filter can skip no file.
pub(super) fn convert_filter(filter: &Filter, schema: &Schema) -> Option<Predicate> {
    let column = |index: &usize| Expression::column([schema.field(*index).name().as_str()]);
    let inner = |filter| convert_filter(filter, schema);
    Some(match filter {
        Filter::Any => return None,
        // An empty partition value means NULL, but the kernel's pruning treats it as a string.
        Filter::IsNull(index) if *schema.field(*index).data_type() == DataType::Utf8 => {
            Predicate::or(column(index).is_null(), Predicate::eq(column(index), Scalar::from("")))
        }
        Filter::IsNull(index) => column(index).is_null(),
        Filter::IsNotNull(index) => column(index).is_not_null(),
        Filter::And(left, right) => inner(left).into_iter().chain(inner(right)).reduce(Predicate::and)?,
        Filter::Or(left, right) => Predicate::or(inner(left)?, inner(right)?),
        Filter::Compare(index, comparison, value) => {
            let (column, value) = (column(index), convert_value(value, schema.field(*index).data_type())?);
            match comparison {
                Comparison::Eq => Predicate::eq(column, value),
                Comparison::Lt => Predicate::lt(column, value),
                Comparison::LtEq => Predicate::le(column, value),
                Comparison::Gt => Predicate::gt(column, value),
                Comparison::GtEq => Predicate::ge(column, value),
            }
        }
    })
}

fn convert_value(value: &Value, data_type: &DataType) -> Option<Scalar> {
    let number = match value {
        Value::Boolean(value) => return Some(Scalar::Boolean(*value)),
        Value::String(value) => return Some(Scalar::String(value.clone())),
        Value::Integer(number) => *number,
    };
    Some(match *data_type {
        DataType::Int8 => Scalar::Byte(number.try_into().ok()?),
        DataType::Int16 => Scalar::Short(number.try_into().ok()?),
        DataType::Int32 => Scalar::Integer(number.try_into().ok()?),
        DataType::Int64 => Scalar::Long(number.try_into().ok()?),
        DataType::Date32 => Scalar::Date(number.try_into().ok()?),
        DataType::Timestamp(_, Some(_)) => Scalar::Timestamp(number.try_into().ok()?),
        DataType::Timestamp(_, None) => Scalar::TimestampNtz(number.try_into().ok()?),
        DataType::Decimal128(precision @ ..=EXACT_DIGITS, scale) => {
            Scalar::decimal(number, precision, scale.try_into().ok()?).ok()?
        }
        _ => return None,
    })
}
