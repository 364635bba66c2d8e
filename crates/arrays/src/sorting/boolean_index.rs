//! Boolean indexing: `compress`, `argwhere` and `nonzero`. Array shapes are always known, so these methods wait until
//! the workers have counted the selected elements.

use futures::future::BoxFuture;
use starling_kernels::{Chunk, DType, Dims, Element, KernelError, order, with_element};
use starling_macros::task;

use super::blocks::{from_unsized_blocks, only_input, try_build};
use super::flatten_node;
use crate::block::AnyBlock;
use crate::compute::chunk_of;
use crate::error::{ArrayError, BuildError};
use crate::handle::AnyArray;
use crate::node::Node;
use crate::node::rechunk::rechunk_to;
use crate::run::{Run, materialize};

/// Boolean indexing.
impl AnyArray {
    /// NumPy's `x[mask]`: the elements where `mask` is true, flattened in C order. The mask has the shape of the array.
    /// The result has one block per input block with selected elements.
    ///
    /// This computes both arrays, and resolves when the elements are counted. They stay on the workers.
    ///
    /// ```no_run
    /// # use starling_arrays::{AnyArray, ArrayError};
    /// # async fn run(x: AnyArray, mask: AnyArray) -> Result<(), ArrayError> {
    /// let selected = x.compress(&mask).await?;
    /// println!("{} elements", selected.shape()[0]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the shapes differ or the mask is not `bool`, and if one of the arrays cannot be computed.
    #[track_caller]
    pub fn compress(&self, mask: &AnyArray) -> BoxFuture<'static, Result<AnyArray, ArrayError>> {
        let nodes = try_build(self, &[mask], |node, others| {
            let mask = only_input(others);
            if mask.shape() != node.shape() {
                let (mask, shape) = (mask.shape(), node.shape());
                return Err(BuildError::Shape(format!(
                    "a mask of shape {mask:?} does not fit the shape {shape:?}: give it one element for each, or \
                     choose along one axis with compress_along"
                )));
            }
            check_mask(&mask)?;
            let values = flatten_node(node)?;
            Ok((rechunk_to(&flatten_node(&mask)?, values.grid.clone()), values))
        });
        let cluster = self.cluster().clone();
        Box::pin(async move {
            let (mask, values) = nodes?;
            let run = Run::new(&cluster);
            let materialized = run.materialize_all(&[&values, &mask]).await?;
            let [blocks, masks] = [&materialized[0].blocks, &materialized[1].blocks];
            let selected = cluster.map(blocks.iter().zip(masks.iter()).map(|(block, mask)| chosen::task(block, mask)));
            // Release the inputs, so that each block is freed once it is filtered.
            drop((materialized, run));
            from_unsized_blocks(&cluster, values.dtype, selected, &[]).await
        })
    }

    /// Selects the indices along `axis` at which `mask` is true. The mask is one-dimensional, with the length of
    /// `axis`. It is computed and fetched; the array itself is not computed.
    ///
    /// ```no_run
    /// # use starling_arrays::{AnyArray, ArrayError};
    /// # async fn run(x: AnyArray, mask: AnyArray) -> Result<(), ArrayError> {
    /// let rows = x.compress_along(&mask, 0).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the mask has another length or is not `bool`, and if it cannot be computed.
    #[track_caller]
    pub fn compress_along(&self, mask: &AnyArray, axis: isize) -> BoxFuture<'static, Result<AnyArray, ArrayError>> {
        let validation = try_build(self, &[mask], |node, others| {
            let (mask, axis) = (only_input(others), node.axis(axis)?);
            let (shape, len) = (mask.shape(), node.grid.axes[axis].len());
            if shape.as_slice() != [len] {
                return Err(BuildError::Shape(format!(
                    "a mask of shape {shape:?} does not fit axis {axis}: give it one axis of length {len}"
                )));
            }
            check_mask(&mask)?;
            Ok(())
        });
        let (array, mask) = (self.clone(), mask.clone());
        Box::pin(async move {
            validation?;
            let mask = chunk_of(&mask).await?.to_contiguous();
            let mask = mask.elements::<bool>().unwrap_or_default();
            let indices = (0..).zip(mask).filter(|(_, is_selected)| **is_selected != 0);
            Ok(array.take(indices.map(|(index, _)| index).collect::<Vec<i64>>(), axis))
        })
    }

    /// The index of each element that is not 0, as a row of an `int64` array with one column for each axis. NaN is not
    /// 0.
    ///
    /// This computes the array, and resolves when the elements are counted.
    ///
    /// ```no_run
    /// # async fn run(x: starling_arrays::AnyArray) -> Result<(), starling_arrays::ArrayError> {
    /// let indices = x.argwhere().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the array cannot be computed.
    pub async fn argwhere(&self) -> Result<AnyArray, ArrayError> {
        let (cluster, shape, flat) = (self.cluster(), self.shape(), self.ravel());
        let materialized = materialize(&flat).await?;
        let indices = cluster.map(materialized.blocks.iter().enumerate().map(|(block_index, block)| {
            let start = materialized.grid.spans(block_index).first().map_or(0, |span| span.start);
            places_in::task(block, start, &shape)
        }));
        // Release the input, so that each block is freed once its indices are known.
        drop(materialized);
        from_unsized_blocks(cluster, DType::Int64, indices, &[shape.len()]).await
    }

    /// The indices of the elements that are not 0: one `int64` array for each axis. NaN is not 0. See
    /// [`argwhere`](AnyArray::argwhere), which returns them in one array.
    ///
    /// ```no_run
    /// # async fn run(x: starling_arrays::AnyArray) -> Result<(), starling_arrays::ArrayError> {
    /// let indices = x.nonzero().await?;
    /// let (rows, columns) = (&indices[0], &indices[1]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the array cannot be computed.
    pub async fn nonzero(&self) -> Result<Vec<AnyArray>, ArrayError> {
        let indices = self.argwhere().await?;
        Ok((0..self.ndim()).map(|axis| indices.at(1, axis as isize)).collect())
    }
}

fn check_mask(mask: &Node) -> Result<(), BuildError> {
    if mask.dtype == DType::Bool {
        return Ok(());
    }
    Err(BuildError::DType { expected: DType::Bool, found: mask.dtype })
}

/// The elements at which the mask is true.
#[task(crate = starling_runtime, json = false, module = "starling_arrays::sorting::choosing")]
fn chosen(block: &AnyBlock, mask: &AnyBlock) -> Result<AnyBlock, KernelError> {
    order::compress(&block.0, &mask.0).map(AnyBlock)
}

/// The indices of the non-zero elements, one per row. The block starts at the flat index `start` of an array of this
/// shape.
#[task(crate = starling_runtime, json = false, module = "starling_arrays::sorting::choosing")]
fn places_in(block: &AnyBlock, start: usize, shape: &Dims) -> Result<AnyBlock, KernelError> {
    let block = block.0.to_contiguous();
    let flat_indices: Vec<usize> = with_element!(block.dtype(), T => {
        let elements = (start..).zip(block.elements::<T>().ok_or(KernelError::Misaligned)?);
        let nonzero = elements.filter(|(_, stored)| Element::cast::<bool>(<T as Element>::of_stored(**stored)));
        nonzero.map(|(flat_index, _)| flat_index).collect()
    });
    let mut indices = vec![0; flat_indices.len() * shape.len()];
    for (index, mut flat_index) in indices.chunks_mut(shape.len().max(1)).zip(flat_indices.iter().copied()) {
        for (coordinate, len) in index.iter_mut().zip(shape).rev() {
            *coordinate = (flat_index % len) as i64;
            flat_index /= len;
        }
    }
    Ok(AnyBlock(Chunk::new::<i64>(&[flat_indices.len(), shape.len()], indices)?))
}
