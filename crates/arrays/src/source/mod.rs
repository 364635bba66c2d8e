//! Sources: the intermediate arrays within a task, each computed only for the indices that are needed.
//!
//! A stage has a topologically ordered list of [`Source`]s: materialized blocks, files, fused operations, gathers,
//! concatenations and reshapes. Two passes compute an area of the output. [`Demand`] runs backward, and finds the
//! indices needed of each source. [`Supply`] runs forward, and computes them. The client also runs the backward pass,
//! to find a task's dependencies.
//!
//! Overlapping reads of one source, such as the shifted slices of a stencil, are computed once. If a task needs a halo
//! of a source (a stencil of a stencil), it recomputes the halo instead of fetching it from its neighbours.

mod check;
mod demand;
mod flat;
pub(crate) mod selection;
mod supply;

#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use starling_kernels::random::Distribution;
use starling_kernels::{DType, Dims, Kernel, KernelError, Program, Scalar};

pub(crate) use self::check::{check, is_valid};
pub(crate) use self::demand::Demand;
pub(crate) use self::supply::{BlockKey, InputBlocks, SourceError, Supply, piece_of};

use self::selection::{Area, AxisSelection, Origin, with_duplicates};
use crate::formats::FileSource;
use crate::grid::{Cuts, Grid};
use crate::view::View;

/// An intermediate array within a task.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) dtype: DType,
    pub(crate) shape: Dims,
    pub(crate) kind: SourceKind,
}

/// The operation that produces a source's elements.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum SourceKind {
    /// The blocks of a materialized array, which are inputs of the task.
    Blocks { input: u32 },
    /// A file. Areas that are not contiguous ranges are read per block of `grid`.
    File { file: Arc<FileSource>, grid: Grid },
    /// Each element is its own index along this axis.
    Place { axis: u8 },
    /// Random numbers.
    Random { seed: u64, distribution: Distribution },
    /// Fused elementwise operations.
    Fused(Fused),
    /// A gather from another source, with `fill` for unmapped indices.
    Arranged { input: Read, axes: Vec<Origin>, fill: Scalar },
    /// A concatenation along an axis. `cuts` are the boundaries between the inputs.
    Concat { inputs: Vec<Read>, axis: u8, cuts: Cuts },
    /// A reshape of an array of shape `from`.
    Reshaped { input: Read, from: Dims },
}

/// A reference to an earlier source, or to a view of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Read {
    pub(crate) source: u32,
    /// `None` for the identity view.
    pub(crate) view: Option<View>,
}

/// A program and the sources of its inputs.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Fused {
    pub(crate) program: Program,
    pub(crate) operands: Vec<Read>,
    /// The lowered program, initialized on first use.
    #[serde(skip)]
    kernel: OnceLock<Arc<Kernel>>,
}

/// A materialized array whose blocks are inputs of a stage's tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StageInput {
    pub(crate) dtype: DType,
    pub(crate) grid: Grid,
    /// True if the blocks are split, so that each task fetches only the pieces that it needs.
    pub(crate) is_split: bool,
}

/// The number of recent areas that are considered for merging with a new one.
const MERGE_CANDIDATES_MAX: usize = 16;

impl Fused {
    pub(crate) fn new(program: Program, operands: Vec<Read>) -> Fused {
        Fused { program, operands, kernel: OnceLock::new() }
    }

    /// The lowered program.
    ///
    /// # Errors
    /// If it is not valid.
    pub(crate) fn kernel(&self) -> Result<&Kernel, KernelError> {
        if let Some(kernel) = self.kernel.get() {
            return Ok(kernel);
        }
        let kernel = Arc::new(Kernel::new(&self.program)?);
        Ok(self.kernel.get_or_init(|| kernel))
    }
}

impl Read {
    /// Reads a source without a view.
    pub(crate) fn identity(source: u32) -> Read {
        Read { source, view: None }
    }

    /// Maps an area of the view to an area of the source.
    fn to_base(&self, area: &Area) -> Area {
        self.view.as_ref().map_or_else(|| area.clone(), |view| selection::to_base(view, area))
    }
}

impl Source {
    /// The sources that this one reads.
    pub(crate) fn reads(&self) -> &[Read] {
        match &self.kind {
            SourceKind::Fused(fused) => &fused.operands,
            SourceKind::Arranged { input, .. } | SourceKind::Reshaped { input, .. } => std::slice::from_ref(input),
            SourceKind::Concat { inputs, .. } => inputs,
            _ => &[],
        }
    }

    /// True if the elements are a function of their indices. A kernel generates them on the fly.
    fn is_generated(&self) -> bool {
        matches!(self.kind, SourceKind::Place { .. } | SourceKind::Random { .. })
    }

    /// Calls `visit` with each source that an area of this one depends on, and the area needed of it.
    fn visit_dependencies(&self, area: &Area, visit: &mut dyn FnMut(&Read, Area)) {
        match &self.kind {
            SourceKind::Fused(fused) => fused.operands.iter().for_each(|operand| visit(operand, area.clone())),
            SourceKind::Arranged { input, axes, .. } => {
                visit(input, area.iter().zip(axes).map(|(indices, origin)| indices.map_through(origin).0).collect());
            }
            SourceKind::Concat { inputs, axis, cuts: chunks } => {
                let axis = usize::from(*axis);
                for part in area[axis].parts(chunks) {
                    if let Some(input) = inputs.get(part.block) {
                        visit(input, with_selection(area, axis, part.from));
                    }
                }
            }
            SourceKind::Reshaped { input, from } => {
                let boxes = flat::boxes(from, flat::flat_range(&self.shape, area));
                boxes.into_iter().for_each(|area| visit(input, area));
            }
            _ => {}
        }
    }

    /// Widens a requested area to the area that is actually computed.
    fn widen_area(&self, area: Area) -> Area {
        let is_dense = |indices: &AxisSelection| match indices.single() {
            Some(run) => run.step == 0,
            None => indices.len() >= indices.span().len / 2,
        };
        let densify =
            |indices: AxisSelection| if is_dense(&indices) { AxisSelection::of_span(indices.span()) } else { indices };
        // A roll reads both ends of an axis. Do not compute the indices in between.
        let is_compact_chain =
            |indices: &AxisSelection| indices.is_chain() && indices.len() <= with_duplicates(indices.span().len);
        match &self.kind {
            SourceKind::Blocks { .. } => area,
            SourceKind::File { grid, .. } => {
                let fill_gaps = |(indices, chunks): (AxisSelection, &Cuts)| match indices.single() {
                    // Larger steps skip entire blocks.
                    Some(run) if run.step.unsigned_abs() <= chunks.longest() => AxisSelection::of_span(run.span()),
                    _ => densify(indices),
                };
                area.into_iter().zip(&grid.axes).map(fill_gaps).collect()
            }
            SourceKind::Reshaped { .. } => flat::contiguous_cover(&self.shape, &area),
            _ => area
                .into_iter()
                .map(|indices| if is_compact_chain(&indices) { indices } else { densify(indices) })
                .collect(),
        }
    }

    /// Merges the requested areas into areas to compute, each of which contains some of them.
    fn merge_areas(&self, requested: SmallVec<Area, 1>) -> SmallVec<Area, 1> {
        // The union of two flat ranges need not be contiguous.
        let may_merge = !matches!(self.kind, SourceKind::Reshaped { .. });
        let mut covering: SmallVec<Area, 1> = SmallVec::new();
        for area in requested {
            let area = self.widen_area(area);
            // Reading scattered indices of a covering area needs a copy, unless duplicating a few makes them
            // contiguous.
            let mut is_covered = false;
            let mut positions = covering
                .iter()
                .rev()
                .take(MERGE_CANDIDATES_MAX)
                .filter_map(|existing| selection::positions_in(&area, existing));
            let is_strided_subset = positions.any(|found| {
                is_covered = true;
                found.iter().all(|indices| indices.single().is_some())
            });
            if is_strided_subset {
                continue;
            }
            let is_worthwhile = |existing: &Area, union_area: &Area| {
                !is_covered || selection::volume(union_area) <= with_duplicates(selection::volume(existing))
            };
            let mut candidates = covering.iter_mut().rev().take(MERGE_CANDIDATES_MAX).filter(|_| may_merge);
            let merged = candidates.find_map(|existing| {
                let union_area =
                    selection::union(&area, existing).filter(|union_area| is_worthwhile(existing, union_area))?;
                Some((existing, union_area))
            });
            match merged {
                Some((existing, union_area)) => *existing = union_area,
                None if is_covered => {}
                None => covering.push(area),
            }
        }
        covering
    }
}

/// The area with the indices along one axis replaced.
fn with_selection(area: &Area, axis: usize, indices: AxisSelection) -> Area {
    let mut area = area.clone();
    area[axis] = indices;
    area
}
