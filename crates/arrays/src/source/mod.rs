//! The arrays that a task computes for itself, each in only those indices that are wanted of it.
//!
//! A task gets a list of [`Source`]s, in which each refers to earlier ones: held blocks, files, fused operations, and
//! arrangements of these. Two passes give an area of the last ones. [`Demand`] goes from the last source to the first
//! and finds the indices that are wanted of each. [`Supply`] goes from the first to the last and computes them. The
//! client does the first pass as well: so it knows which blocks a task needs.
//!
//! If several parts of a task want overlapping areas of a source, as the shifted slices of a stencil do, it is
//! computed once for all of them. A source that is wanted in a larger area than its task's own share (a stencil of a
//! stencil) is computed in part by neighbours, too, instead of being sent.

mod check;
mod demand;
mod flat;
pub(crate) mod places;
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

use self::places::{Area, Origin, Places, with_repeated};
use crate::formats::FileSource;
use crate::grid::{Cuts, Grid};
use crate::view::View;

/// An array that a task computes where it is wanted.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) dtype: DType,
    pub(crate) shape: Dims,
    pub(crate) kind: SourceKind,
}

/// The origin of a source's elements.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum SourceKind {
    /// The blocks of a held array, which the task has as inputs.
    Blocks { input: u32 },
    /// A file. Areas that are not a box are read by the blocks of `grid`.
    File { file: Arc<FileSource>, grid: Grid },
    /// Each element is its own index along this axis.
    Place { axis: u8 },
    /// Random numbers.
    Random { seed: u64, distribution: Distribution },
    /// The result of operations on elements at the same index.
    Fused(Fused),
    /// Elements of another source at other indices, and `fill` where there are none.
    Arranged { input: Read, axes: Vec<Origin>, fill: Scalar },
    /// Sources one behind the other along an axis, at these cuts.
    Concat { inputs: Vec<Read>, axis: u8, cuts: Cuts },
    /// The elements of an array of shape `from` in the same order, in another shape.
    Reshaped { input: Read, from: Dims },
}

/// A reference to an earlier source, or to a view of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Read {
    pub(crate) source: u32,
    /// `None` for the source as it is.
    pub(crate) view: Option<View>,
}

/// A program and the sources of its inputs.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Fused {
    pub(crate) program: Program,
    pub(crate) operands: Vec<Read>,
    /// The program, ready to run. Filled when it is first needed.
    #[serde(skip)]
    kernel: OnceLock<Arc<Kernel>>,
}

/// A held array of which a task gets blocks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StageInput {
    pub(crate) dtype: DType,
    pub(crate) grid: Grid,
    /// True if the blocks were split, so that the task gets only those pieces of each that it wants.
    pub(crate) is_split: bool,
}

/// The longest list of wanted areas in which a similar one is looked for.
const LOOKED_AT_MAX: usize = 16;

impl Fused {
    pub(crate) fn new(program: Program, operands: Vec<Read>) -> Fused {
        Fused { program, operands, kernel: OnceLock::new() }
    }

    /// The program, ready to run.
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
    /// The source as it is.
    pub(crate) fn whole(source: u32) -> Read {
        Read { source, view: None }
    }

    /// The indices that are wanted of the source, if an area is wanted of the view.
    fn behind(&self, area: &Area) -> Area {
        self.view.as_ref().map_or_else(|| area.clone(), |view| places::behind(view, area))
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

    /// True if the elements follow from their indices alone. Such a source is not computed in advance: a program makes
    /// the elements while it runs.
    fn is_generated(&self) -> bool {
        matches!(self.kind, SourceKind::Place { .. } | SourceKind::Random { .. })
    }

    /// Calls `visit` with each source that an area of this one needs, and with the area that is wanted of it.
    fn wants(&self, area: &Area, visit: &mut dyn FnMut(&Read, Area)) {
        match &self.kind {
            SourceKind::Fused(fused) => fused.operands.iter().for_each(|operand| visit(operand, area.clone())),
            SourceKind::Arranged { input, axes, .. } => {
                visit(input, area.iter().zip(axes).map(|(places, origin)| places.through(origin).0).collect());
            }
            SourceKind::Concat { inputs, axis, cuts } => {
                let axis = usize::from(*axis);
                for part in area[axis].parts(cuts) {
                    if let Some(input) = inputs.get(part.block) {
                        visit(input, with_places(area, axis, part.from));
                    }
                }
            }
            SourceKind::Reshaped { input, from } => {
                let boxes = flat::boxes(from, flat::run_of(&self.shape, area));
                boxes.into_iter().for_each(|area| visit(input, area));
            }
            _ => {}
        }
    }

    /// The area that is computed if `area` is wanted.
    fn rounded(&self, area: Area) -> Area {
        let is_dense = |places: &Places| match places.single() {
            Some(run) => run.step == 0,
            None => places.len() >= places.span().len / 2,
        };
        let dense = |places: Places| if is_dense(&places) { Places::of_span(places.span()) } else { places };
        // Rolled elements come from both ends of an axis. What lies between these is not computed.
        let is_needed = |places: &Places| places.is_chain() && places.len() <= with_repeated(places.span().len);
        match &self.kind {
            SourceKind::Blocks { .. } => area,
            SourceKind::File { grid, .. } => {
                let filled = |(places, cuts): (Places, &Cuts)| match places.single() {
                    // Larger steps leave out whole blocks.
                    Some(run) if run.step.unsigned_abs() <= cuts.longest() => Places::of_span(run.span()),
                    _ => dense(places),
                };
                area.into_iter().zip(&grid.axes).map(filled).collect()
            }
            SourceKind::Reshaped { .. } => flat::rows(&self.shape, &area),
            _ => area.into_iter().map(|places| if is_needed(&places) { places } else { dense(places) }).collect(),
        }
    }

    /// The areas to compute, so that each of the wanted ones lies in one of them.
    fn covering(&self, wanted: SmallVec<[Area; 1]>) -> SmallVec<[Area; 1]> {
        // Two runs of the flat order need not be one together.
        let may_join = !matches!(self.kind, SourceKind::Reshaped { .. });
        let mut covering: SmallVec<[Area; 1]> = SmallVec::new();
        for area in wanted {
            let area = self.rounded(area);
            // Elements that lie apart in a known area are copied, unless repeating a few of them puts them together.
            let mut is_known = false;
            let mut positions =
                covering.iter().rev().take(LOOKED_AT_MAX).filter_map(|known| places::among(&area, known));
            let is_together = positions.any(|found| {
                is_known = true;
                found.iter().all(|places| places.single().is_some())
            });
            if is_together {
                continue;
            }
            let is_worth =
                |known: &Area, both: &Area| !is_known || places::volume(both) <= with_repeated(places::volume(known));
            let mut similar = covering.iter_mut().rev().take(LOOKED_AT_MAX).filter(|_| may_join);
            let joined = similar.find_map(|known| {
                let both = places::joined(&area, known).filter(|both| is_worth(known, both))?;
                Some((known, both))
            });
            match joined {
                Some((known, both)) => *known = both,
                None if is_known => {}
                None => covering.push(area),
            }
        }
        covering
    }
}

/// The same area with other indices along one axis.
fn with_places(area: &Area, axis: usize, places: Places) -> Area {
    let mut area = area.clone();
    area[axis] = places;
    area
}
