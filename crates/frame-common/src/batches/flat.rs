//! Flattens nested dictionaries, which Arrow IPC cannot encode.

use std::sync::Arc;

use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::record_batch::{RecordBatch, RecordBatchOptions};

/// The schema with each dictionary of dictionaries flattened to one level; `None` if there is nothing to flatten.
pub(super) fn flat_schema(schema: &Schema) -> Option<SchemaRef> {
    let fields: Vec<_> = schema.fields().iter().map(flat_field).collect();
    let is_flat = fields.iter().zip(schema.fields()).all(|(flat, field)| Arc::ptr_eq(flat, field));
    (!is_flat).then(|| Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone())))
}

/// True if `flat` has the types of the [`flat_schema`] of `schema`.
pub(super) fn flattens_to(schema: &Schema, flat: &Schema) -> bool {
    let mut pairs = schema.fields().iter().zip(flat.fields());
    schema.fields().len() == flat.fields().len()
        && pairs.all(|(field, flat)| flat_field(field).data_type().equals_datatype(flat.data_type()))
}

fn flat_field(field: &FieldRef) -> FieldRef {
    match flat_type(field.data_type()) {
        Some(flat) => Arc::new(field.as_ref().clone().with_data_type(flat)),
        None => Arc::clone(field),
    }
}

/// The type without nested dictionaries, or `None` if it has none.
fn flat_type(data_type: &DataType) -> Option<DataType> {
    let flat = |field: &FieldRef| flat_type(field.data_type()).map(|_| flat_field(field));
    match data_type {
        DataType::Dictionary(keys, values) => match &**values {
            DataType::Dictionary(_, values) => Some(DataType::Dictionary(keys.clone(), values.clone())),
            values => flat_type(values).map(|values| DataType::Dictionary(keys.clone(), Box::new(values))),
        },
        DataType::List(items) => flat(items).map(DataType::List),
        DataType::LargeList(items) => flat(items).map(DataType::LargeList),
        DataType::FixedSizeList(items, size) => flat(items).map(|items| DataType::FixedSizeList(items, *size)),
        DataType::Map(entries, is_sorted) => flat(entries).map(|entries| DataType::Map(entries, *is_sorted)),
        DataType::Struct(fields) => {
            let is_flat = fields.iter().all(|field| flat_type(field.data_type()).is_none());
            (!is_flat).then(|| DataType::Struct(fields.iter().map(flat_field).collect()))
        }
        _ => None,
    }
}

/// Casts the columns to those of the schema.
pub(super) fn cast_to(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let columns = batch.columns().iter().zip(schema.fields());
    let columns = columns.map(|(column, field)| cast(column, field.data_type())).collect::<Result<_, _>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)
}
