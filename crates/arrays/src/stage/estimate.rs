//! Estimates the I/O and memory of a stage's tasks, by running the demand pass for a sample of them.

use std::collections::BTreeMap;
use std::convert::Infallible;

use starling_kernels::DType;

use super::{Stage, StageOutput};
use crate::grid::Spans;
use crate::source::{BlockKey, SourceKind};

/// The number of blocks to sample.
const SAMPLED_BLOCKS: usize = 512;

/// The byte estimates of one task.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct TaskBytes {
    /// Read from files.
    pub(crate) read: usize,
    /// Fetched from other workers: all inputs but the largest, on whose worker the task runs.
    pub(crate) moved: usize,
    /// The output.
    pub(crate) output: usize,
    /// The peak memory.
    pub(crate) memory: usize,
}

/// The part of an input block that a task needs, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct BlockUsage {
    /// The size of the block.
    pub(crate) block_bytes: usize,
    /// The size of the pieces that the task needs.
    pub(crate) needed_bytes: usize,
}

/// The size of a box in bytes.
fn size_of(dtype: DType, spans: &Spans) -> usize {
    spans.iter().fold(dtype.nbytes(), |nbytes, span| nbytes.saturating_mul(span.len))
}

impl Stage {
    /// An evenly spaced sample of the tasks.
    pub(crate) fn sample(&self) -> Vec<usize> {
        let tasks = self.tasks();
        let run = if let StageOutput::Reduce(spec) = &self.output { spec.run } else { 1 };
        let count = (SAMPLED_BLOCKS / run.max(1)).max(4).min(tasks);
        (0..count).map(|index| (index as u128 * tasks as u128 / count as u128) as usize).collect()
    }

    /// The input blocks that a task needs.
    pub(crate) fn block_usage(&self, task: usize) -> BTreeMap<BlockKey, BlockUsage> {
        let mut usage: BTreeMap<BlockKey, BlockUsage> = BTreeMap::new();
        for block in self.blocks(task).into_iter().filter(|_| !self.inputs.is_empty()) {
            let Ok(()) = self.demand(block).pieces(&self.sources, &self.inputs, |index, block, parts| {
                if let Some(input) = self.inputs.get(index as usize) {
                    let elements: usize = parts.iter().map(|part| part.from.len()).product();
                    let entry = usage.entry((index, block)).or_default();
                    entry.block_bytes = size_of(input.dtype, &input.grid.spans(block));
                    entry.needed_bytes += elements * input.dtype.nbytes();
                }
                Ok::<(), Infallible>(())
            });
        }
        usage
    }

    /// The bytes of a task, whose result has elements of this type.
    pub(crate) fn task_bytes(&self, task: usize, dtype: DType) -> TaskBytes {
        let inputs = self.block_usage(task).into_iter();
        let inputs: Vec<usize> = inputs
            .map(|((input, _), usage)| if self.is_split(input) { usage.needed_bytes } else { usage.block_bytes })
            .collect();
        let input_bytes: usize = inputs.iter().sum();
        let mut bytes =
            TaskBytes { moved: input_bytes - inputs.iter().max().copied().unwrap_or_default(), ..TaskBytes::default() };
        let mut largest = 0;
        for block in self.blocks(task) {
            let demand = self.demand(block);
            // A group-by reduction materializes its input, and then a copy sorted by group.
            let mut computed = match &self.output {
                StageOutput::Reduce(spec) if spec.groups.is_some() => 2 * size_of(spec.dtype, &self.grid.spans(block)),
                _ => 0,
            };
            for (index, source) in self.sources.iter().enumerate() {
                let nbytes = demand.volume(index).saturating_mul(source.dtype.nbytes());
                match source.kind {
                    // Input blocks are usually not copied.
                    SourceKind::Blocks { .. } => {}
                    SourceKind::File { .. } => {
                        bytes.read += nbytes;
                        computed += nbytes;
                    }
                    _ => computed += nbytes,
                }
            }
            largest = largest.max(computed);
            bytes.output = size_of(dtype, &self.result_spans(block));
        }
        let has_separate_result = !matches!(self.output, StageOutput::Store { .. });
        bytes.memory = input_bytes + largest + if has_separate_result { bytes.output } else { 0 };
        bytes
    }

    /// The spans of a block, or of its reduction's result.
    fn result_spans(&self, block: usize) -> Spans {
        let mut spans = self.grid.spans(block);
        if let StageOutput::Reduce(spec) = &self.output {
            let reduced_spans = spans.iter_mut().zip(&spec.axes).filter(|(_, is_reduced)| **is_reduced);
            let len = spec.groups.as_ref().map_or(1, |groups| groups.count);
            reduced_spans.for_each(|(span, _)| span.len = len);
        }
        spans
    }
}
