//! Stages: the fused parts of a plan, each computed blockwise by one kind of task. A stage consists of sources and an
//! output, which stores them, reduces them or passes them to a closure.
//!
//! The client and the workers have the same [`Stage`]. A task is identified by its number, from which both sides derive
//! the blocks that it computes and the input blocks that it needs.

mod bands;
mod blockwise;
mod build;
mod closure;
mod compute;
mod estimate;
mod pass_through;
mod share;
mod text;
mod views;

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::iter::repeat_n;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use starling_kernels::{DType, Dims, KernelError, Reduction};

pub(crate) use self::build::{StageDraft, draft};
pub(crate) use self::closure::{Closure, failure_with_context};
pub(crate) use self::compute::{Partials, drop_axes, merge_partials};
pub(crate) use self::estimate::TaskBytes;
pub(crate) use self::share::{NodeRoles, order_nodes};

use crate::grid::Grid;
use crate::source::selection::{Area, area_of};
use crate::source::{BlockKey, Demand, Fused, Read, Source, StageInput, check, is_valid};

/// A fused part of a plan, in the form that is sent to workers.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Stage {
    /// The intermediate arrays, in topological order.
    pub(crate) sources: Vec<Source>,
    /// The materialized arrays whose blocks the tasks read.
    pub(crate) inputs: Vec<StageInput>,
    /// The blocks that tasks compute. They are those of the result, unless the output is a reduction.
    pub(crate) grid: Grid,
    pub(crate) output: StageOutput,
    /// If blocks are split, the shape of the window of tasks that share a block: along each axis of
    /// [`counts`](Stage::counts), the largest number of neighbouring tasks that need pieces of the same block.
    pub(crate) sides: Dims,
    /// Set once the stage has been validated.
    #[serde(skip)]
    checked: OnceLock<()>,
}

/// What a stage does with its computed elements.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum StageOutput {
    /// The elements are the result.
    Store { root: Read },
    /// The elements are reduced along some axes.
    Reduce(Box<ReductionSpec>),
    /// A closure gets the elements.
    Call(Closure),
}

/// Reductions of the same elements along the same axes.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReductionSpec {
    /// The values to reduce: one output per reduction, or a single output if there are groups.
    pub(crate) fused: Fused,
    /// The groups, for a group-by reduction.
    pub(crate) groups: Option<Groups>,
    pub(crate) dtype: DType,
    pub(crate) reductions: Vec<Reduction>,
    /// True for the axes that are reduced.
    pub(crate) axes: Vec<bool>,
    /// The number of blocks that one task reduces.
    pub(crate) run: usize,
    /// True if one task covers all inputs of an output block, and so returns that block instead of partial results.
    pub(crate) finishes: bool,
    /// True if that block omits the reduced axes.
    pub(crate) drops_axes: bool,
}

/// The group labels along the only reduced axis.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Groups {
    /// The group of each index, as `int64`.
    pub(crate) labels: Read,
    pub(crate) axis: usize,
    /// The number of groups.
    pub(crate) count: usize,
}

impl Groups {
    /// The indices of the labels for an area of the elements.
    fn area(&self, area: &Area) -> Area {
        area.iter().skip(self.axis).take(1).cloned().collect()
    }

    /// True if there is a label for each index of the reduced axis of elements with this shape.
    ///
    /// # Errors
    /// If the labels do not exist.
    fn check(&self, sources: &[Source], shape: &[usize], axes: &[bool]) -> Result<bool, KernelError> {
        let is_only_axis = axes.iter().enumerate().all(|(axis, is_reduced)| *is_reduced == (axis == self.axis));
        Ok(is_only_axis && shape.get(self.axis..=self.axis) == Some(self.labels.shape_in(sources)?))
    }
}

/// NumPy's `unravel_index`: the position of a flat index in a grid of shape `counts`.
pub(crate) fn unravel_index(counts: &[usize], mut flat_index: usize) -> Dims {
    let mut position = Dims::from_iter(repeat_n(0, counts.len()));
    for (index, count) in position.iter_mut().zip(counts).rev() {
        *index = flat_index % (*count).max(1);
        flat_index /= (*count).max(1);
    }
    position
}

/// The inverse of [`unravel_index`].
pub(crate) fn ravel_index(counts: &[usize], position: &[usize]) -> usize {
    counts.iter().zip(position).fold(0, |flat_index, (count, index)| flat_index * count + index)
}

impl ReductionSpec {
    /// The number of blocks along the reduced axes; 1 for the others.
    fn reduced_counts(&self, grid: &Grid) -> Dims {
        grid.counts().iter().zip(&self.axes).map(|(count, is_reduced)| if *is_reduced { *count } else { 1 }).collect()
    }

    /// The number of tasks for each block of the result.
    pub(crate) fn tasks_per_block(&self, grid: &Grid) -> usize {
        self.reduced_counts(grid).iter().product::<usize>().div_ceil(self.run.max(1))
    }
}

impl Stage {
    pub(crate) fn new(sources: Vec<Source>, inputs: Vec<StageInput>, grid: Grid, output: StageOutput) -> Stage {
        Stage { sources, inputs, grid, output, sides: Dims::new(), checked: OnceLock::new() }
    }

    /// The shape of the task grid, in which tasks are numbered in C order. For a reduction, an extra last axis counts
    /// the tasks per output block.
    pub(crate) fn counts(&self) -> Dims {
        let mut counts = self.grid.counts();
        if let StageOutput::Reduce(spec) = &self.output {
            let reduced_counts = counts.iter_mut().zip(&spec.axes).filter(|(_, is_reduced)| **is_reduced);
            reduced_counts.for_each(|(count, _)| *count = 1);
            counts.push(spec.tasks_per_block(&self.grid));
        }
        counts
    }

    /// The number of tasks.
    pub(crate) fn tasks(&self) -> usize {
        self.counts().iter().product()
    }

    /// The indices of the blocks that a task computes, in order.
    pub(crate) fn blocks(&self, task: usize) -> SmallVec<usize, 1> {
        let StageOutput::Reduce(spec) = &self.output else { return SmallVec::from([task]) };
        let runs = spec.tasks_per_block(&self.grid);
        let (result, run) = (task / runs, task % runs);
        let counts = self.grid.counts();
        let inner = spec.reduced_counts(&self.grid);
        let outer: Dims = counts.iter().zip(&inner).map(|(count, inner)| count / inner).collect();
        let first = unravel_index(&outer, result);
        let end = inner.iter().product::<usize>().min((run + 1).saturating_mul(spec.run));
        let block = |flat_index: usize| {
            let offset = unravel_index(&inner, flat_index);
            let position: Dims = first.iter().zip(&offset).map(|(first, offset)| first + offset).collect();
            self.grid.number(&position)
        };
        (run * spec.run..end).map(block).collect()
    }

    /// The references that the output reads for one block, with the area of each.
    fn reads(&self, block: usize) -> SmallVec<(&Read, Area), 2> {
        let area = area_of(&self.grid.spans(block));
        match &self.output {
            StageOutput::Store { root } => SmallVec::from([(root, area)]),
            StageOutput::Reduce(spec) => {
                let labels = spec.groups.iter().map(|groups| (&groups.labels, groups.area(&area)));
                spec.fused.operands.iter().map(|operand| (operand, area.clone())).chain(labels).collect()
            }
            StageOutput::Call(closure) => closure.reads(&self.grid, block).collect(),
        }
    }

    /// The areas of all sources that one block needs.
    pub(crate) fn demand(&self, block: usize) -> Demand {
        Demand::of(&self.sources, self.reads(block))
    }

    /// The input blocks that a task needs, in argument order: unsplit blocks first, then split ones.
    pub(crate) fn dependencies(&self, task: usize) -> Vec<BlockKey> {
        let mut dependencies = Vec::new();
        if self.inputs.is_empty() {
            return dependencies;
        }
        for block in self.blocks(task) {
            let Ok(()) = self.demand(block).pieces(&self.sources, &self.inputs, |input, block, _| {
                dependencies.push((input, block));
                Ok::<(), Infallible>(())
            });
        }
        dependencies.sort_unstable_by_key(|(input, block)| (self.is_split(*input), *input, *block));
        dependencies.dedup();
        dependencies
    }

    /// True if tasks get pieces of this input array's blocks.
    pub(crate) fn is_split(&self, input: u32) -> bool {
        self.inputs.get(input as usize).is_some_and(|input| input.is_split)
    }

    /// The number of parts into which blocks are split.
    pub(crate) fn parts(&self) -> usize {
        self.sides.iter().product()
    }

    /// The part of each split block that belongs to a task. Tasks that share a block have different parts.
    pub(crate) fn slice_chunk(&self, task: usize) -> usize {
        let position = unravel_index(&self.counts(), task);
        let offsets: Dims = position.iter().zip(&self.sides).map(|(index, side)| index % (*side).max(1)).collect();
        ravel_index(&self.sides, &offsets)
    }

    /// Checks a stage that came from another node.
    ///
    /// # Errors
    /// If the stage is inconsistent.
    pub(crate) fn check(&self) -> Result<(), KernelError> {
        if self.checked.get().is_some() {
            return Ok(());
        }
        check(&self.sources, &self.inputs)?;
        let shape = self.grid.shape();
        let is_consistent = is_valid(&self.grid, &shape)
            && match &self.output {
                StageOutput::Store { root } => root.shape_in(&self.sources)? == shape.as_slice(),
                StageOutput::Reduce(spec) => {
                    spec.fused.check(&self.sources, &shape)?;
                    let fits = spec.groups.as_ref().map(|groups| groups.check(&self.sources, &shape, &spec.axes));
                    spec.axes.len() == shape.len()
                        && spec.run > 0
                        && !spec.reductions.is_empty()
                        && fits.unwrap_or(Ok(true))?
                }
                StageOutput::Call(closure) => closure.check(&self.sources)?,
            };
        if !is_consistent {
            return Err(KernelError::Program("its output does not fit its sources"));
        }
        self.checked.get_or_init(|| ());
        Ok(())
    }
}
