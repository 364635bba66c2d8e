//! Sorting, searching, top-k, unique values and boolean indexing.
//!
//! Lanes that fit into a block are sorted locally, and longer ones by a distributed sample sort ([`exchange`]). Methods
//! whose output shape depends on the data are `async`, because the workers count the elements first.

pub(crate) mod blocks;
mod boolean_index;
mod exchange;
mod lines;
mod ranks;
mod searching;
mod topk;
mod typed;
mod unique;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use starling_kernels::{DType, KernelError, Scalar};

pub(crate) use self::searching::{Search, search_node};

use self::blocks::with_axis_chunks;
use self::exchange::{DistributedQuantiles, DistributedSort};
use self::lines::{LineOp, fits_in_block, map_lanes, map_long_lanes};
use self::topk::TopK;
use crate::arrange::reshaped;
use crate::error::BuildError;
use crate::grid::{Cuts, Grid};
use crate::handle::AnyArray;
use crate::node::views::slice_axis_node;
use crate::node::{Node, NodeKind};
use crate::view::StridedRange;

/// Sorting. NaN is larger than every number. Complex numbers are ordered by their real part, then by their imaginary
/// part.
impl AnyArray {
    /// Sorts along `axis` in ascending order, NaN last.
    ///
    /// A lane of at most 32 MiB, or of twice the block size, is sorted by one task. Longer lanes are sorted one at a
    /// time, across many blocks.
    ///
    /// ```no_run
    /// # async fn run(x: starling_arrays::AnyArray) -> Result<(), starling_arrays::ArrayError> {
    /// let smallest_first = x.sort(-1).persist().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn sort(&self, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| sort_node(node, node.axis(axis)?, false, false))
    }

    /// Sorts along `axis` in descending order, NaN first. See [`sort`](AnyArray::sort).
    #[track_caller]
    pub fn sort_descending(&self, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| sort_node(node, node.axis(axis)?, false, true))
    }

    /// The indices of the elements along `axis` in the order of [`sort`](AnyArray::sort), as `int64`. Equal elements
    /// keep their order.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::AnyArray) {
    /// let order = x.argsort(0); // the first element is the index of the smallest one
    /// # }
    /// ```
    #[track_caller]
    pub fn argsort(&self, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| sort_node(node, node.axis(axis)?, true, false))
    }

    /// The indices of the elements along `axis` in the order of [`sort_descending`](AnyArray::sort_descending), as
    /// `int64`. Equal elements keep their order.
    #[track_caller]
    pub fn argsort_descending(&self, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| sort_node(node, node.axis(axis)?, true, true))
    }

    /// The `k` largest elements along `axis` in descending order, or all if there are fewer. NaN is larger than every
    /// number. It needs no rechunk, so it is much cheaper than sorting.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::AnyArray) {
    /// let warmest_days = x.topk(10, 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn topk(&self, k: usize, axis: isize) -> AnyArray {
        self.derive(&[], |node, _| {
            let axis = node.axis(axis)?;
            let count = k.min(node.grid.axes[axis].len());
            if count == 0 {
                return Ok(slice_axis_node(node, axis, StridedRange { start: 0, step: 1, len: 0 }));
            }
            if count <= node.grid.axes[axis].longest() {
                let grid = with_axis_chunks(&node.grid, axis, Cuts::whole(count));
                let algorithm = Arc::new(TopK { axis, count });
                return Ok(Node {
                    dtype: node.dtype,
                    grid,
                    kind: NodeKind::Submitted { inputs: vec![Arc::clone(node)], algorithm },
                });
            }
            let sorted = Arc::new(sort_node(node, axis, false, true)?);
            Ok(slice_axis_node(&sorted, axis, StridedRange { start: 0, step: 1, len: count }))
        })
    }
}

/// The sorted elements, or their indices.
fn sort_node(node: &Arc<Node>, axis: usize, returns_indices: bool, is_descending: bool) -> Result<Node, BuildError> {
    if fits_in_block(node, axis) {
        let (op, dtype) = match returns_indices {
            true => (LineOp::Argsort { is_descending }, DType::Int64),
            false => (LineOp::Sort { is_descending }, node.dtype),
        };
        return Ok(map_lanes(node, axis, op, dtype, node.grid.axes[axis].len()));
    }
    map_long_lanes(node, axis, &|lane| Ok(distributed_sort(lane, returns_indices, is_descending)))
}

/// Distributed sort or argsort of a one-dimensional array, keeping its blocks.
fn distributed_sort(node: &Arc<Node>, returns_indices: bool, is_descending: bool) -> Node {
    let algorithm = Arc::new(DistributedSort { returns_indices, is_descending });
    let kind = NodeKind::Submitted { inputs: vec![Arc::clone(node)], algorithm };
    Node { dtype: if returns_indices { DType::Int64 } else { node.dtype }, grid: node.grid.clone(), kind }
}

/// The quantiles `probabilities` along `axis`, which gets one index per quantile.
pub(crate) fn quantiles_along(
    node: &Arc<Node>,
    axis: usize,
    probabilities: &[f64],
    skips_nan: bool,
) -> Result<Node, BuildError> {
    if fits_in_block(node, axis) {
        let op = LineOp::Quantiles { at: probabilities.to_vec(), skips_nan };
        return Ok(map_lanes(node, axis, op, quantile_dtype(node.dtype)?, probabilities.len()));
    }
    map_long_lanes(node, axis, &|lane| quantiles_of_all(lane, probabilities, skips_nan))
}

/// The quantiles `probabilities` of all elements.
pub(crate) fn quantiles_of_all(node: &Arc<Node>, probabilities: &[f64], skips_nan: bool) -> Result<Node, BuildError> {
    let (dtype, grid) = (quantile_dtype(node.dtype)?, Grid::whole(&[probabilities.len()]));
    if probabilities.is_empty() {
        return Ok(Node { dtype, grid, kind: NodeKind::Full(Scalar::new(0.0).cast(dtype)) });
    }
    let flattened = flatten_node(node)?;
    if fits_in_block(&flattened, 0) {
        return quantiles_along(&flattened, 0, probabilities, skips_nan);
    }
    let algorithm = Arc::new(DistributedQuantiles { probabilities: probabilities.to_vec(), skips_nan });
    Ok(Node { dtype, grid, kind: NodeKind::Submitted { inputs: vec![Arc::clone(node)], algorithm } })
}

fn quantile_dtype(dtype: DType) -> Result<DType, BuildError> {
    match dtype {
        DType::Float32 => Ok(DType::Float32),
        DType::Complex64 | DType::Complex128 => Err(KernelError::NoReduction { reduction: "quantile", dtype }.into()),
        _ => Ok(DType::Float64),
    }
}

/// Flattens in C order.
fn flatten_node(node: &Arc<Node>) -> Result<Arc<Node>, BuildError> {
    if node.grid.axes.len() == 1 {
        return Ok(Arc::clone(node));
    }
    reshaped(node, &[node.shape().iter().product()]).map(Arc::new)
}
