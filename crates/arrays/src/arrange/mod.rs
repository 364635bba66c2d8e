//! Array manipulation: rechunking, reshaping, concatenation, padding and rolling.
//!
//! Output blocks are at most twice the size of the largest input block; methods that repeat elements may also use the
//! default block size. Data is transferred only where block boundaries change:
//!
//! | method | data transferred |
//! |---|---|
//! | `concat`, `stack`, `hstack`, `vstack`, `split`, `unstack`, `tile` of several blocks | none |
//! | `reshape`, `ravel`, `repeat` | none if blocks are contiguous in the merged or split axes; else a rechunk |
//! | `roll`, `pad`, `diff`, `sliding_windows` | the elements at block edges |
//! | `rechunk` | the elements that change their block |

mod concatenate;
#[cfg(test)]
pub(crate) mod evaluate;
mod join_split;
mod pad;
mod reshape;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use starling_kernels::{DType, Dims, Op};

use crate::error::BuildError;
use crate::handle::AnyArray;
use crate::node::Node;
use crate::node::rechunk::{into_owned_node, rechunk_node};
use crate::node::views::{expand_axis, slice_axis_node};
use crate::sizes::Blocks;
use crate::typed_methods::typed;
use crate::view::StridedRange;

pub(crate) use self::concatenate::concatenate_nodes;
pub use self::pad::PadMode;
pub(crate) use self::pad::pad_edge_blocks;
pub(crate) use self::reshape::reshaped;

typed! {
    rechunk(blocks: impl Into<Blocks>);
    reshape(shape: impl AsRef<[isize]>);
    ravel();
    flatten();
    roll(shift: isize, axis: isize);
    pad(widths: impl AsRef<[(usize, usize)]>, mode: PadMode);
    repeat(count: usize, axis: isize);
    tile(counts: impl AsRef<[usize]>);
    sliding_windows(len: usize, axis: isize);
    diff(axis: isize);
}

/// Rechunking and shape manipulation.
impl AnyArray {
    /// Changes the block shape. Generated or loaded arrays, such as random numbers or files, are produced directly in
    /// the new blocks.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, Blocks};
    ///
    /// # fn run(x: Array<f64>) {
    /// let rows = x.rechunk([100, 0]); // 100 rows each, with all of their columns
    /// let columns = x.rechunk(Blocks::Whole(vec![0])); // whole columns, in blocks of about the current size
    /// # }
    /// ```
    #[track_caller]
    pub fn rechunk(&self, blocks: impl Into<Blocks>) -> AnyArray {
        let blocks = blocks.into();
        self.derive(&[], |node, _| Ok(rechunk_node(node, blocks.grid_from(&node.grid, node.dtype)?)))
    }

    /// Reshapes in C order. One length may be -1, and is then inferred.
    ///
    /// Blocks do not grow. Axes that are neither merged nor split keep their chunks.
    ///
    /// ```no_run
    /// # fn run(days: starling_arrays::Array<f64>) {
    /// let weeks = days.reshape([-1, 7]);
    /// # }
    /// ```
    #[track_caller]
    pub fn reshape(&self, shape: impl AsRef<[isize]>) -> AnyArray {
        self.derive(&[], |node, _| reshaped(node, &infer_shape(&node.shape(), shape.as_ref())?))
    }

    /// Flattens the array to one dimension, in C order.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let values = x.ravel();
    /// # }
    /// ```
    #[track_caller]
    pub fn ravel(&self) -> AnyArray {
        self.reshape([-1])
    }

    /// An alias of [`ravel`](AnyArray::ravel). Neither modifies this array.
    #[track_caller]
    pub fn flatten(&self) -> AnyArray {
        self.ravel()
    }

    /// Shifts the elements circularly along an axis by `shift` indices.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let both_neighbours = x.roll(1, 0) + x.roll(-1, 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn roll(&self, shift: isize, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| Ok(pad::roll_node(node, shift, node.axis(axis)?)))
    }

    /// Pads the array. `widths` has the number of elements to add before and after each axis.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, PadMode};
    ///
    /// # fn run(x: Array<f64>) {
    /// let framed = x.pad([(1, 1), (1, 1)], PadMode::constant(0.0));
    /// # }
    /// ```
    #[track_caller]
    pub fn pad(&self, widths: impl AsRef<[(usize, usize)]>, mode: PadMode) -> AnyArray {
        self.derive(&[], |node, _| pad::pad_node(node, widths.as_ref(), mode))
    }

    /// Repeats each element `count` times along an axis. For a different count per element, pass repeated indices to
    /// [`take`](AnyArray::take).
    ///
    /// ```no_run
    /// # fn run(hours: starling_arrays::Array<f64>) {
    /// let minutes = hours.repeat(60, 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn repeat(&self, count: usize, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| concatenate::repeat_node(node, count, node.axis(axis)?))
    }

    /// Repeats the entire array `counts` times along each axis. Fewer counts than axes apply to the last axes; more
    /// counts prepend new axes.
    ///
    /// ```no_run
    /// # fn run(pattern: starling_arrays::Array<f64>) {
    /// let wall = pattern.tile([20, 30]);
    /// # }
    /// ```
    #[track_caller]
    pub fn tile(&self, counts: impl AsRef<[usize]>) -> AnyArray {
        self.derive(&[], |node, _| {
            let counts = counts.as_ref();
            let mut tiled = concatenate::ensure_min_ndim(node, counts.len())?;
            let first = tiled.grid.axes.len() - counts.len();
            for (axis, count) in (first..).zip(counts).filter(|(_, count)| **count != 1) {
                tiled = Arc::new(concatenate::tile_node(&tiled, *count, axis)?);
            }
            Ok(into_owned_node(tiled))
        })
    }

    /// NumPy's `sliding_window_view`: all windows of `len` consecutive elements along an axis, as a new last axis.
    /// Window `n` starts at index `n`.
    ///
    /// A plan has one step for each index of a window. For windows of thousands of elements,
    /// [`map_overlap`](crate::Array::map_overlap) is cheaper.
    ///
    /// ```no_run
    /// # fn run(days: starling_arrays::Array<f64>) {
    /// let weeks = days.sliding_windows(7, 0); // weeks.max(-1) is the maximum of each seven days in a row
    /// # }
    /// ```
    #[track_caller]
    pub fn sliding_windows(&self, len: usize, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| {
            let axis = node.axis(axis)?;
            let axis_len = node.grid.axes[axis].len();
            if len == 0 || len > axis_len {
                return Err(BuildError::Shape(format!(
                    "windows of length {len} do not fit axis {axis} of length {axis_len}"
                )));
            }
            let shifted = (0..len).map(|start| {
                let window = StridedRange { start, step: 1, len: axis_len - len + 1 };
                expand_axis(&Arc::new(slice_axis_node(node, axis, window)), -1).map(Arc::new)
            });
            concatenate_nodes(shifted.collect::<Result<_, _>>()?, node.grid.axes.len())
        })
    }

    /// The first discrete difference along an axis, which becomes one shorter. For `bool`, it is true where consecutive
    /// elements differ.
    ///
    /// ```no_run
    /// # fn run(heights: starling_arrays::Array<f64>) {
    /// let steps = heights.diff(0);
    /// # }
    /// ```
    #[track_caller]
    pub fn diff(&self, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| {
            let axis = node.axis(axis)?;
            let len = node.grid.axes[axis].len().saturating_sub(1);
            let slice_from = |start: usize| Arc::new(slice_axis_node(node, axis, StridedRange { start, step: 1, len }));
            let (next, current) = (slice_from(len.min(1)), slice_from(0));
            let op = if node.dtype == DType::Bool { Op::Ne } else { Op::Sub };
            let grid = current.grid.clone();
            Ok(Node { grid, ..Node::map(op, vec![next, current])? })
        })
    }
}

/// Resolves a target shape in which one length may be -1.
fn infer_shape(old_shape: &[usize], requested: &[isize]) -> Result<Dims, BuildError> {
    let mismatch = || BuildError::Shape(format!("an array of shape {old_shape:?} cannot be reshaped to {requested:?}"));
    let known_lengths = requested.iter().filter(|len| **len != -1);
    let known_lengths =
        known_lengths.map(|len| usize::try_from(*len).map_err(|_| mismatch())).collect::<Result<Dims, _>>()?;
    let known_size =
        known_lengths.iter().try_fold(1_usize, |count, len| count.checked_mul(*len)).ok_or_else(mismatch)?;
    let infer_len = || {
        let count: usize = old_shape.iter().product();
        if known_size == 0 || !count.is_multiple_of(known_size) { Err(mismatch()) } else { Ok(count / known_size) }
    };
    match requested.len() - known_lengths.len() {
        0 => Ok(known_lengths),
        1 => requested.iter().map(|len| if *len == -1 { infer_len() } else { Ok(len.unsigned_abs()) }).collect(),
        _ => Err(BuildError::Shape(format!("the shape {requested:?} has more than one unknown dimension"))),
    }
}
