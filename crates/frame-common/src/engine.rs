//! The operations on frames that arrays need, without DataFusion's types.

use arrow::datatypes::SchemaRef;
use futures::future::BoxFuture;
use starling_client::Cluster;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use crate::error::FrameError;

/// The engine `E` of a cluster's queries.
///
/// `starling-frame` has the only implementation. So the compiler infers `E`, and with it that a [`FrameOf<E>`] is
/// DataFusion's `DataFrame`.
pub trait QueryEngine<E> {
    /// A data frame.
    type Frame: Send;

    /// The frame with only these columns, and its schema.
    ///
    /// # Errors
    /// If the frame has no such column.
    fn select_columns(frame: Self::Frame, columns: &[&str]) -> Result<(Self::Frame, SchemaRef), FrameError>;

    /// Computes the frame on the workers of its session. Fails if it cannot be planned, or the session has no cluster.
    fn compute_partitions(frame: Self::Frame) -> BoxFuture<'static, Result<Partitions, FrameError>>;

    /// Creates a frame in the client's session over one or more partitions in the cluster.
    ///
    /// # Errors
    /// If two columns have the same name.
    fn frame_of(&self, schema: SchemaRef, partitions: Vec<Future<Parts>>) -> Result<Self::Frame, FrameError>;
}

/// Resolves to DataFusion's `DataFrame`; see [`QueryEngine`].
pub type FrameOf<E> = <Cluster as QueryEngine<E>>::Frame;

/// A cluster, and a future of each partition of a frame there.
pub type Partitions = (Cluster, Vec<Future<Parts>>);
