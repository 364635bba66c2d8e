//! Single-pass accumulator for the variance: count, mean and sum of squared deviations.
//!
//! Each run of elements is shifted by one of its elements before it is summed and squared. Runs are then merged by the
//! formula of Chan, Golub and LeVeque. This avoids cancellation when the mean is large and the variance small.

use bytemuck::cast_slice;
use smallvec::SmallVec;

use super::fold::{Accumulator, TileSpan, column};
use super::sums::chunk_from_components;
use crate::ops::{BLOCK, Prefetcher, SimdLevel};
use crate::{Chunk, Complex64, KernelError};

/// The number of partial sums. It is fixed, so that every CPU adds in the same order.
const LANES: usize = 16;

/// The moments of numbers with `PARTS` components (2 if complex), per component. Either both components are NaN or
/// neither.
pub(super) struct Moments<const PARTS: usize, const SKIPS_NAN: bool> {
    counts: Vec<f64>,
    means: Vec<f64>,
    /// The sums of squared deviations from the means.
    squares: Vec<f64>,
    /// The per-column sums of the rows since the last flush.
    rows: RowSums,
}

/// Sums over rows of the differences from `origins`, and of their squares.
#[derive(Default)]
struct RowSums {
    /// The number of rows.
    len: usize,
    /// The number of elements of each column, if NaN is ignored.
    counts: Vec<f64>,
    origins: Vec<f64>,
    sums: Vec<f64>,
    squares: Vec<f64>,
}

/// A count, a mean, and the sum of squared deviations from the mean.
#[derive(Clone, Copy, Debug, Default)]
struct Moment {
    count: f64,
    mean: f64,
    squares: f64,
}

impl Moment {
    /// The moment of elements with these sums of differences from `origin`.
    #[inline(always)]
    fn new(count: f64, origin: f64, sum: f64, square: f64) -> Moment {
        let mean = sum / if count > 0.0 { count } else { 1.0 };
        let squares = square - sum * mean;
        // Rounding can make the sum slightly negative.
        Moment { count, mean: origin + mean, squares: if squares < 0.0 { 0.0 } else { squares } }
    }

    #[inline(always)]
    fn merge(self, other: Moment) -> Moment {
        let count = self.count + other.count;
        let weight = other.count / if count > 0.0 { count } else { 1.0 };
        let distance = if other.count > 0.0 { other.mean - self.mean } else { 0.0 };
        // This order of factors avoids overflow if one side is empty and the distance is large.
        let between_groups = distance * weight * self.count * distance;
        Moment { count, mean: self.mean + distance * weight, squares: self.squares + other.squares + between_groups }
    }
}

impl<const PARTS: usize, const SKIPS_NAN: bool> Moments<PARTS, SKIPS_NAN> {
    pub(super) fn new(len: usize) -> Self {
        let zeros = || vec![0.0; len * PARTS];
        Moments { counts: zeros(), means: zeros(), squares: zeros(), rows: RowSums::default() }
    }

    #[inline(always)]
    fn merge_at(&mut self, offset: usize, other: Moment) {
        let current = Moment { count: self.counts[offset], mean: self.means[offset], squares: self.squares[offset] };
        let merged = current.merge(other);
        (self.counts[offset], self.means[offset], self.squares[offset]) = (merged.count, merged.mean, merged.squares);
    }

    /// The moments of each component.
    #[inline(always)]
    fn tile_moments(prefetcher: &mut Prefetcher<'_>, values: &[f64]) -> [Moment; PARTS] {
        let origins: [f64; PARTS] = std::array::from_fn(|part| {
            let mut values = values.iter().skip(part).step_by(PARTS);
            values.find(|value| !SKIPS_NAN || !value.is_nan()).copied().unwrap_or_default()
        });
        let origins: [f64; LANES] = std::array::from_fn(|lane| origins[lane % PARTS]);
        let (mut counts, mut sums, mut squares) = ([0.0; LANES], [0.0; LANES], [0.0; LANES]);
        let (rows, rest) = values.as_chunks::<LANES>();
        for rows in rows.chunks(BLOCK / LANES) {
            prefetcher.prefetch_block();
            for values in rows {
                // One loop per sum: the compiler does not vectorize a combined loop.
                let is_valid: [bool; LANES] = std::array::from_fn(|lane| !SKIPS_NAN || !values[lane].is_nan());
                let distances: [f64; LANES] =
                    std::array::from_fn(|lane| if is_valid[lane] { values[lane] - origins[lane] } else { 0.0 });
                for lane in 0..LANES {
                    sums[lane] += distances[lane];
                }
                for lane in 0..LANES {
                    squares[lane] += distances[lane] * distances[lane];
                }
                if SKIPS_NAN {
                    for lane in 0..LANES {
                        counts[lane] += if is_valid[lane] { 1.0 } else { 0.0 };
                    }
                }
            }
        }
        for (lane, value) in rest.iter().enumerate().filter(|(_, value)| !SKIPS_NAN || !value.is_nan()) {
            let distance = value - origins[lane];
            sums[lane] += distance;
            squares[lane] += distance * distance;
            counts[lane] += 1.0;
        }
        let element_count = (values.len() / PARTS) as f64;
        std::array::from_fn(|part| {
            let total = |lanes: &[f64; LANES]| lanes.iter().skip(part).step_by(PARTS).sum::<f64>();
            let count = if SKIPS_NAN { total(&counts) } else { element_count };
            Moment::new(count, origins[part], total(&sums), total(&squares))
        })
    }
}

impl<const PARTS: usize, const SKIPS_NAN: bool> Accumulator for Moments<PARTS, SKIPS_NAN> {
    fn fold_cols(&mut self, prefetcher: &mut Prefetcher<'_>, values: &[u8], span: &TileSpan) {
        for (row, values) in cast_slice::<u8, f64>(values).chunks_exact(span.cols * PARTS).enumerate() {
            let moments = prefetcher.simd.run(
                #[inline(always)]
                || Self::tile_moments(prefetcher, values),
            );
            for (part, moment) in moments.into_iter().enumerate() {
                self.merge_at((span.offset + row * span.row_step) * PARTS + part, moment);
            }
        }
    }

    fn fold_rows(&mut self, simd: SimdLevel, values: &[u8], span: &TileSpan) {
        let cols = span.cols * PARTS;
        let values = cast_slice::<u8, f64>(values);
        self.rows.begin(cols, values);
        simd.run(
            #[inline(always)]
            || {
                values.chunks_exact(cols).for_each(
                    #[inline(always)]
                    |row| self.rows.add::<SKIPS_NAN>(row),
                )
            },
        );
    }

    fn flush_rows(&mut self, simd: SimdLevel, offset: usize, cols: usize) {
        let rows = std::mem::take(&mut self.rows);
        simd.run(
            #[inline(always)]
            || {
                let (counts, means) = (&mut self.counts[offset * PARTS..], &mut self.means[offset * PARTS..]);
                let states = counts.iter_mut().zip(means).zip(&mut self.squares[offset * PARTS..]);
                for (col, ((count, mean), squares)) in states.take(cols * PARTS).enumerate() {
                    let rows_count = if SKIPS_NAN { rows.counts[col] } else { rows.len as f64 };
                    let moment = Moment::new(rows_count, rows.origins[col], rows.sums[col], rows.squares[col]);
                    let merged = Moment { count: *count, mean: *mean, squares: *squares }.merge(moment);
                    (*count, *mean, *squares) = (merged.count, merged.mean, merged.squares);
                }
            },
        );
        self.rows = RowSums { len: 0, ..rows };
    }

    fn merge_partial(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let len = self.means.len() / PARTS;
        let counts = column::<i64>(chunks, 2, len)?;
        let mut merge_moments = |means: &[f64], squares: &[f64]| {
            for (offset, (mean, squares)) in means.iter().zip(squares).enumerate() {
                self.merge_at(offset, Moment { count: counts[offset / PARTS] as f64, mean: *mean, squares: *squares });
            }
        };
        match PARTS {
            1 => merge_moments(&column::<f64>(chunks, 0, len)?, &column::<f64>(chunks, 1, len)?),
            _ => {
                let (means, squares) = (column::<Complex64>(chunks, 0, len)?, column::<Complex64>(chunks, 1, len)?);
                merge_moments(cast_slice(&means), cast_slice(&squares));
            }
        }
        Ok(3)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _element_counts: &Chunk) -> Result<SmallVec<Chunk, 3>, KernelError> {
        let counts = self.counts.iter().step_by(PARTS).map(|count| *count as i64).collect();
        Ok(SmallVec::from([
            chunk_from_components::<PARTS>(shape, self.means)?,
            chunk_from_components::<PARTS>(shape, self.squares)?,
            Chunk::new::<i64>(shape, counts)?,
        ]))
    }
}

impl RowSums {
    /// At the start of a run of rows, resets the sums of `cols` columns and uses the first row as their origins.
    fn begin(&mut self, cols: usize, first: &[f64]) {
        if self.len == 0 {
            for zeros in [&mut self.counts, &mut self.sums, &mut self.squares] {
                zeros.clear();
                zeros.resize(cols, 0.0);
            }
            self.origins.clear();
            self.origins.extend_from_slice(&first[..cols]);
        }
    }

    #[inline(always)]
    fn add<const SKIPS_NAN: bool>(&mut self, row: &[f64]) {
        self.len += 1;
        let sums = self.sums.iter_mut().zip(&mut self.squares);
        let columns = sums.zip(&mut self.origins).zip(&mut self.counts).zip(row);
        for ((((sum, square), origin), count), value) in columns {
            let is_valid = !SKIPS_NAN || !value.is_nan();
            if SKIPS_NAN {
                // The origin is the first element that is not NaN.
                *origin = if *count == 0.0 { *value } else { *origin };
                *count += f64::from(u8::from(is_valid));
            }
            let distance = if is_valid { value - *origin } else { 0.0 };
            *sum += distance;
            *square += distance * distance;
        }
    }
}
