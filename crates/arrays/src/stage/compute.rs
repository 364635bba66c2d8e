//! Runs a stage on a worker.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_core::failure::FailureCause;
use starling_kernels::copy::contiguous;
use starling_kernels::reduce::{Partial, grouped};
use starling_kernels::{Chunk, DType, Dims, KernelError, Reduction, Region, with_element};
use starling_runtime::executor::stop_if_cancelled;
use starling_runtime::parts::Parts;
use starling_runtime::value::Value;

use super::closure::failure_with_context;
use super::{ReductionSpec, Stage, StageOutput, ravel_index, unravel_index};
use crate::block::AnyBlock;
use crate::source::selection::{Area, area_of, lens};
use crate::source::{BlockKey, InputBlocks, SourceError, Supply, piece_of};

/// Partial results of several reductions, which other tasks merge.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Partials(Vec<Vec<AnyBlock>>);

/// The number of partial results that a task buffers before it merges them.
const BUFFERED_PARTIALS_MAX: usize = 64;

/// The buffered size at which it merges earlier. There may be more groups than elements in a block.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

impl Partials {
    pub(crate) fn new(partials: Vec<Partial>) -> Partials {
        Partials(partials.into_iter().map(|partial| partial.0.into_iter().map(AnyBlock).collect()).collect())
    }

    /// The partial result of the reduction at this index.
    ///
    /// # Errors
    /// If there is none.
    pub(crate) fn get(&self, index: usize) -> Result<Partial, KernelError> {
        let chunks = self.0.get(index).ok_or(KernelError::Program("a partial result is missing"))?;
        Ok(Partial(chunks.iter().map(|block| block.0.clone()).collect()))
    }
}

/// Merges partial results, of which there is at least one, in the order of their blocks.
///
/// # Errors
/// If they are incompatible.
pub(crate) fn merge_partials(reduction: Reduction, mut partials: Vec<Partial>) -> Result<Partial, KernelError> {
    if partials.len() > 1 {
        return reduction.merge(&partials.iter().collect::<Vec<_>>());
    }
    partials.pop().ok_or(KernelError::Program("there are no partial results to merge"))
}

/// Drops the axes for which `is_dropped` is true. They must have length 1.
///
/// # Errors
/// If they do not exist.
pub(crate) fn drop_axes(chunk: Chunk, is_dropped: &[bool]) -> Result<Chunk, KernelError> {
    let mut dropped = (0..is_dropped.len()).rev().filter(|axis| is_dropped[*axis]);
    dropped.try_fold(chunk, |chunk, axis| chunk.at(axis, 0))
}

/// Copies a chunk that uses less than half of its buffer, so that a small slice does not keep a large block alive.
fn compact_chunk(chunk: Chunk) -> Chunk {
    let buffer_bytes = with_element!(chunk.dtype(), T => chunk.buffer::<T>().map_or(0, size_of_val));
    if buffer_bytes > 2 * chunk.nbytes() { contiguous(&chunk) } else { chunk }
}

impl Stage {
    /// Runs one task. `unsplit` and `split` are the inputs that [`dependencies`](Stage::dependencies) lists. The output
    /// is a block, or [`Partials`].
    ///
    /// # Errors
    /// If the inputs are wrong, or an operation, file or closure fails. The error names the block.
    pub(crate) fn run(
        &self,
        task: usize,
        unsplit: Vec<Arc<AnyBlock>>,
        split: Vec<Arc<Parts>>,
    ) -> Result<Value, FailureCause> {
        self.check().map_err(|error| failure_with_context(error, "a task"))?;
        let mut blocks =
            self.input_blocks(task, unsplit, split).map_err(|error| failure_with_context(error, &self.text()))?;
        let mut buffered = Vec::new();
        for block in self.blocks(task) {
            stop_if_cancelled();
            let context = || format!("block {:?} of {}", self.grid.position(block).as_slice(), self.text());
            let demand = self.demand(block);
            if let StageOutput::Store { root } = &self.output
                && let Some(bands) = self.bands(root, block, &demand)
            {
                let chunk = self.compute_banded(root, block, &demand, &bands, &mut blocks);
                return Ok(Value::live(AnyBlock(chunk.map_err(|error| failure_with_context(error, &context()))?)));
            }
            let supply = Supply::of(&self.sources, &self.inputs, &demand, &mut blocks);
            let supply = supply.map_err(|error| failure_with_context(error, &context()))?;
            let area = area_of(&self.grid.spans(block));
            match &self.output {
                StageOutput::Store { root } => {
                    let chunk = supply.fetch(root, &area).map_err(|error| failure_with_context(error, &context()))?;
                    return Ok(Value::live(AnyBlock(compact_chunk(chunk))));
                }
                StageOutput::Call(closure) => {
                    return closure.call(&self.grid, block, &supply).map(|chunk| Value::live(AnyBlock(chunk)));
                }
                StageOutput::Reduce(spec) => {
                    let spans = self.grid.spans(block);
                    let region =
                        Region { starts: spans.iter().map(|span| span.start).collect(), shape: self.grid.shape() };
                    let partials = spec.reduce_area(&supply, &area, &region);
                    buffered.push(partials.map_err(|error| failure_with_context(error, &context()))?);
                    let chunks = buffered.iter().flatten().flat_map(|partial| &partial.0);
                    let nbytes: usize = chunks.map(Chunk::nbytes).sum();
                    if buffered.len() == BUFFERED_PARTIALS_MAX || buffered.len() > 1 && nbytes > BUFFERED_BYTES_MAX {
                        buffered = vec![
                            spec.merge_buffered(buffered).map_err(|error| failure_with_context(error, &self.text()))?,
                        ];
                    }
                }
            }
        }
        let StageOutput::Reduce(spec) = &self.output else {
            return Err(failure_with_context(KernelError::Program("a task has no block"), &self.text()));
        };
        spec.finish_task(buffered).map_err(|error| failure_with_context(error, &self.text()))
    }

    /// Pairs the task's inputs with their block keys.
    fn input_blocks(
        &self,
        task: usize,
        unsplit: Vec<Arc<AnyBlock>>,
        split: Vec<Arc<Parts>>,
    ) -> Result<InputBlocks, SourceError> {
        let dependencies = self.dependencies(task);
        if dependencies.len() != unsplit.len() + split.len() {
            return Err(KernelError::Program("a task got the wrong number of inputs").into());
        }
        let (unsplit_keys, split_keys) = dependencies.split_at(unsplit.len());
        let part = self.slice_chunk(task);
        let pieces = split_keys.iter().zip(split).map(|(key, parts)| {
            let pieces = parts.get::<Vec<AnyBlock>>(part)?.ok_or(SourceError::Missing(key.1))?;
            Ok((*key, pieces, 0))
        });
        let split = pieces.collect::<Result<_, SourceError>>()?;
        Ok(InputBlocks { unsplit: unsplit_keys.iter().copied().zip(unsplit).collect(), split })
    }

    /// Splits an input block into one part per task, for the tasks at positions `first` to `last` that need some of it.
    ///
    /// # Errors
    /// If the block has the wrong dtype or shape.
    pub(crate) fn split(
        &self,
        key: BlockKey,
        first: &[usize],
        last: &[usize],
        block: &AnyBlock,
    ) -> Result<Parts, SourceError> {
        self.check()?;
        let input = self.inputs.get(key.0 as usize).ok_or(KernelError::Program("an input does not exist"))?;
        let counts = self.counts();
        let sides: Dims = first.iter().zip(last).map(|(first, last)| (last + 1).saturating_sub(*first)).collect();
        let mut parts: Vec<(u32, Vec<Chunk>)> = Vec::new();
        for number in 0..sides.iter().product::<usize>() {
            stop_if_cancelled();
            let offset = unravel_index(&sides, number);
            let position: Dims = first.iter().zip(&offset).map(|(first, index)| first + index).collect();
            let task = ravel_index(&counts, &position);
            let mut pieces = Vec::new();
            for output_block in self.blocks(task) {
                self.demand(output_block).pieces(&self.sources, &self.inputs, |input_number, number, parts| {
                    if (input_number, number) == key {
                        pieces.push(piece_of(&block.0, input, number, parts)?);
                    }
                    Ok::<(), SourceError>(())
                })?;
            }
            if !pieces.is_empty() {
                parts.push((self.slice_chunk(task) as u32, pieces));
            }
        }
        // If the pieces cover most of the block, they share its buffer.
        let piece_bytes: usize = parts.iter().flat_map(|(_, pieces)| pieces).map(Chunk::nbytes).sum();
        let shares_buffer = piece_bytes > block.0.nbytes() / 2;
        let to_block = |piece: Chunk| AnyBlock(if shares_buffer { piece } else { compact_chunk(piece) });
        let parts = parts
            .into_iter()
            .map(|(part, pieces)| (part, Value::live(pieces.into_iter().map(to_block).collect::<Vec<AnyBlock>>())));
        Ok(Parts::sparse(self.parts() as u32, parts.collect()).with_fingerprint(block.fingerprint()))
    }
}

impl ReductionSpec {
    /// The partial result of each reduction for an area, which is at `region` in the full array.
    fn reduce_area(&self, supply: &Supply<'_>, area: &Area, region: &Region) -> Result<Vec<Partial>, SourceError> {
        let Some(groups) = &self.groups else {
            let operands = supply.operands(&self.fused, area)?;
            return Ok(self.fused.kernel()?.reduce(&lens(area), &operands, &self.reductions, &self.axes, region)?);
        };
        let values = supply.fused(&self.fused, area)?;
        let labels = supply.fetch(&groups.labels, &groups.area(area))?.to_contiguous();
        let mismatch = KernelError::DType { expected: DType::Int64, found: labels.dtype() };
        let labels = labels.elements::<i64>().ok_or(mismatch)?;
        let partials = self
            .reductions
            .iter()
            .map(|reduction| grouped(&values, labels, groups.count, groups.axis, *reduction, region));
        Ok(partials.collect::<Result<_, _>>()?)
    }

    /// Merges the partial results of each reduction.
    fn merge_buffered(&self, buffered: Vec<Vec<Partial>>) -> Result<Vec<Partial>, KernelError> {
        let mut by_reduction: Vec<Vec<Partial>> = self.reductions.iter().map(|_| Vec::new()).collect();
        for partials in buffered {
            by_reduction.iter_mut().zip(partials).for_each(|(list, partial)| list.push(partial));
        }
        self.reductions
            .iter()
            .zip(by_reduction)
            .map(|(reduction, partials)| merge_partials(*reduction, partials))
            .collect()
    }

    /// The output of a task.
    fn finish_task(&self, buffered: Vec<Vec<Partial>>) -> Result<Value, KernelError> {
        let partials = self.merge_buffered(buffered)?;
        match (partials.as_slice(), self.reductions.first()) {
            ([partial], Some(reduction)) if self.finishes => {
                let chunk = reduction.finish(self.dtype, partial)?;
                let chunk = if self.drops_axes { drop_axes(chunk, &self.axes)? } else { chunk };
                Ok(Value::live(AnyBlock(chunk)))
            }
            _ => Ok(Value::live(Partials::new(partials))),
        }
    }
}
