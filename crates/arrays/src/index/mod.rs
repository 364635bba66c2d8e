//! Indexing: slices, transposition, `take` and assignment.
//!
//! Slices and transposes are lazy views: only their own elements are computed, and their blocks stay on their workers.
//! Assignment returns a new array.

mod assign;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::future::BoxFuture;
use ndarray::SliceInfoElem;
use starling_kernels::{DType, Element};

use crate::arrange::{concatenate_nodes, reshaped};
use crate::axis_map::AxisMap;
use crate::compute::chunk_of;
use crate::elementwise::IntoOperand;
use crate::error::{ArrayError, BuildError, Place};
use crate::grid::Cuts;
use crate::handle::{AnyArray, Array};
use crate::node::Node;
use crate::node::axes::Axes;
use crate::node::rechunk::gather_node;
use crate::node::views::{self, broadcast_node, resolve_index, slice_axis_node};
use crate::typed_methods::typed;
use crate::view::StridedRange;

typed! {
    slice(slice: impl AsRef<[SliceInfoElem]>);
    at(axis: isize, index: isize);
    take(indices: impl AsRef<[i64]>, axis: isize);
    flip(axes: impl Into<Axes>);
    permute_dims(order: impl AsRef<[isize]>);
    t();
    matrix_transpose();
    swapaxes(one: isize, other: isize);
    moveaxis(from: isize, to: isize);
    squeeze(axes: impl Into<Axes>);
    expand_dims(axes: impl Into<Axes>);
    broadcast_to(shape: impl AsRef<[usize]>);
    diagonal(offset: isize);
}

/// Indexing, and the order of axes.
impl AnyArray {
    /// Slices the array with ndarray's `s![]`: ranges with steps, single indices, which drop their axis, and `NewAxis`.
    /// Negative indices count from the end. Omitted axes are taken in full.
    ///
    /// As in ndarray, a negative step reverses the range: `s![2..8;-1]` has the indices 7 to 2, whereas NumPy's
    /// `a[2:8:-1]` is empty. An out-of-bounds range is an error; it is not clipped.
    ///
    /// ```no_run
    /// use ndarray::{NewAxis, s};
    /// use starling_arrays::Array;
    ///
    /// # fn run(x: Array<f64>) {
    /// let row = x.slice(s![0, ..]);
    /// let every_second_column = x.slice(s![.., ..;2]);
    /// let last_three = x.slice(s![-3.., NewAxis]);
    /// # }
    /// ```
    #[track_caller]
    pub fn slice(&self, slice: impl AsRef<[SliceInfoElem]>) -> AnyArray {
        self.derive(&[], |node, _| views::slice_node(node, slice.as_ref()))
    }

    /// Selects one index of an axis, and drops the axis. Negative indices count from the end.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let last_column = x.at(1, -1);
    /// # }
    /// ```
    #[track_caller]
    pub fn at(&self, axis: isize, index: isize) -> AnyArray {
        self.derive(&[], |node, _| views::index_axis(node, axis, index))
    }

    /// The elements at these indices of an axis, in this order. Indices may occur several times, and negative ones
    /// count from the end. The blocks are as long as before.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let rows = x.take([4, 0, 0, -1], 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn take(&self, indices: impl AsRef<[i64]>, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| take_node(node, indices.as_ref(), axis))
    }

    /// [`take`](AnyArray::take) with a one-dimensional `int64` array of indices. This computes and fetches the indices,
    /// but not the elements.
    ///
    /// ```no_run
    /// # use starling_arrays::{AnyArray, ArrayError};
    /// # async fn run(x: AnyArray, indices: AnyArray) -> Result<(), ArrayError> {
    /// let rows = x.take_array(&indices, 0).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the indices cannot be computed or do not exist.
    #[track_caller]
    pub fn take_array(&self, indices: &AnyArray, axis: isize) -> BoxFuture<'static, Result<AnyArray, ArrayError>> {
        let caller = Place::here();
        let (array, indices) = (self.clone(), indices.clone());
        Box::pin(async move {
            let build_error = |problem| ArrayError::Built { problem: Arc::new(problem), place: caller };
            let node = array.node()?;
            indices.check()?;
            if indices.dtype() != DType::Int64 {
                return Err(build_error(BuildError::DType { expected: DType::Int64, found: indices.dtype() }));
            }
            if indices.ndim() != 1 {
                let shape = indices.shape();
                return Err(build_error(BuildError::Shape(format!(
                    "indices of shape {shape:?} are not one-dimensional"
                ))));
            }
            let selected = chunk_of(&indices).await?.to_contiguous();
            let selected = selected.elements::<i64>().unwrap_or_default();
            let Node { dtype, grid, kind } = take_node(node, selected, axis).map_err(build_error)?;
            Ok(AnyArray::new(array.cluster(), dtype, grid, kind))
        })
    }

    /// The elements in reverse order along these axes: [`All`](crate::All), one, or a list.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let mirrored = x.flip(1);
    /// # }
    /// ```
    #[track_caller]
    pub fn flip(&self, axes: impl Into<Axes>) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| views::flip_axes(node, &axes))
    }

    /// Permutes the axes: axis `n` of the result is axis `order[n]`.
    ///
    /// ```no_run
    /// # fn run(images: starling_arrays::Array<u8>) {
    /// let channels_first = images.permute_dims([0, 3, 1, 2]);
    /// # }
    /// ```
    #[track_caller]
    pub fn permute_dims(&self, order: impl AsRef<[isize]>) -> AnyArray {
        self.derive(&[], |node, _| views::permute_axes(node, order.as_ref()))
    }

    /// Transposes the array by reversing its axes.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let symmetric = &x + x.t();
    /// # }
    /// ```
    #[track_caller]
    pub fn t(&self) -> AnyArray {
        self.derive(&[], |node, _| Ok(views::transpose_node(node)))
    }

    /// Swaps the last two axes, which transposes each matrix of a stack.
    ///
    /// ```no_run
    /// # fn run(matrices: starling_arrays::Array<f64>) {
    /// let transposed = matrices.matrix_transpose();
    /// # }
    /// ```
    #[track_caller]
    pub fn matrix_transpose(&self) -> AnyArray {
        self.swapaxes(-2, -1)
    }

    /// Swaps two axes.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let last_first = x.swapaxes(0, -1);
    /// # }
    /// ```
    #[track_caller]
    pub fn swapaxes(&self, one: isize, other: isize) -> AnyArray {
        self.derive(&[], |node, _| views::swap_axes(node, one, other))
    }

    /// Moves axis `from` to position `to`. The other axes keep their order.
    ///
    /// ```no_run
    /// # fn run(images: starling_arrays::Array<u8>) {
    /// let channels_first = images.moveaxis(-1, 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn moveaxis(&self, from: isize, to: isize) -> AnyArray {
        self.derive(&[], |node, _| views::move_axis(node, from, to))
    }

    /// Removes these axes, which must have length 1. [`All`](crate::All) removes every axis of length 1.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let row = x.slice(ndarray::s![..1, ..]).squeeze(0);
    /// # }
    /// ```
    #[track_caller]
    pub fn squeeze(&self, axes: impl Into<Axes>) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| views::squeeze_axes(node, &axes))
    }

    /// Inserts axes of length 1 at these positions of the result: one, or a list. -1 is the last axis.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let column = x.expand_dims(-1);
    /// let images = x.expand_dims([0, -1]); // one image with one channel
    /// # }
    /// ```
    #[track_caller]
    pub fn expand_dims(&self, axes: impl Into<Axes>) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| match &axes {
            Axes::These(axes) => views::insert_axes(node, axes),
            Axes::All => {
                Err(BuildError::Shape("expand_dims does not accept All: pass the positions of the new axes".to_owned()))
            }
        })
    }

    /// Broadcasts to `shape` by NumPy's rules. This uses no memory.
    ///
    /// ```no_run
    /// # fn run(row: starling_arrays::Array<f64>) {
    /// let rows = row.broadcast_to([1000, 12]);
    /// # }
    /// ```
    #[track_caller]
    pub fn broadcast_to(&self, shape: impl AsRef<[usize]>) -> AnyArray {
        self.derive(&[], |node, _| broadcast_node(node, shape.as_ref()))
    }

    /// The diagonals of the matrices along the last two axes, as a last axis. `offset` counts to the right of the main
    /// diagonal, and negative ones below it. Only the blocks on the diagonal are computed.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>) {
    /// let variances = covariance.diagonal(0);
    /// # }
    /// ```
    #[track_caller]
    pub fn diagonal(&self, offset: isize) -> AnyArray {
        self.derive(&[], |node, _| diagonal(node, offset))
    }

    /// NumPy's `x[slice] = values`, as a new array. The values have the array's dtype, and are broadcast to the shape
    /// of the slice.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::AnyArray, border: starling_arrays::AnyArray) {
    /// let framed = x.with_slice(ndarray::s![0, ..], &border);
    /// # }
    /// ```
    #[track_caller]
    pub fn with_slice(&self, slice: impl AsRef<[SliceInfoElem]>, values: &AnyArray) -> AnyArray {
        self.derive(&[values], |node, others| assign::with_slice(node, slice.as_ref(), &others[0]))
    }

    /// NumPy's `x[mask] = values`, as a new array. The mask and the values are broadcast to the array's shape. The
    /// values have its dtype.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::AnyArray, gaps: starling_arrays::AnyArray, zero: starling_arrays::AnyArray) {
    /// let filled = x.with_where(&gaps, &zero);
    /// # }
    /// ```
    #[track_caller]
    pub fn with_where(&self, mask: &AnyArray, values: &AnyArray) -> AnyArray {
        self.derive(&[mask, values], |node, others| assign::with_where(node, &others[0], &others[1]))
    }
}

impl<T: Element> Array<T> {
    /// [`take`](Array::take) with an array of indices. This computes and fetches the indices, but not the elements.
    ///
    /// ```no_run
    /// # use starling_arrays::{Array, ArrayError};
    /// # async fn run(x: Array<f64>, indices: Array<i64>) -> Result<(), ArrayError> {
    /// let rows = x.take_array(&indices, 0).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the indices cannot be computed or do not exist.
    #[track_caller]
    pub fn take_array(&self, indices: &Array<i64>, axis: isize) -> BoxFuture<'static, Result<Array<T>, ArrayError>> {
        let future = self.untyped().take_array(indices.untyped(), axis);
        Box::pin(async move { future.await.map(Array::from_untyped) })
    }

    /// NumPy's `x[slice] = values`, as a new array. `values` is an array or a scalar, and is broadcast to the shape of
    /// the slice.
    ///
    /// ```no_run
    /// use ndarray::s;
    ///
    /// # fn run(x: starling_arrays::Array<f64>, row: starling_arrays::Array<f64>) {
    /// let framed = x.with_slice(s![0, ..], &row).with_slice(s![.., 0], 0.0);
    /// # }
    /// ```
    #[track_caller]
    pub fn with_slice(&self, slice: impl AsRef<[SliceInfoElem]>, values: impl IntoOperand<T>) -> Array<T> {
        Array::from_untyped(self.untyped().with_slice(slice, values.into_operand(self.cluster()).untyped()))
    }

    /// NumPy's `x[mask] = values`, as a new array. `values` is an array or a scalar. It and the mask are broadcast to
    /// the array's shape.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let filled = x.with_where(&x.isnan(), 0.0);
    /// # }
    /// ```
    #[track_caller]
    pub fn with_where(&self, mask: &Array<bool>, values: impl IntoOperand<T>) -> Array<T> {
        Array::from_untyped(self.untyped().with_where(mask.untyped(), values.into_operand(self.cluster()).untyped()))
    }
}

/// The elements at these indices of an axis.
fn take_node(node: &Arc<Node>, indices: &[i64], axis: isize) -> Result<Node, BuildError> {
    let axis = node.axis(axis)?;
    let chunks = &node.grid.axes[axis];
    let selected =
        indices.iter().map(|index| resolve_index(*index, axis, chunks.len())).collect::<Result<Vec<_>, _>>()?;
    if let Some(steps) = as_strided(&selected) {
        return Ok(slice_axis_node(node, axis, steps));
    }
    let mut grid = node.grid.clone();
    grid.axes[axis] = Cuts::regular(selected.len(), chunks.longest());
    let mut maps = vec![AxisMap::Same; grid.axes.len()];
    maps[axis] = AxisMap::List(selected.into());
    Ok(gather_node(node, maps, grid))
}

/// The indices as a strided range, if they are evenly spaced.
fn as_strided(selected: &[usize]) -> Option<StridedRange> {
    let (start, len) = (selected.first().copied().unwrap_or_default(), selected.len());
    let step = selected.get(1).map_or(1, |second| *second as isize - start as isize);
    let is_strided = selected.windows(2).all(|pair| pair[1] as isize - pair[0] as isize == step);
    (is_strided && step != 0).then_some(StridedRange { start, step, len })
}

/// The diagonals of the last two axes. Between two block boundaries the diagonal crosses a square within one block; in
/// the flattened square, it is the slice with step `side + 1`.
fn diagonal(node: &Arc<Node>, offset: isize) -> Result<Node, BuildError> {
    let (row, column) = (node.axis(-2)?, node.axis(-1)?);
    let (rows, columns) = (&node.grid.axes[row], &node.grid.axes[column]);
    let (row_offset, column_offset) = if offset < 0 { (offset.unsigned_abs(), 0) } else { (0, offset.unsigned_abs()) };
    let len = rows.len().saturating_sub(row_offset).min(columns.len().saturating_sub(column_offset));
    let mut pieces = Vec::new();
    let mut covered = 0;
    while covered < len || pieces.is_empty() {
        let remaining_in_block = |chunks: &Cuts, index: usize| {
            let span = chunks.span(chunks.block_of(index));
            span.start + span.len - index
        };
        let (first_row, first_column) = (row_offset + covered, column_offset + covered);
        let side = if len == 0 {
            0
        } else {
            remaining_in_block(rows, first_row).min(remaining_in_block(columns, first_column)).min(len - covered)
        };
        let run = |index: usize| StridedRange { start: if side == 0 { 0 } else { index }, step: 1, len: side };
        let square = slice_axis_node(&Arc::new(slice_axis_node(node, row, run(first_row))), column, run(first_column));
        let mut shape = square.shape();
        shape.truncate(row);
        shape.push(side * side);
        let flattened = Arc::new(reshaped(&Arc::new(square), &shape)?);
        pieces.push(Arc::new(slice_axis_node(
            &flattened,
            row,
            StridedRange { start: 0, step: side as isize + 1, len: side },
        )));
        covered += side;
    }
    concatenate_nodes(pieces, row)
}
