//! The plan of an array: a graph of nodes, each of which says how one array follows from others. Nodes never change, and
//! are shared. Nothing here submits a task.

pub(crate) mod axes;
pub(crate) mod rechunk;
pub(crate) mod views;

use std::sync::{Arc, LazyLock};

use futures::future::BoxFuture;
use starling_client::Cluster;
use starling_kernels::random::Distribution;
use starling_kernels::{DType, Dims, Op, Reduction, Scalar};
use starling_runtime::task::Future;
use starling_runtime::task::items::FnRef;

use crate::axis_map::AxisMap;
use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::formats::FileSource;
use crate::grid::Grid;
use crate::sizes::{bounded, grown_len};
use crate::view::View;

/// An array in a plan.
pub(crate) struct Node {
    pub(crate) dtype: DType,
    /// The shape of the array, and the blocks in which it is computed.
    pub(crate) grid: Grid,
    pub(crate) kind: NodeKind,
}

/// The origin of an array's elements.
pub(crate) enum NodeKind {
    /// The cluster has the blocks.
    Held(Held),
    /// Every element has this value.
    Full(Scalar),
    /// Each element is its own index along this axis, as `int64`.
    Place { axis: usize },
    /// Random numbers, each of which depends on the seed and the element's index only.
    Random { seed: u64, distribution: Distribution },
    /// The elements lie in files, from which workers read the indices that they need.
    File(Arc<FileSource>),
    /// An operation on the elements at the same index of each input. The inputs broadcast to the node's shape.
    Map { op: Op, inputs: Vec<Arc<Node>> },
    /// Elements of another array.
    View { input: Arc<Node>, view: View },
    /// Elements folded along the axes for which `axes` is true. These axes have the length 1.
    Reduce { input: Arc<Node>, reduction: Reduction, axes: Vec<bool> },
    /// Elements folded by group along the only axis for which `axes` is true. The inputs are the elements, and `int64`
    /// labels, one for each index of that axis. The axis has the length that is the number of groups.
    Grouped { inputs: [Arc<Node>; 2], reduction: Reduction, axes: Vec<bool> },
    /// Elements of another array at indices that [`AxisMap`]s name, and `fill` where there are none. Without maps only
    /// the blocks differ.
    Arranged { input: Arc<Node>, axes: Vec<AxisMap>, fill: Scalar },
    /// Arrays one after the other along an axis.
    Concat { inputs: Vec<Arc<Node>>, axis: usize },
    /// The elements in the same order, in another shape. Each block of both arrays is one run of that order.
    Reshaped { input: Arc<Node> },
    /// The results of a closure that gets the blocks at the same position of each input. `overlap` is the number of
    /// indices that each block is extended by at both ends of each axis; the results are cut back by as much if
    /// `trims`.
    Blocks { inputs: Vec<Arc<Node>>, function: FnRef, name: String, overlap: Dims, trims: bool },
    /// An operation that submits its own tasks.
    Submitted { inputs: Vec<Arc<Node>>, algorithm: Arc<dyn Algorithm> },
}

/// Blocks that the cluster has, or will have when their tasks are done.
#[derive(Clone)]
pub(crate) struct Held {
    pub(crate) dtype: DType,
    pub(crate) grid: Grid,
    /// One future for each block of the grid.
    pub(crate) blocks: Arc<[Future<AnyBlock>]>,
}

/// An operation whose tasks do not follow from its output's blocks alone, such as a product of matrices or a sort.
pub(crate) trait Algorithm: Send + Sync {
    /// The name, for people.
    fn name(&self) -> String;

    /// The number of tasks over inputs with these blocks, for [`explain`](crate::Array::explain).
    fn tasks(&self, inputs: &[&Grid]) -> usize;

    /// Submits the tasks, and returns one future for each block of the node's grid, in order.
    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Held>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>>;
}

impl Node {
    /// The shape of the array.
    pub(crate) fn shape(&self) -> Dims {
        self.grid.shape()
    }

    /// The size of the array in bytes.
    pub(crate) fn nbytes(&self) -> usize {
        self.shape().iter().fold(self.dtype.nbytes(), |nbytes, len| nbytes.saturating_mul(*len))
    }

    /// The axis with this number; negative numbers count from the last axis.
    ///
    /// # Errors
    /// If it does not exist.
    pub(crate) fn axis(&self, axis: isize) -> Result<usize, BuildError> {
        let axes = self.grid.axes.len() as isize;
        let own = if axis < 0 { axis + axes } else { axis };
        if (0..axes).contains(&own) { Ok(own as usize) } else { Err(BuildError::Axis { axis, shape: self.shape() }) }
    }

    /// An operation on elements of arrays, whose shapes are broadcast.
    ///
    /// # Errors
    /// If the shapes do not fit, or the operation does not take the types.
    pub(crate) fn map(op: Op, inputs: Vec<Arc<Node>>) -> Result<Node, BuildError> {
        let shape = inputs.iter().try_fold(Dims::new(), |shape, input| broadcast(&shape, &input.shape()))?;
        let argument = if op == Op::Select { inputs.get(1) } else { inputs.first() };
        let dtype = argument.ok_or_else(|| BuildError::Shape("an operation has no argument".to_owned()))?.dtype;
        let first = usize::from(op == Op::Select);
        if let Some(other) = inputs.iter().skip(first).find(|input| input.dtype != dtype) {
            return Err(BuildError::DType { expected: dtype, found: other.dtype });
        }
        if first == 1 && inputs[0].dtype != DType::Bool {
            return Err(BuildError::DType { expected: DType::Bool, found: inputs[0].dtype });
        }
        let axes = (0..shape.len()).map(|axis| {
            // Blocks follow those of the largest input, since its elements are the most expensive to move.
            let behind = shape.len() - axis;
            let candidates = inputs.iter().filter_map(|input| {
                let cuts = input.grid.axes.get(input.grid.axes.len().checked_sub(behind)?)?;
                (cuts.len() == shape[axis]).then_some((input.nbytes(), cuts))
            });
            let largest = candidates.reduce(|best, next| if next.0 > best.0 { next } else { best });
            largest.map_or_else(|| crate::grid::Cuts::whole(shape[axis]), |(_, cuts)| cuts.clone())
        });
        // A long column and a long row do not make one huge block.
        let elements = inputs.iter().map(|input| grown_len(&input.grid, dtype)).max().unwrap_or_default();
        let grid = bounded(Grid { axes: axes.collect() }, &[], elements);
        Ok(Node { dtype: op.result(dtype)?, grid, kind: NodeKind::Map { op, inputs } })
    }
}

/// The nodes that a node is made of.
pub(crate) fn inputs_of(node: &Node) -> &[Arc<Node>] {
    match &node.kind {
        NodeKind::Map { inputs, .. }
        | NodeKind::Concat { inputs, .. }
        | NodeKind::Blocks { inputs, .. }
        | NodeKind::Submitted { inputs, .. } => inputs,
        NodeKind::Grouped { inputs, .. } => inputs,
        NodeKind::View { input, .. }
        | NodeKind::Reduce { input, .. }
        | NodeKind::Arranged { input, .. }
        | NodeKind::Reshaped { input } => std::slice::from_ref(input),
        NodeKind::Held(_)
        | NodeKind::Full(_)
        | NodeKind::Place { .. }
        | NodeKind::Random { .. }
        | NodeKind::File(_) => &[],
    }
}

/// A number that identifies a node as long as its plan exists.
pub(crate) fn id_of(node: &Arc<Node>) -> usize {
    Arc::as_ptr(node).addr()
}

/// Stands in for an input that was taken away.
static NOTHING: LazyLock<Arc<Node>> = LazyLock::new(|| {
    let kind = NodeKind::Full(Scalar::new(false));
    Arc::new(Node { dtype: DType::Bool, grid: Grid::default(), kind })
});

impl NodeKind {
    fn take_inputs(&mut self) -> Vec<Arc<Node>> {
        match self {
            NodeKind::Map { inputs, .. }
            | NodeKind::Concat { inputs, .. }
            | NodeKind::Blocks { inputs, .. }
            | NodeKind::Submitted { inputs, .. } => std::mem::take(inputs),
            NodeKind::Grouped { inputs, .. } => {
                inputs.iter_mut().map(|input| std::mem::replace(input, Arc::clone(&NOTHING))).collect()
            }
            NodeKind::View { input, .. }
            | NodeKind::Reduce { input, .. }
            | NodeKind::Arranged { input, .. }
            | NodeKind::Reshaped { input } => vec![std::mem::replace(input, Arc::clone(&NOTHING))],
            NodeKind::Held(_)
            | NodeKind::Full(_)
            | NodeKind::Place { .. }
            | NodeKind::Random { .. }
            | NodeKind::File(_) => Vec::new(),
        }
    }
}

/// Expressions may have any depth. So the nodes that nobody else holds are dropped one after the other here, and not
/// each by the one that it is an input of, which would take a stack as deep as the expression.
impl Drop for NodeKind {
    fn drop(&mut self) {
        let mut dropped = self.take_inputs();
        while let Some(node) = dropped.pop() {
            if let Some(mut node) = Arc::into_inner(node) {
                dropped.append(&mut node.kind.take_inputs());
            }
        }
    }
}

/// The shape to which both shapes broadcast.
///
/// # Errors
/// If they do not fit each other.
pub(crate) fn broadcast(left: &[usize], right: &[usize]) -> Result<Dims, BuildError> {
    let axes = left.len().max(right.len());
    let len = |shape: &[usize], axis: usize| shape.len().checked_sub(axes - axis).map_or(1, |at| shape[at]);
    let shape = (0..axes).map(|axis| match (len(left, axis), len(right, axis)) {
        (here, there) if here == there || there == 1 => Ok(here),
        (1, there) => Ok(there),
        (here, there) => {
            let axis = axis as isize - (axes - left.len()) as isize;
            Err(BuildError::Broadcast { left: left.into(), right: right.into(), axis, here, there })
        }
    });
    shape.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full(shape: &[usize], block: &[usize]) -> Arc<Node> {
        let value = Scalar::new(1.0);
        Arc::new(Node { dtype: DType::Float64, grid: Grid::regular(shape, block), kind: NodeKind::Full(value) })
    }

    #[test]
    fn a_result_has_the_shape_of_both_inputs_and_the_blocks_of_the_larger_one() {
        let sum = Node::map(Op::Add, vec![full(&[5], &[2]), full(&[9, 5], &[4, 3])]).unwrap();
        assert_eq!(sum.grid, Grid::regular(&[9, 5], &[4, 3]));
        let column = Node::map(Op::Mul, vec![full(&[9, 1], &[4, 1]), full(&[7], &[2])]).unwrap();
        assert_eq!(column.grid, Grid::regular(&[9, 7], &[4, 2]));
        let outer = Node::map(Op::Mul, vec![full(&[1 << 20, 1], &[0, 0]), full(&[1 << 20], &[0])]).unwrap();
        assert!(outer.grid.largest() <= 1 << 22, "{:?}", outer.grid);
    }

    #[test]
    fn deep_expressions_are_dropped_without_a_deep_stack() {
        let mut node = full(&[1], &[1]);
        for _ in 0..100_000 {
            let view = View::whole(&[1]);
            let kind = NodeKind::View { input: Arc::new(Node::map(Op::Neg, vec![node]).unwrap()), view };
            node = Arc::new(Node { dtype: DType::Float64, grid: Grid::whole(&[1]), kind });
        }
        let held = Arc::clone(&node);
        drop(node);
        assert!(matches!(held.kind, NodeKind::View { .. }));
    }

    #[test]
    fn shapes_that_do_not_fit_are_named() {
        let error = Node::map(Op::Add, vec![full(&[365, 721], &[0, 0]), full(&[12], &[0])]).err().unwrap().to_string();
        assert_eq!(error, "shapes [365, 721] and [12] do not broadcast: axis 1 has 721, the other 12");
    }
}
