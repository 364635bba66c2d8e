//! Blocks that are computed band by band. If operations of a task need results of others, as those of a stencil's
//! sweeps do, the results of a band stay in the CPU's cache until they are read.

use starling_kernels::copy::{Piece, Target, assemble};
use starling_kernels::{Chunk, KernelError, Scalar};
use starling_runtime::executor::stop_if_cancelled;

use super::Stage;
use crate::grid::Span;
use crate::source::places::{Area, area_of, lens, volume};
use crate::source::{Demand, InputBlocks, Read, SourceError, SourceKind, Supply};

/// The size of a band's result in bytes. It is small in tests, so that their blocks have bands, too.
const BAND_BYTES: usize = if cfg!(test) { 64 } else { 2 << 20 };

/// Bands may compute one in so many elements again that a neighbour has computed.
const REPEATED_PART: usize = 8;

/// The number of passes over a block from which on bands save more than it costs to put them together.
const PASSES_MIN: usize = 3;

/// A part of a block.
pub(crate) struct Band {
    area: Area,
    demand: Demand,
    /// The first index within the block along each axis.
    to: Vec<Target>,
}

impl Stage {
    /// The bands of a block whose elements `root` gives, and of which `demand` was made; `None` if they save nothing.
    pub(crate) fn bands(&self, root: &Read, block: usize, demand: &Demand) -> Option<Vec<Band>> {
        let is_computed = |kind: &SourceKind| matches!(kind, SourceKind::Fused(_));
        // Files are read at once, and the runs of another shape are no bands.
        let is_whole = |kind: &SourceKind| matches!(kind, SourceKind::File { .. } | SourceKind::Reshaped { .. });
        let computed = |demand: &Demand| {
            let numbers = (0..self.sources.len()).filter(|number| is_computed(&self.sources[*number].kind));
            numbers.map(|number| demand.volume(number)).sum::<usize>()
        };
        let area = area_of(&self.grid.spans(block));
        let nbytes = volume(&area).saturating_mul(self.sources.get(root.source as usize)?.dtype.nbytes());
        let whole = computed(demand);
        if whole < volume(&area).saturating_mul(PASSES_MIN) || self.sources.iter().any(|source| is_whole(&source.kind))
        {
            return None;
        }
        let most = whole + whole / REPEATED_PART;
        let mut count = nbytes.div_ceil(BAND_BYTES);
        while count > 1 {
            let bands = self.cut(root, block, count)?;
            let is_covered = bands.iter().all(|band| demand.covers(&band.demand, &self.sources));
            if is_covered && bands.iter().map(|band| computed(&band.demand)).sum::<usize>() <= most {
                return Some(bands);
            }
            count /= 2;
        }
        None
    }

    /// About `count` bands across the first axis along which the block has several indices; `None` if there is none.
    fn cut(&self, root: &Read, block: usize, count: usize) -> Option<Vec<Band>> {
        let spans = self.grid.spans(block);
        let axis = spans.iter().position(|span| span.len > 1)?;
        let Span { start, len } = spans[axis];
        let width = len.div_ceil(count);
        let band = |from: usize| {
            let mut own = spans.clone();
            own[axis] = Span { start: start + from, len: width.min(len - from) };
            let area = area_of(&own);
            let mut to = vec![Target::From(0); spans.len()];
            to[axis] = Target::From(from);
            Band { demand: Demand::of(&self.sources, [(root, area.clone())]), area, to }
        };
        Some((0..len).step_by(width).map(band).collect())
    }

    /// The elements of a block, from its bands.
    ///
    /// # Errors
    /// If an input is not as it should be, or an operation fails.
    pub(super) fn banded(
        &self,
        root: &Read,
        block: usize,
        demand: &Demand,
        bands: &[Band],
        blocks: &mut InputBlocks,
    ) -> Result<Chunk, SourceError> {
        let held = Supply::held(&self.sources, &self.inputs, demand, blocks)?;
        let piece = |band: &Band| {
            stop_if_cancelled();
            let chunk = held.part(&band.demand)?.fetch(root, &band.area)?;
            Ok(Piece { chunk, to: band.to.clone() })
        };
        let pieces = bands.iter().map(piece).collect::<Result<Vec<Piece>, SourceError>>()?;
        let dtype = pieces.first().ok_or(KernelError::Program("a block has no bands"))?.chunk.dtype();
        Ok(assemble(dtype, &lens(&area_of(&self.grid.spans(block))), Scalar::new(false), &pieces)?)
    }
}
