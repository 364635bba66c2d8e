//! Steps that NumPy has no ufunc for. They have the signature of its inner loops, so a pass calls them like those.
//!
//! # Safety
//! In each function, `operands` and `strides` describe `*len` aligned elements of each input, and then of the output.
//! An input is dense or constant. The output is dense, and overlaps nothing.

use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::slice::{from_raw_parts, from_raw_parts_mut};

use crate::simd::vectorized;

const FAILED: c_int = -1;

/// The auxiliary data of a step.
#[repr(C)]
struct Table {
    items: *mut f64,
    len: usize,
}

/// Maps `f64` to `i64`: the number of edges that are not above it, or for NaN that of all edges.
///
/// The table has negative infinity, at least one edge in ascending order, and NaN. An edge that nothing reaches is NaN.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_find_bins(
    _context: *mut c_void,
    operands: &[*mut u8; 2],
    len: &usize,
    strides: &[isize; 2],
    table: &Table,
) -> c_int {
    // SAFETY: by the module's contract.
    let bounds = unsafe { from_raw_parts(table.items, table.len) };
    let [_, edges @ .., _] = bounds else { return FAILED };
    let (Some(&first), Some(&last)) = (edges.first(), edges.last()) else { return FAILED };
    let highest = edges.len() as f64;
    let scale = (highest - 1.0) / (last - first);
    for at in 0..*len {
        // SAFETY: by the module's contract.
        let value = unsafe { operands[0].offset(at as isize * strides[0]).cast::<f64>().read() };
        // Most edges are evenly spaced, and then this guess is right.
        let guess = (value - first) * scale + 1.0;
        let guess = if guess < highest { guess } else { highest };
        let guess = if guess > 0.0 { guess } else { 0.0 };
        // SAFETY: the guess is between 0 and a length.
        let mut bin = unsafe { guess.to_int_unchecked::<i64>() } as usize;
        let reaches_bin = (bounds[bin] <= value) | value.is_nan();
        if !reaches_bin | (bounds[bin + 1] <= value) {
            bin = edges.partition_point(|edge| *edge <= value);
        }
        // SAFETY: by the module's contract.
        unsafe { operands[1].cast::<i64>().add(at).write(bin as i64) };
    }
    0
}

/// Takes the index of a bin as `i64`, and adds a weight of `f64` to it. Its output is booleans that are all false.
///
/// The table has two items for each bin: the sum, and its rounding error by Knuth's two-sum.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_add_to_bins(
    _context: *mut c_void,
    operands: &[*mut u8; 3],
    len: &usize,
    strides: &[isize; 3],
    table: &Table,
) -> c_int {
    // SAFETY: by the module's contract.
    unsafe {
        let (bins, _) = from_raw_parts_mut(table.items, table.len).as_chunks_mut::<2>();
        for at in 0..*len as isize {
            let index = operands[0].offset(at * strides[0]).cast::<i64>().read();
            let weight = operands[1].offset(at * strides[1]).cast::<f64>().read();
            let Some([sum, error]) = bins.get_mut(index as usize) else { return FAILED };
            let next = *sum + weight;
            let taken = next - *sum;
            *error += (*sum - (next - taken)) + (weight - taken);
            *sum = next;
        }
        operands[2].write_bytes(0, *len);
    }
    0
}

/// Truncates `f64` to `i32`. It fails unless all elements fit, and lie strictly between the two items of the table.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_truncate(
    _context: *mut c_void,
    operands: &[*mut u8; 2],
    len: &usize,
    strides: &[isize; 2],
    table: &Table,
) -> c_int {
    // SAFETY: by the module's contract.
    let &[below, above] = (unsafe { from_raw_parts(table.items, table.len) }) else { return FAILED };
    let below = below.max(f64::from(i32::MIN) - 1.0);
    let above = above.min(f64::from(i32::MAX) + 1.0);
    // SAFETY: likewise.
    let values = unsafe { from_raw_parts(operands[0].cast::<f64>(), if strides[0] == 0 { 1 } else { *len }) };
    // SAFETY: likewise.
    let integers = unsafe { from_raw_parts_mut(operands[1].cast::<MaybeUninit<i32>>(), *len) };
    vectorized(
        #[inline(always)]
        || {
            if !values.iter().fold(true, |all_fit, &value| all_fit & (below < value) & (value < above)) {
                return FAILED;
            }
            for (integer, value) in integers.iter_mut().zip(values) {
                // SAFETY: all values fit.
                integer.write(unsafe { value.to_int_unchecked() });
            }
            let constant = integers[0];
            integers[values.len()..].fill(constant);
            0
        },
    )
}
