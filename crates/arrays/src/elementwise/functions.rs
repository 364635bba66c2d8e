//! The elementwise functions of the array API standard, under its names.

use starling_kernels::{DType, Element, Op};

use super::IntoOperand;
use crate::handle::Array;
use crate::types::{Float, Inexact, Number, Real};

/// The relative tolerance of [`Array::isclose`].
const RELATIVE_TOLERANCE: f64 = 1e-5;
/// The absolute tolerance of [`Array::isclose`].
const ABSOLUTE_TOLERANCE: f64 = 1e-8;

macro_rules! unary {
    ($bound:ident: $($(#[$doc:meta])* $name:ident $op:ident => $result:ty;)*) => {
        impl<T: $bound> Array<T> {
            $($(#[$doc])*
            #[track_caller]
            pub fn $name(&self) -> Array<$result> {
                self.unary(Op::$op)
            })*
        }
    };
}

macro_rules! binary {
    ($bound:ident: $($(#[$doc:meta])* $name:ident $op:ident => $result:ty;)*) => {
        impl<T: $bound> Array<T> {
            $($(#[$doc])*
            #[track_caller]
            pub fn $name(&self, other: impl IntoOperand<T>) -> Array<$result> {
                self.binary(Op::$op, other)
            })*
        }
    };
}

unary! { Number:
    /// The absolute values; the modulus for complex numbers.
    abs Abs => T::Part;
    /// The signs: -1, 0 or 1, and NaN for NaN. Complex numbers are divided by their absolute value.
    sign Sign => T;
    /// The squares.
    square Square => T;
    /// The complex conjugates. Real numbers are unchanged.
    conj Conj => T;
    /// The real parts.
    real Real => T::Part;
    /// The imaginary parts; 0 for real numbers.
    imag Imag => T::Part;
    /// True where an element is NaN.
    isnan IsNan => bool;
    /// True where an element is neither infinite nor NaN.
    isfinite IsFinite => bool;
    /// True where an element is infinite, with either sign.
    isinf IsInf => bool;
}

unary! { Real:
    /// The elements rounded down.
    floor Floor => T;
    /// The elements rounded up.
    ceil Ceil => T;
    /// The elements rounded towards 0.
    trunc Trunc => T;
    /// The elements rounded to the nearest integer, ties to even.
    round Round => T;
}

unary! { Inexact:
    /// The square roots; NaN for negative numbers.
    sqrt Sqrt => T;
    /// The exponentials.
    exp Exp => T;
    /// `exp(x) - 1`, accurate for small `x`.
    expm1 Expm1 => T;
    /// The natural logarithms.
    log Log => T;
    /// `log(1 + x)`, accurate for small `x`.
    log1p Log1p => T;
    /// The logarithms to the base 2.
    log2 Log2 => T;
    /// The logarithms to the base 10.
    log10 Log10 => T;
    /// The sines of angles in radians.
    sin Sin => T;
    /// The cosines of angles in radians.
    cos Cos => T;
    /// The tangents of angles in radians.
    tan Tan => T;
    /// The inverse sines, in radians.
    asin Asin => T;
    /// The inverse cosines, in radians.
    acos Acos => T;
    /// The inverse tangents, in radians.
    atan Atan => T;
    /// The hyperbolic sines.
    sinh Sinh => T;
    /// The hyperbolic cosines.
    cosh Cosh => T;
    /// The hyperbolic tangents.
    tanh Tanh => T;
    /// The inverse hyperbolic sines.
    asinh Asinh => T;
    /// The inverse hyperbolic cosines.
    acosh Acosh => T;
    /// The inverse hyperbolic tangents.
    atanh Atanh => T;
}

unary! { Float:
    /// True where the sign is negative, also for -0.0 and for a NaN with that sign.
    signbit SignBit => bool;
}

binary! { Element:
    /// True where the elements are equal. NaN differs from itself.
    equal Eq => bool;
    /// True where the elements differ.
    not_equal Ne => bool;
}

binary! { Number:
    /// The elements to the power of `other`. Integers wrap around, and negative exponents of integers give 0, except
    /// for 1 and -1.
    pow Pow => T;
}

binary! { Real:
    /// True where the elements are less than those of `other`.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn without_frost(temperature: Array<f64>) -> Array<f64> {
    /// temperature.less(0.0).choose(0.0, &temperature)
    /// # }
    /// ```
    less Lt => bool;
    /// True where the elements are less than those of `other`, or equal.
    less_equal Le => bool;
    /// True where the elements are greater than those of `other`.
    greater Gt => bool;
    /// True where the elements are greater than those of `other`, or equal.
    greater_equal Ge => bool;
    /// The elementwise maximum; NaN if either is NaN.
    maximum Max => T;
    /// The elementwise minimum; NaN if either is NaN.
    minimum Min => T;
    /// The quotients, rounded down. Integers divided by 0 give 0.
    floor_divide FloorDiv => T;
    /// The remainders of [`floor_divide`](Array::floor_divide), with the sign of `other`. Integers divided by 0 give 0.
    remainder Rem => T;
}

binary! { Float:
    /// The angles of the points `(other, self)`, in radians from -pi to pi.
    atan2 Atan2 => T;
    /// The elements with the signs of `other`.
    copysign CopySign => T;
    /// `sqrt(self * self + other * other)`, without intermediate overflow.
    hypot Hypot => T;
    /// `log(exp(self) + exp(other))`, without intermediate overflow.
    logaddexp LogAddExp => T;
}

impl<T: Real> Array<T> {
    /// Clamps the elements to the range from `low` to `high`. For a single bound, use [`maximum`](Array::maximum) or
    /// [`minimum`](Array::minimum).
    #[track_caller]
    pub fn clip(&self, low: impl IntoOperand<T>, high: impl IntoOperand<T>) -> Array<T> {
        self.maximum(low).minimum(high)
    }
}

impl<T: Inexact> Array<T> {
    /// `1 / x`.
    #[track_caller]
    pub fn reciprocal(&self) -> Array<T> {
        T::of_i64(1).into_operand(self.cluster()).binary(Op::Div, self)
    }

    /// True where the elements differ by at most `1e-8 + 1e-5 * |other|`, the tolerances of NumPy. NaN is close to
    /// nothing, and infinity to itself only.
    ///
    /// ```no_run
    /// # use starling_arrays::{All, Array, ArrayError};
    /// # async fn run(x: Array<f64>, y: Array<f64>) -> Result<(), ArrayError> {
    /// assert!(x.isclose(&y).all(All).value().await?);
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn isclose(&self, other: impl IntoOperand<T>) -> Array<bool> {
        self.isclose_within(other, RELATIVE_TOLERANCE, ABSOLUTE_TOLERANCE)
    }

    /// As [`isclose`](Array::isclose), with a difference of at most `absolute + relative * |other|`.
    #[track_caller]
    pub fn isclose_within(&self, other: impl IntoOperand<T>, relative: f64, absolute: f64) -> Array<bool> {
        let other = other.into_operand(self.cluster());
        let tolerance = other.abs() * T::Part::of_f64(relative) + T::Part::of_f64(absolute);
        let is_close = (self - &other).abs().less_equal(tolerance);
        self.equal(&other) | (is_close & other.isfinite())
    }
}

impl<T: Float> Array<T> {
    /// Rounds to this number of decimals, ties to even. -2 rounds to hundreds.
    #[track_caller]
    pub fn round_to(&self, decimals: i32) -> Array<T> {
        let scale = T::of_f64(10_f64.powi(decimals.saturating_abs()));
        if decimals < 0 { (self / scale).round() * scale } else { (self * scale).round() / scale }
    }

    /// Replaces NaN by 0, and infinities by the largest or smallest finite number.
    #[track_caller]
    pub fn nan_to_num(&self) -> Array<T> {
        let (lowest, largest): (T, T) = if T::DTYPE == DType::Float32 {
            (Element::cast(f32::MIN), Element::cast(f32::MAX))
        } else {
            (Element::cast(f64::MIN), Element::cast(f64::MAX))
        };
        self.isnan().choose(T::default(), self).clip(lowest, largest)
    }
}

impl Array<bool> {
    /// The elements of `if_true` where this array is true, and those of `if_false` elsewhere. This is `numpy.where`.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn without_gaps(x: Array<f64>) -> Array<f64> {
    /// x.isnan().choose(0.0, &x)
    /// # }
    /// ```
    #[track_caller]
    pub fn choose<T: Element>(&self, if_true: impl IntoOperand<T>, if_false: impl IntoOperand<T>) -> Array<T> {
        let (if_true, if_false) = (if_true.into_operand(self.cluster()), if_false.into_operand(self.cluster()));
        Array::from_untyped(self.untyped().apply(Op::Select, &[if_true.untyped(), if_false.untyped()]))
    }

    /// True where both are true, as `&`.
    #[track_caller]
    pub fn logical_and(&self, other: impl IntoOperand<bool>) -> Array<bool> {
        self.binary(Op::And, other)
    }

    /// True where one of them is true, as `|`.
    #[track_caller]
    pub fn logical_or(&self, other: impl IntoOperand<bool>) -> Array<bool> {
        self.binary(Op::Or, other)
    }

    /// True where exactly one of them is true, as `^`.
    #[track_caller]
    pub fn logical_xor(&self, other: impl IntoOperand<bool>) -> Array<bool> {
        self.binary(Op::Xor, other)
    }

    /// True where this array is false, as `!`.
    #[track_caller]
    pub fn logical_not(&self) -> Array<bool> {
        self.unary(Op::Not)
    }
}
