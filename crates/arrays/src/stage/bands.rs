//! Cache blocking: computes a block in bands, so that intermediate results, such as those of repeated stencil sweeps,
//! stay in the CPU cache until they are read.

use starling_kernels::copy::{AxisTarget, Piece, assemble};
use starling_kernels::{Chunk, KernelError, Scalar};
use starling_runtime::executor::stop_if_cancelled;

use super::Stage;
use crate::grid::Span;
use crate::source::selection::{Area, area_of, lens, volume};
use crate::source::{Demand, InputBlocks, Read, SourceError, SourceKind, Supply};

/// The size of a band's result in bytes. It is small in tests, so that their blocks have bands, too.
const BAND_BYTES: usize = if cfg!(test) { 64 } else { 2 << 20 };

/// Bands may recompute at most 1 in this many elements.
const RECOMPUTE_RATIO: usize = 8;

/// The minimum number of passes over a block for which bands outweigh the cost of assembling them.
const PASSES_MIN: usize = 3;

/// A slab of a block along one axis.
pub(crate) struct Band {
    area: Area,
    demand: Demand,
    /// The first index within the block along each axis.
    to: Vec<AxisTarget>,
}

impl Stage {
    /// Divides a block into bands, given its `root` and `demand`; `None` if bands would not help.
    pub(crate) fn bands(&self, root: &Read, block: usize, demand: &Demand) -> Option<Vec<Band>> {
        let is_computed = |kind: &SourceKind| matches!(kind, SourceKind::Fused(_));
        // Files are read in one piece, and reshapes need flat ranges rather than bands.
        let prevents_bands = |kind: &SourceKind| matches!(kind, SourceKind::File { .. } | SourceKind::Reshaped { .. });
        let computed_elements = |demand: &Demand| {
            let fused_sources = (0..self.sources.len()).filter(|index| is_computed(&self.sources[*index].kind));
            fused_sources.map(|index| demand.volume(index)).sum::<usize>()
        };
        let area = area_of(&self.grid.spans(block));
        let nbytes = volume(&area).saturating_mul(self.sources.get(root.source as usize)?.dtype.nbytes());
        let unbanded_elements = computed_elements(demand);
        if unbanded_elements < volume(&area).saturating_mul(PASSES_MIN)
            || self.sources.iter().any(|source| prevents_bands(&source.kind))
        {
            return None;
        }
        let max_elements = unbanded_elements + unbanded_elements / RECOMPUTE_RATIO;
        let mut count = nbytes.div_ceil(BAND_BYTES);
        while count > 1 {
            let bands = self.split_into_bands(root, block, count)?;
            let is_covered = bands.iter().all(|band| demand.covers(&band.demand, &self.sources));
            if is_covered && bands.iter().map(|band| computed_elements(&band.demand)).sum::<usize>() <= max_elements {
                return Some(bands);
            }
            count /= 2;
        }
        None
    }

    /// About `count` bands along the block's first axis that is longer than 1; `None` if there is no such axis.
    fn split_into_bands(&self, root: &Read, block: usize, count: usize) -> Option<Vec<Band>> {
        let spans = self.grid.spans(block);
        let axis = spans.iter().position(|span| span.len > 1)?;
        let Span { start, len } = spans[axis];
        let width = len.div_ceil(count);
        let band = |from: usize| {
            let mut band_spans = spans.clone();
            band_spans[axis] = Span { start: start + from, len: width.min(len - from) };
            let area = area_of(&band_spans);
            let mut to = vec![AxisTarget::From(0); spans.len()];
            to[axis] = AxisTarget::From(from);
            Band { demand: Demand::of(&self.sources, [(root, area.clone())]), area, to }
        };
        Some((0..len).step_by(width).map(band).collect())
    }

    /// Computes a block band by band.
    ///
    /// # Errors
    /// If an input has the wrong dtype or shape, or an operation fails.
    pub(super) fn compute_banded(
        &self,
        root: &Read,
        block: usize,
        demand: &Demand,
        bands: &[Band],
        blocks: &mut InputBlocks,
    ) -> Result<Chunk, SourceError> {
        let loaded = Supply::load_inputs(&self.sources, &self.inputs, demand, blocks)?;
        let piece = |band: &Band| {
            stop_if_cancelled();
            let chunk = loaded.part(&band.demand)?.fetch(root, &band.area)?;
            Ok(Piece { chunk, to: band.to.clone() })
        };
        let pieces = bands.iter().map(piece).collect::<Result<Vec<Piece>, SourceError>>()?;
        let dtype = pieces.first().ok_or(KernelError::Program("a block has no bands"))?.chunk.dtype();
        Ok(assemble(dtype, &lens(&area_of(&self.grid.spans(block))), Scalar::new(false), &pieces)?)
    }
}
