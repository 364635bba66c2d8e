//! Sort keys, in NumPy's order: NaN is larger than every number, and -0.0 equals 0.0. Complex numbers are ordered by
//! real part, then by imaginary part; those with a NaN come last.

use bytemuck::cast_slice_mut;

use crate::copy::BitCopy;
use crate::{Complex32, Complex64, Element};

/// An element type with a totally ordered sort key.
pub(crate) trait SortKey: Element<Stored: BitCopy> {
    /// Equal elements have equal keys.
    type Key: Copy + Ord;

    fn key(stored: Self::Stored) -> Self::Key;

    /// True for NaN, and for complex numbers with a NaN.
    fn is_nan(stored: Self::Stored) -> bool;

    /// The canonical representative among equal elements: one zero and one NaN.
    fn canonical(stored: Self::Stored) -> Self::Stored;

    /// Sorts in ascending order. Set `has_runs` if the input consists of sorted runs, to use a merge sort.
    fn sort(elements: &mut [Self::Stored], has_runs: bool);
}

fn sort_keys<K: Ord>(keys: &mut [K], has_runs: bool) {
    if has_runs { keys.sort() } else { keys.sort_unstable() }
}

macro_rules! integers {
    ($($type:ty as $stored:ty),*) => {
        $(impl SortKey for $type {
            type Key = $stored;

            #[inline(always)]
            fn key(stored: $stored) -> $stored {
                stored
            }

            #[inline(always)]
            fn is_nan(_: $stored) -> bool {
                false
            }

            #[inline(always)]
            fn canonical(stored: $stored) -> $stored {
                stored
            }

            fn sort(elements: &mut [$stored], has_runs: bool) {
                sort_keys(elements, has_runs);
            }
        })*
    };
}

integers!(bool as u8, i8 as i8, i16 as i16, i32 as i32, i64 as i64, u8 as u8, u16 as u16, u32 as u32, u64 as u64);

macro_rules! floats {
    ($($type:ident as $key:ident by $ordered:ident;)*) => {
        $(/// The bits of a number as an integer that sorts in the same order. It is its own inverse.
        #[inline(always)]
        pub(super) fn $ordered(bits: $key) -> $key {
            bits ^ ((bits >> ($key::BITS - 1)) & $key::MAX)
        }

        impl SortKey for $type {
            type Key = $key;

            #[inline(always)]
            fn key(stored: $type) -> $key {
                // Adding 0 makes a negative zero positive.
                if stored.is_nan() { $key::MAX } else { $ordered((stored + 0.0).to_bits() as $key) }
            }

            #[inline(always)]
            fn is_nan(stored: $type) -> bool {
                stored.is_nan()
            }

            #[inline(always)]
            fn canonical(stored: $type) -> $type {
                if stored.is_nan() { $type::NAN } else { stored + 0.0 }
            }

            /// Sorts the bits as integers. Negative zeros come before positive ones.
            fn sort(elements: &mut [$type], has_runs: bool) {
                for element in elements.iter_mut() {
                    *element = if element.is_nan() { element.abs() } else { *element };
                }
                let keys: &mut [$key] = cast_slice_mut(elements);
                keys.iter_mut().for_each(|key| *key = $ordered(*key));
                sort_keys(keys, has_runs);
                keys.iter_mut().for_each(|key| *key = $ordered(*key));
            }
        })*
    };
}

floats! {
    f32 as i32 by ordered_i32;
    f64 as i64 by ordered_i64;
}

macro_rules! complex {
    ($($type:ident of $part:ident;)*) => {
        $(impl SortKey for $type {
            /// For each part, true if it is NaN; then the keys of the parts.
            type Key = (bool, bool, <$part as SortKey>::Key, <$part as SortKey>::Key);

            #[inline(always)]
            fn key(stored: $type) -> Self::Key {
                (stored.re.is_nan(), stored.im.is_nan(), $part::key(stored.re), $part::key(stored.im))
            }

            #[inline(always)]
            fn is_nan(stored: $type) -> bool {
                stored.re.is_nan() || stored.im.is_nan()
            }

            #[inline(always)]
            fn canonical(stored: $type) -> $type {
                if Self::is_nan(stored) {
                    return $type::new($part::NAN, $part::NAN);
                }
                $type::new(stored.re + 0.0, stored.im + 0.0)
            }

            fn sort(elements: &mut [$type], has_runs: bool) {
                if has_runs {
                    elements.sort_by_key(|element| Self::key(*element));
                } else {
                    elements.sort_unstable_by_key(|element| Self::key(*element));
                }
            }
        })*
    };
}

complex! {
    Complex32 of f32;
    Complex64 of f64;
}
