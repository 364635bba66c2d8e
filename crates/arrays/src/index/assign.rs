//! Assignment (`x[slice] = values`), which returns a new array. Overwritten elements are never computed, and only the
//! affected blocks are copied.

use std::sync::Arc;

use ndarray::SliceInfoElem;
use starling_kernels::{Dims, KernelError, Op};

use crate::arrange::{concatenated, reshaped};
use crate::axis_map::AxisMap;
use crate::error::BuildError;
use crate::grid::Span;
use crate::node::rechunk::{arranged, rechunked};
use crate::node::views::{ranged, repeated_to, slice_view, viewed};
use crate::node::{Node, NodeKind};
use crate::view::{Steps, View};

/// Assigns `values` to a slice.
pub(super) fn with_slice(node: &Arc<Node>, slice: &[SliceInfoElem], values: &Arc<Node>) -> Result<Node, BuildError> {
    check_type(node, values)?;
    let shape = node.shape();
    let (view, mut taken) = slice_view(&shape, slice)?;
    let values = Arc::new(repeated_to(values, &view.shape)?);
    // Give the values the array's axes: drop those that the slice adds, and restore those that it removes.
    let lengths: Dims = taken.iter().map(|places| places.len).collect();
    if lengths.contains(&0) {
        return Ok(viewed(node, View::whole(&shape)));
    }
    let mut values = Arc::new(reshaped(&values, &lengths)?);
    for (axis, places) in taken.iter_mut().enumerate().filter(|(_, places)| places.step < 0) {
        let reversed = Steps { start: places.len - 1, step: -1, len: places.len };
        values = Arc::new(ranged(&values, axis, reversed));
        *places = Steps { start: places.span().start, step: -places.step, len: places.len };
    }
    let whole = replaced(node, &taken, 0, values)?;
    Ok(rechunked(&whole, node.grid.clone()))
}

/// Assigns `values` to the ranges in `taken`, from `axis` on. Earlier axes are fully selected. Steps are positive.
fn replaced(node: &Arc<Node>, taken: &[Steps], axis: usize, values: Arc<Node>) -> Result<Arc<Node>, BuildError> {
    let is_partly_taken = |axis: &usize| taken[*axis].len < node.grid.axes[*axis].len();
    let Some(axis) = (axis..taken.len()).find(is_partly_taken) else { return Ok(values) };
    let (places, len) = (taken[axis], node.grid.axes[axis].len());
    if places.step == 1 {
        let end = places.start + places.len;
        let inner = joined(pieces(node, axis, places.span()), axis)?;
        let mut parts = pieces(node, axis, Span { start: 0, len: places.start });
        parts.push(replaced(&inner, taken, axis + 1, values)?);
        parts.extend(pieces(node, axis, Span { start: end, len: len - end }));
        return joined(parts, axis);
    }
    let inner = replaced(&Arc::new(ranged(node, axis, places)), taken, axis + 1, values)?;
    let both = Arc::new(concatenated(vec![Arc::clone(node), inner], axis)?);
    let mut list: Vec<usize> = (0..len).collect();
    for (number, place) in list.iter_mut().skip(places.start).step_by(places.step.unsigned_abs()).enumerate() {
        if number < places.len {
            *place = len + number;
        }
    }
    let mut maps = vec![AxisMap::Same; taken.len()];
    maps[axis] = AxisMap::List(list.into());
    Ok(Arc::new(arranged(&both, maps, node.grid.clone())))
}

/// The nodes whose concatenation is this span of an axis. An existing concatenation is taken apart, so that repeated
/// assignments yield one flat concatenation instead of a nested one.
fn pieces(node: &Arc<Node>, axis: usize, span: Span) -> Vec<Arc<Node>> {
    if span.len == 0 {
        return Vec::new();
    }
    match &node.kind {
        NodeKind::Arranged { input, axes, .. } if axes.iter().all(|map| *map == AxisMap::Same) => {
            pieces(input, axis, span)
        }
        NodeKind::Concat { inputs, axis: along } if *along == axis => {
            let mut start = 0;
            let mut found = Vec::new();
            for input in inputs {
                let end = start + input.grid.axes[axis].len();
                let (from, to) = (span.start.max(start), (span.start + span.len).min(end));
                if from < to {
                    found.extend(pieces(input, axis, Span { start: from - start, len: to - from }));
                }
                start = end;
            }
            found
        }
        _ if span.len == node.grid.axes[axis].len() => vec![Arc::clone(node)],
        _ => vec![Arc::new(ranged(node, axis, Steps { start: span.start, step: 1, len: span.len }))],
    }
}

/// Concatenates nodes. A single node is returned unchanged.
fn joined(parts: Vec<Arc<Node>>, axis: usize) -> Result<Arc<Node>, BuildError> {
    if let [part] = parts.as_slice() {
        return Ok(Arc::clone(part));
    }
    concatenated(parts, axis).map(Arc::new)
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
