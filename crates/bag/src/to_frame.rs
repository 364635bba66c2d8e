//! Bags of rows as data frames. `starling-frame` does the work, so that this crate needs no DataFusion.

use crate::Bag;

/// An item that is a row of a data frame: `starling::frame::Row`.
pub trait FrameRow: Sized {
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
        rows: Bag<Self>,
        frames: &Self::Frames,
        schema: Self::Schema,
    ) -> impl Future<Output = Result<Self::Frame, Self::Error>> + Send;
}

impl<T: FrameRow> Bag<T> {
    /// Makes a frame with these columns from the rows: see `Frames::from_bag`.
    ///
    /// # Errors
    /// As `Frames::from_bag`.
    pub async fn to_frame(self, frames: &T::Frames, schema: T::Schema) -> Result<T::Frame, T::Error> {
        T::frame_of(self, frames, schema).await
    }
}
