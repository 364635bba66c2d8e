//! Schema merging for the files of a table. Columns are matched by name, get the widest of their types, and are NULL
//! for files that lack them.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef, IntervalUnit, Schema};
use datafusion::arrow::error::ArrowError;
use datafusion::logical_expr::binary::binary_numeric_coercion;

/// Adds the columns of a file to those of the files before it.
///
/// # Errors
/// No type can hold the values of a column in both.
pub(super) fn merge_by_name(merged_schema: &Schema, file: &Schema) -> Result<Schema, ArrowError> {
    let mut fields: Vec<FieldRef> = Vec::with_capacity(merged_schema.fields().len());
    for field in merged_schema.fields() {
        let merged = match file.fields().find(field.name()) {
            None => field.as_ref().clone().with_nullable(true),
            Some((_, other)) => {
                let (name, left, right) = (field.name(), field.data_type(), other.data_type());
                let mismatch =
                    || ArrowError::SchemaError(format!("{name} is {right} in the first file and {left} in the second"));
                let data_type = widest_type(left, right).ok_or_else(mismatch)?;
                let is_nullable = field.is_nullable() || other.is_nullable();
                field.as_ref().clone().with_data_type(data_type).with_nullable(is_nullable)
            }
        };
        fields.push(Arc::new(merged));
    }
    for field in file.fields() {
        if merged_schema.fields().find(field.name()).is_none() {
            fields.push(Arc::new(field.as_ref().clone().with_nullable(true)));
        }
    }
    Ok(Schema::new_with_metadata(fields, merged_schema.metadata().clone()))
}

/// Widens dictionary keys to 32 bits. pandas picks the narrowest type for each file, which may not fit all files.
pub(super) fn with_wide_keys(schema: Schema) -> Schema {
    let fields = schema.fields.iter().map(|field| match field.data_type() {
        DataType::Dictionary(keys, values) if keys.primitive_width() < Some(4) => Arc::new(
            field.as_ref().clone().with_data_type(DataType::Dictionary(Box::new(DataType::Int32), values.clone())),
        ),
        _ => Arc::clone(field),
    });
    Schema::new_with_metadata(fields.collect::<Vec<_>>(), schema.metadata)
}

/// The type that holds the values of both types, if there is one.
fn widest_type(left: &DataType, right: &DataType) -> Option<DataType> {
    match (left, right) {
        _ if left == right => Some(left.clone()),
        (DataType::Null, widest) | (widest, DataType::Null) => Some(widest.clone()),
        (DataType::Timestamp(unit, zone), DataType::Timestamp(other_unit, other_zone)) if zone == other_zone => {
            Some(DataType::Timestamp(*unit.max(other_unit), zone.clone()))
        }
        // Both are instants, and a zone only says how to show them. A time without a zone is not an instant.
        (DataType::Timestamp(unit, Some(_)), DataType::Timestamp(other_unit, Some(_))) => {
            Some(DataType::Timestamp(*unit.max(other_unit), Some("UTC".into())))
        }
        (DataType::Interval(_), DataType::Interval(_)) => Some(DataType::Interval(IntervalUnit::MonthDayNano)),
        (DataType::Dictionary(_, values), plain) | (plain, DataType::Dictionary(_, values)) => {
            widest_type(values, plain)
        }
        _ if left.is_string() && right.is_string() => Some(DataType::Utf8View),
        _ if left.is_binary() && right.is_binary() => Some(DataType::BinaryView),
        (DataType::Struct(fields), DataType::Struct(others)) => Some(DataType::Struct(
            merge_by_name(&Schema::new(fields.clone()), &Schema::new(others.clone())).ok()?.fields,
        )),
        (DataType::List(element), DataType::List(right)) => Some(DataType::List(widest_element(element, right)?)),
        (DataType::LargeList(element), DataType::LargeList(right)) => {
            Some(DataType::LargeList(widest_element(element, right)?))
        }
        // Between these two the cast would match the fields of structs by position.
        (DataType::List(element), DataType::LargeList(right))
        | (DataType::LargeList(right), DataType::List(element))
            if !element.data_type().is_nested() || element.data_type() == right.data_type() =>
        {
            Some(DataType::LargeList(widest_element(element, right)?))
        }
        // A decimal type would round floats.
        _ if left.is_numeric() && right.is_numeric() && (left.is_floating() || right.is_floating()) => {
            Some(DataType::Float64)
        }
        _ => binary_numeric_coercion(left, right),
    }
}

fn widest_element(left: &FieldRef, right: &FieldRef) -> Option<FieldRef> {
    let data_type = widest_type(left.data_type(), right.data_type())?;
    Some(Arc::new(left.as_ref().clone().with_data_type(data_type).with_nullable(true)))
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::{Field, TimeUnit};

    use super::*;

    #[test]
    fn the_widest_type_holds_the_values_of_both() {
        let times = |unit| DataType::Timestamp(unit, None);
        let widest = [
            (DataType::Int32, DataType::Int64, Some(DataType::Int64)),
            (DataType::Null, DataType::Utf8, Some(DataType::Utf8)),
            (DataType::Int64, DataType::Float64, Some(DataType::Float64)),
            (DataType::Decimal128(9, 2), DataType::Float64, Some(DataType::Float64)),
            (times(TimeUnit::Millisecond), times(TimeUnit::Microsecond), Some(times(TimeUnit::Microsecond))),
            (DataType::Int64, DataType::Utf8, None),
            (DataType::Boolean, DataType::Int64, None),
        ];
        for (left, right, expected) in widest {
            assert_eq!(widest_type(&left, &right), expected);
            assert_eq!(widest_type(&right, &left), expected);
        }
    }

    #[test]
    fn a_column_that_a_file_lacks_may_be_null() {
        let schema = |names: &[&str]| {
            Schema::new(names.iter().map(|name| Field::new(*name, DataType::Int64, false)).collect::<Vec<_>>())
        };
        let merged = merge_by_name(&schema(&["a", "b"]), &schema(&["c", "a"])).unwrap();
        let columns: Vec<_> =
            merged.fields().iter().map(|field| (field.name().as_str(), field.is_nullable())).collect();
        assert_eq!(columns, [("a", false), ("b", true), ("c", true)]);
    }
}
