//! The partitions of frames as record batches in the cluster, for other crates of this workspace.

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::prelude::DataFrame;
use starling_actors::Cluster;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use super::batches::Batches;
use super::error::FrameError;
use super::rows::{self, batches_in};
use super::rows_error::RowsError;
use super::session::Frames;
use super::stored::StoredTable;

/// Computes the frame on the workers of its session, and returns a future of each partition.
///
/// # Errors
/// If the frame cannot be planned, or its session has no cluster.
pub async fn outputs(frame: DataFrame) -> Result<(Cluster, Vec<Future<Parts>>), FrameError> {
    rows::outputs(frame).await
}

/// The batches of a partition.
///
/// # Errors
/// If they are damaged.
pub fn batches(output: &Parts) -> Result<Vec<RecordBatch>, RowsError> {
    batches_in(output)?.iter().collect::<Result<_, _>>().map_err(RowsError::Batch)
}

/// A partition of these batches.
pub fn output_of(batches: Vec<RecordBatch>) -> Parts {
    Parts::live([Batches::new(batches)])
}

/// A frame of partitions that the cluster holds, until nobody uses it. There is at least one.
///
/// # Errors
/// If two columns have the same name.
pub fn frame_of(frames: &Frames, schema: SchemaRef, outputs: Vec<Future<Parts>>) -> Result<DataFrame, FrameError> {
    let table = StoredTable::new(schema, outputs, None);
    Ok(frames.context().read_table(Arc::new(table))?)
}
