//! The block grid of an array, which Dask calls its `chunks`.

use std::iter::repeat_n;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use starling_kernels::Dims;

/// A contiguous range of indices along an axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Span {
    /// The first index.
    pub start: usize,
    /// The number of indices.
    pub len: usize,
}

/// The chunks of one axis: its block boundaries, like one entry of Dask's `chunks`. An empty axis has one empty block.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cuts {
    /// Blocks of equal length, except that the last may be shorter. This takes constant memory.
    Regular {
        /// The length of the axis.
        len: usize,
        /// The length of a block, at least 1.
        block: usize,
    },
    /// The start of each block, followed by the length of the axis.
    Irregular(Arc<[usize]>),
}

impl Cuts {
    /// Blocks of `block` elements; 0 stands for the whole axis.
    pub fn regular(len: usize, block: usize) -> Cuts {
        let block = if block == 0 { len } else { block.min(len) };
        Cuts::Regular { len, block: block.max(1) }
    }

    /// One block.
    pub fn whole(len: usize) -> Cuts {
        Cuts::regular(len, len)
    }

    /// Blocks of these lengths.
    pub fn of_lengths(lengths: impl IntoIterator<Item = usize>) -> Cuts {
        let mut starts = vec![0];
        let mut end = 0;
        for len in lengths {
            end += len;
            starts.push(end);
        }
        if starts.len() == 1 {
            starts.push(0);
        }
        let block = starts[1];
        let is_regular = block > 0 && starts.windows(2).rev().skip(1).all(|pair| pair[1] - pair[0] == block);
        if is_regular && end > starts[starts.len() - 2] && end - starts[starts.len() - 2] <= block {
            return Cuts::regular(end, block);
        }
        Cuts::Irregular(starts.into())
    }

    /// The length of the axis.
    pub fn len(&self) -> usize {
        match self {
            Cuts::Regular { len, .. } => *len,
            Cuts::Irregular(starts) => starts.last().copied().unwrap_or_default(),
        }
    }

    /// True if the axis has no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of blocks, at least 1.
    pub fn count(&self) -> usize {
        match self {
            Cuts::Regular { len, block } => len.div_ceil(*block).max(1),
            Cuts::Irregular(starts) => starts.len().saturating_sub(1).max(1),
        }
    }

    /// The indices of a block. A block that does not exist is empty.
    pub fn span(&self, block_index: usize) -> Span {
        match self {
            Cuts::Regular { len, block } => {
                let start = block_index.saturating_mul(*block).min(*len);
                Span { start, len: (*len - start).min(*block) }
            }
            Cuts::Irregular(starts) => {
                let boundary = |block_index: usize| starts.get(block_index).copied().unwrap_or_else(|| self.len());
                Span { start: boundary(block_index), len: boundary(block_index + 1) - boundary(block_index) }
            }
        }
    }

    /// The index of the block that contains this element index.
    pub fn block_of(&self, index: usize) -> usize {
        match self {
            Cuts::Regular { block, .. } => index / block,
            Cuts::Irregular(starts) => starts.partition_point(|start| *start <= index).saturating_sub(1),
        }
    }

    /// The indices of the blocks that overlap a span.
    pub fn overlapping(&self, span: Span) -> Range<usize> {
        if span.len == 0 {
            let first = self.block_of(span.start).min(self.count() - 1);
            return first..first;
        }
        self.block_of(span.start)..self.block_of(span.start + span.len - 1) + 1
    }

    /// The length of the longest block.
    pub fn longest(&self) -> usize {
        match self {
            Cuts::Regular { len, block } => *block.min(len),
            Cuts::Irregular(starts) => starts.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default(),
        }
    }
}

/// The block grid of an array: the block boundaries along each axis. Blocks are numbered in C order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grid {
    /// The block boundaries along each axis.
    pub axes: SmallVec<Cuts, 4>,
}

/// A rectangular region: one span per axis.
pub type Spans = SmallVec<Span, 4>;

impl Grid {
    /// One block of this shape.
    pub fn whole(shape: &[usize]) -> Grid {
        Grid { axes: shape.iter().map(|len| Cuts::whole(*len)).collect() }
    }

    /// Blocks of this shape. The last one of each axis may be shorter; 0 stands for the whole axis.
    pub fn regular(shape: &[usize], block: &[usize]) -> Grid {
        Grid { axes: shape.iter().zip(block).map(|(len, block)| Cuts::regular(*len, *block)).collect() }
    }

    /// The shape of the array.
    pub fn shape(&self) -> Dims {
        self.axes.iter().map(Cuts::len).collect()
    }

    /// The number of blocks along each axis.
    pub fn counts(&self) -> Dims {
        self.axes.iter().map(Cuts::count).collect()
    }

    /// The number of blocks.
    pub fn count(&self) -> usize {
        self.axes.iter().map(Cuts::count).product()
    }

    /// The position of a block along each axis.
    pub fn position(&self, mut block_index: usize) -> Dims {
        let mut position = Dims::from_iter(repeat_n(0, self.axes.len()));
        for (axis, chunks) in self.axes.iter().enumerate().rev() {
            position[axis] = block_index % chunks.count();
            block_index /= chunks.count();
        }
        position
    }

    /// The flat index of the block at this position.
    pub fn number(&self, position: &[usize]) -> usize {
        self.axes
            .iter()
            .zip(position)
            .fold(0, |block_index, (chunks, block_position)| block_index * chunks.count() + block_position)
    }

    /// The indices of a block.
    pub fn spans(&self, block_index: usize) -> Spans {
        self.axes
            .iter()
            .zip(self.position(block_index))
            .map(|(chunks, block_position)| chunks.span(block_position))
            .collect()
    }

    /// The largest number of elements in a block.
    pub fn largest(&self) -> usize {
        self.axes.iter().map(Cuts::longest).product()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regular_and_irregular_cuts_have_the_same_blocks() {
        for (len, block) in [(10, 3), (9, 3), (1, 1), (5, 8), (0, 4)] {
            let regular = Cuts::regular(len, block);
            let lengths: Vec<usize> = (0..regular.count()).map(|block_index| regular.span(block_index).len).collect();
            let starts: Vec<usize> =
                (0..=lengths.len()).map(|block_position| lengths[..block_position].iter().sum()).collect();
            let irregular = Cuts::Irregular(starts.into());
            assert_eq!((irregular.len(), irregular.count()), (len, regular.count()));
            for block_index in 0..regular.count() {
                assert_eq!(irregular.span(block_index), regular.span(block_index));
            }
            for index in 0..len {
                assert_eq!(irregular.block_of(index), regular.block_of(index));
            }
            assert_eq!(Cuts::of_lengths(lengths).count(), regular.count());
        }
        assert_eq!(Cuts::of_lengths([3, 3, 1]), Cuts::regular(7, 3));
        assert!(matches!(Cuts::of_lengths([3, 1, 3]), Cuts::Irregular(_)));
    }

    #[test]
    fn blocks_are_numbered_in_c_order() {
        let grid = Grid::regular(&[5, 4], &[2, 3]);
        assert_eq!((grid.count(), grid.counts().as_slice()), (6, &[3, 2][..]));
        for block_index in 0..grid.count() {
            assert_eq!(grid.number(&grid.position(block_index)), block_index);
        }
        assert_eq!(grid.spans(5).as_slice(), [Span { start: 4, len: 1 }, Span { start: 3, len: 1 }]);
        assert_eq!(grid.axes[0].overlapping(Span { start: 1, len: 2 }), 0..2);
        assert_eq!(Grid::whole(&[]).count(), 1);
    }
}
