//! Errors of kernels.

use crate::chunk::Dims;
use crate::{DType, Op};

/// The reason why a kernel has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KernelError {
    /// The number of elements is not that of the shape.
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
        /// The type that was asked for.
        expected: DType,
        /// The type of the elements.
        found: DType,
    },
    /// A byte is not a `bool`.
    #[error("a byte is neither 0 nor 1, and so not a boolean")]
    NotBool,
    /// The memory is not aligned for the type, or too short. This is a fault of this crate.
    #[error("elements lie outside of their memory, or are not aligned")]
    Misaligned,
    /// There is no element at this place.
    #[error("an array of shape {shape:?} has no element {place:?}")]
    Place {
        /// The place.
        place: Dims,
        /// The shape.
        shape: Dims,
    },
    /// A slice reaches beyond its axis.
    #[error("axis {axis} has {whole} elements: {len} from {start} on in steps of {step} do not exist")]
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
    /// An order of axes does not name each of them once.
    #[error("{order:?} does not name each of {axes} axes once")]
    Axes {
        /// The order.
        order: Dims,
        /// The number of axes.
        axes: usize,
    },
    /// A shape cannot be repeated to another one.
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
    /// A reduction without a first value has no elements.
    #[error("{0} of no elements is undefined")]
    Empty(&'static str),
    /// A sum or product of integers does not fit.
    #[error("{0} does not fit into 64 bits: convert the elements to float64 for an approximate result")]
    Overflow(&'static str),
    /// A program refers to something that it does not have. It was damaged, or made by another version.
    #[error("a program of an array is not valid: {0}")]
    Program(&'static str),
    /// An index list has an element that does not exist.
    #[error("index {index} is out of range: axis {axis} has {len} elements")]
    Index {
        /// The index.
        index: i64,
        /// The axis.
        axis: usize,
        /// The length of the axis.
        len: usize,
    },
    /// The arguments of a kernel do not fit each other.
    #[error("{0}")]
    Argument(String),
}
