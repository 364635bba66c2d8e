//! Validates sources that came from another node, so that later passes can rely on all references and bounds.

use starling_kernels::KernelError;

use super::selection::Origin;
use super::{Fused, Read, Source, SourceKind, StageInput};
use crate::grid::{Cuts, Grid};

/// Checks that each source is consistent with the sources that it reads.
///
/// # Errors
/// If a source is inconsistent.
pub(crate) fn check(sources: &[Source], inputs: &[StageInput]) -> Result<(), KernelError> {
    sources.iter().enumerate().try_for_each(|(index, source)| source.check(&sources[..index], inputs))
}

/// True if the blocks cover an array of this shape.
pub(crate) fn is_valid(grid: &Grid, shape: &[usize]) -> bool {
    grid.axes.len() == shape.len() && grid.axes.iter().zip(shape).all(|(chunks, len)| is_valid_axis(chunks, *len))
}

fn is_valid_axis(chunks: &Cuts, len: usize) -> bool {
    let is_valid = match chunks {
        Cuts::Regular { block, .. } => *block > 0,
        Cuts::Irregular(starts) => starts.len() > 1 && starts.first() == Some(&0) && starts.is_sorted(),
    };
    is_valid && chunks.len() == len
}

/// True if all `count` indices `start`, `start + step` and so on are below `len`.
fn are_in_bounds(start: usize, step: isize, count: usize, len: usize) -> bool {
    let extent = step.checked_mul(count.saturating_sub(1) as isize);
    let last = extent.and_then(|extent| start.checked_add_signed(extent));
    count == 0 || start < len && last.is_some_and(|last| last < len)
}

impl Origin {
    /// True if the map has `len` entries, each of which is a fill or an index below `base`.
    fn fits(&self, len: usize, base: usize) -> bool {
        match self {
            Origin::Same => len == base,
            Origin::List(indices) => indices.len() == len && indices.iter().all(|index| *index < base),
            Origin::Runs(runs) => {
                let mut start = 0;
                let are_valid = runs.iter().all(|run| {
                    let count = run.end.checked_sub(start);
                    start = run.end;
                    count.is_some_and(|count| {
                        run.from.is_none_or(|(first, step)| are_in_bounds(first, step, count, base))
                    })
                });
                are_valid && start == len
            }
        }
    }
}

impl Read {
    /// The source that this reads.
    ///
    /// # Errors
    /// If it does not exist.
    fn source_in<'a>(&self, sources: &'a [Source]) -> Result<&'a Source, KernelError> {
        sources.get(self.source as usize).ok_or(KernelError::Program("a source does not exist before it is read"))
    }

    /// The shape of the view, after checking its bounds.
    ///
    /// # Errors
    /// If the source does not exist, or the view is out of bounds.
    pub(crate) fn shape_in<'a>(&'a self, sources: &'a [Source]) -> Result<&'a [usize], KernelError> {
        let base = &self.source_in(sources)?.shape;
        let Some(view) = &self.view else { return Ok(base) };
        let is_empty = view.shape.contains(&0);
        let fits = view.axes.iter().zip(base).all(|(axis, len)| {
            let count = axis.axis.map_or(Some(1), |view_axis| view.shape.get(usize::from(view_axis)).copied());
            count.is_some_and(|count| is_empty || are_in_bounds(axis.start, axis.step, count, *len))
        });
        if view.axes.len() == base.len() && fits {
            Ok(&view.shape)
        } else {
            Err(KernelError::Program("a view is out of bounds"))
        }
    }
}

impl Fused {
    /// Checks that each input of the program has a source of its dtype and of this shape.
    ///
    /// # Errors
    /// If it does not.
    pub(crate) fn check(&self, sources: &[Source], shape: &[usize]) -> Result<(), KernelError> {
        if self.operands.len() != self.program.inputs.len() {
            return Err(KernelError::Program("its numbers of inputs and input sources differ"));
        }
        for (operand, dtype) in self.operands.iter().zip(&self.program.inputs) {
            if operand.source_in(sources)?.dtype != *dtype || operand.shape_in(sources)? != shape {
                return Err(KernelError::Program("an input has another type or shape than its source"));
            }
        }
        Ok(())
    }
}

impl Source {
    fn check(&self, sources: &[Source], inputs: &[StageInput]) -> Result<(), KernelError> {
        let shape = &self.shape;
        let is_consistent = match &self.kind {
            SourceKind::Blocks { input } => inputs
                .get(*input as usize)
                .is_some_and(|input| input.dtype == self.dtype && is_valid(&input.grid, shape)),
            SourceKind::File { grid, .. } => is_valid(grid, shape),
            SourceKind::Place { axis } => usize::from(*axis) < shape.len(),
            SourceKind::Random { distribution, .. } => distribution.dtype() == self.dtype,
            SourceKind::Fused(fused) => return fused.check(sources, shape),
            SourceKind::Arranged { input, axes, .. } => {
                let base = input.shape_in(sources)?;
                let mut lens = shape.iter().zip(base);
                axes.len() == shape.len()
                    && base.len() == shape.len()
                    && axes.iter().all(|origin| lens.next().is_some_and(|(len, base)| origin.fits(*len, *base)))
            }
            SourceKind::Concat { inputs, axis, cuts: chunks } => {
                let axis = usize::from(*axis);
                let fits =
                    shape.get(axis).is_some_and(|len| is_valid_axis(chunks, *len)) && inputs.len() == chunks.count();
                if fits {
                    for (index, input) in inputs.iter().enumerate() {
                        let mut expected = shape.clone();
                        expected[axis] = chunks.span(index).len;
                        if input.shape_in(sources)? != expected.as_slice() {
                            return Err(KernelError::Program("the inputs of a concatenation have incompatible shapes"));
                        }
                    }
                }
                fits
            }
            SourceKind::Reshaped { input, from } => {
                let count = |shape: &[usize]| shape.iter().try_fold(1_usize, |count, len| count.checked_mul(*len));
                input.shape_in(sources)? == from.as_slice() && count(from).is_some() && count(from) == count(shape)
            }
        };
        if is_consistent { Ok(()) } else { Err(KernelError::Program("a source is inconsistent with its inputs")) }
    }
}
