//! Chooses vector instructions at run time, and keeps their operands within cache lines.

use std::ops::{Deref, DerefMut};

const LINE_BYTES: usize = 64;

/// Calls a closure that is compiled for each instruction set. It needs `#[inline(always)]`, as does all that it calls.
#[inline(always)]
pub(crate) fn vectorized<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx512bw,avx512dq,avx512vl")]
        fn with_avx512<R>(work: impl FnOnce() -> R) -> R {
            work()
        }

        #[target_feature(enable = "avx2")]
        fn with_avx2<R>(work: impl FnOnce() -> R) -> R {
            work()
        }

        use std::arch::is_x86_feature_detected as has;
        if has!("avx512bw") && has!("avx512dq") && has!("avx512vl") {
            // SAFETY: the CPU has these features.
            return unsafe { with_avx512(work) };
        }
        if has!("avx2") {
            // SAFETY: likewise.
            return unsafe { with_avx2(work) };
        }
    }
    work()
}

/// A vector whose first item begins a cache line.
#[derive(Default)]
pub(crate) struct AlignedVec<T> {
    items: Vec<T>,
    start: usize,
    len: usize,
}

impl<T: Copy + Default> AlignedVec<T> {
    /// The items are unspecified afterwards.
    pub(crate) fn resize(&mut self, len: usize) {
        if self.items.len() < len + LINE_BYTES {
            self.items.resize(len + LINE_BYTES, T::default());
            self.start = self.items.as_ptr().align_offset(LINE_BYTES).min(LINE_BYTES);
        }
        self.len = len;
    }
}

impl<T> Deref for AlignedVec<T> {
    type Target = [T];

    #[inline(always)]
    fn deref(&self) -> &[T] {
        &self.items[self.start..][..self.len]
    }
}

impl<T> DerefMut for AlignedVec<T> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items[self.start..][..self.len]
    }
}
