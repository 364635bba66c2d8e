//! Blocks from pieces that do not overlap, written once, from the first element to the last one. This saves filling the
//! memory before, which takes as long as half of the copy.

use std::iter::repeat_n;

use bytemuck::{Pod, cast, cast_slice, cast_vec};
use smallvec::SmallVec;

use super::{Along, Axis, Movable, Piece, Route, Target, append};
use crate::chunk::{Dims, dense_strides};
use crate::{Element, KernelError, Strides};

/// The most pieces that are looked through again and again.
const PIECES_MAX: usize = 64;

/// A piece in the block.
struct Strand<'a, T> {
    source: &'a [T],
    steps: &'a [isize],
    starts: Dims,
    lens: &'a [usize],
}

/// A piece that has elements at the current index of the outer axes, and the position of the first of them.
type Member = (usize, isize);

struct Loom<'a, T> {
    shape: &'a [usize],
    /// The number of elements between neighbours of each axis of the block.
    widths: Strides,
    fill: T,
    strands: SmallVec<[Strand<'a, T>; 4]>,
    target: Vec<T>,
}

/// The elements of a block; `None` if the pieces overlap or have lists of indices, or if a piece is transposed and so
/// better copied in tiles. The pieces were checked, and none is empty.
pub(super) fn woven<T: Element<Stored: Movable>>(
    shape: &[usize],
    fill: T::Stored,
    pieces: &[&Piece],
) -> Result<Option<Vec<T::Stored>>, KernelError> {
    if shape.is_empty() || pieces.len() > PIECES_MAX {
        return Ok(None);
    }
    if shape.contains(&0) {
        // The steps over an empty axis are not 0, so that the axes before it would be filled.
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
    /// Appends everything at the current index of the axes before `axis`.
    fn weave(&mut self, axis: usize, members: &[Member]) {
        let (len, width) = (self.shape[axis], self.widths[axis] as usize);
        let mut place = 0;
        while place < len {
            // Up to `end` the same pieces have elements.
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
