//! Elementwise inner loops, like NumPy's ufunc loops. Each runs over one tile: a short run of elements that fits in the
//! L1 cache. [`find_loop`] selects the loop for an operation and a dtype.
//!
//! Loops take byte slices, so registers can hold any dtype. They are scalar code that the compiler auto-vectorizes. It
//! never contracts or reorders floating-point operations, so `+ - * / sqrt` are bit-identical on every machine, and to
//! NumPy.

mod analytic;
mod cast;
mod complex;
mod float;
mod integer;
mod missing;
mod prefetch;
#[cfg(test)]
pub(crate) mod reference;
mod register;
mod transpose;

use bytemuck::{Pod, cast_slice, cast_slice_mut};

use crate::{DType, Kind, Op};

pub(crate) use cast::{cast, unsigned};
pub(crate) use complex::quotient;
pub(crate) use float::{fused_loop, sin_cos};
pub(crate) use missing::{FillValue, fill_nan_loop, nonzero_loop, not_nan_loop};
pub(crate) use prefetch::{BLOCK, Prefetcher};
pub(crate) use register::Register;
pub(crate) use transpose::{to_column_major, transpose};

/// The SIMD instruction set that loops may use.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SimdLevel {
    /// The baseline of the target architecture.
    Baseline,
    /// AVX2 and FMA.
    #[cfg(target_arch = "x86_64")]
    V3(pulp::x86::V3),
}

impl SimdLevel {
    /// Detects the instruction set at run time. AVX-512 is not used: it would add a third copy of every loop.
    pub(crate) fn detect() -> SimdLevel {
        #[cfg(target_arch = "x86_64")]
        if let Some(v3) = pulp::x86::V3::try_new() {
            return SimdLevel::V3(v3);
        }
        SimdLevel::Baseline
    }

    /// Calls `work`, which is compiled once per instruction set. It and everything it calls must be inlined.
    #[inline(always)]
    pub(crate) fn run<R>(self, work: impl FnOnce() -> R) -> R {
        match self {
            SimdLevel::Baseline => work(),
            #[cfg(target_arch = "x86_64")]
            SimdLevel::V3(v3) => v3.vectorize(work),
        }
    }

    /// Prefetches `memory` into the cache.
    #[inline(always)]
    pub(crate) fn prefetch(self, memory: &[u8]) {
        #[cfg(target_arch = "x86_64")]
        if let SimdLevel::V3(v3) = self {
            for line in memory.chunks(64) {
                v3.sse._mm_prefetch::<3>(line.as_ptr().cast());
            }
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _ = memory;
    }
}

/// An inner loop: computes the output slice from up to three argument slices, and prefetches as it runs. The slices are
/// raw element bytes; arguments may be longer than the output.
pub(crate) type Loop = fn(&mut Prefetcher<'_>, &mut [u8], [&[u8]; 3]);

/// A loop with two results.
pub(crate) type PairLoop = fn(&mut Prefetcher<'_>, [&mut [u8]; 2], &[u8]);

/// Defines a vectorized [`Loop`] for a cheap function of one, two or three elements.
macro_rules! simd_loop {
    (|$a:ident: $A:ty| $body:expr) => {{
        fn run(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, _, _]: [&[u8]; 3]) {
            $crate::ops::simd_unary(
                prefetcher,
                out,
                a,
                #[inline(always)]
                |$a: $A| $body,
            );
        }
        run as Loop
    }};
    (|$a:ident: $A:ty, $b:ident: $B:ty| $body:expr) => {{
        fn run(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, b, _]: [&[u8]; 3]) {
            $crate::ops::simd_binary(
                prefetcher,
                out,
                a,
                b,
                #[inline(always)]
                |$a: $A, $b: $B| $body,
            );
        }
        run as Loop
    }};
    (|$a:ident: $A:ty, $b:ident: $B:ty, $c:ident: $C:ty| $body:expr) => {{
        fn run(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, b, c]: [&[u8]; 3]) {
            $crate::ops::simd_ternary(
                prefetcher,
                out,
                a,
                b,
                c,
                #[inline(always)]
                |$a: $A, $b: $B, $c: $C| $body,
            );
        }
        run as Loop
    }};
}
use simd_loop;

/// Defines a scalar [`Loop`] for a function that is too expensive or branchy to benefit from SIMD.
macro_rules! scalar_loop {
    (|$a:ident: $A:ty| $body:expr) => {{
        fn run(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, _, _]: [&[u8]; 3]) {
            $crate::ops::scalar_unary(prefetcher, out, a, |$a: $A| $body);
        }
        run as Loop
    }};
    (|$a:ident: $A:ty, $b:ident: $B:ty| $body:expr) => {{
        fn run(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, b, _]: [&[u8]; 3]) {
            $crate::ops::scalar_binary(prefetcher, out, a, b, |$a: $A, $b: $B| $body);
        }
        run as Loop
    }};
}
use scalar_loop;

#[inline(never)]
fn scalar_unary<A: Pod, R: Pod>(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], a: &[u8], function: fn(A) -> R) {
    let (out, a) = (cast_slice_mut::<u8, R>(out), cast_slice::<u8, A>(a));
    prefetcher.prefetch_all(out.len());
    for (out, a) in out.iter_mut().zip(a) {
        *out = function(*a);
    }
}

#[inline(never)]
fn scalar_binary<A: Pod, B: Pod, R: Pod>(
    prefetcher: &mut Prefetcher<'_>,
    out: &mut [u8],
    a: &[u8],
    b: &[u8],
    function: fn(A, B) -> R,
) {
    let (out, a, b) = (cast_slice_mut::<u8, R>(out), cast_slice::<u8, A>(a), cast_slice::<u8, B>(b));
    prefetcher.prefetch_all(out.len());
    for ((out, a), b) in out.iter_mut().zip(a).zip(b) {
        *out = function(*a, *b);
    }
}

/// Splits the first `len` elements into full blocks and a remainder.
#[inline(always)]
fn blocks<T: Pod>(memory: &[u8], len: usize) -> (&[[T; BLOCK]], &[T]) {
    cast_slice::<u8, T>(memory)[..len].as_chunks()
}

#[inline(always)]
fn simd_unary<A: Pod, R: Pod>(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], a: &[u8], function: impl Fn(A) -> R) {
    let out = cast_slice_mut::<u8, R>(out);
    let (a, a_rest) = blocks::<A>(a, out.len());
    let (out, out_rest) = out.as_chunks_mut::<BLOCK>();
    prefetcher.simd.run(
        #[inline(always)]
        || {
            for (out, a) in out.iter_mut().zip(a) {
                prefetcher.prefetch_block();
                compute1(out, a, &function);
            }
            prefetcher.prefetch_block();
            compute1(out_rest, a_rest, &function);
        },
    );
}

#[inline(always)]
fn compute1<A: Copy, R>(out: &mut [R], a: &[A], function: &impl Fn(A) -> R) {
    for (out, a) in out.iter_mut().zip(a) {
        *out = function(*a);
    }
}

#[inline(always)]
fn simd_binary<A: Pod, B: Pod, R: Pod>(
    prefetcher: &mut Prefetcher<'_>,
    out: &mut [u8],
    a: &[u8],
    b: &[u8],
    function: impl Fn(A, B) -> R,
) {
    let out = cast_slice_mut::<u8, R>(out);
    let (a, a_rest) = blocks::<A>(a, out.len());
    let (b, b_rest) = blocks::<B>(b, out.len());
    let (out, out_rest) = out.as_chunks_mut::<BLOCK>();
    prefetcher.simd.run(
        #[inline(always)]
        || {
            for ((out, a), b) in out.iter_mut().zip(a).zip(b) {
                prefetcher.prefetch_block();
                compute2(out, a, b, &function);
            }
            prefetcher.prefetch_block();
            compute2(out_rest, a_rest, b_rest, &function);
        },
    );
}

#[inline(always)]
fn compute2<A: Copy, B: Copy, R>(out: &mut [R], a: &[A], b: &[B], function: &impl Fn(A, B) -> R) {
    for ((out, a), b) in out.iter_mut().zip(a).zip(b) {
        *out = function(*a, *b);
    }
}

#[inline(always)]
fn simd_ternary<A: Pod, B: Pod, C: Pod, R: Pod>(
    prefetcher: &mut Prefetcher<'_>,
    out: &mut [u8],
    a: &[u8],
    b: &[u8],
    c: &[u8],
    function: impl Fn(A, B, C) -> R,
) {
    let out = cast_slice_mut::<u8, R>(out);
    let (a, a_rest) = blocks::<A>(a, out.len());
    let (b, b_rest) = blocks::<B>(b, out.len());
    let (c, c_rest) = blocks::<C>(c, out.len());
    let (out, out_rest) = out.as_chunks_mut::<BLOCK>();
    prefetcher.simd.run(
        #[inline(always)]
        || {
            for (((out, a), b), c) in out.iter_mut().zip(a).zip(b).zip(c) {
                prefetcher.prefetch_block();
                compute3(out, a, b, c, &function);
            }
            prefetcher.prefetch_block();
            compute3(out_rest, a_rest, b_rest, c_rest, &function);
        },
    );
}

#[inline(always)]
fn compute3<A: Copy, B: Copy, C: Copy, R>(out: &mut [R], a: &[A], b: &[B], c: &[C], function: &impl Fn(A, B, C) -> R) {
    for (((out, a), b), c) in out.iter_mut().zip(a).zip(b).zip(c) {
        *out = function(*a, *b, *c);
    }
}

/// The loop for an operation on `dtype`; `None` if there is none. `bool` is treated as `uint8`.
///
/// Operations that the optimizer rewrites have no loop: identities, `>` and `>=`, and signed integer operations that
/// yield the same bits as unsigned ones.
pub(crate) fn find_loop(op: Op, dtype: DType) -> Option<Loop> {
    if let Op::Cast(to) = op {
        return Some(cast(dtype, to));
    }
    if op == Op::Select {
        return Some(select(dtype));
    }
    match dtype.kind() {
        Kind::Bool => None,
        Kind::Signed | Kind::Unsigned => integer::find_loop(op, dtype),
        Kind::Float => float::find_loop(op, dtype),
        Kind::Complex => complex::find_loop(op, dtype),
    }
}

/// Runs `$body` with `$Bits` as an unsigned type with the size and alignment of `$dtype`.
macro_rules! with_bits {
    ($dtype:expr, $Bits:ident => $body:expr) => {
        match $dtype {
            DType::Bool | DType::Int8 | DType::UInt8 => $crate::ops::with_bits!(@ u8, $Bits => $body),
            DType::Int16 | DType::UInt16 => $crate::ops::with_bits!(@ u16, $Bits => $body),
            DType::Int32 | DType::UInt32 | DType::Float32 => $crate::ops::with_bits!(@ u32, $Bits => $body),
            DType::Int64 | DType::UInt64 | DType::Float64 => $crate::ops::with_bits!(@ u64, $Bits => $body),
            // Complex numbers are only aligned like their components.
            DType::Complex64 => $crate::ops::with_bits!(@ [u32; 2], $Bits => $body),
            DType::Complex128 => $crate::ops::with_bits!(@ [u64; 2], $Bits => $body),
        }
    };
    (@ $type:ty, $Bits:ident => $body:expr) => {{
        type $Bits = $type;
        $body
    }};
}
pub(crate) use with_bits;

/// The loop for NumPy's `where`.
fn select(dtype: DType) -> Loop {
    with_bits!(dtype, Bits => simd_loop!(|mask: u8, a: Bits, b: Bits| if mask != 0 { a } else { b }))
}
