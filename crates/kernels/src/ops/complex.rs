//! Elementwise loops for complex dtypes.

use num_complex::{Complex32, Complex64};

use super::{Loop, Prefetcher, analytic, scalar_loop, simd_loop};
use crate::{DType, Op};

pub(super) fn find_loop(op: Op, dtype: DType) -> Option<Loop> {
    if dtype == DType::Complex64 { single::find_loop(op) } else { double::find_loop(op) }
}

/// The quotient, as the loop of [`Op::Div`] gives it.
pub(crate) fn quotient(a: Complex64, b: Complex64) -> Complex64 {
    double::quotient(a, b)
}

macro_rules! complex {
    ($module:ident, $Complex:ident, $Float:ident) => {
        mod $module {
            use super::*;

            pub(super) fn find_loop(op: Op) -> Option<Loop> {
                Some(match op {
                    Op::Add => simd_loop!(|a: $Complex, b: $Complex| a + b),
                    Op::Sub => simd_loop!(|a: $Complex, b: $Complex| a - b),
                    Op::Mul => simd_loop!(|a: $Complex, b: $Complex| a * b),
                    Op::Div => scalar_loop!(|a: $Complex, b: $Complex| quotient(a, b)),
                    Op::Pow => scalar_loop!(|a: $Complex, b: $Complex| narrow(analytic::pow(widen(a), widen(b)))),
                    Op::Eq => simd_loop!(|a: $Complex, b: $Complex| u8::from(a == b)),
                    Op::Ne => simd_loop!(|a: $Complex, b: $Complex| u8::from(a != b)),
                    Op::Neg => simd_loop!(|a: $Complex| -a),
                    Op::Abs => scalar_loop!(|a: $Complex| a.norm()),
                    Op::Sign => scalar_loop!(|a: $Complex| sign(a)),
                    Op::Square => simd_loop!(|a: $Complex| a * a),
                    Op::Sqrt => scalar_loop!(|a: $Complex| narrow(analytic::sqrt(widen(a)))),
                    Op::Exp => scalar_loop!(|a: $Complex| narrow(analytic::exp(widen(a)))),
                    Op::Expm1 => scalar_loop!(|a: $Complex| narrow(analytic::exp_m1(widen(a)))),
                    Op::Log => scalar_loop!(|a: $Complex| narrow(analytic::ln(widen(a)))),
                    Op::Log1p => scalar_loop!(|a: $Complex| narrow(analytic::ln_1p(widen(a)))),
                    Op::Log2 => scalar_loop!(|a: $Complex| narrow(analytic::log2(widen(a)))),
                    Op::Log10 => scalar_loop!(|a: $Complex| narrow(analytic::log10(widen(a)))),
                    Op::Sin => scalar_loop!(|a: $Complex| narrow(analytic::sin(widen(a)))),
                    Op::Cos => scalar_loop!(|a: $Complex| narrow(analytic::cos(widen(a)))),
                    Op::Tan => scalar_loop!(|a: $Complex| narrow(analytic::tan(widen(a)))),
                    Op::Asin => scalar_loop!(|a: $Complex| narrow(analytic::asin(widen(a)))),
                    Op::Acos => scalar_loop!(|a: $Complex| narrow(analytic::acos(widen(a)))),
                    Op::Atan => scalar_loop!(|a: $Complex| narrow(analytic::atan(widen(a)))),
                    Op::Sinh => scalar_loop!(|a: $Complex| narrow(analytic::sinh(widen(a)))),
                    Op::Cosh => scalar_loop!(|a: $Complex| narrow(analytic::cosh(widen(a)))),
                    Op::Tanh => scalar_loop!(|a: $Complex| narrow(analytic::tanh(widen(a)))),
                    Op::Asinh => scalar_loop!(|a: $Complex| narrow(analytic::asinh(widen(a)))),
                    Op::Acosh => scalar_loop!(|a: $Complex| narrow(analytic::acosh(widen(a)))),
                    Op::Atanh => scalar_loop!(|a: $Complex| narrow(analytic::atanh(widen(a)))),
                    Op::Conj => simd_loop!(|a: $Complex| a.conj()),
                    Op::Real => simd_loop!(|a: $Complex| a.re),
                    Op::Imag => simd_loop!(|a: $Complex| a.im),
                    Op::IsNan => simd_loop!(|a: $Complex| u8::from(a.re.is_nan() || a.im.is_nan())),
                    Op::IsFinite => simd_loop!(|a: $Complex| u8::from(a.re.is_finite() && a.im.is_finite())),
                    Op::IsInf => simd_loop!(|a: $Complex| u8::from(a.re.is_infinite() || a.im.is_infinite())),
                    _ => return None,
                })
            }

            fn widen(a: $Complex) -> Complex64 {
                Complex64::new(a.re.into(), a.im.into())
            }

            fn narrow(a: Complex64) -> $Complex {
                $Complex::new(a.re as $Float, a.im as $Float)
            }

            /// Smith's method: scales by the larger component of `b`, to avoid intermediate overflow.
            #[inline(always)]
            pub(super) fn quotient(a: $Complex, b: $Complex) -> $Complex {
                if b.re.abs() >= b.im.abs() {
                    if b.re == 0.0 && b.im == 0.0 {
                        return $Complex::new(a.re / b.re.abs(), a.im / b.re.abs());
                    }
                    let ratio = b.im / b.re;
                    let scale = 1.0 / (b.re + b.im * ratio);
                    $Complex::new((a.re + a.im * ratio) * scale, (a.im - a.re * ratio) * scale)
                } else {
                    let ratio = b.re / b.im;
                    let scale = 1.0 / (b.im + b.re * ratio);
                    $Complex::new((a.re * ratio + a.im) * scale, (a.im * ratio - a.re) * scale)
                }
            }

            /// `a / |a|`.
            #[inline(always)]
            fn sign(a: $Complex) -> $Complex {
                let modulus = a.norm();
                if modulus == 0.0 {
                    $Complex::default()
                } else if modulus.is_infinite() {
                    let part = |part: $Float| if part.is_infinite() { part.signum() } else { 0.0 };
                    let is_diagonal = a.re.is_infinite() && a.im.is_infinite();
                    let nan = $Complex::new($Float::NAN, $Float::NAN);
                    if is_diagonal { nan } else { $Complex::new(part(a.re), part(a.im)) }
                } else {
                    $Complex::new(a.re / modulus, a.im / modulus)
                }
            }
        }
    };
}

complex!(single, Complex32, f32);
complex!(double, Complex64, f64);
