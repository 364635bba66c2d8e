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
use crate::node::rechunk::{in_grid, unshared};
use crate::node::views::{check_axes, viewed};
use crate::node::{Algorithm, Held, Node, NodeKind};
use crate::sizes::bounded;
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
        let grid = bounded(Grid::whole(shape), &[], node.grid.largest());
        return Ok(Node { dtype: node.dtype, grid, kind: NodeKind::Full(value) });
    }
    let (long, wanted) = (long_axes(&from), long_axes(shape));
    if long == wanted {
        return Ok(viewed(node, resized(&from, shape)));
    }
    let groups = groups(&long, &wanted);
    let squeezed = if long == from { Arc::clone(node) } else { Arc::new(viewed(node, resized(&from, &long))) };
    let split = split(joined(squeezed, &groups), &groups, &wanted);
    Ok(if wanted.as_slice() == shape { unshared(split) } else { viewed(&split, resized(&wanted, shape)) })
}

/// The shape without axes of length 1.
fn long_axes(shape: &[usize]) -> Dims {
    shape.iter().copied().filter(|len| *len != 1).collect()
}

/// The view that only adds or removes axes of length 1. Both shapes must agree in all other axes.
fn resized(from: &[usize], to: &[usize]) -> View {
    let mut long = (0_u8..).zip(to).filter(|(_, len)| **len != 1).map(|(axis, _)| axis);
    let axes = from.iter().map(|len| match len {
        1 => ViewAxis { axis: None, start: 0, step: 0 },
        _ => ViewAxis { axis: long.next(), start: 0, step: 1 },
    });
    View { axes: axes.collect(), shape: to.into() }
}

/// Adjacent axes of the old and the new shape that have the same number of elements.
struct Group {
    from: Range<usize>,
    to: Range<usize>,
}

/// Finds the smallest groups. The shapes must have equal size, and no axis of length 0 or 1.
fn groups(from: &[usize], to: &[usize]) -> Vec<Group> {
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
        groups.push(Group { from: first.0..left, to: first.1..right });
    }
    groups
}

/// Merges the axes of each group into one.
fn joined(node: Arc<Node>, groups: &[Group]) -> Arc<Node> {
    if groups.iter().all(|group| group.from.len() == 1) {
        return node;
    }
    let (mut before, mut after) = (Grid::default(), Grid::default());
    for group in groups {
        let cuts = &node.grid.axes[group.from.clone()];
        let shape: Dims = cuts.iter().map(Cuts::len).collect();
        let elements: usize = cuts.iter().map(Cuts::longest).product();
        let runs = if is_run(cuts) { Grid { axes: cuts.into() } } else { runs(&shape, elements) };
        after.axes.push(run_cuts(&runs));
        before.axes.extend(runs.axes);
    }
    block_by_block(&node, before, after)
}

/// Splits each group's single axis into the axes of the shape `to`.
fn split(node: Arc<Node>, groups: &[Group], to: &[usize]) -> Arc<Node> {
    if groups.iter().all(|group| group.to.len() == 1) {
        return node;
    }
    let (mut before, mut after) = (Grid::default(), Grid::default());
    for (group, cuts) in groups.iter().zip(&node.grid.axes) {
        let shape = &to[group.to.clone()];
        let runs = rows(cuts, shape).unwrap_or_else(|| runs(shape, cuts.longest()));
        before.axes.push(run_cuts(&runs));
        after.axes.extend(runs.axes);
    }
    block_by_block(&node, before, after)
}

/// True if each block is contiguous in C order: it has length 1 along leading axes, and spans trailing axes fully.
fn is_run(cuts: &[Cuts]) -> bool {
    cuts.iter().skip_while(|cuts| cuts.longest() <= 1).skip(1).all(|cuts| cuts.count() == 1)
}

/// Contiguous blocks of at most `elements`, and at least about half as many.
fn runs(shape: &[usize], elements: usize) -> Grid {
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
fn run_cuts(runs: &Grid) -> Cuts {
    if let [cuts] = runs.axes.as_slice() {
        return cuts.clone();
    }
    let len = |number: usize| runs.spans(number).iter().map(|span| span.len).product::<usize>();
    Cuts::of_lengths((0..runs.count()).map(len))
}

/// Converts flat block boundaries to a grid for `shape`; `None` unless each block consists of complete rows.
fn rows(cuts: &Cuts, shape: &[usize]) -> Option<Grid> {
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
fn block_by_block(node: &Arc<Node>, before: Grid, after: Grid) -> Arc<Node> {
    let input = in_grid(node, before);
    let kind = if is_run(&input.grid.axes) {
        NodeKind::Reshaped { input }
    } else {
        NodeKind::Submitted { inputs: vec![input], algorithm: Arc::new(BlockShapes { grid: after.clone() }) }
    };
    Arc::new(Node { dtype: node.dtype, grid: after, kind })
}

/// Reshapes each block separately, for blocks that are not contiguous in the array as a whole.
struct BlockShapes {
    /// The blocks of the result.
    grid: Grid,
}

impl Algorithm for BlockShapes {
    fn name(&self) -> String {
        "reshape".to_owned()
    }

    fn tasks(&self, _: &[&Grid]) -> usize {
        self.grid.count()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Held>,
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
