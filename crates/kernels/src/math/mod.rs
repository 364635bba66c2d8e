//! Branch-free `sin`, `cos`, `tan`, `exp` and `ln`, which auto-vectorize inside pulp's dispatch.
//!
//! They always use fused multiply-add (FMA), so results are bit-identical on every machine. On a CPU without FMA,
//! `mul_add` is emulated: results are the same, but many times slower.
//!
//! The error is below 1 ULP. The scalar trigonometric functions accept magnitudes up to [`TRIG_MAX`]; the tile
//! functions fall back to the platform's libm above that.

use std::f64::consts::{FRAC_PI_2, LN_2, LOG2_E};

/// The largest magnitude that the scalar trigonometric functions accept.
pub(crate) const TRIG_MAX: f64 = 1.0e6;

/// 1.5 * 2^52. Adding it to a number below 2^51 rounds that number to an integer, stored in the sum's low bits.
const ROUNDING_SHIFT: f64 = 6_755_399_441_055_744.0;

/// Pi / 2 in three parts.
const HALF_PI: [f64; 3] = [FRAC_PI_2, 6.123233995736766e-17, -1.4973849048591698e-33];

/// The logarithm of 2 in two parts. The first has 32 bits, so its product with an exponent is exact.
const LN_2_PARTS: [f64; 2] = [0.6931471803691238, 1.9082149292705877e-10];

/// The bits of the square root of 1/2.
const SQRT_HALF: u64 = 0x3fe6_a09e_667f_3bcd;

const MANTISSA: u64 = (1 << 52) - 1;

/// The series of `(sin(r) / r - 1) / r^2` in `r^2`, for `r` up to pi/4.
const SINE: [f64; 6] = [
    -0.16666666666666632,
    0.00833333333332242,
    -0.00019841269829812627,
    2.7557313693640902e-06,
    -2.5050758393329112e-08,
    1.58968122475868e-10,
];

/// The series of `(cos(r) - 1 + r^2 / 2) / r^4` in `r^2`, for `r` up to pi/4.
const COSINE: [f64; 6] = [
    0.0416666666666666,
    -0.001388888888887425,
    2.4801587289551167e-05,
    -2.755731437026113e-07,
    2.087572550425051e-09,
    -1.1359754949640869e-11,
];

/// Evaluates a polynomial by Horner's method. Coefficients are in ascending order of degree.
#[inline(always)]
fn eval_polynomial(x: f64, coefficients: &[f64]) -> f64 {
    let Some((last, lower_terms)) = coefficients.split_last() else { return 0.0 };
    lower_terms.iter().rev().fold(*last, |sum, coefficient| sum.mul_add(x, *coefficient))
}

/// Negates `value` if bit 1 of `quadrant` is set.
#[inline(always)]
fn apply_sign(value: f64, quadrant: u64) -> f64 {
    f64::from_bits(value.to_bits() ^ ((quadrant & 2) << 62))
}

/// Maps the sine and cosine of a reduced angle back to the quadrant in the low bits of `quadrant`.
#[inline(always)]
fn map_to_quadrant(sine: f64, cosine: f64, quadrant: u64) -> (f64, f64) {
    let (sine, cosine) = if quadrant & 1 == 0 { (sine, cosine) } else { (cosine, sine) };
    (apply_sign(sine, quadrant), apply_sign(cosine, quadrant.wrapping_add(1)))
}

/// Argument reduction modulo pi/2. Returns the remainder in [-pi/4, pi/4] as a high and a low part, and the quadrant in
/// the low bits. The low part matters near multiples of pi/2, where cancellation is severe.
#[inline(always)]
fn reduce_angle(x: f64) -> (f64, f64, u64) {
    let rounded = x.mul_add(1.0 / HALF_PI[0], ROUNDING_SHIFT);
    let count = rounded - ROUNDING_SHIFT;
    let first_remainder = (-count).mul_add(HALF_PI[0], x); // exact
    let product = count * HALF_PI[1];
    let product_error = count.mul_add(HALF_PI[1], -product);
    // The difference and its rounding error, whichever of the two numbers is larger.
    let high = first_remainder - product;
    let rounded_term = high - first_remainder;
    let error = (first_remainder - (high - rounded_term)) - (product + rounded_term);
    let low = (-count).mul_add(HALF_PI[2], error - product_error);
    let sum = high + low;
    (sum, low - (sum - high), rounded.to_bits())
}

/// The sine of a reduced angle, and its rounding error.
#[inline(always)]
fn sin_parts(high: f64, low: f64) -> (f64, f64) {
    let square = high * high;
    let higher = eval_polynomial(square, &SINE[1..]);
    let cube = square * high;
    let correction = cube.mul_add(-SINE[0], square * (0.5 * low - cube * higher) - low);
    let sine = high - correction;
    (sine, (high - sine) - correction)
}

/// The cosine of a reduced angle, and its rounding error.
#[inline(always)]
fn cos_parts(high: f64, low: f64) -> (f64, f64) {
    let square = high * high;
    let higher = eval_polynomial(square, &COSINE);
    let half = 0.5 * square;
    let leading = 1.0 - half;
    let correction = ((1.0 - leading) - half) + (square * (square * higher) - high * low);
    let cosine = leading + correction;
    (cosine, (leading - cosine) + correction)
}

/// The sine, for magnitudes up to [`TRIG_MAX`].
#[inline(always)]
pub(crate) fn sin_f64(x: f64) -> f64 {
    sin_cos_f64(x).0
}

/// The cosine, for magnitudes up to [`TRIG_MAX`].
#[inline(always)]
pub(crate) fn cos_f64(x: f64) -> f64 {
    sin_cos_f64(x).1
}

/// Sine and cosine, for magnitudes up to [`TRIG_MAX`].
#[inline(always)]
pub(crate) fn sin_cos_f64(x: f64) -> (f64, f64) {
    let (high, low, quadrant) = reduce_angle(x);
    let ((sine, _), (cosine, _)) = (sin_parts(high, low), cos_parts(high, low));
    let (sine, cosine) = map_to_quadrant(sine, cosine, quadrant);
    (if x == 0.0 { x } else { sine }, cosine)
}

/// The tangent, for magnitudes up to [`TRIG_MAX`].
#[inline(always)]
pub(crate) fn tan_f64(x: f64) -> f64 {
    let (high, low, quadrant) = reduce_angle(x);
    let (sine, cosine) = (sin_parts(high, low), cos_parts(high, low));
    let (numerator, denominator) = if quadrant & 1 == 0 { (sine, cosine) } else { ((-cosine.0, -cosine.1), sine) };
    let quotient = numerator.0 / denominator.0;
    // One refinement step of the division, which includes the low parts.
    let remainder = (-quotient).mul_add(denominator.0, numerator.0) + (numerator.1 - quotient * denominator.1);
    if x == 0.0 { x } else { quotient + remainder / denominator.0 }
}

/// The exponential.
#[inline(always)]
pub(crate) fn exp_f64(x: f64) -> f64 {
    const MAX: f64 = 709.782712893384;
    const MIN: f64 = -746.0;
    let clamped = if x > MAX { MAX } else { x };
    let clamped = if clamped < MIN { MIN } else { clamped };
    let rounded = clamped.mul_add(LOG2_E, ROUNDING_SHIFT);
    let exponent = rounded - ROUNDING_SHIFT;
    let reduced_high = (-exponent).mul_add(LN_2_PARTS[0], clamped); // exact
    let reduced = (-exponent).mul_add(LN_2_PARTS[1], reduced_high);
    let higher = eval_polynomial(
        reduced,
        &[
            0.5000000000000012,
            0.166666666666667,
            0.04166666666651607,
            0.00833333333330725,
            0.0013888888946871041,
            0.00019841269917306674,
            2.480149007434851e-05,
            2.7557216357484103e-06,
            2.763123790584354e-07,
            2.511784567196189e-08,
        ],
    );
    let sum = 1.0 + reduced;
    let power = sum + (reduced * reduced).mul_add(higher, reduced - (sum - 1.0));
    // Scale in two steps, since the result may be subnormal or the power of two may overflow. The shift is unsigned,
    // because few CPUs have a SIMD instruction for the signed one.
    let biased = rounded.to_bits().wrapping_sub(ROUNDING_SHIFT.to_bits()).wrapping_add(2 * 1023);
    let half = biased >> 1;
    let result = power * f64::from_bits(half << 52) * f64::from_bits(biased.wrapping_sub(half) << 52);
    if x > MAX { f64::INFINITY } else { result }
}

/// Decomposes a positive normal number as `(1 + f) * 2^exponent`, with `1 + f` between sqrt(1/2) and sqrt(2). Returns
/// `f` and the exponent.
#[inline(always)]
fn split_float(x: f64) -> (f64, f64) {
    const POWER_52: f64 = 4_503_599_627_370_496.0;
    let bits = x.to_bits().wrapping_add(1.0_f64.to_bits() - SQRT_HALF);
    // Convert the exponent to a float by storing it in the low bits of 2^52.
    let exponent = f64::from_bits((bits >> 52) | POWER_52.to_bits()) - (POWER_52 + 1023.0);
    (f64::from_bits((bits & MANTISSA) + SQRT_HALF) - 1.0, exponent)
}

/// Returns `ln` for positive finite `x`, and handles the special cases otherwise.
#[inline(always)]
fn ln_with_special_cases(x: f64, ln: f64) -> f64 {
    let limit = if x == 0.0 { f64::NEG_INFINITY } else { f64::NAN };
    let limit = if x == f64::INFINITY { x } else { limit };
    if x > 0.0 && x < f64::INFINITY { ln } else { limit }
}

/// The natural logarithm.
#[inline(always)]
pub(crate) fn ln_f64(x: f64) -> f64 {
    const POWER_54: f64 = 18_014_398_509_481_984.0;
    let is_subnormal = x < f64::MIN_POSITIVE;
    let (x_normal, shift) = if is_subnormal { (x * POWER_54, 54.0) } else { (x, 0.0) };
    ln_with_special_cases(x, ln_shifted(x_normal, shift))
}

/// The natural logarithm of a positive number that is neither subnormal nor infinite.
#[inline(always)]
pub(crate) fn ln_normal(x: f64) -> f64 {
    ln_shifted(x, 0.0)
}

/// The natural logarithm of `x / 2^shift`, for a positive normal `x`.
#[inline(always)]
fn ln_shifted(x: f64, shift: f64) -> f64 {
    let (f, exponent) = split_float(x);
    let exponent = exponent - shift;
    let ratio = f / (2.0 + f);
    let square = ratio * ratio;
    let higher = square
        * eval_polynomial(
            square,
            &[
                0.6666666666666734,
                0.3999999999941622,
                0.2857142874213578,
                0.22222198592482792,
                0.18183563584576135,
                0.15314064087820126,
                0.14795860242126171,
            ],
        );
    let half = 0.5 * f * f;
    let correction = half - exponent.mul_add(LN_2_PARTS[1], ratio * (half + higher));
    exponent.mul_add(LN_2_PARTS[0], f - correction)
}

/// Sine and cosine of `2 * pi * turns`, for `turns` from 0 to 1. The absolute error is about 2 ULP of 1.
#[inline(always)]
pub(crate) fn sin_cos_turns(turns: f64) -> (f64, f64) {
    let rounded = 4.0 * turns + ROUNDING_SHIFT;
    let reduced = (4.0 * turns - (rounded - ROUNDING_SHIFT)) * HALF_PI[0];
    let square = reduced * reduced;
    let sine = (reduced * square).mul_add(eval_polynomial(square, &SINE), reduced);
    let cosine = (square * square).mul_add(eval_polynomial(square, &COSINE), 1.0 - 0.5 * square);
    map_to_quadrant(sine, cosine, rounded.to_bits())
}

/// Sine and cosine in double precision, accurate to about 34 bits, for magnitudes up to [`TRIG_MAX`].
#[inline(always)]
fn sin_cos_low_precision(x: f32) -> (f64, f64) {
    let x = f64::from(x);
    let rounded = x.mul_add(1.0 / HALF_PI[0], ROUNDING_SHIFT);
    let count = rounded - ROUNDING_SHIFT;
    let reduced = (-count).mul_add(HALF_PI[1], (-count).mul_add(HALF_PI[0], x));
    let square = reduced * reduced;
    let sine = eval_polynomial(
        square,
        &[-0.16666666641617742, 0.008333329384795673, -0.00019839334471740175, 2.718307944880311e-06],
    );
    let sine = (reduced * square).mul_add(sine, reduced);
    let cosine = eval_polynomial(
        square,
        &[1.0, -0.49999999725260896, 0.0416666233329444, -0.0013886763910153591, 2.4390451971538383e-05],
    );
    map_to_quadrant(sine, cosine, rounded.to_bits())
}

/// The sine, for magnitudes up to [`TRIG_MAX`].
#[inline(always)]
pub(crate) fn sin_f32(x: f32) -> f32 {
    sin_cos_f32(x).0
}

/// The cosine, for magnitudes up to [`TRIG_MAX`].
#[inline(always)]
pub(crate) fn cos_f32(x: f32) -> f32 {
    sin_cos_f32(x).1
}

/// Sine and cosine, for magnitudes up to [`TRIG_MAX`].
#[inline(always)]
pub(crate) fn sin_cos_f32(x: f32) -> (f32, f32) {
    let (sine, cosine) = sin_cos_low_precision(x);
    (if x == 0.0 { x } else { sine as f32 }, cosine as f32)
}

/// The tangent, for magnitudes up to [`TRIG_MAX`].
#[inline(always)]
pub(crate) fn tan_f32(x: f32) -> f32 {
    let (sine, cosine) = sin_cos_low_precision(x);
    if x == 0.0 { x } else { (sine / cosine) as f32 }
}

/// The exponential.
#[inline(always)]
pub(crate) fn exp_f32(x: f32) -> f32 {
    let x = f64::from(x);
    let clamped = if x > 100.0 { 100.0 } else { x };
    let clamped = if clamped < -110.0 { -110.0 } else { clamped };
    let rounded = clamped.mul_add(LOG2_E, ROUNDING_SHIFT);
    let reduced = (-(rounded - ROUNDING_SHIFT)).mul_add(LN_2, clamped);
    let power = eval_polynomial(
        reduced,
        &[
            1.0,
            1.0,
            0.5000000095040708,
            0.16666518913128095,
            0.041666206352456325,
            0.008368882626205335,
            0.0013950455361058628,
        ],
    );
    let exponent = rounded.to_bits().wrapping_sub(ROUNDING_SHIFT.to_bits()).wrapping_add(1023);
    (power * f64::from_bits(exponent << 52)) as f32
}

/// The natural logarithm.
#[inline(always)]
pub(crate) fn ln_f32(x: f32) -> f32 {
    let x = f64::from(x);
    let (f, exponent) = split_float(x);
    let ratio = f / (2.0 + f);
    let series = eval_polynomial(ratio * ratio, &[2.0, 0.6666677633993742, 0.399775429378456, 0.298717577036243]);
    ln_with_special_cases(x, exponent.mul_add(LN_2, ratio * series)) as f32
}

/// Defines a function over a tile. Elements above [`TRIG_MAX`] fall back to libm individually, so a result never
/// depends on its neighbours.
macro_rules! tile {
    ($(#[$doc:meta])* $tile:ident, $function:ident, $float:ident, $platform:expr) => {
        $(#[$doc])*
        #[inline(always)]
        pub(crate) fn $tile(out: &mut [$float], x: &[$float]) {
            let mut has_large = false;
            for (out, x) in out.iter_mut().zip(x) {
                has_large |= is_large_angle((*x).into());
                *out = $function(*x);
            }
            if has_large {
                patch_large_angles(out, x, $platform);
            }
        }
    };
}

/// True for finite magnitudes above [`TRIG_MAX`]. Our functions handle infinities and NaN themselves, and return NaN.
#[inline(always)]
fn is_large_angle(x: f64) -> bool {
    x.abs() > TRIG_MAX && x.abs() < f64::INFINITY
}

/// Overwrites the results for large arguments with libm's.
#[cold]
#[inline(never)]
fn patch_large_angles<T: Copy + Into<f64>>(out: &mut [T], x: &[T], platform: fn(T) -> T) {
    for (out, x) in out.iter_mut().zip(x).filter(|(_, x)| is_large_angle((**x).into())) {
        *out = platform(*x);
    }
}

tile!(
    /// The sines of a tile.
    sin_tile_f64,
    sin_f64,
    f64,
    f64::sin
);
tile!(
    /// The cosines of a tile.
    cos_tile_f64,
    cos_f64,
    f64,
    f64::cos
);
tile!(
    /// The tangents of a tile.
    tan_tile_f64,
    tan_f64,
    f64,
    f64::tan
);
tile!(
    /// The sines of a tile.
    sin_tile_f32,
    sin_f32,
    f32,
    f32::sin
);
tile!(
    /// The cosines of a tile.
    cos_tile_f32,
    cos_f32,
    f32,
    f32::cos
);
tile!(
    /// The tangents of a tile.
    tan_tile_f32,
    tan_f32,
    f32,
    f32::tan
);

/// Defines a function for the sines and cosines of a tile, as [`tile`] does for one result.
macro_rules! sin_cos_tile {
    ($tile:ident, $function:ident, $float:ident) => {
        /// The sines and cosines of a tile.
        #[inline(always)]
        pub(crate) fn $tile(sin: &mut [$float], cos: &mut [$float], x: &[$float]) {
            let mut has_large = false;
            for ((sin, cos), x) in sin.iter_mut().zip(cos.iter_mut()).zip(x) {
                has_large |= is_large_angle((*x).into());
                (*sin, *cos) = $function(*x);
            }
            if has_large {
                patch_large_angles(sin, x, $float::sin);
                patch_large_angles(cos, x, $float::cos);
            }
        }
    };
}

sin_cos_tile!(sin_cos_tile_f64, sin_cos_f64, f64);
sin_cos_tile!(sin_cos_tile_f32, sin_cos_f32, f32);

#[cfg(test)]
mod math_tests;
