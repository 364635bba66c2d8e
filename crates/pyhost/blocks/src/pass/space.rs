//! The order in which a pass visits its elements. It depends only on the shape and the strides.

use super::Failure;
use super::plan::Plan;

/// The most elements of a tile. The live values of a step, and the accumulators, then fit the L1 cache.
pub(super) const TILE: usize = 1024;
/// The width of tiles if the arrays disagree on their fastest axis. Each then uses whole cache lines.
const TRANSPOSING_COLUMNS: usize = 32;
/// For a smaller tile, calling its steps takes longer than running them.
const EFFICIENT_TILE_MIN: usize = 32;
/// The slices of a sliding window that lie closer together stay in the cache in any order.
const SLIDING_DISTANCE_MIN: usize = 8 * 1024;

#[derive(Clone)]
struct Axis {
    length: usize,
    /// One for each array.
    strides: Vec<isize>,
}

impl Axis {
    /// How far a step along this axis moves in the inputs.
    fn distance(&self, inputs: usize) -> usize {
        self.strides[..inputs].iter().map(|stride| stride.unsigned_abs()).max().unwrap_or(0)
    }
}

/// Some axes of a pass, the slowest first. There are at least two, and a tile spans the last two.
pub(super) struct Space {
    axes: Vec<Axis>,
    /// A further axis, along which windows slide. Tiles follow it first, and so find most of a window in the cache.
    sliding: Option<Axis>,
    rows: usize,
    columns: usize,
    /// The distance of the last axis.
    distance: usize,
}

impl Space {
    /// The kept axes, and the reduced ones.
    pub(super) fn split(plan: &Plan) -> (Space, Space) {
        let axes = |is_reduced: bool| {
            let numbers = (0..plan.shape.len()).filter(|at| (plan.reduced_axes >> at & 1 == 1) == is_reduced);
            let strides = |at: usize| plan.arrays.iter().map(|array| array.strides[at]).collect();
            let axes = numbers.map(|at| Axis { length: plan.shape[at], strides: strides(at) });
            axes.filter(|axis| axis.length > 1).collect::<Vec<_>>()
        };
        let (mut kept, reduced, inputs) = (axes(false), axes(true), plan.inputs());
        let slides = |axis: &Axis, window: &Axis| {
            let mut pairs = axis.strides[..inputs].iter().zip(&window.strides);
            pairs.any(|(own, other)| own == other && own.unsigned_abs() >= SLIDING_DISTANCE_MIN)
        };
        let sliding = kept.iter().position(|axis| reduced.iter().any(|it| slides(axis, it))).map(|at| kept.remove(at));
        let space = |axes| Space::new(axes, plan.arrays.len(), inputs);
        (Space { sliding, ..space(kept) }, space(reduced))
    }

    fn new(mut unordered: Vec<Axis>, arrays: usize, inputs: usize) -> Space {
        unordered.sort_by_key(|axis| std::cmp::Reverse(axis.distance(arrays)));
        let mut axes = vec![Axis { length: 1, strides: vec![0; arrays] }; 2];
        for axis in unordered {
            let spans = axis.strides.iter().map(|stride| stride * axis.length as isize);
            match axes.last_mut() {
                Some(outer) if outer.length > 1 && spans.eq(outer.strides.iter().copied()) => {
                    *outer = Axis { length: outer.length * axis.length, ..axis };
                }
                _ => axes.push(axis),
            }
        }
        let last = axes.len() - 1;
        let is_faster = |axis: &Axis, (array, stride): (usize, &isize)| {
            (1..stride.unsigned_abs()).contains(&axis.strides[array].unsigned_abs())
        };
        let rival = axes.iter().rposition(|axis| axes[last].strides.iter().enumerate().any(|it| is_faster(axis, it)));
        let mut columns = TILE.min(axes[last].length);
        if let Some(rival) = rival {
            axes[rival..last].rotate_left(1);
            columns = columns.min(TRANSPOSING_COLUMNS.max(TILE / axes[last - 1].length));
        }
        let rows = axes[last - 1].length.min(TILE / columns);
        Space { distance: axes[last].distance(inputs), axes, sliding: None, rows, columns }
    }

    pub(super) fn len(&self) -> usize {
        self.axes.iter().chain(&self.sliding).map(|axis| axis.length).product()
    }

    pub(super) fn is_better_tiled_than(&self, other: &Space) -> bool {
        let rank =
            |space: &Space| ((space.rows * space.columns).min(EFFICIENT_TILE_MIN), std::cmp::Reverse(space.distance));
        rank(self) >= rank(other)
    }

    /// Sets `starts` to the addresses of the element with this row-major index.
    pub(super) fn offset(&self, index: usize, origins: &[*mut u8], starts: &mut [*mut u8]) {
        offset(self.axes.iter().chain(&self.sliding), index, origins, starts);
    }

    /// `starts` has room for the address of each array.
    pub(super) fn for_each_tile(
        &self,
        origins: &[*mut u8],
        starts: &mut [*mut u8],
        mut visit: impl FnMut(&Tile<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let [outer @ .., down, across] = &self.axes[..] else { return Err(Failure::InvalidPlan) };
        for index in 0..outer.iter().map(|axis| axis.length).product() {
            for (row, rows) in spans(down.length, self.rows) {
                for (column, columns) in spans(across.length, self.columns) {
                    offset(outer.iter(), index, origins, starts);
                    advance(starts, down, row);
                    advance(starts, across, column);
                    for _ in 0..self.sliding.as_ref().map_or(1, |axis| axis.length) {
                        visit(&Tile { starts, rows, columns, down, across })?;
                        self.sliding.iter().for_each(|axis| advance(starts, axis, 1));
                    }
                }
            }
        }
        Ok(())
    }
}

/// The start and the length of each piece of an axis. `step_by` would divide, which slows short rows.
fn spans(length: usize, piece: usize) -> impl Iterator<Item = (usize, usize)> {
    let starts = std::iter::successors(Some(0), move |start| Some(start + piece).filter(|next| *next < length));
    starts.map(move |start| (start, piece.min(length - start)))
}

fn offset<'a>(
    axes: impl DoubleEndedIterator<Item = &'a Axis>,
    mut index: usize,
    origins: &[*mut u8],
    starts: &mut [*mut u8],
) {
    starts.copy_from_slice(origins);
    for axis in axes.rev() {
        if index < axis.length {
            return advance(starts, axis, index);
        }
        advance(starts, axis, index % axis.length);
        index /= axis.length;
    }
}

fn advance(starts: &mut [*mut u8], axis: &Axis, steps: usize) {
    for (start, stride) in starts.iter_mut().zip(&axis.strides) {
        *start = start.wrapping_offset(stride * steps as isize);
    }
}

/// The same rectangle of elements in all arrays.
pub(super) struct Tile<'a> {
    pub(super) starts: &'a [*mut u8],
    rows: usize,
    columns: usize,
    down: &'a Axis,
    across: &'a Axis,
}

impl<'a> Tile<'a> {
    pub(super) fn len(&self) -> usize {
        self.rows * self.columns
    }

    pub(super) fn at(&self, starts: &'a [*mut u8]) -> Tile<'a> {
        Tile { starts, ..*self }
    }

    pub(super) fn of(&self, array: usize) -> Strided {
        let (row_stride, stride) = (self.down.strides[array], self.across.strides[array]);
        Strided { start: self.starts[array], rows: self.rows, columns: self.columns, row_stride, stride }
    }
}

/// The elements of a tile in one array.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Strided {
    pub(super) start: *mut u8,
    pub(super) rows: usize,
    pub(super) columns: usize,
    pub(super) row_stride: isize,
    pub(super) stride: isize,
}

impl Strided {
    pub(super) fn row(start: *mut u8, columns: usize, stride: isize) -> Strided {
        Strided { start, rows: 1, columns, row_stride: 0, stride }
    }

    pub(super) fn moved(self, bytes: isize) -> Strided {
        Strided { start: self.start.wrapping_offset(bytes), ..self }
    }

    pub(super) fn is_constant(&self) -> bool {
        self.stride == 0 && self.row_stride == 0
    }

    pub(super) fn is_dense(&self, itemsize: usize) -> bool {
        let row_bytes = (self.columns * itemsize) as isize;
        (self.columns == 1 || self.stride == itemsize as isize) && (self.rows == 1 || self.row_stride == row_bytes)
    }
}
