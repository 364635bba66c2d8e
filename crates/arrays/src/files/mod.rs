//! Arrays in files: NumPy's format `.npy`, and Zarr with the feature `zarr`.
//!
//! The client has only a path or URL. Workers look at the file, and later each task reads the places that it needs, on
//! its own thread. A new file gets its name once it is whole.
//!
//! | | places | blocks |
//! |---|---|---|
//! | [`from_npy`](crate::Array::from_npy) | paths and patterns on the workers, URLs | whole rows |
//! | [`to_npy`](crate::AnyArray::to_npy) | paths of the client | any |
//! | `from_zarr` | paths on the workers, URLs | whole stored chunks |
//! | `to_zarr` | paths of the client, URLs | any; they are cut anew where stored chunks need it |
//!
//! URLs begin with `http://`, `https://`, `s3://` or `hdfs://`, and need the feature `zarr`, or `object-store` of
//! `starling-collections`. Nothing is written to `http://` and `https://`. The environment of each node has the keys
//! and the server's name, as for [bags](starling_files::Paths).

mod npy;
#[cfg(test)]
pub(crate) mod samples;
mod writing;
#[cfg(feature = "zarr")]
mod zarr;

#[cfg(feature = "zarr")]
pub use zarr::{ZarrCompression, ZarrOptions, ZarrVersion, zarr_attributes};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_files::plain::shown_url;
use starling_kernels::{Chunk, DType, Dims, Element};

use crate::error::ArrayError;
use crate::grid::Spans;
use crate::handle::{AnyArray, Array};

/// An array in a file, as it was when it was found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum FileSource {
    /// A file of NumPy's.
    Npy(npy::NpySource),
    /// A Zarr array.
    #[cfg(feature = "zarr")]
    Zarr(zarr::ZarrSource),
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
            return Err(refused(self.path(), format!("the shape is {shape:?}, so {spans:?} lie outside of the array")));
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

/// An error about a file.
fn refused(path: &str, reason: impl Into<String>) -> ArrayError {
    ArrayError::File { path: shown_url(path), reason: reason.into() }
}

/// The elements that were read from a file.
fn as_chunk(path: &str, dtype: DType, shape: &[usize], bytes: Bytes) -> Result<Chunk, ArrayError> {
    Chunk::of_bytes(dtype, shape, bytes).map_err(|error| refused(path, error.to_string()))
}

/// The array as one of known type, or an error that names its file.
fn typed<T: Element>(array: AnyArray, path: &str) -> Result<Array<T>, ArrayError> {
    if array.dtype() == T::DTYPE {
        return Ok(Array::of(array));
    }
    let (found, wanted) = (array.dtype(), T::DTYPE);
    Err(refused(
        path,
        format!("the elements are {found}, not {wanted}: open it as an AnyArray, and convert it by astype"),
    ))
}
