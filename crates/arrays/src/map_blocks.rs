//! `map_blocks` and `map_overlap`: user closures over blocks.
//!
//! A closure takes and returns a block. Its task first runs the fused operations that produce the input block, which is
//! fully in memory before the closure starts. The result is always materialized, so later operations run in other
//! tasks.

use std::error::Error;
use std::iter::repeat_n;
use std::sync::Arc;

use starling_kernels::{Dims, Element};
use starling_runtime::task::items::{FnRef, Param, PlainFn, TaskClosure};
use starling_runtime::value::CodecError;

use crate::arrange::{PadMode, pad_edge_blocks};
use crate::block::Block;
use crate::error::BuildError;
use crate::grid::Grid;
use crate::handle::Array;
use crate::node::rechunk::rechunk_to;
use crate::node::views::broadcast_node;
use crate::node::{Node, NodeKind};

/// The result of a closure on blocks: a [`Block`], or a `Result` of one, whose error fails the computation.
#[diagnostic::on_unimplemented(
    message = "a closure on blocks cannot return `{Self}`",
    label = "not a `Block`",
    note = "an ndarray becomes a block by `Block::from(array)`"
)]
pub trait BlockResult: 'static {
    /// The type of the block's elements.
    type Element: Element;
}

impl<U: Element> BlockResult for Block<U> {
    type Element = U;
}

impl<U: Element, E: Into<Box<dyn Error + Send + Sync>> + 'static> BlockResult for Result<Block<U>, E> {
    type Element = U;
}

/// A serialized closure, and its name.
struct BlockFunction {
    reference: Result<FnRef, CodecError>,
    name: String,
}

impl BlockFunction {
    fn of<P, R>(function: &PlainFn<P, R>) -> BlockFunction {
        BlockFunction { reference: function.reference(), name: function.name().to_owned() }
    }

    /// Builds the node that applies the closure to each block, extended by `overlap` on both sides of each axis.
    fn build_node<R: BlockResult>(self, inputs: Vec<Arc<Node>>, grid: Grid, overlap: Dims) -> Result<Node, BuildError> {
        let kind = NodeKind::Blocks { inputs, function: self.reference?, name: self.name, overlap, trims: true };
        Ok(Node { dtype: R::Element::DTYPE, grid, kind })
    }
}

/// An overlap of 0 along every axis.
fn no_overlap(grid: &Grid) -> Dims {
    Dims::from_iter(repeat_n(0, grid.axes.len()))
}

/// Closures on blocks.
impl<T: Element> Array<T> {
    /// Applies a closure to each block. It must preserve the block's shape, but may change the element type.
    ///
    /// The closure sees one block at a time, so unless it is elementwise, the result depends on the array's
    /// [blocks](crate::AnyArray::grid). Use [`rechunk`](Array::rechunk) to put related elements into one block.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use ndarray::Axis;
    /// use starling_arrays::{Array, Block, Blocks};
    ///
    /// # fn run(x: Array<f64>) {
    /// let rows = x.rechunk(Blocks::Whole(vec![1]));
    /// let centred = rows.map_blocks(task!(|block: &Block<f64>| {
    ///     let mut rows = block.view().to_owned();
    ///     for mut row in rows.axis_iter_mut(Axis(0)) {
    ///         let mean = row.mean().unwrap_or_default();
    ///         row -= mean;
    ///     }
    ///     Block::from(rows)
    /// }));
    /// # }
    /// ```
    #[track_caller]
    pub fn map_blocks<P, R>(&self, f: impl TaskClosure<(P,), R>) -> Array<R::Element>
    where
        P: Param<Item = Block<T>>,
        R: BlockResult,
    {
        let function = BlockFunction::of(&f.into_task());
        Array::from_untyped(self.derive(&[], |node, _| {
            function.build_node::<R>(vec![Arc::clone(node)], node.grid.clone(), no_overlap(&node.grid))
        }))
    }

    /// Applies a closure that changes the shape of each block: block `n` of `grid` is the result for block `n` of the
    /// array, in C order.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use starling_arrays::{Array, Block, Cuts};
    ///
    /// # fn run(x: Array<f64>) {
    /// // The first and the last row of each block.
    /// let mut grid = x.grid().clone();
    /// grid.axes[0] = Cuts::of_lengths(vec![2; grid.axes[0].count()]);
    /// let ends = x.map_blocks_to(&grid, task!(|block: &Block<f64>| {
    ///     let rows = block.view();
    ///     Block::from(rows.select(ndarray::Axis(0), &[0, rows.shape()[0] - 1]))
    /// }));
    /// # }
    /// ```
    #[track_caller]
    pub fn map_blocks_to<P, R>(&self, grid: &Grid, f: impl TaskClosure<(P,), R>) -> Array<R::Element>
    where
        P: Param<Item = Block<T>>,
        R: BlockResult,
    {
        let function = BlockFunction::of(&f.into_task());
        Array::from_untyped(self.derive(&[], |node, _| {
            let (found, expected) = (node.grid.count(), grid.count());
            if found != expected {
                return Err(BuildError::Shape(format!(
                    "the array has {found} blocks and the result {expected}: a closure returns one block per input \
                     block"
                )));
            }
            function.build_node::<R>(vec![Arc::clone(node)], grid.clone(), no_overlap(grid))
        }))
    }

    /// Applies a closure to the corresponding blocks of two arrays. `other` is broadcast and rechunked to match this
    /// array. The closure must preserve the block's shape.
    ///
    /// If the closure needs the position of its block, pass an array of indices as `other`.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use starling_arrays::{Array, Block};
    ///
    /// # fn run(x: Array<f64>, weights: Array<f32>) {
    /// let weighted = x.map_blocks_with(&weights, task!(|x: &Block<f64>, weights: &Block<f32>| {
    ///     Block::from(&x.view() * &weights.view().mapv(f64::from))
    /// }));
    /// # }
    /// ```
    #[track_caller]
    pub fn map_blocks_with<U, P, Q, R>(&self, other: &Array<U>, f: impl TaskClosure<(P, Q), R>) -> Array<R::Element>
    where
        U: Element,
        P: Param<Item = Block<T>>,
        Q: Param<Item = Block<U>>,
        R: BlockResult,
    {
        let function = BlockFunction::of(&f.into_task());
        Array::from_untyped(self.derive(&[other.untyped()], |node, others| {
            let other = Arc::new(broadcast_node(&others[0], &node.shape())?);
            let inputs = vec![Arc::clone(node), rechunk_to(&other, node.grid.clone())];
            function.build_node::<R>(inputs, node.grid.clone(), no_overlap(&node.grid))
        }))
    }

    /// Applies a closure to each block extended by a halo of `depth` elements on both sides of each axis. The halo
    /// comes from the adjacent blocks, and from padding by `mode` at the edges of the array. With `None`, edges are not
    /// padded.
    ///
    /// The closure returns either the extended shape, from which the halo is trimmed, or the shape of the block itself.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use ndarray::Array1;
    /// use starling_arrays::{Array, Block, PadMode};
    ///
    /// # fn run(x: Array<f64>) {
    /// let smooth = x.map_overlap([1], PadMode::Edge, task!(|block: &Block<f64>| {
    ///     let means = block.as_slice().windows(3).map(|three| three.iter().sum::<f64>() / 3.0);
    ///     Block::from(Array1::from_iter(means))
    /// }));
    /// # }
    /// ```
    #[track_caller]
    pub fn map_overlap<P, R>(
        &self,
        depth: impl AsRef<[usize]>,
        mode: impl Into<Option<PadMode>>,
        f: impl TaskClosure<(P,), R>,
    ) -> Array<R::Element>
    where
        P: Param<Item = Block<T>>,
        R: BlockResult,
    {
        let (function, mode) = (BlockFunction::of(&f.into_task()), mode.into());
        Array::from_untyped(self.derive(&[], |node, _| {
            let (depth, axes) = (depth.as_ref(), node.grid.axes.len());
            if depth.len() != axes {
                return Err(BuildError::Shape(format!(
                    "the depth {depth:?} does not fit: pass one for each of {axes} axes"
                )));
            }
            let input = match mode {
                Some(mode) => Arc::new(pad_edge_blocks(node, depth, mode)?),
                None => Arc::clone(node),
            };
            function.build_node::<R>(vec![input], node.grid.clone(), depth.into())
        }))
    }
}

#[cfg(test)]
mod tests {
    use ndarray::{ArrayD, Axis, IxDyn};
    use starling_client::Cluster;

    use super::*;
    use crate::grid::Cuts;

    macro_rules! task {
        ($($input:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($input)*) };
    }

    fn numbers(shape: &[usize]) -> ArrayD<f64> {
        let count = shape.iter().product::<usize>();
        ArrayD::from_shape_vec(IxDyn(shape), (0..count).map(|number| number as f64).collect()).unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn closures_get_corresponding_blocks() {
        let cluster = Cluster::local(2).await.unwrap();
        let expected = numbers(&[7, 6]);
        for block in [[7, 6], [2, 4], [1, 1]] {
            let x = Array::from_ndarray(&cluster, expected.clone(), block);
            let doubled = x.map_blocks(task!(|block: &Block<f64>| Block::from(block.view().mapv(|x| 2.0 * x))));
            assert_eq!(doubled.compute().await.unwrap(), &expected * 2.0);

            let column = Array::from_ndarray(&cluster, numbers(&[7, 1]), [3, 1]);
            let scaled = x.map_blocks_with(
                &column,
                task!([by: f64 = 3.0] |x: &Block<f64>, y: &Block<f64>| {
                    Block::from(&x.view() * &y.view() * by)
                }),
            );
            assert_eq!(scaled.compute().await.unwrap(), &expected * &numbers(&[7, 1]) * 3.0);

            let mut grid = x.grid().clone();
            grid.axes[1] = Cuts::of_lengths(vec![1; grid.axes[1].count()]);
            let firsts = x.map_blocks_to(
                &grid,
                task!(|block: &Block<f64>| Block::from(
                    block.view().slice_axis(ndarray::Axis(1), (..1).into()).to_owned()
                )),
            );
            let indices: Vec<usize> = (0..6).step_by(block[1]).collect();
            assert_eq!(firsts.compute().await.unwrap(), expected.select(Axis(1), &indices));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn map_overlap_does_not_depend_on_the_chunking() {
        let cluster = Cluster::local(2).await.unwrap();
        let expected = numbers(&[9]).mapv(|x| x * x);
        // The sum of each element and its two neighbours; those beyond the edges are the edges themselves.
        let sums = |x: &[f64]| -> Vec<f64> {
            (0..9_usize).map(|at| x[at.saturating_sub(1)] + x[at] + x[(at + 1).min(8)]).collect()
        };
        let sums = sums(expected.as_slice().unwrap());
        for block in [9, 4, 1] {
            let x = Array::from_ndarray(&cluster, expected.clone(), [block]);
            let inner = x.map_overlap(
                [1],
                PadMode::Edge,
                task!(|block: &Block<f64>| {
                    let sums = block.as_slice().windows(3).map(|three| three.iter().sum::<f64>());
                    Block::from(ndarray::Array1::from_iter(sums))
                }),
            );
            assert_eq!(inner.compute().await.unwrap().as_slice().unwrap(), sums);
            let rolled = task!(|block: &Block<f64>| {
                let x = block.as_slice();
                let sum = |at: usize| x[at.saturating_sub(1)] + x[at] + x[(at + 1).min(x.len() - 1)];
                Block::from(ndarray::Array1::from_shape_fn(x.len(), sum))
            });
            assert_eq!(x.map_overlap([2], None, rolled).compute().await.unwrap().as_slice().unwrap(), sums);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn closure_errors_and_wrong_shapes_are_reported() {
        let cluster = Cluster::local(1).await.unwrap();
        let x = Array::from_ndarray(&cluster, numbers(&[4, 2]), [2, 2]);
        let failing = x.map_blocks(task!(|block: &Block<f64>| -> Result<Block<f64>, String> {
            if block.as_slice().contains(&5.0) { Err("there is a five".to_owned()) } else { Ok(block.clone()) }
        }));
        let error = failing.compute().await.unwrap_err().to_string();
        assert!(error.contains("there is a five"), "{error}");
        let shorter = x.map_blocks(task!(|block: &Block<f64>| {
            Block::from(block.view().index_axis(ndarray::Axis(0), 0).to_owned())
        }));
        assert!(shorter.compute().await.is_err());
        let same = task!(|block: &Block<f64>| block.clone());
        assert!(x.map_blocks_to(&Grid::whole(&[4, 2]), same.clone()).check().is_err());
        assert!(x.map_overlap([1], PadMode::Edge, same).check().is_err());
    }
}
