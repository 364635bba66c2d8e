//! Helpers for the algorithms in `sorting`, `scans` and `statistics`: lanes of blocks, reduction trees, and arrays
//! whose shape depends on the data.

use std::sync::Arc;

use starling_client::Cluster;
use starling_kernels::copy::{AxisTarget, Piece, assemble};
use starling_kernels::{Chunk, DType, Dims, KernelError, Scalar};
use starling_macros::task;
use starling_runtime::task::Future;

use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::grid::{Cuts, Grid};
use crate::handle::AnyArray;
use crate::node::{Materialized, Node, NodeKind};

/// The fan-in of reduction trees.
pub(crate) const FAN_IN: usize = 8;

/// Any error of a task.
pub(crate) type TaskError = Box<dyn std::error::Error + Send + Sync>;

/// The lanes of blocks along `axis`: for each position in the other axes, the block indices in order.
pub(crate) fn lanes(grid: &Grid, axis: usize) -> Vec<Vec<usize>> {
    let counts = grid.counts();
    let outer: usize = counts[..axis].iter().product();
    let inner: usize = counts[axis + 1..].iter().product();
    let lane = |lane_index: usize| {
        let first = lane_index / inner * counts[axis] * inner + lane_index % inner;
        (0..counts[axis]).map(|position| first + position * inner).collect()
    };
    (0..outer * inner).map(lane).collect()
}

/// The grid with the chunks of one axis replaced.
pub(crate) fn with_axis_chunks(grid: &Grid, axis: usize, chunks: Cuts) -> Grid {
    let mut grid = grid.clone();
    grid.axes[axis] = chunks;
    grid
}

/// Tree reduction: combines up to `fan_in` outputs at a time, in order, until one is left. Returns `None` if there are
/// no outputs.
pub(crate) fn tree_reduce<T>(
    mut outputs: Vec<Future<T>>,
    fan_in: usize,
    mut combine: impl FnMut(Vec<Future<T>>) -> Future<T>,
) -> Option<Future<T>> {
    while outputs.len() > 1 {
        let groups = outputs.chunks(fan_in.max(2));
        outputs = groups.map(|group| if let [only] = group { only.clone() } else { combine(group.to_vec()) }).collect();
    }
    outputs.pop()
}

/// Like [`AnyArray::derive`], for a `build` that returns something other than a node. An error from `build` is recorded
/// at the caller's location.
///
/// # Errors
/// The first error in the expressions, or that of `build`.
#[track_caller]
pub(crate) fn try_build<T>(
    array: &AnyArray,
    others: &[&AnyArray],
    build: impl FnOnce(&Arc<Node>, Vec<Arc<Node>>) -> Result<T, BuildError>,
) -> Result<T, ArrayError> {
    let node = array.node()?;
    let is_foreign = others.iter().any(|other| !array.has_same_client(other));
    let others = others.iter().map(|other| other.node().cloned()).collect::<Result<_, _>>()?;
    let built = if is_foreign { Err(BuildError::Clusters) } else { build(node, others) };
    // `map_err` would lose the caller's location.
    match built {
        Ok(built) => Ok(built),
        Err(problem) => Err(ArrayError::built(problem)),
    }
}

/// The node of an operation's only other input.
pub(crate) fn only_input(mut others: Vec<Arc<Node>>) -> Arc<Node> {
    others.pop().unwrap_or_else(|| unreachable!("the operation was given another array"))
}

/// Builds an array from blocks whose lengths along the first axis are not known yet. Waits for the blocks, and drops
/// empty ones. `trailing_shape` is the shape of the other axes.
pub(crate) async fn from_unsized_blocks(
    cluster: &Cluster,
    dtype: DType,
    blocks: Vec<Future<AnyBlock>>,
    trailing_shape: &[usize],
) -> Result<AnyArray, ArrayError> {
    let lengths = lengths_of(cluster, &blocks).await?;
    Ok(from_sized_blocks(cluster, dtype, blocks, &lengths, trailing_shape))
}

/// The lengths of blocks along their first axis. Waits for the blocks.
pub(crate) async fn lengths_of(cluster: &Cluster, blocks: &[Future<AnyBlock>]) -> Result<Vec<usize>, ArrayError> {
    let lengths = cluster.map(blocks.iter().map(length::task));
    Ok(cluster.gather(&lengths).await?)
}

/// Builds an array from blocks with these lengths along the first axis, and drops empty ones.
pub(crate) fn from_sized_blocks(
    cluster: &Cluster,
    dtype: DType,
    mut blocks: Vec<Future<AnyBlock>>,
    lengths: &[usize],
    trailing_shape: &[usize],
) -> AnyArray {
    let mut chunks = Cuts::of_lengths(lengths.iter().copied().filter(|len| *len > 0));
    if chunks.is_empty() {
        chunks = Cuts::whole(0);
        blocks.truncate(1);
    } else {
        let mut lengths = lengths.iter();
        blocks.retain(|_| lengths.next().is_some_and(|len| *len > 0));
    }
    let grid = Grid { axes: [chunks].into_iter().chain(trailing_shape.iter().map(|len| Cuts::whole(*len))).collect() };
    let materialized = Materialized { dtype, grid: grid.clone(), blocks: blocks.into() };
    AnyArray::new(cluster, dtype, grid, NodeKind::Materialized(materialized))
}

/// Concatenates chunks along an axis. A single chunk is not copied.
pub(crate) fn concatenate_chunks(chunks: &[&Chunk], axis: usize) -> Result<Chunk, KernelError> {
    let Some(first) = chunks.first() else { return Err(KernelError::Empty("a block")) };
    let mut shape: Dims = first.shape().into();
    let axes = shape.len();
    let mut end = 0;
    let mut pieces = Vec::with_capacity(chunks.len());
    for chunk in chunks {
        let to = (0..axes).map(|other_axis| AxisTarget::From(if other_axis == axis { end } else { 0 })).collect();
        pieces.push(Piece { chunk: Chunk::clone(chunk), to });
        end += chunk.shape().get(axis).copied().ok_or(KernelError::Axis { axis, axes })?;
    }
    *shape.get_mut(axis).ok_or(KernelError::Axis { axis, axes })? = end;
    assemble(first.dtype(), &shape, Scalar::new(false).cast(first.dtype()), &pieces)
}

/// Converts an `int64` chunk of indices or counts to `usize`.
pub(crate) fn to_indices(chunk: &Chunk) -> Result<Vec<usize>, KernelError> {
    let contiguous = chunk.to_contiguous();
    let mismatch = KernelError::DType { expected: DType::Int64, found: chunk.dtype() };
    Ok(contiguous.elements::<i64>().ok_or(mismatch)?.iter().map(|index| *index as usize).collect())
}

/// The length of a block's first axis.
#[task(crate = starling_runtime, json = false)]
fn length(block: &AnyBlock) -> usize {
    block.0.shape().first().copied().unwrap_or_default()
}

/// Concatenates blocks along an axis.
#[task(crate = starling_runtime, json = false)]
pub(crate) fn join(blocks: &[Arc<AnyBlock>], axis: usize) -> Result<AnyBlock, KernelError> {
    let chunks: Vec<&Chunk> = blocks.iter().map(|block| &block.0).collect();
    concatenate_chunks(&chunks, axis).map(AnyBlock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_follow_the_block_order() {
        let grid = Grid::regular(&[4, 3, 2], &[2, 1, 1]);
        assert_eq!(lanes(&grid, 1)[2], [6, 8, 10]);
        for axis in 0..3 {
            let lanes = lanes(&grid, axis);
            for (lane_index, lane) in lanes.iter().enumerate() {
                let lane_position = with_axis_chunks(&grid, axis, Cuts::whole(1)).position(lane_index);
                for (index, block) in lane.iter().enumerate() {
                    let mut position = lane_position.clone();
                    position[axis] = index;
                    assert_eq!(*block, grid.number(&position));
                }
            }
        }
    }
}
