//! Cumulative sums and forward fills, in place.

use std::hint::select_unpredictable;
use std::num::Wrapping;
use std::ops::Add;
use std::slice::from_raw_parts_mut;

use super::{Dense, Float};
use crate::float_flags;
use crate::simd::vectorized;

/// Adds in NumPy's order, and returns the [floating-point flags](float_flags). Integers have 8 bytes.
///
/// # Safety
/// The array is as described, and nothing else uses it.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_accumulate(array: &Dense, has_integers: bool) -> i32 {
    float_flags::take();
    // SAFETY: by this function's contract.
    unsafe {
        match (has_integers, array.itemsize) {
            (true, _) => accumulate::<Wrapping<i64>>(from_raw_parts_mut(array.address.cast(), array.len()), array),
            (false, 4) => accumulate::<f32>(from_raw_parts_mut(array.address.cast(), array.len()), array),
            (false, _) => accumulate::<f64>(from_raw_parts_mut(array.address.cast(), array.len()), array),
        }
    }
    float_flags::take().into()
}

fn accumulate<T: Copy + Add<Output = T>>(items: &mut [T], shape: &Dense) {
    for slab in items.chunks_exact_mut(shape.length * shape.inner) {
        let (mut previous, rest) = slab.split_at_mut(shape.inner);
        if let [mut sum] = *previous {
            for item in rest {
                sum = sum + *item;
                *item = sum;
            }
            continue;
        }
        for row in rest.chunks_exact_mut(shape.inner) {
            for (item, &sum) in row.iter_mut().zip(&*previous) {
                *item = sum + *item;
            }
            previous = row;
        }
    }
}

/// Replaces up to `limit` NaN after each number by that number.
///
/// # Safety
/// The array is as described, and nothing else uses it.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_fill_forward(array: &Dense, limit: u32) -> i32 {
    // SAFETY: by this function's contract.
    vectorized(
        #[inline(always)]
        || unsafe {
            match array.itemsize {
                4 => fill_forward::<f32>(from_raw_parts_mut(array.address.cast(), array.len()), array, limit),
                _ => fill_forward::<f64>(from_raw_parts_mut(array.address.cast(), array.len()), array, limit),
            }
        },
    );
    0
}

#[inline(always)]
fn fill_forward<T: Float>(items: &mut [T], shape: &Dense, limit: u32) {
    // For each series, the number of NaN since its last number.
    let mut gaps = vec![0; shape.inner];
    for slab in items.chunks_exact_mut(shape.length * shape.inner) {
        let (mut previous, rest) = slab.split_at_mut(shape.inner);
        if let [mut last] = *previous {
            let mut gap = 0;
            for item in rest {
                fill_item(item, last, &mut gap, limit);
                last = *item;
            }
            continue;
        }
        gaps.fill(0);
        for row in rest.chunks_exact_mut(shape.inner) {
            for ((item, &last), gap) in row.iter_mut().zip(&*previous).zip(&mut gaps) {
                fill_item(item, last, gap, limit);
            }
            previous = row;
        }
    }
}

#[inline(always)]
fn fill_item<T: Float>(item: &mut T, last: T, gap: &mut u32, limit: u32) {
    *gap = select_unpredictable(item.is_nan(), *gap + 1, 0);
    *item = select_unpredictable(item.is_nan() & (*gap <= limit), last, *item);
}
