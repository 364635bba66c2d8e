//! Accumulators for `min`, `max`, `argmin` and `argmax`.

use bytemuck::{Pod, cast_slice};
use smallvec::SmallVec;

use super::fold::{Accumulator, TileSpan, column};
use crate::ops::{BLOCK, Prefetcher, SimdLevel};
use crate::{Chunk, Element, KernelError};

/// The index that marks an accumulator without elements.
pub(super) const NO_INDEX: i64 = -1;

/// The number of SIMD lanes.
const LANES: usize = 32;

/// A numeric type that is totally ordered, apart from NaN.
pub(super) trait Comparable: Element<Stored = Self> + Pod + PartialOrd {
    const LOWEST: Self;
    const HIGHEST: Self;
    /// The identity if NaN is skipped.
    const NAN_IDENTITY: Option<Self>;

    fn is_nan(self) -> bool;
}

impl Comparable for f64 {
    const LOWEST: f64 = f64::NEG_INFINITY;
    const HIGHEST: f64 = f64::INFINITY;
    const NAN_IDENTITY: Option<f64> = Some(f64::NAN);

    #[inline(always)]
    fn is_nan(self) -> bool {
        self.is_nan()
    }
}

macro_rules! integers {
    ($($Int:ident)*) => {
        $(impl Comparable for $Int {
            const LOWEST: $Int = $Int::MIN;
            const HIGHEST: $Int = $Int::MAX;
            const NAN_IDENTITY: Option<$Int> = None;

            #[inline(always)]
            fn is_nan(self) -> bool {
                false
            }
        })*
    };
}

integers!(i64 u64);

/// The comparison for a minimum or maximum. NaN propagates unless it is skipped.
#[derive(Clone, Copy)]
pub(super) struct ExtremeRule<const IS_MAX: bool, const SKIPS_NAN: bool>;

impl<const IS_MAX: bool, const SKIPS_NAN: bool> ExtremeRule<IS_MAX, SKIPS_NAN> {
    /// The identity, which any other value replaces.
    fn identity<T: Comparable>() -> T {
        let worst = if IS_MAX { T::LOWEST } else { T::HIGHEST };
        if SKIPS_NAN { T::NAN_IDENTITY.unwrap_or(worst) } else { worst }
    }

    #[inline(always)]
    fn is_better<T: Comparable>(next: T, best: T) -> bool {
        if IS_MAX { next > best } else { next < best }
    }

    #[inline(always)]
    fn best<T: Comparable>(best: T, next: T) -> T {
        let replaces_nan = if SKIPS_NAN { best.is_nan() } else { next.is_nan() };
        if Self::is_better(next, best) | replaces_nan { next } else { best }
    }

    #[inline(always)]
    fn best_of<T: Comparable>(prefetcher: &mut Prefetcher<'_>, values: &[T]) -> T {
        let mut lanes = [Self::identity::<T>(); LANES];
        let (rows, rest) = values.as_chunks::<LANES>();
        for rows in rows.chunks(BLOCK / LANES) {
            prefetcher.prefetch_block();
            for values in rows {
                for lane in 0..LANES {
                    lanes[lane] = Self::best(lanes[lane], values[lane]);
                }
            }
        }
        let best = rest.iter().fold(Self::identity(), |best, value| Self::best(best, *value));
        if values.len() < LANES { best } else { lanes.into_iter().fold(best, Self::best) }
    }
}

/// The smallest or largest values.
pub(super) struct Extremes<T, const IS_MAX: bool, const SKIPS_NAN: bool>(Vec<T>);

impl<T: Comparable, const IS_MAX: bool, const SKIPS_NAN: bool> Extremes<T, IS_MAX, SKIPS_NAN> {
    pub(super) fn new(len: usize) -> Self {
        Extremes(vec![ExtremeRule::<IS_MAX, SKIPS_NAN>::identity(); len])
    }
}

impl<T: Comparable, const IS_MAX: bool, const SKIPS_NAN: bool> Accumulator for Extremes<T, IS_MAX, SKIPS_NAN> {
    fn fold_cols(&mut self, prefetcher: &mut Prefetcher<'_>, values: &[u8], span: &TileSpan) {
        let values = cast_slice::<u8, T>(values);
        prefetcher.simd.run(
            #[inline(always)]
            || {
                for (row, values) in values.chunks_exact(span.cols).enumerate() {
                    let best = &mut self.0[span.offset + row * span.row_step];
                    *best = ExtremeRule::<IS_MAX, SKIPS_NAN>::best(
                        *best,
                        ExtremeRule::<IS_MAX, SKIPS_NAN>::best_of(prefetcher, values),
                    );
                }
            },
        );
    }

    fn fold_rows(&mut self, simd: SimdLevel, values: &[u8], span: &TileSpan) {
        let bests = &mut self.0[span.offset..span.offset + span.cols];
        let values = cast_slice::<u8, T>(values);
        simd.run(
            #[inline(always)]
            || {
                for values in values.chunks_exact(span.cols) {
                    for (best, value) in bests.iter_mut().zip(values) {
                        *best = ExtremeRule::<IS_MAX, SKIPS_NAN>::best(*best, *value);
                    }
                }
            },
        );
    }

    fn merge_partial(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let others = column::<T>(chunks, 0, self.0.len())?;
        for (best, other) in self.0.iter_mut().zip(others.iter()) {
            *best = ExtremeRule::<IS_MAX, SKIPS_NAN>::best(*best, *other);
        }
        Ok(1)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _element_counts: &Chunk) -> Result<SmallVec<Chunk, 3>, KernelError> {
        Ok(SmallVec::from([Chunk::new::<T>(shape, self.0)?]))
    }
}

/// The smallest or largest values with their indices. On a tie, the lowest index wins.
pub(super) struct ArgExtremes<T, const IS_MAX: bool, const SKIPS_NAN: bool> {
    values: Vec<T>,
    indices: Vec<i64>,
}

impl<T: Comparable, const IS_MAX: bool, const SKIPS_NAN: bool> ArgExtremes<T, IS_MAX, SKIPS_NAN> {
    pub(super) fn new(len: usize) -> Self {
        ArgExtremes { values: vec![ExtremeRule::<IS_MAX, SKIPS_NAN>::identity(); len], indices: vec![NO_INDEX; len] }
    }
}

/// Keeps the better of two values, with its index. Branch-free, so that loops over it vectorize.
#[inline(always)]
fn keep_better<T: Comparable, const IS_MAX: bool, const SKIPS_NAN: bool>(
    best: &mut T,
    best_index: &mut i64,
    next: T,
    index: i64,
) {
    let (is_nan, was_nan) = (next.is_nan(), best.is_nan());
    let is_better = ExtremeRule::<IS_MAX, SKIPS_NAN>::is_better(next, *best) | (is_nan & !was_nan);
    let is_equal = (next == *best) | (is_nan & was_nan);
    let is_first = (*best_index == NO_INDEX) | is_better | (is_equal & (index < *best_index));
    let replaces = (index != NO_INDEX) & is_first & !(SKIPS_NAN & is_nan);
    *best = if replaces { next } else { *best };
    *best_index = if replaces { index } else { *best_index };
}

impl<T: Comparable, const IS_MAX: bool, const SKIPS_NAN: bool> Accumulator for ArgExtremes<T, IS_MAX, SKIPS_NAN> {
    fn fold_cols(&mut self, prefetcher: &mut Prefetcher<'_>, values: &[u8], span: &TileSpan) {
        for (row, values) in cast_slice::<u8, T>(values).chunks_exact(span.cols).enumerate() {
            let best = prefetcher.simd.run(
                #[inline(always)]
                || ExtremeRule::<IS_MAX, SKIPS_NAN>::best_of(prefetcher, values),
            );
            let offset = span.offset + row * span.row_step;
            let (current, current_index) = (&mut self.values[offset], &mut self.indices[offset]);
            if *current_index != NO_INDEX && ExtremeRule::<IS_MAX, SKIPS_NAN>::is_better(*current, best) {
                continue;
            }
            let col = values.iter().position(|value| *value == best || value.is_nan() && best.is_nan());
            let (row_step, col_step) = span.index_steps;
            let index = span.index + row as i64 * row_step + col.unwrap_or_default() as i64 * col_step;
            keep_better::<T, IS_MAX, SKIPS_NAN>(current, current_index, best, index);
        }
    }

    fn fold_rows(&mut self, simd: SimdLevel, values: &[u8], span: &TileSpan) {
        let values = cast_slice::<u8, T>(values);
        simd.run(
            #[inline(always)]
            || {
                let (row_step, _) = span.index_steps;
                for (row, values) in values.chunks_exact(span.cols).enumerate() {
                    let index = span.index + row as i64 * row_step;
                    let states = self.values[span.offset..].iter_mut().zip(&mut self.indices[span.offset..]);
                    for ((best, best_index), value) in states.zip(values) {
                        keep_better::<T, IS_MAX, SKIPS_NAN>(best, best_index, *value, index);
                    }
                }
            },
        );
    }

    fn merge_partial(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let len = self.values.len();
        let (values, indices) = (column::<T>(chunks, 0, len)?, column::<i64>(chunks, 1, len)?);
        for (offset, (value, index)) in values.iter().zip(indices.iter()).enumerate() {
            keep_better::<T, IS_MAX, SKIPS_NAN>(&mut self.values[offset], &mut self.indices[offset], *value, *index);
        }
        Ok(2)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _element_counts: &Chunk) -> Result<SmallVec<Chunk, 3>, KernelError> {
        Ok(SmallVec::from([Chunk::new::<T>(shape, self.values)?, Chunk::new::<i64>(shape, self.indices)?]))
    }
}
