//! Zarr arrays on disk or in object stores. Versions 2 and 3 are read and written.
//!
//! The `zarrs` crate provides the codecs. Its I/O goes through the same functions as that of bags, on the task's
//! thread, so it needs no threads or credentials of its own.

mod consolidated;
mod decode;
mod destination;
#[cfg(test)]
mod tests;
mod upload;
mod write;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use starling_client::Cluster;
use starling_files::plain::{absolute, is_url, shown_url};
use starling_kernels::{Dims, Element};
use starling_macros::task;

use self::decode::Decoding;
use super::typed;
use crate::error::ArrayError;
use crate::formats::FileSource;
use crate::formats::errors::file_error;
use crate::formats::zarr::metadata;
use crate::formats::zarr::options::ZarrReadOptions;
use crate::formats::zarr::source::ZarrSource;
use crate::formats::zarr::store::with_sources;
use crate::formats::zarr::variable::ZarrVariable;
use crate::grid::Grid;
use crate::handle::{AnyArray, Array};
use crate::node::NodeKind;
use crate::sizes::auto_grid_aligned;

impl<T: Element> Array<T> {
    /// A Zarr array of version 2 or 3. Each task reads whole chunks, as many as fit into a block. Missing chunks have
    /// the array's fill value. An array whose elements are masked or scaled, as xarray writes them, is refused:
    /// [`from_zarr_with`](Array::from_zarr_with) reads it.
    ///
    /// Each worker must have the array under this path, which starts from the client's working directory if it is
    /// relative. URLs are described at [`files`](crate::files). An array in a group is named by its path in the group,
    /// as in `t.zarr/2026/wind`.
    ///
    /// ```no_run
    /// use starling_arrays::Array;
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_arrays::ArrayError> {
    /// let wind = Array::<f32>::from_zarr(&cluster, "s3://weather/t.zarr/2026/wind").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ArrayError::Missing`] if there is no such array. [`ArrayError::File`] if it cannot be read, has a codec that
    /// is not known, or has elements that are masked, scaled or of another type.
    pub async fn from_zarr(cluster: &Cluster, path: &str) -> Result<Array<T>, ArrayError> {
        typed(AnyArray::from_zarr(cluster, path).await?, path)
    }

    /// As [`from_zarr`](Array::from_zarr), with options. `T` is the type after decoding.
    ///
    /// ```no_run
    /// use starling_arrays::Array;
    /// use starling_arrays::files::ZarrReadOptions;
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_arrays::ArrayError> {
    /// let options = ZarrReadOptions::default().mask_and_scale(true);
    /// let wind = Array::<f64>::from_zarr_with(&cluster, "/data/t.zarr/wind", options).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`from_zarr`](Array::from_zarr), and if an attribute that decoding needs is not a number.
    pub async fn from_zarr_with(
        cluster: &Cluster,
        path: &str,
        options: ZarrReadOptions,
    ) -> Result<Array<T>, ArrayError> {
        typed(AnyArray::from_zarr_with(cluster, path, options).await?, path)
    }
}

impl AnyArray {
    /// As [`Array::from_zarr`], with elements of any type.
    ///
    /// ```no_run
    /// use starling_arrays::AnyArray;
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_arrays::ArrayError> {
    /// let array = AnyArray::from_zarr(&cluster, "/data/t.zarr").await?;
    /// println!("{} {:?}", array.dtype(), array.shape());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Array::from_zarr`].
    pub async fn from_zarr(cluster: &Cluster, path: &str) -> Result<AnyArray, ArrayError> {
        AnyArray::from_zarr_with(cluster, path, ZarrReadOptions::default()).await
    }

    /// As [`Array::from_zarr_with`], with elements of any type.
    ///
    /// # Errors
    /// As [`Array::from_zarr_with`].
    pub async fn from_zarr_with(
        cluster: &Cluster,
        path: &str,
        options: ZarrReadOptions,
    ) -> Result<AnyArray, ArrayError> {
        let (source, chunk, variable) = open_on_worker(cluster, path).await?;
        let (dtype, stored) = (source.dtype, Grid::regular(&source.shape, &chunk));
        let grid = auto_grid_aligned(&source.shape, dtype, &stored);
        let array = AnyArray::new(cluster, dtype, grid, NodeKind::File(Arc::new(FileSource::Zarr(source))));
        let decoding = Decoding::new(dtype, &variable.encoding);
        if options.mask_and_scale == Some(true) {
            return Ok(decoding.map_err(|reason| file_error(path, reason))?.apply(&array));
        }
        if options.mask_and_scale.is_none() && decoding.as_ref().map_or(true, Decoding::changes_values) {
            let encoding = Value::Object(variable.encoding);
            let reason = format!(
                "its elements are masked or scaled by the encoding {encoding}: call from_zarr_with with \
                 ZarrReadOptions::default().mask_and_scale(true) to decode them, or with false for the stored ones"
            );
            return Err(file_error(path, reason));
        }
        Ok(array)
    }
}

/// The names of a Zarr array's dimensions, its attributes and its encoding, as xarray sees them in either version.
///
/// # Errors
/// As [`Array::from_zarr`].
pub async fn zarr_variable(cluster: &Cluster, path: &str) -> Result<ZarrVariable, ArrayError> {
    open_on_worker(cluster, path).await.map(|(.., variable)| variable)
}

/// The user's attributes of a Zarr array or group, under a path or URL as in [`from_zarr`](Array::from_zarr).
/// Numbers that JSON lacks are the strings `"NaN"`, `"Infinity"` and `"-Infinity"`.
///
/// ```no_run
/// use starling_arrays::files::zarr_attributes;
///
/// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_arrays::ArrayError> {
/// let attributes = zarr_attributes(&cluster, "/data/t.zarr/wind").await?;
/// println!("{}", attributes["units"]);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// If there is neither an array nor a group.
pub async fn zarr_attributes(cluster: &Cluster, path: &str) -> Result<Map<String, Value>, ArrayError> {
    let text = cluster.submit(read_attributes::task(root_of(path))).result().await?;
    serde_json::from_str(&text).map_err(|error| file_error(path, format!("the attributes are damaged: {error}")))
}

async fn open_on_worker(cluster: &Cluster, path: &str) -> Result<(ZarrSource, Dims, ZarrVariable), ArrayError> {
    match cluster.submit(open_array::task(root_of(path))).result().await? {
        Opened::Array(source, chunk, attributes) => {
            let variable = source.variable(&attributes).map_err(|error| file_error(path, error.to_string()))?;
            Ok((*source, chunk, variable))
        }
        Opened::Missing(path) => Err(ArrayError::Missing { path }),
        Opened::Unread(path, reason) => Err(ArrayError::File { path, reason }),
    }
}

/// The path or URL of an array's directory, without a slash at the end.
fn root_of(path: &str) -> String {
    let root = if is_url(path) { path.to_owned() } else { absolute(path) };
    root.trim_end_matches('/').to_owned()
}

/// The outcome of opening an array. It is not a `Result`, because a task's error reaches the client as a string, which
/// would not distinguish a missing array from other errors.
#[derive(Clone, Serialize, Deserialize)]
enum Opened {
    /// The array, the shape of its read unit (a chunk or subchunk), and its attributes as JSON.
    Array(Box<ZarrSource>, Dims, String),
    /// There is no array at this path or URL.
    Missing(String),
    /// The path or URL that cannot be read, and the reason.
    Unread(String, String),
}

#[task(crate = starling_runtime, json = false)]
fn open_array(root: &str) -> Opened {
    match ZarrSource::open(root).and_then(|array| Ok((array, metadata::attributes(root)?.unwrap_or_default()))) {
        Ok(((source, chunk), attributes)) => {
            Opened::Array(Box::new(source), chunk, Value::Object(attributes).to_string())
        }
        Err(ArrayError::Missing { path }) => Opened::Missing(path),
        Err(ArrayError::File { path, reason }) => Opened::Unread(path, reason),
        Err(error) => Opened::Unread(shown_url(root), with_sources(&error)),
    }
}

/// The attributes as JSON.
#[task(crate = starling_runtime, json = false)]
fn read_attributes(root: &str) -> Result<String, ArrayError> {
    let not_found = || file_error(root, "there is neither a Zarr array nor a group: correct the path");
    Ok(Value::Object(metadata::user_attributes(root)?.ok_or_else(not_found)?).to_string())
}
