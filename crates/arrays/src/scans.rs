//! Cumulative sums, products, minima and maxima along an axis, as a parallel prefix scan: each block is first reduced
//! to its total, then scanned starting from the combined totals of the preceding blocks.

use std::iter::repeat_n;
use std::sync::Arc;

use futures::future::BoxFuture;
use starling_client::Cluster;
use starling_kernels::reduce::Fold;
use starling_kernels::scan::{Scan, scan};
use starling_kernels::{Chunk, Dims, Kernel, KernelError, Operand, Program, Reduction, Region, Src};
use starling_macros::task;
use starling_runtime::task::Future;

use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::grid::Grid;
use crate::handle::AnyArray;
use crate::node::{Algorithm, Materialized, Node, NodeKind};
use crate::sorting::blocks::{FAN_IN, concatenate_chunks, lanes};
use crate::typed_methods::typed_result;
use crate::types::{Float, Number, Real};

/// Cumulative operations along an axis. The result has the shape of the array.
impl AnyArray {
    /// The running sum along `axis`. Sums of integers and booleans are `int64` or `uint64`, and exact.
    ///
    /// ```no_run
    /// # fn run(rain: starling_arrays::AnyArray) {
    /// let since_january = rain.cumulative_sum(0);
    /// # }
    /// ```
    #[track_caller]
    pub fn cumulative_sum(&self, axis: isize) -> AnyArray {
        self.scan_with(axis, Fold::Sum, false)
    }

    /// The running product along `axis`. Products of integers are `int64` or `uint64`, and exact.
    #[track_caller]
    pub fn cumulative_prod(&self, axis: isize) -> AnyArray {
        self.scan_with(axis, Fold::Prod, false)
    }

    /// The running sum along `axis`, in which NaN counts as 0.
    #[track_caller]
    pub fn nancumsum(&self, axis: isize) -> AnyArray {
        self.scan_with(axis, Fold::Sum, true)
    }

    /// The running product along `axis`, in which NaN counts as 1.
    #[track_caller]
    pub fn nancumprod(&self, axis: isize) -> AnyArray {
        self.scan_with(axis, Fold::Prod, true)
    }

    /// The running maximum along `axis`. From the first NaN on, it is NaN.
    ///
    /// ```no_run
    /// # fn run(height: starling_arrays::AnyArray) {
    /// let record = height.cummax(0);
    /// # }
    /// ```
    #[track_caller]
    pub fn cummax(&self, axis: isize) -> AnyArray {
        self.scan_with(axis, Fold::Max, false)
    }

    /// The running minimum along `axis`. From the first NaN on, it is NaN.
    #[track_caller]
    pub fn cummin(&self, axis: isize) -> AnyArray {
        self.scan_with(axis, Fold::Min, false)
    }

    #[track_caller]
    fn scan_with(&self, axis: isize, fold: Fold, skips_nan: bool) -> AnyArray {
        self.derive(&[], |node, _| {
            let (axis, reduction) = (node.axis(axis)?, Reduction { fold, skips_nan });
            let algorithm = Arc::new(PrefixScan { axis, reduction });
            let kind = NodeKind::Submitted { inputs: vec![Arc::clone(node)], algorithm };
            Ok(Node { dtype: reduction.result(node.dtype)?, grid: node.grid.clone(), kind })
        })
    }
}

typed_result! { Number:
    cumulative_sum(axis: isize) => T::Sum;
    cumulative_prod(axis: isize) => T::Sum;
}

typed_result! { Real:
    cummax(axis: isize) => T;
    cummin(axis: isize) => T;
}

typed_result! { Float:
    nancumsum(axis: isize) => T;
    nancumprod(axis: isize) => T;
}

/// An inclusive scan along `axis`.
struct PrefixScan {
    axis: usize,
    /// A sum, product, minimum or maximum.
    reduction: Reduction,
}

impl Algorithm for PrefixScan {
    fn name(&self) -> String {
        format!("running {} along axis {}", self.reduction.name(), self.axis)
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        // Two tasks for each block but the last of a lane: its total, and the prefix total.
        let totals = |grid: &Grid| 2 * (grid.count() - grid.count() / grid.axes[self.axis].count());
        inputs.iter().map(|grid| grid.count() + totals(grid)).sum()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let outputs = inputs.iter().flat_map(|input| {
            let carry = self.submit_carries(cluster, input);
            let blocks = input.blocks.iter().zip(carry);
            blocks.map(move |(block, carry)| {
                let carry: Vec<_> = carry.into_iter().collect();
                cluster.submit(continued::task(block, carry, self.axis, self.reduction))
            })
        });
        Box::pin(std::future::ready(Ok(outputs.collect())))
    }
}

impl PrefixScan {
    /// The carry of each block: the total of all preceding blocks along the axis, or `None` if there are none.
    fn submit_carries(&self, cluster: &Cluster, input: &Materialized) -> Vec<Option<Future<AnyBlock>>> {
        let chunks = &input.grid.axes[self.axis];
        let total = |blocks: Vec<Future<AnyBlock>>| cluster.submit(total::task(blocks, self.axis, self.reduction));
        let mut carries = vec![None; input.blocks.len()];
        for lane in lanes(&input.grid, self.axis) {
            // A block without elements has no extremes.
            let indices = lane.into_iter().enumerate().filter(|(position, _)| chunks.span(*position).len > 0);
            let lane: Vec<usize> = indices.map(|(_, block_index)| block_index).collect();
            let Some((_, preceding)) = lane.split_last() else { continue };
            let totals: Vec<_> =
                preceding.iter().map(|block_index| total(vec![input.blocks[*block_index].clone()])).collect();
            for (block_index, prefix) in lane.iter().skip(1).zip(prefix_totals(&totals, &total)) {
                carries[*block_index] = Some(prefix);
            }
        }
        carries
    }
}

/// The inclusive prefix totals. Groups of totals are combined first, which avoids one long dependency chain.
fn prefix_totals<T>(totals: &[Future<T>], sum: &dyn Fn(Vec<Future<T>>) -> Future<T>) -> Vec<Future<T>> {
    let groups = if totals.len() > FAN_IN {
        let groups: Vec<_> = totals.as_chunks::<FAN_IN>().0.iter().map(|group| sum(group.to_vec())).collect();
        prefix_totals(&groups, sum)
    } else {
        Vec::new()
    };
    let mut prefixes: Vec<Future<T>> = Vec::with_capacity(totals.len());
    for (index, total) in totals.iter().enumerate() {
        let carry = if index.is_multiple_of(FAN_IN) {
            (index / FAN_IN).checked_sub(1).and_then(|group| groups.get(group))
        } else {
            prefixes.last()
        };
        let prefix = carry.map_or_else(|| total.clone(), |carry| sum(vec![carry.clone(), total.clone()]));
        prefixes.push(prefix);
    }
    prefixes
}

/// Reduces consecutive blocks along the axis, which gets the length 1.
#[task(crate = starling_runtime, json = false)]
fn total(blocks: &[Arc<AnyBlock>], axis: usize, reduction: &Reduction) -> Result<AnyBlock, KernelError> {
    let chunks: Vec<&Chunk> = blocks.iter().map(|block| &block.0).collect();
    let combined = concatenate_chunks(&chunks, axis)?;
    let program = Program { inputs: vec![combined.dtype()], outputs: vec![Src::Input(0)], ..Program::default() };
    let axes: Vec<bool> = (0..combined.shape().len()).map(|other_axis| other_axis == axis).collect();
    let region =
        Region { starts: Dims::from_iter(repeat_n(0, combined.shape().len())), shape: combined.shape().into() };
    let operands = [Operand::Chunk(combined.clone())];
    let totals = Kernel::new(&program)?.reduce(combined.shape(), &operands, &[*reduction], &axes, &region)?;
    let total = totals.first().ok_or(KernelError::Program("a reduction has no result"))?;
    reduction.finish(combined.dtype(), total).map(AnyBlock)
}

/// Scans a block, starting from its carry `before` if there is one.
#[task(crate = starling_runtime, json = false)]
fn continued(
    block: &AnyBlock,
    before: &[Arc<AnyBlock>],
    axis: usize,
    reduction: &Reduction,
) -> Result<AnyBlock, KernelError> {
    let kind = match reduction.fold {
        Fold::Sum => Scan::Sum,
        Fold::Prod => Scan::Prod,
        Fold::Min => Scan::Min,
        Fold::Max => Scan::Max,
        _ => return Err(KernelError::NoReduction { reduction: reduction.name(), dtype: block.0.dtype() }),
    };
    let before = before.first().map(|before| &before.0);
    scan(&block.0, axis, kind, reduction.skips_nan, before).map(AnyBlock)
}

#[cfg(test)]
mod tests {
    use ndarray::{Array2, Axis, arr1, arr2};
    use starling_client::Cluster;

    use crate::{Array, Blocks};

    #[tokio::test(flavor = "multi_thread")]
    async fn blocks_continue_from_those_before_them() {
        let cluster = Cluster::local(2).await.unwrap();
        let input = Array2::from_shape_fn((40, 3), |(row, column)| ((row * 17 + column * 5) % 9) as i32 - 3);
        for blocks in [[0, 0], [7, 2], [1, 3], [2, 1]] {
            let x = Array::from_ndarray(&cluster, input.clone(), blocks);
            for axis in 0..2 {
                let (mut sums, mut maxima) = (input.mapv(i64::from), input.clone());
                sums.accumulate_axis_inplace(Axis(axis), |carry, sum| *sum += carry);
                maxima.accumulate_axis_inplace(Axis(axis), |carry, maxima| *maxima = (*maxima).max(*carry));
                let signed_axis = axis as isize;
                assert_eq!(x.cumulative_sum(signed_axis).compute().await.unwrap(), sums.into_dyn());
                assert_eq!(x.cummax(signed_axis).compute().await.unwrap(), maxima.into_dyn());
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nan_propagates_or_is_skipped() {
        let cluster = Cluster::local(2).await.unwrap();
        let x = Array::from_ndarray(&cluster, arr1(&[2.0, 5.0, f64::NAN, 1.0, 3.0]), [2]);
        let sums = x.cumulative_sum(0).compute().await.unwrap();
        assert!(sums[[1]] == 7.0 && sums.iter().skip(2).all(|sum| sum.is_nan()));
        let minima = x.cummin(0).compute().await.unwrap();
        assert!(minima[[1]] == 2.0 && minima.iter().skip(2).all(|minima| minima.is_nan()));
        assert_eq!(x.nancumsum(0).compute().await.unwrap(), arr1(&[2.0, 7.0, 7.0, 8.0, 11.0]).into_dyn());
        assert_eq!(x.nancumprod(-1).compute().await.unwrap(), arr1(&[2.0, 10.0, 10.0, 10.0, 30.0]).into_dyn());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn empty_axes_and_sums_that_do_not_fit() {
        let cluster = Cluster::local(1).await.unwrap();
        let empty = Array::from_ndarray(&cluster, Array2::<u8>::zeros((0, 2)), Blocks::Auto);
        assert_eq!(empty.cummax(0).compute().await.unwrap().shape(), [0, 2]);
        assert_eq!(empty.cumulative_prod(0).compute().await.unwrap(), Array2::<u64>::zeros((0, 2)).into_dyn());
        let rows = Array::from_ndarray(&cluster, Array2::<f64>::zeros((6, 0)), [1, 0]);
        assert_eq!(rows.cumulative_sum(0).compute().await.unwrap().shape(), [6, 0]);
        let large = Array::from_ndarray(&cluster, arr2(&[[i64::MAX], [1]]), [1, 1]);
        assert!(large.cumulative_sum(0).compute().await.unwrap_err().to_string().contains("does not fit into 64 bits"));
    }
}
