//! Blocked tensor contraction: the distributed form of matrix multiplication.
//!
//! Both arrays are rechunked so that their blocks match. Each task multiplies a few pairs of blocks, and adds the
//! partial sum of the preceding pairs. The arrays are not reshaped: each block is viewed as a matrix or a batch of
//! them.

use std::iter::repeat_n;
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
/// block has more than `max_elements`.
///
/// # Errors
/// If the arrays have different types.
pub(super) fn contract_nodes(
    left: &Arc<Node>,
    right: &Arc<Node>,
    axes: &ProductAxes,
    max_elements: usize,
) -> Result<Node, BuildError> {
    let dtype = left.dtype;
    if right.dtype != dtype {
        return Err(BuildError::DType { expected: dtype, found: right.dtype });
    }
    let chunks = |node: &Arc<Node>, order: &[usize]| order.iter().map(|axis| node.grid.axes[*axis].clone()).collect();
    let (left_chunks, right_chunks): (Vec<Cuts>, Vec<Cuts>) = (chunks(left, &axes.left), chunks(right, &axes.right));
    let (batch_ndim, contracted_ndim) = (axes.stack, axes.summed);
    let row_ndim = left_chunks.len() - batch_ndim - contracted_ndim;
    // Shared axes use the chunks of the larger array, which is the most expensive to transfer.
    let is_left_larger = left.nbytes() >= right.nbytes();
    let shared_chunks = |left: &Cuts, right: &Cuts| if is_left_larger { left.clone() } else { right.clone() };
    let product_axis = |chunks: Cuts, used_by: [bool; 3]| ProductAxis { len: chunks.len().max(1), chunks, used_by };
    let mut product_axes: Vec<ProductAxis> = Vec::with_capacity(batch_ndim + row_ndim + right_chunks.len());
    product_axes.extend(
        left_chunks
            .iter()
            .zip(&right_chunks)
            .take(batch_ndim)
            .map(|(left, right)| product_axis(shared_chunks(left, right), [true; 3])),
    );
    product_axes.extend(
        left_chunks[batch_ndim..batch_ndim + row_ndim]
            .iter()
            .map(|chunks| product_axis(chunks.clone(), [true, false, true])),
    );
    product_axes.extend(
        right_chunks[batch_ndim + contracted_ndim..]
            .iter()
            .map(|chunks| product_axis(chunks.clone(), [false, true, true])),
    );
    let result = product_axes.len();
    let inner = left_chunks[batch_ndim + row_ndim..].iter().zip(&right_chunks[batch_ndim..]);
    product_axes.extend(inner.map(|(left, right)| product_axis(shared_chunks(left, right), [true, true, false])));
    shrink_blocks(&mut product_axes, max_elements);

    let chunks: Vec<Cuts> =
        product_axes.iter().map(|product_axis| fit_chunks(&product_axis.chunks, product_axis.len)).collect();
    let (result, inner) = (grid(&chunks[..result]), grid(&chunks[result..]));
    let left_axes = || result.axes[..batch_ndim + row_ndim].iter().chain(&inner.axes);
    let right_axes =
        || result.axes[..batch_ndim].iter().chain(&inner.axes).chain(&result.axes[batch_ndim + row_ndim..]);
    let (left, left_order) = strip_permutation(left, &axes.left);
    let (right, right_order) = strip_permutation(right, &axes.right);
    let (left_grid, right_grid) = (input_grid(left_axes(), &left_order), input_grid(right_axes(), &right_order));
    let first = rechunk_to(&left, left_grid);
    // The product of an array and its own transpose needs its blocks only once.
    let is_same = Arc::ptr_eq(&left, &right) && first.grid == right_grid;
    let second = if is_same { Arc::clone(&first) } else { rechunk_to(&right, right_grid) };
    let axes = ProductAxes { left: left_order, right: right_order, stack: batch_ndim, summed: contracted_ndim };
    let algorithm = Arc::new(Contraction { axes, result: result.clone(), inner });
    Ok(Node { dtype, grid: result, kind: NodeKind::Submitted { inputs: vec![first, second], algorithm } })
}

/// An axis of a product.
struct ProductAxis {
    chunks: Cuts,
    /// The length of a block.
    len: usize,
    /// Whether the left input, the right input and the result have the axis.
    used_by: [bool; 3],
}

/// Shrinks the blocks until none has more than `max_elements`, keeping them roughly square.
fn shrink_blocks(product_axes: &mut [ProductAxis], max_elements: usize) {
    let max_elements = max_elements.max(1);
    loop {
        let size = |operand: usize| {
            let operand_axes = product_axes.iter().filter(|product_axis| product_axis.used_by[operand]);
            operand_axes.fold(1_usize, |size, product_axis| size.saturating_mul(product_axis.len))
        };
        let (size, operand) = (0..3).map(|operand| (size(operand), operand)).max().unwrap_or_default();
        let operand_axes = product_axes.iter_mut().filter(|product_axis| product_axis.used_by[operand]);
        let Some(longest) = operand_axes.max_by_key(|product_axis| product_axis.len).filter(|_| size > max_elements)
        else {
            return;
        };
        let fitting_len = (longest.len as u128 * max_elements as u128 / size as u128) as usize;
        longest.len = fitting_len.max(longest.len / 2).max(1);
    }
}

/// Chunks of at most `max_len` indices. The current chunks are kept unless they are too long or much shorter.
pub(crate) fn fit_chunks(chunks: &Cuts, max_len: usize) -> Cuts {
    let longest = chunks.longest();
    if longest > max_len {
        return split_chunks(chunks, max_len);
    }
    if longest.saturating_mul(4) >= max_len.min(chunks.len()) {
        return chunks.clone();
    }
    let count = chunks.len().div_ceil(max_len).max(1);
    Cuts::regular(chunks.len(), chunks.len().div_ceil(count))
}

fn grid(chunks: &[Cuts]) -> Grid {
    Grid { axes: chunks.iter().cloned().collect() }
}

/// The grid of an input, from its chunks in contraction order.
fn input_grid<'a>(chunks: impl Iterator<Item = &'a Cuts>, order: &[usize]) -> Grid {
    let mut axes: SmallVec<Cuts, 4> = order.iter().map(|_| Cuts::whole(0)).collect();
    for (axis, chunks) in order.iter().zip(chunks) {
        axes[*axis] = chunks.clone();
    }
    Grid { axes }
}

/// Looks through a view that only permutes axes, so that blocks need not be copied. Returns the base array, and `order`
/// in terms of its axes.
fn strip_permutation(node: &Arc<Node>, order: &[usize]) -> (Arc<Node>, Dims) {
    if let NodeKind::View { input, view } = &node.kind
        && let Some(base_axes) = base_axis_order(view, &input.shape())
    {
        return (Arc::clone(input), order.iter().map(|axis| base_axes[*axis]).collect());
    }
    (Arc::clone(node), order.into())
}

/// The base axis for each axis of a view; `None` unless the view is a pure permutation.
fn base_axis_order(view: &View, base: &[usize]) -> Option<Dims> {
    if view.axes.len() != view.shape.len() {
        return None;
    }
    let axes = view.shape.iter().enumerate().map(|(axis, len)| {
        let is_same = |base_axis: &usize| {
            let indices = view.axes[*base_axis];
            indices.axis == Some(axis as u8) && (indices.start, indices.step) == (0, 1) && base[*base_axis] == *len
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
        let (left_position, columns) = result.split_at(rows);
        let right_position = left_position[..self.axes.stack].iter().chain(&inner).chain(columns);
        (
            block(left, &self.axes.left, left_position.iter().chain(&inner)),
            block(right, &self.axes.right, right_position),
        )
    }
}

/// The block at a position that is given in contraction order.
fn block<'a>(input: &Materialized, order: &[usize], indices: impl Iterator<Item = &'a usize>) -> Future<AnyBlock> {
    let mut position = Dims::from_iter(repeat_n(0, order.len()));
    for (axis, index) in order.iter().zip(indices) {
        position[*axis] = *index;
    }
    input.blocks[input.grid.number(&position)].clone()
}

impl Algorithm for Contraction {
    fn name(&self) -> String {
        "multiply matrices".to_owned()
    }

    fn tasks(&self, _: &[&Grid]) -> usize {
        let (steps, mut chains) = self.steps();
        let mut tasks = steps;
        while chains > 1 {
            tasks += chains / FAN_IN + usize::from(chains % FAN_IN > 1);
            chains = chains.div_ceil(FAN_IN);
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
                steps.fold(None, |partial_sum: Option<Future<AnyBlock>>, step| {
                    let inner = step * PAIRS_PER_TASK..self.inner.count().min((step + 1) * PAIRS_PER_TASK);
                    let (left, right): (Vec<_>, Vec<_>) =
                        inner.map(|inner| self.pair([left, right], result, inner)).unzip();
                    let partial_sum: Vec<_> = partial_sum.into_iter().collect();
                    Some(cluster.submit(multiply::task(partial_sum, left, right, &self.axes, &shape)))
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

    fn product_axes(lens: [usize; 3], max_elements: usize) -> Vec<usize> {
        let used_by = [[true, false, true], [false, true, true], [true, true, false]];
        let product_axis = |(len, used_by)| ProductAxis { chunks: Cuts::whole(len), len, used_by };
        let mut product_axes: Vec<ProductAxis> = lens.into_iter().zip(used_by).map(product_axis).collect();
        shrink_blocks(&mut product_axes, max_elements);
        product_axes.into_iter().map(|product_axis| product_axis.len).collect()
    }

    #[test]
    fn blocks_are_square_where_axes_allow_it() {
        assert_eq!(product_axes([8192, 8192, 8192], 2048 * 2048), [2048; 3]);
        // The product of a long matrix with its transpose, and with a small one.
        assert_eq!(product_axes([64, 64, 10_000_000], 1 << 22), [64, 64, 1 << 16]);
        assert_eq!(product_axes([10_000_000, 64, 64], 1 << 22), [1 << 16, 64, 64]);
        assert!(product_axes([1 << 20, 1 << 20, 1], 1 << 22).iter().product::<usize>() <= 1 << 22);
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
