//! File formats: their headers, and how a task reads a part of a stored array. Nothing here submits a task; the methods
//! that open and write arrays are in [`files`](crate::files).

pub(crate) mod errors;
pub(crate) mod npy;
#[cfg(feature = "zarr")]
pub(crate) mod zarr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_kernels::{Chunk, Dims};

use self::errors::{as_chunk, refused};
use crate::error::ArrayError;
use crate::grid::Spans;

/// An array in a file, as it was when it was found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum FileSource {
    /// A file of NumPy's.
    Npy(npy::source::NpySource),
    /// A Zarr array.
    #[cfg(feature = "zarr")]
    Zarr(zarr::source::ZarrSource),
}

impl FileSource {
    /// Reads the elements in a box, and only these as far as the format allows that. Blocks, so only tasks call it.
    ///
    /// # Errors
    /// If the file cannot be read here, is damaged, or has changed since it was found.
    pub(crate) fn read(&self, spans: &Spans) -> Result<Chunk, ArrayError> {
        let (dtype, shape) = match self {
            FileSource::Npy(source) => (source.dtype, &source.shape),
            #[cfg(feature = "zarr")]
            FileSource::Zarr(source) => (source.dtype, &source.shape),
        };
        let is_inside = spans.len() == shape.len()
            && spans
                .iter()
                .zip(shape)
                .all(|(span, len)| span.start.checked_add(span.len).is_some_and(|end| end <= *len));
        if !is_inside {
            return Err(refused(self.path(), format!("the shape is {shape:?}, so {spans:?} are out of bounds")));
        }
        if spans.iter().any(|span| span.len == 0) {
            let lens: Dims = spans.iter().map(|span| span.len).collect();
            return as_chunk(self.path(), dtype, &lens, Bytes::new());
        }
        match self {
            FileSource::Npy(source) => source.read(spans),
            #[cfg(feature = "zarr")]
            FileSource::Zarr(source) => source.read(spans),
        }
    }

    /// The path or URL, for people.
    pub(crate) fn path(&self) -> &str {
        match self {
            FileSource::Npy(source) => source.path(),
            #[cfg(feature = "zarr")]
            FileSource::Zarr(source) => source.path(),
        }
    }
}
