//! Accumulators for `min`, `max`, `argmin` and `argmax`.

use bytemuck::{Pod, cast_slice};
use smallvec::{SmallVec, smallvec};

use super::fold::{Span, States, column};
use crate::ops::{Ahead, BLOCK, Vectors};
use crate::{Chunk, Element, KernelError};

/// The index that marks an accumulator without elements.
pub(super) const NONE: i64 = -1;

/// The number of SIMD lanes.
const LANES: usize = 32;

/// A numeric type that is totally ordered, apart from NaN.
pub(super) trait Ranked: Element<Stored = Self> + Pod + PartialOrd {
    const LOWEST: Self;
    const HIGHEST: Self;
    /// The identity if NaN is skipped.
    const NOTHING: Option<Self>;

    fn is_nan(self) -> bool;
}

impl Ranked for f64 {
    const LOWEST: f64 = f64::NEG_INFINITY;
    const HIGHEST: f64 = f64::INFINITY;
    const NOTHING: Option<f64> = Some(f64::NAN);

    #[inline(always)]
    fn is_nan(self) -> bool {
        self.is_nan()
    }
}

macro_rules! integers {
    ($($Int:ident)*) => {
        $(impl Ranked for $Int {
            const LOWEST: $Int = $Int::MIN;
            const HIGHEST: $Int = $Int::MAX;
            const NOTHING: Option<$Int> = None;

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
pub(super) struct Rule<const IS_MAX: bool, const SKIPS_NAN: bool>;

impl<const IS_MAX: bool, const SKIPS_NAN: bool> Rule<IS_MAX, SKIPS_NAN> {
    /// The identity, which any other value replaces.
    fn nothing<T: Ranked>() -> T {
        let worst = if IS_MAX { T::LOWEST } else { T::HIGHEST };
        if SKIPS_NAN { T::NOTHING.unwrap_or(worst) } else { worst }
    }

    #[inline(always)]
    fn is_better<T: Ranked>(next: T, best: T) -> bool {
        if IS_MAX { next > best } else { next < best }
    }

    #[inline(always)]
    fn best<T: Ranked>(best: T, next: T) -> T {
        let replaces_nan = if SKIPS_NAN { best.is_nan() } else { next.is_nan() };
        if Self::is_better(next, best) | replaces_nan { next } else { best }
    }

    #[inline(always)]
    fn best_of<T: Ranked>(ahead: &mut Ahead<'_>, values: &[T]) -> T {
        let mut lanes = [Self::nothing::<T>(); LANES];
        let (rows, rest) = values.as_chunks::<LANES>();
        for rows in rows.chunks(BLOCK / LANES) {
            ahead.load();
            for values in rows {
                for lane in 0..LANES {
                    lanes[lane] = Self::best(lanes[lane], values[lane]);
                }
            }
        }
        let best = rest.iter().fold(Self::nothing(), |best, value| Self::best(best, *value));
        if values.len() < LANES { best } else { lanes.into_iter().fold(best, Self::best) }
    }
}

/// The smallest or largest values.
pub(super) struct Extremes<T, const IS_MAX: bool, const SKIPS_NAN: bool>(Vec<T>);

impl<T: Ranked, const IS_MAX: bool, const SKIPS_NAN: bool> Extremes<T, IS_MAX, SKIPS_NAN> {
    pub(super) fn new(len: usize) -> Self {
        Extremes(vec![Rule::<IS_MAX, SKIPS_NAN>::nothing(); len])
    }
}

impl<T: Ranked, const IS_MAX: bool, const SKIPS_NAN: bool> States for Extremes<T, IS_MAX, SKIPS_NAN> {
    fn fold_cols(&mut self, ahead: &mut Ahead<'_>, values: &[u8], span: &Span) {
        let values = cast_slice::<u8, T>(values);
        ahead.vectors.run(
            #[inline(always)]
            || {
                for (row, values) in values.chunks_exact(span.cols).enumerate() {
                    let best = &mut self.0[span.at + row * span.row_step];
                    *best = Rule::<IS_MAX, SKIPS_NAN>::best(*best, Rule::<IS_MAX, SKIPS_NAN>::best_of(ahead, values));
                }
            },
        );
    }

    fn fold_rows(&mut self, vectors: Vectors, values: &[u8], span: &Span) {
        let bests = &mut self.0[span.at..span.at + span.cols];
        let values = cast_slice::<u8, T>(values);
        vectors.run(
            #[inline(always)]
            || {
                for values in values.chunks_exact(span.cols) {
                    for (best, value) in bests.iter_mut().zip(values) {
                        *best = Rule::<IS_MAX, SKIPS_NAN>::best(*best, *value);
                    }
                }
            },
        );
    }

    fn absorb(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let others = column::<T>(chunks, 0, self.0.len())?;
        for (best, other) in self.0.iter_mut().zip(others.iter()) {
            *best = Rule::<IS_MAX, SKIPS_NAN>::best(*best, *other);
        }
        Ok(1)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _folded: &Chunk) -> Result<SmallVec<[Chunk; 3]>, KernelError> {
        Ok(smallvec![Chunk::new::<T>(shape, self.0)?])
    }
}

/// The smallest or largest values with their indices. On a tie, the lowest index wins.
pub(super) struct Places<T, const IS_MAX: bool, const SKIPS_NAN: bool> {
    values: Vec<T>,
    places: Vec<i64>,
}

impl<T: Ranked, const IS_MAX: bool, const SKIPS_NAN: bool> Places<T, IS_MAX, SKIPS_NAN> {
    pub(super) fn new(len: usize) -> Self {
        Places { values: vec![Rule::<IS_MAX, SKIPS_NAN>::nothing(); len], places: vec![NONE; len] }
    }
}

/// Keeps the better of two values, with its index. Branch-free, so that loops over it vectorize.
#[inline(always)]
fn keep<T: Ranked, const IS_MAX: bool, const SKIPS_NAN: bool>(best: &mut T, best_place: &mut i64, next: T, place: i64) {
    let (is_nan, was_nan) = (next.is_nan(), best.is_nan());
    let is_better = Rule::<IS_MAX, SKIPS_NAN>::is_better(next, *best) | (is_nan & !was_nan);
    let is_equal = (next == *best) | (is_nan & was_nan);
    let is_first = (*best_place == NONE) | is_better | (is_equal & (place < *best_place));
    let stays = (place != NONE) & is_first & !(SKIPS_NAN & is_nan);
    *best = if stays { next } else { *best };
    *best_place = if stays { place } else { *best_place };
}

impl<T: Ranked, const IS_MAX: bool, const SKIPS_NAN: bool> States for Places<T, IS_MAX, SKIPS_NAN> {
    fn fold_cols(&mut self, ahead: &mut Ahead<'_>, values: &[u8], span: &Span) {
        for (row, values) in cast_slice::<u8, T>(values).chunks_exact(span.cols).enumerate() {
            let best = ahead.vectors.run(
                #[inline(always)]
                || Rule::<IS_MAX, SKIPS_NAN>::best_of(ahead, values),
            );
            let at = span.at + row * span.row_step;
            let (known, known_place) = (&mut self.values[at], &mut self.places[at]);
            if *known_place != NONE && Rule::<IS_MAX, SKIPS_NAN>::is_better(*known, best) {
                continue;
            }
            let col = values.iter().position(|value| *value == best || value.is_nan() && best.is_nan());
            let (row_step, col_step) = span.place_steps;
            let place = span.place + row as i64 * row_step + col.unwrap_or_default() as i64 * col_step;
            keep::<T, IS_MAX, SKIPS_NAN>(known, known_place, best, place);
        }
    }

    fn fold_rows(&mut self, vectors: Vectors, values: &[u8], span: &Span) {
        let values = cast_slice::<u8, T>(values);
        vectors.run(
            #[inline(always)]
            || {
                let (row_step, _) = span.place_steps;
                for (row, values) in values.chunks_exact(span.cols).enumerate() {
                    let place = span.place + row as i64 * row_step;
                    let states = self.values[span.at..].iter_mut().zip(&mut self.places[span.at..]);
                    for ((best, best_place), value) in states.zip(values) {
                        keep::<T, IS_MAX, SKIPS_NAN>(best, best_place, *value, place);
                    }
                }
            },
        );
    }

    fn absorb(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let len = self.values.len();
        let (values, places) = (column::<T>(chunks, 0, len)?, column::<i64>(chunks, 1, len)?);
        for (at, (value, place)) in values.iter().zip(places.iter()).enumerate() {
            keep::<T, IS_MAX, SKIPS_NAN>(&mut self.values[at], &mut self.places[at], *value, *place);
        }
        Ok(2)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _folded: &Chunk) -> Result<SmallVec<[Chunk; 3]>, KernelError> {
        Ok(smallvec![Chunk::new::<T>(shape, self.values)?, Chunk::new::<i64>(shape, self.places)?])
    }
}
