//! Conversion of bags of rows to data frames. `starling-frame` implements it, so that this crate needs no DataFusion.

use starling_client::Cluster;

use crate::Bag;

/// Makes frames from bags of `T`. The only implementation is that for `starling::frame::Row`, so the compiler infers
/// `T`.
pub trait RowsToFrame<T> {
    /// `starling::frame::Frames`.
    type Frames;
    /// Arrow's `SchemaRef`.
    type Schema;
    /// DataFusion's `DataFrame`.
    type Frame;
    /// `starling::frame::FrameError`.
    type Error;

    /// Does the work of [`Bag::to_frame`].
    fn frame_of(
        rows: Bag<T>,
        frames: &Self::Frames,
        schema: Self::Schema,
    ) -> impl Future<Output = Result<Self::Frame, Self::Error>> + Send;
}

impl<T> Bag<T>
where
    Cluster: RowsToFrame<T>,
{
    /// Makes a frame with these columns from the rows: see `Frames::from_bag`.
    ///
    /// # Errors
    /// As `Frames::from_bag`.
    pub async fn to_frame(
        self,
        frames: &<Cluster as RowsToFrame<T>>::Frames,
        schema: <Cluster as RowsToFrame<T>>::Schema,
    ) -> Result<<Cluster as RowsToFrame<T>>::Frame, <Cluster as RowsToFrame<T>>::Error> {
        Cluster::frame_of(self, frames, schema).await
    }
}
