//! Single-threaded factorizations of in-memory matrices, using `faer`.

use faer::linalg::cholesky::llt::factor::LltError;
use faer::linalg::matmul::matmul;
use faer::linalg::solvers::{Llt, PartialPivLu, Qr, SelfAdjointEigen, Svd};
use faer::linalg::triangular_solve::{
    solve_lower_triangular_in_place, solve_unit_lower_triangular_in_place, solve_upper_triangular_in_place,
};
use faer::{Accum, Mat, MatMut, MatRef, Par, Side};
use starling_kernels::KernelError;

use super::blocks::Field;

/// The thin QR decomposition.
pub(super) fn qr<T: Field>(matrix: MatRef<'_, T>) -> (Mat<T>, Mat<T>) {
    let factors = Qr::new(matrix);
    (factors.compute_thin_Q(), factors.thin_R().to_owned())
}

/// The factor R of [`qr`] alone.
pub(super) fn r_factor<T: Field>(matrix: MatRef<'_, T>) -> Mat<T> {
    Qr::new(matrix).thin_R().to_owned()
}

/// The left singular vectors as columns, the singular values as a row, and the right singular vectors as rows.
///
/// # Errors
/// If the matrix has elements that are not finite.
pub(super) fn svd<T: Field>(matrix: MatRef<'_, T>) -> Result<[Mat<T>; 3], KernelError> {
    let factors = Svd::new_thin(matrix).map_err(|_| no_convergence("singular values"))?;
    let values = factors.S().column_vector();
    let values = Mat::from_fn(1, values.nrows(), |_, column| values[column]);
    Ok([factors.U().to_owned(), values, factors.V().adjoint().to_owned()])
}

/// The singular values as a row, in descending order.
///
/// # Errors
/// As [`svd`].
pub(super) fn singular_values<T: Field>(matrix: MatRef<'_, T>) -> Result<Mat<T>, KernelError> {
    let values = matrix.singular_values().map_err(|_| no_convergence("singular values"))?;
    Ok(Mat::from_fn(1, values.len(), |_, column| T::from_real_impl(&values[column])))
}

/// The eigenvalues of a Hermitian matrix as a row, in ascending order, and its eigenvectors as columns.
///
/// # Errors
/// If the matrix has elements that are not finite.
pub(super) fn eigen<T: Field>(matrix: MatRef<'_, T>) -> Result<[Mat<T>; 2], KernelError> {
    let factors = SelfAdjointEigen::new(matrix, Side::Lower).map_err(|_| no_convergence("eigenvalues"))?;
    let values = factors.S().column_vector();
    Ok([Mat::from_fn(1, values.nrows(), |_, column| values[column]), factors.U().to_owned()])
}

/// The eigenvalues of a Hermitian matrix as a row, in ascending order.
///
/// # Errors
/// As [`eigen`].
pub(super) fn eigenvalues<T: Field>(matrix: MatRef<'_, T>) -> Result<Mat<T>, KernelError> {
    let values = matrix.self_adjoint_eigenvalues(Side::Lower).map_err(|_| no_convergence("eigenvalues"))?;
    Ok(Mat::from_fn(1, values.len(), |_, column| T::from_real_impl(&values[column])))
}

fn no_convergence(values: &str) -> KernelError {
    KernelError::Argument(format!("the {values} do not converge: the matrix has elements that are NaN or infinite"))
}

/// Cholesky-factors a block column whose positive definite diagonal block starts at row `start`.
///
/// # Errors
/// If the diagonal block is not positive definite.
pub(super) fn cholesky<T: Field>(matrix: MatRef<'_, T>, start: usize) -> Result<Mat<T>, KernelError> {
    let width = matrix.ncols();
    let mut lower = matrix.to_owned();
    let (mut above, below) = lower.as_mut().split_at_row_mut(start);
    let (mut diagonal_block, mut below) = below.split_at_row_mut(width);
    let factor = Llt::new(diagonal_block.as_ref(), Side::Lower).map_err(|error| {
        let LltError::NonPositivePivot { index } = error;
        let pivot = start + index;
        KernelError::Argument(format!("the matrix is not positive definite: pivot {pivot} is not above 0"))
    })?;
    diagonal_block.copy_from(factor.L());
    above.fill(T::of_i64(0));
    // X L* = B, and so conj(L) X^T = B^T.
    solve_lower_triangular_in_place(factor.L().conjugate(), below.as_mut().transpose_mut(), Par::Seq);
    Ok(lower)
}

/// The LU factors of a block column whose rows before `start` are already eliminated.
pub(super) struct Panel<T> {
    /// The pivoting permutation of the rows from `start` on.
    pub(super) order: Vec<usize>,
    /// The lower factor from row `start` on, with ones on its diagonal.
    pub(super) lower: Mat<T>,
    /// The upper factor down to its diagonal.
    pub(super) upper: Mat<T>,
}

impl<T: Field> Panel<T> {
    /// The pivots. The first includes the sign of the permutation, so that their product is the determinant's factor.
    pub(super) fn pivots(&self) -> Vec<T> {
        let start = self.upper.nrows() - self.upper.ncols();
        let mut pivots: Vec<T> = (0..self.upper.ncols()).map(|index| self.upper[(start + index, index)]).collect();
        if let Some(first) = pivots.first_mut().filter(|_| is_odd(&self.order)) {
            *first = -*first;
        }
        pivots
    }
}

/// True if the permutation is odd.
fn is_odd(order: &[usize]) -> bool {
    let mut is_seen = vec![false; order.len()];
    let mut is_odd = false;
    for start in 0..order.len() {
        let mut index = start;
        while !std::mem::replace(&mut is_seen[index], true) {
            index = order[index];
            is_odd ^= index != start;
        }
    }
    is_odd
}

/// LU-factors a block column with partial pivoting. After a zero pivot, all later pivots are set to 0, and `lower` is
/// the identity.
pub(super) fn lu<T: Field>(matrix: MatRef<'_, T>, start: usize) -> Panel<T> {
    let (above, below) = matrix.split_at_row(start);
    let factors = PartialPivLu::new(below);
    let (mut lower, mut diagonal) = (factors.L().to_owned(), factors.U().to_owned());
    if let Some(zero) = zero_on_diagonal(diagonal.as_ref()) {
        for pivot in zero..diagonal.nrows() {
            diagonal.as_mut().row_mut(pivot).fill(T::of_i64(0));
        }
        lower = Mat::identity(lower.nrows(), lower.ncols());
    }
    let mut upper = Mat::zeros(start + diagonal.nrows(), diagonal.ncols());
    upper.as_mut().subrows_mut(0, start).copy_from(above);
    upper.as_mut().subrows_mut(start, diagonal.nrows()).copy_from(diagonal);
    Panel { order: factors.P().arrays().0.to_vec(), lower, upper }
}

/// The error for a singular matrix.
pub(super) fn singular_error(pivot: usize) -> KernelError {
    KernelError::Argument(format!(
        "the matrix is singular: pivot {pivot} is 0. The method lstsq finds the best solution of such equations"
    ))
}

/// The first zero on the diagonal.
pub(super) fn zero_on_diagonal<T: Field>(matrix: MatRef<'_, T>) -> Option<usize> {
    (0..matrix.nrows().min(matrix.ncols())).find(|index| matrix[(*index, *index)] == T::of_i64(0))
}

/// Forward substitution with a lower triangular block column, and the update of the rows below.
pub(super) fn forward_substitute<T: Field>(lower: MatRef<'_, T>, is_unit: bool, right: MatMut<'_, T>) {
    let (diagonal_block, below) = lower.split_at_row(lower.ncols());
    let (mut unknowns, rest) = right.split_at_row_mut(lower.ncols());
    if is_unit {
        solve_unit_lower_triangular_in_place(diagonal_block, unknowns.as_mut(), Par::Seq);
    } else {
        solve_lower_triangular_in_place(diagonal_block, unknowns.as_mut(), Par::Seq);
    }
    matmul(rest, Accum::Add, below, unknowns.as_ref(), T::of_i64(-1), Par::Seq);
}

/// Back substitution with an upper triangular block column, and the update of the rows above.
pub(super) fn back_substitute<T: Field>(upper: MatRef<'_, T>, right: MatMut<'_, T>) {
    let start = upper.nrows() - upper.ncols();
    let (above, diagonal_block) = upper.split_at_row(start);
    let (rest, right) = right.split_at_row_mut(start);
    let mut unknowns = right.subrows_mut(0, upper.ncols());
    solve_upper_triangular_in_place(diagonal_block, unknowns.as_mut(), Par::Seq);
    matmul(rest, Accum::Add, above, unknowns.as_ref(), T::of_i64(-1), Par::Seq);
}

/// The Cholesky trailing update of a later block column, whose diagonal block starts at row `start`.
pub(super) fn cholesky_update<T: Field>(factored: MatRef<'_, T>, start: usize, trailing: MatMut<'_, T>) {
    let below = factored.subrows(start, factored.nrows() - start);
    let diagonal_rows = below.subrows(0, trailing.ncols());
    let trailing = trailing.split_at_row_mut(start).1;
    matmul(trailing, Accum::Add, below, diagonal_rows.adjoint(), T::of_i64(-1), Par::Seq);
}

/// The minimum-norm least-squares solution, from the `R` factor of `[A | B]`, where `A` has `unknowns` columns.
/// Singular values below `cutoff` times the largest count as 0.
///
/// # Errors
/// If the matrix has elements that are not finite.
pub(super) fn least_squares<T: Field>(
    r_factor: MatRef<'_, T>,
    unknowns: usize,
    cutoff: f64,
) -> Result<Mat<T>, KernelError> {
    let (matrix, right) = r_factor.split_at_col(unknowns);
    let rows = matrix.nrows().min(unknowns);
    let [u, values, vh] = svd(matrix.subrows(0, rows))?;
    let mut coefficients = u.adjoint() * right.subrows(0, rows);
    let magnitude = |index: usize| values[(0, index)].cast::<f64>();
    for index in 0..coefficients.nrows() {
        let is_zero = magnitude(index) <= cutoff * magnitude(0);
        for coefficient in coefficients.as_mut().row_mut(index).iter_mut() {
            *coefficient = if is_zero { T::of_i64(0) } else { *coefficient / values[(0, index)] };
        }
    }
    Ok(vh.adjoint() * coefficients)
}
