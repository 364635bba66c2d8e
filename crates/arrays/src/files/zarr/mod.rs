//! Zarr: arrays in chunks, each in a file of its own, on disks or in stores. Versions 2 and 3 are read and written.
//!
//! The crate `zarrs` knows the codecs. Here it gets its files from the functions by which bags read theirs, on the
//! thread of the task, so that it needs neither threads nor keys of its own.

mod place;
#[cfg(test)]
mod tests;
mod write;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use starling_client::Cluster;
use starling_files::plain::{absolute, is_url, shown_url};
use starling_kernels::{Dims, Element};
use starling_macros::task;

use super::typed;
use crate::error::ArrayError;
use crate::formats::FileSource;
use crate::formats::errors::refused;
use crate::formats::zarr::metadata;
use crate::formats::zarr::source::ZarrSource;
use crate::formats::zarr::store::with_sources;
use crate::grid::Grid;
use crate::handle::{AnyArray, Array};
use crate::node::NodeKind;
use crate::sizes::auto_grid_over;

impl<T: Element> Array<T> {
    /// A Zarr array of version 2 or 3. Each task reads whole chunks, as many as make a block. Missing chunks have the
    /// array's fill value.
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
    /// [`ArrayError::Missing`] if there is no such array. [`ArrayError::File`] if it cannot be read, or has elements of
    /// another type or a codec that is not known.
    pub async fn from_zarr(cluster: &Cluster, path: &str) -> Result<Array<T>, ArrayError> {
        typed(AnyArray::from_zarr(cluster, path).await?, path)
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
        let (source, chunk) = match cluster.submit(open_array::task(root_of(path))).result().await? {
            Opened::Array(source, chunk) => (*source, chunk),
            Opened::Missing(path) => return Err(ArrayError::Missing { path }),
            Opened::Unread(path, reason) => return Err(ArrayError::File { path, reason }),
        };
        let (dtype, stored) = (source.dtype, Grid::regular(&source.shape, &chunk));
        let grid = auto_grid_over(&source.shape, dtype, &stored);
        Ok(AnyArray::new(cluster, dtype, grid, NodeKind::File(Arc::new(FileSource::Zarr(source)))))
    }
}

/// The user's attributes of a Zarr array or group, under a path or URL as in [`from_zarr`](Array::from_zarr).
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
    serde_json::from_str(&text).map_err(|error| refused(path, format!("the attributes are damaged: {error}")))
}

/// The path or URL of an array's folder, without a slash at the end.
fn root_of(path: &str) -> String {
    let root = if is_url(path) { path.to_owned() } else { absolute(path) };
    root.trim_end_matches('/').to_owned()
}

/// The outcome of opening an array. The error of a task reaches the client as a text, which does not tell a missing array
/// from others.
#[derive(Clone, Serialize, Deserialize)]
enum Opened {
    /// The array, and the shape of the parts that are read as a whole.
    Array(Box<ZarrSource>, Dims),
    /// There is no array at this path or URL.
    Missing(String),
    /// This path or URL cannot be read as a part of an array, and the reason.
    Unread(String, String),
}

#[task(crate = starling_runtime, json = false)]
fn open_array(root: &str) -> Opened {
    match ZarrSource::open(root) {
        Ok((source, chunk)) => Opened::Array(Box::new(source), chunk),
        Err(ArrayError::Missing { path }) => Opened::Missing(path),
        Err(ArrayError::File { path, reason }) => Opened::Unread(path, reason),
        Err(error) => Opened::Unread(shown_url(root), with_sources(&error)),
    }
}

/// The attributes as JSON.
#[task(crate = starling_runtime, json = false)]
fn read_attributes(root: &str) -> Result<String, ArrayError> {
    let none = || refused(root, "there is neither a Zarr array nor a group: correct the path");
    metadata::attributes(root)?.ok_or_else(none)
}
