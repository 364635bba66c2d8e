//! The logical plan of an array: a DAG of immutable, shared nodes, one per operation. Nothing here submits a task.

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
use crate::sizes::{limit_block_size, max_grown_len};
use crate::view::View;

/// An array in a plan.
pub(crate) struct Node {
    pub(crate) dtype: DType,
    /// The shape of the array, and the blocks in which it is computed.
    pub(crate) grid: Grid,
    pub(crate) kind: NodeKind,
}

/// The operation that produces a node's elements.
pub(crate) enum NodeKind {
    /// Blocks that are materialized on the cluster.
    Materialized(Materialized),
    /// Every element has this value.
    Full(Scalar),
    /// Each element is its own index along this axis, as `int64`.
    Index { axis: usize },
    /// Random numbers, each of which depends on the seed and the element's index only.
    Random { seed: u64, distribution: Distribution },
    /// A stored array, from which workers read the regions that they need.
    File(Arc<FileSource>),
    /// An elementwise operation. The inputs broadcast to the node's shape.
    Map { op: Op, inputs: Vec<Arc<Node>> },
    /// A strided view of another array.
    View { input: Arc<Node>, view: View },
    /// A reduction along the axes for which `axes` is true. They are kept with length 1.
    Reduce { input: Arc<Node>, reduction: Reduction, axes: Vec<bool> },
    /// A group-by reduction along the only axis for which `axes` is true. The inputs are the values and one `int64`
    /// label per index of that axis, whose new length is the number of groups.
    Grouped { inputs: [Arc<Node>; 2], reduction: Reduction, axes: Vec<bool> },
    /// A gather through one [`AxisMap`] per axis, with `fill` for unmapped indices. With identity maps it is a rechunk.
    Arranged { input: Arc<Node>, axes: Vec<AxisMap>, fill: Scalar },
    /// A concatenation along an axis.
    Concat { inputs: Vec<Arc<Node>>, axis: usize },
    /// A reshape in which every block of the input and the output is contiguous in C order.
    Reshaped { input: Arc<Node> },
    /// `map_blocks`: a closure over the corresponding blocks of the inputs. Each block is extended by `overlap` on both
    /// sides of each axis, which is trimmed from the result if `trims`.
    Blocks { inputs: Vec<Arc<Node>>, function: FnRef, name: String, overlap: Dims, trims: bool },
    /// An operation that submits its own tasks.
    Submitted { inputs: Vec<Arc<Node>>, algorithm: Arc<dyn Algorithm> },
}

/// A materialized array: futures of blocks that are on the cluster, or will be when their tasks finish.
#[derive(Clone)]
pub(crate) struct Materialized {
    pub(crate) dtype: DType,
    pub(crate) grid: Grid,
    /// One future for each block of the grid.
    pub(crate) blocks: Arc<[Future<AnyBlock>]>,
}

/// An operation that builds its own task graph, because it is not blockwise: for example matmul or sort.
pub(crate) trait Algorithm: Send + Sync {
    /// The name that `explain` and errors show.
    fn name(&self) -> String;

    /// The number of tasks over inputs with these blocks, for [`explain`](crate::Array::explain).
    fn tasks(&self, inputs: &[&Grid]) -> usize;

    /// Submits the tasks, and returns one future for each block of the node's grid, in order.
    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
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

    /// Resolves an axis; negative numbers count from the last axis.
    ///
    /// # Errors
    /// If it does not exist.
    pub(crate) fn axis(&self, axis: isize) -> Result<usize, BuildError> {
        let ndim = self.grid.axes.len() as isize;
        let resolved = if axis < 0 { axis + ndim } else { axis };
        if (0..ndim).contains(&resolved) {
            Ok(resolved as usize)
        } else {
            Err(BuildError::Axis { axis, shape: self.shape() })
        }
    }

    /// An elementwise operation, with broadcasting.
    ///
    /// # Errors
    /// If the shapes are incompatible, or the operation does not support the types.
    pub(crate) fn map(op: Op, inputs: Vec<Arc<Node>>) -> Result<Node, BuildError> {
        let shape = inputs.iter().try_fold(Dims::new(), |shape, input| broadcast(&shape, &input.shape()))?;
        let argument = if op == Op::Select { inputs.get(1) } else { inputs.first() };
        let dtype = argument.ok_or_else(|| BuildError::Shape("an operation has no argument".to_owned()))?.dtype;
        let first_value = usize::from(op == Op::Select);
        if let Some(other) = inputs.iter().skip(first_value).find(|input| input.dtype != dtype) {
            return Err(BuildError::DType { expected: dtype, found: other.dtype });
        }
        if first_value == 1 && inputs[0].dtype != DType::Bool {
            return Err(BuildError::DType { expected: DType::Bool, found: inputs[0].dtype });
        }
        let axes = (0..shape.len()).map(|axis| {
            // Use the chunks of the largest input, since it is the most expensive to transfer.
            let from_end = shape.len() - axis;
            let candidates = inputs.iter().filter_map(|input| {
                let chunks = input.grid.axes.get(input.grid.axes.len().checked_sub(from_end)?)?;
                (chunks.len() == shape[axis]).then_some((input.nbytes(), chunks))
            });
            let largest = candidates.reduce(|best, next| if next.0 > best.0 { next } else { best });
            largest.map_or_else(|| crate::grid::Cuts::whole(shape[axis]), |(_, chunks)| chunks.clone())
        });
        // Broadcasting a long column against a long row must not produce one huge block.
        let max_block_len = inputs.iter().map(|input| max_grown_len(&input.grid, dtype)).max().unwrap_or_default();
        let grid = limit_block_size(Grid { axes: axes.collect() }, &[], max_block_len);
        Ok(Node { dtype: op.result(dtype)?, grid, kind: NodeKind::Map { op, inputs } })
    }
}

/// The inputs of a node.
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
        NodeKind::Materialized(_)
        | NodeKind::Full(_)
        | NodeKind::Index { .. }
        | NodeKind::Random { .. }
        | NodeKind::File(_) => &[],
    }
}

/// A number that identifies a node as long as its plan exists.
pub(crate) fn node_id(node: &Arc<Node>) -> usize {
    Arc::as_ptr(node).addr()
}

/// A placeholder for an input that was moved out.
static PLACEHOLDER: LazyLock<Arc<Node>> = LazyLock::new(|| {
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
                inputs.iter_mut().map(|input| std::mem::replace(input, Arc::clone(&PLACEHOLDER))).collect()
            }
            NodeKind::View { input, .. }
            | NodeKind::Reduce { input, .. }
            | NodeKind::Arranged { input, .. }
            | NodeKind::Reshaped { input } => vec![std::mem::replace(input, Arc::clone(&PLACEHOLDER))],
            NodeKind::Materialized(_)
            | NodeKind::Full(_)
            | NodeKind::Index { .. }
            | NodeKind::Random { .. }
            | NodeKind::File(_) => Vec::new(),
        }
    }
}

/// Drops uniquely owned inputs iteratively, since a recursive drop would overflow the stack for deep expressions.
impl Drop for NodeKind {
    fn drop(&mut self) {
        let mut pending = self.take_inputs();
        while let Some(node) = pending.pop() {
            if let Some(mut node) = Arc::into_inner(node) {
                pending.append(&mut node.kind.take_inputs());
            }
        }
    }
}

/// The shape to which both shapes broadcast.
///
/// # Errors
/// If the shapes are incompatible.
pub(crate) fn broadcast(left: &[usize], right: &[usize]) -> Result<Dims, BuildError> {
    let ndim = left.len().max(right.len());
    let len = |shape: &[usize], axis: usize| shape.len().checked_sub(ndim - axis).map_or(1, |index| shape[index]);
    let shape = (0..ndim).map(|axis| match (len(left, axis), len(right, axis)) {
        (left_len, right_len) if left_len == right_len || right_len == 1 => Ok(left_len),
        (1, right_len) => Ok(right_len),
        (left_len, right_len) => {
            let axis = axis as isize - (ndim - left.len()) as isize;
            Err(BuildError::Broadcast {
                left: left.into(),
                right: right.into(),
                axis,
                here: left_len,
                there: right_len,
            })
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
            let view = View::identity(&[1]);
            let kind = NodeKind::View { input: Arc::new(Node::map(Op::Neg, vec![node]).unwrap()), view };
            node = Arc::new(Node { dtype: DType::Float64, grid: Grid::whole(&[1]), kind });
        }
        let clone = Arc::clone(&node);
        drop(node);
        assert!(matches!(clone.kind, NodeKind::View { .. }));
    }

    #[test]
    fn broadcast_errors_name_the_shapes() {
        let error = Node::map(Op::Add, vec![full(&[365, 721], &[0, 0]), full(&[12], &[0])]).err().unwrap().to_string();
        assert_eq!(error, "shapes [365, 721] and [12] do not broadcast: axis 1 has 721, the other 12");
    }
}
