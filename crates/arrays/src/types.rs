//! Marker traits for the element types that methods accept. There is no implicit type promotion: both operands have the
//! same type, and [`astype`](crate::Array::astype) converts.

use starling_kernels::{Complex32, Complex64, Element};

/// A number: every element type but `bool`.
pub trait Number: Element {
    /// The type of sums and products: `i64` or `u64` for integers, the type itself for others.
    type Sum: Number;
    /// The type of means: `f64` for integers, the type itself for others.
    type Mean: Inexact;
    /// The type of absolute values, and of the parts of complex numbers. For others it is the type itself.
    type Part: Real;
}

/// A number that has an order: an integer, `f32` or `f64`.
pub trait Real: Number {}

/// An integer.
pub trait Integer: Real + Bits {}

/// A type with bitwise operations: an integer or `bool`.
pub trait Bits: Element {}

/// NumPy's `inexact`: `f32`, `f64` or a complex number.
pub trait Inexact: Number {}

/// A floating-point number: `f32` or `f64`.
pub trait Float: Real + Inexact {}

macro_rules! integers {
    ($($type:ident => Sum = $sum:ident;)*) => {
        $(impl Number for $type {
            type Sum = $sum;
            type Mean = f64;
            type Part = $type;
        }

        impl Real for $type {}
        impl Integer for $type {}
        impl Bits for $type {})*
    };
}

macro_rules! complex {
    ($($type:ident => Part = $part:ident;)*) => {
        $(impl Number for $type {
            type Sum = $type;
            type Mean = $type;
            type Part = $part;
        }

        impl Inexact for $type {})*
    };
}

integers! {
    i8 => Sum = i64;
    i16 => Sum = i64;
    i32 => Sum = i64;
    i64 => Sum = i64;
    u8 => Sum = u64;
    u16 => Sum = u64;
    u32 => Sum = u64;
    u64 => Sum = u64;
}

complex! {
    Complex32 => Part = f32;
    Complex64 => Part = f64;
}

/// One blanket implementation for both types lets the compiler infer result types for literals such as `1.5`, before it
/// knows whether they are `f32` or `f64`.
impl<T: Float> Number for T {
    type Sum = T;
    type Mean = T;
    type Part = T;
}

impl Bits for bool {}
impl Real for f32 {}
impl Real for f64 {}
impl Inexact for f32 {}
impl Inexact for f64 {}
impl Float for f32 {}
impl Float for f64 {}
