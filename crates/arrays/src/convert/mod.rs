//! Conversions between arrays and bags or data frames. The data stays on the workers.
//!
//! Array shapes are always known, so converting a bag or a frame is eager: the workers report the lengths of the
//! blocks, and keep the blocks as long as the array is in use.

mod bag;
#[cfg(feature = "frame-common")]
mod frame;
#[cfg(test)]
mod tests;

#[cfg(feature = "frame-common")]
pub use frame::Nulls;

use std::iter::once;

use starling_client::Cluster;
use starling_kernels::{DType, Dims, Scalar};
use starling_macros::task;
use starling_runtime::task::Future;

use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::grid::{Cuts, Grid};
use crate::handle::AnyArray;
use crate::node::{Materialized, NodeKind};

/// Concatenates blocks along the first axis. `trailing_shape` is the shape of the other axes, if it is known. Waits for
/// the blocks, and drops empty ones.
async fn concatenate_blocks(
    cluster: &Cluster,
    dtype: DType,
    trailing_shape: Option<Dims>,
    blocks: Vec<Future<AnyBlock>>,
) -> Result<AnyArray, ArrayError> {
    let shapes = cluster.submit_all(blocks.iter().cloned().map(shape_of::task)).await;
    let shapes = cluster.gather(&shapes).await?;
    let first_non_empty = shapes.iter().find(|shape| !shape.contains(&0));
    let trailing_shape =
        trailing_shape.or_else(|| Some(first_non_empty.or(shapes.first())?.get(1..)?.into())).unwrap_or_default();
    let mut lengths = Vec::new();
    let mut non_empty_blocks = Vec::new();
    for (block, shape) in blocks.into_iter().zip(&shapes) {
        if shape.contains(&0) {
            continue;
        }
        let Some((len, _)) = shape.split_first().filter(|(_, block_trailing)| **block_trailing == trailing_shape[..])
        else {
            return Err(ArrayError::Data(format!(
                "blocks of the shapes {shape:?} and {:?} cannot be joined: all axes but the first must be equal",
                first_non_empty.unwrap_or(shape)
            )));
        };
        lengths.push(*len);
        non_empty_blocks.push(block);
    }
    let trailing_axes = trailing_shape.iter().map(|len| Cuts::whole(*len));
    let grid = Grid { axes: once(Cuts::of_lengths(lengths)).chain(trailing_axes).collect() };
    let kind = if non_empty_blocks.is_empty() {
        NodeKind::Full(Scalar::new(false).cast(dtype))
    } else {
        NodeKind::Materialized(Materialized { dtype, grid: grid.clone(), blocks: non_empty_blocks.into() })
    };
    Ok(AnyArray::new(cluster, dtype, grid, kind))
}

#[task(crate = starling_runtime, json = false)]
fn shape_of(block: &AnyBlock) -> Dims {
    block.0.shape().into()
}
