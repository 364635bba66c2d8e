//! `unique`: finds the distinct values of each block, then merges them: in a tree if they fit into one block, else by
//! range partitioning.

use std::sync::Arc;

use starling_client::Cluster;
use starling_kernels::{DType, KernelError, order};
use starling_macros::task;
use starling_runtime::fingerprint::of_sequence;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use super::blocks::{FAN_IN, TaskError, from_sized_blocks, lengths_of, tree_reduce};
use super::exchange::parts_of;
use super::ranks::{Marks, SortedRun, Wanted, submit_splitters};
use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::handle::AnyArray;
use crate::run::materialize;
use crate::sizes::max_grown_len;

/// Distinct elements. These methods compute the array, and resolve when its distinct elements are counted; the elements
/// stay on the workers.
impl AnyArray {
    /// The distinct elements in ascending order. All NaN count as one element, which is last.
    ///
    /// ```no_run
    /// # use starling_arrays::{AnyArray, ArrayError};
    /// # async fn run(x: AnyArray) -> Result<(), ArrayError> {
    /// let distinct = x.unique_values().await?;
    /// println!("{} different values", distinct.shape()[0]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the array cannot be computed.
    pub async fn unique_values(&self) -> Result<AnyArray, ArrayError> {
        Ok(DistinctValues::of(self, self.block_capacity()).await?.values())
    }

    /// The distinct elements in ascending order, and how often each of them occurs, as `int64`.
    ///
    /// ```no_run
    /// # use starling_arrays::{AnyArray, ArrayError};
    /// # async fn run(x: AnyArray) -> Result<(), ArrayError> {
    /// let (values, counts) = x.unique_counts().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the array cannot be computed.
    pub async fn unique_counts(&self) -> Result<(AnyArray, AnyArray), ArrayError> {
        let distinct = DistinctValues::of(self, self.block_capacity()).await?;
        Ok((distinct.values(), distinct.counts()))
    }

    /// The distinct elements in ascending order, and for each element of the array the index of its value among them,
    /// as `int64` in the shape of the array.
    ///
    /// ```no_run
    /// # use starling_arrays::{AnyArray, ArrayError};
    /// # async fn run(stations: AnyArray) -> Result<(), ArrayError> {
    /// let (names, labels) = stations.unique_inverse().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the array cannot be computed.
    pub async fn unique_inverse(&self) -> Result<(AnyArray, AnyArray), ArrayError> {
        let values = self.unique_values().await?;
        let indices = values.search_sorted(self);
        Ok((values, indices))
    }

    /// The maximum number of distinct values per block.
    fn block_capacity(&self) -> usize {
        max_grown_len(self.grid(), self.dtype())
    }
}

/// The distinct values of an array, sorted across blocks.
struct DistinctValues {
    cluster: Cluster,
    dtype: DType,
    /// The values of each block, with their counts.
    runs: Vec<Future<SortedRun>>,
    /// The elements of each block.
    values: Vec<Future<AnyBlock>>,
    lengths: Vec<usize>,
}

impl DistinctValues {
    /// Finds the distinct values, in several blocks if there may be more than `block_capacity`.
    async fn of(array: &AnyArray, block_capacity: usize) -> Result<DistinctValues, ArrayError> {
        let cluster = array.cluster().clone();
        let mut runs = cluster.map(materialize(array).await?.blocks.iter().map(unique::task));
        let elements: usize = cluster.gather(&cluster.map(runs.iter().map(count::task))).await?.into_iter().sum();
        let parts = elements.div_ceil(block_capacity);
        runs = if parts <= 1 {
            tree_reduce(runs, FAN_IN, |group| cluster.submit(merge::task(group))).into_iter().collect()
        } else {
            let split_ranks = (1..parts).map(|part| (elements as u128 * part as u128 / parts as u128) as usize);
            let splitters = submit_splitters(&cluster, &runs, &Wanted::Cuts(split_ranks.collect()), parts - 1);
            let split = cluster.map(runs.iter().map(|run| split_between::task(run, &splitters)));
            cluster.map((0..parts).map(|part| merge_part::task(split.clone(), part).part(part, parts, 0)))
        };
        let values = cluster.map(runs.iter().map(values_of::task));
        let lengths = lengths_of(&cluster, &values).await?;
        Ok(DistinctValues { cluster, dtype: array.dtype(), runs, values, lengths })
    }

    fn values(&self) -> AnyArray {
        from_sized_blocks(&self.cluster, self.dtype, self.values.clone(), &self.lengths, &[])
    }

    fn counts(&self) -> AnyArray {
        let counts = self.cluster.map(self.runs.iter().map(counts_of::task));
        from_sized_blocks(&self.cluster, DType::Int64, counts, &self.lengths, &[])
    }
}

#[task(crate = starling_runtime, json = false)]
fn unique(block: &AnyBlock) -> Result<SortedRun, KernelError> {
    let (values, counts) = order::unique(&block.0)?;
    Ok(SortedRun { values: AnyBlock(values), numbers: Some(AnyBlock(counts)) })
}

/// The number of elements of a run.
#[task(crate = starling_runtime, json = false)]
fn count(run: &SortedRun) -> usize {
    run.values.0.len()
}

#[task(crate = starling_runtime, json = false)]
fn merge(runs: &[Arc<SortedRun>]) -> Result<SortedRun, KernelError> {
    let parts = runs.iter().filter_map(|run| Some((&run.values.0, &run.numbers.as_ref()?.0)));
    let (values, counts) = order::merge_unique(&parts.collect::<Vec<_>>())?;
    Ok(SortedRun { values: AnyBlock(values), numbers: Some(AnyBlock(counts)) })
}

/// Splits a run at the values of the splitters.
#[task(crate = starling_runtime, json = false)]
fn split_between(run: &SortedRun, marks: &Marks) -> Result<Parts, KernelError> {
    let mut bounds = vec![0];
    bounds.extend(marks.split_points_by_value(&run.values.0)?);
    bounds.push(run.values.0.len());
    let parts = bounds.windows(2).map(|bounds| run.between(bounds[0], bounds[1]));
    let fingerprint = of_sequence(bounds.iter().map(|bound| *bound as u64).chain([run.values.fingerprint()]));
    Ok(Parts::live(parts.collect::<Result<Vec<SortedRun>, _>>()?).with_fingerprint(fingerprint))
}

#[task(crate = starling_runtime, json = false)]
fn merge_part(runs: &[Arc<Parts>], part: usize) -> Result<SortedRun, TaskError> {
    Ok(merge(&parts_of(runs, part)?)?)
}

#[task(crate = starling_runtime, json = false)]
fn values_of(run: &SortedRun) -> AnyBlock {
    run.values.clone()
}

#[task(crate = starling_runtime, json = false)]
fn counts_of(run: &SortedRun) -> Result<AnyBlock, KernelError> {
    run.numbers.clone().ok_or(KernelError::Empty("a list of counts"))
}

#[cfg(test)]
mod tests {
    use ndarray::arr1;

    use super::*;
    use crate::Array;

    #[tokio::test(flavor = "multi_thread")]
    async fn many_distinct_elements_get_several_blocks_in_one_order() {
        let cluster = Cluster::local(2).await.unwrap();
        let numbers: Vec<i64> = (0..600).map(|number| number * 7919 % 201).collect();
        let x = Array::from_ndarray(&cluster, arr1(&numbers), [70]);
        let distinct = DistinctValues::of(&x, 60).await.unwrap();
        let (values, counts) = (distinct.values(), distinct.counts());
        assert!(values.grid().count() > 3 && values.grid().largest() < 90, "{:?}", values.grid());
        assert_eq!(values.grid(), counts.grid());
        let values = values.typed::<i64>().unwrap().compute().await.unwrap();
        assert_eq!(values, arr1(&(0..201).collect::<Vec<i64>>()).into_dyn());
        let counts = counts.typed::<i64>().unwrap().compute().await.unwrap();
        let expected = (0..201).map(|value| numbers.iter().filter(|number| **number == value).count() as i64);
        assert_eq!(counts, arr1(&expected.collect::<Vec<i64>>()).into_dyn());
    }
}
