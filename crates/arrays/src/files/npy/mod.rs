//! NumPy's `.npy` format. Versions 1 to 3 are read, in either byte order and in C or Fortran order. Version 1 is
//! written.

mod order;
#[cfg(test)]
mod tests;
mod write;

use std::sync::Arc;

use futures::future::try_join_all;
use starling_bag::ReadError;
use starling_client::Cluster;
use starling_files::plain::{FoundFile, absolute, is_url};
use starling_kernels::Element;
use starling_macros::task;

use super::typed;
use crate::arrange::concatenate_nodes;
use crate::error::ArrayError;
use crate::formats::FileSource;
use crate::formats::errors::file_error;
use crate::formats::npy::source::NpySource;
use crate::grid::Cuts;
use crate::handle::{AnyArray, Array};
use crate::node::{Node, NodeKind};
use crate::view::View;

/// The number of files whose headers a task reads.
const HEADERS_PER_TASK: usize = 32;

impl<T: Element> Array<T> {
    /// Opens an `.npy` file, as written by `np.save`. Each task reads only its own block.
    ///
    /// Every worker must see the file under this path; a relative path is resolved against the client's working
    /// directory. A glob with `*`, `?`, `[..]` or `**` concatenates several files along the first axis, in natural
    /// order of their names (`2.npy` before `10.npy`). For URLs, see [`files`](crate::files).
    ///
    /// ```no_run
    /// use starling_arrays::Array;
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_arrays::ArrayError> {
    /// let temperature = Array::<f32>::from_npy(&cluster, "/data/temperature-*.npy").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the file is missing, cannot be read or has another dtype, or if several files have incompatible shapes.
    pub async fn from_npy(cluster: &Cluster, path: &str) -> Result<Array<T>, ArrayError> {
        typed(AnyArray::from_npy(cluster, path).await?, path)
    }

    /// The arrays in several `.npy` files of the same shape, along a new first axis, in the order of their names.
    /// Otherwise as [`from_npy`](Array::from_npy).
    ///
    /// ```no_run
    /// use starling_arrays::Array;
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_arrays::ArrayError> {
    /// let images = Array::<u8>::from_npy_stack(&cluster, "/data/images/*.npy").await?; // [image, row, column]
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`from_npy`](Array::from_npy).
    pub async fn from_npy_stack(cluster: &Cluster, path: &str) -> Result<Array<T>, ArrayError> {
        typed(AnyArray::from_npy_stack(cluster, path).await?, path)
    }
}

impl AnyArray {
    /// As [`Array::from_npy`], with elements of any type.
    ///
    /// ```no_run
    /// use starling_arrays::AnyArray;
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_arrays::ArrayError> {
    /// let array = AnyArray::from_npy(&cluster, "s3://bucket/array.npy").await?;
    /// println!("{} {:?}", array.dtype(), array.shape());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Array::from_npy`].
    pub async fn from_npy(cluster: &Cluster, path: &str) -> Result<AnyArray, ArrayError> {
        concatenate_files(cluster, open_files(cluster, path).await?, path)
    }

    /// As [`Array::from_npy_stack`], with elements of any type.
    ///
    /// # Errors
    /// As [`Array::from_npy`].
    pub async fn from_npy_stack(cluster: &Cluster, path: &str) -> Result<AnyArray, ArrayError> {
        let stacked = open_files(cluster, path).await?.into_iter().map(|(name, node)| (name, with_first_axis(node)));
        concatenate_files(cluster, stacked.collect(), path)
    }
}

/// Opens the files that match a path, glob or URL. Returns each file's name and node.
async fn open_files(cluster: &Cluster, path: &str) -> Result<Vec<(String, Node)>, ArrayError> {
    let name = if is_url(path) { path.to_owned() } else { absolute(path) };
    let files = cluster.submit(find::task(name)).result().await?;
    let header_futures = files.chunks(HEADERS_PER_TASK).map(|files| cluster.submit(read_headers::task(files)));
    let header_futures: Vec<_> = header_futures.collect();
    let sources = try_join_all(header_futures.iter().map(|sources| sources.result())).await?;
    let node = |source: NpySource| {
        let (dtype, grid, name) = (source.dtype, source.grid(), source.path().to_owned());
        (name, Node { dtype, grid, kind: NodeKind::File(Arc::new(FileSource::Npy(source))) })
    };
    Ok(sources.into_iter().flatten().map(node).collect())
}

/// Lists the files that match a path, glob or URL, in natural order.
#[task(crate = starling_runtime, json = false)]
fn find(name: &str) -> Result<Vec<FoundFile>, ReadError> {
    let mut files = FoundFile::find(name)?;
    files.sort_by_cached_key(|file| order::sort_key(file.path()));
    Ok(files)
}

/// Reads the header of each file.
#[task(crate = starling_runtime, json = false)]
fn read_headers(files: Vec<FoundFile>) -> Result<Vec<NpySource>, ArrayError> {
    files.into_iter().map(NpySource::open).collect()
}

/// The array with a new first axis of length 1.
fn with_first_axis(node: Node) -> Node {
    let (dtype, mut grid) = (node.dtype, node.grid.clone());
    grid.axes.insert(0, Cuts::whole(1));
    let view = View::identity(&node.shape()).with_axis(0);
    Node { dtype, grid, kind: NodeKind::View { input: Arc::new(node), view } }
}

/// Concatenates the files' arrays along the first axis.
fn concatenate_files(cluster: &Cluster, mut arrays: Vec<(String, Node)>, path: &str) -> Result<AnyArray, ArrayError> {
    let node = if arrays.len() == 1 {
        arrays.remove(0).1
    } else {
        let Some((first_name, first_node)) = arrays.first() else {
            return Err(file_error(path, "there is no such file"));
        };
        let shape = first_node.shape();
        for (name, node) in &arrays {
            let file_shape = node.shape();
            if file_shape.is_empty() {
                return Err(file_error(
                    name,
                    "the array has no axes, so it cannot be concatenated with others: use from_npy_stack",
                ));
            }
            if node.dtype != first_node.dtype || file_shape.len() != shape.len() || file_shape[1..] != shape[1..] {
                let (found, expected) = (node.dtype, first_node.dtype);
                return Err(file_error(
                    name,
                    format!(
                        "the array has {found} in the shape {file_shape:?}, and that in {first_name} has {expected} \
                         in the shape {shape:?}: open them one by one"
                    ),
                ));
            }
        }
        let nodes = arrays.into_iter().map(|(_, node)| Arc::new(node)).collect();
        concatenate_nodes(nodes, 0).map_err(|error| file_error(path, error.to_string()))?
    };
    Ok(AnyArray::new(cluster, node.dtype, node.grid, node.kind))
}
