//! Conversion between record batches and the task outputs that hold a frame's partitions.

use std::sync::Arc;

use arrow::record_batch::RecordBatch;
use starling_runtime::parts::Parts;

use crate::batches::Batches;
use crate::error::RowsError;

/// The batches in an output of a frame.
pub fn batches_in(output: &Parts) -> Result<Arc<Batches>, RowsError> {
    Ok(output.get::<Batches>(0)?.unwrap_or_default())
}

/// The batches of a partition.
///
/// # Errors
/// If a spilled batch cannot be read, or the output cannot be decoded.
pub fn batches(output: &Parts) -> Result<Vec<RecordBatch>, RowsError> {
    batches_in(output)?.iter().collect::<Result<_, _>>().map_err(RowsError::Batch)
}

/// Wraps batches as a task output.
pub fn output_of(batches: Vec<RecordBatch>) -> Parts {
    Parts::live([Batches::new(batches)])
}
