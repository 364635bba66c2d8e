//! Detects pass-through blocks, which need no task because they equal an input block. They occur when arrays are
//! concatenated or sliced at block boundaries.

use super::{Stage, StageOutput};
use crate::grid::Span;
use crate::source::SourceKind;
use crate::source::selection::{AxisSelection, area_of, to_base};

impl Stage {
    /// True if a task would return its only input unchanged.
    pub(crate) fn is_pass_through(&self, task: usize) -> bool {
        let StageOutput::Store { root } = &self.output else { return false };
        let (mut read, mut area) = (root, area_of(&self.grid.spans(task)));
        loop {
            if let Some(view) = &read.view {
                let is_in_order = |(index, axis): (usize, Option<u8>)| axis == Some(index as u8);
                let mut axes = view.axes.iter().map(|axis| axis.axis).enumerate();
                if view.axes.len() != area.len() || !axes.all(is_in_order) {
                    return false;
                }
                area = to_base(view, &area);
            }
            match self.sources.get(read.source as usize).map(|source| &source.kind) {
                Some(SourceKind::Blocks { input }) => {
                    let Some(input) = self.inputs.get(*input as usize).filter(|input| !input.is_split) else {
                        return false;
                    };
                    return area.iter().zip(&input.grid.axes).all(|(indices, chunks)| {
                        let parts = indices.parts(chunks);
                        let [part] = parts.as_slice() else { return false };
                        part.from == AxisSelection::of_span(Span { start: 0, ..chunks.span(part.block) })
                    });
                }
                Some(SourceKind::Arranged { input, axes, .. }) => {
                    for (indices, origin) in area.iter_mut().zip(axes) {
                        let (mapped, gaps) = indices.map_through(origin);
                        if gaps.is_some() {
                            return false;
                        }
                        *indices = mapped;
                    }
                    read = input;
                }
                Some(SourceKind::Concat { inputs, axis, cuts: chunks }) => {
                    let Some(indices) = area.get_mut(usize::from(*axis)) else { return false };
                    let parts = indices.parts(chunks);
                    let [part] = parts.as_slice() else { return false };
                    let Some(input) = inputs.get(part.block) else { return false };
                    *indices = part.from.clone();
                    read = input;
                }
                _ => return false,
            }
        }
    }
}
