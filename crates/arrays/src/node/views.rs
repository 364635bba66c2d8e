//! Builds view nodes (slices, transposes, broadcasts), and derives their blocks.
//!
//! A sliced axis keeps its input's block boundaries, so no data is transferred. Views of views collapse into one.

use std::sync::Arc;

use ndarray::SliceInfoElem;
use smallvec::SmallVec;
use starling_kernels::{DType, Dims, KernelError};

use super::axes::Axes;
use super::{Node, NodeKind};
use crate::error::BuildError;
use crate::grid::{Cuts, Grid, Span};
use crate::sizes::{limit_block_size, max_grown_len};
use crate::view::{StridedRange, View, ViewAxis};

/// The largest number of axes. NumPy has the same limit.
const AXES_MAX: usize = 64;

/// A view of a node.
pub(crate) fn apply_view(node: &Arc<Node>, view: View) -> Node {
    let grid = view_grid(&view, &node.grid, node.dtype);
    let kind = match &node.kind {
        NodeKind::View { input, view: inner } => NodeKind::View { input: Arc::clone(input), view: view.compose(inner) },
        NodeKind::Full(value) => NodeKind::Full(*value),
        _ => NodeKind::View { input: Arc::clone(node), view },
    };
    Node { dtype: node.dtype, grid, kind }
}

/// The blocks of a view of an array with the grid `base`. A broadcast axis is split if blocks would exceed both twice
/// the largest base block and the default size.
fn view_grid(view: &View, base: &Grid, dtype: DType) -> Grid {
    let mut sliced = Dims::new();
    let mut axes = SmallVec::new();
    for (axis, len) in view.shape.iter().enumerate() {
        let maps_to_axis = |view_axis: &ViewAxis| view_axis.axis == Some(axis as u8) && view_axis.step != 0;
        match view.axes.iter().zip(&base.axes).find(|(view_axis, _)| maps_to_axis(view_axis)) {
            Some((view_axis, chunks)) => {
                sliced.push(axis);
                axes.push(sliced_chunks(
                    chunks,
                    StridedRange { start: view_axis.start, step: view_axis.step, len: *len },
                ));
            }
            None => axes.push(Cuts::whole(*len)),
        }
    }
    limit_block_size(Grid { axes }, &sliced, max_grown_len(base, dtype))
}

/// The block boundaries that a strided slice inherits from its axis.
fn sliced_chunks(chunks: &Cuts, indices: StridedRange) -> Cuts {
    if indices.len == 0 {
        return Cuts::whole(0);
    }
    if let Cuts::Regular { block, .. } = chunks
        && indices.step == 1
        && indices.start.is_multiple_of(*block)
    {
        return Cuts::regular(indices.len, *block);
    }
    let mut lengths = Vec::new();
    let mut covered = 0;
    while covered < indices.len {
        let position = indices.start.wrapping_add_signed(covered as isize * indices.step);
        let Span { start, len } = chunks.span(chunks.block_of(position));
        let distance_to_edge = if indices.step > 0 { start + len - 1 - position } else { position - start };
        let count = (distance_to_edge / indices.step.unsigned_abs() + 1).min(indices.len - covered);
        lengths.push(count);
        covered += count;
    }
    Cuts::of_lengths(lengths)
}

/// Resolves an index, which counts from the end if it is negative.
///
/// # Errors
/// If it does not exist.
pub(crate) fn resolve_index(index: i64, axis: usize, len: usize) -> Result<usize, BuildError> {
    let position = if index < 0 { (len as u64).checked_add_signed(index) } else { Some(index as u64) };
    let position = position.filter(|position| *position < len as u64).ok_or(KernelError::Index { index, axis, len })?;
    Ok(position as usize)
}

/// Resolves a range as ndarray does: a negative step reverses it. `None` if it is out of bounds, or the step is 0.
fn resolve_range(start: isize, end: Option<isize>, step: isize, len: usize) -> Option<StridedRange> {
    let resolve =
        |position: isize| if position < 0 { len.checked_add_signed(position) } else { Some(position.unsigned_abs()) };
    let (start, end) = (resolve(start)?, end.map_or(Some(len), resolve)?);
    if start > len || end > len || step == 0 {
        return None;
    }
    let count = end.saturating_sub(start).div_ceil(step.unsigned_abs());
    let start = if step < 0 && count > 0 { end - 1 } else { start };
    Some(StridedRange { start, step: if count > 1 { step } else { 1 }, len: count })
}

/// Resolves a slice to a view, and to the selected indices along each input axis. Omitted axes are taken in full.
///
/// # Errors
/// If the slice has more axes than the array, or is out of bounds.
pub(crate) fn slice_view(shape: &[usize], slice: &[SliceInfoElem]) -> Result<(View, Vec<StridedRange>), BuildError> {
    let indexed_axes = slice.iter().filter(|element| !element.is_new_axis()).count();
    if indexed_axes > shape.len() {
        return Err(BuildError::Shape(format!("a slice of {indexed_axes} axes does not fit the shape {shape:?}")));
    }
    check_axes(shape.len() + slice.len() - indexed_axes)?;
    let mut view = View::identity(shape);
    let mut selection = Vec::with_capacity(shape.len());
    // The next axis of the view. The next axis of the input is `selection.len()`.
    let mut axis = 0;
    for element in slice {
        let input_axis = selection.len();
        match *element {
            SliceInfoElem::NewAxis => view = view.with_axis(axis),
            SliceInfoElem::Index(index) => {
                let start = resolve_index(index as i64, input_axis, shape[input_axis])?;
                view = view.at(axis, start);
                selection.push(StridedRange { start, step: 1, len: 1 });
            }
            SliceInfoElem::Slice { start, end, step } => {
                let len = shape[input_axis];
                let indices = resolve_range(start, end, step, len).ok_or_else(|| {
                    BuildError::Shape(format!("the slice {element} does not fit: axis {input_axis} has {len} elements"))
                })?;
                view = view.sliced(axis, indices.start, indices.step, indices.len);
                selection.push(indices);
            }
        }
        axis += usize::from(!element.is_index());
    }
    selection.extend(shape[selection.len()..].iter().map(|len| StridedRange { start: 0, step: 1, len: *len }));
    Ok((view, selection))
}

/// Rejects more than [`AXES_MAX`] axes.
pub(crate) fn check_axes(axes: usize) -> Result<(), BuildError> {
    if axes > AXES_MAX {
        return Err(BuildError::Shape(format!("{axes} axes are too many: an array has at most {AXES_MAX}")));
    }
    Ok(())
}

/// Slices a node.
pub(crate) fn slice_node(node: &Arc<Node>, slice: &[SliceInfoElem]) -> Result<Node, BuildError> {
    Ok(apply_view(node, slice_view(&node.shape(), slice)?.0))
}

/// Selects one index of an axis, and drops the axis.
pub(crate) fn index_axis(node: &Arc<Node>, axis: isize, index: isize) -> Result<Node, BuildError> {
    let axis = node.axis(axis)?;
    let shape = node.shape();
    Ok(apply_view(node, View::identity(&shape).at(axis, resolve_index(index as i64, axis, shape[axis])?)))
}

/// Slices one axis. The caller has checked the bounds.
pub(crate) fn slice_axis_node(node: &Arc<Node>, axis: usize, indices: StridedRange) -> Node {
    let step = if indices.len > 1 { indices.step } else { 1 };
    apply_view(node, View::identity(&node.shape()).sliced(axis, indices.start, step, indices.len))
}

/// Reverses these axes.
pub(crate) fn flip_axes(node: &Arc<Node>, axes: &Axes) -> Result<Node, BuildError> {
    let shape = node.shape();
    let mut view = View::identity(&shape);
    for (axis, is_flipped) in axes.mask(node)?.into_iter().enumerate() {
        if is_flipped && shape[axis] > 1 {
            view = view.sliced(axis, shape[axis] - 1, -1, shape[axis]);
        }
    }
    Ok(apply_view(node, view))
}

/// Permutes the axes.
pub(crate) fn permute_axes(node: &Arc<Node>, order: &[isize]) -> Result<Node, BuildError> {
    let axes = node.grid.axes.len();
    let order = order.iter().map(|axis| node.axis(*axis)).collect::<Result<Dims, _>>()?;
    if order.len() != axes || !(0..axes).all(|axis| order.contains(&axis)) {
        return Err(KernelError::Axes { order, axes }.into());
    }
    Ok(apply_view(node, View::identity(&node.shape()).permuted(&order)))
}

/// The axes in reverse order.
pub(crate) fn transpose_node(node: &Arc<Node>) -> Node {
    let order: Dims = (0..node.grid.axes.len()).rev().collect();
    apply_view(node, View::identity(&node.shape()).permuted(&order))
}

/// Swaps two axes.
pub(crate) fn swap_axes(node: &Arc<Node>, first: isize, second: isize) -> Result<Node, BuildError> {
    let mut order: Dims = (0..node.grid.axes.len()).collect();
    order.swap(node.axis(first)?, node.axis(second)?);
    Ok(apply_view(node, View::identity(&node.shape()).permuted(&order)))
}

/// Moves one axis. The others keep their order.
pub(crate) fn move_axis(node: &Arc<Node>, from: isize, to: isize) -> Result<Node, BuildError> {
    let mut order: Dims = (0..node.grid.axes.len()).collect();
    let (from, to) = (node.axis(from)?, node.axis(to)?);
    let axis = order.remove(from);
    order.insert(to, axis);
    Ok(apply_view(node, View::identity(&node.shape()).permuted(&order)))
}

/// Removes these axes, which must have length 1. [`Axes::All`] removes every axis of length 1.
pub(crate) fn squeeze_axes(node: &Arc<Node>, axes: &Axes) -> Result<Node, BuildError> {
    let shape = node.shape();
    let mut view = View::identity(&shape);
    for (axis, is_selected) in axes.mask(node)?.into_iter().enumerate().rev() {
        let len = shape[axis];
        if is_selected && len == 1 {
            view = view.at(axis, 0);
        } else if is_selected && *axes != Axes::All {
            return Err(BuildError::Shape(format!(
                "axis {axis} has {len} elements: only an axis of length 1 can be squeezed"
            )));
        }
    }
    Ok(apply_view(node, view))
}

/// Inserts an axis of length 1 at position `axis`.
pub(crate) fn expand_axis(node: &Arc<Node>, axis: isize) -> Result<Node, BuildError> {
    insert_axes(node, &[axis])
}

/// Inserts axes of length 1 at these positions of the result.
pub(crate) fn insert_axes(node: &Arc<Node>, new_axes: &[isize]) -> Result<Node, BuildError> {
    let count = node.grid.axes.len() + new_axes.len();
    check_axes(count)?;
    let resolve = |axis: &isize| {
        let position = if *axis < 0 { count.checked_add_signed(*axis) } else { Some(axis.unsigned_abs()) };
        let mismatch = || BuildError::Shape(format!("a new axis {axis} does not fit the shape {:?}", node.shape()));
        position.filter(|position| *position < count).ok_or_else(mismatch)
    };
    let mut indices = new_axes.iter().map(resolve).collect::<Result<Dims, _>>()?;
    indices.sort_unstable();
    if indices.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(BuildError::Shape(format!("the new axes {new_axes:?} name one of them twice")));
    }
    let view = indices.into_iter().fold(View::identity(&node.shape()), View::with_axis);
    Ok(apply_view(node, view))
}

/// Broadcasts to `shape`.
pub(crate) fn broadcast_node(node: &Arc<Node>, shape: &[usize]) -> Result<Node, BuildError> {
    check_axes(shape.len())?;
    let from = node.shape();
    let view = View::broadcast(&from, shape).ok_or_else(|| KernelError::Broadcast { from, to: shape.into() })?;
    Ok(apply_view(node, view))
}

/// The view that drops the reduced axes of a reduction.
pub(crate) fn drop_axes_view(reduced: &Node, axes: &[bool]) -> View {
    let reduced_axes = (0..axes.len()).rev().filter(|axis| axes[*axis]);
    reduced_axes.fold(View::identity(&reduced.shape()), |view, axis| view.at(axis, 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sizes::auto_len;
    use ndarray::{NewAxis, s};

    fn lengths(chunks: &Cuts) -> Vec<usize> {
        (0..chunks.count()).map(|block_index| chunks.span(block_index).len).collect()
    }

    fn node(shape: &[usize], block: &[usize]) -> Arc<Node> {
        let kind = NodeKind::Index { axis: 0 };
        Arc::new(Node { dtype: DType::Int64, grid: Grid::regular(shape, block), kind })
    }

    #[test]
    fn a_slice_keeps_the_block_boundaries_of_its_input() {
        let chunks = Cuts::regular(20, 6);
        let sliced_lengths = |start, step, len| lengths(&sliced_chunks(&chunks, StridedRange { start, step, len }));
        assert_eq!(sliced_chunks(&chunks, StridedRange { start: 6, step: 1, len: 9 }), Cuts::regular(9, 6));
        assert_eq!(sliced_lengths(4, 1, 10), [2, 6, 2]);
        assert_eq!(sliced_lengths(19, -1, 20), [2, 6, 6, 6]);
        assert_eq!(sliced_lengths(1, 7, 3), [1, 1, 1]);
        assert_eq!(sliced_lengths(0, 2, 10), [3, 3, 3, 1]);
        assert_eq!(
            sliced_chunks(&Cuts::of_lengths([2, 0, 5]), StridedRange { start: 1, step: 2, len: 3 }),
            Cuts::of_lengths([1, 2])
        );
        assert_eq!(sliced_chunks(&chunks, StridedRange { start: 3, step: 1, len: 0 }), Cuts::whole(0));
    }

    #[test]
    fn views_of_views_are_one_view() {
        let inner = Arc::new(slice_node(&node(&[9, 8], &[3, 4]), s![2..;2, NewAxis, 3].as_ref()).unwrap());
        let outer = slice_node(&inner, s![1..3, ..].as_ref()).unwrap();
        let NodeKind::View { input, .. } = &outer.kind else { panic!("a slice is a view") };
        assert!(matches!(input.kind, NodeKind::Index { .. }));
        assert_eq!(outer.shape().as_slice(), [2, 1]);
    }

    #[test]
    fn broadcast_axes_are_split_to_the_default_block_size() {
        let row = node(&[1 << 20], &[1 << 18]);
        let grid = broadcast_node(&row, &[1000, 1 << 20]).unwrap().grid;
        assert_eq!(grid.axes[1], row.grid.axes[0]);
        assert!(grid.largest() <= auto_len(DType::Int64), "{grid:?}");
        assert_eq!(broadcast_node(&node(&[], &[]), &[30, 40]).unwrap().grid, Grid::whole(&[30, 40]));
    }

    #[test]
    fn invalid_indices_and_axes_are_rejected() {
        let x = node(&[9, 8], &[3, 4]);
        let error_message =
            |result: Result<Node, BuildError>| result.err().map(|error| error.to_string()).unwrap_or_default();
        assert_eq!(
            error_message(slice_node(&x, s![-10, ..].as_ref())),
            "index -10 is out of range: axis 0 has 9 elements"
        );
        assert_eq!(
            error_message(slice_node(&x, s![.., 2..9].as_ref())),
            "the slice 2..9 does not fit: axis 1 has 8 elements"
        );
        assert_eq!(
            error_message(slice_node(&x, s![0, 0, 0].as_ref())),
            "a slice of 3 axes does not fit the shape [9, 8]"
        );
        assert_eq!(
            error_message(squeeze_axes(&x, &Axes::from(1))),
            "axis 1 has 8 elements: only an axis of length 1 can be squeezed"
        );
        assert_eq!(error_message(permute_axes(&x, &[1])), "[1] does not name each of 2 axes once");
        assert_eq!(error_message(permute_axes(&x, &[1, -1])), "[1, 1] does not name each of 2 axes once");
        assert_eq!(error_message(broadcast_node(&x, &[9])), "shape [9, 8] does not broadcast to [9]");
        assert_eq!(error_message(expand_axis(&x, -4)), "a new axis -4 does not fit the shape [9, 8]");
        let mut expanded = Arc::clone(&x);
        for _ in 2..AXES_MAX {
            expanded = Arc::new(expand_axis(&expanded, 0).unwrap());
        }
        assert_eq!(error_message(expand_axis(&expanded, 0)), "65 axes are too many: an array has at most 64");
    }
}
