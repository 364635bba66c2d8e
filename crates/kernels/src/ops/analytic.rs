//! Complex elementary functions that stay accurate near zeros and branch cuts, and preserve the signs of zeros and
//! infinities. The inverse functions follow W. Kahan, "Branch cuts for complex elementary functions".

use std::f64::consts::{FRAC_PI_2, LOG2_E, LOG10_E};

use num_complex::Complex64;

use super::integer::power;

type Function = fn(Complex64) -> Complex64;

/// `exp(x) * factor`, even if `exp(x)` alone would overflow.
fn exp_times(x: f64, factor: f64) -> f64 {
    if factor == 0.0 {
        factor
    } else if x > 700.0 {
        let half = (x / 2.0).exp();
        half * factor * half
    } else {
        x.exp() * factor
    }
}

/// `-i * function(i * z)`, which derives a trigonometric function from its hyperbolic counterpart.
fn via_hyperbolic(function: Function, z: Complex64) -> Complex64 {
    let value = function(Complex64::new(-z.im, z.re));
    Complex64::new(value.im, -value.re)
}

pub(super) fn exp(z: Complex64) -> Complex64 {
    Complex64::new(exp_times(z.re, z.im.cos()), exp_times(z.re, z.im.sin()))
}

pub(super) fn exp_m1(z: Complex64) -> Complex64 {
    let half = (z.im / 2.0).sin();
    Complex64::new(z.re.exp_m1() * z.im.cos() - 2.0 * half * half, exp_times(z.re, z.im.sin()))
}

pub(super) fn ln(z: Complex64) -> Complex64 {
    let modulus = z.norm();
    let re = if (0.5..2.0).contains(&modulus) {
        // The squared modulus is near 1, so the rounding errors of the squares matter.
        let (large, small) = (z.re.abs().max(z.im.abs()), z.re.abs().min(z.im.abs()));
        let squares = [large * large, small * small];
        let rounding_error = large.mul_add(large, -squares[0]) + small.mul_add(small, -squares[1]);
        (squares[0] - 1.0 + squares[1] + rounding_error).ln_1p() / 2.0
    } else {
        modulus.ln()
    };
    Complex64::new(re, z.im.atan2(z.re))
}

pub(super) fn ln_1p(z: Complex64) -> Complex64 {
    if z.norm() > 0.5 {
        return ln(Complex64::new(1.0 + z.re, z.im));
    }
    Complex64::new((z.re * (2.0 + z.re) + z.im * z.im).ln_1p() / 2.0, z.im.atan2(1.0 + z.re))
}

pub(super) fn log2(z: Complex64) -> Complex64 {
    ln(z) * LOG2_E
}

pub(super) fn log10(z: Complex64) -> Complex64 {
    ln(z) * LOG10_E
}

pub(super) fn sqrt(z: Complex64) -> Complex64 {
    if z.im.is_infinite() {
        return Complex64::new(f64::INFINITY, z.im);
    }
    if z.re.abs().max(z.im.abs()) > f64::MAX / 4.0 && z.re.is_finite() {
        return sqrt(z / 4.0) * 2.0;
    }
    let root = ((z.re.abs() + z.norm()) / 2.0).sqrt();
    let other = if root == 0.0 || root.is_infinite() { z.im.abs() * 0.0 } else { z.im.abs() / root / 2.0 };
    let (re, im) = if z.re.is_sign_negative() { (other, root) } else { (root, other) };
    Complex64::new(re, im.copysign(z.im))
}

/// `a` to the power of `b`. Small integer exponents use multiplication, which is exact for integers.
pub(super) fn pow(a: Complex64, b: Complex64) -> Complex64 {
    if b.im == 0.0 && b.re.fract() == 0.0 && b.re.abs() < 100.0 {
        let product = power(a, b.re.abs() as u64, Complex64::new(1.0, 0.0), |a, b| a * b);
        return if b.re < 0.0 { product.finv() } else { product };
    }
    if a == Complex64::default() {
        return if b.re > 0.0 { a } else { Complex64::new(f64::NAN, f64::NAN) };
    }
    exp(b * ln(a))
}

pub(super) fn sinh(z: Complex64) -> Complex64 {
    let (sin, cos) = z.im.sin_cos();
    if z.re.abs() > 30.0 {
        // Both hyperbolic functions are half the exponential.
        let sign = 1.0_f64.copysign(z.re);
        return Complex64::new(exp_times(z.re.abs(), cos / 2.0) * sign, exp_times(z.re.abs(), sin / 2.0));
    }
    Complex64::new(z.re.sinh() * cos, z.re.cosh() * sin)
}

pub(super) fn cosh(z: Complex64) -> Complex64 {
    let (sin, cos) = z.im.sin_cos();
    if z.re.abs() > 30.0 {
        let sign = 1.0_f64.copysign(z.re);
        return Complex64::new(exp_times(z.re.abs(), cos / 2.0), exp_times(z.re.abs(), sin / 2.0) * sign);
    }
    Complex64::new(z.re.cosh() * cos, z.re.sinh() * sin)
}

pub(super) fn tanh(z: Complex64) -> Complex64 {
    if z.re.abs() > 20.0 {
        let im = 4.0 * z.im.sin() * z.im.cos() * (-2.0 * z.re.abs()).exp();
        return Complex64::new(1.0_f64.copysign(z.re), im);
    }
    let (tan, sinh) = (z.im.tan(), z.re.sinh());
    let slope = 1.0 + tan * tan;
    let denominator = 1.0 + slope * sinh * sinh;
    Complex64::new(slope * (1.0 + sinh * sinh).sqrt() * sinh / denominator, tan / denominator)
}

pub(super) fn sin(z: Complex64) -> Complex64 {
    via_hyperbolic(sinh, z)
}

pub(super) fn cos(z: Complex64) -> Complex64 {
    cosh(Complex64::new(-z.im, z.re))
}

pub(super) fn tan(z: Complex64) -> Complex64 {
    via_hyperbolic(tanh, z)
}

/// The square roots of `1 - z` and `1 + z`.
fn roots(z: Complex64) -> (Complex64, Complex64) {
    (sqrt(Complex64::new(1.0 - z.re, -z.im)), sqrt(Complex64::new(1.0 + z.re, z.im)))
}

pub(super) fn asin(z: Complex64) -> Complex64 {
    if z.re.is_infinite() || z.im.is_infinite() {
        return Complex64::new(z.re.atan2(z.im.abs()), f64::INFINITY.copysign(z.im));
    }
    let (root_minus, root_plus) = roots(z);
    Complex64::new(z.re.atan2((root_minus * root_plus).re), (root_minus.conj() * root_plus).im.asinh())
}

pub(super) fn acos(z: Complex64) -> Complex64 {
    if z.re.is_infinite() || z.im.is_infinite() {
        return Complex64::new(z.im.abs().atan2(z.re), f64::INFINITY.copysign(-z.im));
    }
    let (root_minus, root_plus) = roots(z);
    Complex64::new(2.0 * root_minus.re.atan2(root_plus.re), (root_plus.conj() * root_minus).im.asinh())
}

pub(super) fn atanh(z: Complex64) -> Complex64 {
    if z.re.is_infinite() || z.im.is_infinite() {
        return Complex64::new(0.0_f64.copysign(z.re), FRAC_PI_2.copysign(z.im));
    }
    let (re, one_minus_re) = (z.re.abs(), 1.0 - z.re.abs());
    let real_part = (4.0 * re / (one_minus_re * one_minus_re + z.im * z.im)).ln_1p() / 4.0;
    let angle = (2.0 * z.im).atan2(one_minus_re * (1.0 + re) - z.im * z.im) / 2.0;
    Complex64::new(real_part.copysign(z.re), angle)
}

pub(super) fn asinh(z: Complex64) -> Complex64 {
    via_hyperbolic(asin, z)
}

pub(super) fn acosh(z: Complex64) -> Complex64 {
    let angle = acos(z);
    Complex64::new(angle.im.abs(), angle.re.copysign(z.im))
}

pub(super) fn atan(z: Complex64) -> Complex64 {
    via_hyperbolic(atanh, z)
}
