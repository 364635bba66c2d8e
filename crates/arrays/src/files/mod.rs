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
//! | `to_zarr` | paths of the client, URLs | any; they are cut again where stored chunks need it |
//!
//! URLs begin with `http://`, `https://`, `s3://`, `gs://`, `az://`, `abfss://` or `hdfs://`, and need the feature
//! `zarr`, or `object-store` of `starling-collections`. Nothing is written to `http://` and `https://`. The environment
//! of each node has the keys and the server's name, as for [bags](starling_files::Paths).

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
use crate::formats::errors::refused;
use crate::handle::{AnyArray, Array};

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
