//! Sums, minima and maxima, with the number of elements that are not NaN, which must be below 2^32.
//!
//! `float32` is summed in `float64`, and `float64` with a compensation. So a sum is at least as exact as NumPy's.

use std::marker::PhantomData;
use std::mem::MaybeUninit;
use std::slice::{from_raw_parts, from_raw_parts_mut};

use super::Failure;
use super::elements::Type;
use super::plan::{Fold, Reduction};
use crate::simd::{AlignedVec, vectorized};

/// The number of accumulators that take the elements of a tile in turn. It is the same for all instruction sets.
pub(super) const LANES: usize = 16;

/// A row of accumulators. In each method, `items` has `len` elements of the fold's type.
pub(super) trait Accumulators {
    fn reset(&mut self, len: usize);
    /// Adds one element to each accumulator.
    unsafe fn add_each(&mut self, items: *const u8, len: usize);
    unsafe fn add_to_lanes(&mut self, items: *const u8, len: usize);
    /// Merges the lanes into the first accumulator.
    fn merge_lanes(&mut self);
    unsafe fn add_to_groups(&mut self, items: *const u8, codes: *const i64, len: usize) -> Result<(), Failure>;
    unsafe fn finish(&self, first: usize, len: usize, items: *mut u8);
    fn counts(&self) -> &[u32];
}

/// `None` for a type that has no folds. The caller widens integers first.
pub(super) fn accumulators(reduction: &Reduction) -> Option<Box<dyn Accumulators>> {
    fn of<F: Folding + 'static>(reduction: &Reduction) -> Box<dyn Accumulators> {
        let (values, errors, counts) = Default::default();
        Box::new(Row::<F> { values, errors, counts, is_counting: reduction.counts.is_some() })
    }
    fn extreme<T: Number + 'static, const SKIPS_NAN: bool>(reduction: &Reduction) -> Box<dyn Accumulators> {
        match reduction.fold {
            Fold::Max => of::<Extreme<T, true, SKIPS_NAN>>(reduction),
            _ => of::<Extreme<T, false, SKIPS_NAN>>(reduction),
        }
    }
    Some(match (reduction.fold, reduction.kind, reduction.skips_nan) {
        (Fold::Sum, Type::F32, true) => of::<WideSum<true>>(reduction),
        (Fold::Sum, Type::F32, false) => of::<WideSum<false>>(reduction),
        (Fold::Sum, Type::F64, true) => of::<CompensatedSum<true>>(reduction),
        (Fold::Sum, Type::F64, false) => of::<CompensatedSum<false>>(reduction),
        (Fold::Sum, Type::I64 | Type::U64, _) => of::<WrappingSum>(reduction),
        (_, Type::F32, true) => extreme::<f32, true>(reduction),
        (_, Type::F32, false) => extreme::<f32, false>(reduction),
        (_, Type::F64, true) => extreme::<f64, true>(reduction),
        (_, Type::F64, false) => extreme::<f64, false>(reduction),
        (_, Type::I64, _) => extreme::<i64, false>(reduction),
        (_, Type::U64, _) => extreme::<u64, false>(reduction),
        _ => return None,
    })
}

trait Number: Copy + Default + PartialOrd {
    const LOWEST: Self;
    const HIGHEST: Self;
    /// An integer has none, and never skips it.
    const NAN: Self;

    #[inline(always)]
    #[allow(clippy::eq_op)]
    fn is_number(self) -> bool {
        self == self
    }
}

macro_rules! number {
    ($($kind:ident: $lowest:ident, $highest:ident, $nan:ident;)*) => {$(
        impl Number for $kind {
            const LOWEST: $kind = $kind::$lowest;
            const HIGHEST: $kind = $kind::$highest;
            const NAN: $kind = $kind::$nan;
        }
    )*};
}

number! {
    f32: NEG_INFINITY, INFINITY, NAN;
    f64: NEG_INFINITY, INFINITY, NAN;
    i64: MIN, MAX, MIN;
    u64: MIN, MAX, MIN;
}

/// The state of a fold is a value, and the rounding error that it lacks.
trait Folding {
    type Item: Number;
    type Value: Number;
    const START: Self::Value;
    const HAS_ERROR: bool = false;

    fn widen(item: Self::Item) -> Self::Value;
    fn add(value: &mut Self::Value, error: &mut Self::Value, other: Self::Value);
    fn finish(value: Self::Value, error: Self::Value) -> Self::Item;

    fn merge_errors(_error: &mut Self::Value, _other: Self::Value) {}
}

struct WideSum<const SKIPS_NAN: bool>;

impl<const SKIPS_NAN: bool> Folding for WideSum<SKIPS_NAN> {
    type Item = f32;
    type Value = f64;
    const START: f64 = 0.0;

    #[inline(always)]
    fn widen(item: f32) -> f64 {
        f64::from(if SKIPS_NAN && item.is_nan() { 0.0 } else { item })
    }

    #[inline(always)]
    fn add(value: &mut f64, _: &mut f64, other: f64) {
        *value += other;
    }

    #[inline(always)]
    fn finish(value: f64, _: f64) -> f32 {
        value as f32
    }
}

/// Knuth's two-sum. An infinity makes the error NaN and raises the flag "invalid", on which the caller declines.
struct CompensatedSum<const SKIPS_NAN: bool>;

impl<const SKIPS_NAN: bool> Folding for CompensatedSum<SKIPS_NAN> {
    type Item = f64;
    type Value = f64;
    const START: f64 = 0.0;
    const HAS_ERROR: bool = true;

    #[inline(always)]
    fn widen(item: f64) -> f64 {
        if SKIPS_NAN && item.is_nan() { 0.0 } else { item }
    }

    #[inline(always)]
    fn add(value: &mut f64, error: &mut f64, other: f64) {
        let sum = *value + other;
        let taken = sum - *value;
        *error += (*value - (sum - taken)) + (other - taken);
        *value = sum;
    }

    #[inline(always)]
    fn finish(value: f64, error: f64) -> f64 {
        value + error
    }

    fn merge_errors(error: &mut f64, other: f64) {
        *error += other;
    }
}

struct WrappingSum;

impl Folding for WrappingSum {
    type Item = i64;
    type Value = i64;
    const START: i64 = 0;

    #[inline(always)]
    fn widen(item: i64) -> i64 {
        item
    }

    #[inline(always)]
    fn add(value: &mut i64, _: &mut i64, other: i64) {
        *value = value.wrapping_add(other);
    }

    #[inline(always)]
    fn finish(value: i64, _: i64) -> i64 {
        value
    }
}

struct Extreme<T, const IS_MAX: bool, const SKIPS_NAN: bool>(PhantomData<T>);

impl<T: Number, const IS_MAX: bool, const SKIPS_NAN: bool> Folding for Extreme<T, IS_MAX, SKIPS_NAN> {
    type Item = T;
    type Value = T;
    const START: T = if SKIPS_NAN {
        T::NAN
    } else if IS_MAX {
        T::LOWEST
    } else {
        T::HIGHEST
    };

    #[inline(always)]
    fn widen(item: T) -> T {
        item
    }

    #[inline(always)]
    fn add(value: &mut T, _: &mut T, other: T) {
        let is_better = if IS_MAX { other > *value } else { other < *value };
        let is_taken = is_better | !(if SKIPS_NAN { *value } else { other }).is_number();
        *value = std::hint::select_unpredictable(is_taken, other, *value);
    }

    #[inline(always)]
    fn finish(value: T, _: T) -> T {
        value
    }
}

struct Row<F: Folding> {
    values: AlignedVec<F::Value>,
    errors: AlignedVec<F::Value>,
    counts: AlignedVec<u32>,
    /// False if the counts may be left out.
    is_counting: bool,
}

#[inline(always)]
fn add_each<F: Folding>(values: &mut [F::Value], errors: &mut [F::Value], items: &[F::Item]) {
    for ((value, error), &item) in values.iter_mut().zip(errors).zip(items) {
        F::add(value, error, F::widen(item));
    }
}

#[inline(always)]
fn count_each<T: Number>(counts: &mut [u32], items: &[T]) {
    for (count, &item) in counts.iter_mut().zip(items) {
        *count += u32::from(item.is_number());
    }
}

impl<F: Folding> Accumulators for Row<F> {
    fn reset(&mut self, len: usize) {
        self.values.resize(len);
        self.errors.resize(len);
        self.counts.resize(len);
        vectorized(
            #[inline(always)]
            || {
                self.values.fill(F::START);
                self.counts.fill(0);
                if F::HAS_ERROR {
                    self.errors.fill(F::Value::default());
                }
            },
        );
    }

    unsafe fn add_each(&mut self, items: *const u8, len: usize) {
        // SAFETY: by the trait's contract.
        let items = unsafe { from_raw_parts(items.cast(), len) };
        vectorized(
            #[inline(always)]
            || {
                add_each::<F>(&mut self.values, &mut self.errors, items);
                if self.is_counting {
                    count_each(&mut self.counts, items);
                }
            },
        );
    }

    unsafe fn add_to_lanes(&mut self, items: *const u8, len: usize) {
        // SAFETY: by the trait's contract.
        let (rounds, rest) = unsafe { from_raw_parts(items.cast::<F::Item>(), len) }.as_chunks::<LANES>();
        let lanes = (self.values.first_chunk_mut::<LANES>(), self.errors.first_chunk_mut::<LANES>());
        let ((Some(values), Some(errors)), Some(counts)) = (lanes, self.counts.first_chunk_mut::<LANES>()) else {
            return;
        };
        vectorized(
            #[inline(always)]
            || {
                // These copies stay in registers.
                let mut lanes = (*values, *errors, *counts);
                for round in rounds {
                    add_each::<F>(&mut lanes.0, &mut lanes.1, round);
                    count_each(&mut lanes.2, round);
                }
                (*values, *errors, *counts) = lanes;
                add_each::<F>(values, errors, rest);
                count_each(counts, rest);
            },
        );
    }

    fn merge_lanes(&mut self) {
        let (mut value, mut error) = (self.values[0], self.errors[0]);
        for lane in 1..LANES {
            F::add(&mut value, &mut error, self.values[lane]);
            F::merge_errors(&mut error, self.errors[lane]);
        }
        (self.values[0], self.errors[0], self.counts[0]) = (value, error, self.counts.iter().sum());
    }

    unsafe fn add_to_groups(&mut self, items: *const u8, codes: *const i64, len: usize) -> Result<(), Failure> {
        // SAFETY: by the trait's contract, which holds for the codes too.
        let (mut items, codes) = unsafe { (from_raw_parts(items.cast::<F::Item>(), len), from_raw_parts(codes, len)) };
        // Neighbours mostly have the same group, whose accumulator then stays in registers.
        for run in codes.chunk_by(i64::eq) {
            let (group, members);
            (group, (members, items)) = (run[0] as usize, items.split_at(run.len()));
            if group < self.values.len() {
                let (mut value, mut error, mut count) = (self.values[group], self.errors[group], self.counts[group]);
                for &item in members {
                    F::add(&mut value, &mut error, F::widen(item));
                    count += u32::from(item.is_number());
                }
                (self.values[group], self.errors[group], self.counts[group]) = (value, error, count);
            } else if run[0] < -1 {
                return Err(Failure::InvalidCode);
            }
        }
        Ok(())
    }

    unsafe fn finish(&self, first: usize, len: usize, items: *mut u8) {
        #[inline(always)]
        fn each<F: Folding>(values: &[F::Value], errors: &[F::Value], items: &mut [MaybeUninit<F::Item>]) {
            for ((item, &value), &error) in items.iter_mut().zip(values).zip(errors) {
                item.write(F::finish(value, error));
            }
        }
        // SAFETY: by the trait's contract.
        let items = unsafe { from_raw_parts_mut(items.cast(), len) };
        vectorized(
            #[inline(always)]
            || each::<F>(&self.values[first..], &self.errors[first..], items),
        );
    }

    fn counts(&self) -> &[u32] {
        &self.counts
    }
}
