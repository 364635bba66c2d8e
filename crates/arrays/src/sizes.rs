//! Automatic chunking: chooses the default blocks of an array, and limits the block size when an operation merges
//! blocks.

use starling_kernels::{DType, Dims};

use crate::error::BuildError;
use crate::grid::{Cuts, Grid, Span};

/// The default block size in bytes: 2048 by 2048 `f64`.
const BLOCK_NBYTES: usize = 32 << 20;

/// An array that would have more blocks than this gets larger ones.
const BLOCKS_MAX: usize = 100_000;

/// The blocks of an array, like Dask's `chunks` argument. A list with one length per axis converts to that block shape.
///
/// ```no_run
/// use starling_arrays::{Array, Blocks};
///
/// # fn cut(x: Array<f64>) {
/// x.rechunk(Blocks::Auto);
/// x.rechunk([100, 0]); // 100 rows each, with all of their columns
/// x.rechunk(Blocks::Whole(vec![0])); // whole columns, in blocks of about the current size
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Blocks {
    /// Blocks of about 32 MiB, whose sides are of similar length.
    #[default]
    Auto,
    /// Blocks of this shape. The last one of each axis may be shorter; 0 stands for the whole axis.
    Of(Dims),
    /// One block along each of these axes; negative numbers count from the last axis. Other axes are split further if
    /// blocks would grow.
    Whole(Vec<isize>),
    /// These blocks.
    Grid(Grid),
}

impl Blocks {
    /// Resolves the grid for a new array.
    ///
    /// # Errors
    /// If they do not match the shape.
    pub(crate) fn grid(&self, shape: &[usize], dtype: DType) -> Result<Grid, BuildError> {
        match self {
            Blocks::Auto => Ok(auto_grid(shape, dtype)),
            Blocks::Of(block) if block.len() == shape.len() => Ok(Grid::regular(shape, block)),
            Blocks::Of(block) => Err(BuildError::Shape(format!(
                "blocks {block:?} do not fit the shape {shape:?}: pass {} lengths, 0 for a whole axis",
                shape.len()
            ))),
            Blocks::Whole(_) => self.grid_from(&auto_grid(shape, dtype), dtype),
            Blocks::Grid(grid) if grid.shape().as_slice() == shape => Ok(grid.clone()),
            Blocks::Grid(grid) => Err(BuildError::Shape(format!(
                "the blocks are those of an array of shape {:?}, not {shape:?}",
                grid.shape()
            ))),
        }
    }

    /// Resolves the grid for rechunking an array whose current grid is `current`.
    ///
    /// # Errors
    /// If they do not match the shape.
    pub(crate) fn grid_from(&self, current: &Grid, dtype: DType) -> Result<Grid, BuildError> {
        let Blocks::Whole(axes) = self else { return self.grid(&current.shape(), dtype) };
        let ndim = current.axes.len() as isize;
        let whole_axes = axes.iter().map(|axis| {
            let resolved = if *axis < 0 { axis + ndim } else { *axis };
            let exists = (0..ndim).contains(&resolved);
            exists.then_some(resolved as usize).ok_or_else(|| BuildError::Axis { axis: *axis, shape: current.shape() })
        });
        Ok(whole_grid(current, &whole_axes.collect::<Result<Dims, _>>()?))
    }
}

impl From<&[usize]> for Blocks {
    fn from(block: &[usize]) -> Blocks {
        Blocks::Of(block.into())
    }
}

impl<const N: usize> From<[usize; N]> for Blocks {
    fn from(block: [usize; N]) -> Blocks {
        Blocks::Of(block.as_slice().into())
    }
}

impl From<Vec<usize>> for Blocks {
    fn from(block: Vec<usize>) -> Blocks {
        Blocks::Of(block.into())
    }
}

impl From<Grid> for Blocks {
    fn from(grid: Grid) -> Blocks {
        Blocks::Grid(grid)
    }
}

impl From<&Grid> for Blocks {
    fn from(grid: &Grid) -> Blocks {
        Blocks::Grid(grid.clone())
    }
}

/// The default blocks: roughly square and about 32 MiB each, or larger if there would be too many.
pub(crate) fn auto_grid(shape: &[usize], dtype: DType) -> Grid {
    auto_grid_aligned(shape, dtype, &Grid { axes: shape.iter().map(|len| Cuts::regular(*len, 1)).collect() })
}

/// As [`auto_grid`], but aligned to the stored chunks `storage`, so that no two tasks read the same chunk.
pub(crate) fn auto_grid_aligned(shape: &[usize], dtype: DType, storage: &Grid) -> Grid {
    let mut max_elements = auto_len(dtype);
    loop {
        let block = fit_block_shape(shape, storage, max_elements);
        let grid = Grid {
            axes: storage.axes.iter().zip(&block).map(|(chunks, max_len)| merge_chunks(chunks, *max_len)).collect(),
        };
        let count = grid.axes.iter().fold(1_usize, |count, chunks| count.saturating_mul(chunks.count()));
        if count <= BLOCKS_MAX || max_elements == usize::MAX {
            return grid;
        }
        max_elements = max_elements.saturating_mul(2);
    }
}

/// The number of elements in a default block.
pub(crate) fn auto_len(dtype: DType) -> usize {
    BLOCK_NBYTES / dtype.nbytes()
}

/// The block size limit, in elements, for a result that repeats or adds elements: twice the input's largest block, or
/// the default size if that is larger.
pub(crate) fn max_grown_len(input: &Grid, dtype: DType) -> usize {
    input.largest().saturating_mul(2).max(auto_len(dtype))
}

/// A grid with one block along each of `axes`. Blocks are no larger than in `grid`, unless these axes alone are.
pub(crate) fn whole_grid(grid: &Grid, axes: &[usize]) -> Grid {
    let mut widened = grid.clone();
    for axis in axes {
        widened.axes[*axis] = Cuts::whole(grid.axes[*axis].len());
    }
    limit_block_size(widened, axes, grid.largest())
}

/// Splits blocks evenly until none has more than `max_elements`. The axes in `fixed_axes` are not split, so larger
/// blocks may remain.
pub(crate) fn limit_block_size(grid: Grid, fixed_axes: &[usize], max_elements: usize) -> Grid {
    let max_elements = max_elements.max(1);
    let mut sides: Dims = grid.axes.iter().map(|chunks| chunks.longest().max(1)).collect();
    loop {
        let volume = volume(&sides);
        let adjustable = (0..sides.len()).filter(|axis| !fixed_axes.contains(axis) && sides[*axis] > 1);
        let Some(axis) =
            adjustable.max_by_key(|axis| (sides[*axis], std::cmp::Reverse(*axis))).filter(|_| volume > max_elements)
        else {
            break;
        };
        // At most halve the longest side per iteration, so that blocks stay roughly square.
        let fitting_len = (sides[axis] as u128 * max_elements as u128 / volume as u128) as usize;
        sides[axis] = fitting_len.max(sides[axis] / 2).max(1);
    }
    Grid { axes: grid.axes.iter().zip(&sides).map(|(chunks, max_len)| split_chunks(chunks, *max_len)).collect() }
}

/// The number of elements in a box with these sides.
fn volume(sides: &[usize]) -> usize {
    sides.iter().fold(1, |volume: usize, side| volume.saturating_mul(*side))
}

/// A block shape of about `max_elements` that is a multiple of the stored chunks: as square as possible, and dividing
/// each axis as evenly as possible.
fn fit_block_shape(shape: &[usize], storage: &Grid, max_elements: usize) -> Dims {
    let units: Dims = storage.axes.iter().map(|chunks| chunks.longest().max(1)).collect();
    let sides = |side: usize| -> Dims {
        shape.iter().zip(&units).map(|(len, unit)| side.clamp(*unit, (*len).max(*unit))).collect()
    };
    let (mut low, mut high) = (1, shape.iter().copied().max().unwrap_or_default().max(1));
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        if volume(&sides(middle)) <= max_elements {
            low = middle;
        } else {
            high = middle - 1;
        }
    }
    let mut block = sides(low);
    for ((side, unit), len) in block.iter_mut().zip(&units).zip(shape) {
        if *side < *len {
            *side -= *side % unit;
        }
    }
    // Rounding down to stored chunks may leave capacity for more of them.
    let grown = |block: &Dims, axis: usize| (block[axis] + units[axis]).min(shape[axis]);
    let next = |block: &Dims| {
        let cross_section = |axis: usize| volume(block) / block[axis];
        let fits = |axis: &usize| cross_section(*axis).saturating_mul(grown(block, *axis)) <= max_elements;
        let adjustable = (0..block.len()).filter(|axis| units[*axis] > 1 && block[*axis] < shape[*axis]);
        adjustable.filter(fits).min_by_key(|axis| block[*axis])
    };
    while let Some(axis) = next(&block) {
        block[axis] = grown(&block, axis);
    }
    for ((side, unit), len) in block.iter_mut().zip(&units).zip(shape) {
        let count = len.div_ceil(*side).max(1);
        *side = len.div_ceil(*unit).div_ceil(count).max(1) * unit;
    }
    block
}

/// Merges adjacent blocks up to a length of `max_len`.
fn merge_chunks(chunks: &Cuts, max_len: usize) -> Cuts {
    if let Cuts::Regular { len, block } = chunks {
        return Cuts::regular(*len, (max_len / block).max(1) * block);
    }
    let mut lengths: Vec<usize> = Vec::new();
    for block_index in 0..chunks.count() {
        let len = chunks.span(block_index).len;
        match lengths.last_mut() {
            Some(last) if *last + len <= max_len => *last += len,
            _ => lengths.push(len),
        }
    }
    Cuts::of_lengths(lengths)
}

/// Splits each block longer than `max_len` into similar parts. Existing boundaries are kept.
pub(crate) fn split_chunks(chunks: &Cuts, max_len: usize) -> Cuts {
    let longest = chunks.longest();
    if longest <= max_len {
        return chunks.clone();
    }
    let part_len_for = |len: usize| len.div_ceil(len.div_ceil(max_len).max(1)).max(1);
    if let Cuts::Regular { len, .. } = chunks {
        let max_len = part_len_for(longest);
        // Prefer a length that divides the block, so that the chunks stay regular and take constant memory.
        let divides_block = |part: &usize| longest.is_multiple_of(*part);
        let regular_len =
            if chunks.count() == 1 { Some(max_len) } else { (max_len.div_ceil(2)..=max_len).rev().find(divides_block) };
        if let Some(regular_len) = regular_len {
            return Cuts::regular(*len, regular_len);
        }
    }
    let parts = (0..chunks.count()).flat_map(|block_index| {
        let Span { len, .. } = chunks.span(block_index);
        let part = part_len_for(len);
        (0..len.div_ceil(part).max(1)).map(move |index| part.min(len - index * part))
    });
    Cuts::of_lengths(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lengths(chunks: &Cuts) -> Vec<usize> {
        (0..chunks.count()).map(|block_index| chunks.span(block_index).len).collect()
    }

    #[test]
    fn blocks_have_32_mib_and_similar_sides() {
        let grid = |shape: &[usize]| auto_grid(shape, DType::Float64);
        assert_eq!(grid(&[8192, 8192]), Grid::regular(&[8192, 8192], &[2048, 2048]));
        assert_eq!(grid(&[1 << 23]), Grid::regular(&[1 << 23], &[1 << 22]));
        // The short axis stays whole, and the long one is cut into equal blocks.
        assert_eq!(grid(&[5_000_000, 3]), Grid::regular(&[5_000_000, 3], &[1_250_000, 3]));
        assert_eq!(auto_grid(&[4096, 8192], DType::Bool).count(), 1);
        assert_eq!(grid(&[]).count(), 1);
        assert_eq!(grid(&[0, 7]), Grid::whole(&[0, 7]));
    }

    #[test]
    fn a_huge_array_has_larger_blocks_instead_of_more() {
        let grid = auto_grid(&[1 << 24, 1 << 24], DType::Float64);
        assert!(grid.count() <= BLOCKS_MAX && grid.count() > BLOCKS_MAX / 8, "{}", grid.count());
        assert_eq!(auto_grid(&[usize::MAX / 2; 2], DType::Int8).count(), 1);
    }

    #[test]
    fn blocks_are_aligned_to_stored_chunks() {
        let shape = [10_000, 721, 1440];
        let days = auto_grid_aligned(&shape, DType::Float64, &Grid::regular(&shape, &[1, 721, 1440]));
        assert_eq!(days, Grid::regular(&shape, &[4, 721, 1440]));
        let shape = [9000, 9000];
        let stored = Grid::regular(&shape, &[1000, 1000]);
        assert_eq!(auto_grid_aligned(&shape, DType::Float64, &stored), Grid::regular(&shape, &[2000, 2000]));
        // Oversized stored chunks become one block each.
        let stored = Grid::regular(&shape, &[0, 4500]);
        assert_eq!(auto_grid_aligned(&shape, DType::Float64, &stored), stored);
        let irregular = Grid { axes: [Cuts::of_lengths([3_000_000, 1_000_000, 2_000_000])].into_iter().collect() };
        let merged = auto_grid_aligned(&[6_000_000], DType::Float64, &irregular);
        assert_eq!(lengths(&merged.axes[0]), [3_000_000, 3_000_000]);
    }

    #[test]
    fn splitting_keeps_existing_boundaries() {
        assert_eq!(split_chunks(&Cuts::regular(20, 8), 3), Cuts::regular(20, 2));
        assert_eq!(lengths(&split_chunks(&Cuts::regular(14, 7), 4)), [4, 3, 4, 3]);
        assert_eq!(lengths(&split_chunks(&Cuts::of_lengths([5, 1, 4]), 2)), [2, 2, 1, 1, 2, 2]);
        assert_eq!(split_chunks(&Cuts::whole(0), 2), Cuts::whole(0));
    }

    #[test]
    fn blocks_that_do_not_fit_are_refused() {
        let shape = [6, 4];
        assert_eq!(Blocks::from([3, 0]).grid(&shape, DType::Int8).unwrap(), Grid::regular(&shape, &[3, 4]));
        let error = Blocks::from([3]).grid(&shape, DType::Int8).unwrap_err().to_string();
        assert_eq!(error, "blocks [3] do not fit the shape [6, 4]: pass 2 lengths, 0 for a whole axis");
        assert!(Blocks::Whole(vec![2]).grid(&shape, DType::Int8).is_err());
        assert!(Blocks::from(Grid::whole(&[4, 6])).grid(&shape, DType::Int8).is_err());
        let rows = Blocks::Whole(vec![-1]).grid_from(&Grid::regular(&shape, &[2, 2]), DType::Int8).unwrap();
        assert_eq!(rows, Grid::regular(&shape, &[1, 4]));
    }
}
