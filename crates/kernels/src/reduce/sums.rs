//! Accumulators for sums and counts.

use bytemuck::cast_slice;
use smallvec::SmallVec;

use super::fold::{Accumulator, TileSpan, column};
use crate::ops::{BLOCK, Prefetcher, SimdLevel};
use crate::{Chunk, Complex64, KernelError};

/// The number of partial sums. It is fixed, so that every CPU adds in the same order.
const LANES: usize = 32;

/// Compensated sums of numbers with `PARTS` components (2 if complex). The total error stays near that of one tile.
pub(super) struct Sums<const PARTS: usize> {
    sums: Vec<f64>,
    /// The accumulated rounding error of each sum.
    compensation: Vec<f64>,
    /// The per-column sums of the rows since the last flush.
    rows: Vec<f64>,
}

impl<const PARTS: usize> Sums<PARTS> {
    pub(super) fn new(len: usize) -> Sums<PARTS> {
        Sums { sums: vec![0.0; len * PARTS], compensation: vec![0.0; len * PARTS], rows: Vec::new() }
    }
}

impl<const PARTS: usize> Accumulator for Sums<PARTS> {
    fn fold_cols(&mut self, prefetcher: &mut Prefetcher<'_>, values: &[u8], span: &TileSpan) {
        let values = cast_slice::<u8, f64>(values);
        prefetcher.simd.run(
            #[inline(always)]
            || {
                for (row, values) in values.chunks_exact(span.cols * PARTS).enumerate() {
                    let offset = (span.offset + row * span.row_step) * PARTS;
                    let sums = sum::<PARTS>(prefetcher, values);
                    for (offset, sum) in (offset..).zip(sums) {
                        compensated_add(&mut self.sums[offset], &mut self.compensation[offset], sum);
                    }
                }
            },
        );
    }

    fn fold_rows(&mut self, simd: SimdLevel, values: &[u8], span: &TileSpan) {
        let cols = span.cols * PARTS;
        if self.rows.len() < cols {
            self.rows.resize(cols, 0.0);
        }
        let sums = &mut self.rows[..cols];
        let values = cast_slice::<u8, f64>(values);
        simd.run(
            #[inline(always)]
            || {
                for values in values.chunks_exact(cols) {
                    for (sum, value) in sums.iter_mut().zip(values) {
                        *sum += *value;
                    }
                }
            },
        );
    }

    fn flush_rows(&mut self, simd: SimdLevel, offset: usize, cols: usize) {
        let (from, to) = (offset * PARTS, (offset + cols) * PARTS);
        let states = self.sums[from..to].iter_mut().zip(&mut self.compensation[from..to]);
        let rows = &mut self.rows;
        simd.run(
            #[inline(always)]
            || {
                for ((sum, compensation), row) in states.zip(rows) {
                    compensated_add(sum, compensation, *row);
                    *row = 0.0;
                }
            },
        );
    }

    fn merge_partial(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let len = self.sums.len() / PARTS;
        let mut merge_sums = |sums: &[f64]| {
            for ((sum, compensation), other) in self.sums.iter_mut().zip(&mut self.compensation).zip(sums) {
                compensated_add(sum, compensation, *other);
            }
        };
        match PARTS {
            1 => merge_sums(&column::<f64>(chunks, 0, len)?),
            _ => merge_sums(cast_slice(&column::<Complex64>(chunks, 0, len)?)),
        }
        Ok(1)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _element_counts: &Chunk) -> Result<SmallVec<Chunk, 3>, KernelError> {
        let totals = self
            .sums
            .iter()
            .zip(&self.compensation)
            .map(|(sum, compensation)| if compensation.is_finite() { sum + compensation } else { *sum });
        Ok(SmallVec::from([chunk_from_components::<PARTS>(shape, totals.collect())?]))
    }
}

/// Builds a real or complex chunk from interleaved components.
pub(super) fn chunk_from_components<const PARTS: usize>(
    shape: &[usize],
    parts: Vec<f64>,
) -> Result<Chunk, KernelError> {
    match PARTS {
        1 => Chunk::new::<f64>(shape, parts),
        _ => Chunk::new::<Complex64>(shape, cast_slice(&parts).to_vec()),
    }
}

/// Two-sum: adds `value` to `sum`, and the rounding error to `compensation`.
#[inline(always)]
fn compensated_add(sum: &mut f64, compensation: &mut f64, value: f64) {
    let total = *sum + value;
    let added = total - *sum;
    *compensation += (*sum - (total - added)) + (value - added);
    *sum = total;
}

/// The sum of each component.
#[inline(always)]
fn sum<const PARTS: usize>(prefetcher: &mut Prefetcher<'_>, values: &[f64]) -> [f64; PARTS] {
    let mut sums = [0.0; PARTS];
    prefetcher.prefetch_block();
    if values.len() < LANES {
        for values in values.as_chunks::<PARTS>().0 {
            for part in 0..PARTS {
                sums[part] += values[part];
            }
        }
        return sums;
    }
    let mut lanes = [0.0; LANES];
    let (blocks, rest) = values.as_chunks::<BLOCK>();
    for values in blocks {
        prefetcher.prefetch_block();
        add_to_lanes(&mut lanes, values);
    }
    add_to_lanes(&mut lanes, rest);
    let mut half = LANES / 2;
    while half >= PARTS {
        for lane in 0..half {
            lanes[lane] += lanes[lane + half];
        }
        half /= 2;
    }
    sums.copy_from_slice(&lanes[..PARTS]);
    sums
}

#[inline(always)]
fn add_to_lanes(lanes: &mut [f64; LANES], values: &[f64]) {
    let (rows, rest) = values.as_chunks::<LANES>();
    for values in rows {
        for lane in 0..LANES {
            lanes[lane] += values[lane];
        }
    }
    for (lane, value) in lanes.iter_mut().zip(rest) {
        *lane += *value;
    }
}

/// Exact sums of integers of 64 bits, in two halves: `high * 2^32 + low`.
pub(super) struct IntegerSums {
    high: Vec<i64>,
    /// In `0..2^32` after a flush.
    low: Vec<i64>,
    is_signed: bool,
}

const LOW_BITS: u32 = 32;
const LOW_MASK: i64 = (1 << LOW_BITS) - 1;

impl IntegerSums {
    pub(super) fn new(len: usize, is_signed: bool) -> IntegerSums {
        IntegerSums { high: vec![0; len], low: vec![0; len], is_signed }
    }
}

#[inline(always)]
fn high(value: i64, is_signed: bool) -> i64 {
    if is_signed { value >> LOW_BITS } else { (value as u64 >> LOW_BITS) as i64 }
}

/// Propagates the carry from the low half to the high half.
#[inline(always)]
fn carry(high: &mut i64, low: &mut i64) {
    *high = high.wrapping_add(*low >> LOW_BITS);
    *low &= LOW_MASK;
}

impl Accumulator for IntegerSums {
    fn fold_cols(&mut self, prefetcher: &mut Prefetcher<'_>, values: &[u8], span: &TileSpan) {
        let values = cast_slice::<u8, i64>(values);
        let is_signed = self.is_signed;
        prefetcher.prefetch_all(values.len());
        prefetcher.simd.run(
            #[inline(always)]
            || {
                for (row, values) in values.chunks_exact(span.cols).enumerate() {
                    let offset = span.offset + row * span.row_step;
                    let (highs, lows) = (values.iter().map(|value| high(*value, is_signed)), values.iter());
                    self.high[offset] = highs.fold(self.high[offset], i64::wrapping_add);
                    self.low[offset] = lows.fold(self.low[offset], |sum, value| sum.wrapping_add(value & LOW_MASK));
                    carry(&mut self.high[offset], &mut self.low[offset]);
                }
            },
        );
    }

    fn fold_rows(&mut self, simd: SimdLevel, values: &[u8], span: &TileSpan) {
        let columns = span.offset..span.offset + span.cols;
        let (highs, lows) = (&mut self.high[columns.clone()], &mut self.low[columns]);
        let is_signed = self.is_signed;
        let values = cast_slice::<u8, i64>(values);
        simd.run(
            #[inline(always)]
            || {
                for values in values.chunks_exact(span.cols) {
                    for ((sum, low), value) in highs.iter_mut().zip(lows.iter_mut()).zip(values) {
                        *sum = sum.wrapping_add(high(*value, is_signed));
                        *low = low.wrapping_add(*value & LOW_MASK);
                    }
                }
            },
        );
    }

    fn flush_rows(&mut self, _simd: SimdLevel, offset: usize, cols: usize) {
        for (high, low) in self.high[offset..offset + cols].iter_mut().zip(&mut self.low[offset..offset + cols]) {
            carry(high, low);
        }
    }

    fn merge_partial(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let len = self.high.len();
        let (highs, lows) = (column::<i64>(chunks, 0, len)?, column::<i64>(chunks, 1, len)?);
        for (offset, (high, low)) in highs.iter().zip(lows.iter()).enumerate() {
            self.high[offset] = self.high[offset].wrapping_add(*high);
            self.low[offset] = self.low[offset].wrapping_add(*low);
            carry(&mut self.high[offset], &mut self.low[offset]);
        }
        Ok(2)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _element_counts: &Chunk) -> Result<SmallVec<Chunk, 3>, KernelError> {
        Ok(SmallVec::from([Chunk::new::<i64>(shape, self.high)?, Chunk::new::<i64>(shape, self.low)?]))
    }
}

/// The values that [`Counts`] count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CountMode {
    /// The values that are true.
    True,
    /// The values that are false.
    False,
    /// All values, which need not be read.
    All,
}

/// Counts of booleans.
pub(super) struct Counts {
    trues: Vec<i64>,
    mode: CountMode,
}

impl Counts {
    pub(super) fn new(len: usize, mode: CountMode) -> Counts {
        Counts { trues: vec![0; len], mode }
    }
}

impl Accumulator for Counts {
    fn fold_cols(&mut self, prefetcher: &mut Prefetcher<'_>, values: &[u8], span: &TileSpan) {
        if self.mode == CountMode::All {
            return;
        }
        prefetcher.prefetch_all(values.len());
        prefetcher.simd.run(
            #[inline(always)]
            || {
                for (row, values) in values.chunks_exact(span.cols).enumerate() {
                    // Bytes are 0 or 1, so a popcount counts eight at once.
                    let (words, rest) = values.as_chunks::<8>();
                    let mut trues = 0;
                    for word in words {
                        trues += u64::from_ne_bytes(*word).count_ones();
                    }
                    trues += rest.iter().map(|value| u32::from(*value)).sum::<u32>();
                    self.trues[span.offset + row * span.row_step] += i64::from(trues);
                }
            },
        );
    }

    fn fold_rows(&mut self, simd: SimdLevel, values: &[u8], span: &TileSpan) {
        if self.mode == CountMode::All {
            return;
        }
        let trues = &mut self.trues[span.offset..span.offset + span.cols];
        simd.run(
            #[inline(always)]
            || {
                for values in values.chunks_exact(span.cols) {
                    for (trues, value) in trues.iter_mut().zip(values) {
                        *trues += i64::from(*value);
                    }
                }
            },
        );
    }

    fn merge_partial(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let counts = column::<i64>(chunks, 0, self.trues.len())?;
        for (sum, count) in self.trues.iter_mut().zip(counts.iter()) {
            *sum = sum.wrapping_add(*count);
        }
        Ok(1)
    }

    fn chunks(self: Box<Self>, shape: &[usize], element_counts: &Chunk) -> Result<SmallVec<Chunk, 3>, KernelError> {
        let trues = Chunk::new::<i64>(shape, self.trues)?;
        Ok(SmallVec::from([match self.mode {
            CountMode::True => trues,
            CountMode::All => element_counts.clone(),
            CountMode::False => {
                let (all, trues) =
                    (column::<i64>(std::slice::from_ref(element_counts), 0, element_counts.len())?, trues);
                let trues = trues.elements::<i64>().unwrap_or_default();
                Chunk::new::<i64>(shape, all.iter().zip(trues).map(|(all, trues)| all - trues).collect())?
            }
        }]))
    }
}
