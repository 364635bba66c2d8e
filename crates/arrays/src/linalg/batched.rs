//! Batched linear algebra: one task decomposes each matrix of a stack, or a single matrix that fits into a task.
//!
//! An operation with several results stacks them vertically in one array, which callers slice.

use std::sync::Arc;

use faer::{MatMut, MatRef};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_kernels::{Chunk, Dims, KernelError};
use starling_macros::task;
use starling_runtime::task::Future;

use super::blocks::{Field, check_dtype, with_field};
use super::factors::{
    back_substitute, cholesky, eigen, eigenvalues, forward_substitute, lu, qr, singular_error, singular_values, svd,
    zero_on_diagonal,
};
use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::grid::{Cuts, Grid};
use crate::node::rechunk::{rechunk_to, rechunk_whole_axes};
use crate::node::{Algorithm, Materialized, Node, NodeKind};
use crate::products::matrices::{MatrixBatch, to_matrix_layout};
use crate::sizes::auto_len;

/// The size in bytes of the largest matrix that one task decomposes.
const MATRIX_BYTES_MAX: usize = 512 << 20;

/// An operation on a matrix and, for solvers, its right-hand sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MatrixOp {
    /// `Q` stacked above `R`. If there are more columns than rows, they are side by side.
    Qr,
    /// `U`, the singular values as a row, and `Vh`, stacked vertically. There are at least as many rows as columns.
    Svd,
    /// The singular values as a row.
    SingularValues,
    /// The eigenvalues of a Hermitian matrix, and below them its eigenvectors as columns.
    Eigen,
    /// The eigenvalues of a Hermitian matrix as a row.
    Eigenvalues,
    /// The lower triangular factor of a positive definite matrix.
    Cholesky,
    /// The LU pivots as a row. Their product is the determinant.
    Pivots,
    /// The inverse.
    Inverse,
    /// Solves a linear system.
    Solve,
    /// Solves a lower triangular system. Elements above the diagonal are not read.
    SolveLower,
    /// Solves an upper triangular system. Elements below the diagonal are not read.
    SolveUpper,
}

impl MatrixOp {
    fn name(self) -> &'static str {
        match self {
            MatrixOp::Qr => "qr",
            MatrixOp::Svd | MatrixOp::SingularValues => "svd",
            MatrixOp::Eigen | MatrixOp::Eigenvalues => "eigh",
            MatrixOp::Cholesky => "cholesky",
            MatrixOp::Pivots => "det",
            MatrixOp::Inverse => "inv",
            MatrixOp::Solve => "solve",
            MatrixOp::SolveLower | MatrixOp::SolveUpper => "solve_triangular",
        }
    }

    /// The rows and columns of the result, for a matrix of this shape and a number of right-hand sides.
    fn shape(self, rows: usize, columns: usize, rhs_count: usize) -> [usize; 2] {
        let min_side = rows.min(columns);
        match self {
            MatrixOp::Qr if rows >= columns => [rows + columns, columns],
            MatrixOp::Qr => [rows, rows + columns],
            MatrixOp::Svd => [rows + 1 + columns, columns],
            MatrixOp::SingularValues | MatrixOp::Eigenvalues | MatrixOp::Pivots => [1, min_side],
            MatrixOp::Eigen => [1 + rows, columns],
            MatrixOp::Cholesky | MatrixOp::Inverse => [rows, columns],
            MatrixOp::Solve | MatrixOp::SolveLower | MatrixOp::SolveUpper => [rows, rhs_count],
        }
    }
}

/// Applies `op` to the matrices in the last two axes. The right-hand sides must have the same batch axes.
///
/// # Errors
/// If there are fewer than two axes, the elements are integers, or a matrix is too large.
pub(super) fn map_matrices(node: &Arc<Node>, rhs: Option<&Arc<Node>>, op: MatrixOp) -> Result<Node, BuildError> {
    check_dtype(node.dtype)?;
    let shape = node.shape();
    let [batch_shape @ .., rows, columns] = &shape[..] else { return Err(not_a_matrix_error(op.name(), &shape)) };
    check_size(op.name(), [*rows, *columns], node.dtype.nbytes())?;
    let input = rechunk_whole_axes(node, &[batch_shape.len(), batch_shape.len() + 1]);
    let grid_for = |rows: usize, columns: usize| {
        let batch_shape = input.grid.axes[..batch_shape.len()].iter().cloned();
        Grid { axes: batch_shape.chain([Cuts::whole(rows), Cuts::whole(columns)]).collect() }
    };
    let rhs_count = rhs.and_then(|rhs| rhs.shape().last().copied()).unwrap_or_default();
    let [output_rows, output_columns] = op.shape(*rows, *columns, rhs_count);
    let grid = grid_for(output_rows, output_columns);
    let rhs = rhs.map(|rhs| rechunk_to(rhs, grid_for(*rows, rhs_count)));
    let inputs = std::iter::once(Arc::clone(&input)).chain(rhs).collect();
    Ok(Node { dtype: node.dtype, grid, kind: NodeKind::Submitted { inputs, algorithm: Arc::new(BatchedMatrixOp(op)) } })
}

/// True for a single matrix that is larger than a default block, for which a blocked algorithm is preferred.
pub(super) fn is_large(node: &Node) -> bool {
    let shape = node.shape();
    shape.len() == 2 && shape[0].saturating_mul(shape[1]) > auto_len(node.dtype)
}

/// The error for an array that has fewer than two axes.
pub(super) fn not_a_matrix_error(name: &str, shape: &[usize]) -> BuildError {
    BuildError::Shape(format!("{name} takes a matrix, and not an array of shape {shape:?}"))
}

/// Refuses matrices that are too large for one task.
pub(super) fn check_size(name: &str, shape: [usize; 2], nbytes: usize) -> Result<(), BuildError> {
    let size = shape.iter().fold(nbytes, |size, len| size.saturating_mul(*len));
    if size <= MATRIX_BYTES_MAX {
        return Ok(());
    }
    let (size, limit) = (size >> 20, MATRIX_BYTES_MAX >> 20);
    Err(BuildError::Shape(format!(
        "{name} needs a matrix of shape {shape:?} in a single task, but it has {size} MiB, and {limit} MiB is the \
         limit: svd_compressed finds the largest singular values and vectors of a matrix of any size"
    )))
}

/// Applies an operation to each matrix of each block. Blocks contain complete matrices.
struct BatchedMatrixOp(MatrixOp);

impl Algorithm for BatchedMatrixOp {
    fn name(&self) -> String {
        self.0.name().to_owned()
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        inputs.first().map_or(0, |grid| grid.count())
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let count = inputs.first().map_or(0, |input| input.blocks.len());
        let blocks = (0..count).map(|index| {
            let blocks: Vec<_> = inputs.iter().map(|input| input.blocks[index].clone()).collect();
            cluster.submit(decompose::task(blocks, self.0))
        });
        let blocks = blocks.collect();
        Box::pin(std::future::ready(Ok(blocks)))
    }
}

#[task(crate = starling_runtime, json = false, module = "starling_arrays::linalg::each")]
fn decompose(blocks: &[Arc<AnyBlock>], op: MatrixOp) -> Result<AnyBlock, KernelError> {
    let Some((matrices, rhs)) = blocks.split_first() else { return Err(KernelError::Empty(op.name())) };
    let rhs = rhs.first().map(|rhs| &rhs.0);
    with_field!(matrices.0.dtype(), T => decompose_stack::<T>(&matrices.0, rhs, op)).map(AnyBlock)
}

fn decompose_stack<T: Field>(matrices: &Chunk, rhs: Option<&Chunk>, op: MatrixOp) -> Result<Chunk, KernelError> {
    let mismatch = || KernelError::Argument(format!("{} takes no block of shape {:?}", op.name(), matrices.shape()));
    let [batch_shape @ .., rows, columns] = matrices.shape() else { return Err(mismatch()) };
    let rhs = rhs.filter(|rhs| rhs.shape().len() == batch_shape.len() + 2);
    let rhs_count = rhs.and_then(|rhs| rhs.shape().last().copied()).unwrap_or_default();
    let output_shape = op.shape(*rows, *columns, rhs_count);
    let shape: Dims = batch_shape.iter().copied().chain(output_shape).collect();
    let mut elements = vec![T::default(); shape.iter().product()];
    if elements.is_empty() {
        return Chunk::new::<T>(&shape, elements);
    }
    let matrices = to_matrix_layout(matrices.clone(), batch_shape.len(), 1);
    let rhs = rhs.map(|rhs| to_matrix_layout(rhs.clone(), batch_shape.len(), 1));
    let matrices = MatrixBatch::of::<T>(&matrices, batch_shape.len(), 1)?;
    let rhs = rhs.as_ref().map(|rhs| MatrixBatch::of::<T>(rhs, batch_shape.len(), 1)).transpose()?;
    for (index, out) in elements.chunks_exact_mut(output_shape[0] * output_shape[1]).enumerate() {
        let rhs = rhs.as_ref().map(|rhs| rhs.matrix(index).view());
        let out = MatMut::from_row_major_slice_mut(out, output_shape[0], output_shape[1]);
        apply_op(op, matrices.matrix(index).view(), rhs, out)?;
    }
    Chunk::new::<T>(&shape, elements)
}

/// Writes the result of `op` for one matrix.
fn apply_op<T: Field>(
    op: MatrixOp,
    matrix: MatRef<'_, T>,
    rhs: Option<MatRef<'_, T>>,
    mut out: MatMut<'_, T>,
) -> Result<(), KernelError> {
    match op {
        MatrixOp::Qr => {
            let (q, r) = qr(matrix);
            if matrix.nrows() >= matrix.ncols() {
                stack_rows(&[q.as_ref(), r.as_ref()], out);
            } else {
                stack_rows(&[q.transpose(), r.transpose()], out.transpose_mut());
            }
        }
        MatrixOp::Svd => stack_rows(&svd(matrix)?.each_ref().map(|part| part.as_ref()), out),
        MatrixOp::SingularValues => out.copy_from(singular_values(matrix)?),
        MatrixOp::Eigen => stack_rows(&eigen(matrix)?.each_ref().map(|part| part.as_ref()), out),
        MatrixOp::Eigenvalues => out.copy_from(eigenvalues(matrix)?),
        MatrixOp::Cholesky => out.copy_from(cholesky(matrix, 0)?),
        MatrixOp::Pivots => {
            let panel = lu(matrix, 0);
            for (column, pivot) in panel.pivots().into_iter().enumerate() {
                out[(0, column)] = pivot;
            }
        }
        MatrixOp::Inverse | MatrixOp::Solve => {
            let panel = lu(matrix, 0);
            if let Some(pivot) = zero_on_diagonal(panel.upper.as_ref()) {
                return Err(singular_error(pivot));
            }
            for (row, from) in panel.order.iter().enumerate() {
                match rhs {
                    Some(rhs) => out.as_mut().row_mut(row).copy_from(rhs.row(*from)),
                    None => out[(row, *from)] = T::of_i64(1),
                }
            }
            forward_substitute(panel.lower.as_ref(), true, out.as_mut());
            back_substitute(panel.upper.as_ref(), out);
        }
        MatrixOp::SolveLower | MatrixOp::SolveUpper => {
            if let Some(pivot) = zero_on_diagonal(matrix) {
                return Err(singular_error(pivot));
            }
            if let Some(rhs) = rhs {
                out.copy_from(rhs);
            }
            if op == MatrixOp::SolveLower {
                forward_substitute(matrix, false, out)
            } else {
                back_substitute(matrix, out)
            }
        }
    }
    Ok(())
}

/// Stacks matrices vertically into `out`.
fn stack_rows<T: Field>(parts: &[MatRef<'_, T>], mut out: MatMut<'_, T>) {
    for part in parts {
        let (mut target, rest) = out.split_at_row_mut(part.nrows());
        target.copy_from(part);
        out = rest;
    }
}
