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
    let from = node.shape();
    let count = |shape: &[usize]| shape.iter().try_fold(1_usize, |count, len| count.checked_mul(*len));
    if count(shape).is_none() || count(&from) != count(shape) {
        return Err(BuildError::Shape(format!(
            "an array of shape {from:?} cannot be reshaped to {shape:?}, which has a different number of elements"
        )));
    }
    check_axes(shape.len())?;
    if shape.contains(&0) {
        let nothing = NodeKind::Full(Scalar::new(false).cast(node.dtype));
        return Ok(Node { dtype: node.dtype, grid: Grid::whole(shape), kind: nothing });
    }
    if let NodeKind::Full(value) = node.kind {
        let grid = limit_block_size(Grid::whole(shape), &[], node.grid.largest());
        return Ok(Node { dtype: node.dtype, grid, kind: NodeKind::Full(value) });
    }
    let (long, wanted) = (squeezed_shape(&from), squeezed_shape(shape));
    if long == wanted {
        return Ok(apply_view(node, unit_axes_view(&from, shape)));
    }
    let groups = match_axis_groups(&long, &wanted);
    let squeezed =
        if long == from { Arc::clone(node) } else { Arc::new(apply_view(node, unit_axes_view(&from, &long))) };
    let split = split_axes(merge_axes(squeezed, &groups), &groups, &wanted);
    Ok(if wanted.as_slice() == shape {
        into_owned_node(split)
    } else {
        apply_view(&split, unit_axes_view(&wanted, shape))
    })
}

/// The shape without axes of length 1.
fn squeezed_shape(shape: &[usize]) -> Dims {
    shape.iter().copied().filter(|len| *len != 1).collect()
}

/// The view that only adds or removes axes of length 1. Both shapes must agree in all other axes.
fn unit_axes_view(from: &[usize], to: &[usize]) -> View {
    let mut long = (0_u8..).zip(to).filter(|(_, len)| **len != 1).map(|(axis, _)| axis);
    let axes = from.iter().map(|len| match len {
        1 => ViewAxis { axis: None, start: 0, step: 0 },
        _ => ViewAxis { axis: long.next(), start: 0, step: 1 },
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
        let first = (left, right);
        let (mut here, mut there) = (from[left], to[right]);
        (left, right) = (left + 1, right + 1);
        while here != there {
            if here < there {
                here *= from[left];
                left += 1;
            } else {
                there *= to[right];
                right += 1;
            }
        }
        groups.push(AxisGroup { from: first.0..left, to: first.1..right });
    }
    groups
}

/// Merges the axes of each group into one.
fn merge_axes(node: Arc<Node>, groups: &[AxisGroup]) -> Arc<Node> {
    if groups.iter().all(|group| group.from.len() == 1) {
        return node;
    }
    let (mut before, mut after) = (Grid::default(), Grid::default());
    for group in groups {
        let cuts = &node.grid.axes[group.from.clone()];
        let shape: Dims = cuts.iter().map(Cuts::len).collect();
        let elements: usize = cuts.iter().map(Cuts::longest).product();
        let runs = if is_contiguous(cuts) { Grid { axes: cuts.into() } } else { contiguous_grid(&shape, elements) };
        after.axes.push(flat_boundaries(&runs));
        before.axes.extend(runs.axes);
    }
    reshape_blockwise(&node, before, after)
}

/// Splits each group's single axis into the axes of the shape `to`.
fn split_axes(node: Arc<Node>, groups: &[AxisGroup], to: &[usize]) -> Arc<Node> {
    if groups.iter().all(|group| group.to.len() == 1) {
        return node;
    }
    let (mut before, mut after) = (Grid::default(), Grid::default());
    for (group, cuts) in groups.iter().zip(&node.grid.axes) {
        let shape = &to[group.to.clone()];
        let runs = grid_of_rows(cuts, shape).unwrap_or_else(|| contiguous_grid(shape, cuts.longest()));
        before.axes.push(flat_boundaries(&runs));
        after.axes.extend(runs.axes);
    }
    reshape_blockwise(&node, before, after)
}

/// True if each block is contiguous in C order: it has length 1 along leading axes, and spans trailing axes fully.
fn is_contiguous(cuts: &[Cuts]) -> bool {
    cuts.iter().skip_while(|cuts| cuts.longest() <= 1).skip(1).all(|cuts| cuts.count() == 1)
}

/// Contiguous blocks of at most `elements`, and at least about half as many.
fn contiguous_grid(shape: &[usize], elements: usize) -> Grid {
    let mut row: usize = shape.iter().product();
    let mut is_cut = false;
    let axes = shape.iter().map(|len| {
        row /= len;
        if is_cut {
            return Cuts::whole(*len);
        }
        is_cut = row <= elements;
        let most = (elements / row).max(1);
        Cuts::regular(*len, len.div_ceil(len.div_ceil(most)))
    });
    Grid { axes: axes.collect() }
}

/// The boundaries of contiguous blocks in the flattened array.
fn flat_boundaries(runs: &Grid) -> Cuts {
    if let [cuts] = runs.axes.as_slice() {
        return cuts.clone();
    }
    let len = |number: usize| runs.spans(number).iter().map(|span| span.len).product::<usize>();
    Cuts::of_lengths((0..runs.count()).map(len))
}

/// Converts flat block boundaries to a grid for `shape`; `None` unless each block consists of complete rows.
fn grid_of_rows(cuts: &Cuts, shape: &[usize]) -> Option<Grid> {
    let row: usize = shape.iter().skip(1).product();
    let first = match cuts {
        Cuts::Regular { len, .. } if cuts.count() == 1 => Cuts::whole(len / row),
        Cuts::Regular { len, block } if block.is_multiple_of(row) => Cuts::regular(len / row, block / row),
        Cuts::Irregular(starts) if starts.iter().all(|start| start.is_multiple_of(row)) => {
            Cuts::Irregular(starts.iter().map(|start| start / row).collect())
        }
        _ => return None,
    };
    let others = shape.iter().skip(1).map(|len| Cuts::whole(*len));
    Some(Grid { axes: std::iter::once(first).chain(others).collect() })
}

/// Rechunks to `before`, then reshapes each block to the corresponding block of `after`.
fn reshape_blockwise(node: &Arc<Node>, before: Grid, after: Grid) -> Arc<Node> {
    let input = rechunk_to(node, before);
    let kind = if is_contiguous(&input.grid.axes) {
        NodeKind::Reshaped { input }
    } else {
        NodeKind::Submitted { inputs: vec![input], algorithm: Arc::new(BlockwiseReshape { grid: after.clone() }) }
    };
    Arc::new(Node { dtype: node.dtype, grid: after, kind })
}

/// Reshapes each block separately, for blocks that are not contiguous in the array as a whole.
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
        let blocks = blocks.map(|(number, block)| {
            let shape: Dims = self.grid.spans(number).iter().map(|span| span.len).collect();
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
