//! Converts structs without fields, such as the `{}` of JSON, for which Parquet has no type.
//!
//! They are written as a column of NULLs. Unlike a string, that type merges with the struct that the same column has in
//! a file whose objects had keys.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, ListArray, NullArray, RecordBatch, StructArray};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use datafusion::arrow::error::ArrowError;

/// The schema of the batches that [`without_empty_structs`] returns.
pub fn schema_without_empty_structs(schema: &Schema) -> SchemaRef {
    let fields: Fields = schema.fields().iter().map(convert_field).collect();
    Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()))
}

/// Replaces the structs without fields by NULLs, also within structs and lists.
///
/// # Errors
/// The batch has an invalid array.
pub fn without_empty_structs(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let schema = schema_without_empty_structs(batch.schema_ref());
    if schema == *batch.schema_ref() {
        return Ok(batch.clone());
    }
    let columns = convert_arrays(batch.columns(), schema.fields())?;
    RecordBatch::try_new(schema, columns)
}

fn convert_field(field: &FieldRef) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::Struct(fields) if fields.is_empty() => {
            return Arc::new(Field::new(field.name(), DataType::Null, true));
        }
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(convert_field).collect()),
        DataType::List(item) => DataType::List(convert_field(item)),
        _ => return Arc::clone(field),
    };
    Arc::new(field.as_ref().clone().with_data_type(data_type))
}

fn convert_arrays(arrays: &[ArrayRef], fields: &Fields) -> Result<Vec<ArrayRef>, ArrowError> {
    arrays.iter().zip(fields).map(|(array, field)| convert_array(array, field.data_type())).collect()
}

fn convert_array(array: &ArrayRef, target: &DataType) -> Result<ArrayRef, ArrowError> {
    if array.data_type() == target {
        return Ok(Arc::clone(array));
    }
    let nulls = array.nulls().cloned();
    Ok(match target {
        DataType::Struct(fields) => {
            let columns = convert_arrays(array.as_struct().columns(), fields)?;
            Arc::new(StructArray::try_new(fields.clone(), columns, nulls)?)
        }
        DataType::List(item) => {
            let lists = array.as_list::<i32>();
            let items = convert_array(lists.values(), item.data_type())?;
            Arc::new(ListArray::try_new(Arc::clone(item), lists.offsets().clone(), items, nulls)?)
        }
        _ => Arc::new(NullArray::new(array.len())),
    })
}
