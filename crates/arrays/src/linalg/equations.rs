//! Linear solvers, inverses, determinants and the Cholesky decomposition.

use std::sync::Arc;

use starling_kernels::reduce::Fold;
use starling_kernels::{Dims, Op, Reduction};

use super::batched::{MatrixOp, is_large, map_matrices, not_a_matrix_error};
use super::panels::{PanelOp, panel_node, panel_width};
use super::tall::{TsqrOp, tsqr};
use crate::error::BuildError;
use crate::handle::{AnyArray, Array};
use crate::node::{Node, broadcast};
use crate::sizes::Blocks;
use crate::sorting::blocks::only_input;
use crate::typed_methods::typed_result;
use crate::types::Inexact;

/// Solvers and determinants. The matrices are in the last two axes, and are square unless noted.
impl AnyArray {
    /// Solves `self * x = right`. `right` has one column per right-hand side, or is a vector. A singular matrix is an
    /// error that names the zero pivot; see [`lstsq`](AnyArray::lstsq).
    ///
    /// ```no_run
    /// # fn run(stiffness: starling_arrays::Array<f64>, loads: starling_arrays::Array<f64>) {
    /// let shifts = stiffness.solve(&loads);
    /// # }
    /// ```
    #[track_caller]
    pub fn solve(&self, right: &AnyArray) -> AnyArray {
        self.solve_with(right, MatrixOp::Solve, PanelOp::Solve)
    }

    /// As [`solve`](AnyArray::solve), for a lower triangular matrix if `is_lower`, else an upper triangular one. The
    /// other triangle is not read.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>, samples: starling_arrays::Array<f64>) {
    /// let independent = covariance.cholesky().solve_triangular(&samples, true);
    /// # }
    /// ```
    #[track_caller]
    pub fn solve_triangular(&self, right: &AnyArray, is_lower: bool) -> AnyArray {
        if is_lower {
            self.solve_with(right, MatrixOp::SolveLower, PanelOp::SolveLower)
        } else {
            self.solve_with(right, MatrixOp::SolveUpper, PanelOp::SolveUpper)
        }
    }

    #[track_caller]
    fn solve_with(&self, right: &AnyArray, op: MatrixOp, panel_op: PanelOp) -> AnyArray {
        let is_vector = right.ndim() == 1;
        let rhs = if is_vector { right.expand_dims(-1) } else { right.clone() };
        let (matrix_shape, rhs_shape) = match equation_shapes(&self.shape(), &rhs.shape()) {
            Ok(shapes) => shapes,
            Err(problem) => return self.derive(&[right], |_, _| Err(problem)),
        };
        let matrix = if matrix_shape == self.shape() { self.clone() } else { self.broadcast_to(matrix_shape) };
        let rhs = if rhs_shape == rhs.shape() { rhs } else { rhs.broadcast_to(rhs_shape) };
        let solution = matrix.derive(&[&rhs], |matrix, others| {
            let rhs = only_input(others);
            if rhs.dtype != matrix.dtype {
                return Err(BuildError::DType { expected: matrix.dtype, found: rhs.dtype });
            }
            if is_large(matrix) {
                return panel_node(matrix, Some(&rhs), panel_op, panel_width(matrix.grid.axes[0].len(), matrix.dtype));
            }
            map_matrices(matrix, Some(&rhs), op)
        });
        if is_vector { solution.at(-1, 0) } else { solution }
    }

    /// The inverse. To solve a linear system, [`solve`](AnyArray::solve) is faster and more accurate.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>) {
    /// let precision = covariance.inv();
    /// # }
    /// ```
    #[track_caller]
    pub fn inv(&self) -> AnyArray {
        let large = self.node().ok().and_then(|node| require_square(node, "inv").ok()).filter(|node| is_large(node));
        if let Some(node) = large {
            let rows = node.grid.axes[0].len();
            let identity =
                Array::<f64>::eye(self.cluster(), rows, rows, 0, Blocks::Auto).untyped().astype(self.dtype());
            return self.solve(&identity);
        }
        self.derive(&[], |node, _| map_matrices(require_square(node, "inv")?, None, MatrixOp::Inverse))
    }

    /// The determinant; 0 for a singular matrix. It may overflow for a large matrix: see
    /// [`slogdet`](AnyArray::slogdet).
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let volume = x.det();
    /// # }
    /// ```
    #[track_caller]
    pub fn det(&self) -> AnyArray {
        self.pivots().reduce(Reduction::new(Fold::Prod), -1)
    }

    /// The sign of the determinant, and the logarithm of its absolute value. The sign of a complex one is a number of
    /// absolute value 1. For a singular matrix they are 0 and minus infinity.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>) {
    /// let (sign, log_volume) = covariance.slogdet();
    /// # }
    /// ```
    #[track_caller]
    pub fn slogdet(&self) -> (AnyArray, AnyArray) {
        let pivots = self.pivots();
        let logarithms = pivots.apply(Op::Abs, &[]).apply(Op::Log, &[]);
        let signs = pivots.apply(Op::Sign, &[]);
        (signs.reduce(Reduction::new(Fold::Prod), -1), logarithms.reduce(Reduction::new(Fold::Sum), -1))
    }

    /// The LU pivots along the last axis. Their product is the determinant.
    #[track_caller]
    fn pivots(&self) -> AnyArray {
        let pivots = self.derive(&[], |node, _| {
            let node = require_square(node, "det")?;
            if is_large(node) {
                return panel_node(node, None, PanelOp::Pivots, panel_width(node.grid.axes[0].len(), node.dtype));
            }
            map_matrices(node, None, MatrixOp::Pivots)
        });
        pivots.at(-2, 0)
    }

    /// The lower Cholesky factor of a Hermitian, positive definite matrix. Only the lower triangle is read. A matrix
    /// that is not positive definite is an error that names the pivot.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>, noise: starling_arrays::Array<f64>) {
    /// let samples = covariance.cholesky().matmul(&noise);
    /// # }
    /// ```
    #[track_caller]
    pub fn cholesky(&self) -> AnyArray {
        self.derive(&[], |node, _| {
            let node = require_square(node, "cholesky")?;
            if is_large(node) {
                return panel_node(node, None, PanelOp::Cholesky, panel_width(node.grid.axes[0].len(), node.dtype));
            }
            map_matrices(node, None, MatrixOp::Cholesky)
        })
    }

    /// The least-squares solution of `self * x = right`, with minimum norm if it is not unique. Singular values below
    /// the dtype's precision count as 0. The matrix need not be square, but one side must be short. `right` has one
    /// column per right-hand side, or is a vector.
    ///
    /// ```no_run
    /// # use starling_arrays::{Array, ArrayError};
    /// # async fn run(samples: Array<f64>, answers: Array<f64>) -> Result<(), ArrayError> {
    /// let weights = samples.lstsq(&answers);
    /// let errors = samples.matmul(&weights) - answers;
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn lstsq(&self, right: &AnyArray) -> AnyArray {
        let is_vector = right.ndim() == 1;
        let rhs = if is_vector { right.expand_dims(-1) } else { right.clone() };
        let solution = self.derive(&[&rhs], |matrix, others| {
            let rhs = only_input(others);
            if rhs.dtype != matrix.dtype {
                return Err(BuildError::DType { expected: matrix.dtype, found: rhs.dtype });
            }
            let (matrix_shape, rhs_shape) = (matrix.shape(), rhs.shape());
            if matrix_shape.len() != 2 || rhs_shape.len() != 2 || matrix_shape[0] != rhs_shape[0] {
                return Err(BuildError::Shape(format!(
                    "lstsq takes a matrix and as many right-hand sides as it has rows, not the shapes {matrix_shape:?} \
                     and {rhs_shape:?}"
                )));
            }
            tsqr(matrix, Some(&rhs), TsqrOp::LeastSquares)
        });
        if is_vector { solution.at(-1, 0) } else { solution }
    }
}

typed_result! { Inexact:
    solve(right: &Array<T>) => T;
    solve_triangular(right: &Array<T>, is_lower: bool) => T;
    inv() => T;
    det() => T;
    cholesky() => T;
    lstsq(right: &Array<T>) => T;
}

impl<T: Inexact> Array<T> {
    /// [`slogdet`](AnyArray::slogdet) for elements of a known type.
    #[track_caller]
    pub fn slogdet(&self) -> (Array<T>, Array<T::Part>) {
        let (sign, logarithm) = self.untyped().slogdet();
        (Array::from_untyped(sign), Array::from_untyped(logarithm))
    }
}

/// Checks that the node's matrices are square.
fn require_square<'a>(node: &'a Arc<Node>, name: &str) -> Result<&'a Arc<Node>, BuildError> {
    let shape = node.shape();
    match shape[..] {
        [.., rows, columns] if rows == columns => Ok(node),
        [.., _, _] => Err(BuildError::Shape(format!("{name} takes a square matrix, and not one of shape {shape:?}"))),
        _ => Err(not_a_matrix_error(name, &shape)),
    }
}

/// Broadcasts the batch axes of the matrices and the right-hand sides, and returns both shapes.
fn equation_shapes(matrix: &[usize], right: &[usize]) -> Result<(Dims, Dims), BuildError> {
    let ([matrix_batch @ .., rows, columns], [rhs_batch @ .., rhs_rows, rhs_columns]) = (matrix, right) else {
        return Err(not_a_matrix_error("solve", if matrix.len() < 2 { matrix } else { right }));
    };
    if rows != columns || rows != rhs_rows {
        return Err(BuildError::Shape(format!(
            "equations need a square matrix and as many right-hand sides as it has rows, not the shapes {matrix:?} \
             and {right:?}"
        )));
    }
    let batch_shape = broadcast(matrix_batch, rhs_batch)?;
    let with_batch = |last: [usize; 2]| batch_shape.iter().copied().chain(last).collect();
    Ok((with_batch([*rows, *columns]), with_batch([*rhs_rows, *rhs_columns])))
}
