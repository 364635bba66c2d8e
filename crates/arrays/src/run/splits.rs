//! Decides which materialized inputs are split into pieces before a stage reads them.
//!
//! A task normally fetches entire blocks. That is wasteful if it needs little of each, as in a rechunk from rows to
//! columns or for a stencil's halo. Each block is then first split into one part per dependent task, so M blocks for N
//! tasks yield M + N values instead of M * N.

use std::collections::BTreeMap;
use std::iter::repeat_n;

use starling_kernels::Dims;

use crate::source::{BlockKey, StageInput};
use crate::stage::{Stage, unravel_index};
use crate::tasks::Splitting;

/// The blocks of an input to split; `None` for those that no task needs.
pub(super) type SplitBlocks = Vec<Option<Splitting>>;

/// Chooses the inputs to split, and marks them in the stage. Splitting must save `min_split_savings` per task on
/// average. Returns the numbers of these inputs, with their blocks.
pub(super) fn plan_splits(stage: &mut Stage, min_split_savings: usize) -> Vec<(usize, SplitBlocks)> {
    for input in find_wasteful_inputs(stage, min_split_savings) {
        stage.inputs[input].is_split = true;
    }
    if !stage.inputs.iter().any(|input| input.is_split) {
        return Vec::new();
    }
    let counts = stage.counts();
    let mut needed: BTreeMap<BlockKey, (Dims, Dims)> = BTreeMap::new();
    for task in 0..stage.tasks() {
        let position = unravel_index(&counts, task);
        for key in stage.dependencies(task).into_iter().filter(|key| stage.is_split(key.0)) {
            let (first, last) = needed.entry(key).or_insert_with(|| (position.clone(), position.clone()));
            first.iter_mut().zip(&position).for_each(|(first, index)| *first = (*first).min(*index));
            last.iter_mut().zip(&position).for_each(|(last, index)| *last = (*last).max(*index));
        }
    }
    stage.sides = Dims::from_iter(repeat_n(1, counts.len()));
    for (first, last) in needed.values() {
        let sides = first.iter().zip(last).map(|(first, last)| last - first + 1);
        stage.sides.iter_mut().zip(sides).for_each(|(side, extent)| *side = (*side).max(extent));
    }
    let split = stage.inputs.iter().enumerate().filter(|(_, input)| input.is_split);
    let blocks = split.map(|(input, StageInput { grid, .. })| {
        let block = |block: usize| {
            let key = (input as u32, block);
            needed.remove(&key).map(|(first, last)| Splitting { key, first, last })
        };
        (input, (0..grid.count()).map(block).collect())
    });
    blocks.collect()
}

/// The inputs of which tasks would fetch much more than they need.
fn find_wasteful_inputs(stage: &Stage, min_split_savings: usize) -> Vec<usize> {
    let sample = if stage.inputs.is_empty() { Vec::new() } else { stage.sample() };
    let mut fetched = vec![(0, 0); stage.inputs.len()];
    for task in &sample {
        let mut largest = vec![(0, 0); stage.inputs.len()];
        for ((input, _), usage) in stage.block_usage(*task) {
            let input = input as usize;
            fetched[input].0 += usage.block_bytes;
            fetched[input].1 += usage.needed_bytes;
            if usage.needed_bytes > largest[input].1 {
                largest[input] = (usage.block_bytes, usage.needed_bytes);
            }
        }
        // A task runs where its largest input is, and fetches the rest.
        for (fetched, largest) in fetched.iter_mut().zip(largest) {
            *fetched = (fetched.0 - largest.0, fetched.1 - largest.1);
        }
    }
    let is_wasteful = |(fetched_bytes, needed_bytes): (usize, usize)| {
        fetched_bytes > needed_bytes / 2 * 3
            && fetched_bytes.saturating_sub(needed_bytes) > min_split_savings.saturating_mul(sample.len())
    };
    (0..fetched.len()).filter(|input| is_wasteful(fetched[*input])).collect()
}
