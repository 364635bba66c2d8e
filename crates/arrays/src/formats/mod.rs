//! File formats: parsing metadata, and reading a region of a stored array. Nothing here submits a task; the methods
//! that open and write arrays are in [`files`](crate::files).

pub(crate) mod errors;
pub(crate) mod npy;
#[cfg(feature = "zarr")]
pub(crate) mod zarr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_kernels::{Chunk, Dims};

use self::errors::{as_chunk, file_error};
use crate::error::ArrayError;
use crate::grid::Spans;

/// An array in a file, with the metadata that it had when it was opened.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum FileSource {
    /// An `.npy` file.
    Npy(npy::source::NpySource),
    /// A Zarr array.
    #[cfg(feature = "zarr")]
    Zarr(zarr::source::ZarrSource),
}

impl FileSource {
    /// Reads a region, and as little else as the format allows. It does blocking I/O, so only tasks call it.
    ///
    /// # Errors
    /// If the file cannot be read on this node, is corrupt, or has changed since it was opened.
    pub(crate) fn read(&self, spans: &Spans) -> Result<Chunk, ArrayError> {
        let (dtype, shape) = match self {
            FileSource::Npy(source) => (source.dtype, &source.shape),
            #[cfg(feature = "zarr")]
            FileSource::Zarr(source) => (source.dtype, &source.shape),
        };
        let is_in_bounds = spans.len() == shape.len()
            && spans
                .iter()
                .zip(shape)
                .all(|(span, len)| span.start.checked_add(span.len).is_some_and(|end| end <= *len));
        if !is_in_bounds {
            return Err(file_error(self.path(), format!("the shape is {shape:?}, so {spans:?} are out of bounds")));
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

    /// The path or URL, for messages.
    pub(crate) fn path(&self) -> &str {
        match self {
            FileSource::Npy(source) => source.path(),
            #[cfg(feature = "zarr")]
            FileSource::Zarr(source) => source.path(),
        }
    }
}
