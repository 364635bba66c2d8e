//! The error type of this crate.

use crate::chunk::Dims;
use crate::{DType, Op};

/// An error from a kernel.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KernelError {
    /// The number of elements does not match the shape.
    #[error("{found} elements do not fill the shape {shape:?}")]
    Length {
        /// The shape.
        shape: Dims,
        /// The number of elements.
        found: usize,
    },
    /// The elements have another type.
    #[error("the elements are {found}, not {expected}")]
    DType {
        /// The requested dtype.
        expected: DType,
        /// The type of the elements.
        found: DType,
    },
    /// A byte is not a `bool`.
    #[error("a boolean byte is neither 0 nor 1")]
    NotBool,
    /// The buffer is misaligned or too short. This is a bug in this crate.
    #[error("a buffer is too short or misaligned")]
    Misaligned,
    /// An element's index is out of bounds.
    #[error("an array of shape {shape:?} has no element {place:?}")]
    Place {
        /// The index along each axis.
        place: Dims,
        /// The shape.
        shape: Dims,
    },
    /// A slice is out of bounds.
    #[error("a slice of {len} elements with start {start} and step {step} is out of bounds: axis {axis} has {whole}")]
    Select {
        /// The axis.
        axis: usize,
        /// The first element.
        start: usize,
        /// The step.
        step: isize,
        /// The number of elements.
        len: usize,
        /// The length of the axis.
        whole: usize,
    },
    /// There is no such axis.
    #[error("axis {axis} of an array with {axes} axes does not exist")]
    Axis {
        /// The axis.
        axis: usize,
        /// The number of axes.
        axes: usize,
    },
    /// An axis order is not a permutation.
    #[error("{order:?} does not name each of {axes} axes once")]
    Axes {
        /// The order.
        order: Dims,
        /// The number of axes.
        axes: usize,
    },
    /// A shape cannot be broadcast to another.
    #[error("shape {from:?} does not broadcast to {to:?}")]
    Broadcast {
        /// The shape of the elements.
        from: Dims,
        /// The larger shape.
        to: Dims,
    },
    /// An operation does not exist for a type.
    #[error("{op:?} does not take {dtype}")]
    Unsupported {
        /// The operation.
        op: Op,
        /// The type.
        dtype: DType,
    },
    /// A reduction does not exist for a type.
    #[error("{reduction} does not take {dtype}")]
    NoReduction {
        /// The reduction.
        reduction: &'static str,
        /// The type.
        dtype: DType,
    },
    /// A reduction without an identity was applied to no elements.
    #[error("{0} of no elements is undefined")]
    Empty(&'static str),
    /// An integer sum or product overflowed.
    #[error("{0} does not fit into 64 bits: convert the elements to float64 for an approximate result")]
    Overflow(&'static str),
    /// A program is invalid: it is corrupt, or was built by another version.
    #[error("invalid array program: {0}")]
    Program(&'static str),
    /// An index in a list is out of bounds.
    #[error("index {index} is out of range: axis {axis} has {len} elements")]
    Index {
        /// The index.
        index: i64,
        /// The axis.
        axis: usize,
        /// The length of the axis.
        len: usize,
    },
    /// The arguments of a kernel are inconsistent.
    #[error("{0}")]
    Argument(String),
}
