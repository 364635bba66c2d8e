//! Detects blockwise inputs, of which each task needs only the blocks at its own position, as in a chain of elementwise
//! operations. For these, the client need not enumerate the dependencies of a very large stage before it submits it.

use super::{Stage, StageOutput};
use crate::grid::Cuts;
use crate::source::{Read, SourceKind};

impl Stage {
    /// For each input, true if every task needs exactly the blocks with the same numbers as its own.
    pub(crate) fn blockwise_inputs(&self) -> Vec<bool> {
        // Empty blocks are never needed.
        let is_non_empty = |chunks: &Cuts| matches!(chunks, Cuts::Regular { len, .. } if *len > 0);
        let mut blockwise = vec![self.grid.axes.iter().all(is_non_empty); self.sources.len()];
        match &self.output {
            StageOutput::Store { root } => record_read(&mut blockwise, root, true),
            StageOutput::Reduce(spec) => {
                spec.fused.operands.iter().for_each(|operand| record_read(&mut blockwise, operand, true));
                spec.groups.iter().for_each(|groups| record_read(&mut blockwise, &groups.labels, false));
            }
            StageOutput::Call(closure) => {
                let is_extended = closure.overlap.iter().any(|overlap| *overlap > 0);
                for (read, grid) in &closure.inputs {
                    record_read(&mut blockwise, read, !is_extended && *grid == self.grid);
                }
            }
        }
        for (index, source) in self.sources.iter().enumerate().rev() {
            let is_elementwise = matches!(source.kind, SourceKind::Fused(_)) && blockwise[index];
            source.reads().iter().for_each(|read| record_read(&mut blockwise, read, is_elementwise));
        }
        let mut blockwise_inputs = vec![false; self.inputs.len()];
        for (source, is_blockwise) in self.sources.iter().zip(blockwise) {
            if let SourceKind::Blocks { input } = source.kind
                && let Some(stage_input) = self.inputs.get(input as usize)
            {
                blockwise_inputs[input as usize] =
                    is_blockwise && !stage_input.is_split && stage_input.grid == self.grid;
            }
        }
        blockwise_inputs
    }
}

/// Records a read of a source, which stays blockwise only if the read is.
fn record_read(blockwise: &mut [bool], read: &Read, is_elementwise: bool) {
    if let Some(source) = blockwise.get_mut(read.source as usize) {
        *source &= is_elementwise && read.view.is_none();
    }
}
