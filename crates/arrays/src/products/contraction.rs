//! Blocked tensor contraction: the distributed form of matrix multiplication.
//!
//! Both arrays are rechunked so that their blocks match. Each task multiplies a few pairs of blocks, and adds the
//! partial sum of the preceding pairs. The arrays are not reshaped: each block is viewed as a matrix or a batch of
//! them.

use std::sync::Arc;

use futures::future::BoxFuture;
use smallvec::SmallVec;
use starling_client::Cluster;
use starling_kernels::{Chunk, Dims, KernelError, with_element};
use starling_macros::task;
use starling_runtime::task::Future;

use super::matrices::{ProductAxes, sum_of_blocks, sum_of_products};
use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::grid::{Cuts, Grid};
use crate::node::rechunk::rechunk_to;
use crate::node::{Algorithm, Materialized, Node, NodeKind};
use crate::sizes::split_chunks;
use crate::sorting::blocks::{FAN_IN, tree_reduce};
use crate::view::View;

/// The number of pairs of blocks that a task multiplies.
const PAIRS_PER_TASK: usize = 4;

/// The target number of concurrent tasks.
const TARGET_PARALLELISM: usize = 64;

/// Contracts two arrays. The result has the batch axes, then the row axes, then the column axes. No input or output
/// block has more than `elements`.
///
/// # Errors
/// If the arrays have different types.
pub(super) fn contract_nodes(
    left: &Arc<Node>,
    right: &Arc<Node>,
    axes: &ProductAxes,
    elements: usize,
) -> Result<Node, BuildError> {
    let dtype = left.dtype;
    if right.dtype != dtype {
        return Err(BuildError::DType { expected: dtype, found: right.dtype });
    }
    let cuts = |node: &Arc<Node>, order: &[usize]| order.iter().map(|axis| node.grid.axes[*axis].clone()).collect();
    let (left_cuts, right_cuts): (Vec<Cuts>, Vec<Cuts>) = (cuts(left, &axes.left), cuts(right, &axes.right));
    let (stack, summed) = (axes.stack, axes.summed);
    let rows = left_cuts.len() - stack - summed;
    // Shared axes use the chunks of the larger array, which is the most expensive to transfer.
    let is_left_larger = left.nbytes() >= right.nbytes();
    let shared = |left: &Cuts, right: &Cuts| if is_left_larger { left.clone() } else { right.clone() };
    let side = |cuts: Cuts, parts: [bool; 3]| ProductAxis { len: cuts.len().max(1), cuts, parts };
    let mut sides: Vec<ProductAxis> = Vec::with_capacity(stack + rows + right_cuts.len());
    sides.extend(
        left_cuts.iter().zip(&right_cuts).take(stack).map(|(left, right)| side(shared(left, right), [true; 3])),
    );
    sides.extend(left_cuts[stack..stack + rows].iter().map(|cuts| side(cuts.clone(), [true, false, true])));
    sides.extend(right_cuts[stack + summed..].iter().map(|cuts| side(cuts.clone(), [false, true, true])));
    let result = sides.len();
    let inner = left_cuts[stack + rows..].iter().zip(&right_cuts[stack..]);
    sides.extend(inner.map(|(left, right)| side(shared(left, right), [true, true, false])));
    shrink_blocks(&mut sides, elements);

    let cuts: Vec<Cuts> = sides.iter().map(|side| fit_chunks(&side.cuts, side.len)).collect();
    let (result, inner) = (grid(&cuts[..result]), grid(&cuts[result..]));
    let of_left = || result.axes[..stack + rows].iter().chain(&inner.axes);
    let of_right = || result.axes[..stack].iter().chain(&inner.axes).chain(&result.axes[stack + rows..]);
    let (left, left_order) = strip_permutation(left, &axes.left);
    let (right, right_order) = strip_permutation(right, &axes.right);
    let (left_grid, right_grid) = (input_grid(of_left(), &left_order), input_grid(of_right(), &right_order));
    let first = rechunk_to(&left, left_grid);
    // The product of an array and its own transpose needs its blocks only once.
    let is_same = Arc::ptr_eq(&left, &right) && first.grid == right_grid;
    let second = if is_same { Arc::clone(&first) } else { rechunk_to(&right, right_grid) };
    let axes = ProductAxes { left: left_order, right: right_order, stack, summed };
    let algorithm = Arc::new(Contraction { axes, result: result.clone(), inner });
    Ok(Node { dtype, grid: result, kind: NodeKind::Submitted { inputs: vec![first, second], algorithm } })
}

/// An axis of a product.
struct ProductAxis {
    cuts: Cuts,
    /// The length of a block.
    len: usize,
    /// Whether the left input, the right input and the result have the axis.
    parts: [bool; 3],
}

/// Shrinks the blocks until none has more than `elements`, keeping them roughly square.
fn shrink_blocks(sides: &mut [ProductAxis], elements: usize) {
    let elements = elements.max(1);
    loop {
        let size = |part: usize| {
            let own = sides.iter().filter(|side| side.parts[part]);
            own.fold(1_usize, |size, side| size.saturating_mul(side.len))
        };
        let (size, part) = (0..3).map(|part| (size(part), part)).max().unwrap_or_default();
        let own = sides.iter_mut().filter(|side| side.parts[part]);
        let Some(longest) = own.max_by_key(|side| side.len).filter(|_| size > elements) else { return };
        let enough = (longest.len as u128 * elements as u128 / size as u128) as usize;
        longest.len = enough.max(longest.len / 2).max(1);
    }
}

/// Chunks of at most `most` indices. The current chunks are kept unless they are too long or much shorter.
pub(crate) fn fit_chunks(cuts: &Cuts, most: usize) -> Cuts {
    let longest = cuts.longest();
    if longest > most {
        return split_chunks(cuts, most);
    }
    if longest.saturating_mul(4) >= most.min(cuts.len()) {
        return cuts.clone();
    }
    let count = cuts.len().div_ceil(most).max(1);
    Cuts::regular(cuts.len(), cuts.len().div_ceil(count))
}

fn grid(cuts: &[Cuts]) -> Grid {
    Grid { axes: cuts.iter().cloned().collect() }
}

/// The grid of an input, from its chunks in contraction order.
fn input_grid<'a>(cuts: impl Iterator<Item = &'a Cuts>, order: &[usize]) -> Grid {
    let mut axes: SmallVec<[Cuts; 4]> = order.iter().map(|_| Cuts::whole(0)).collect();
    for (axis, cuts) in order.iter().zip(cuts) {
        axes[*axis] = cuts.clone();
    }
    Grid { axes }
}

/// Looks through a view that only permutes axes, so that blocks need not be copied. Returns the base array, and `order`
/// in terms of its axes.
fn strip_permutation(node: &Arc<Node>, order: &[usize]) -> (Arc<Node>, Dims) {
    if let NodeKind::View { input, view } = &node.kind
        && let Some(own) = base_axis_order(view, &input.shape())
    {
        return (Arc::clone(input), order.iter().map(|axis| own[*axis]).collect());
    }
    (Arc::clone(node), order.into())
}

/// The base axis for each axis of a view; `None` unless the view is a pure permutation.
fn base_axis_order(view: &View, base: &[usize]) -> Option<Dims> {
    if view.axes.len() != view.shape.len() {
        return None;
    }
    let axes = view.shape.iter().enumerate().map(|(axis, len)| {
        let is_same = |own: &usize| {
            let indices = view.axes[*own];
            indices.axis == Some(axis as u8) && (indices.start, indices.step) == (0, 1) && base[*own] == *len
        };
        (0..view.axes.len()).find(is_same)
    });
    axes.collect()
}

/// The task graph of a contraction.
struct Contraction {
    axes: ProductAxes,
    result: Grid,
    /// The chunks of the contracted axes.
    inner: Grid,
}

impl Contraction {
    /// The number of multiplication tasks per output block, and the number of independent chains that they form.
    fn steps(&self) -> (usize, usize) {
        let steps = self.inner.count().div_ceil(PAIRS_PER_TASK);
        (steps, (TARGET_PARALLELISM / self.result.count().max(1)).clamp(1, steps))
    }

    /// The left and right block for an output block and a position along the contracted axes.
    fn pair(&self, inputs: [&Materialized; 2], result: usize, inner: usize) -> (Future<AnyBlock>, Future<AnyBlock>) {
        let (result, inner) = (self.result.position(result), self.inner.position(inner));
        let [left, right] = inputs;
        let rows = self.axes.left.len() - self.axes.summed;
        let (own, columns) = result.split_at(rows);
        let of_right = own[..self.axes.stack].iter().chain(&inner).chain(columns);
        (block(left, &self.axes.left, own.iter().chain(&inner)), block(right, &self.axes.right, of_right))
    }
}

/// The block at a position that is given in contraction order.
fn block<'a>(held: &Materialized, order: &[usize], at: impl Iterator<Item = &'a usize>) -> Future<AnyBlock> {
    let mut position = Dims::from_elem(0, order.len());
    for (axis, at) in order.iter().zip(at) {
        position[*axis] = *at;
    }
    held.blocks[held.grid.number(&position)].clone()
}

impl Algorithm for Contraction {
    fn name(&self) -> String {
        "multiply matrices".to_owned()
    }

    fn tasks(&self, _: &[&Grid]) -> usize {
        let (steps, mut sums) = self.steps();
        let mut tasks = steps;
        while sums > 1 {
            tasks += sums / FAN_IN + usize::from(sums % FAN_IN > 1);
            sums = sums.div_ceil(FAN_IN);
        }
        self.result.count() * tasks
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let [left, right] = &inputs[..] else { unreachable!("a product has two inputs") };
        let (steps, sums) = self.steps();
        let blocks = (0..self.result.count()).filter_map(|result| {
            let shape: Dims = self.result.spans(result).iter().map(|span| span.len).collect();
            let sums = (0..sums).filter_map(|sum| {
                let steps = sum * steps / sums..(sum + 1) * steps / sums;
                steps.fold(None, |before: Option<Future<AnyBlock>>, step| {
                    let inner = step * PAIRS_PER_TASK..self.inner.count().min((step + 1) * PAIRS_PER_TASK);
                    let (left, right): (Vec<_>, Vec<_>) =
                        inner.map(|inner| self.pair([left, right], result, inner)).unzip();
                    let before: Vec<_> = before.into_iter().collect();
                    Some(cluster.submit(multiply::task(before, left, right, &self.axes, &shape)))
                })
            });
            tree_reduce(sums.collect(), FAN_IN, |sums| cluster.submit(add::task(sums)))
        });
        let blocks = blocks.collect();
        Box::pin(std::future::ready(Ok(blocks)))
    }
}

/// Multiplies pairs of blocks, and adds the preceding partial sum if there is one.
#[task(crate = starling_runtime, json = false)]
fn multiply(
    before: &[Arc<AnyBlock>],
    left: &[Arc<AnyBlock>],
    right: &[Arc<AnyBlock>],
    axes: &ProductAxes,
    shape: &Dims,
) -> Result<AnyBlock, KernelError> {
    let pairs: Vec<(&Chunk, &Chunk)> = left.iter().zip(right).map(|(left, right)| (&left.0, &right.0)).collect();
    let Some((first, _)) = pairs.first() else { return Err(KernelError::Empty("a product")) };
    let before = before.first().map(|before| &before.0);
    with_element!(first.dtype(), T => sum_of_products::<T>(before, &pairs, axes, shape)).map(AnyBlock)
}

/// Adds partial sums.
#[task(crate = starling_runtime, json = false)]
fn add(sums: &[Arc<AnyBlock>]) -> Result<AnyBlock, KernelError> {
    let sums: Vec<&Chunk> = sums.iter().map(|sum| &sum.0).collect();
    let Some(first) = sums.first() else { return Err(KernelError::Empty("a sum of blocks")) };
    with_element!(first.dtype(), T => sum_of_blocks::<T>(&sums)).map(AnyBlock)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sides(lens: [usize; 3], elements: usize) -> Vec<usize> {
        let parts = [[true, false, true], [false, true, true], [true, true, false]];
        let side = |(len, parts)| ProductAxis { cuts: Cuts::whole(len), len, parts };
        let mut sides: Vec<ProductAxis> = lens.into_iter().zip(parts).map(side).collect();
        shrink_blocks(&mut sides, elements);
        sides.into_iter().map(|side| side.len).collect()
    }

    #[test]
    fn blocks_are_square_where_axes_allow_it() {
        assert_eq!(sides([8192, 8192, 8192], 2048 * 2048), [2048; 3]);
        // The product of a long matrix with its transpose, and with a small one.
        assert_eq!(sides([64, 64, 10_000_000], 1 << 22), [64, 64, 1 << 16]);
        assert_eq!(sides([10_000_000, 64, 64], 1 << 22), [1 << 16, 64, 64]);
        assert!(sides([1 << 20, 1 << 20, 1], 1 << 22).iter().product::<usize>() <= 1 << 22);
    }

    #[test]
    fn current_chunks_are_kept_unless_too_long_or_much_too_short() {
        assert_eq!(fit_chunks(&Cuts::regular(9000, 1500), 2048), Cuts::regular(9000, 1500));
        assert_eq!(fit_chunks(&Cuts::regular(9000, 100), 2048), Cuts::regular(9000, 1800));
        assert_eq!(fit_chunks(&Cuts::regular(9000, 3000), 2048), Cuts::regular(9000, 1500));
        assert_eq!(fit_chunks(&Cuts::regular(90, 30), 2048), Cuts::regular(90, 30));
        assert_eq!(fit_chunks(&Cuts::whole(0), 1), Cuts::whole(0));
    }
}
