//! Padding (`pad`) and circular shifts (`roll`), expressed as index maps.

use std::sync::Arc;

use starling_kernels::{DType, Element, Scalar};

use crate::axis_map::{AxisMap, AxisRun};
use crate::error::BuildError;
use crate::grid::{Cuts, Grid};
use crate::node::Node;
use crate::node::rechunk::{gather_node, gather_with_fill, rechunk_node};
use crate::sizes::{limit_block_size, max_grown_len};

/// How [`pad`](crate::Array::pad) fills the padding. The examples pad `1 2 3` on both sides.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum PadMode {
    /// One value, converted to the type of the array: `0 0 1 2 3 0 0`.
    Constant(Scalar),
    /// The element at the edge: `1 1 1 2 3 3 3`.
    Edge,
    /// A reflection that does not repeat the edge: `3 2 1 2 3 2 1`.
    Reflect,
    /// A reflection that repeats the edge: `2 1 1 2 3 3 2`.
    Symmetric,
    /// The elements from the other end: `2 3 1 2 3 1 2`.
    Wrap,
}

impl PadMode {
    /// Pads with a constant.
    pub fn constant<T: Element>(value: T) -> PadMode {
        PadMode::Constant(Scalar::new(value))
    }

    /// The fill value for padding that has no source index.
    fn fill(self, dtype: DType) -> Scalar {
        match self {
            PadMode::Constant(value) => value.cast(dtype),
            _ => Scalar::new(false).cast(dtype),
        }
    }

    /// For an index outside a non-empty axis: its source index and step, and the length of the run with that step.
    fn run_at(self, index: isize, len: usize) -> (Option<(usize, isize)>, usize) {
        let wrap_index = |period: usize| index.rem_euclid(period as isize) as usize;
        match self {
            PadMode::Constant(_) => (None, usize::MAX),
            PadMode::Reflect if len > 1 => {
                // One period runs forward to the last element, then backward to the second.
                let (last_index, index) = (len - 1, wrap_index(2 * (len - 1)));
                if index < last_index {
                    (Some((index, 1)), last_index - index)
                } else {
                    (Some((2 * last_index - index, -1)), 2 * last_index - index)
                }
            }
            PadMode::Edge | PadMode::Reflect => (Some((if index < 0 { 0 } else { len - 1 }, 0)), usize::MAX),
            PadMode::Symmetric => {
                let index = wrap_index(2 * len);
                if index < len {
                    (Some((index, 1)), len - index)
                } else {
                    (Some((2 * len - 1 - index, -1)), 2 * len - index)
                }
            }
            PadMode::Wrap => (Some((wrap_index(len), 1)), len - wrap_index(len)),
        }
    }

    /// The source runs for `count` padding elements of an axis of length `len`.
    fn runs(self, mut index: isize, count: usize, len: usize) -> Vec<AxisRun> {
        let mut runs = Vec::new();
        let mut remaining = count;
        while remaining > 0 {
            let (from, max_len) = self.run_at(index, len);
            let run = AxisRun { len: max_len.min(remaining), from };
            remaining -= run.len;
            index += run.len as isize;
            runs.push(run);
        }
        runs
    }
}

/// Pads each axis by `(before, after)` elements.
pub(crate) fn pad_node(node: &Arc<Node>, widths: &[(usize, usize)], mode: PadMode) -> Result<Node, BuildError> {
    let shape = node.shape();
    if widths.len() != shape.len() {
        let axes = shape.len();
        return Err(BuildError::Shape(format!("{} widths do not fit the shape {shape:?}: pass {axes}", widths.len())));
    }
    let is_constant = matches!(mode, PadMode::Constant(_));
    let mut maps = Vec::with_capacity(shape.len());
    for (axis, ((before, after), len)) in widths.iter().zip(&shape).enumerate() {
        if (*before, *after) == (0, 0) {
            maps.push(AxisMap::Same);
            continue;
        }
        if *len == 0 && !is_constant {
            return Err(BuildError::Shape(format!("axis {axis} has no elements to repeat: pad it with a constant")));
        }
        let mut runs = mode.runs(-(*before as isize), *before, *len);
        if *len > 0 {
            runs.push(AxisRun { len: *len, from: Some((0, 1)) });
        }
        runs.extend(mode.runs(*len as isize, *after, *len));
        maps.push(AxisMap::Runs(runs.into()));
    }
    let chunks =
        node.grid.axes.iter().zip(widths).map(|(chunks, (before, after))| padded_chunks(chunks, *before, *after));
    let grid = limit_block_size(Grid { axes: chunks.collect() }, &[], max_grown_len(&node.grid, node.dtype));
    Ok(gather_with_fill(node, maps, mode.fill(node.dtype), grid))
}

/// Pads each axis by `depth` on both sides without adding blocks: the first and last block grow.
pub(crate) fn pad_edge_blocks(node: &Arc<Node>, depth: &[usize], mode: PadMode) -> Result<Node, BuildError> {
    let widths: Vec<_> = depth.iter().map(|depth| (*depth, *depth)).collect();
    let padded = pad_node(node, &widths, mode)?;
    let padded_axes = node
        .grid
        .axes
        .iter()
        .zip(depth)
        .map(|(chunks, depth)| Cuts::of_lengths(extend_edge_lengths(chunks, *depth, *depth)));
    Ok(Node { grid: Grid { axes: padded_axes.collect() }, ..padded })
}

/// The block lengths, with `before` added to the first block and `after` to the last.
fn extend_edge_lengths(chunks: &Cuts, before: usize, after: usize) -> Vec<usize> {
    let last = chunks.count() - 1;
    let padding =
        |block_index: usize| usize::from(block_index == 0) * before + usize::from(block_index == last) * after;
    (0..=last).map(|block_index| chunks.span(block_index).len + padding(block_index)).collect()
}

/// The chunks of a padded axis. Short padding is merged into the edge blocks.
fn padded_chunks(chunks: &Cuts, before: usize, after: usize) -> Cuts {
    if (before, after) == (0, 0) {
        return chunks.clone();
    }
    // Splits the padding into the part that joins the edge block and the part that becomes a new block.
    let split_padding = |block: usize, count: usize| {
        if chunks.span(block).len + count <= 2 * chunks.longest() { (count, 0) } else { (0, count) }
    };
    let ((before, new_block_before), (after, new_block_after)) =
        (split_padding(0, before), split_padding(chunks.count() - 1, after));
    let lengths =
        std::iter::once(new_block_before).chain(extend_edge_lengths(chunks, before, after)).chain([new_block_after]);
    Cuts::of_lengths(lengths.filter(|len| *len > 0))
}

/// Shifts the elements circularly along an axis.
pub(super) fn roll_node(node: &Arc<Node>, shift: isize, axis: usize) -> Node {
    let len = node.grid.axes[axis].len();
    let shift = if len == 0 { 0 } else { shift.rem_euclid(len as isize) as usize };
    if shift == 0 {
        return rechunk_node(node, node.grid.clone());
    }
    let wrapped_tail = AxisRun { len: shift, from: Some((len - shift, 1)) };
    let shifted_head = AxisRun { len: len - shift, from: Some((0, 1)) };
    let mut maps = vec![AxisMap::Same; node.grid.axes.len()];
    maps[axis] = AxisMap::Runs([wrapped_tail, shifted_head].into());
    gather_node(node, maps, node.grid.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_matches_numpy() {
        // `numpy.pad([1, 2, 3], 5)`, without the three original elements.
        let padding = |mode: PadMode| {
            let runs = mode.runs(-5, 5, 3).into_iter().chain(mode.runs(3, 5, 3));
            let value = |run: AxisRun, offset: usize| {
                run.from.map_or(0, |(start, step)| start.wrapping_add_signed(step * offset as isize) + 1)
            };
            runs.flat_map(|run| (0..run.len).map(move |offset| value(run, offset))).collect::<Vec<usize>>()
        };
        assert_eq!(padding(PadMode::constant(0)), [0; 10]);
        assert_eq!(padding(PadMode::Edge), [1, 1, 1, 1, 1, 3, 3, 3, 3, 3]);
        assert_eq!(padding(PadMode::Reflect), [2, 1, 2, 3, 2, 2, 1, 2, 3, 2]);
        assert_eq!(padding(PadMode::Symmetric), [2, 3, 3, 2, 1, 3, 2, 1, 1, 2]);
        assert_eq!(padding(PadMode::Wrap), [2, 3, 1, 2, 3, 1, 2, 3, 1, 2]);
        assert_eq!(PadMode::Reflect.runs(-2, 2, 1), [AxisRun { len: 2, from: Some((0, 0)) }]);
    }

    #[test]
    fn short_padding_joins_the_edge_blocks() {
        assert_eq!(padded_chunks(&Cuts::regular(9, 4), 1, 1), Cuts::of_lengths([5, 4, 2]));
        assert_eq!(padded_chunks(&Cuts::regular(8, 4), 9, 0), Cuts::of_lengths([9, 4, 4]));
        assert_eq!(padded_chunks(&Cuts::whole(0), 3, 0), Cuts::whole(3));
    }
}
