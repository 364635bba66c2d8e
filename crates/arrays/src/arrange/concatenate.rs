//! Concatenation, stacking, `repeat` and `tile`. Elements are copied only when a task needs blocks of several inputs.

use std::iter::repeat_n;
use std::sync::Arc;

use starling_kernels::Dims;

use super::reshape::reshaped;
use crate::error::BuildError;
use crate::grid::Cuts;
use crate::node::views::{apply_view, broadcast_node, expand_axis};
use crate::node::{Node, NodeKind};
use crate::sizes::limit_block_size;
use crate::view::View;

/// Concatenates arrays along an axis. The inputs keep their chunks along that axis; the other axes are chunked like the
/// largest input.
///
/// # Errors
/// If there are no arrays, or their shapes or dtypes are incompatible.
pub(crate) fn concatenate_nodes(nodes: Vec<Arc<Node>>, axis: usize) -> Result<Node, BuildError> {
    let Some(first) = nodes.first() else { return Err(BuildError::Shape("there are no arrays to join".to_owned())) };
    check_compatible(&nodes, first, axis)?;
    let mut inputs: Vec<Arc<Node>> = Vec::with_capacity(nodes.len());
    for node in &nodes {
        match &node.kind {
            NodeKind::Concat { inputs: inner, axis: inner_axis } if *inner_axis == axis => {
                inputs.extend(inner.iter().cloned())
            }
            _ if node.grid.axes[axis].is_empty() => {}
            _ => inputs.push(Arc::clone(node)),
        }
    }
    let (Some(largest), true) = (inputs.iter().rev().max_by_key(|node| node.nbytes()), inputs.len() > 1) else {
        let only_input = inputs.first().unwrap_or(first);
        return Ok(apply_view(only_input, View::identity(&only_input.shape())));
    };
    let mut grid = largest.grid.clone();
    let block_lengths = inputs.iter().flat_map(|node| {
        let chunks = &node.grid.axes[axis];
        (0..chunks.count()).map(move |block_index| chunks.span(block_index).len)
    });
    grid.axes[axis] = Cuts::of_lengths(block_lengths);
    // Combining the chunks of different inputs may produce oversized blocks.
    let max_block_len = inputs.iter().map(|node| node.grid.largest()).max().unwrap_or_default().saturating_mul(2);
    let grid = limit_block_size(grid, &[axis], max_block_len);
    Ok(Node { dtype: first.dtype, grid, kind: NodeKind::Concat { inputs, axis } })
}

/// Checks that arrays differ in the length of one axis only.
fn check_compatible(nodes: &[Arc<Node>], first: &Node, axis: usize) -> Result<(), BuildError> {
    let shape = first.shape();
    if axis >= shape.len() {
        return Err(BuildError::Axis { axis: axis as isize, shape });
    }
    for node in nodes {
        if node.dtype != first.dtype {
            return Err(BuildError::DType { expected: first.dtype, found: node.dtype });
        }
        let other_shape = node.shape();
        let differs = |other_axis: usize| other_axis != axis && other_shape[other_axis] != shape[other_axis];
        if other_shape.len() != shape.len() || (0..shape.len()).any(differs) {
            return Err(BuildError::Shape(format!(
                "arrays of shapes {shape:?} and {other_shape:?} cannot be joined: they may only differ in axis {axis}"
            )));
        }
    }
    Ok(())
}

/// Stacks arrays of the same shape along a new axis.
pub(super) fn stack_nodes(nodes: &[Arc<Node>], axis: isize) -> Result<Node, BuildError> {
    let nodes = nodes.iter().map(|node| expand_axis(node, axis).map(Arc::new)).collect::<Result<Vec<_>, _>>()?;
    let axis = nodes.first().map_or(Ok(0), |node| node.axis(axis))?;
    concatenate_nodes(nodes, axis)
}

/// Prepends axes of length 1 until the node has at least this many.
pub(super) fn ensure_min_ndim(node: &Arc<Node>, min_ndim: usize) -> Result<Arc<Node>, BuildError> {
    let Some(new_axes) = min_ndim.checked_sub(node.grid.axes.len()).filter(|new_axes| *new_axes > 0) else {
        return Ok(Arc::clone(node));
    };
    let mut shape = Dims::from_iter(repeat_n(1, new_axes));
    shape.extend(node.shape());
    broadcast_node(node, &shape).map(Arc::new)
}

/// NumPy's `repeat`: repeats each element along an axis.
pub(super) fn repeat_node(node: &Arc<Node>, count: usize, axis: usize) -> Result<Node, BuildError> {
    repeat_by_broadcast(node, count, axis, axis + 1)
}

/// NumPy's `tile` along one axis.
pub(super) fn tile_node(node: &Arc<Node>, count: usize, axis: usize) -> Result<Node, BuildError> {
    // Several blocks are reused as they are. Copies of a single block are merged, to keep the block count low.
    if count > 0 && node.grid.axes[axis].count() > 1 {
        return concatenate_nodes(vec![Arc::clone(node); count], axis);
    }
    repeat_by_broadcast(node, count, axis, axis)
}

/// Broadcasts along a new axis at position `new_axis`, then merges that axis with `axis`.
fn repeat_by_broadcast(node: &Arc<Node>, count: usize, axis: usize, new_axis: usize) -> Result<Node, BuildError> {
    let expanded = Arc::new(expand_axis(node, new_axis as isize)?);
    let (mut broadcast_shape, mut shape) = (expanded.shape(), node.shape());
    broadcast_shape[new_axis] = count;
    shape[axis] = shape[axis].checked_mul(count).ok_or_else(|| {
        BuildError::Shape(format!("{count} copies of an array of shape {:?} are too large", node.shape()))
    })?;
    reshaped(&Arc::new(broadcast_node(&expanded, &broadcast_shape)?), &shape)
}
