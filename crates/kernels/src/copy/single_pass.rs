//! Fast path of `assemble`: writes non-overlapping pieces sequentially, in a single pass over the block. This avoids
//! pre-filling the block, which costs half as much as the copy.

use std::iter::repeat_n;

use bytemuck::{Pod, cast, cast_slice, cast_vec};
use smallvec::SmallVec;

use super::{AxisOffsets, AxisTarget, BitCopy, CopyAxis, CopyPlan, Piece, append};
use crate::chunk::{Dims, dense_strides};
use crate::{Element, KernelError, Strides};

/// The most pieces for the fast path, which scans them linearly many times.
const PIECES_MAX: usize = 64;

/// A piece's buffer, strides and extent in the block.
struct PieceLayout<'a, T> {
    source: &'a [T],
    strides: &'a [isize],
    starts: Dims,
    lens: &'a [usize],
}

/// A piece that intersects the current index of the outer axes: its position in `layouts`, and its source offset there.
type ActivePiece = (usize, isize);

struct BlockWriter<'a, T> {
    shape: &'a [usize],
    /// The strides of the block.
    block_strides: Strides,
    fill: T,
    layouts: SmallVec<PieceLayout<'a, T>, 4>,
    target: Vec<T>,
}

/// Assembles the block in one pass. Returns `None` if pieces overlap, have index lists, or are transposed (a tiled copy
/// is then faster). The pieces must be validated and non-empty.
pub(super) fn assemble_single_pass<T: Element<Stored: BitCopy>>(
    shape: &[usize],
    fill: T::Stored,
    pieces: &[&Piece],
) -> Result<Option<Vec<T::Stored>>, KernelError> {
    if shape.is_empty() || pieces.len() > PIECES_MAX {
        return Ok(None);
    }
    if shape.contains(&0) {
        // An empty axis has a non-zero stride, so the code below would write fill values for the outer axes.
        return Ok(Some(Vec::new()));
    }
    let mut layouts = SmallVec::new();
    let mut active: SmallVec<ActivePiece, 4> = SmallVec::new();
    for piece in pieces {
        let starts =
            piece.to.iter().map(|target| if let AxisTarget::From(start) = target { Some(*start) } else { None });
        let Some(starts) = starts.collect::<Option<Dims>>() else { return Ok(None) };
        let layout: PieceLayout<'_, <T::Stored as BitCopy>::As> = PieceLayout {
            source: cast_slice(piece.chunk.buffer::<T>()?),
            strides: piece.chunk.strides(),
            starts,
            lens: piece.chunk.shape(),
        };
        if layout.is_transposed() || layouts.iter().any(|other| layout.overlaps(other)) {
            return Ok(None);
        }
        active.push((layouts.len(), piece.chunk.offset() as isize));
        layouts.push(layout);
    }
    let target = Vec::with_capacity(shape.iter().product());
    let mut writer = BlockWriter { shape, block_strides: dense_strides(shape), fill: cast(fill), layouts, target };
    writer.write_axis(0, &active);
    Ok(Some(cast_vec(writer.target)))
}

impl<T: Pod> PieceLayout<'_, T> {
    fn overlaps(&self, other: &PieceLayout<'_, T>) -> bool {
        (0..self.lens.len()).all(|axis| {
            let (start, other_start) = (self.starts[axis], other.starts[axis]);
            start < other_start + other.lens[axis] && other_start < start + self.lens[axis]
        })
    }

    fn is_transposed(&self) -> bool {
        let target_strides = dense_strides(self.lens);
        let axis = |inner_axis: usize| CopyAxis {
            len: self.lens[inner_axis],
            from: AxisOffsets::Stride(self.strides[inner_axis]),
            to: AxisOffsets::Stride(target_strides[inner_axis]),
        };
        CopyPlan::new(0, 0, (0..self.lens.len()).map(axis)).is_tiled
    }
}

impl<T: Pod> BlockWriter<'_, T> {
    /// Appends the sub-block at the current index of the axes before `axis`.
    fn write_axis(&mut self, axis: usize, active: &[ActivePiece]) {
        let (len, width) = (self.shape[axis], self.block_strides[axis] as usize);
        let mut index = 0;
        while index < len {
            // The set of active pieces is constant up to `end`.
            let mut end = len;
            let mut intersecting: SmallVec<ActivePiece, 4> = SmallVec::new();
            for (piece_index, first) in active {
                let layout = &self.layouts[*piece_index];
                let (start, stop) = (layout.starts[axis], layout.starts[axis] + layout.lens[axis]);
                if start > index {
                    end = end.min(start);
                } else if stop > index {
                    end = end.min(stop);
                    intersecting.push((*piece_index, first + (index - start) as isize * layout.strides[axis]));
                }
            }
            match intersecting[..] {
                [] => self.target.extend(repeat_n(self.fill, (end - index) * width)),
                [(piece_index, first)] if self.layouts[piece_index].lens[axis + 1..] == self.shape[axis + 1..] => {
                    self.append(piece_index, first, axis, end - index);
                }
                _ => {
                    for _ in index..end {
                        self.write_axis(axis + 1, &intersecting);
                        for (piece_index, first) in &mut intersecting {
                            *first += self.layouts[*piece_index].strides[axis];
                        }
                    }
                }
            }
            index = end;
        }
    }

    /// Appends `len` elements of a piece along `axis`, each with all of the inner axes.
    fn append(&mut self, piece_index: usize, first: isize, axis: usize, len: usize) {
        let layout = &self.layouts[piece_index];
        let copy_axis = |inner_axis: usize, len| CopyAxis {
            len,
            from: AxisOffsets::Stride(layout.strides[inner_axis]),
            to: AxisOffsets::Stride(self.block_strides[inner_axis]),
        };
        if axis + 1 == self.shape.len() {
            append(layout.source, first, &mut self.target, &[copy_axis(axis, len)]);
            return;
        }
        let inner = (axis + 1..self.shape.len()).map(|inner_axis| copy_axis(inner_axis, self.shape[inner_axis]));
        let plan = CopyPlan::new(first as usize, 0, [copy_axis(axis, len)].into_iter().chain(inner));
        append(layout.source, plan.from, &mut self.target, &plan.axes);
    }
}
