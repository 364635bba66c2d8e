//! Encodes scalar values for workers as Arrow IPC, since DataFusion's messages lack some types and all metadata.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::buffer::Buffer;
use datafusion::arrow::datatypes::{Field, FieldRef, Schema};
use datafusion::arrow::ipc::reader::StreamDecoder;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::ScalarValue;
use datafusion::error::{DataFusionError, Result};

/// Encodes the values as a batch with one row, and a column for each value.
pub(crate) fn encode(values: impl IntoIterator<Item = (Field, ScalarValue)>) -> Result<Vec<u8>> {
    let (fields, columns): (Vec<_>, Vec<_>) =
        values.into_iter().map(|(field, value)| (field, value.to_array())).unzip();
    let columns = columns.into_iter().collect::<Result<Vec<_>>>()?;
    let schema = Arc::new(Schema::new(fields));
    let row = RecordBatch::try_new(Arc::clone(&schema), columns)?;
    let mut bytes = Vec::new();
    let mut writer = StreamWriter::try_new(&mut bytes, &schema)?;
    writer.write(&row)?;
    writer.finish()?;
    drop(writer);
    Ok(bytes)
}

/// Decodes the values.
///
/// # Errors
/// The bytes do not come from [`encode`].
pub(crate) fn decode(bytes: &[u8]) -> Result<Vec<(FieldRef, ScalarValue)>> {
    let no_row_error = || DataFusionError::Plan("the encoding of scalar values must have one row".to_owned());
    // Arrow's `StreamReader` would allocate the lengths that the bytes claim.
    let row = StreamDecoder::new().decode(&mut Buffer::from(bytes))?.ok_or_else(no_row_error)?;
    if row.num_rows() != 1 {
        return Err(no_row_error());
    }
    let fields = row.schema_ref().fields().iter().cloned();
    let values = row.columns().iter().map(|column| ScalarValue::try_from_array(column, 0));
    fields.zip(values).map(|(field, value)| Ok((field, value?))).collect()
}
