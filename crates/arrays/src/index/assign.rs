//! Assignment (`x[slice] = values`), which returns a new array. Overwritten elements are never computed, and only the
//! affected blocks are copied.

use std::sync::Arc;

use ndarray::SliceInfoElem;
use starling_kernels::{Dims, KernelError, Op};

use crate::arrange::{concatenate_nodes, reshaped};
use crate::axis_map::AxisMap;
use crate::error::BuildError;
use crate::grid::Span;
use crate::node::rechunk::{gather_node, rechunk_node};
use crate::node::views::{apply_view, broadcast_node, slice_axis_node, slice_view};
use crate::node::{Node, NodeKind};
use crate::view::{StridedRange, View};

/// Assigns `values` to a slice.
pub(super) fn with_slice(node: &Arc<Node>, slice: &[SliceInfoElem], values: &Arc<Node>) -> Result<Node, BuildError> {
    check_type(node, values)?;
    let shape = node.shape();
    let (view, mut selection) = slice_view(&shape, slice)?;
    let values = Arc::new(broadcast_node(values, &view.shape)?);
    // Give the values the array's axes: drop those that the slice adds, and restore those that it removes.
    let lengths: Dims = selection.iter().map(|selected| selected.len).collect();
    if lengths.contains(&0) {
        return Ok(apply_view(node, View::identity(&shape)));
    }
    let mut values = Arc::new(reshaped(&values, &lengths)?);
    for (axis, selected) in selection.iter_mut().enumerate().filter(|(_, selected)| selected.step < 0) {
        let reversed = StridedRange { start: selected.len - 1, step: -1, len: selected.len };
        values = Arc::new(slice_axis_node(&values, axis, reversed));
        *selected = StridedRange { start: selected.span().start, step: -selected.step, len: selected.len };
    }
    let assigned = assign_ranges(node, &selection, 0, values)?;
    Ok(rechunk_node(&assigned, node.grid.clone()))
}

/// Assigns `values` to the ranges in `selection`, from `axis` on. Earlier axes are fully selected. Steps are positive.
fn assign_ranges(
    node: &Arc<Node>,
    selection: &[StridedRange],
    axis: usize,
    values: Arc<Node>,
) -> Result<Arc<Node>, BuildError> {
    let is_partly_selected = |axis: &usize| selection[*axis].len < node.grid.axes[*axis].len();
    let Some(axis) = (axis..selection.len()).find(is_partly_selected) else { return Ok(values) };
    let (selected, len) = (selection[axis], node.grid.axes[axis].len());
    if selected.step == 1 {
        let end = selected.start + selected.len;
        let inner = concatenate_parts(split_span(node, axis, selected.span()), axis)?;
        let mut parts = split_span(node, axis, Span { start: 0, len: selected.start });
        parts.push(assign_ranges(&inner, selection, axis + 1, values)?);
        parts.extend(split_span(node, axis, Span { start: end, len: len - end }));
        return concatenate_parts(parts, axis);
    }
    let inner = assign_ranges(&Arc::new(slice_axis_node(node, axis, selected)), selection, axis + 1, values)?;
    let concatenated = Arc::new(concatenate_nodes(vec![Arc::clone(node), inner], axis)?);
    let mut source_indices: Vec<usize> = (0..len).collect();
    for (position, index) in
        source_indices.iter_mut().skip(selected.start).step_by(selected.step.unsigned_abs()).enumerate()
    {
        if position < selected.len {
            *index = len + position;
        }
    }
    let mut maps = vec![AxisMap::Same; selection.len()];
    maps[axis] = AxisMap::List(source_indices.into());
    Ok(Arc::new(gather_node(&concatenated, maps, node.grid.clone())))
}

/// The nodes whose concatenation is this span of an axis. An existing concatenation is taken apart, so that repeated
/// assignments yield one flat concatenation instead of a nested one.
fn split_span(node: &Arc<Node>, axis: usize, span: Span) -> Vec<Arc<Node>> {
    if span.len == 0 {
        return Vec::new();
    }
    match &node.kind {
        NodeKind::Arranged { input, axes, .. } if axes.iter().all(|map| *map == AxisMap::Same) => {
            split_span(input, axis, span)
        }
        NodeKind::Concat { inputs, axis: concat_axis } if *concat_axis == axis => {
            let mut start = 0;
            let mut parts = Vec::new();
            for input in inputs {
                let end = start + input.grid.axes[axis].len();
                let (from, to) = (span.start.max(start), (span.start + span.len).min(end));
                if from < to {
                    parts.extend(split_span(input, axis, Span { start: from - start, len: to - from }));
                }
                start = end;
            }
            parts
        }
        _ if span.len == node.grid.axes[axis].len() => vec![Arc::clone(node)],
        _ => vec![Arc::new(slice_axis_node(node, axis, StridedRange { start: span.start, step: 1, len: span.len }))],
    }
}

/// Concatenates nodes. A single node is returned unchanged.
fn concatenate_parts(parts: Vec<Arc<Node>>, axis: usize) -> Result<Arc<Node>, BuildError> {
    if let [part] = parts.as_slice() {
        return Ok(Arc::clone(part));
    }
    concatenate_nodes(parts, axis).map(Arc::new)
}

/// Assigns `values` where `mask` is true. Both are broadcast to the array's shape.
pub(super) fn with_where(node: &Arc<Node>, mask: &Arc<Node>, values: &Arc<Node>) -> Result<Node, BuildError> {
    check_type(node, values)?;
    let shape = node.shape();
    for other in [mask, values] {
        if View::broadcast(&other.shape(), &shape).is_none() {
            return Err(KernelError::Broadcast { from: other.shape(), to: shape }.into());
        }
    }
    let chosen = Node::map(Op::Select, vec![Arc::clone(mask), Arc::clone(values), Arc::clone(node)])?;
    Ok(Node { grid: node.grid.clone(), ..chosen })
}

fn check_type(node: &Node, values: &Node) -> Result<(), BuildError> {
    if node.dtype == values.dtype {
        return Ok(());
    }
    Err(BuildError::DType { expected: node.dtype, found: values.dtype })
}
