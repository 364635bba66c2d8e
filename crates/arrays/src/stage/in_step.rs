//! Detects blockwise inputs, of which each task needs only the blocks at its own position, as in a chain of elementwise
//! operations. For these, the client need not enumerate the dependencies of a very large stage before it submits it.

use super::{Stage, StageOutput};
use crate::grid::Cuts;
use crate::source::{Read, SourceKind};

impl Stage {
    /// For each input, true if every task needs exactly the blocks with the same numbers as its own.
    pub(crate) fn inputs_in_step(&self) -> Vec<bool> {
        // Empty blocks are never needed.
        let is_full = |cuts: &Cuts| matches!(cuts, Cuts::Regular { len, .. } if *len > 0);
        let mut in_step = vec![self.grid.axes.iter().all(is_full); self.sources.len()];
        match &self.output {
            StageOutput::Store { root } => read_by(&mut in_step, root, true),
            StageOutput::Reduce(spec) => {
                spec.fused.operands.iter().for_each(|operand| read_by(&mut in_step, operand, true));
                spec.groups.iter().for_each(|groups| read_by(&mut in_step, &groups.labels, false));
            }
            StageOutput::Call(closure) => {
                let is_extended = closure.overlap.iter().any(|overlap| *overlap > 0);
                for (read, grid) in &closure.inputs {
                    read_by(&mut in_step, read, !is_extended && *grid == self.grid);
                }
            }
        }
        for (number, source) in self.sources.iter().enumerate().rev() {
            let keeps_places = matches!(source.kind, SourceKind::Fused(_)) && in_step[number];
            source.reads().iter().for_each(|read| read_by(&mut in_step, read, keeps_places));
        }
        let mut inputs_in_step = vec![false; self.inputs.len()];
        for (source, is_in_step) in self.sources.iter().zip(in_step) {
            if let SourceKind::Blocks { input } = source.kind
                && let Some(known) = self.inputs.get(input as usize)
            {
                inputs_in_step[input as usize] = is_in_step && !known.is_split && known.grid == self.grid;
            }
        }
        inputs_in_step
    }
}

/// Records a read of a source, which stays blockwise only if the read is.
fn read_by(in_step: &mut [bool], read: &Read, keeps_places: bool) {
    if let Some(source) = in_step.get_mut(read.source as usize) {
        *source &= keeps_places && read.view.is_none();
    }
}
