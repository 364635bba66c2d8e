//! Sums, products, minima and maxima, with the number of elements that are not NaN, which must be below 2^32.
//!
//! `float32` is summed in `float64`, and `float64` with a compensation. So a sum is at least as exact as NumPy's.

use std::marker::PhantomData;
use std::mem::MaybeUninit;
use std::slice::{from_raw_parts, from_raw_parts_mut};

use super::Failure;
use super::elements::Type;
use super::plan::Reduction;
use crate::simd::{AlignedVec, vectorized};

/// The number of accumulators that take the elements of a tile in turn. It is the same for all instruction sets.
pub(super) const LANES: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fold {
    Sum,
    Min,
    Max,
    Product,
}

impl Fold {
    pub(super) fn from_number(number: i64) -> Option<Fold> {
        match number {
            1 => Some(Fold::Sum),
            2 => Some(Fold::Min),
            3 => Some(Fold::Max),
            4 => Some(Fold::Product),
            _ => None,
        }
    }
}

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
        (Fold::Sum, Type::I64 | Type::U64, _) => of::<Wrapping<false>>(reduction),
        (Fold::Sum, Type::Bool, _) if reduction.values.is_none() => of::<Counting>(reduction),
        (Fold::Product, Type::F32, false) => of::<BoundedProduct<f32>>(reduction),
        (Fold::Product, Type::F64, false) => of::<BoundedProduct<f64>>(reduction),
        (Fold::Product, Type::I64 | Type::U64, false) => of::<Wrapping<true>>(reduction),
        (Fold::Product, ..) => return None,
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

/// A boolean. Only a true one counts as a number.
#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
#[repr(transparent)]
struct Flag(u8);

impl Number for Flag {
    const LOWEST: Flag = Flag(0);
    const HIGHEST: Flag = Flag(1);
    const NAN: Flag = Flag(0);

    #[inline(always)]
    fn is_number(self) -> bool {
        self.0 != 0
    }
}

/// The state of a fold is a value, and the error that it lacks: a term of a sum, or a factor of a product.
trait Folding {
    type Item: Number;
    type Value: Number;
    const START: Self::Value;
    /// `None` if the fold has no error.
    const START_ERROR: Option<Self::Value> = None;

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
    const START_ERROR: Option<f64> = Some(0.0);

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

/// The sum or the product of integers.
struct Wrapping<const IS_PRODUCT: bool>;

impl<const IS_PRODUCT: bool> Folding for Wrapping<IS_PRODUCT> {
    type Item = i64;
    type Value = i64;
    const START: i64 = if IS_PRODUCT { 1 } else { 0 };

    #[inline(always)]
    fn widen(item: i64) -> i64 {
        item
    }

    #[inline(always)]
    fn add(value: &mut i64, _: &mut i64, other: i64) {
        *value = if IS_PRODUCT { value.wrapping_mul(other) } else { value.wrapping_add(other) };
    }

    #[inline(always)]
    fn finish(value: i64, _: i64) -> i64 {
        value
    }
}

/// Multiplies the factors that grow a product apart from those that shrink it. A partial product in any order lies
/// between the two. If one leaves the normal range, NumPy's result may depend on its order. Then this fold gives
/// infinity, on which the caller declines.
struct BoundedProduct<T>(PhantomData<T>);

macro_rules! bounded_product {
    ($kind:ident) => {
        impl Folding for BoundedProduct<$kind> {
            type Item = $kind;
            type Value = f64;
            const START: f64 = 1.0;
            const START_ERROR: Option<f64> = Some(1.0);

            #[inline(always)]
            fn widen(item: $kind) -> f64 {
                item.into()
            }

            #[inline(always)]
            fn add(growing: &mut f64, shrinking: &mut f64, factor: f64) {
                // NaN counts as shrinking, so that it hides no overflow.
                let grows = factor.abs() >= 1.0;
                *growing *= std::hint::select_unpredictable(grows, factor, 1.0);
                *shrinking *= std::hint::select_unpredictable(grows, 1.0, factor);
            }

            #[inline(always)]
            fn finish(growing: f64, shrinking: f64) -> $kind {
                // The factor 2 leaves room for NumPy's rounding.
                let may_overflow = growing.abs() > Self::widen($kind::MAX / 2.0);
                let may_underflow = shrinking.abs() < Self::widen($kind::MIN_POSITIVE * 2.0);
                if may_overflow || may_underflow { $kind::INFINITY } else { (growing * shrinking) as $kind }
            }

            fn merge_errors(shrinking: &mut f64, other: f64) {
                *shrinking *= other;
            }
        }
    };
}

bounded_product!(f32);
bounded_product!(f64);

/// The sum of booleans is their count, so this fold has no values.
struct Counting;

impl Folding for Counting {
    type Item = Flag;
    type Value = Flag;
    const START: Flag = Flag(0);

    #[inline(always)]
    fn widen(item: Flag) -> Flag {
        item
    }

    #[inline(always)]
    fn add(_: &mut Flag, _: &mut Flag, _: Flag) {}

    #[inline(always)]
    fn finish(value: Flag, _: Flag) -> Flag {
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

/// Adds the elements to the first [`LANES`] accumulators in turn.
#[inline(always)]
fn add_rounds<F: Folding>(values: &mut [F::Value], errors: &mut [F::Value], counts: &mut [u32], items: &[F::Item]) {
    let (values, errors, counts) = (&mut values[..LANES], &mut errors[..LANES], &mut counts[..LANES]);
    let (rounds, rest) = items.as_chunks::<LANES>();
    // The compiler vectorizes a loop of a fixed length badly, since it unrolls that first.
    let lanes = std::hint::black_box(LANES);
    for round in rounds {
        add_each::<F>(values, errors, &round[..lanes]);
        count_each(counts, &round[..lanes]);
    }
    add_each::<F>(values, errors, rest);
    count_each(counts, rest);
}

/// Merges the first [`LANES`] accumulators into the first one, half by half.
#[inline(always)]
fn merge<F: Folding>(values: &mut [F::Value], errors: &mut [F::Value], counts: &mut [u32]) {
    let (values, errors) = (&mut values[..LANES], &mut errors[..LANES]);
    for level in (0..LANES.ilog2()).rev() {
        for lane in 0..1 << level {
            let (value, error) = (values[lane + (1 << level)], errors[lane + (1 << level)]);
            F::add(&mut values[lane], &mut errors[lane], value);
            F::merge_errors(&mut errors[lane], error);
        }
    }
    counts[0] = counts[..LANES].iter().sum();
}

/// Neighbours mostly have the same group, whose accumulator then stays in registers.
#[inline(always)]
fn add_runs<F: Folding>(
    values: &mut [F::Value],
    errors: &mut [F::Value],
    counts: &mut [u32],
    items: &[F::Item],
    codes: &[i64],
) -> Result<(), Failure> {
    const WIDTH: usize = u64::BITS as usize;
    for (items, codes) in items.chunks(WIDTH).zip(codes.chunks(WIDTH)) {
        // Vector instructions find the ends of runs, and the numbers, as the bits of masks.
        let (mut ends, mut numbers, mut terms) = (1_u64 << (codes.len() - 1), 0_u64, [F::START; WIDTH]);
        for (at, (code, next)) in codes.iter().zip(&codes[1..]).enumerate() {
            ends |= u64::from(code != next) << at;
        }
        for (at, (term, &item)) in terms.iter_mut().zip(items).enumerate() {
            *term = F::widen(item);
            numbers |= u64::from(item.is_number()) << at;
        }
        let mut start = 0;
        while ends != 0 {
            let (end, group) = (ends.trailing_zeros() as usize + 1, codes[start] as usize);
            if group < values.len() {
                let (mut value, mut error) = (values[group], errors[group]);
                let (mut other, mut other_error) = (F::START, F::START_ERROR.unwrap_or_default());
                let (pairs, rest) = terms[start..end].as_chunks::<2>();
                for pair in pairs {
                    F::add(&mut value, &mut error, pair[0]);
                    F::add(&mut other, &mut other_error, pair[1]);
                }
                rest.iter().for_each(|term| F::add(&mut value, &mut error, *term));
                F::add(&mut value, &mut error, other);
                F::merge_errors(&mut error, other_error);
                (values[group], errors[group]) = (value, error);
                counts[group] += (numbers >> start << (WIDTH - (end - start))).count_ones();
            } else if codes[start] < -1 {
                return Err(Failure::InvalidCode);
            }
            (start, ends) = (end, ends & (ends - 1));
        }
    }
    Ok(())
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
                if let Some(error) = F::START_ERROR {
                    self.errors.fill(error);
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
        let items = unsafe { from_raw_parts(items.cast(), len) };
        let (values, errors, counts) = (&mut *self.values, &mut *self.errors, &mut *self.counts);
        vectorized(
            #[inline(always)]
            || add_rounds::<F>(values, errors, counts, items),
        );
    }

    fn merge_lanes(&mut self) {
        let (values, errors, counts) = (&mut *self.values, &mut *self.errors, &mut *self.counts);
        vectorized(
            #[inline(always)]
            || merge::<F>(values, errors, counts),
        );
    }

    unsafe fn add_to_groups(&mut self, items: *const u8, codes: *const i64, len: usize) -> Result<(), Failure> {
        // SAFETY: by the trait's contract, which holds for the codes too.
        let (items, codes) = unsafe { (from_raw_parts(items.cast(), len), from_raw_parts(codes, len)) };
        let (values, errors, counts) = (&mut *self.values, &mut *self.errors, &mut *self.counts);
        vectorized(
            #[inline(always)]
            || add_runs::<F>(values, errors, counts, items, codes),
        )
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
