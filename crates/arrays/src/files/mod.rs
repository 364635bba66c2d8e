//! Reading and writing arrays: NumPy's `.npy`, and Zarr with the feature `zarr`.
//!
//! The client only has a path or URL. A worker reads the metadata, and each task later reads just the elements that it
//! needs, on its own thread. A new file is renamed to its final name once it is complete.
//!
//! | | locations | blocks |
//! |---|---|---|
//! | [`from_npy`](crate::Array::from_npy) | paths and patterns on the workers, URLs | whole rows |
//! | [`to_npy`](crate::AnyArray::to_npy) | paths of the client | any |
//! | `from_zarr` | paths on the workers, URLs | whole stored chunks |
//! | `to_zarr` | paths of the client, URLs | any; rechunked if the stored chunks require it |
//!
//! URLs begin with `http://`, `https://`, `s3://`, `gs://`, `az://`, `abfss://` or `hdfs://`, and need the feature
//! `array-zarr` or `formats` of `starling`. `http://` and `https://` are read-only. Credentials and
//! endpoints come from each node's environment, as for [bags](starling_files::Paths).

mod npy;
#[cfg(test)]
pub(crate) mod samples;
mod writing;
#[cfg(feature = "zarr")]
mod zarr;

#[cfg(feature = "zarr")]
pub use self::zarr::{zarr_attributes, zarr_variable};
#[cfg(feature = "zarr")]
pub use crate::formats::zarr::options::{ZarrCompression, ZarrOptions, ZarrReadOptions, ZarrVersion};
#[cfg(feature = "zarr")]
pub use crate::formats::zarr::variable::ZarrVariable;

use starling_kernels::Element;

use crate::error::ArrayError;
use crate::formats::errors::file_error;
use crate::handle::{AnyArray, Array};

/// Converts to a typed array, or returns an error that names the file.
fn typed<T: Element>(array: AnyArray, path: &str) -> Result<Array<T>, ArrayError> {
    if array.dtype() == T::DTYPE {
        return Ok(Array::from_untyped(array));
    }
    let (found, expected) = (array.dtype(), T::DTYPE);
    Err(file_error(
        path,
        format!("the elements are {found}, not {expected}: open it as an AnyArray, and convert it with astype"),
    ))
}
