//! `bincount`, `histogram` and `digitize`. Each block is counted separately, and the counts are summed in a tree.

use std::cmp::Ordering;
use std::ops::AddAssign;
use std::sync::Arc;

use futures::future::BoxFuture;
use starling_client::Cluster;
use starling_kernels::reduce::Fold;
use starling_kernels::{Chunk, DType, Element, KernelError, Kind, Op, Reduction, order};
use starling_macros::task;
use starling_runtime::task::Future;

use crate::block::AnyBlock;
use crate::compute::chunks_of;
use crate::error::{ArrayError, BuildError};
use crate::grid::Grid;
use crate::handle::{AnyArray, Array};
use crate::node::axes::Axes;
use crate::node::rechunk::rechunk_to;
use crate::node::{Algorithm, Materialized, Node, NodeKind};
use crate::sizes::Blocks;
use crate::sorting::blocks::{FAN_IN, only_input, tree_reduce, try_build};
use crate::sorting::{Search, search_node};
use crate::typed_methods::typed_result;
use crate::types::{Integer, Real};

/// The bins of a [`histogram`](AnyArray::histogram). Each contains its left edge, and the last one also its right edge.
#[derive(Clone, Debug, PartialEq)]
pub enum Bins {
    /// Bins between these edges, in ascending order.
    Edges(Vec<f64>),
    /// This number of bins of the same width, from the smallest to the largest element. The array is computed twice.
    Count(usize),
    /// This number of bins of the same width, from `low` to `high`.
    Range {
        /// The number of bins.
        count: usize,
        /// The left edge of the first bin.
        low: f64,
        /// The right edge of the last bin.
        high: f64,
    },
}

impl From<usize> for Bins {
    fn from(count: usize) -> Bins {
        Bins::Count(count)
    }
}

impl From<Vec<f64>> for Bins {
    fn from(edges: Vec<f64>) -> Bins {
        Bins::Edges(edges)
    }
}

impl From<&[f64]> for Bins {
    fn from(edges: &[f64]) -> Bins {
        Bins::Edges(edges.to_vec())
    }
}

impl<const N: usize> From<[f64; N]> for Bins {
    fn from(edges: [f64; N]) -> Bins {
        Bins::Edges(edges.to_vec())
    }
}

/// The counts of a histogram, and the edges of its bins.
type HistogramResult<A> = Result<(A, Vec<f64>), ArrayError>;

/// Histograms.
impl AnyArray {
    /// The number of elements of each value from 0 to `bins - 1`, as `int64`. An element that is negative or at least
    /// `bins` fails the computation.
    ///
    /// ```no_run
    /// # fn run(grades: starling_arrays::AnyArray) {
    /// let grade_counts = grades.bincount(7);
    /// # }
    /// ```
    #[track_caller]
    pub fn bincount(&self, bins: usize) -> AnyArray {
        self.derive(&[], |node, _| Ok(count_node(validated_inputs(node, true)?, Count::Indices(bins))))
    }

    /// The sum of the weights of the elements of each value from 0 to `bins - 1`, as `float64`. `weights` has one for
    /// each element. See [`bincount`](AnyArray::bincount).
    #[track_caller]
    pub fn bincount_with(&self, bins: usize, weights: &AnyArray) -> AnyArray {
        self.derive(&[weights], |node, weights| {
            Ok(count_node(with_weights(validated_inputs(node, true)?, &only_input(weights))?, Count::Indices(bins)))
        })
    }

    /// The bin of each element for ascending edges, as `int64`: the number of edges that are not larger. Elements below
    /// the first edge yield 0. Elements at or above the last edge, and NaN, yield the number of edges.
    ///
    /// ```no_run
    /// # fn run(income: starling_arrays::AnyArray) {
    /// let bracket = income.digitize(&[10_000.0, 50_000.0, 250_000.0]);
    /// # }
    /// ```
    #[track_caller]
    pub fn digitize(&self, edges: &[f64]) -> AnyArray {
        let (shape, elements) = ([edges.len()], Chunk::new::<f64>(&[edges.len()], edges.to_vec()));
        let edge_array = AnyArray::from_chunk(self.cluster(), &shape, DType::Float64, elements, Blocks::Auto);
        self.derive(&[&edge_array], |node, edge_array| {
            check_order(edges)?;
            check_real(node)?;
            let values = match node.dtype {
                DType::Float64 => Arc::clone(node),
                _ => Arc::new(Node::map(Op::Cast(DType::Float64), vec![Arc::clone(node)])?),
            };
            search_node(&only_input(edge_array), &values, Search::Behind)
        })
    }

    /// The number of elements in each bin, as `int64`, and the edges of the bins. Elements outside of all bins are
    /// ignored, as is NaN.
    ///
    /// Nothing is computed yet, unless the edges depend on the elements ([`Bins::Count`]).
    ///
    /// ```no_run
    /// # use starling_arrays::{AnyArray, ArrayError, Bins};
    /// # async fn run(x: AnyArray) -> Result<(), ArrayError> {
    /// let (counts, edges) = x.histogram(20).await?;
    /// let (counts, _) = x.histogram(Bins::Range { count: 100, low: 0.0, high: 1.0 }).await?;
    /// let (counts, _) = x.histogram([0.0, 1.0, 10.0, 100.0]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the edges are not ascending, and if they depend on elements that cannot be computed or are not finite.
    #[track_caller]
    pub fn histogram(&self, bins: impl Into<Bins>) -> BoxFuture<'static, HistogramResult<AnyArray>> {
        self.histogram_of(bins.into(), try_build(self, &[], |node, _| validated_inputs(node, false)))
    }

    /// The sum of the weights of the elements in each bin, as `float64`, and the edges of the bins. `weights` has one
    /// for each element. See [`histogram`](AnyArray::histogram).
    ///
    /// # Errors
    /// As [`histogram`](AnyArray::histogram), and if the weights do not have the shape of the array.
    #[track_caller]
    pub fn histogram_with(
        &self,
        bins: impl Into<Bins>,
        weights: &AnyArray,
    ) -> BoxFuture<'static, HistogramResult<AnyArray>> {
        let inputs = try_build(self, &[weights], |node, weights| {
            with_weights(validated_inputs(node, false)?, &only_input(weights))
        });
        self.histogram_of(bins.into(), inputs)
    }

    #[track_caller]
    fn histogram_of(
        &self,
        bins: Bins,
        inputs: Result<Vec<Arc<Node>>, ArrayError>,
    ) -> BoxFuture<'static, HistogramResult<AnyArray>> {
        let checked = try_build(self, &[], |_, _| {
            let edges = match &bins {
                Bins::Edges(edges) => edges.clone(),
                Bins::Count(count) => edges_between(*count, 0.0, 1.0),
                Bins::Range { count, low, high } => edges_between(*count, *low, *high),
            };
            if edges.len() < 2 {
                return Err(BuildError::Shape("a histogram needs at least one bin, and so two edges".to_owned()));
            }
            check_order(&edges)?;
            Ok(edges)
        });
        let array = self.clone();
        Box::pin(async move {
            let (inputs, mut edges) = (inputs?, checked?);
            if let Bins::Count(count) = bins {
                let (low, high) = value_range(&array).await?;
                edges = edges_between(count, low, high);
            }
            let Node { dtype, grid, kind } = count_node(inputs, Count::Between(edges.clone()));
            Ok((AnyArray::new(array.cluster(), dtype, grid, kind), edges))
        })
    }
}

typed_result! { Integer:
    bincount(bins: usize) => i64;
    bincount_with(bins: usize, weights: &Array<f64>) => f64;
}

typed_result! { Real:
    digitize(edges: &[f64]) => i64;
}

impl<T: Real> Array<T> {
    /// The number of elements in each bin, and the edges of the bins. Elements outside of all bins are ignored, as is
    /// NaN.
    ///
    /// ```no_run
    /// # use starling_arrays::{Array, ArrayError};
    /// # async fn run(x: Array<f32>) -> Result<(), ArrayError> {
    /// let (counts, edges) = x.histogram(20).await?;
    /// let counts = counts.compute().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`AnyArray::histogram`].
    #[track_caller]
    pub fn histogram(&self, bins: impl Into<Bins>) -> BoxFuture<'static, HistogramResult<Array<i64>>> {
        let future = self.untyped().histogram(bins);
        Box::pin(async move { future.await.map(|(counts, edges)| (Array::from_untyped(counts), edges)) })
    }

    /// The sum of the weights of the elements in each bin, and the edges of the bins. See
    /// [`histogram`](Array::histogram).
    ///
    /// # Errors
    /// As [`AnyArray::histogram_with`].
    #[track_caller]
    pub fn histogram_with(
        &self,
        bins: impl Into<Bins>,
        weights: &Array<f64>,
    ) -> BoxFuture<'static, HistogramResult<Array<f64>>> {
        let future = self.untyped().histogram_with(bins, weights);
        Box::pin(async move { future.await.map(|(sums, edges)| (Array::from_untyped(sums), edges)) })
    }
}

/// The edges of `count` equal bins. If `low` equals `high`, the range is widened by 0.5 on each side.
fn edges_between(count: usize, low: f64, high: f64) -> Vec<f64> {
    let (low, high) = if low == high { (low - 0.5, high + 0.5) } else { (low, high) };
    let step = (high - low) / count as f64;
    (0..=count).map(|edge| if edge == count { high } else { low + edge as f64 * step }).collect()
}

fn check_order(edges: &[f64]) -> Result<(), BuildError> {
    match edges.windows(2).find(|pair| pair[0].partial_cmp(&pair[1]).is_none_or(Ordering::is_gt)) {
        Some(pair) => Err(BuildError::Shape(format!("the edges {pair:?} are not in ascending order"))),
        None => Ok(()),
    }
}

fn check_real(node: &Node) -> Result<(), BuildError> {
    if node.dtype.kind() == Kind::Complex {
        return Err(KernelError::NoReduction { reduction: "histogram", dtype: node.dtype }.into());
    }
    Ok(())
}

/// The elements to count, as the only input.
fn validated_inputs(node: &Arc<Node>, are_bin_numbers: bool) -> Result<Vec<Arc<Node>>, BuildError> {
    check_real(node)?;
    if are_bin_numbers && !node.dtype.is_integer() {
        return Err(BuildError::DType { expected: DType::Int64, found: node.dtype });
    }
    Ok(vec![Arc::clone(node)])
}

/// Appends the weights to the inputs, rechunked like the values.
fn with_weights(mut values: Vec<Arc<Node>>, weights: &Arc<Node>) -> Result<Vec<Arc<Node>>, BuildError> {
    check_real(weights)?;
    if let Some(values) = values.first().filter(|values| values.shape() != weights.shape()) {
        let (shape, weights_shape) = (values.shape(), weights.shape());
        return Err(BuildError::Shape(format!(
            "weights of shape {weights_shape:?} do not fit elements of shape {shape:?}"
        )));
    }
    values.extend(values.first().map(|values| rechunk_to(weights, values.grid.clone())));
    Ok(values)
}

fn count_node(inputs: Vec<Arc<Node>>, count: Count) -> Node {
    let dtype = if inputs.len() == 1 { DType::Int64 } else { DType::Float64 };
    let bins = match &count {
        Count::Indices(bins) => *bins,
        Count::Between(edges) => edges.len() - 1,
    };
    Node { dtype, grid: Grid::whole(&[bins]), kind: NodeKind::Submitted { inputs, algorithm: Arc::new(count) } }
}

/// The smallest and the largest element; 0 and 1 if there are none.
async fn value_range(array: &AnyArray) -> Result<(f64, f64), ArrayError> {
    if array.shape().contains(&0) {
        return Ok((0.0, 1.0));
    }
    let [low, high] = [Fold::Min, Fold::Max].map(|fold| array.reduce(Reduction::new(fold), Axes::All));
    let mut ends = Vec::with_capacity(2);
    for end in chunks_of(&[&low, &high]).await? {
        ends.push(end.get(&[])?.get::<f64>());
    }
    let (low, high) = (ends[0], ends[1]);
    if low.is_finite() && high.is_finite() {
        return Ok((low, high));
    }
    Err(ArrayError::Data(format!(
        "elements from {low} to {high} cannot be counted in bins of the same width: pass the range or the edges"
    )))
}

/// Counts elements per bin. An optional second input has their weights.
enum Count {
    /// Each element is the number of its bin.
    Indices(usize),
    /// The edges of the bins.
    Between(Vec<f64>),
}

impl Algorithm for Count {
    fn name(&self) -> String {
        match self {
            Count::Indices(bins) => format!("count {bins} values"),
            Count::Between(edges) => format!("histogram of {} bins", edges.len() - 1),
        }
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        inputs.first().map_or(0, |grid| grid.count() + (grid.count() - 1).div_ceil(FAN_IN - 1))
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let blocks = inputs.iter().take(1).flat_map(|input| input.blocks.iter()).enumerate();
        let weights = |block_index: usize| -> Vec<Future<AnyBlock>> {
            inputs.iter().skip(1).filter_map(|weights| weights.blocks.get(block_index).cloned()).collect()
        };
        let counts = match self {
            Count::Indices(bins) => blocks
                .map(|(block_index, block)| cluster.submit(count_places::task(block, weights(block_index), *bins)))
                .collect(),
            Count::Between(edges) => {
                let edges = cluster.submit(shared_edges::task(edges));
                blocks
                    .map(|(block_index, block)| {
                        cluster.submit(count_between::task(block, weights(block_index), &edges))
                    })
                    .collect()
            }
        };
        let sum = tree_reduce(counts, FAN_IN, |counts| cluster.submit(added::task(counts)));
        Box::pin(std::future::ready(Ok(sum.into_iter().collect())))
    }
}

/// Holds edges, so that each worker fetches them once and not with each task.
#[task(crate = starling_runtime, json = false)]
fn shared_edges(edges: Vec<f64>) -> Vec<f64> {
    edges
}

#[task(crate = starling_runtime, json = false)]
fn count_places(block: &AnyBlock, weights: &[Arc<AnyBlock>], bins: usize) -> Result<AnyBlock, KernelError> {
    order::count_bins(&block.0, weights.first().map(|weights| &weights.0), bins).map(AnyBlock)
}

#[task(crate = starling_runtime, json = false)]
fn count_between(block: &AnyBlock, weights: &[Arc<AnyBlock>], edges: &[f64]) -> Result<AnyBlock, KernelError> {
    order::histogram(&block.0, edges, weights.first().map(|weights| &weights.0)).map(AnyBlock)
}

/// Adds counts, or sums of weights.
#[task(crate = starling_runtime, json = false)]
fn added(counts: &[Arc<AnyBlock>]) -> Result<AnyBlock, KernelError> {
    match counts.first().map(|counts| counts.0.dtype()) {
        Some(DType::Int64) => sum_of::<i64>(counts),
        _ => sum_of::<f64>(counts),
    }
}

fn sum_of<T: Element<Stored = T> + AddAssign>(counts: &[Arc<AnyBlock>]) -> Result<AnyBlock, KernelError> {
    let mut sum: Vec<T> = Vec::new();
    for counts in counts {
        let counts = counts.0.to_contiguous();
        let mismatch = KernelError::DType { expected: T::DTYPE, found: counts.dtype() };
        let counts = counts.elements::<T>().ok_or(mismatch)?;
        if sum.is_empty() {
            sum.extend_from_slice(counts);
        } else {
            sum.iter_mut().zip(counts).for_each(|(sum, count)| *sum += *count);
        }
    }
    Chunk::new::<T>(&[sum.len()], sum).map(AnyBlock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bins_of_the_same_width_end_exactly_where_they_should() {
        assert_eq!(edges_between(4, 0.0, 2.0), [0.0, 0.5, 1.0, 1.5, 2.0]);
        assert_eq!(edges_between(1, 3.0, 3.0), [2.5, 3.5]);
        assert_eq!(edges_between(10, 0.0, 0.7).last(), Some(&0.7));
    }

    #[test]
    fn edges_must_ascend() {
        assert!(check_order(&[1.0, 1.0, 2.0]).is_ok());
        assert!(check_order(&[2.0, 1.0]).is_err());
        assert!(check_order(&[0.0, f64::NAN]).is_err());
    }
}
