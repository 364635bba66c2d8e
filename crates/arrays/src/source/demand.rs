//! The first pass over sources: the indices that are wanted of each.

use smallvec::SmallVec;
use starling_kernels::Dims;

use super::places::{Area, Part, Parts, among, combined, volume};
use super::{Read, Source, SourceKind, StageInput};

/// The areas of each source that are wanted for an area of the last ones.
pub(crate) struct Demand {
    /// For each source, the areas to compute.
    areas: Vec<SmallVec<[Area; 1]>>,
    /// For each source, the last one that reads it. `None` if only the task's end does, or nothing.
    last_reader: Vec<Option<usize>>,
}

impl Demand {
    /// Finds the wanted areas of all sources behind those that `ends` read. The sources fit each other, as
    /// [`check`](super::check) makes sure.
    pub(crate) fn of<'a>(sources: &[Source], ends: impl IntoIterator<Item = (&'a Read, Area)>) -> Demand {
        let mut wanted: Vec<SmallVec<[Area; 1]>> = vec![SmallVec::new(); sources.len()];
        let mut demand = Demand { areas: wanted.clone(), last_reader: vec![None; sources.len()] };
        for (read, area) in ends {
            want(sources, &mut wanted, read, &area);
        }
        let is_read_at_end: Vec<bool> = wanted.iter().map(|wanted| !wanted.is_empty()).collect();
        for (number, source) in sources.iter().enumerate().rev() {
            let areas = source.covering(std::mem::take(&mut wanted[number]));
            for area in &areas {
                source.wants(area, &mut |read, area| {
                    let is_wanted = want(sources, &mut wanted, read, &area);
                    let read = read.source as usize;
                    if is_wanted && !is_read_at_end[read] {
                        demand.last_reader[read].get_or_insert(number);
                    }
                });
            }
            demand.areas[number] = areas;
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

    /// True if the areas that `part` wants of held arrays lie in those of this demand.
    pub(crate) fn covers(&self, part: &Demand, sources: &[Source]) -> bool {
        let mut held = (0..sources.len()).filter(|number| matches!(sources[*number].kind, SourceKind::Blocks { .. }));
        let is_known = |number: usize, area: &Area| self.areas(number).iter().any(|own| among(area, own).is_some());
        held.all(|number| part.areas(number).iter().all(|area| is_known(number, area)))
    }

    /// True if no source needs `read` any more, once source `reader` is computed.
    pub(super) fn ends_at(&self, read: &Read, reader: usize) -> bool {
        self.last_reader.get(read.source as usize) == Some(&Some(reader))
    }

    /// Calls `visit` with each wanted piece of a held block: the number of its input, that of the block, and the part
    /// along each axis. [`Supply`](super::Supply) takes the pieces in the same order.
    ///
    /// # Errors
    /// The first error of `visit`.
    pub(crate) fn pieces<E>(
        &self,
        sources: &[Source],
        inputs: &[StageInput],
        mut visit: impl FnMut(u32, usize, &[&Part]) -> Result<(), E>,
    ) -> Result<(), E> {
        for (source, areas) in sources.iter().zip(&self.areas) {
            let SourceKind::Blocks { input } = source.kind else { continue };
            let Some(StageInput { grid, .. }) = inputs.get(input as usize) else { continue };
            for area in areas {
                let axes: SmallVec<[Parts; 4]> =
                    area.iter().zip(&grid.axes).map(|(places, cuts)| places.parts(cuts)).collect();
                combined(&axes, |parts| {
                    let position: Dims = parts.iter().map(|part| part.block).collect();
                    visit(input, grid.number(&position), parts)
                })?;
            }
        }
        Ok(())
    }
}

/// Adds what a reader wants of a source. Returns false if that is nothing, or is not computed in advance.
fn want(sources: &[Source], wanted: &mut [SmallVec<[Area; 1]>], read: &Read, area: &Area) -> bool {
    let number = read.source as usize;
    let (Some(source), Some(wanted)) = (sources.get(number), wanted.get_mut(number)) else { return false };
    let behind = read.behind(area);
    let is_wanted = !source.is_generated() && volume(area) > 0 && volume(&behind) > 0;
    if is_wanted && wanted.last() != Some(&behind) {
        wanted.push(behind);
    }
    is_wanted
}
