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
/// The table has the fields of a [`Spacing`], negative infinity, the edges in ascending order, and NaN. An edge that
/// nothing reaches is NaN too.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_find_bins(
    _context: *mut c_void,
    operands: &[*mut u8; 2],
    len: &usize,
    strides: &[isize; 2],
    table: &Table,
) -> c_int {
    // SAFETY: by the module's contract.
    let items = unsafe { from_raw_parts(table.items, table.len) };
    let &[first, scale, error, ref bounds @ ..] = items else { return FAILED };
    let [_, edges @ .., _] = bounds else { return FAILED };
    let Ok(edge_count) = i32::try_from(edges.len()) else { return FAILED };
    // SAFETY: likewise.
    let values = unsafe { from_raw_parts(operands[0].cast::<f64>(), if strides[0] == 0 { 1 } else { *len }) };
    // SAFETY: likewise.
    let bins = unsafe {
        operands[1].cast::<i64>().write_bytes(0, *len);
        from_raw_parts_mut(operands[1].cast::<i64>(), *len)
    };
    let are_certain = vectorized(
        #[inline(always)]
        || guess_bins(values, Spacing { first, scale, error }, edge_count, bins),
    );
    if !are_certain {
        for (bin, &value) in bins.iter_mut().zip(values).filter(|(bin, _)| **bin < 0) {
            let guess = !*bin as usize;
            let found = if error < 0.5 || value.is_nan() {
                guess + usize::from(bounds[guess + 1] <= value) - usize::from(value < bounds[guess])
            } else {
                edges.partition_point(|edge| *edge <= value)
            };
            *bin = found as i64;
        }
    }
    let constant = bins[0];
    bins[values.len()..].fill(constant);
    0
}

/// Most edges are evenly spaced. `(edge - first) * scale + 1` is within `error` of each edge's number, counted from 1.
#[derive(Clone, Copy)]
struct Spacing {
    first: f64,
    scale: f64,
    error: f64,
}

/// The guess for a value near an edge is stored as its complement. Returns true if there is none.
#[inline(always)]
fn guess_bins(values: &[f64], spacing: Spacing, edge_count: i32, bins: &mut [i64]) -> bool {
    let highest = f64::from(edge_count) + 0.5;
    let mut signs = 0;
    for (bin, &value) in bins.iter_mut().zip(values) {
        let position = (value - spacing.first) * spacing.scale + 1.0;
        let position = if position < highest { position } else { highest };
        let position = if position > 0.5 { position } else { 0.5 };
        // SAFETY: the position is a number whose whole part fits.
        let guess = unsafe { position.to_int_unchecked::<i32>() };
        let fraction = position - f64::from(guess);
        let is_certain = (fraction > spacing.error) & (1.0 - fraction > spacing.error);
        *bin = if is_certain { i64::from(guess) } else { !i64::from(guess) };
        signs |= *bin;
    }
    signs >= 0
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
        let ([indices, weights, output], [index_stride, weight_stride, _]) = (*operands, *strides);
        for at in 0..*len as isize {
            let index = indices.offset(at * index_stride).cast::<i64>().read();
            let weight = weights.offset(at * weight_stride).cast::<f64>().read();
            let Some([sum, error]) = bins.get_mut(index as usize) else { return FAILED };
            let next = *sum + weight;
            let taken = next - *sum;
            *error += (*sum - (next - taken)) + (weight - taken);
            *sum = next;
        }
        output.write_bytes(0, *len);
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
