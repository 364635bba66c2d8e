//! Covariances and correlations, as products of matrices.

use starling_kernels::reduce::Fold;
use starling_kernels::{DType, Kind, Op, Reduction, Scalar};

use crate::handle::AnyArray;
use crate::typed_methods::typed_result;
use crate::types::Real;

/// Covariances. The last axis has the observations of each variable, so the rows of a matrix are variables, as in
/// NumPy.
impl AnyArray {
    /// The sample covariance matrix of the rows, with the divisor `n - 1`.
    ///
    /// ```no_run
    /// # fn run(returns_by_share: starling_arrays::AnyArray) {
    /// let risk = returns_by_share.cov();
    /// # }
    /// ```
    #[track_caller]
    pub fn cov(&self) -> AnyArray {
        self.cov_with(1.0)
    }

    /// As [`cov`](AnyArray::cov), with the divisor `n - correction`.
    #[track_caller]
    pub fn cov_with(&self, correction: f64) -> AnyArray {
        let values = if self.dtype().is_inexact() { self.clone() } else { self.astype(DType::Float64) };
        let mean = values.reduce(Reduction::new(Fold::Mean), -1).keepdims();
        let centered = values.apply(Op::Sub, &[&mean]);
        let mut adjoint = if self.ndim() > 1 { centered.matrix_transpose() } else { centered.clone() };
        if adjoint.dtype().kind() == Kind::Complex {
            adjoint = adjoint.apply(Op::Conj, &[]);
        }
        let observations = self.shape().last().map_or(0.0, |len| *len as f64);
        let divisor = Scalar::new((observations - correction).max(0.0)).cast(centered.dtype());
        centered.matmul(&adjoint).apply(Op::Div, &[&AnyArray::scalar(self.cluster(), divisor)])
    }

    /// The Pearson correlation matrix of the rows. A row with zero variance yields NaN.
    ///
    /// ```no_run
    /// # fn run(returns_by_share: starling_arrays::AnyArray) {
    /// let correlations = returns_by_share.corrcoef();
    /// # }
    /// ```
    #[track_caller]
    pub fn corrcoef(&self) -> AnyArray {
        let covariances = self.cov_with(0.0);
        let deviations = covariances.diagonal(0).apply(Op::Sqrt, &[]);
        let (column, row) = (deviations.expand_dims(-1), deviations.expand_dims(-2));
        covariances.apply(Op::Div, &[&column]).apply(Op::Div, &[&row])
    }
}

typed_result! { Real:
    cov() => T::Mean;
    cov_with(correction: f64) => T::Mean;
    corrcoef() => T::Mean;
}
