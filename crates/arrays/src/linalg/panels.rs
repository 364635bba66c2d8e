//! Blocked LU and Cholesky factorization, and triangular solves, for matrices that are too large for one task.
//!
//! The matrix is divided into panels: block columns of full height, so pivoting stays within a task. The algorithm is
//! right-looking: after a panel is factored, one task updates each later panel and each block of right-hand sides. Back
//! substitution then visits the panels in reverse order.

use std::sync::Arc;

use faer::Mat;
use futures::future::BoxFuture;
use starling_client::Cluster;
use starling_kernels::{Chunk, DType, KernelError};
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;
use starling_runtime::value::Value;

use super::blocks::{Field, block, check_dtype, matrix, part, pick, to_matrix_chunk, with_field};
use super::factors::{
    back_substitute, cholesky, cholesky_update, forward_substitute, lu, singular_error, zero_on_diagonal,
};
use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::grid::{Cuts, Grid};
use crate::node::rechunk::rechunk_to;
use crate::node::{Algorithm, Materialized, Node, NodeKind};
use crate::products::fit_chunks;
use crate::sizes::auto_len;
use crate::sorting::blocks::TaskError;

/// The minimum panel width. With narrower panels, data transfer would dominate.
const WIDTH_MIN: usize = 256;

/// An operation on a large square matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PanelOp {
    /// The pivots as a row. Their product is the determinant.
    Pivots,
    /// The lower triangular factor of a positive definite matrix.
    Cholesky,
    /// Solves a linear system. The right-hand sides are a second input, here and below.
    Solve,
    /// Solves a lower triangular system.
    SolveLower,
    /// Solves an upper triangular system.
    SolveUpper,
}

/// The panel width for a matrix with this many rows.
pub(super) fn panel_width(rows: usize, dtype: DType) -> usize {
    (auto_len(dtype) / rows.max(1)).max(WIDTH_MIN)
}

/// The result of `op` for a square matrix in blocks of `width` columns.
///
/// # Errors
/// If the elements are integers.
pub(super) fn panel_node(
    node: &Arc<Node>,
    right: Option<&Arc<Node>>,
    op: PanelOp,
    width: usize,
) -> Result<Node, BuildError> {
    check_dtype(node.dtype)?;
    let rows = node.grid.axes[0].len();
    let grid = |columns: Cuts| Grid { axes: [Cuts::whole(rows), columns].into_iter().collect() };
    let panel_chunks = Cuts::regular(rows, width);
    let right = right.map(|right| rechunk_to(right, grid(fit_chunks(&right.grid.axes[1], width))));
    let result = match &right {
        Some(right) => right.grid.clone(),
        None if op == PanelOp::Pivots => Grid { axes: [Cuts::whole(1), panel_chunks.clone()].into_iter().collect() },
        None => grid(panel_chunks.clone()),
    };
    let inputs = std::iter::once(rechunk_to(node, grid(panel_chunks))).chain(right).collect();
    Ok(Node { dtype: node.dtype, grid: result, kind: NodeKind::Submitted { inputs, algorithm: Arc::new(op) } })
}

/// The number of parts of a factored panel: `L` with its permutation, `U`, and the pivots.
const FACTOR_PARTS: usize = 3;

/// The row permutation and the `L` factor of a panel.
type LowerFactor = (Vec<usize>, AnyBlock);

/// A factored panel, and the row at which its diagonal block starts.
struct Panel {
    factors: Future<Parts>,
    start: usize,
}

/// The first column of each block.
fn starts(matrix: &Materialized) -> Vec<usize> {
    let columns = &matrix.grid.axes[1];
    (0..columns.count()).map(|panel_index| columns.span(panel_index).start).collect()
}

/// Submits the LU factorization of all panels. A zero pivot fails its task, unless `may_be_singular`.
fn submit_lu(cluster: &Cluster, matrix: &Materialized, may_be_singular: bool) -> Vec<Panel> {
    let mut columns = matrix.blocks.to_vec();
    let mut panels = Vec::with_capacity(columns.len());
    for (panel_index, start) in starts(matrix).into_iter().enumerate() {
        let factors = cluster.submit(factor::task(&columns[panel_index], start, may_be_singular));
        let panel = Panel { factors, start };
        for column in &mut columns[panel_index + 1..] {
            *column = panel.eliminate_with(cluster, column);
        }
        panels.push(panel);
    }
    panels
}

impl Panel {
    /// Submits the update of a later panel, or of right-hand sides, with this panel.
    fn eliminate_with(&self, cluster: &Cluster, block: &Future<AnyBlock>) -> Future<AnyBlock> {
        cluster.submit(eliminate::task(&self.factors, block, self.start).part(0, FACTOR_PARTS, 0))
    }
}

impl Algorithm for PanelOp {
    fn name(&self) -> String {
        let name = match self {
            PanelOp::Pivots => "det",
            PanelOp::Cholesky => "cholesky",
            PanelOp::Solve => "solve",
            PanelOp::SolveLower | PanelOp::SolveUpper => "solve_triangular",
        };
        name.to_owned()
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        let columns = inputs.first().map_or(0, |grid| grid.count());
        let rhs = inputs.get(1).map_or(0, |grid| grid.count());
        let factors = columns * (columns + 1) / 2;
        match self {
            PanelOp::Pivots => factors + columns,
            PanelOp::Cholesky => factors,
            PanelOp::Solve => factors + 2 * columns * rhs,
            PanelOp::SolveLower | PanelOp::SolveUpper => columns * rhs,
        }
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let matrix = &inputs[0];
        let starts = starts(matrix);
        let rhs = inputs.iter().skip(1).flat_map(|rhs| rhs.blocks.iter().cloned());
        let columns = || matrix.blocks.iter().zip(&starts);
        let blocks = match self {
            PanelOp::Pivots => {
                let panels = submit_lu(cluster, matrix, true).into_iter();
                panels.map(|panel| cluster.submit(pick::task(&panel.factors, 2).part(2, FACTOR_PARTS, 0))).collect()
            }
            PanelOp::Cholesky => {
                let mut columns = matrix.blocks.to_vec();
                for (panel_index, start) in starts.iter().enumerate() {
                    let factored = cluster.submit(cholesky_column::task(&columns[panel_index], *start));
                    for (column, start) in columns.iter_mut().zip(&starts).skip(panel_index + 1) {
                        *column = cluster.submit(reduce_column::task(&factored, &*column, *start));
                    }
                    columns[panel_index] = factored;
                }
                columns
            }
            PanelOp::Solve => {
                let panels = submit_lu(cluster, matrix, false);
                let solved = rhs.map(|rhs| {
                    let rhs = panels.iter().fold(rhs, |rhs, panel| panel.eliminate_with(cluster, &rhs));
                    panels.iter().rev().fold(rhs, |rhs, panel| {
                        cluster.submit(substitute::task(&panel.factors, &rhs).part(1, FACTOR_PARTS, 0))
                    })
                });
                solved.collect()
            }
            PanelOp::SolveLower => {
                let solved = |rhs: Future<AnyBlock>, (column, start): (&Future<AnyBlock>, &usize)| {
                    cluster.submit(solve_lower::task(column, &rhs, *start))
                };
                rhs.map(|rhs| columns().fold(rhs, solved)).collect()
            }
            PanelOp::SolveUpper => {
                let solved = |rhs: Future<AnyBlock>, (column, start): (&Future<AnyBlock>, &usize)| {
                    cluster.submit(solve_upper::task(column, &rhs, *start))
                };
                rhs.map(|rhs| columns().rev().fold(rhs, solved)).collect()
            }
        };
        Box::pin(std::future::ready(Ok(blocks)))
    }
}

/// LU-factors a panel whose rows before `start` are already eliminated.
#[task(crate = starling_runtime, json = false)]
fn factor(column: &AnyBlock, start: usize, may_be_singular: bool) -> Result<Parts, KernelError> {
    fn parts<T: Field>(column: &Chunk, start: usize, may_be_singular: bool) -> Result<Parts, KernelError> {
        let panel = lu(matrix::<T>(column)?, start);
        let pivots = panel.pivots();
        if let Some(index) = pivots.iter().position(|pivot| *pivot == T::of_i64(0)).filter(|_| !may_be_singular) {
            return Err(singular_error(start + index));
        }
        let lower: LowerFactor = (panel.order, block(panel.lower.as_ref())?);
        let pivots = Chunk::new::<T>(&[1, pivots.len()], pivots)?;
        let upper = block(panel.upper.as_ref())?;
        Ok(Parts::new(vec![Value::live(lower), Value::live(upper), Value::live(AnyBlock(pivots))]))
    }
    let column = to_matrix_chunk(&column.0);
    with_field!(column.dtype(), T => parts::<T>(&column, start, may_be_singular))
}

/// Applies a panel's row permutation, then forward substitution and the update of the rows below.
#[task(crate = starling_runtime, json = false)]
fn eliminate(factors: &Parts, rows: &AnyBlock, start: usize) -> Result<AnyBlock, TaskError> {
    fn eliminate_with<T: Field>(lower: &LowerFactor, rows: &Chunk, start: usize) -> Result<AnyBlock, KernelError> {
        let (order, factor) = (&lower.0, to_matrix_chunk(&lower.1.0));
        let input = matrix::<T>(rows)?;
        let source_row = |row: usize| row.checked_sub(start).map_or(row, |index| start + order[index]);
        let mut rows = Mat::from_fn(input.nrows(), input.ncols(), |row, column| input[(source_row(row), column)]);
        forward_substitute(matrix::<T>(&factor)?, true, rows.as_mut().split_at_row_mut(start).1);
        block(rows.as_ref())
    }
    let (lower, rows) = (part::<LowerFactor>(factors, 0)?, to_matrix_chunk(&rows.0));
    Ok(with_field!(rows.dtype(), T => eliminate_with::<T>(&lower, &rows, start))?)
}

/// Back substitution with a factored panel.
#[task(crate = starling_runtime, json = false)]
fn substitute(factors: &Parts, rows: &AnyBlock) -> Result<AnyBlock, TaskError> {
    let (upper, rows) = (to_matrix_chunk(&part::<AnyBlock>(factors, 1)?.0), to_matrix_chunk(&rows.0));
    Ok(with_field!(rows.dtype(), T => substitute_panel::<T>(&upper, &rows, None))?)
}

/// Forward substitution with a panel of a lower triangular matrix, whose diagonal block starts at row `start`.
#[task(crate = starling_runtime, json = false)]
fn solve_lower(column: &AnyBlock, rows: &AnyBlock, start: usize) -> Result<AnyBlock, KernelError> {
    let column = column.0.select(0, start, 1, column.0.shape()[0] - start)?;
    let rows = to_matrix_chunk(&rows.0);
    with_field!(rows.dtype(), T => substitute_panel::<T>(&to_matrix_chunk(&column), &rows, Some(start)))
}

/// Back substitution with a panel of an upper triangular matrix, whose diagonal block starts at row `start`.
#[task(crate = starling_runtime, json = false)]
fn solve_upper(column: &AnyBlock, rows: &AnyBlock, start: usize) -> Result<AnyBlock, KernelError> {
    let column = column.0.select(0, 0, 1, start + column.0.shape()[1])?;
    let rows = to_matrix_chunk(&rows.0);
    with_field!(rows.dtype(), T => substitute_panel::<T>(&to_matrix_chunk(&column), &rows, None))
}

/// Substitutes with a triangular panel: forward from row `forward_start` if it is given, else backward.
fn substitute_panel<T: Field>(
    column: &Chunk,
    rows: &Chunk,
    forward_start: Option<usize>,
) -> Result<AnyBlock, KernelError> {
    let (column, mut rows) = (matrix::<T>(column)?, matrix::<T>(rows)?.to_owned());
    let start = forward_start.unwrap_or(column.nrows() - column.ncols());
    let diagonal_block = if forward_start.is_some() { column } else { column.split_at_row(start).1 };
    if let Some(index) = zero_on_diagonal(diagonal_block) {
        return Err(singular_error(start + index));
    }
    match forward_start {
        Some(start) => forward_substitute(column, false, rows.as_mut().split_at_row_mut(start).1),
        None => back_substitute(column, rows.as_mut()),
    }
    block(rows.as_ref())
}

/// Cholesky-factors a panel whose diagonal block starts at row `start`.
#[task(crate = starling_runtime, json = false)]
fn cholesky_column(column: &AnyBlock, start: usize) -> Result<AnyBlock, KernelError> {
    let column = to_matrix_chunk(&column.0);
    with_field!(column.dtype(), T => block(cholesky(matrix::<T>(&column)?, start)?.as_ref()))
}

/// The Cholesky trailing update of a later panel, whose diagonal block starts at row `start`.
#[task(crate = starling_runtime, json = false)]
fn reduce_column(finished: &AnyBlock, later: &AnyBlock, start: usize) -> Result<AnyBlock, KernelError> {
    fn update<T: Field>(finished: &Chunk, later: &Chunk, start: usize) -> Result<AnyBlock, KernelError> {
        let mut rows = matrix::<T>(later)?.to_owned();
        cholesky_update(matrix::<T>(finished)?, start, rows.as_mut());
        block(rows.as_ref())
    }
    let (finished, later) = (to_matrix_chunk(&finished.0), to_matrix_chunk(&later.0));
    with_field!(later.dtype(), T => update::<T>(&finished, &later, start))
}
