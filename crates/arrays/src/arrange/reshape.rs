//! `reshape`, planned so that blocks do not grow.
//!
//! Both shapes are divided into groups of axes with equal size, such as the last two of `[365, 721, 1440]` and the last
//! of `[365, 1_038_240]`. The axes of each group are merged into one, which is then split. The input is first rechunked
//! so that each block is contiguous within its group; merging and splitting then only reshape each block. Unchanged
//! axes keep their chunks.

use std::ops::Range;
use std::sync::Arc;

use futures::future::BoxFuture;
use starling_client::Cluster;
use starling_kernels::{Dims, KernelError, Scalar};
use starling_macros::task;
use starling_runtime::task::Future;

use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::grid::{Cuts, Grid};
use crate::node::rechunk::{into_owned_node, rechunk_to};
use crate::node::views::{apply_view, check_axes};
use crate::node::{Algorithm, Materialized, Node, NodeKind};
use crate::sizes::limit_block_size;
use crate::view::{View, ViewAxis};

/// Reshapes in C order.
///
/// # Errors
/// If the shape has another number of elements.
pub(crate) fn reshaped(node: &Arc<Node>, shape: &[usize]) -> Result<Node, BuildError> {
    let old_shape = node.shape();
    let count = |shape: &[usize]| shape.iter().try_fold(1_usize, |count, len| count.checked_mul(*len));
    if count(shape).is_none() || count(&old_shape) != count(shape) {
        return Err(BuildError::Shape(format!(
            "an array of shape {old_shape:?} cannot be reshaped to {shape:?}, which has a different number of elements"
        )));
    }
    check_axes(shape.len())?;
    if shape.contains(&0) {
        let zeros = NodeKind::Full(Scalar::new(false).cast(node.dtype));
        return Ok(Node { dtype: node.dtype, grid: Grid::whole(shape), kind: zeros });
    }
    if let NodeKind::Full(value) = node.kind {
        let grid = limit_block_size(Grid::whole(shape), &[], node.grid.largest());
        return Ok(Node { dtype: node.dtype, grid, kind: NodeKind::Full(value) });
    }
    let (old_squeezed, new_squeezed) = (squeezed_shape(&old_shape), squeezed_shape(shape));
    if old_squeezed == new_squeezed {
        return Ok(apply_view(node, unit_axes_view(&old_shape, shape)));
    }
    let groups = match_axis_groups(&old_squeezed, &new_squeezed);
    let squeezed = if old_squeezed == old_shape {
        Arc::clone(node)
    } else {
        Arc::new(apply_view(node, unit_axes_view(&old_shape, &old_squeezed)))
    };
    let split = split_axes(merge_axes(squeezed, &groups), &groups, &new_squeezed);
    Ok(if new_squeezed.as_slice() == shape {
        into_owned_node(split)
    } else {
        apply_view(&split, unit_axes_view(&new_squeezed, shape))
    })
}

/// The shape without axes of length 1.
fn squeezed_shape(shape: &[usize]) -> Dims {
    shape.iter().copied().filter(|len| *len != 1).collect()
}

/// The view that only adds or removes axes of length 1. Both shapes must agree in all other axes.
fn unit_axes_view(from: &[usize], to: &[usize]) -> View {
    let mut non_unit_axes = (0_u8..).zip(to).filter(|(_, len)| **len != 1).map(|(axis, _)| axis);
    let axes = from.iter().map(|len| match len {
        1 => ViewAxis { axis: None, start: 0, step: 0 },
        _ => ViewAxis { axis: non_unit_axes.next(), start: 0, step: 1 },
    });
    View { axes: axes.collect(), shape: to.into() }
}

/// Adjacent axes of the old and the new shape that have the same number of elements.
struct AxisGroup {
    from: Range<usize>,
    to: Range<usize>,
}

/// Finds the smallest groups. The shapes must have equal size, and no axis of length 0 or 1.
fn match_axis_groups(from: &[usize], to: &[usize]) -> Vec<AxisGroup> {
    let mut groups = Vec::new();
    let (mut left, mut right) = (0, 0);
    while left < from.len() && right < to.len() {
        let group_start = (left, right);
        let (mut from_size, mut to_size) = (from[left], to[right]);
        (left, right) = (left + 1, right + 1);
        while from_size != to_size {
            if from_size < to_size {
                from_size *= from[left];
                left += 1;
            } else {
                to_size *= to[right];
                right += 1;
            }
        }
        groups.push(AxisGroup { from: group_start.0..left, to: group_start.1..right });
    }
    groups
}

/// Merges the axes of each group into one.
fn merge_axes(node: Arc<Node>, groups: &[AxisGroup]) -> Arc<Node> {
    if groups.iter().all(|group| group.from.len() == 1) {
        return node;
    }
    let (mut input_grid, mut output_grid) = (Grid::default(), Grid::default());
    for group in groups {
        let chunks = &node.grid.axes[group.from.clone()];
        let shape: Dims = chunks.iter().map(Cuts::len).collect();
        let elements: usize = chunks.iter().map(Cuts::longest).product();
        let contiguous =
            if is_contiguous(chunks) { Grid { axes: chunks.into() } } else { contiguous_grid(&shape, elements) };
        output_grid.axes.push(flat_boundaries(&contiguous));
        input_grid.axes.extend(contiguous.axes);
    }
    reshape_blockwise(&node, input_grid, output_grid)
}

/// Splits each group's single axis into the axes of the shape `to`.
fn split_axes(node: Arc<Node>, groups: &[AxisGroup], to: &[usize]) -> Arc<Node> {
    if groups.iter().all(|group| group.to.len() == 1) {
        return node;
    }
    let (mut input_grid, mut output_grid) = (Grid::default(), Grid::default());
    for (group, chunks) in groups.iter().zip(&node.grid.axes) {
        let shape = &to[group.to.clone()];
        let contiguous = grid_of_rows(chunks, shape).unwrap_or_else(|| contiguous_grid(shape, chunks.longest()));
        input_grid.axes.push(flat_boundaries(&contiguous));
        output_grid.axes.extend(contiguous.axes);
    }
    reshape_blockwise(&node, input_grid, output_grid)
}

/// True if each block is contiguous in C order: it has length 1 along leading axes, and spans trailing axes fully.
fn is_contiguous(chunks: &[Cuts]) -> bool {
    chunks.iter().skip_while(|chunks| chunks.longest() <= 1).skip(1).all(|chunks| chunks.count() == 1)
}

/// Contiguous blocks of at most `max_elements`, and at least about half as many.
fn contiguous_grid(shape: &[usize], max_elements: usize) -> Grid {
    let mut row_len: usize = shape.iter().product();
    let mut is_split = false;
    let axes = shape.iter().map(|len| {
        row_len /= len;
        if is_split {
            return Cuts::whole(*len);
        }
        is_split = row_len <= max_elements;
        let max_rows = (max_elements / row_len).max(1);
        Cuts::regular(*len, len.div_ceil(len.div_ceil(max_rows)))
    });
    Grid { axes: axes.collect() }
}

/// The boundaries of contiguous blocks in the flattened array.
fn flat_boundaries(contiguous: &Grid) -> Cuts {
    if let [chunks] = contiguous.axes.as_slice() {
        return chunks.clone();
    }
    let len = |block_index: usize| contiguous.spans(block_index).iter().map(|span| span.len).product::<usize>();
    Cuts::of_lengths((0..contiguous.count()).map(len))
}

/// Converts flat block boundaries to a grid for `shape`; `None` unless each block consists of complete rows.
fn grid_of_rows(chunks: &Cuts, shape: &[usize]) -> Option<Grid> {
    let row_len: usize = shape.iter().skip(1).product();
    let first = match chunks {
        Cuts::Regular { len, .. } if chunks.count() == 1 => Cuts::whole(len / row_len),
        Cuts::Regular { len, block } if block.is_multiple_of(row_len) => Cuts::regular(len / row_len, block / row_len),
        Cuts::Irregular(starts) if starts.iter().all(|start| start.is_multiple_of(row_len)) => {
            Cuts::Irregular(starts.iter().map(|start| start / row_len).collect())
        }
        _ => return None,
    };
    let trailing_axes = shape.iter().skip(1).map(|len| Cuts::whole(*len));
    Some(Grid { axes: std::iter::once(first).chain(trailing_axes).collect() })
}

/// Rechunks to `input_grid`, then reshapes each block to the corresponding block of `output_grid`.
fn reshape_blockwise(node: &Arc<Node>, input_grid: Grid, output_grid: Grid) -> Arc<Node> {
    let input = rechunk_to(node, input_grid);
    let kind = if is_contiguous(&input.grid.axes) {
        NodeKind::Reshaped { input }
    } else {
        NodeKind::Submitted { inputs: vec![input], algorithm: Arc::new(BlockwiseReshape { grid: output_grid.clone() }) }
    };
    Arc::new(Node { dtype: node.dtype, grid: output_grid, kind })
}

/// Reshapes each block separately, for blocks that are not contiguous in the flattened array.
struct BlockwiseReshape {
    /// The blocks of the result.
    grid: Grid,
}

impl Algorithm for BlockwiseReshape {
    fn name(&self) -> String {
        "reshape".to_owned()
    }

    fn tasks(&self, _: &[&Grid]) -> usize {
        self.grid.count()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let blocks = inputs.iter().flat_map(|input| input.blocks.iter()).enumerate();
        let blocks = blocks.map(|(block_index, block)| {
            let shape: Dims = self.grid.spans(block_index).iter().map(|span| span.len).collect();
            cluster.submit(in_shape::task(block, shape))
        });
        let blocks = blocks.collect();
        Box::pin(async move { Ok(blocks) })
    }
}

/// Reshapes one block.
#[task(crate = starling_runtime, json = false)]
fn in_shape(block: &AnyBlock, shape: &Dims) -> Result<AnyBlock, KernelError> {
    block.0.reshaped(shape).map(AnyBlock)
}
