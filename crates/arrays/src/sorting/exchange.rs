//! Distributed sample sort of a one-dimensional array. Each block is sorted locally, all runs are split at the same
//! global ranks, and the parts are shuffled and merged. Each element moves once, and the result keeps the input's
//! blocks.

use std::sync::Arc;

use futures::future::BoxFuture;
use starling_client::Cluster;
use starling_kernels::copy::take;
use starling_kernels::{Chunk, KernelError, order};
use starling_macros::task;
use starling_runtime::fingerprint::of_sequence;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use super::blocks::{TaskError, concatenate_chunks, to_indices};
use super::ranks::{SortedRun, quantiles, submit_split_points};
use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::grid::{Cuts, Grid};
use crate::node::{Algorithm, Materialized};

/// Sorts a one-dimensional array of any size, keeping its chunks.
pub(super) struct DistributedSort {
    /// True for `argsort`.
    pub(super) returns_indices: bool,
    pub(super) is_descending: bool,
}

/// Finds quantiles of all elements of an array of any size.
pub(super) struct DistributedQuantiles {
    pub(super) probabilities: Vec<f64>,
    pub(super) skips_nan: bool,
}

impl Algorithm for DistributedSort {
    fn name(&self) -> String {
        let name = if self.returns_indices { "argsort" } else { "sort" };
        format!("{name} of many blocks")
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        // Per block: sort, samples, windows, split and merge, and one cut between any two blocks.
        inputs.iter().map(|grid| 6 * grid.count() + 1).sum()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let outputs =
            inputs.iter().filter_map(|input| Some(self.submit_sort(cluster, input, input.grid.axes.first()?)));
        Box::pin(std::future::ready(Ok(outputs.flatten().collect())))
    }
}

impl DistributedSort {
    fn submit_sort(&self, cluster: &Cluster, input: &Materialized, chunks: &Cuts) -> Vec<Future<AnyBlock>> {
        let mut runs = cluster.map(input.blocks.iter().enumerate().map(|(block_index, block)| {
            let span = chunks.span(block_index);
            let first = if self.is_descending { span.start + span.len.saturating_sub(1) } else { span.start };
            sorted_run::task(block, self.returns_indices.then_some(first), self.is_descending)
        }));
        let len = chunks.len();
        let mut split_ranks: Vec<usize> =
            (1..chunks.count()).map(|block_index| chunks.span(block_index).start).collect();
        if self.is_descending {
            // Sort the reversed array and reverse the result, which keeps the sort stable.
            runs.reverse();
            split_ranks = split_ranks.iter().rev().map(|end| len - end).collect();
        }
        let count = runs.len();
        let offsets = (!split_ranks.is_empty()).then(|| submit_split_points(cluster, &runs, split_ranks));
        let parts = cluster.map(runs.iter().enumerate().map(|(block_index, run)| {
            let offsets: Vec<Future<AnyBlock>> = offsets.iter().cloned().collect();
            split::task(run, offsets, block_index)
        }));
        let merged = (0..count).map(|part| {
            let call = merged::task(parts.clone(), part, self.is_descending);
            cluster.submit(call.part(part, count, 0))
        });
        let mut merged: Vec<Future<AnyBlock>> = merged.collect();
        if self.is_descending {
            merged.reverse();
        }
        merged
    }
}

impl Algorithm for DistributedQuantiles {
    fn name(&self) -> String {
        "quantiles of many blocks".to_owned()
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        // For each block: sort, samples and windows.
        inputs.iter().map(|grid| 3 * grid.count() + self.probabilities.len() + 2).sum()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let outputs = inputs.iter().map(|input| {
            let runs = cluster.map(input.blocks.iter().map(|block| sorted_run::task(block, None, false)));
            quantiles(cluster, &runs, &self.probabilities, self.skips_nan)
        });
        Box::pin(std::future::ready(Ok(outputs.collect())))
    }
}

/// Sorts a block. With `first`, the array index of its first element, it also returns the elements' indices. If
/// `is_reversed`, ties are in reverse order.
#[task(crate = starling_runtime, json = false)]
fn sorted_run(block: &AnyBlock, first: Option<usize>, is_reversed: bool) -> Result<SortedRun, KernelError> {
    let len = block.0.len();
    let mut elements = block.0.reshaped(&[len])?;
    if is_reversed && len > 0 {
        elements = elements.select(0, len - 1, -1, len)?;
    }
    let Some(first) = first else {
        return Ok(SortedRun { values: AnyBlock(order::sort(&elements, 0, false)?), numbers: None });
    };
    let order = to_indices(&order::argsort(&elements, 0, false)?)?;
    let index =
        |position: &usize| if is_reversed { first as i64 - *position as i64 } else { (first + position) as i64 };
    let indices = Chunk::new::<i64>(&[len], order.iter().map(index).collect())?;
    Ok(SortedRun { values: AnyBlock(take(&elements, 0, &order)?), numbers: Some(AnyBlock(indices)) })
}

/// Splits run `number` into one part per output block. `offsets` has a row per split point and a column per run, or is
/// empty if there is only one block.
#[task(crate = starling_runtime, json = false)]
fn split(run: &SortedRun, offsets: &[Arc<AnyBlock>], number: usize) -> Result<Parts, KernelError> {
    let mut bounds = vec![0];
    for offsets in offsets {
        bounds.extend(to_indices(&offsets.0.at(1, number)?)?);
    }
    bounds.push(run.values.0.len());
    let parts = bounds.windows(2).map(|bounds| run.between(bounds[0], bounds[1]));
    let fingerprint = of_sequence(bounds.iter().map(|bound| *bound as u64).chain([run.values.fingerprint()]));
    Ok(Parts::live(parts.collect::<Result<Vec<SortedRun>, _>>()?).with_fingerprint(fingerprint))
}

/// Merges part `part` of all runs. Returns the indices if the runs have them, else the values.
#[task(crate = starling_runtime, json = false)]
fn merged(runs: &[Arc<Parts>], part: usize, is_reversed: bool) -> Result<AnyBlock, TaskError> {
    let parts = parts_of(runs, part)?;
    let values: Vec<&Chunk> = parts.iter().map(|run| &run.values.0).collect();
    let indices: Vec<&Chunk> = parts.iter().filter_map(|run| Some(&run.numbers.as_ref()?.0)).collect();
    let merged = if indices.is_empty() {
        order::merge_sorted(&values)?
    } else {
        let order = to_indices(&order::argsort(&concatenate_chunks(&values, 0)?, 0, false)?)?;
        take(&concatenate_chunks(&indices, 0)?, 0, &order)?
    };
    let len = merged.len();
    Ok(AnyBlock(if is_reversed && len > 0 { merged.select(0, len - 1, -1, len)? } else { merged }))
}

/// Part `part` of each run.
pub(super) fn parts_of(runs: &[Arc<Parts>], part: usize) -> Result<Vec<Arc<SortedRun>>, TaskError> {
    let missing = || format!("part {part} of a sorted block is missing");
    runs.iter().map(|parts| Ok(parts.get::<SortedRun>(part)?.ok_or_else(missing)?)).collect()
}
