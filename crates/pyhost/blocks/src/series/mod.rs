//! Kernels that take each series along an axis as a whole. Vector instructions run across neighbouring series.

mod extremes;
mod ranks;
mod scans;

/// An aligned array in row-major order, with the shape `[outer, length, inner]`. Its series lie along the middle axis.
///
/// It is not empty, and has floats of 4 or 8 bytes unless a function says otherwise.
#[repr(C)]
struct Dense {
    address: *mut u8,
    itemsize: usize,
    outer: usize,
    length: usize,
    inner: usize,
}

impl Dense {
    fn len(&self) -> usize {
        self.outer * self.length * self.inner
    }
}

trait Float: Copy + Default + PartialOrd {
    const INFINITY: Self;

    #[inline(always)]
    #[allow(clippy::eq_op)]
    fn is_nan(self) -> bool {
        self != self
    }
}

impl Float for f32 {
    const INFINITY: f32 = f32::INFINITY;
}

impl Float for f64 {
    const INFINITY: f64 = f64::INFINITY;
}
