//! Elementwise loops for complex dtypes.

use num_complex::{Complex32, Complex64};

use super::{Ahead, Loop, analytic, calls, each};
use crate::{DType, Op};

pub(super) fn find(op: Op, dtype: DType) -> Option<Loop> {
    if dtype == DType::Complex64 { single::find(op) } else { double::find(op) }
}

/// The quotient, as the loop of [`Op::Div`] gives it.
pub(crate) fn quotient(a: Complex64, b: Complex64) -> Complex64 {
    double::quotient(a, b)
}

macro_rules! complex {
    ($module:ident, $Complex:ident, $Float:ident) => {
        mod $module {
            use super::*;

            pub(super) fn find(op: Op) -> Option<Loop> {
                Some(match op {
                    Op::Add => each!(|a: $Complex, b: $Complex| a + b),
                    Op::Sub => each!(|a: $Complex, b: $Complex| a - b),
                    Op::Mul => each!(|a: $Complex, b: $Complex| a * b),
                    Op::Div => calls!(|a: $Complex, b: $Complex| quotient(a, b)),
                    Op::Pow => calls!(|a: $Complex, b: $Complex| rounded(analytic::pow(exact(a), exact(b)))),
                    Op::Eq => each!(|a: $Complex, b: $Complex| u8::from(a == b)),
                    Op::Ne => each!(|a: $Complex, b: $Complex| u8::from(a != b)),
                    Op::Neg => each!(|a: $Complex| -a),
                    Op::Abs => calls!(|a: $Complex| a.norm()),
                    Op::Sign => calls!(|a: $Complex| sign(a)),
                    Op::Square => each!(|a: $Complex| a * a),
                    Op::Sqrt => calls!(|a: $Complex| rounded(analytic::sqrt(exact(a)))),
                    Op::Exp => calls!(|a: $Complex| rounded(analytic::exp(exact(a)))),
                    Op::Expm1 => calls!(|a: $Complex| rounded(analytic::exp_m1(exact(a)))),
                    Op::Log => calls!(|a: $Complex| rounded(analytic::ln(exact(a)))),
                    Op::Log1p => calls!(|a: $Complex| rounded(analytic::ln_1p(exact(a)))),
                    Op::Log2 => calls!(|a: $Complex| rounded(analytic::log2(exact(a)))),
                    Op::Log10 => calls!(|a: $Complex| rounded(analytic::log10(exact(a)))),
                    Op::Sin => calls!(|a: $Complex| rounded(analytic::sin(exact(a)))),
                    Op::Cos => calls!(|a: $Complex| rounded(analytic::cos(exact(a)))),
                    Op::Tan => calls!(|a: $Complex| rounded(analytic::tan(exact(a)))),
                    Op::Asin => calls!(|a: $Complex| rounded(analytic::asin(exact(a)))),
                    Op::Acos => calls!(|a: $Complex| rounded(analytic::acos(exact(a)))),
                    Op::Atan => calls!(|a: $Complex| rounded(analytic::atan(exact(a)))),
                    Op::Sinh => calls!(|a: $Complex| rounded(analytic::sinh(exact(a)))),
                    Op::Cosh => calls!(|a: $Complex| rounded(analytic::cosh(exact(a)))),
                    Op::Tanh => calls!(|a: $Complex| rounded(analytic::tanh(exact(a)))),
                    Op::Asinh => calls!(|a: $Complex| rounded(analytic::asinh(exact(a)))),
                    Op::Acosh => calls!(|a: $Complex| rounded(analytic::acosh(exact(a)))),
                    Op::Atanh => calls!(|a: $Complex| rounded(analytic::atanh(exact(a)))),
                    Op::Conj => each!(|a: $Complex| a.conj()),
                    Op::Real => each!(|a: $Complex| a.re),
                    Op::Imag => each!(|a: $Complex| a.im),
                    Op::IsNan => each!(|a: $Complex| u8::from(a.re.is_nan() || a.im.is_nan())),
                    Op::IsFinite => each!(|a: $Complex| u8::from(a.re.is_finite() && a.im.is_finite())),
                    Op::IsInf => each!(|a: $Complex| u8::from(a.re.is_infinite() || a.im.is_infinite())),
                    _ => return None,
                })
            }

            fn exact(a: $Complex) -> Complex64 {
                Complex64::new(a.re.into(), a.im.into())
            }

            fn rounded(a: Complex64) -> $Complex {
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
                let length = a.norm();
                if length == 0.0 {
                    $Complex::default()
                } else if length.is_infinite() {
                    let part = |part: $Float| if part.is_infinite() { part.signum() } else { 0.0 };
                    let is_diagonal = a.re.is_infinite() && a.im.is_infinite();
                    let none = $Complex::new($Float::NAN, $Float::NAN);
                    if is_diagonal { none } else { $Complex::new(part(a.re), part(a.im)) }
                } else {
                    $Complex::new(a.re / length, a.im / length)
                }
            }
        }
    };
}

complex!(single, Complex32, f32);
complex!(double, Complex64, f64);
