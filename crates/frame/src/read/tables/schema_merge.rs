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
pub(super) fn merge_by_name(before: &Schema, file: &Schema) -> Result<Schema, ArrowError> {
    let mut fields: Vec<FieldRef> = Vec::with_capacity(before.fields().len());
    for field in before.fields() {
        let merged = match file.fields().find(field.name()) {
            None => field.as_ref().clone().with_nullable(true),
            Some((_, other)) => {
                let (name, one, two) = (field.name(), field.data_type(), other.data_type());
                let mismatch =
                    || ArrowError::SchemaError(format!("{name} is {two} in the first file and {one} in the second"));
                let data_type = widest_type(one, two).ok_or_else(mismatch)?;
                let is_nullable = field.is_nullable() || other.is_nullable();
                field.as_ref().clone().with_data_type(data_type).with_nullable(is_nullable)
            }
        };
        fields.push(Arc::new(merged));
    }
    for field in file.fields() {
        if before.fields().find(field.name()).is_none() {
            fields.push(Arc::new(field.as_ref().clone().with_nullable(true)));
        }
    }
    Ok(Schema::new_with_metadata(fields, before.metadata().clone()))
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
fn widest_type(one: &DataType, other: &DataType) -> Option<DataType> {
    match (one, other) {
        _ if one == other => Some(one.clone()),
        (DataType::Null, wide) | (wide, DataType::Null) => Some(wide.clone()),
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
        _ if one.is_string() && other.is_string() => Some(DataType::Utf8View),
        _ if one.is_binary() && other.is_binary() => Some(DataType::BinaryView),
        (DataType::Struct(fields), DataType::Struct(others)) => Some(DataType::Struct(
            merge_by_name(&Schema::new(fields.clone()), &Schema::new(others.clone())).ok()?.fields,
        )),
        (DataType::List(element), DataType::List(other)) => Some(DataType::List(widest_element(element, other)?)),
        (DataType::LargeList(element), DataType::LargeList(other)) => {
            Some(DataType::LargeList(widest_element(element, other)?))
        }
        // Between these two the cast would match the fields of structs by position.
        (DataType::List(element), DataType::LargeList(other))
        | (DataType::LargeList(other), DataType::List(element))
            if !element.data_type().is_nested() || element.data_type() == other.data_type() =>
        {
            Some(DataType::LargeList(widest_element(element, other)?))
        }
        // A decimal type would round floats.
        _ if one.is_numeric() && other.is_numeric() && (one.is_floating() || other.is_floating()) => {
            Some(DataType::Float64)
        }
        _ => binary_numeric_coercion(one, other),
    }
}

fn widest_element(one: &FieldRef, other: &FieldRef) -> Option<FieldRef> {
    let data_type = widest_type(one.data_type(), other.data_type())?;
    Some(Arc::new(one.as_ref().clone().with_data_type(data_type).with_nullable(true)))
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::{Field, TimeUnit};

    use super::*;

    #[test]
    fn the_widest_type_holds_the_values_of_both() {
        let times = |unit| DataType::Timestamp(unit, None);
        let wide = [
            (DataType::Int32, DataType::Int64, Some(DataType::Int64)),
            (DataType::Null, DataType::Utf8, Some(DataType::Utf8)),
            (DataType::Int64, DataType::Float64, Some(DataType::Float64)),
            (DataType::Decimal128(9, 2), DataType::Float64, Some(DataType::Float64)),
            (times(TimeUnit::Millisecond), times(TimeUnit::Microsecond), Some(times(TimeUnit::Microsecond))),
            (DataType::Int64, DataType::Utf8, None),
            (DataType::Boolean, DataType::Int64, None),
        ];
        for (one, other, expected) in wide {
            assert_eq!(widest_type(&one, &other), expected);
            assert_eq!(widest_type(&other, &one), expected);
        }
    }

    #[test]
    fn a_column_that_a_file_lacks_may_be_null() {
        let schema = |names: &[&str]| {
            Schema::new(names.iter().map(|name| Field::new(*name, DataType::Int64, false)).collect::<Vec<_>>())
        };
        let both = merge_by_name(&schema(&["a", "b"]), &schema(&["c", "a"])).unwrap();
        let columns: Vec<_> = both.fields().iter().map(|field| (field.name().as_str(), field.is_nullable())).collect();
        assert_eq!(columns, [("a", false), ("b", true), ("c", true)]);
    }
}
