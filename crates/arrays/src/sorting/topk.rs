//! Top-k along an axis: per block first, then merged in a tree.

use std::sync::Arc;

use futures::future::BoxFuture;
use starling_client::Cluster;
use starling_kernels::{Chunk, KernelError, order};
use starling_macros::task;
use starling_runtime::task::Future;

use super::blocks::{FAN_IN, concatenate_chunks, lanes, tree_reduce};
use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::grid::Grid;
use crate::node::{Algorithm, Materialized};

/// Finds the `count` largest elements along `axis`, in descending order. The result has one block along the axis.
pub(super) struct TopK {
    pub(super) axis: usize,
    /// The number of elements that are taken, at most the length of the axis.
    pub(super) count: usize,
}

impl TopK {
    /// The fan-in, chosen so that a task's inputs are not much larger than a block.
    fn fan_in(&self, grid: &Grid) -> usize {
        (grid.axes[self.axis].longest() / self.count.max(1)).clamp(2, FAN_IN)
    }
}

impl Algorithm for TopK {
    fn name(&self) -> String {
        format!("the {} largest along axis {}", self.count, self.axis)
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        let merge_tasks = |grid: &Grid| (grid.axes[self.axis].count() - 1).div_ceil(self.fan_in(grid) - 1);
        inputs.iter().map(|grid| grid.count() + grid.count() / grid.axes[self.axis].count() * merge_tasks(grid)).sum()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let largest = |blocks: Vec<Future<AnyBlock>>| cluster.submit(largest::task(blocks, self.axis, self.count));
        let outputs = inputs.iter().flat_map(|input| {
            let lanes = lanes(&input.grid, self.axis).into_iter();
            lanes.filter_map(move |lane| {
                let leaves = lane.iter().map(|block_index| largest(vec![input.blocks[*block_index].clone()])).collect();
                tree_reduce(leaves, self.fan_in(&input.grid), largest)
            })
        });
        Box::pin(std::future::ready(Ok(outputs.collect())))
    }
}

/// The `count` largest elements of consecutive blocks, or all if there are fewer.
#[task(crate = starling_runtime, json = false)]
fn largest(blocks: &[Arc<AnyBlock>], axis: usize, count: usize) -> Result<AnyBlock, KernelError> {
    let chunks: Vec<&Chunk> = blocks.iter().map(|block| &block.0).collect();
    let candidates = concatenate_chunks(&chunks, axis)?;
    let count = candidates.shape().get(axis).map_or(0, |len| count.min(*len));
    order::largest(&candidates, axis, count).map(AnyBlock)
}
