//! Elementwise operations: operators, comparisons and the functions of the array API standard.
//!
//! All of them call [`AnyArray::apply`] with an [`Op`]. They are lazy, and consecutive operations are fused into one
//! kernel that reads each block once.

mod functions;
mod operators;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use starling_client::Cluster;
use starling_kernels::{DType, Element, KernelError, Op, Scalar};

use crate::handle::{AnyArray, Array};
use crate::node::Node;

/// The other operand of an operation on an [`Array<T>`]: an array of `T`, a reference to one, or a scalar `T`.
#[diagnostic::on_unimplemented(
    message = "an array of `{T}` cannot be combined with `{Self}`",
    label = "neither an array of `{T}` nor a `{T}`",
    note = "convert the elements with `astype`, or write the number with its type"
)]
pub trait IntoOperand<T> {
    /// Converts the operand to an array. A scalar becomes zero-dimensional, and so broadcasts to any shape.
    fn into_operand(self, cluster: &Cluster) -> Array<T>;
}

impl<T: Element> IntoOperand<T> for T {
    fn into_operand(self, cluster: &Cluster) -> Array<T> {
        Array::from_untyped(AnyArray::scalar(cluster, Scalar::new(self)))
    }
}

impl<T: Element> IntoOperand<T> for Array<T> {
    fn into_operand(self, _: &Cluster) -> Array<T> {
        self
    }
}

impl<T: Element> IntoOperand<T> for &Array<T> {
    fn into_operand(self, _: &Cluster) -> Array<T> {
        self.clone()
    }
}

impl AnyArray {
    /// Applies an operation elementwise to this array and `others`, with broadcasting. All must have the same dtype,
    /// except that the first argument of [`Op::Select`] is `bool`.
    ///
    /// ```no_run
    /// use starling_arrays::{AnyArray, Op};
    ///
    /// # fn larger(x: AnyArray, y: AnyArray) -> AnyArray {
    /// x.apply(Op::Max, &[&y])
    /// # }
    /// ```
    #[track_caller]
    pub fn apply(&self, op: Op, others: &[&AnyArray]) -> AnyArray {
        self.derive(others, |node, others| {
            if others.len() + 1 != op.arity() {
                let (arity, found) = (op.arity(), others.len() + 1);
                return Err(KernelError::Argument(format!("{op:?} takes {arity} arrays, not {found}")).into());
            }
            Node::map(op, std::iter::once(Arc::clone(node)).chain(others).collect())
        })
    }

    /// Casts to another dtype as NumPy does: floats are truncated to integers, and complex numbers lose their imaginary
    /// part.
    #[track_caller]
    pub fn astype(&self, dtype: DType) -> AnyArray {
        if dtype == self.dtype() { self.clone() } else { self.apply(Op::Cast(dtype), &[]) }
    }
}

impl<T: Element> Array<T> {
    /// Casts to another type as NumPy does: floats are truncated to integers, and complex numbers lose their imaginary
    /// part.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn share(counts: Array<u32>) -> Array<f64> {
    /// counts.astype::<f64>() / 1000.0
    /// # }
    /// ```
    #[track_caller]
    pub fn astype<U: Element>(&self) -> Array<U> {
        Array::from_untyped(self.untyped().astype(U::DTYPE))
    }

    #[track_caller]
    fn unary<U: Element>(&self, op: Op) -> Array<U> {
        Array::from_untyped(self.untyped().apply(op, &[]))
    }

    #[track_caller]
    fn binary<U: Element>(&self, op: Op, other: impl IntoOperand<T>) -> Array<U> {
        let other = other.into_operand(self.cluster());
        Array::from_untyped(self.untyped().apply(op, &[other.untyped()]))
    }
}
