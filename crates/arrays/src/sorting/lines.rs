//! Operations on complete lanes, the one-dimensional slices along an axis. Lanes that fit into a block are processed
//! blockwise; longer lanes use a distributed algorithm, one lane at a time.

use std::sync::Arc;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_kernels::{Chunk, DType, KernelError, order};
use starling_macros::task;
use starling_runtime::task::Future;

use crate::arrange::concatenate_nodes;
use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::grid::{Cuts, Grid};
use crate::node::rechunk::rechunk_whole_axes;
use crate::node::views::{apply_view, expand_axis};
use crate::node::{Algorithm, Materialized, Node, NodeKind};
use crate::sizes::max_grown_len;
use crate::view::View;

use super::blocks::with_axis_chunks;

/// An operation on each lane (line) of a block.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LineOp {
    /// The sorted elements.
    Sort { is_descending: bool },
    /// The indices that sort the lane.
    Argsort { is_descending: bool },
    /// The quantiles for the probabilities `at`, which replace the axis.
    Quantiles { at: Vec<f64>, skips_nan: bool },
}

impl LineOp {
    fn name(&self) -> &'static str {
        match self {
            LineOp::Sort { .. } => "sort",
            LineOp::Argsort { .. } => "argsort",
            LineOp::Quantiles { .. } => "quantiles",
        }
    }
}

/// True if a lane along `axis` may be one block: it exceeds neither twice the largest block nor the default size.
pub(crate) fn fits_in_block(node: &Node, axis: usize) -> bool {
    node.grid.axes[axis].len() <= max_grown_len(&node.grid, node.dtype)
}

/// Rechunks `axis` into one block, and applies `op` to each lane. The results have the length `len`.
pub(crate) fn map_lanes(node: &Arc<Node>, axis: usize, op: LineOp, dtype: DType, len: usize) -> Node {
    let input = rechunk_whole_axes(node, &[axis]);
    let grid = with_axis_chunks(&input.grid, axis, Cuts::whole(len));
    Node { dtype, grid, kind: NodeKind::Submitted { inputs: vec![input], algorithm: Arc::new(MapLanes { op, axis }) } }
}

/// Applies `build` to each lane along `axis` as a one-dimensional array, and stacks the results.
pub(crate) fn map_long_lanes(
    node: &Arc<Node>,
    axis: usize,
    build: &dyn Fn(&Arc<Node>) -> Result<Node, BuildError>,
) -> Result<Node, BuildError> {
    let shape = node.shape();
    let Some(other_axis) = (0..shape.len()).find(|other_axis| *other_axis != axis) else { return build(node) };
    let results = (0..shape[other_axis]).map(|index| {
        let lane = Arc::new(apply_view(node, View::identity(&shape).at(other_axis, index)));
        let result = Arc::new(map_long_lanes(&lane, axis - usize::from(other_axis < axis), build)?);
        expand_axis(&result, other_axis as isize).map(Arc::new)
    });
    concatenate_nodes(results.collect::<Result<_, BuildError>>()?, other_axis)
}

/// Applies a [`LineOp`] to each block. Blocks contain complete lanes along `axis`.
struct MapLanes {
    op: LineOp,
    axis: usize,
}

impl Algorithm for MapLanes {
    fn name(&self) -> String {
        format!("{} along axis {}", self.op.name(), self.axis)
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        inputs.iter().map(|grid| grid.count()).sum()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let blocks = inputs.iter().flat_map(|input| input.blocks.iter());
        let outputs = blocks.map(|block| cluster.submit(each_line::task(block, &self.op, self.axis))).collect();
        Box::pin(std::future::ready(Ok(outputs)))
    }
}

#[task(crate = starling_runtime, json = false)]
fn each_line(block: &AnyBlock, op: &LineOp, axis: usize) -> Result<AnyBlock, KernelError> {
    let chunk: &Chunk = &block.0;
    let result = match op {
        LineOp::Sort { is_descending } => order::sort(chunk, axis, *is_descending),
        LineOp::Argsort { is_descending } => order::argsort(chunk, axis, *is_descending),
        LineOp::Quantiles { at, skips_nan } => order::quantiles(chunk, axis, at, *skips_nan),
    };
    result.map(AnyBlock)
}
