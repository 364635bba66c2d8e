//! Naive scalar reference implementations of all operations, for tests.

use num_complex::Complex64;

use crate::{DType, Kind, Op, Scalar};

/// The result of an operation that [`Op::result`] allows.
pub(crate) fn reference(op: Op, args: [Scalar; 3]) -> Scalar {
    let [a, b, c] = args;
    let dtype = if op == Op::Select { b.dtype() } else { a.dtype() };
    let result = op.result(dtype).unwrap();
    let value = match (op, dtype.kind()) {
        (Op::Select, _) => return if a.get::<bool>() { b } else { c },
        (Op::Cast(to), _) => return a.cast(to),
        (_, Kind::Bool) => boolean(op, a.get(), b.get()),
        (_, Kind::Signed) => integer(op, dtype, a.get::<i64>().into(), b.get::<i64>().into()),
        (_, Kind::Unsigned) => integer(op, dtype, a.get::<u64>().into(), b.get::<u64>().into()),
        (_, Kind::Float) if dtype == DType::Float32 => single(op, a.get(), b.get()),
        (_, Kind::Float) => double(op, a.get(), b.get()),
        (_, Kind::Complex) if dtype == DType::Complex64 => complex(op, a.get(), b.get()),
        (_, Kind::Complex) => complex(op, a.get(), b.get()),
    };
    value.cast(result)
}

fn boolean(op: Op, a: bool, b: bool) -> Scalar {
    Scalar::new(match op {
        Op::Add | Op::Or | Op::Max => a || b,
        Op::Mul | Op::And | Op::Min => a && b,
        Op::Xor | Op::Ne => a != b,
        Op::Eq => a == b,
        Op::Lt => !a & b,
        Op::Le => a <= b,
        Op::Gt => a & !b,
        Op::Ge => a >= b,
        Op::Not => !a,
        Op::Conj | Op::Real => a,
        Op::IsFinite => true,
        Op::Imag | Op::IsNan | Op::IsInf => false,
        _ => panic!("{op:?} of bool"),
    })
}

fn integer(op: Op, dtype: DType, a: i128, b: i128) -> Scalar {
    let bits = 8 * dtype.nbytes() as i128;
    let value = match op {
        Op::Add => a + b,
        Op::Sub => a - b,
        Op::Mul => a.wrapping_mul(b),
        Op::FloorDiv if b == 0 => 0,
        Op::FloorDiv => a.div_euclid(b) - i128::from(b < 0 && a.rem_euclid(b) != 0),
        Op::Rem if b == 0 => 0,
        Op::Rem => a.rem_euclid(b) + if b < 0 && a.rem_euclid(b) != 0 { b } else { 0 },
        Op::Pow if b >= 0 => (0..b).fold(1_i128, |power, _| power.wrapping_mul(a)),
        Op::Pow => i128::from(a.abs() == 1) * if b % 2 == 0 { 1 } else { a },
        Op::Min => a.min(b),
        Op::Max => a.max(b),
        Op::And => a & b,
        Op::Or => a | b,
        Op::Xor => a ^ b,
        Op::Not => !a,
        Op::Shl => {
            if (0..bits).contains(&b) {
                a << b
            } else {
                0
            }
        }
        Op::Shr => a >> if (0..bits).contains(&b) { b } else { bits },
        Op::Neg => -a,
        Op::Abs => a.abs(),
        Op::Sign => a.signum(),
        Op::Square => a.wrapping_mul(a),
        Op::Floor | Op::Ceil | Op::Trunc | Op::Round | Op::Conj | Op::Real => a,
        Op::Imag => 0,
        Op::Eq | Op::Ne | Op::Lt | Op::Le | Op::Gt | Op::Ge => return order(op, &a, &b),
        Op::IsFinite => return Scalar::new(true),
        Op::IsNan | Op::IsInf => return Scalar::new(false),
        _ => panic!("{op:?} of an integer"),
    };
    // The lowest bits are those of the wrapped result.
    Scalar::new(value as i64).cast(dtype)
}

fn order<T: PartialOrd>(op: Op, a: &T, b: &T) -> Scalar {
    Scalar::new(match op {
        Op::Eq => a == b,
        Op::Ne => a != b,
        Op::Lt => a < b,
        Op::Le => a <= b,
        Op::Gt => a > b,
        _ => a >= b,
    })
}

macro_rules! float {
    ($name:ident, $Float:ident) => {
        fn $name(op: Op, a: $Float, b: $Float) -> Scalar {
            let nan = a.is_nan() || b.is_nan();
            Scalar::new(match op {
                Op::Add => a + b,
                Op::Sub => a - b,
                Op::Mul => a * b,
                Op::Div => a / b,
                Op::FloorDiv => (a / b).floor(),
                Op::Rem => match a % b {
                    rest if rest == 0.0 => (0.0 as $Float).copysign(b),
                    rest if (rest < 0.0) != (b < 0.0) => rest + b,
                    rest => rest,
                },
                Op::Pow => a.powf(b),
                Op::Min | Op::Max if nan => $Float::NAN,
                Op::Min => {
                    if a < b {
                        a
                    } else {
                        b
                    }
                }
                Op::Max => {
                    if a > b {
                        a
                    } else {
                        b
                    }
                }
                Op::Atan2 => a.atan2(b),
                Op::Hypot => a.hypot(b),
                Op::CopySign => a.copysign(b),
                Op::LogAddExp if a == b => a + (2.0 as $Float).ln(),
                Op::LogAddExp if nan => $Float::NAN,
                Op::LogAddExp => a.max(b) + (a.min(b) - a.max(b)).exp().ln_1p(),
                Op::Neg => -a,
                Op::Abs => a.abs(),
                Op::Sign if a == 0.0 || a.is_nan() => a + 0.0,
                Op::Sign => a.signum(),
                Op::Square => a * a,
                Op::Sqrt => a.sqrt(),
                Op::Exp => a.exp(),
                Op::Expm1 => a.exp_m1(),
                Op::Log => a.ln(),
                Op::Log1p => a.ln_1p(),
                Op::Log2 => a.log2(),
                Op::Log10 => a.log10(),
                Op::Sin => a.sin(),
                Op::Cos => a.cos(),
                Op::Tan => a.tan(),
                Op::Asin => a.asin(),
                Op::Acos => a.acos(),
                Op::Atan => a.atan(),
                Op::Sinh => a.sinh(),
                Op::Cosh => a.cosh(),
                Op::Tanh => a.tanh(),
                Op::Asinh => a.asinh(),
                Op::Acosh => a.acosh(),
                Op::Atanh => a.atanh(),
                Op::Floor => a.floor(),
                Op::Ceil => a.ceil(),
                Op::Trunc => a.trunc(),
                Op::Round => a.round_ties_even(),
                Op::Conj | Op::Real => a,
                Op::Imag => 0.0,
                Op::IsNan => return Scalar::new(a.is_nan()),
                Op::IsFinite => return Scalar::new(a.is_finite()),
                Op::IsInf => return Scalar::new(a.is_infinite()),
                Op::SignBit => return Scalar::new(a.is_sign_negative()),
                _ => return order(op, &a, &b),
            })
        }
    };
}

float!(single, f32);
float!(double, f64);

/// The result for complex numbers. Those of `complex64` are rounded afterwards.
fn complex(op: Op, a: Complex64, b: Complex64) -> Scalar {
    let (parts, zero) = ([a.re, a.im], Complex64::default());
    Scalar::new(match op {
        Op::Add => a + b,
        Op::Sub => a - b,
        Op::Mul => a * b,
        Op::Div if b == zero => Complex64::new(a.re / 0.0, a.im / 0.0),
        Op::Div => a / b,
        Op::Pow if a == zero && b.re < 0.0 => Complex64::new(f64::NAN, f64::NAN),
        Op::Pow => a.powc(b),
        Op::Neg => -a,
        Op::Abs => return Scalar::new(a.norm()),
        Op::Sign if a.norm() == 0.0 => a,
        Op::Sign => a / a.norm(),
        Op::Square => a * a,
        Op::Sqrt => a.sqrt(),
        Op::Exp => a.exp(),
        Op::Expm1 => a.exp() - 1.0,
        Op::Log => a.ln(),
        Op::Log1p => (a + 1.0).ln(),
        Op::Log2 => a.ln() / 2_f64.ln(),
        Op::Log10 => a.ln() / 10_f64.ln(),
        Op::Sin => a.sin(),
        Op::Cos => a.cos(),
        Op::Tan => a.tan(),
        Op::Asin => a.asin(),
        Op::Acos => a.acos(),
        Op::Atan => a.atan(),
        Op::Sinh => a.sinh(),
        Op::Cosh => a.cosh(),
        Op::Tanh => a.tanh(),
        Op::Asinh => a.asinh(),
        Op::Acosh => a.acosh(),
        Op::Atanh => a.atanh(),
        Op::Conj => a.conj(),
        Op::Real => return Scalar::new(a.re),
        Op::Imag => return Scalar::new(a.im),
        Op::Eq => return Scalar::new(a == b),
        Op::Ne => return Scalar::new(a != b),
        Op::IsNan => return Scalar::new(parts.iter().any(|part| part.is_nan())),
        Op::IsFinite => return Scalar::new(parts.iter().all(|part| part.is_finite())),
        Op::IsInf => return Scalar::new(parts.iter().any(|part| part.is_infinite())),
        _ => panic!("{op:?} of a complex number"),
    })
}

/// True if two numbers agree within `ulps`, relative to the larger component. NaN equals NaN.
pub(crate) fn is_near(actual: Scalar, expected: Scalar, ulps: f64) -> bool {
    let epsilon = match actual.dtype().part() {
        DType::Float32 => f64::from(f32::EPSILON),
        _ => f64::EPSILON,
    };
    if actual.dtype() != expected.dtype() {
        return false;
    }
    if !actual.dtype().is_inexact() {
        return actual == expected;
    }
    let (actual, expected) = (actual.get::<Complex64>(), expected.get::<Complex64>());
    let magnitude = expected.re.abs().max(expected.im.abs());
    let is_near = |actual: f64, expected: f64| {
        actual == expected
            || (actual.is_nan() && expected.is_nan())
            || (actual - expected).abs() <= ulps * epsilon * magnitude.max(f64::MIN_POSITIVE)
    };
    is_near(actual.re, expected.re) && is_near(actual.im, expected.im)
}
