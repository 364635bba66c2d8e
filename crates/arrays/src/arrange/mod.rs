//! Arrays in other blocks and shapes, and arrays put together.
//!
//! No method gives blocks above twice the largest ones of its inputs, apart from such that repeat elements, whose
//! blocks may have the usual size. Elements only move where blocks meet in a new way:
//!
//! | method | what moves |
//! |---|---|
//! | `concat`, `stack`, `hstack`, `vstack`, `split`, `unstack`, `tile` of several blocks | nothing |
//! | `reshape`, `ravel`, `repeat` | nothing if blocks are whole runs of the axes that are joined or split; else these |
//! | `roll`, `pad`, `diff`, `sliding_windows` | the elements at the edges of blocks |
//! | `rechunk` | what is not in its place |

#[cfg(test)]
pub(crate) mod evaluate;
mod join;
mod pad;
mod reshape;
mod several;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use starling_kernels::{DType, Dims, Op};

use crate::error::BuildError;
use crate::handle::AnyArray;
use crate::node::Node;
use crate::node::rechunk::{rechunked, unshared};
use crate::node::views::{expanded, ranged};
use crate::sizes::Blocks;
use crate::typed_methods::typed;
use crate::view::Steps;

pub(crate) use self::join::concatenated;
pub use self::pad::PadMode;
pub(crate) use self::pad::framed;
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

/// Other blocks and shapes.
impl AnyArray {
    /// The same array in other blocks. Elements that are generated, such as random ones or those of a file, are made in
    /// these blocks at once.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, Blocks};
    ///
    /// # fn run(x: Array<f64>) {
    /// let rows = x.rechunk([100, 0]); // 100 rows each, with all of their columns
    /// let columns = x.rechunk(Blocks::Whole(vec![0])); // whole columns, in blocks of about the present size
    /// # }
    /// ```
    #[track_caller]
    pub fn rechunk(&self, blocks: impl Into<Blocks>) -> AnyArray {
        let blocks = blocks.into();
        self.then(&[], |node, _| Ok(rechunked(node, blocks.grid_from(&node.grid, node.dtype)?)))
    }

    /// The elements in the same order, in another shape. One length may be -1, and follows from the others.
    ///
    /// Blocks do not grow. If the shapes differ only in axes that are joined or split, the others keep their blocks.
    ///
    /// ```no_run
    /// # fn run(days: starling_arrays::Array<f64>) {
    /// let weeks = days.reshape([-1, 7]);
    /// # }
    /// ```
    #[track_caller]
    pub fn reshape(&self, shape: impl AsRef<[isize]>) -> AnyArray {
        self.then(&[], |node, _| reshaped(node, &wanted_shape(&node.shape(), shape.as_ref())?))
    }

    /// All elements along one axis, in the order of their indices, the last axis fastest.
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

    /// As [`ravel`](AnyArray::ravel), by NumPy's other name for it. Both methods leave this array as it is.
    #[track_caller]
    pub fn flatten(&self) -> AnyArray {
        self.ravel()
    }

    /// The elements moved along an axis by `shift` indices. Those that leave it at one end come in at the other.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let both_neighbours = x.roll(1, 0) + x.roll(-1, 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn roll(&self, shift: isize, axis: isize) -> AnyArray {
        self.then(&[], |node, _| Ok(pad::rolled(node, shift, node.axis(axis)?)))
    }

    /// The array with further elements beyond its edges: for each axis, their numbers before the first element and
    /// behind the last one.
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
        self.then(&[], |node, _| pad::padded(node, widths.as_ref(), mode))
    }

    /// Each element of an axis `count` times, one after the other. To repeat them in different numbers, name each index
    /// as often as it is wanted in [`take`](AnyArray::take).
    ///
    /// ```no_run
    /// # fn run(hours: starling_arrays::Array<f64>) {
    /// let minutes = hours.repeat(60, 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn repeat(&self, count: usize, axis: isize) -> AnyArray {
        self.then(&[], |node, _| join::repeated(node, count, node.axis(axis)?))
    }

    /// The whole array several times along each axis. With fewer counts than axes, they belong to the last axes; with
    /// more, the array gets new first axes.
    ///
    /// ```no_run
    /// # fn run(pattern: starling_arrays::Array<f64>) {
    /// let wall = pattern.tile([20, 30]);
    /// # }
    /// ```
    #[track_caller]
    pub fn tile(&self, counts: impl AsRef<[usize]>) -> AnyArray {
        self.then(&[], |node, _| {
            let counts = counts.as_ref();
            let mut tiled = join::with_axes(node, counts.len())?;
            let first = tiled.grid.axes.len() - counts.len();
            for (axis, count) in (first..).zip(counts).filter(|(_, count)| **count != 1) {
                tiled = Arc::new(join::tiled(&tiled, *count, axis)?);
            }
            Ok(unshared(tiled))
        })
    }

    /// All runs of `len` neighbouring elements of an axis, as a further last axis: window `n` begins at index `n`.
    /// NumPy's `sliding_window_view`.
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
        self.then(&[], |node, _| {
            let axis = node.axis(axis)?;
            let places = node.grid.axes[axis].len();
            if len == 0 || len > places {
                return Err(BuildError::Shape(format!(
                    "windows of length {len} do not fit axis {axis} of length {places}"
                )));
            }
            let shifted = (0..len).map(|start| {
                let places = Steps { start, step: 1, len: places - len + 1 };
                expanded(&Arc::new(ranged(node, axis, places)), -1).map(Arc::new)
            });
            concatenated(shifted.collect::<Result<_, _>>()?, node.grid.axes.len())
        })
    }

    /// The difference of each element of an axis and the one before it, so that the axis becomes one shorter. For
    /// `bool`, it is true where both differ.
    ///
    /// ```no_run
    /// # fn run(heights: starling_arrays::Array<f64>) {
    /// let steps = heights.diff(0);
    /// # }
    /// ```
    #[track_caller]
    pub fn diff(&self, axis: isize) -> AnyArray {
        self.then(&[], |node, _| {
            let axis = node.axis(axis)?;
            let len = node.grid.axes[axis].len().saturating_sub(1);
            let from = |start: usize| Arc::new(ranged(node, axis, Steps { start, step: 1, len }));
            let (next, own) = (from(len.min(1)), from(0));
            let op = if node.dtype == DType::Bool { Op::Ne } else { Op::Sub };
            let grid = own.grid.clone();
            Ok(Node { grid, ..Node::map(op, vec![next, own])? })
        })
    }
}

/// The shape that a list of lengths says, of which one may be -1.
fn wanted_shape(from: &[usize], wanted: &[isize]) -> Result<Dims, BuildError> {
    let unfit = || BuildError::Shape(format!("an array of shape {from:?} cannot be reshaped to {wanted:?}"));
    let known = wanted.iter().filter(|len| **len != -1);
    let known = known.map(|len| usize::try_from(*len).map_err(|_| unfit())).collect::<Result<Dims, _>>()?;
    let others = known.iter().try_fold(1_usize, |count, len| count.checked_mul(*len)).ok_or_else(unfit)?;
    let free = || {
        let count: usize = from.iter().product();
        if others == 0 || !count.is_multiple_of(others) { Err(unfit()) } else { Ok(count / others) }
    };
    match wanted.len() - known.len() {
        0 => Ok(known),
        1 => wanted.iter().map(|len| if *len == -1 { free() } else { Ok(len.unsigned_abs()) }).collect(),
        _ => Err(BuildError::Shape(format!("the shape {wanted:?} has more than one unknown dimension"))),
    }
}
