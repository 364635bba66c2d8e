//! Fast path of `assemble`: writes non-overlapping pieces sequentially, in a single pass over the block. This avoids
//! pre-filling the block, which costs half as much as the copy.

use std::iter::repeat_n;

use bytemuck::{Pod, cast, cast_slice, cast_vec};
use smallvec::SmallVec;

use super::{Along, Axis, Movable, Piece, Route, Target, append};
use crate::chunk::{Dims, dense_strides};
use crate::{Element, KernelError, Strides};

/// The most pieces for the fast path, which scans them linearly many times.
const PIECES_MAX: usize = 64;

/// A piece's buffer, strides and extent in the block.
struct Strand<'a, T> {
    source: &'a [T],
    steps: &'a [isize],
    starts: Dims,
    lens: &'a [usize],
}

/// A piece that intersects the current index of the outer axes: its number, and its source offset at that index.
type Member = (usize, isize);

struct Loom<'a, T> {
    shape: &'a [usize],
    /// The strides of the block.
    widths: Strides,
    fill: T,
    strands: SmallVec<[Strand<'a, T>; 4]>,
    target: Vec<T>,
}

/// Assembles the block in one pass. Returns `None` if pieces overlap, have index lists, or are transposed (a tiled copy
/// is then faster). The pieces must be validated and non-empty.
pub(super) fn woven<T: Element<Stored: Movable>>(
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
    let mut strands = SmallVec::new();
    let mut members: SmallVec<[Member; 4]> = SmallVec::new();
    for piece in pieces {
        let starts = piece.to.iter().map(|target| if let Target::From(start) = target { Some(*start) } else { None });
        let Some(starts) = starts.collect::<Option<Dims>>() else { return Ok(None) };
        let strand: Strand<'_, <T::Stored as Movable>::As> = Strand {
            source: cast_slice(piece.chunk.buffer::<T>()?),
            steps: piece.chunk.strides(),
            starts,
            lens: piece.chunk.shape(),
        };
        if strand.is_transposed() || strands.iter().any(|other| strand.overlaps(other)) {
            return Ok(None);
        }
        members.push((strands.len(), piece.chunk.offset() as isize));
        strands.push(strand);
    }
    let target = Vec::with_capacity(shape.iter().product());
    let mut loom = Loom { shape, widths: dense_strides(shape), fill: cast(fill), strands, target };
    loom.weave(0, &members);
    Ok(Some(cast_vec(loom.target)))
}

impl<T: Pod> Strand<'_, T> {
    fn overlaps(&self, other: &Strand<'_, T>) -> bool {
        (0..self.lens.len()).all(|axis| {
            let (start, other_start) = (self.starts[axis], other.starts[axis]);
            start < other_start + other.lens[axis] && other_start < start + self.lens[axis]
        })
    }

    fn is_transposed(&self) -> bool {
        let targets = dense_strides(self.lens);
        let axis =
            |at: usize| Axis { len: self.lens[at], from: Along::Step(self.steps[at]), to: Along::Step(targets[at]) };
        Route::new(0, 0, (0..self.lens.len()).map(axis)).is_tiled
    }
}

impl<T: Pod> Loom<'_, T> {
    /// Appends the sub-block at the current index of the axes before `axis`.
    fn weave(&mut self, axis: usize, members: &[Member]) {
        let (len, width) = (self.shape[axis], self.widths[axis] as usize);
        let mut place = 0;
        while place < len {
            // The set of active pieces is constant up to `end`.
            let mut end = len;
            let mut present: SmallVec<[Member; 4]> = SmallVec::new();
            for (number, first) in members {
                let strand = &self.strands[*number];
                let (start, stop) = (strand.starts[axis], strand.starts[axis] + strand.lens[axis]);
                if start > place {
                    end = end.min(start);
                } else if stop > place {
                    end = end.min(stop);
                    present.push((*number, first + (place - start) as isize * strand.steps[axis]));
                }
            }
            match present[..] {
                [] => self.target.extend(repeat_n(self.fill, (end - place) * width)),
                [(number, first)] if self.strands[number].lens[axis + 1..] == self.shape[axis + 1..] => {
                    self.append(number, first, axis, end - place);
                }
                _ => {
                    for _ in place..end {
                        self.weave(axis + 1, &present);
                        for (number, first) in &mut present {
                            *first += self.strands[*number].steps[axis];
                        }
                    }
                }
            }
            place = end;
        }
    }

    /// Appends `len` elements of a piece along `axis`, each with all of the inner axes.
    fn append(&mut self, number: usize, first: isize, axis: usize, len: usize) {
        let strand = &self.strands[number];
        let along =
            |at: usize, len| Axis { len, from: Along::Step(strand.steps[at]), to: Along::Step(self.widths[at]) };
        if axis + 1 == self.shape.len() {
            append(strand.source, first, &mut self.target, &[along(axis, len)]);
            return;
        }
        let inner = (axis + 1..self.shape.len()).map(|at| along(at, self.shape[at]));
        let route = Route::new(first as usize, 0, [along(axis, len)].into_iter().chain(inner));
        append(strand.source, route.from, &mut self.target, &route.axes);
    }
}
