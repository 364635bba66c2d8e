//! Loop tiling: the order in which a kernel visits a block, so that intermediate values stay in the L1 cache.
//!
//! A tile spans two axes, its rows and its columns; columns are always along the last axis. Axes that are contiguous in
//! all operands are coalesced, so most blocks become one long row. Tiles are grouped into panels of several rows, which
//! matters for column-major operands and for reductions over rows.

use std::iter::repeat_n;

use smallvec::SmallVec;

use crate::Dims;
use crate::reduce::FOLDED_ROWS;

/// An affine map from an index to `start + sum(index * steps)`: the offset of an operand's element, or of its result.
#[derive(Clone, Debug, Default)]
pub(super) struct StridedLayout {
    pub(super) start: i64,
    pub(super) steps: SmallVec<i64, 4>,
}

impl StridedLayout {
    /// The layout that maps every index to 0.
    pub(super) fn flat(axes: usize) -> StridedLayout {
        StridedLayout { start: 0, steps: SmallVec::from_iter(repeat_n(0, axes)) }
    }

    /// The layout with permuted axes.
    pub(super) fn in_order(&self, order: &[usize]) -> StridedLayout {
        StridedLayout { start: self.start, steps: order.iter().map(|axis| self.steps[*axis]).collect() }
    }
}

/// The iteration space of a kernel, and the layouts of its operands.
#[derive(Debug)]
pub(super) struct IterationSpace {
    lens: Dims,
    layouts: Vec<StridedLayout>,
}

/// The size of tiles and panels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tiling {
    row_axis: usize,
    pub(super) panel_rows: usize,
    pub(super) rows: usize,
    pub(super) cols: usize,
}

/// An operand that is backed by a buffer.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredOperand {
    pub(super) layout: usize,
    /// The size of an element.
    pub(super) nbytes: usize,
}

/// The size of a cache line, in bytes.
const CACHE_LINE: u64 = 64;

/// The width of a panel for column-major operands.
const PANEL_COLS: usize = 64;

impl IterationSpace {
    /// Drops axes of length 1, and coalesces adjacent axes that are contiguous in all layouts.
    pub(super) fn new(shape: &[usize], layouts: Vec<StridedLayout>) -> IterationSpace {
        let mut space = IterationSpace {
            lens: Dims::new(),
            layouts: layouts
                .iter()
                .map(|layout| StridedLayout { start: layout.start, ..StridedLayout::default() })
                .collect(),
        };
        for (axis, len) in shape.iter().enumerate().filter(|(_, len)| **len != 1) {
            let mut merged = space.layouts.iter().zip(&layouts);
            let is_coalescible = merged.all(|(merged, layout)| {
                merged.steps.last().is_some_and(|last| *last == layout.steps[axis].wrapping_mul(*len as i64))
            });
            match space.lens.last_mut() {
                Some(last) if is_coalescible => *last *= len,
                _ => space.lens.push(*len),
            }
            for (merged, layout) in space.layouts.iter_mut().zip(&layouts) {
                if is_coalescible {
                    merged.steps.pop();
                }
                merged.steps.push(layout.steps[axis]);
            }
        }
        while space.lens.len() < 2 {
            space.lens.insert(0, 1);
            space.layouts.iter_mut().for_each(|layout| layout.steps.insert(0, 0));
        }
        space
    }

    /// Chooses tiles of at most `limit` elements. For a reduction, `result_layout` is the index of the results' layout.
    pub(super) fn choose_tiling(&self, limit: usize, stored: &[StoredOperand], result_layout: Option<usize>) -> Tiling {
        let last = self.lens.len() - 1;
        let cols = self.lens[last];
        if let Some((row_axis, nbytes)) = stored.iter().find_map(|stored| self.transposed_axis(*stored)) {
            let panel_rows = (256 / nbytes).max(32);
            return Tiling { row_axis, panel_rows, rows: (limit / PANEL_COLS).clamp(1, panel_rows), cols: PANEL_COLS };
        }
        // A tile holds several short rows.
        let is_short = cols < limit / 4;
        let rows = if is_short { limit / cols.max(1) } else { 1 };
        let balanced_cols = cols.div_ceil(cols.div_ceil(limit).max(1)).next_multiple_of(32).min(limit);
        let tiling =
            Tiling { row_axis: last - 1, panel_rows: rows, rows, cols: if is_short { cols } else { balanced_cols } };
        let is_reduced = |axis: usize| result_layout.is_some_and(|layout| self.layouts[layout].steps[axis] == 0);
        if result_layout.is_some() && !is_reduced(last) {
            // The rows of a panel are reduced into the same results, which stay in the cache.
            let row_axis = (0..last).rev().find(|axis| is_reduced(*axis)).unwrap_or(last - 1);
            return Tiling { row_axis, panel_rows: rows.max(FOLDED_ROWS), ..tiling };
        }
        // If there are too few rows to fill a tile, use the longest axis for the rows.
        let longest = (0..last).rev().max_by_key(|axis| self.lens[*axis]).unwrap_or_default();
        let is_filled = !is_short || self.lens[last - 1] >= rows / 4;
        Tiling { row_axis: if is_filled { last - 1 } else { longest }, ..tiling }
    }

    /// If an operand is contiguous along another axis than the last, returns that axis and the element size.
    fn transposed_axis(&self, StoredOperand { layout, nbytes }: StoredOperand) -> Option<(usize, usize)> {
        const AXIS_LEN_MIN: usize = 8;
        let last = self.lens.len() - 1;
        let stride_bytes = |axis: usize| self.layouts[layout].steps[axis].unsigned_abs().saturating_mul(nbytes as u64);
        let axes = (0..last).filter(|axis| self.lens[*axis] >= AXIS_LEN_MIN && stride_bytes(*axis) > 0);
        let densest = axes.min_by_key(|axis| stride_bytes(*axis))?;
        let is_transposed =
            stride_bytes(densest) < CACHE_LINE && stride_bytes(last) >= CACHE_LINE && self.lens[last] >= AXIS_LEN_MIN;
        is_transposed.then_some((densest, nbytes))
    }

    /// True if the tiles are visited in C order.
    pub(super) fn is_in_order(&self, tiling: &Tiling) -> bool {
        let last = self.lens.len() - 1;
        tiling.row_axis == last - 1 && (tiling.panel_rows == 1 || tiling.cols >= self.lens[last])
    }

    /// Calls `visit` with each tile.
    pub(super) fn walk(&self, tiling: &Tiling, mut visit: impl FnMut(&Tile<'_>)) {
        if self.lens.contains(&0) {
            return;
        }
        let last = self.lens.len() - 1;
        let mut index = Dims::from_iter(repeat_n(0, self.lens.len()));
        loop {
            let layouts = self.layouts.iter().map(|layout| {
                let steps = layout.steps.iter().zip(&index).map(|(step, at)| step.wrapping_mul(*at as i64));
                let start = steps.fold(layout.start, i64::wrapping_add);
                PlaneLayout { start, row_step: layout.steps[tiling.row_axis], col_step: layout.steps[last] }
            });
            let layouts = layouts.collect::<SmallVec<PlaneLayout, 8>>();
            visit_plane(tiling, (self.lens[tiling.row_axis], self.lens[last]), &layouts, &mut visit);
            let next = (0..last).rev().filter(|axis| *axis != tiling.row_axis).find(|axis| {
                index[*axis] = (index[*axis] + 1) % self.lens[*axis];
                index[*axis] != 0
            });
            if next.is_none() {
                return;
            }
        }
    }
}

/// Visits the tiles of one plane: all rows and columns at the same index of the other axes.
fn visit_plane(
    tiling: &Tiling,
    (rows, cols): (usize, usize),
    layouts: &[PlaneLayout],
    visit: &mut impl FnMut(&Tile<'_>),
) {
    for panel in (0..rows).step_by(tiling.panel_rows) {
        let end = rows.min(panel + tiling.panel_rows);
        for col in (0..cols).step_by(tiling.cols) {
            for row in (panel..end).step_by(tiling.rows) {
                let next_row = row + tiling.rows;
                let next = if next_row < end { (next_row, col) } else { (panel, col + tiling.cols) };
                visit(&Tile {
                    layouts,
                    row,
                    col,
                    rows: tiling.rows.min(end - row),
                    cols: tiling.cols.min(cols - col),
                    panel: (panel, end - panel),
                    next,
                });
            }
        }
    }
}

/// A layout restricted to the rows and columns of a plane.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlaneLayout {
    pub(super) start: i64,
    pub(super) row_step: i64,
    pub(super) col_step: i64,
}

impl PlaneLayout {
    #[inline(always)]
    pub(super) fn at(&self, row: usize, col: usize) -> i64 {
        let (rows, cols) = (self.row_step.wrapping_mul(row as i64), self.col_step.wrapping_mul(col as i64));
        self.start.wrapping_add(rows).wrapping_add(cols)
    }
}

/// A rectangle within a plane.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tile<'a> {
    /// The operands' layouts in the plane.
    pub(super) layouts: &'a [PlaneLayout],
    pub(super) row: usize,
    pub(super) col: usize,
    pub(super) rows: usize,
    pub(super) cols: usize,
    /// The first row of the panel, and the number of its rows.
    pub(super) panel: (usize, usize),
    /// The row and column of the next tile, if there is one.
    pub(super) next: (usize, usize),
}

impl Tile<'_> {
    pub(super) fn len(&self) -> usize {
        self.rows * self.cols
    }

    /// A layout that starts at the tile's first element.
    pub(super) fn plane(&self, layout: usize) -> PlaneLayout {
        let plane = self.layouts[layout];
        PlaneLayout { start: plane.at(self.row, self.col), ..plane }
    }

    pub(super) fn begins_panel(&self) -> bool {
        self.row == self.panel.0
    }

    pub(super) fn ends_panel(&self) -> bool {
        self.row + self.rows == self.panel.0 + self.panel.1
    }
}
