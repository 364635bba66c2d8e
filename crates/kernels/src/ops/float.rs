//! Elementwise loops for floating-point dtypes, including fused pairs of operations.

use bytemuck::{Pod, cast_slice, cast_slice_mut};

use super::{Loop, PairLoop, Prefetcher, scalar_loop, simd_binary, simd_loop, simd_unary};
use crate::{DType, Op, math};

pub(super) fn find_loop(op: Op, dtype: DType) -> Option<Loop> {
    if dtype == DType::Float32 { single::find_loop(op) } else { double::find_loop(op) }
}

/// The fused loop for `second(first(a, b), c)`, or `second(c, first(a, b))` if `is_rhs`; `None` if there is none.
/// Results equal those of two separate loops. [`Op::Square`] has no `c`. `is_constant` applies to `b` and `c`.
pub(crate) fn fused_loop(first: Op, second: Op, is_rhs: bool, dtype: DType, is_constant: [bool; 2]) -> Option<Loop> {
    match dtype {
        DType::Float32 => single::fused_loop(first, second, is_rhs, is_constant),
        DType::Float64 => double::fused_loop(first, second, is_rhs, is_constant),
        _ => None,
    }
}

/// The loop that computes the sines and the cosines of the same elements.
pub(crate) fn sin_cos(dtype: DType) -> Option<PairLoop> {
    match dtype {
        DType::Float32 => Some(single::sin_cos),
        DType::Float64 => Some(double::sin_cos),
        _ => None,
    }
}

/// Wraps a function over a tile as a [`Loop`].
macro_rules! tile_loop {
    ($function:path) => {{
        fn run(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, _, _]: [&[u8]; 3]) {
            let (out, a) = (cast_slice_mut(out), cast_slice(a));
            prefetcher.prefetch_all(out.len());
            prefetcher.simd.run(
                #[inline(always)]
                || $function(out, a),
            );
        }
        run as Loop
    }};
}

/// Reads a constant from the register that is filled with it.
#[inline(always)]
fn constant<T: Pod>(memory: &[u8]) -> T {
    cast_slice(memory)[0]
}

/// Defines the [`Loop`] for a ternary function. `$is_constant` applies to `b` and `c`: constants stay in CPU registers,
/// since the loop would otherwise be bound by loads.
macro_rules! ternary_loop {
    ($Float:ident, $is_constant:expr, |$a:ident, $b:ident, $c:ident| $body:expr) => {
        match $is_constant {
            [false, false] => simd_loop!(|$a: $Float, $b: $Float, $c: $Float| $body),
            [true, false] => {
                fn run(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, b, c]: [&[u8]; 3]) {
                    let $b: $Float = constant(b);
                    simd_binary(
                        prefetcher,
                        out,
                        a,
                        c,
                        #[inline(always)]
                        |$a: $Float, $c: $Float| $body,
                    );
                }
                run as Loop
            }
            [false, true] => {
                fn run(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, b, c]: [&[u8]; 3]) {
                    let $c: $Float = constant(c);
                    simd_binary(
                        prefetcher,
                        out,
                        a,
                        b,
                        #[inline(always)]
                        |$a: $Float, $b: $Float| $body,
                    );
                }
                run as Loop
            }
            [true, true] => {
                fn run(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, b, c]: [&[u8]; 3]) {
                    let ($b, $c): ($Float, $Float) = (constant(b), constant(c));
                    simd_unary(
                        prefetcher,
                        out,
                        a,
                        #[inline(always)]
                        |$a: $Float| $body,
                    );
                }
                run as Loop
            }
        }
    };
}

/// Selects the fused loop by its first operation, whose result is `$x` in the second.
macro_rules! first {
    ($Float:ident, $first:expr, $is_constant:expr, |$x:ident, $c:ident| $second:expr) => {
        match $first {
            Op::Add => ternary_loop!($Float, $is_constant, |a, b, $c| {
                let $x = a + b;
                $second
            }),
            Op::Sub => ternary_loop!($Float, $is_constant, |a, b, $c| {
                let $x = a - b;
                $second
            }),
            Op::Mul => ternary_loop!($Float, $is_constant, |a, b, $c| {
                let $x = a * b;
                $second
            }),
            _ => return None,
        }
    };
}

macro_rules! float {
    ($module:ident, $Float:ident, $sin:ident, $cos:ident, $sin_cos:ident, $tan:ident, $exp:ident, $ln:ident) => {
        mod $module {
            use super::*;

            pub(super) fn find_loop(op: Op) -> Option<Loop> {
                Some(match op {
                    Op::Add => simd_loop!(|a: $Float, b: $Float| a + b),
                    Op::Sub => simd_loop!(|a: $Float, b: $Float| a - b),
                    Op::Mul => simd_loop!(|a: $Float, b: $Float| a * b),
                    Op::Div => simd_loop!(|a: $Float, b: $Float| a / b),
                    Op::FloorDiv => scalar_loop!(|a: $Float, b: $Float| floor_div(a, b)),
                    Op::Rem => scalar_loop!(|a: $Float, b: $Float| remainder(a, b)),
                    Op::Pow => scalar_loop!(|a: $Float, b: $Float| power(a, b)),
                    Op::Min => simd_loop!(|a: $Float, b: $Float| if a < b || a.is_nan() { a } else { b }),
                    Op::Max => simd_loop!(|a: $Float, b: $Float| if a > b || a.is_nan() { a } else { b }),
                    Op::Atan2 => scalar_loop!(|a: $Float, b: $Float| a.atan2(b)),
                    Op::Hypot => scalar_loop!(|a: $Float, b: $Float| a.hypot(b)),
                    Op::CopySign => simd_loop!(|a: $Float, b: $Float| a.copysign(b)),
                    Op::LogAddExp => scalar_loop!(|a: $Float, b: $Float| log_add_exp(a, b)),
                    Op::Eq => simd_loop!(|a: $Float, b: $Float| u8::from(a == b)),
                    Op::Ne => simd_loop!(|a: $Float, b: $Float| u8::from(a != b)),
                    Op::Lt => simd_loop!(|a: $Float, b: $Float| u8::from(a < b)),
                    Op::Le => simd_loop!(|a: $Float, b: $Float| u8::from(a <= b)),
                    Op::Neg => simd_loop!(|a: $Float| -a),
                    Op::Abs => simd_loop!(|a: $Float| a.abs()),
                    Op::Sign => simd_loop!(|a: $Float| if a.is_nan() {
                        a
                    } else {
                        (a > 0.0) as u8 as $Float - (a < 0.0) as u8 as $Float
                    }),
                    Op::Square => simd_loop!(|a: $Float| a * a),
                    Op::Sqrt => simd_loop!(|a: $Float| a.sqrt()),
                    Op::Exp => simd_loop!(|a: $Float| math::$exp(a)),
                    Op::Expm1 => scalar_loop!(|a: $Float| a.exp_m1()),
                    Op::Log => simd_loop!(|a: $Float| math::$ln(a)),
                    Op::Log1p => scalar_loop!(|a: $Float| a.ln_1p()),
                    Op::Log2 => scalar_loop!(|a: $Float| a.log2()),
                    Op::Log10 => scalar_loop!(|a: $Float| a.log10()),
                    Op::Sin => tile_loop!(math::$sin),
                    Op::Cos => tile_loop!(math::$cos),
                    Op::Tan => tile_loop!(math::$tan),
                    Op::Asin => scalar_loop!(|a: $Float| a.asin()),
                    Op::Acos => scalar_loop!(|a: $Float| a.acos()),
                    Op::Atan => scalar_loop!(|a: $Float| a.atan()),
                    Op::Sinh => scalar_loop!(|a: $Float| a.sinh()),
                    Op::Cosh => scalar_loop!(|a: $Float| a.cosh()),
                    Op::Tanh => scalar_loop!(|a: $Float| a.tanh()),
                    Op::Asinh => scalar_loop!(|a: $Float| asinh(a)),
                    Op::Acosh => scalar_loop!(|a: $Float| acosh(a)),
                    Op::Atanh => scalar_loop!(|a: $Float| atanh(a)),
                    Op::Floor => simd_loop!(|a: $Float| a.floor()),
                    Op::Ceil => simd_loop!(|a: $Float| a.ceil()),
                    Op::Trunc => simd_loop!(|a: $Float| a.trunc()),
                    Op::Round => simd_loop!(|a: $Float| a.round_ties_even()),
                    Op::IsNan => simd_loop!(|a: $Float| u8::from(a.is_nan())),
                    Op::IsFinite => simd_loop!(|a: $Float| u8::from(a.is_finite())),
                    Op::IsInf => simd_loop!(|a: $Float| u8::from(a.is_infinite())),
                    Op::SignBit => simd_loop!(|a: $Float| u8::from(a.is_sign_negative())),
                    _ => return None,
                })
            }

            pub(super) fn fused_loop(first: Op, second: Op, is_rhs: bool, is_constant: [bool; 2]) -> Option<Loop> {
                Some(match (second, is_rhs) {
                    (Op::Add, _) => first!($Float, first, is_constant, |x, c| x + c),
                    (Op::Mul, _) => first!($Float, first, is_constant, |x, c| x * c),
                    (Op::Sub, false) => first!($Float, first, is_constant, |x, c| x - c),
                    (Op::Sub, true) => first!($Float, first, is_constant, |x, c| c - x),
                    (Op::Div, false) => first!($Float, first, is_constant, |x, c| x / c),
                    (Op::Square, _) => first!($Float, first, is_constant, |x, _c| x * x),
                    _ => return None,
                })
            }

            pub(super) fn sin_cos(prefetcher: &mut Prefetcher<'_>, [sin, cos]: [&mut [u8]; 2], a: &[u8]) {
                let (sin, cos, a) = (cast_slice_mut(sin), cast_slice_mut(cos), cast_slice(a));
                prefetcher.prefetch_all(sin.len());
                prefetcher.simd.run(
                    #[inline(always)]
                    || math::$sin_cos(sin, cos, a),
                );
            }

            /// Python's `divmod`: the floored quotient, and the remainder with the sign of `b`.
            #[inline(always)]
            fn div_mod(a: $Float, b: $Float) -> ($Float, $Float) {
                let modulo = a % b;
                let quotient = (a - modulo) / b;
                if modulo == 0.0 {
                    (quotient, (0.0 as $Float).copysign(b))
                } else if (modulo < 0.0) != (b < 0.0) {
                    (quotient - 1.0, modulo + b)
                } else {
                    (quotient, modulo)
                }
            }

            #[inline(always)]
            fn floor_div(a: $Float, b: $Float) -> $Float {
                if b == 0.0 {
                    return a / b;
                }
                let quotient = div_mod(a, b).0;
                // The division may be slightly off the exact integer.
                if quotient == 0.0 { (0.0 as $Float).copysign(a / b) } else { quotient.round_ties_even() }
            }

            #[inline(always)]
            fn remainder(a: $Float, b: $Float) -> $Float {
                if b == 0.0 { $Float::NAN } else { div_mod(a, b).1 }
            }

            /// Special-cases common exponents, since `powf` is many times slower.
            #[inline(always)]
            fn power(a: $Float, b: $Float) -> $Float {
                if b == 2.0 {
                    a * a
                } else if b == 3.0 {
                    a * a * a
                } else if b == 0.5 && a != $Float::NEG_INFINITY {
                    (a + 0.0).sqrt()
                } else {
                    a.powf(b)
                }
            }

            /// The standard library's `asinh` overflows for the largest numbers.
            fn asinh(a: $Float) -> $Float {
                const LARGE: $Float = 1e10;
                if a.abs() > LARGE { (a.abs().ln() + std::$Float::consts::LN_2).copysign(a) } else { a.asinh() }
            }

            /// The standard library's `acosh` loses precision near 1.
            fn acosh(a: $Float) -> $Float {
                const LARGE: $Float = 1e10;
                let excess = a - 1.0;
                if a > LARGE {
                    a.ln() + std::$Float::consts::LN_2
                } else {
                    (excess + excess.sqrt() * (excess + 2.0).sqrt()).ln_1p()
                }
            }

            /// The standard library's `atanh` loses precision near -1.
            fn atanh(a: $Float) -> $Float {
                let magnitude = a.abs();
                ((2.0 * magnitude / (1.0 - magnitude)).ln_1p() / 2.0).copysign(a)
            }

            #[inline(always)]
            fn log_add_exp(a: $Float, b: $Float) -> $Float {
                if a == b {
                    // This is also right for two infinities, whose difference is not a number.
                    a + std::$Float::consts::LN_2
                } else {
                    a.max(b) + (-(a - b).abs()).exp().ln_1p()
                }
            }
        }
    };
}

float!(single, f32, sin_tile_f32, cos_tile_f32, sin_cos_tile_f32, tan_tile_f32, exp_f32, ln_f32);
float!(double, f64, sin_tile_f64, cos_tile_f64, sin_cos_tile_f64, tan_tile_f64, exp_f64, ln_f64);
