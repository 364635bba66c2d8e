//! Equations, inverses and determinants.

use std::sync::Arc;

use starling_kernels::reduce::Fold;
use starling_kernels::{Dims, Op, Reduction};

use super::each::{MatrixOp, each_matrix, is_large, no_matrix};
use super::panels::{PanelOp, in_panels, width};
use super::tall::{TallOp, tall};
use crate::error::BuildError;
use crate::handle::{AnyArray, Array};
use crate::node::{Node, broadcast};
use crate::sizes::Blocks;
use crate::sorting::blocks::only;
use crate::typed_methods::known;
use crate::types::Inexact;

/// Equations and determinants. The matrices lie along the last two axes, and have as many rows as columns where nothing
/// else is said.
impl AnyArray {
    /// The solution `x` of the equations `self * x = right`. `right` has a column for each set of right sides, or a
    /// single axis for one set. A singular matrix is an error that tells the pivot; see [`lstsq`](AnyArray::lstsq).
    ///
    /// ```no_run
    /// # fn run(stiffness: starling_arrays::Array<f64>, loads: starling_arrays::Array<f64>) {
    /// let shifts = stiffness.solve(&loads);
    /// # }
    /// ```
    #[track_caller]
    pub fn solve(&self, right: &AnyArray) -> AnyArray {
        self.solved(right, MatrixOp::Solve, PanelOp::Solve)
    }

    /// As [`solve`](AnyArray::solve), for a matrix that is triangular: with zeros above its diagonal if `is_lower`,
    /// else below it. The elements there are not read.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>, samples: starling_arrays::Array<f64>) {
    /// let independent = covariance.cholesky().solve_triangular(&samples, true);
    /// # }
    /// ```
    #[track_caller]
    pub fn solve_triangular(&self, right: &AnyArray, is_lower: bool) -> AnyArray {
        if is_lower {
            self.solved(right, MatrixOp::SolveLower, PanelOp::SolveLower)
        } else {
            self.solved(right, MatrixOp::SolveUpper, PanelOp::SolveUpper)
        }
    }

    #[track_caller]
    fn solved(&self, right: &AnyArray, op: MatrixOp, large: PanelOp) -> AnyArray {
        let is_single = right.ndim() == 1;
        let sides = if is_single { right.expand_dims(-1) } else { right.clone() };
        let (own, other) = match equation_shapes(&self.shape(), &sides.shape()) {
            Ok(shapes) => shapes,
            Err(problem) => return self.then(&[right], |_, _| Err(problem)),
        };
        let matrix = if own == self.shape() { self.clone() } else { self.broadcast_to(own) };
        let sides = if other == sides.shape() { sides } else { sides.broadcast_to(other) };
        let solution = matrix.then(&[&sides], |matrix, others| {
            let sides = only(others);
            if sides.dtype != matrix.dtype {
                return Err(BuildError::DType { expected: matrix.dtype, found: sides.dtype });
            }
            if is_large(matrix) {
                return in_panels(matrix, Some(&sides), large, width(matrix.grid.axes[0].len(), matrix.dtype));
            }
            each_matrix(matrix, Some(&sides), op)
        });
        if is_single { solution.at(-1, 0) } else { solution }
    }

    /// The inverse. To solve equations, [`solve`](AnyArray::solve) is faster and more exact.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>) {
    /// let precision = covariance.inv();
    /// # }
    /// ```
    #[track_caller]
    pub fn inv(&self) -> AnyArray {
        let large = self.node().ok().and_then(|node| square(node, "inv").ok()).filter(|node| is_large(node));
        if let Some(node) = large {
            let rows = node.grid.axes[0].len();
            let identity =
                Array::<f64>::eye(self.cluster(), rows, rows, 0, Blocks::Auto).untyped().astype(self.dtype());
            return self.solve(&identity);
        }
        self.then(&[], |node, _| each_matrix(square(node, "inv")?, None, MatrixOp::Inverse))
    }

    /// The determinant; 0 for a singular matrix. That of a large matrix may be beyond all numbers: see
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

    /// The pivots of an elimination, whose product is the determinant, along the last axis.
    #[track_caller]
    fn pivots(&self) -> AnyArray {
        let pivots = self.then(&[], |node, _| {
            let node = square(node, "det")?;
            if is_large(node) {
                return in_panels(node, None, PanelOp::Pivots, width(node.grid.axes[0].len(), node.dtype));
            }
            each_matrix(node, None, MatrixOp::Pivots)
        });
        pivots.at(-2, 0)
    }

    /// The lower triangular matrix whose product with its own conjugate transpose is this one, which is Hermitian and
    /// positive definite. Only the elements on the diagonal and below it are read. If it is not positive definite, that
    /// is an error that tells the pivot.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>, noise: starling_arrays::Array<f64>) {
    /// let samples = covariance.cholesky().matmul(&noise);
    /// # }
    /// ```
    #[track_caller]
    pub fn cholesky(&self) -> AnyArray {
        self.then(&[], |node, _| {
            let node = square(node, "cholesky")?;
            if is_large(node) {
                return in_panels(node, None, PanelOp::Cholesky, width(node.grid.axes[0].len(), node.dtype));
            }
            each_matrix(node, None, MatrixOp::Cholesky)
        })
    }

    /// The `x` for which `self * x` is as near to `right` as possible, by the sum of squares. If there are several, it
    /// is the one with the smallest norm: singular values below the precision of the elements count as 0. The matrix
    /// may have any shape, of which one side is short. `right` has a column for each set of right sides, or a single
    /// axis for one set.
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
        let is_single = right.ndim() == 1;
        let sides = if is_single { right.expand_dims(-1) } else { right.clone() };
        let solution = self.then(&[&sides], |matrix, others| {
            let sides = only(others);
            if sides.dtype != matrix.dtype {
                return Err(BuildError::DType { expected: matrix.dtype, found: sides.dtype });
            }
            let (own, other) = (matrix.shape(), sides.shape());
            if own.len() != 2 || other.len() != 2 || own[0] != other[0] {
                return Err(BuildError::Shape(format!(
                    "lstsq takes a matrix and as many right-hand sides as it has rows, not the shapes {own:?} and \
                     {other:?}"
                )));
            }
            tall(matrix, Some(&sides), TallOp::LeastSquares)
        });
        if is_single { solution.at(-1, 0) } else { solution }
    }
}

known! { Inexact:
    solve(right: &Array<T>) gives T;
    solve_triangular(right: &Array<T>, is_lower: bool) gives T;
    inv() gives T;
    det() gives T;
    cholesky() gives T;
    lstsq(right: &Array<T>) gives T;
}

impl<T: Inexact> Array<T> {
    /// [`slogdet`](AnyArray::slogdet) for elements of a known type.
    #[track_caller]
    pub fn slogdet(&self) -> (Array<T>, Array<T::Part>) {
        let (sign, logarithm) = self.untyped().slogdet();
        (Array::of(sign), Array::of(logarithm))
    }
}

/// The node itself, if its matrices have as many rows as columns.
fn square<'a>(node: &'a Arc<Node>, name: &str) -> Result<&'a Arc<Node>, BuildError> {
    let shape = node.shape();
    match shape[..] {
        [.., rows, columns] if rows == columns => Ok(node),
        [.., _, _] => Err(BuildError::Shape(format!("{name} takes a square matrix, and not one of shape {shape:?}"))),
        _ => Err(no_matrix(name, &shape)),
    }
}

/// The shapes of matrices and of right sides, whose other axes are broadcast.
fn equation_shapes(matrix: &[usize], right: &[usize]) -> Result<(Dims, Dims), BuildError> {
    let ([own @ .., rows, columns], [other @ .., sides, count]) = (matrix, right) else {
        return Err(no_matrix("solve", if matrix.len() < 2 { matrix } else { right }));
    };
    if rows != columns || rows != sides {
        return Err(BuildError::Shape(format!(
            "equations need a square matrix and as many right-hand sides as it has rows, not the shapes {matrix:?} \
             and {right:?}"
        )));
    }
    let stack = broadcast(own, other)?;
    let with = |last: [usize; 2]| stack.iter().copied().chain(last).collect();
    Ok((with([*rows, *columns]), with([*sides, *count])))
}
