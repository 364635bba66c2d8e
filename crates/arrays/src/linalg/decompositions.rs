//! QR, SVD and Hermitian eigendecomposition, and the methods derived from them.

use starling_kernels::reduce::Fold;
use starling_kernels::{Kind, Op, Reduction, Scalar};

use super::batched::{MatrixOp, is_large, map_matrices, not_a_matrix_error};
use super::blocks::machine_epsilon;
use super::tall::{TsqrOp, tsqr};
use crate::error::BuildError;
use crate::handle::{AnyArray, Array};
use crate::node::views::slice_axis_node;
use crate::random;
use crate::sizes::Blocks;
use crate::typed_methods::typed_result;
use crate::types::Inexact;
use crate::view::StridedRange;

/// The oversampling of [`AnyArray::svd_compressed`]: random vectors beyond the requested rank.
const OVERSAMPLING: usize = 10;

/// The number of power iterations of [`AnyArray::svd_compressed`].
const POWER_ITERATIONS: usize = 2;

/// Decompositions of the matrices in the last two axes. The factors share one computation if they are computed
/// together, as by [`compute_all`](crate::compute_all). Otherwise each repeats the decomposition, unless it is
/// [persisted](AnyArray::persist).
impl AnyArray {
    /// The reduced QR decomposition: `q` has orthonormal columns, and `r` is upper triangular. Their inner dimension is
    /// `min(rows, columns)`.
    ///
    /// ```no_run
    /// # use starling_arrays::{Array, ArrayError, compute_all};
    /// # async fn run(x: Array<f64>) -> Result<(), ArrayError> {
    /// let (q, r) = x.qr();
    /// let factors = compute_all([&q, &r]).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn qr(&self) -> (AnyArray, AnyArray) {
        let [rows, columns] = self.matrix_shape();
        let factors = self.derive(&[], |node, _| match is_large(node) && rows >= columns {
            true => tsqr(node, None, TsqrOp::Qr),
            false => map_matrices(node, None, MatrixOp::Qr),
        });
        // If there are more columns than rows, the factors are side by side.
        let axis = if rows >= columns { -2 } else { -1 };
        (factors.slice_axis(axis, 0, rows), factors.slice_axis(axis, rows, columns))
    }

    /// The thin singular value decomposition: the left singular vectors as columns, the singular values in descending
    /// order, and the right singular vectors as rows. There are `min(rows, columns)` of each.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let (u, s, vh) = x.svd();
    /// let reconstructed = (u * s).matmul(&vh);
    /// # }
    /// ```
    #[track_caller]
    pub fn svd(&self) -> (AnyArray, AnyArray, AnyArray) {
        let [rows, columns] = self.matrix_shape();
        if rows < columns {
            let (u, values, vh) = self.matrix_transpose().svd();
            return (vh.matrix_transpose(), values, u.matrix_transpose());
        }
        let factors = self.derive(&[], |node, _| match is_large(node) {
            true => tsqr(node, None, TsqrOp::Svd),
            false => map_matrices(node, None, MatrixOp::Svd),
        });
        let values = factors.slice_axis(-2, rows, 1).at(-2, 0).real_part();
        (factors.slice_axis(-2, 0, rows), values, factors.slice_axis(-2, rows + 1, columns))
    }

    /// The singular values, in descending order. This is faster than [`svd`](AnyArray::svd).
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let singular_values = x.svdvals();
    /// # }
    /// ```
    #[track_caller]
    pub fn svdvals(&self) -> AnyArray {
        let [rows, columns] = self.matrix_shape();
        if rows < columns {
            return self.matrix_transpose().svdvals();
        }
        let values = self.derive(&[], |node, _| match is_large(node) {
            true => tsqr(node, None, TsqrOp::SingularValues),
            false => map_matrices(node, None, MatrixOp::SingularValues),
        });
        values.at(-2, 0).real_part()
    }

    /// Randomized SVD of a matrix of any size: approximates the `rank` largest singular values and their vectors, in
    /// the form of [`svd`](AnyArray::svd). The faster the remaining singular values decay, the more accurate it is.
    /// `seed` selects the random projection.
    ///
    /// It multiplies by the matrix six times, so [`persist`](AnyArray::persist) the matrix first if it is expensive to
    /// compute and fits into the workers' memory.
    ///
    /// ```no_run
    /// # fn run(documents: starling_arrays::Array<f64>) {
    /// let (topics, weights, words) = documents.svd_compressed(50, 7);
    /// # }
    /// ```
    #[track_caller]
    pub fn svd_compressed(&self, rank: usize, seed: u64) -> (AnyArray, AnyArray, AnyArray) {
        let shape = self.shape();
        let [rows, columns] = shape[..] else {
            let invalid = self.derive(&[], |_, _| Err(not_a_matrix_error("svd_compressed", &shape)));
            return (invalid.clone(), invalid.clone(), invalid);
        };
        let min_side = rows.min(columns);
        let projection = [columns, min_side.min(rank.saturating_add(OVERSAMPLING))];
        let projection = random::normal(self.cluster(), projection, 0.0, 1.0, seed, Blocks::Auto);
        let adjoint = self.adjoint();
        let mut q = self.matmul(&projection.untyped().astype(self.dtype())).qr().0;
        for _ in 0..POWER_ITERATIONS {
            q = self.matmul(&adjoint.matmul(&q).qr().0).qr().0;
        }
        let (u, values, vh) = q.adjoint().matmul(self).svd();
        let rank = rank.min(min_side);
        (q.matmul(&u.slice_axis(-1, 0, rank)), values.slice_axis(-1, 0, rank), vh.slice_axis(-2, 0, rank))
    }

    /// The eigenvalues of a Hermitian matrix, in ascending order, and its eigenvectors as columns. Only the elements on
    /// the diagonal and below it are read.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>) {
    /// let (variances, directions) = covariance.eigh();
    /// # }
    /// ```
    #[track_caller]
    pub fn eigh(&self) -> (AnyArray, AnyArray) {
        let [rows, _] = self.matrix_shape();
        let factors = self.hermitian(MatrixOp::Eigen);
        (factors.slice_axis(-2, 0, 1).at(-2, 0).real_part(), factors.slice_axis(-2, 1, rows))
    }

    /// The eigenvalues of a Hermitian matrix, in ascending order. This is faster than [`eigh`](AnyArray::eigh).
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>) {
    /// let variances = covariance.eigvalsh();
    /// # }
    /// ```
    #[track_caller]
    pub fn eigvalsh(&self) -> AnyArray {
        self.hermitian(MatrixOp::Eigenvalues).at(-2, 0).real_part()
    }

    #[track_caller]
    fn hermitian(&self, op: MatrixOp) -> AnyArray {
        self.derive(&[], |node, _| {
            let shape = node.shape();
            match shape[..] {
                [.., rows, columns] if rows != columns => Err(BuildError::Shape(format!(
                    "only a square matrix can be Hermitian, and not one of shape {shape:?}"
                ))),
                _ => map_matrices(node, None, op),
            }
        })
    }

    /// The Moore-Penrose pseudoinverse. Singular values below the dtype's precision count as 0.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let pseudoinverse = x.pinv();
    /// # }
    /// ```
    #[track_caller]
    pub fn pinv(&self) -> AnyArray {
        let (u, values, vh) = self.svd();
        let inverse = values.scalar_like(1.0).apply(Op::Div, &[&values]);
        let inverse = self.is_above_cutoff(&values).apply(Op::Select, &[&inverse, &values.scalar_like(0.0)]);
        let scaled = vh.adjoint().apply(Op::Mul, &[&inverse.astype(self.dtype()).expand_dims(-2)]);
        scaled.matmul(&u.adjoint())
    }

    /// The number of singular values that are not 0 within the precision of the elements, as `int64`.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let independent_columns = x.matrix_rank();
    /// # }
    /// ```
    #[track_caller]
    pub fn matrix_rank(&self) -> AnyArray {
        self.is_above_cutoff(&self.svdvals()).reduce(Reduction::new(Fold::CountNonzero), -1)
    }

    /// The condition number: the largest singular value divided by the smallest.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let sensitivity = x.cond();
    /// # }
    /// ```
    #[track_caller]
    pub fn cond(&self) -> AnyArray {
        let values = self.svdvals();
        values.at(-1, 0).apply(Op::Div, &[&values.at(-1, -1)])
    }

    /// True for the singular values of this array that are not 0 within the precision of its elements.
    #[track_caller]
    fn is_above_cutoff(&self, values: &AnyArray) -> AnyArray {
        let [rows, columns] = self.matrix_shape();
        let cutoff = machine_epsilon(self.dtype()) * rows.max(columns) as f64;
        let largest = values.slice_axis(-1, 0, rows.min(columns).min(1));
        values.apply(Op::Gt, &[&largest.apply(Op::Mul, &[&values.scalar_like(cutoff)])])
    }

    /// The numbers of rows and columns; 0 if the array is not a matrix, or its expression is invalid.
    fn matrix_shape(&self) -> [usize; 2] {
        match self.node().map(|node| node.shape()).unwrap_or_default()[..] {
            [.., rows, columns] => [rows, columns],
            _ => [0, 0],
        }
    }

    /// Slices an axis.
    #[track_caller]
    fn slice_axis(&self, axis: isize, start: usize, len: usize) -> AnyArray {
        self.derive(&[], |node, _| Ok(slice_axis_node(node, node.axis(axis)?, StridedRange { start, step: 1, len })))
    }

    /// The conjugate transpose.
    #[track_caller]
    fn adjoint(&self) -> AnyArray {
        let transposed = self.matrix_transpose();
        if self.dtype().kind() == Kind::Complex { transposed.apply(Op::Conj, &[]) } else { transposed }
    }

    #[track_caller]
    fn real_part(&self) -> AnyArray {
        if self.dtype().kind() == Kind::Complex { self.apply(Op::Real, &[]) } else { self.clone() }
    }

    /// A scalar of this array's dtype.
    fn scalar_like(&self, value: f64) -> AnyArray {
        AnyArray::scalar(self.cluster(), Scalar::new(value).cast(self.dtype()))
    }
}

typed_result! { Inexact:
    svdvals() => T::Part;
    eigvalsh() => T::Part;
    pinv() => T;
    matrix_rank() => i64;
    cond() => T::Part;
}

impl<T: Inexact> Array<T> {
    /// [`qr`](AnyArray::qr) for elements of a known type.
    #[track_caller]
    pub fn qr(&self) -> (Array<T>, Array<T>) {
        let (q, r) = self.untyped().qr();
        (Array::from_untyped(q), Array::from_untyped(r))
    }

    /// [`svd`](AnyArray::svd) for elements of a known type.
    #[track_caller]
    pub fn svd(&self) -> (Array<T>, Array<T::Part>, Array<T>) {
        let (u, values, vh) = self.untyped().svd();
        (Array::from_untyped(u), Array::from_untyped(values), Array::from_untyped(vh))
    }

    /// [`svd_compressed`](AnyArray::svd_compressed) for elements of a known type.
    #[track_caller]
    pub fn svd_compressed(&self, rank: usize, seed: u64) -> (Array<T>, Array<T::Part>, Array<T>) {
        let (u, values, vh) = self.untyped().svd_compressed(rank, seed);
        (Array::from_untyped(u), Array::from_untyped(values), Array::from_untyped(vh))
    }

    /// [`eigh`](AnyArray::eigh) for elements of a known type.
    #[track_caller]
    pub fn eigh(&self) -> (Array<T::Part>, Array<T>) {
        let (values, vectors) = self.untyped().eigh();
        (Array::from_untyped(values), Array::from_untyped(vectors))
    }
}
