//! Strided copies: making a view contiguous, assembling a block from pieces, and `take` along an axis.
//!
//! Elements are copied as raw bits, so dtypes of the same size and alignment share their loops.

mod single_pass;

use std::iter::repeat_n;
use std::sync::Arc;

use bytemuck::{Pod, cast_slice, cast_slice_mut, cast_vec};
use smallvec::SmallVec;

use self::single_pass::assemble_single_pass;
use crate::chunk::dense_strides;
use crate::{Chunk, Complex32, Complex64, DType, Dims, Element, KernelError, Scalar, with_element};

/// The destination indices of a piece along one axis of the block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AxisTarget {
    /// Consecutive indices, starting at this one.
    From(usize),
    /// One index per element of the piece. If an index is repeated, the last element wins.
    List(Arc<[usize]>),
}

/// A chunk and its destination in the block being assembled.
#[derive(Clone, Debug)]
pub struct Piece {
    /// The elements.
    pub chunk: Chunk,
    /// The destination indices along each axis.
    pub to: Vec<AxisTarget>,
}

/// Maps a stored type to the type of the same size and alignment that it is copied as.
pub(crate) trait BitCopy: Pod {
    type As: Pod;
}

macro_rules! impl_bit_copy {
    ($($stored:ty => $bits:ty),*) => {
        $(impl BitCopy for $stored {
            type As = $bits;
        })*
    };
}

impl_bit_copy!(u8 => u8, u16 => u16, u32 => u32, u64 => u64, i8 => u8, i16 => u16, i32 => u32, i64 => u64);
impl_bit_copy!(f32 => u32, f64 => u64, Complex32 => Complex32, Complex64 => Complex64);

/// Maps the indices along one axis to element offsets, relative to index 0.
#[derive(Clone, Copy, Debug)]
enum AxisOffsets<'a> {
    /// A constant stride.
    Stride(isize),
    /// A list of indices, and the stride of the axis that they index.
    List(&'a [usize], isize),
}

impl AxisOffsets<'_> {
    #[inline(always)]
    fn at(self, index: usize) -> isize {
        match self {
            AxisOffsets::Stride(stride) => index as isize * stride,
            AxisOffsets::List(indices, stride) => indices[index] as isize * stride,
        }
    }
}

/// One axis of a copy, with its source and destination offsets.
#[derive(Clone, Copy, Debug)]
struct CopyAxis<'a> {
    len: usize,
    from: AxisOffsets<'a>,
    to: AxisOffsets<'a>,
}

impl CopyAxis<'_> {
    /// The source and destination strides, unless one side is an index list.
    fn strides(self) -> Option<(isize, isize)> {
        match (self.from, self.to) {
            (AxisOffsets::Stride(from), AxisOffsets::Stride(to)) => Some((from, to)),
            _ => None,
        }
    }
}

/// The loop nest of a copy: start offsets and axes, outermost first. No axis is empty.
struct CopyPlan<'a> {
    from: isize,
    to: isize,
    axes: SmallVec<CopyAxis<'a>, 4>,
    /// True if the last two axes are copied in tiles, because the source is transposed relative to the destination.
    is_tiled: bool,
}

impl<'a> CopyPlan<'a> {
    /// Coalesces contiguous axes, and drops axes of length 1.
    fn new(from: usize, to: usize, axes: impl IntoIterator<Item = CopyAxis<'a>>) -> CopyPlan<'a> {
        let mut plan = CopyPlan { from: from as isize, to: to as isize, axes: SmallVec::new(), is_tiled: false };
        for axis in axes {
            if axis.len == 1 {
                plan.from += axis.from.at(0);
                plan.to += axis.to.at(0);
                continue;
            }
            let len = axis.len as isize;
            let coalesced = plan.axes.last_mut().filter(|outer| {
                outer.strides().zip(axis.strides()).is_some_and(|(outer, axis)| outer == (axis.0 * len, axis.1 * len))
            });
            match coalesced {
                Some(outer) => *outer = CopyAxis { len: outer.len * axis.len, ..axis },
                None => plan.axes.push(axis),
            }
        }
        plan.enable_tiling();
        plan
    }

    /// Enables tiling if an outer axis has a smaller source stride than the last axis, and makes it the second to last.
    fn enable_tiling(&mut self) {
        let stride =
            |axis: &CopyAxis<'_>| axis.strides().map(|(from, _)| from.unsigned_abs()).filter(|stride| *stride > 0);
        let Some((last, outer)) = self.axes.split_last() else { return };
        let densest = (0..outer.len())
            .filter(|position| stride(&outer[*position]).is_some())
            .min_by_key(|position| stride(&outer[*position]));
        if let (Some(densest), Some(last_stride)) = (densest, stride(last))
            && stride(&outer[densest]) < Some(last_stride)
        {
            let axis = self.axes.remove(densest);
            self.axes.insert(self.axes.len() - 1, axis);
            self.is_tiled = true;
        }
    }

    /// Copies the elements to their offsets in `target`.
    fn copy_into<T: Pod>(&self, source: &[T], target: &mut [T]) {
        let mut tile = if self.is_tiled { vec![[T::zeroed(); TILE]; TILE] } else { Vec::new() };
        copy_into(source, self.from, target, self.to, &self.axes, &mut tile);
    }

    /// Copies the elements into a new vector. The destination must be contiguous and fully covered.
    fn gather<T: Pod>(&self, source: &[T], count: usize) -> Vec<T> {
        if self.is_tiled {
            let mut target = vec![T::zeroed(); count];
            self.copy_into(source, &mut target);
            return target;
        }
        let mut target = Vec::with_capacity(count);
        append(source, self.from, &mut target, &self.axes);
        target
    }
}

/// Copies the elements to their offsets in `target`. If `tile` is not empty, it buffers the last two axes.
fn copy_into<T: Pod>(
    source: &[T],
    from: isize,
    target: &mut [T],
    to: isize,
    axes: &[CopyAxis<'_>],
    tile: &mut [[T; TILE]],
) {
    match axes {
        [] => target[to as usize] = source[from as usize],
        [row] => copy_row(source, from, target, to, *row),
        [outer, row] if !tile.is_empty() => copy_tiled(source, from, target, to, [*outer, *row], tile),
        [outer, inner @ ..] => {
            for position in 0..outer.len {
                copy_into(source, from + outer.from.at(position), target, to + outer.to.at(position), inner, tile);
            }
        }
    }
}

fn copy_row<T: Pod>(source: &[T], from: isize, target: &mut [T], to: isize, row: CopyAxis<'_>) {
    let (start, first) = (from as usize, to as usize);
    match row.strides() {
        Some((1, 1)) => target[first..first + row.len].copy_from_slice(&source[start..start + row.len]),
        Some((0, 1)) => target[first..first + row.len].fill(source[start]),
        Some((stride, 1)) => {
            for (position, element) in target[first..first + row.len].iter_mut().enumerate() {
                *element = source[(from + position as isize * stride) as usize];
            }
        }
        _ => {
            for position in 0..row.len {
                target[(to + row.to.at(position)) as usize] = source[(from + row.from.at(position)) as usize];
            }
        }
    }
}

/// The side of a tile, in elements.
const TILE: usize = 64;

/// Cache-blocked transpose. Each tile is read in source order and written in destination order, so both sides use full
/// cache lines even if their rows map to the same cache sets.
fn copy_tiled<T: Pod>(
    source: &[T],
    from: isize,
    target: &mut [T],
    to: isize,
    [outer, row]: [CopyAxis<'_>; 2],
    tile: &mut [[T; TILE]],
) {
    for top in (0..outer.len).step_by(TILE) {
        let height = TILE.min(outer.len - top);
        for left in (0..row.len).step_by(TILE) {
            let width = TILE.min(row.len - left);
            let from = from + outer.from.at(top) + row.from.at(left);
            for (x, line) in tile[..width].iter_mut().enumerate() {
                let column = CopyAxis { len: height, from: outer.from, to: AxisOffsets::Stride(1) };
                copy_row(source, from + row.from.at(x), line, 0, column);
            }
            let to = to + outer.to.at(top) + row.to.at(left);
            for y in 0..height {
                let start = (to + outer.to.at(y)) as usize;
                if let AxisOffsets::Stride(1) = row.to {
                    for (element, line) in target[start..start + width].iter_mut().zip(&*tile) {
                        *element = line[y];
                    }
                } else {
                    for (x, line) in tile[..width].iter().enumerate() {
                        target[(start as isize + row.to.at(x)) as usize] = line[y];
                    }
                }
            }
        }
    }
}

/// Appends the elements in the order of the axes.
fn append<T: Pod>(source: &[T], from: isize, target: &mut Vec<T>, axes: &[CopyAxis<'_>]) {
    let start = from as usize;
    match axes {
        [] => target.push(source[start]),
        [row] => match row.from {
            AxisOffsets::Stride(1) => target.extend_from_slice(&source[start..start + row.len]),
            AxisOffsets::Stride(0) => target.extend(repeat_n(source[start], row.len)),
            AxisOffsets::Stride(stride) => {
                target.extend((0..row.len).map(|position| source[(from + position as isize * stride) as usize]));
            }
            AxisOffsets::List(indices, stride) => {
                target.extend(indices.iter().map(|index| source[(from + *index as isize * stride) as usize]));
            }
        },
        [outer, inner @ ..] => {
            for position in 0..outer.len {
                append(source, from + outer.from.at(position), target, inner);
            }
        }
    }
}

/// A C-contiguous copy. Transposed chunks are copied in tiles, for cache locality.
pub fn contiguous(chunk: &Chunk) -> Chunk {
    with_element!(chunk.dtype(), T => to_vec::<T>(chunk).and_then(|elements| Chunk::new::<T>(chunk.shape(), elements)))
        .unwrap_or_else(|error| unreachable!("a chunk's elements lie in its memory: {error}"))
}

/// The elements of a contiguous chunk, as returned by [`Chunk::to_contiguous`].
///
/// # Errors
/// If the elements have another type.
pub(crate) fn contiguous_slice<T: Element>(chunk: &Chunk) -> Result<&[T::Stored], KernelError> {
    chunk.buffer::<T>()?;
    chunk.elements::<T>().ok_or(KernelError::Misaligned)
}

/// Copies the elements into a vector, in C order.
///
/// # Errors
/// If the elements have another type.
pub(crate) fn to_vec<T: Element<Stored: BitCopy>>(chunk: &Chunk) -> Result<Vec<T::Stored>, KernelError> {
    gather::<T>(chunk, chunk.shape(), |axis| AxisOffsets::Stride(chunk.strides()[axis]))
}

/// Gathers the elements at the offsets that `source_offsets` returns for each axis, in C order.
fn gather<'a, T: Element<Stored: BitCopy>>(
    chunk: &Chunk,
    shape: &[usize],
    source_offsets: impl Fn(usize) -> AxisOffsets<'a>,
) -> Result<Vec<T::Stored>, KernelError> {
    let source = chunk.buffer::<T>()?;
    let count = element_count(shape)?;
    if count == 0 {
        return Ok(Vec::new());
    }
    let target_strides = dense_strides(shape);
    let axes = (0..shape.len()).map(|axis| CopyAxis {
        len: shape[axis],
        from: source_offsets(axis),
        to: AxisOffsets::Stride(target_strides[axis]),
    });
    let plan = CopyPlan::new(chunk.offset(), 0, axes);
    Ok(cast_vec(plan.gather::<<T::Stored as BitCopy>::As>(cast_slice(source), count)))
}

/// The number of elements in a shape. It is checked, since the shape may come from another node.
fn element_count(shape: &[usize]) -> Result<usize, KernelError> {
    let count = shape.iter().try_fold(1_usize, |count, len| count.checked_mul(*len));
    // A dtype has at most 16 bytes, and a `Vec` at most `isize::MAX`.
    let count = count.filter(|count| *count <= isize::MAX as usize / 16);
    count.ok_or_else(|| KernelError::Argument(format!("an array of shape {shape:?} does not fit into memory")))
}

/// Assembles a block from pieces. Uncovered indices are set to `fill`; where pieces overlap, the last one wins. A
/// single piece that covers the entire block is returned without a copy.
///
/// # Errors
/// If a piece has another dtype, or is out of bounds.
pub fn assemble(dtype: DType, shape: &[usize], fill: Scalar, pieces: &[Piece]) -> Result<Chunk, KernelError> {
    for piece in pieces {
        piece.check(dtype, shape)?;
    }
    if let [piece] = pieces
        && piece.chunk.shape() == shape
        && piece.to.iter().all(|target| *target == AxisTarget::From(0))
    {
        return Ok(piece.chunk.clone());
    }
    let count = element_count(shape)?;
    let pieces: SmallVec<&Piece, 4> = pieces.iter().filter(|piece| !piece.chunk.is_empty()).collect();
    with_element!(dtype, T => {
        let fill = fill.get::<T>().to_stored();
        let elements = match assemble_single_pass::<T>(shape, fill, &pieces)? {
            Some(elements) => elements,
            None => {
                let mut elements = vec![fill; count];
                for piece in pieces {
                    piece.copy_into::<T>(&mut elements, shape)?;
                }
                elements
            }
        };
        Chunk::new::<T>(shape, elements)
    })
}

impl Piece {
    fn check(&self, dtype: DType, shape: &[usize]) -> Result<(), KernelError> {
        let piece_shape = self.chunk.shape();
        if self.chunk.dtype() != dtype {
            return Err(KernelError::DType { expected: dtype, found: self.chunk.dtype() });
        }
        if piece_shape.len() != shape.len() || self.to.len() != shape.len() {
            let (piece_axes, axes, targets) = (piece_shape.len(), shape.len(), self.to.len());
            let message =
                format!("a piece with {piece_axes} axes and {targets} targets does not match a block with {axes} axes");
            return Err(KernelError::Argument(message));
        }
        for (axis, (target, len)) in self.to.iter().zip(shape).enumerate() {
            let out_of_bounds = match target {
                AxisTarget::From(start) => {
                    let end = start.saturating_add(piece_shape[axis]);
                    (piece_shape[axis] > 0 && end > *len).then(|| end - 1)
                }
                AxisTarget::List(indices) if indices.len() != piece_shape[axis] => {
                    let message = format!(
                        "{} indices do not fit {} elements along axis {axis}",
                        indices.len(),
                        piece_shape[axis]
                    );
                    return Err(KernelError::Argument(message));
                }
                AxisTarget::List(indices) => indices.iter().copied().find(|index| index >= len),
            };
            if let Some(index) = out_of_bounds {
                return Err(KernelError::Index { index: index as i64, axis, len: *len });
            }
        }
        Ok(())
    }

    /// Copies the elements into a block of this shape. The piece was checked, and is not empty.
    fn copy_into<T: Element<Stored: BitCopy>>(
        &self,
        block: &mut [T::Stored],
        shape: &[usize],
    ) -> Result<(), KernelError> {
        let strides = dense_strides(shape);
        let mut first = 0;
        let axes = self.to.iter().enumerate().map(|(axis, target)| {
            let to = match target {
                AxisTarget::From(start) => {
                    first += start * strides[axis] as usize;
                    AxisOffsets::Stride(strides[axis])
                }
                AxisTarget::List(indices) => AxisOffsets::List(indices, strides[axis]),
            };
            CopyAxis { len: self.chunk.shape()[axis], from: AxisOffsets::Stride(self.chunk.strides()[axis]), to }
        });
        let axes: SmallVec<CopyAxis<'_>, 4> = axes.collect();
        let source = self.chunk.buffer::<T>()?;
        let plan = CopyPlan::new(self.chunk.offset(), first, axes);
        plan.copy_into::<<T::Stored as BitCopy>::As>(cast_slice(source), cast_slice_mut(block));
        Ok(())
    }
}

/// NumPy's `take`: the elements at the indices `indices` along an axis. Indices may repeat.
///
/// # Errors
/// If the axis or an index does not exist.
pub fn take(chunk: &Chunk, axis: usize, indices: &[usize]) -> Result<Chunk, KernelError> {
    let len = *chunk.shape().get(axis).ok_or(KernelError::Axis { axis, axes: chunk.shape().len() })?;
    if let Some(out_of_bounds) = indices.iter().find(|index| **index >= len) {
        return Err(KernelError::Index { index: *out_of_bounds as i64, axis, len });
    }
    let mut shape: Dims = chunk.shape().into();
    shape[axis] = indices.len();
    let source_offsets = |source_axis: usize| match chunk.strides()[source_axis] {
        stride if source_axis == axis => AxisOffsets::List(indices, stride),
        stride => AxisOffsets::Stride(stride),
    };
    with_element!(chunk.dtype(), T => Chunk::new::<T>(&shape, gather::<T>(chunk, &shape, source_offsets)?))
}

#[cfg(test)]
pub(crate) mod copy_tests;
