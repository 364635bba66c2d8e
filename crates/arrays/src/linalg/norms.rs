//! Norms of vectors and matrices.

use starling_kernels::reduce::Fold;
use starling_kernels::{DType, Op, Reduction, Scalar};

use crate::error::BuildError;
use crate::handle::{AnyArray, Array};
use crate::node::axes::Axes::{self, All};
use crate::types::Number;

/// A norm of matrices.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MatrixNorm {
    /// The square root of the sum of all squares.
    Frobenius,
    /// The sum of the singular values. Needs the feature `linalg`.
    Nuclear,
    /// NumPy's `ord`: 1 is the maximum absolute column sum, infinity the maximum absolute row sum, and 2 the largest
    /// singular value, which needs the feature `linalg`. Negative orders take the minimum instead.
    Order(f64),
}

impl From<f64> for MatrixNorm {
    fn from(order: f64) -> MatrixNorm {
        MatrixNorm::Order(order)
    }
}

/// Norms. Norms of integers are `float64`.
impl AnyArray {
    /// The square root of the sum of the squares of all elements: the length of a vector, or the Frobenius norm.
    ///
    /// ```no_run
    /// # use starling_arrays::{Array, ArrayError};
    /// # async fn run(x: Array<f64>, y: Array<f64>) -> Result<(), ArrayError> {
    /// let distance = (&x - &y).norm().value().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn norm(&self) -> AnyArray {
        self.vector_norm(2.0, All)
    }

    /// The norm of this order of the vectors along `axes`. 2 is the length, 1 the sum of the absolute values, infinity
    /// the largest of them and minus infinity the smallest, and 0 the number of elements that are not 0. Any other
    /// order `p` is the `p`-th root of the sum of `p`-th powers.
    ///
    /// ```no_run
    /// # fn run(points: starling_arrays::Array<f64>) {
    /// let distances = points.vector_norm(2.0, -1);
    /// let max_norms = points.vector_norm(f64::INFINITY, -1);
    /// # }
    /// ```
    #[track_caller]
    pub fn vector_norm(&self, order: f64, axes: impl Into<Axes>) -> AnyArray {
        let magnitudes = self.magnitudes();
        let fold = |fold| Reduction::new(fold);
        if order == 0.0 {
            return magnitudes.reduce(fold(Fold::CountNonzero), axes).astype(magnitudes.dtype());
        }
        if order.is_infinite() {
            return magnitudes.reduce(fold(if order > 0.0 { Fold::Max } else { Fold::Min }), axes);
        }
        if order == 1.0 {
            return magnitudes.reduce(fold(Fold::Sum), axes);
        }
        if order == 2.0 {
            return magnitudes.apply(Op::Square, &[]).reduce(fold(Fold::Sum), axes).apply(Op::Sqrt, &[]);
        }
        let power = |power: f64| AnyArray::scalar(self.cluster(), Scalar::new(power).cast(magnitudes.dtype()));
        let sums = magnitudes.apply(Op::Pow, &[&power(order)]).reduce(fold(Fold::Sum), axes);
        sums.apply(Op::Pow, &[&power(order.recip())])
    }

    /// A norm of the matrices along the last two axes.
    ///
    /// ```no_run
    /// # use starling_arrays::linalg::MatrixNorm;
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let frobenius = x.matrix_norm(MatrixNorm::Frobenius);
    /// let largest_column = x.matrix_norm(1.0);
    /// # }
    /// ```
    #[track_caller]
    pub fn matrix_norm(&self, norm: impl Into<MatrixNorm>) -> AnyArray {
        let norm = norm.into();
        let extreme = |order: f64| Reduction::new(if order > 0.0 { Fold::Max } else { Fold::Min });
        match norm {
            MatrixNorm::Frobenius => self.vector_norm(2.0, [-2, -1]),
            MatrixNorm::Nuclear => self.singular_values().reduce(Reduction::new(Fold::Sum), -1),
            MatrixNorm::Order(order) if order.abs() == 1.0 => {
                self.magnitudes().reduce(Reduction::new(Fold::Sum), -2).reduce(extreme(order), -1)
            }
            MatrixNorm::Order(order) if order.is_infinite() => {
                self.magnitudes().reduce(Reduction::new(Fold::Sum), -1).reduce(extreme(order), -1)
            }
            MatrixNorm::Order(order) if order.abs() == 2.0 => self.singular_values().reduce(extreme(order), -1),
            MatrixNorm::Order(order) => {
                let problem =
                    format!("matrices have no norm of order {order}: use 1, 2 or infinity, or their negatives");
                self.derive(&[], |_, _| Err(BuildError::Shape(problem)))
            }
        }
    }

    /// The absolute values.
    #[track_caller]
    fn magnitudes(&self) -> AnyArray {
        self.to_inexact().apply(Op::Abs, &[])
    }

    /// The singular values.
    #[cfg(feature = "linalg")]
    #[track_caller]
    fn singular_values(&self) -> AnyArray {
        self.to_inexact().svdvals()
    }

    /// An error, since singular values need the feature `linalg`.
    #[cfg(not(feature = "linalg"))]
    #[track_caller]
    fn singular_values(&self) -> AnyArray {
        let problem = "this norm needs singular values: build starling with the feature `linalg`";
        self.derive(&[], |_, _| Err(BuildError::Shape(problem.to_owned())))
    }

    /// Casts integers and booleans to `float64`.
    #[track_caller]
    fn to_inexact(&self) -> AnyArray {
        if self.dtype().is_inexact() { self.clone() } else { self.astype(DType::Float64) }
    }
}

/// The type of norms.
type Norm<T> = <<T as Number>::Mean as Number>::Part;

impl<T: Number> Array<T> {
    /// [`norm`](AnyArray::norm) for elements of a known type.
    #[track_caller]
    pub fn norm(&self) -> Array<Norm<T>> {
        Array::from_untyped(self.untyped().norm())
    }

    /// [`vector_norm`](AnyArray::vector_norm) for elements of a known type.
    #[track_caller]
    pub fn vector_norm(&self, order: f64, axes: impl Into<Axes>) -> Array<Norm<T>> {
        Array::from_untyped(self.untyped().vector_norm(order, axes))
    }

    /// [`matrix_norm`](AnyArray::matrix_norm) for elements of a known type.
    #[track_caller]
    pub fn matrix_norm(&self, norm: impl Into<MatrixNorm>) -> Array<Norm<T>> {
        Array::from_untyped(self.untyped().matrix_norm(norm))
    }
}

#[cfg(test)]
mod tests {
    use ndarray::{arr0, arr1, arr2};
    use starling_client::Cluster;

    use super::*;
    use crate::Complex64;

    #[tokio::test(flavor = "multi_thread")]
    async fn norms_of_rows_and_matrices() {
        let cluster = Cluster::local(2).await.unwrap();
        let x = Array::from_ndarray(&cluster, arr2(&[[3, -4, 0], [0, 5, 12]]), [1, 2]);
        for (order, expected) in [
            (2.0, [5.0, 13.0]),
            (1.0, [7.0, 17.0]),
            (0.0, [2.0, 2.0]),
            (f64::INFINITY, [4.0, 12.0]),
            (f64::NEG_INFINITY, [0.0, 0.0]),
        ] {
            assert_eq!(x.vector_norm(order, 1).compute().await.unwrap(), arr1(&expected).into_dyn());
        }
        let cubes: ndarray::ArrayD<f64> = x.vector_norm(3.0, -1).compute().await.unwrap();
        assert!((cubes[[0]] - 91_f64.cbrt()).abs() < 1e-12);
        for (norm, expected) in [
            (MatrixNorm::Frobenius, 194_f64.sqrt()),
            (MatrixNorm::Order(1.0), 12.0),
            (MatrixNorm::Order(-1.0), 3.0),
            (f64::INFINITY.into(), 17.0),
            (f64::NEG_INFINITY.into(), 7.0),
        ] {
            assert_eq!(x.matrix_norm(norm).compute().await.unwrap(), arr0(expected).into_dyn(), "{norm:?}");
        }
        let z = Array::from_ndarray(&cluster, arr1(&[Complex64::new(3.0, 4.0), Complex64::new(0.0, 12.0)]), [1]);
        assert_eq!(z.norm().value().await.unwrap(), 13.0);
        assert!(x.matrix_norm(3.0).check().unwrap_err().to_string().starts_with("matrices have no norm of order 3"));
    }
}
