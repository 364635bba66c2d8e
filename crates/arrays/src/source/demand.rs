//! The backward pass over a stage's sources: slice pushdown, which finds the indices that each source must provide.

use smallvec::SmallVec;
use starling_kernels::Dims;

use super::selection::{Area, BlockPart, Parts, for_each_combination, positions_in, volume};
use super::{Read, Source, SourceKind, StageInput};

/// The areas to compute of each source, for given areas of the stage's output.
pub(crate) struct Demand {
    /// For each source, the areas to compute.
    areas: Vec<SmallVec<Area, 1>>,
    /// For each source, its last reader. `None` if the stage's output reads it, or nothing does.
    last_reader: Vec<Option<usize>>,
}

impl Demand {
    /// Propagates the areas that `outputs` read back through the sources, which must have passed
    /// [`check`](super::check).
    pub(crate) fn of<'a>(sources: &[Source], outputs: impl IntoIterator<Item = (&'a Read, Area)>) -> Demand {
        let mut requested: Vec<SmallVec<Area, 1>> = vec![SmallVec::new(); sources.len()];
        let mut demand = Demand { areas: requested.clone(), last_reader: vec![None; sources.len()] };
        for (read, area) in outputs {
            add_demand(sources, &mut requested, read, &area);
        }
        let is_read_by_output: Vec<bool> = requested.iter().map(|requested| !requested.is_empty()).collect();
        for (index, source) in sources.iter().enumerate().rev() {
            let areas = source.merge_areas(std::mem::take(&mut requested[index]));
            for area in &areas {
                source.visit_dependencies(area, &mut |read, area| {
                    let is_needed = add_demand(sources, &mut requested, read, &area);
                    let read = read.source as usize;
                    if is_needed && !is_read_by_output[read] {
                        demand.last_reader[read].get_or_insert(index);
                    }
                });
            }
            demand.areas[index] = areas;
        }
        demand
    }

    /// The areas to compute of a source.
    pub(crate) fn areas(&self, source: usize) -> &[Area] {
        self.areas.get(source).map(SmallVec::as_slice).unwrap_or_default()
    }

    /// The number of elements to compute of a source.
    pub(crate) fn volume(&self, source: usize) -> usize {
        self.areas(source).iter().map(volume).sum()
    }

    /// True if this demand includes everything that `part` needs of the materialized inputs.
    pub(crate) fn covers(&self, part: &Demand, sources: &[Source]) -> bool {
        let mut input_sources =
            (0..sources.len()).filter(|index| matches!(sources[*index].kind, SourceKind::Blocks { .. }));
        let is_covered = |index: usize, area: &Area| {
            self.areas(index).iter().any(|candidate| positions_in(area, candidate).is_some())
        };
        input_sources.all(|index| part.areas(index).iter().all(|area| is_covered(index, area)))
    }

    /// True if `reader` is the last source that needs `read`.
    pub(super) fn is_last_reader(&self, read: &Read, reader: usize) -> bool {
        self.last_reader.get(read.source as usize) == Some(&Some(reader))
    }

    /// Calls `visit` with each required piece of an input block: the input's number, the block's number, and the part
    /// along each axis. [`Supply`](super::Supply) consumes the pieces in the same order.
    ///
    /// # Errors
    /// The first error of `visit`.
    pub(crate) fn pieces<E>(
        &self,
        sources: &[Source],
        inputs: &[StageInput],
        mut visit: impl FnMut(u32, usize, &[&BlockPart]) -> Result<(), E>,
    ) -> Result<(), E> {
        for (source, areas) in sources.iter().zip(&self.areas) {
            let SourceKind::Blocks { input } = source.kind else { continue };
            let Some(StageInput { grid, .. }) = inputs.get(input as usize) else { continue };
            for area in areas {
                let axes: SmallVec<Parts, 4> =
                    area.iter().zip(&grid.axes).map(|(indices, chunks)| indices.parts(chunks)).collect();
                for_each_combination(&axes, |parts| {
                    let position: Dims = parts.iter().map(|part| part.block).collect();
                    visit(input, grid.number(&position), parts)
                })?;
            }
        }
        Ok(())
    }
}

/// Records that a reader needs an area of a source. Returns false if the area is empty, or is generated on the fly.
fn add_demand(sources: &[Source], requested: &mut [SmallVec<Area, 1>], read: &Read, area: &Area) -> bool {
    let index = read.source as usize;
    let (Some(source), Some(requested)) = (sources.get(index), requested.get_mut(index)) else { return false };
    let base = read.to_base(area);
    let is_needed = !source.is_generated() && volume(area) > 0 && volume(&base) > 0;
    if is_needed && requested.last() != Some(&base) {
        requested.push(base);
    }
    is_needed
}
