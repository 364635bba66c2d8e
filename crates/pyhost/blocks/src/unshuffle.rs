//! Undoes HDF5's shuffle filter.

use std::mem::MaybeUninit;
use std::slice::{from_raw_parts, from_raw_parts_mut};

use crate::simd::vectorized;

/// `planes` has the first bytes of all elements, then the second ones, and so on.
///
/// # Safety
/// Both addresses have `len` elements of 1, 2, 4 or 8 bytes, and do not overlap.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_unshuffle(planes: *const u8, elements: *mut u8, len: usize, itemsize: usize) {
    // SAFETY: by this function's contract.
    let (planes, elements) =
        unsafe { (from_raw_parts(planes, len * itemsize), from_raw_parts_mut(elements.cast(), len * itemsize)) };
    vectorized(
        #[inline(always)]
        || match itemsize {
            2 => interleave::<2>(planes, elements),
            4 => interleave::<4>(planes, elements),
            8 => interleave::<8>(planes, elements),
            _ => interleave::<1>(planes, elements),
        },
    );
}

#[inline(always)]
fn interleave<const SIZE: usize>(planes: &[u8], elements: &mut [MaybeUninit<u8>]) {
    let (elements, _) = elements.as_chunks_mut::<SIZE>();
    let planes: [&[u8]; SIZE] = std::array::from_fn(|byte| &planes[byte * elements.len()..][..elements.len()]);
    for (at, element) in elements.iter_mut().enumerate() {
        for (byte, plane) in element.iter_mut().zip(planes) {
            byte.write(plane[at]);
        }
    }
}
