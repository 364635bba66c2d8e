//! Accumulators for sums and counts.

use bytemuck::cast_slice;
use smallvec::{SmallVec, smallvec};

use super::fold::{Span, States, column};
use crate::ops::{Ahead, BLOCK, Vectors};
use crate::{Chunk, Complex64, KernelError};

/// The number of partial sums. It is fixed, so that every CPU adds in the same order.
const LANES: usize = 32;

/// Compensated sums of numbers with `PARTS` components (2 if complex). The total error stays near that of one tile.
pub(super) struct Sums<const PARTS: usize> {
    sums: Vec<f64>,
    /// The accumulated rounding error of each sum.
    lost: Vec<f64>,
    /// The per-column sums of the rows since the last flush.
    rows: Vec<f64>,
}

impl<const PARTS: usize> Sums<PARTS> {
    pub(super) fn new(len: usize) -> Sums<PARTS> {
        Sums { sums: vec![0.0; len * PARTS], lost: vec![0.0; len * PARTS], rows: Vec::new() }
    }
}

impl<const PARTS: usize> States for Sums<PARTS> {
    fn fold_cols(&mut self, ahead: &mut Ahead<'_>, values: &[u8], span: &Span) {
        let values = cast_slice::<u8, f64>(values);
        ahead.vectors.run(
            #[inline(always)]
            || {
                for (row, values) in values.chunks_exact(span.cols * PARTS).enumerate() {
                    let at = (span.at + row * span.row_step) * PARTS;
                    let sums = sum::<PARTS>(ahead, values);
                    for (at, sum) in (at..).zip(sums) {
                        add(&mut self.sums[at], &mut self.lost[at], sum);
                    }
                }
            },
        );
    }

    fn fold_rows(&mut self, vectors: Vectors, values: &[u8], span: &Span) {
        let cols = span.cols * PARTS;
        if self.rows.len() < cols {
            self.rows.resize(cols, 0.0);
        }
        let sums = &mut self.rows[..cols];
        let values = cast_slice::<u8, f64>(values);
        vectors.run(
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

    fn settle(&mut self, vectors: Vectors, at: usize, cols: usize) {
        let (from, to) = (at * PARTS, (at + cols) * PARTS);
        let states = self.sums[from..to].iter_mut().zip(&mut self.lost[from..to]);
        let rows = &mut self.rows;
        vectors.run(
            #[inline(always)]
            || {
                for ((sum, lost), row) in states.zip(rows) {
                    add(sum, lost, *row);
                    *row = 0.0;
                }
            },
        );
    }

    fn absorb(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let len = self.sums.len() / PARTS;
        let mut join = |sums: &[f64]| {
            for ((sum, lost), other) in self.sums.iter_mut().zip(&mut self.lost).zip(sums) {
                add(sum, lost, *other);
            }
        };
        match PARTS {
            1 => join(&column::<f64>(chunks, 0, len)?),
            _ => join(cast_slice(&column::<Complex64>(chunks, 0, len)?)),
        }
        Ok(1)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _folded: &Chunk) -> Result<SmallVec<[Chunk; 3]>, KernelError> {
        let whole =
            self.sums.iter().zip(&self.lost).map(|(sum, lost)| if lost.is_finite() { sum + lost } else { *sum });
        Ok(smallvec![numbers::<PARTS>(shape, whole.collect())?])
    }
}

/// Builds a real or complex chunk from interleaved components.
pub(super) fn numbers<const PARTS: usize>(shape: &[usize], parts: Vec<f64>) -> Result<Chunk, KernelError> {
    match PARTS {
        1 => Chunk::new::<f64>(shape, parts),
        _ => Chunk::new::<Complex64>(shape, cast_slice(&parts).to_vec()),
    }
}

/// Two-sum: adds `value` to `sum`, and the rounding error to `compensation`.
#[inline(always)]
fn add(sum: &mut f64, lost: &mut f64, value: f64) {
    let total = *sum + value;
    let added = total - *sum;
    *lost += (*sum - (total - added)) + (value - added);
    *sum = total;
}

/// The sum of each component.
#[inline(always)]
fn sum<const PARTS: usize>(ahead: &mut Ahead<'_>, values: &[f64]) -> [f64; PARTS] {
    let mut sums = [0.0; PARTS];
    ahead.load();
    if values.len() < LANES {
        for values in values.chunks_exact(PARTS) {
            for part in 0..PARTS {
                sums[part] += values[part];
            }
        }
        return sums;
    }
    let mut lanes = [0.0; LANES];
    let (blocks, rest) = values.as_chunks::<BLOCK>();
    for values in blocks {
        ahead.load();
        add_side_by_side(&mut lanes, values);
    }
    add_side_by_side(&mut lanes, rest);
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
fn add_side_by_side(lanes: &mut [f64; LANES], values: &[f64]) {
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

impl States for IntegerSums {
    fn fold_cols(&mut self, ahead: &mut Ahead<'_>, values: &[u8], span: &Span) {
        let values = cast_slice::<u8, i64>(values);
        let is_signed = self.is_signed;
        ahead.load_all(values.len());
        ahead.vectors.run(
            #[inline(always)]
            || {
                for (row, values) in values.chunks_exact(span.cols).enumerate() {
                    let at = span.at + row * span.row_step;
                    let (highs, lows) = (values.iter().map(|value| high(*value, is_signed)), values.iter());
                    self.high[at] = highs.fold(self.high[at], i64::wrapping_add);
                    self.low[at] = lows.fold(self.low[at], |sum, value| sum.wrapping_add(value & LOW_MASK));
                    carry(&mut self.high[at], &mut self.low[at]);
                }
            },
        );
    }

    fn fold_rows(&mut self, vectors: Vectors, values: &[u8], span: &Span) {
        let columns = span.at..span.at + span.cols;
        let (highs, lows) = (&mut self.high[columns.clone()], &mut self.low[columns]);
        let is_signed = self.is_signed;
        let values = cast_slice::<u8, i64>(values);
        vectors.run(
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

    fn settle(&mut self, _vectors: Vectors, at: usize, cols: usize) {
        for (high, low) in self.high[at..at + cols].iter_mut().zip(&mut self.low[at..at + cols]) {
            carry(high, low);
        }
    }

    fn absorb(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let len = self.high.len();
        let (highs, lows) = (column::<i64>(chunks, 0, len)?, column::<i64>(chunks, 1, len)?);
        for (at, (high, low)) in highs.iter().zip(lows.iter()).enumerate() {
            self.high[at] = self.high[at].wrapping_add(*high);
            self.low[at] = self.low[at].wrapping_add(*low);
            carry(&mut self.high[at], &mut self.low[at]);
        }
        Ok(2)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _folded: &Chunk) -> Result<SmallVec<[Chunk; 3]>, KernelError> {
        Ok(smallvec![Chunk::new::<i64>(shape, self.high)?, Chunk::new::<i64>(shape, self.low)?])
    }
}

/// The values that [`Counts`] count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Counted {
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
    counted: Counted,
}

impl Counts {
    pub(super) fn new(len: usize, counted: Counted) -> Counts {
        Counts { trues: vec![0; len], counted }
    }
}

impl States for Counts {
    fn fold_cols(&mut self, ahead: &mut Ahead<'_>, values: &[u8], span: &Span) {
        if self.counted == Counted::All {
            return;
        }
        ahead.load_all(values.len());
        ahead.vectors.run(
            #[inline(always)]
            || {
                for (row, values) in values.chunks_exact(span.cols).enumerate() {
                    // Bytes are 0 or 1, so a popcount counts eight at once.
                    let mut words = values.chunks_exact(8);
                    let mut trues = 0;
                    for word in &mut words {
                        trues += word.try_into().map_or(0, u64::from_ne_bytes).count_ones();
                    }
                    trues += words.remainder().iter().map(|value| u32::from(*value)).sum::<u32>();
                    self.trues[span.at + row * span.row_step] += i64::from(trues);
                }
            },
        );
    }

    fn fold_rows(&mut self, vectors: Vectors, values: &[u8], span: &Span) {
        if self.counted == Counted::All {
            return;
        }
        let trues = &mut self.trues[span.at..span.at + span.cols];
        vectors.run(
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

    fn absorb(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let counts = column::<i64>(chunks, 0, self.trues.len())?;
        for (sum, count) in self.trues.iter_mut().zip(counts.iter()) {
            *sum = sum.wrapping_add(*count);
        }
        Ok(1)
    }

    fn chunks(self: Box<Self>, shape: &[usize], folded: &Chunk) -> Result<SmallVec<[Chunk; 3]>, KernelError> {
        let trues = Chunk::new::<i64>(shape, self.trues)?;
        Ok(smallvec![match self.counted {
            Counted::True => trues,
            Counted::All => folded.clone(),
            Counted::False => {
                let (all, trues) = (column::<i64>(std::slice::from_ref(folded), 0, folded.len())?, trues);
                let trues = trues.elements::<i64>().unwrap_or_default();
                Chunk::new::<i64>(shape, all.iter().zip(trues).map(|(all, trues)| all - trues).collect())?
            }
        }])
    }
}
