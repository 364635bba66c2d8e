//! Operations on elements at the same index: operators, functions of the array API standard, and comparisons.
//!
//! All of them are [`AnyArray::apply`] with an [`Op`]. None computes anything: neighbouring operations become one
//! program, which reads each block once.

mod functions;
mod operators;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use starling_client::Cluster;
use starling_kernels::{DType, Element, KernelError, Op, Scalar};

use crate::handle::{AnyArray, Array};
use crate::node::Node;

/// The other side of an operation on an [`Array<T>`]: an array of `T`, a reference to one, or a single `T`.
#[diagnostic::on_unimplemented(
    message = "an array of `{T}` cannot be combined with `{Self}`",
    label = "neither an array of `{T}` nor a `{T}`",
    note = "convert the elements by `astype`, or write the number with its type"
)]
pub trait IntoOperand<T> {
    /// The operand as an array. That of a single value has no axes, and so fits every shape.
    fn into_operand(self, cluster: &Cluster) -> Array<T>;
}

impl<T: Element> IntoOperand<T> for T {
    fn into_operand(self, cluster: &Cluster) -> Array<T> {
        Array::of(AnyArray::scalar(cluster, Scalar::new(self)))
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
    /// Applies an operation to the elements at the same index of this array and of `others`, whose shapes are
    /// broadcast. All have the same element type, except that the first argument of [`Op::Select`] is `bool`.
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
        self.then(others, |node, others| {
            if others.len() + 1 != op.arity() {
                let (takes, found) = (op.arity(), others.len() + 1);
                return Err(KernelError::Argument(format!("{op:?} takes {takes} arrays, not {found}")).into());
            }
            Node::map(op, std::iter::once(Arc::clone(node)).chain(others).collect())
        })
    }

    /// The elements as another type, converted as NumPy does: numbers lose what is behind the point if they become
    /// integers, and complex numbers their imaginary part if they become real.
    #[track_caller]
    pub fn astype(&self, dtype: DType) -> AnyArray {
        if dtype == self.dtype() { self.clone() } else { self.apply(Op::Cast(dtype), &[]) }
    }
}

impl<T: Element> Array<T> {
    /// The elements as another type, converted as NumPy does: numbers lose what is behind the point if they become
    /// integers, and complex numbers their imaginary part if they become real.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn share(counts: Array<u32>) -> Array<f64> {
    /// counts.astype::<f64>() / 1000.0
    /// # }
    /// ```
    #[track_caller]
    pub fn astype<U: Element>(&self) -> Array<U> {
        Array::of(self.untyped().astype(U::DTYPE))
    }

    #[track_caller]
    fn unary<U: Element>(&self, op: Op) -> Array<U> {
        Array::of(self.untyped().apply(op, &[]))
    }

    #[track_caller]
    fn binary<U: Element>(&self, op: Op, other: impl IntoOperand<T>) -> Array<U> {
        let other = other.into_operand(self.cluster());
        Array::of(self.untyped().apply(op, &[other.untyped()]))
    }
}
