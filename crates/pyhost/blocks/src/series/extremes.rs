//! The extreme of each series, and its position.

use std::hint::select_unpredictable;
use std::slice::{from_raw_parts, from_raw_parts_mut};

use super::{Dense, Float};
use crate::simd::vectorized;

/// So many series are searched at once, whose results stay in the cache.
const COLUMNS: usize = 2048;

/// The first of equal extremes wins. So does the first NaN, unless NaN is skipped.
///
/// # Safety
/// The array is as described. Both outputs have a zero for each series, and `extremes` has the array's type.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_find_extremes(
    array: &Dense,
    is_max: bool,
    skips_nan: bool,
    extremes: *mut u8,
    positions: *mut u32,
) -> i32 {
    let order = Order { is_max, skips_nan };
    // SAFETY: by this function's contract.
    vectorized(
        #[inline(always)]
        || unsafe {
            match array.itemsize {
                4 => find::<f32>(array, order, extremes.cast(), positions),
                _ => find::<f64>(array, order, extremes.cast(), positions),
            }
        },
    );
    0
}

#[derive(Clone, Copy)]
struct Order {
    is_max: bool,
    skips_nan: bool,
}

#[inline(always)]
unsafe fn find<T: Float>(array: &Dense, order: Order, extremes: *mut T, positions: *mut u32) {
    // SAFETY: by the contract of `starling_find_extremes`.
    let items = unsafe { from_raw_parts(array.address.cast::<T>(), array.len()) };
    for (outer, slab) in items.chunks_exact(array.length * array.inner).enumerate() {
        for column in (0..array.inner).step_by(COLUMNS) {
            let width = COLUMNS.min(array.inner - column);
            let first = outer * array.inner + column;
            // SAFETY: likewise.
            let extremes = unsafe { from_raw_parts_mut(extremes.add(first), width) };
            // SAFETY: likewise.
            let positions = unsafe { from_raw_parts_mut(positions.add(first), width) };
            extremes.copy_from_slice(&slab[column..][..width]);
            for at in 1..array.length {
                take_better(&slab[at * array.inner + column..], at as u32, order, extremes, positions);
            }
        }
    }
}

#[inline(always)]
fn take_better<T: Float>(row: &[T], at: u32, order: Order, extremes: &mut [T], positions: &mut [u32]) {
    for ((extreme, position), &item) in extremes.iter_mut().zip(positions).zip(row) {
        let is_beyond = (order.is_max & (item > *extreme)) | (!order.is_max & (item < *extreme));
        let wins_by_nan = (item.is_nan() != order.skips_nan) & (extreme.is_nan() == order.skips_nan);
        *position = select_unpredictable(is_beyond | wins_by_nan, at, *position);
        *extreme = select_unpredictable(is_beyond | wins_by_nan, item, *extreme);
    }
}
