//! The partitions of frames as record batches in the cluster, for other crates of this workspace.

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::prelude::DataFrame;
use futures::future::BoxFuture;
use starling_client::Cluster;
pub use starling_frame_common::outputs::{batches, output_of};
use starling_frame_common::{FrameError, Partitions, QueryEngine};
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use crate::exec::stored::StoredTable;
use crate::rows;
use crate::session::Frames;

impl QueryEngine<Frames> for Cluster {
    type Frame = DataFrame;

    fn select_columns(frame: DataFrame, columns: &[&str]) -> Result<(DataFrame, SchemaRef), FrameError> {
        let frame = frame.select_columns(columns)?;
        let schema = Arc::clone(frame.schema().inner());
        Ok((frame, schema))
    }

    fn compute_partitions(frame: DataFrame) -> BoxFuture<'static, Result<Partitions, FrameError>> {
        Box::pin(outputs(frame))
    }

    fn frame_of(&self, schema: SchemaRef, partitions: Vec<Future<Parts>>) -> Result<DataFrame, FrameError> {
        frame_of(&Frames::of(self), schema, partitions)
    }
}

/// Computes the frame on the workers of its session, and returns a future of each partition.
///
/// # Errors
/// If the frame cannot be planned, or its session has no cluster.
pub async fn outputs(frame: DataFrame) -> Result<(Cluster, Vec<Future<Parts>>), FrameError> {
    rows::outputs(frame).await
}

/// Creates a frame over one or more partitions in the cluster. They are released when the frame is no longer used.
///
/// # Errors
/// If two columns have the same name.
pub fn frame_of(frames: &Frames, schema: SchemaRef, outputs: Vec<Future<Parts>>) -> Result<DataFrame, FrameError> {
    let table = StoredTable::new(schema, outputs, None);
    Ok(frames.context().read_table(Arc::new(table))?)
}
