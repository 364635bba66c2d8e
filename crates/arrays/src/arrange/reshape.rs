//! Arrays in another shape, without blocks that grow.
//!
//! Both shapes are taken apart into groups of axes with the same number of elements, such as the last two of `[365,
//! 721, 1440]` and the last one of `[365, 1_038_240]`. The axes of each group are first joined into one, which is then
//! split. Joining and splitting only give each block another shape: the blocks are first cut so that each is one run of
//! its group's elements. Axes that stay the same keep their blocks.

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

/// The elements in the same order, in another shape.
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

/// The lengths of the axes that have several indices.
fn long_axes(shape: &[usize]) -> Dims {
    shape.iter().copied().filter(|len| *len != 1).collect()
}

/// The view with other axes of length 1. The long axes of both shapes are the same.
fn resized(from: &[usize], to: &[usize]) -> View {
    let mut long = (0_u8..).zip(to).filter(|(_, len)| **len != 1).map(|(axis, _)| axis);
    let axes = from.iter().map(|len| match len {
        1 => ViewAxis { axis: None, start: 0, step: 0 },
        _ => ViewAxis { axis: long.next(), start: 0, step: 1 },
    });
    View { axes: axes.collect(), shape: to.into() }
}

/// Neighbouring axes of two shapes that have the same number of elements.
struct Group {
    from: Range<usize>,
    to: Range<usize>,
}

/// The smallest groups. Both shapes have the same number of elements, and no axis of length 0 or 1.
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

/// The array with one axis for each group.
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

/// The array of shape `to`. It now has one axis for each group.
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

/// True if each block is one run of the elements in their order: its first axes have one index each, and its last ones
/// are whole.
fn is_run(cuts: &[Cuts]) -> bool {
    cuts.iter().skip_while(|cuts| cuts.longest() <= 1).skip(1).all(|cuts| cuts.count() == 1)
}

/// Blocks that are runs of at most this number of elements, and at least about half as many.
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

/// The cuts between the blocks of `runs` in the order of all elements.
fn run_cuts(runs: &Grid) -> Cuts {
    if let [cuts] = runs.axes.as_slice() {
        return cuts.clone();
    }
    let len = |number: usize| runs.spans(number).iter().map(|span| span.len).product::<usize>();
    Cuts::of_lengths((0..runs.count()).map(len))
}

/// The blocks of an array of this shape whose elements lie between `cuts`, if each of them has whole rows.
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

/// The array with blocks `before`, each of which gets the shape of that with the same number in `after`.
fn block_by_block(node: &Arc<Node>, before: Grid, after: Grid) -> Arc<Node> {
    let input = in_grid(node, before);
    let kind = if is_run(&input.grid.axes) {
        NodeKind::Reshaped { input }
    } else {
        NodeKind::Submitted { inputs: vec![input], algorithm: Arc::new(BlockShapes { grid: after.clone() }) }
    };
    Arc::new(Node { dtype: node.dtype, grid: after, kind })
}

/// Gives each block another shape, where blocks are not runs of all elements.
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

/// A block in another shape.
#[task(crate = starling_runtime, json = false)]
fn in_shape(block: &AnyBlock, shape: &Dims) -> Result<AnyBlock, KernelError> {
    block.0.reshaped(shape).map(AnyBlock)
}
