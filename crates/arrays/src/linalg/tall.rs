//! Tall-and-skinny QR (TSQR), and the SVD and least squares based on it.
//!
//! Each row block is factored independently. The small `R` factors are reduced in a tree, in which each node factors
//! its children's stacked `R`s. `Q` is then reconstructed from the root down: each node passes to its children their
//! rows of its own `Q`.
//!
//! ```text
//! blocks    Q0 R0   Q1 R1   Q2 R2   Q3 R3
//! tree         \_______\______/_______/
//! root                  Q R                  row block n of the result is Qn * (rows of Q for Rn)
//! ```
//!
//! For the SVD, the root's `R` is decomposed, and its left singular vectors seed the reconstruction.

use std::sync::Arc;

use faer::Mat;
use futures::future::BoxFuture;
use starling_client::Cluster;
use starling_kernels::{Chunk, KernelError};
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use super::batched::{check_size, not_a_matrix_error};
use super::blocks::{Field, block, check_dtype, machine_epsilon, matrix, part, pick, to_matrix_chunk, with_field};
use super::factors::{least_squares, qr, r_factor, singular_values, svd};
use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::grid::{Cuts, Grid};
use crate::node::rechunk::rechunk_to;
use crate::node::{Algorithm, Materialized, Node, NodeKind};
use crate::products::fit_chunks;
use crate::sizes::auto_len;
use crate::sorting::blocks::{FAN_IN, TaskError, concatenate_chunks};

/// The decomposition to compute. Several results are stacked vertically in one array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TsqrOp {
    /// `Q` stacked above `R`.
    Qr,
    /// `U`, the singular values as a row, and `Vh`, stacked vertically.
    Svd,
    /// The singular values as a row.
    SingularValues,
    /// The least-squares solution. The right-hand sides are a second input.
    LeastSquares,
}

/// The results of `op` for a matrix with at least as many rows as columns; least squares take any matrix.
///
/// # Errors
/// If the elements are integers, the array is not a matrix, or it has too many columns.
pub(super) fn tsqr(node: &Arc<Node>, right: Option<&Arc<Node>>, op: TsqrOp) -> Result<Node, BuildError> {
    check_dtype(node.dtype)?;
    let shape = node.shape();
    let [rows, columns] = shape[..] else { return Err(not_a_matrix_error(op.name(), &shape)) };
    check_size(op.name(), [rows.min(columns), columns], node.dtype.nbytes())?;
    let rhs_count = right.and_then(|right| right.shape().get(1).copied()).unwrap_or_default();
    let width = (columns + rhs_count).max(1);
    let max_block_len = auto_len(node.dtype);
    // Blocks that are not taller than wide would leave all work to the tree.
    let chunks = fit_chunks(&node.grid.axes[0], (max_block_len / width).max(2 * width));
    let fan_in = (max_block_len / width.saturating_mul(width)).clamp(2, FAN_IN);
    Ok(tsqr_in_blocks(node, right, op, chunks, fan_in))
}

/// As [`tsqr`], with explicit row blocks and tree fan-in.
pub(super) fn tsqr_in_blocks(
    node: &Arc<Node>,
    right: Option<&Arc<Node>>,
    op: TsqrOp,
    chunks: Cuts,
    fan_in: usize,
) -> Node {
    let to_row_blocks = |node: &Arc<Node>| {
        let columns = node.grid.axes[1].len();
        rechunk_to(node, Grid { axes: [chunks.clone(), Cuts::whole(columns)].into_iter().collect() })
    };
    let columns = node.grid.axes[1].len();
    let inputs: Vec<Arc<Node>> = std::iter::once(node).chain(right).map(to_row_blocks).collect();
    let output_grid = |extra_rows: &[usize], columns: usize| {
        let block_heights = (0..chunks.count()).map(|block_index| chunks.span(block_index).len);
        let rows = Cuts::of_lengths(block_heights.chain(extra_rows.iter().copied()));
        Grid { axes: [rows, Cuts::whole(columns)].into_iter().collect() }
    };
    let grid = match op {
        TsqrOp::Qr => output_grid(&[columns], columns),
        TsqrOp::Svd => output_grid(&[1, columns], columns),
        TsqrOp::SingularValues => Grid::whole(&[1, columns.min(chunks.len())]),
        TsqrOp::LeastSquares => Grid::whole(&[columns, inputs.get(1).map_or(0, |right| right.grid.axes[1].len())]),
    };
    let algorithm = Arc::new(Tsqr { op, fan_in, shape: [chunks.len(), columns] });
    Node { dtype: node.dtype, grid, kind: NodeKind::Submitted { inputs, algorithm } }
}

/// TSQR over blocks of complete rows.
struct Tsqr {
    op: TsqrOp,
    /// The number of `R` factors that each tree task combines.
    fan_in: usize,
    /// The shape of the matrix, without right-hand sides.
    shape: [usize; 2],
}

impl TsqrOp {
    fn name(self) -> &'static str {
        match self {
            TsqrOp::Qr => "qr",
            TsqrOp::Svd | TsqrOp::SingularValues => "svd",
            TsqrOp::LeastSquares => "lstsq",
        }
    }

    /// True if the result needs `Q`.
    fn keeps_basis(self) -> bool {
        matches!(self, TsqrOp::Qr | TsqrOp::Svd)
    }
}

impl Tsqr {
    /// The number of parts of a tree task's output: `R`, and the rows of `Q` for each child.
    fn parts(&self) -> usize {
        self.fan_in + 1
    }

    /// Submits the tree, and returns its levels from the leaves to the root.
    fn factor_qr(&self, cluster: &Cluster, inputs: &[Materialized]) -> Vec<Vec<Future<Parts>>> {
        let keeps_basis = self.op.keeps_basis();
        let count = inputs.first().map_or(0, |input| input.blocks.len());
        let leaves = (0..count).map(|block_index| {
            let rows: Vec<_> = inputs.iter().map(|input| input.blocks[block_index].clone()).collect();
            cluster.submit(factor_rows::task(rows, keeps_basis))
        });
        let mut levels: Vec<Vec<Future<Parts>>> = vec![leaves.collect()];
        while let Some(last) = levels.last().filter(|last| last.len() > 1) {
            let groups = last.chunks(self.fan_in);
            let parents = groups.map(|group| {
                cluster.submit(factor_triangles::task(group.to_vec(), keeps_basis).part(0, self.parts(), 0))
            });
            let parents = parents.collect();
            levels.push(parents);
        }
        levels
    }

    /// Submits the reconstruction of `Q`, multiplied by `multiplier` if it is given.
    fn reconstruct_q(
        &self,
        cluster: &Cluster,
        levels: &[Vec<Future<Parts>>],
        multiplier: Option<Future<AnyBlock>>,
    ) -> Vec<Future<AnyBlock>> {
        let mut multipliers = vec![multiplier];
        for (children, parents) in levels.iter().zip(levels.iter().skip(1)).rev() {
            let submit_child = |child: usize| {
                let (parent, part_index) = (child / self.fan_in, 1 + child % self.fan_in);
                let multiplier: Vec<_> = multipliers[parent].iter().cloned().collect();
                let rows =
                    rows_of_basis::task(&parents[parent], part_index, multiplier).part(part_index, self.parts(), 0);
                Some(cluster.submit(rows))
            };
            multipliers = (0..children.len()).map(submit_child).collect();
        }
        let leaves = levels.iter().take(1).flatten().zip(multipliers);
        let blocks = leaves.map(|(factor, multiplier)| {
            let multiplier: Vec<_> = multiplier.into_iter().collect();
            cluster.submit(rows_of_basis::task(factor, 1, multiplier))
        });
        blocks.collect()
    }
}

impl Algorithm for Tsqr {
    fn name(&self) -> String {
        self.op.name().to_owned()
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        let blocks = inputs.first().map_or(0, |grid| grid.count());
        let (mut factors, mut level) = (blocks, blocks);
        while level > 1 {
            level = level.div_ceil(self.fan_in);
            factors += level;
        }
        match self.op {
            TsqrOp::Qr => 2 * factors + blocks,
            TsqrOp::Svd => 2 * factors + blocks + 3,
            TsqrOp::SingularValues | TsqrOp::LeastSquares => factors + 1,
        }
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let levels = self.factor_qr(cluster, &inputs);
        let Some(root) = levels.last().and_then(|level| level.first()) else { unreachable!("an array has a block") };
        let blocks = match self.op {
            TsqrOp::Qr => {
                let mut blocks = self.reconstruct_q(cluster, &levels, None);
                blocks.push(cluster.submit(pick::task(root, 0).part(0, self.parts(), 0)));
                blocks
            }
            TsqrOp::Svd => {
                let factors = cluster.submit(vectors_of_triangle::task(root).part(0, self.parts(), 0));
                let [u, values, vh] = [0, 1, 2].map(|part| cluster.submit(pick::task(&factors, part).part(part, 3, 0)));
                let mut blocks = self.reconstruct_q(cluster, &levels, Some(u));
                blocks.extend([values, vh]);
                blocks
            }
            TsqrOp::SingularValues => vec![cluster.submit(values_of_triangle::task(root).part(0, self.parts(), 0))],
            TsqrOp::LeastSquares => {
                let [rows, columns] = self.shape;
                vec![cluster.submit(solve_triangle::task(root, columns, rows).part(0, self.parts(), 0))]
            }
        };
        Box::pin(std::future::ready(Ok(blocks)))
    }
}

/// Factors one row block, with its right-hand sides appended as columns.
#[task(crate = starling_runtime, json = false)]
fn factor_rows(rows: &[Arc<AnyBlock>], keeps_basis: bool) -> Result<Parts, KernelError> {
    let rows: Vec<&Chunk> = rows.iter().map(|rows| &rows.0).collect();
    let matrix = concatenate_chunks(&rows, 1)?;
    with_field!(matrix.dtype(), T => factor_qr::<T>(&matrix, &[matrix.shape()[0]], keeps_basis))
}

/// Factors vertically stacked `R` factors.
#[task(crate = starling_runtime, json = false)]
fn factor_triangles(factors: &[Arc<Parts>], keeps_basis: bool) -> Result<Parts, TaskError> {
    let triangles = factors.iter().map(|factor| part::<AnyBlock>(factor, 0)).collect::<Result<Vec<_>, _>>()?;
    let triangles: Vec<&Chunk> = triangles.iter().map(|triangle| &triangle.0).collect();
    let heights: Vec<usize> = triangles.iter().map(|triangle| triangle.shape()[0]).collect();
    let matrix = concatenate_chunks(&triangles, 0)?;
    Ok(with_field!(matrix.dtype(), T => factor_qr::<T>(&matrix, &heights, keeps_basis))?)
}

/// Returns `R`, followed if `keeps_basis` by `Q` in parts of these heights.
fn factor_qr<T: Field>(chunk: &Chunk, heights: &[usize], keeps_basis: bool) -> Result<Parts, KernelError> {
    let chunk = to_matrix_chunk(chunk);
    let matrix = matrix::<T>(&chunk)?;
    if !keeps_basis {
        return Ok(Parts::live([block(r_factor(matrix).as_ref())?]));
    }
    let (q, triangle) = qr(matrix);
    let mut parts = vec![block(triangle.as_ref())?];
    let mut start = 0;
    for height in heights {
        parts.push(block(q.as_ref().subrows(start, *height))?);
        start += height;
    }
    Ok(Parts::live(parts))
}

/// One part of `Q`, multiplied by `start` if it is given.
#[task(crate = starling_runtime, json = false)]
fn rows_of_basis(factor: &Parts, number: usize, start: &[Arc<AnyBlock>]) -> Result<AnyBlock, TaskError> {
    let rows = part::<AnyBlock>(factor, number)?;
    let Some(start) = start.first() else { return Ok(Arc::unwrap_or_clone(rows)) };
    Ok(with_field!(rows.0.dtype(), T => product::<T>(&rows.0, &start.0))?)
}

fn product<T: Field>(left: &Chunk, right: &Chunk) -> Result<AnyBlock, KernelError> {
    let (left, right) = (to_matrix_chunk(left), to_matrix_chunk(right));
    let product: Mat<T> = matrix::<T>(&left)? * matrix::<T>(&right)?;
    block(product.as_ref())
}

/// The singular vectors and values of a triangular factor.
#[task(crate = starling_runtime, json = false)]
fn vectors_of_triangle(factor: &Parts) -> Result<Parts, TaskError> {
    fn parts<T: Field>(triangle: &Chunk) -> Result<Parts, KernelError> {
        let [u, values, vh] = svd(matrix::<T>(triangle)?)?;
        Ok(Parts::live([block(u.as_ref())?, block(values.as_ref())?, block(vh.as_ref())?]))
    }
    let triangle = to_matrix_chunk(&part::<AnyBlock>(factor, 0)?.0);
    Ok(with_field!(triangle.dtype(), T => parts::<T>(&triangle))?)
}

/// The singular values of a triangular factor.
#[task(crate = starling_runtime, json = false)]
fn values_of_triangle(factor: &Parts) -> Result<AnyBlock, TaskError> {
    let triangle = to_matrix_chunk(&part::<AnyBlock>(factor, 0)?.0);
    Ok(with_field!(triangle.dtype(), T => block(singular_values(matrix::<T>(&triangle)?)?.as_ref()))?)
}

/// The least-squares solution from the `R` factor of `[A | B]`, where `A` has `rows` rows and `unknowns` columns.
#[task(crate = starling_runtime, json = false)]
fn solve_triangle(factor: &Parts, unknowns: usize, rows: usize) -> Result<AnyBlock, TaskError> {
    let triangle = to_matrix_chunk(&part::<AnyBlock>(factor, 0)?.0);
    let cutoff = machine_epsilon(triangle.dtype()) * rows.max(unknowns) as f64;
    let solved = with_field!(triangle.dtype(), T => {
        block(least_squares(matrix::<T>(&triangle)?, unknowns, cutoff)?.as_ref())
    });
    Ok(solved?)
}
