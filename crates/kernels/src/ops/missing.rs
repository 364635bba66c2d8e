//! Loops that treat NaN as a missing value. A complex number is missing if either component is NaN.

use num_complex::{Complex32, Complex64};

use super::{Loop, Prefetcher, simd_loop};
use crate::DType;

/// The value that replaces missing elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FillValue {
    Zero,
    One,
    /// NaN, in both parts of complex numbers.
    Nan,
}

/// The loop that replaces missing elements, which are `complex128` or `float64`.
pub(crate) fn fill_nan_loop(dtype: DType, fill_value: FillValue) -> Loop {
    macro_rules! fill {
        ($value:expr) => {
            if dtype == DType::Complex128 {
                simd_loop!(|a: Complex64| if a.re.is_nan() || a.im.is_nan() {
                    Complex64::new($value, $value * 0.0)
                } else {
                    a
                })
            } else {
                simd_loop!(|a: f64| if a.is_nan() { $value } else { a })
            }
        };
    }
    match fill_value {
        FillValue::Zero => fill!(0.0),
        FillValue::One => fill!(1.0),
        FillValue::Nan => fill!(f64::NAN),
    }
}

/// The loop for `!isnan(a)`, for inexact dtypes.
pub(crate) fn not_nan_loop(dtype: DType) -> Loop {
    match dtype {
        DType::Float32 => simd_loop!(|a: f32| u8::from(!a.is_nan())),
        DType::Float64 => simd_loop!(|a: f64| u8::from(!a.is_nan())),
        DType::Complex64 => simd_loop!(|a: Complex32| u8::from(!a.re.is_nan() && !a.im.is_nan())),
        _ => simd_loop!(|a: Complex64| u8::from(!a.re.is_nan() && !a.im.is_nan())),
    }
}

/// The loop that tests for elements that are neither NaN nor 0, for inexact dtypes.
pub(crate) fn nonzero_loop(dtype: DType) -> Loop {
    match dtype {
        DType::Float32 => simd_loop!(|a: f32| u8::from(a.abs() > 0.0)),
        DType::Float64 => simd_loop!(|a: f64| u8::from(a.abs() > 0.0)),
        DType::Complex64 => simd_loop!(|a: Complex32| u8::from(a.re.abs() + a.im.abs() > 0.0)),
        _ => simd_loop!(|a: Complex64| u8::from(a.re.abs() + a.im.abs() > 0.0)),
    }
}
