//! Operator overloads, between arrays and with a scalar on either side.
//!
//! Integers wrap on overflow. `%` is [`remainder`](Array::remainder), which has the sign of the divisor, as in NumPy.
//! `/` is for inexact types only; integers have [`floor_divide`](Array::floor_divide).

use std::ops::{Add, BitAnd, BitOr, BitXor, Div, Mul, Neg, Not, Rem, Shl, Shr, Sub};

use starling_kernels::{Complex32, Complex64, Op};

use super::IntoOperand;
use crate::handle::Array;
use crate::types::{Bits, Inexact, Integer, Number, Real};

macro_rules! binary {
    ($($trait:ident $method:ident $op:ident for $bound:ident;)*) => {
        $(impl<T: $bound, R: IntoOperand<T>> $trait<R> for &Array<T> {
            type Output = Array<T>;

            #[track_caller]
            fn $method(self, other: R) -> Array<T> {
                self.binary(Op::$op, other)
            }
        }

        impl<T: $bound, R: IntoOperand<T>> $trait<R> for Array<T> {
            type Output = Array<T>;

            #[track_caller]
            fn $method(self, other: R) -> Array<T> {
                self.binary(Op::$op, other)
            }
        })*
    };
}

binary! {
    Add add Add for Number;
    Sub sub Sub for Number;
    Mul mul Mul for Number;
    Div div Div for Inexact;
    Rem rem Rem for Real;
    BitAnd bitand And for Bits;
    BitOr bitor Or for Bits;
    BitXor bitxor Xor for Bits;
    Shl shl Shl for Integer;
    Shr shr Shr for Integer;
}

macro_rules! unary {
    ($($trait:ident $method:ident $op:ident for $bound:ident;)*) => {
        $(impl<T: $bound> $trait for &Array<T> {
            type Output = Array<T>;

            #[track_caller]
            fn $method(self) -> Array<T> {
                self.unary(Op::$op)
            }
        }

        impl<T: $bound> $trait for Array<T> {
            type Output = Array<T>;

            #[track_caller]
            fn $method(self) -> Array<T> {
                self.unary(Op::$op)
            }
        })*
    };
}

unary! {
    Neg neg Neg for Number;
    Not not Not for Bits;
}

/// Operators with a scalar on the left. The orphan rule allows them only for concrete types.
macro_rules! scalar_on_the_left {
    ($($trait:ident $method:ident $op:ident for $($type:ident)*;)*) => {
        $($(impl $trait<&Array<$type>> for $type {
            type Output = Array<$type>;

            #[track_caller]
            fn $method(self, other: &Array<$type>) -> Array<$type> {
                self.into_operand(other.cluster()).binary(Op::$op, other)
            }
        }

        impl $trait<Array<$type>> for $type {
            type Output = Array<$type>;

            #[track_caller]
            fn $method(self, other: Array<$type>) -> Array<$type> {
                self.into_operand(other.cluster()).binary(Op::$op, other)
            }
        })*)*
    };
}

scalar_on_the_left! {
    Add add Add for i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 Complex32 Complex64;
    Sub sub Sub for i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 Complex32 Complex64;
    Mul mul Mul for i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 Complex32 Complex64;
    Div div Div for f32 f64 Complex32 Complex64;
    Rem rem Rem for i8 i16 i32 i64 u8 u16 u32 u64 f32 f64;
    BitAnd bitand And for bool i8 i16 i32 i64 u8 u16 u32 u64;
    BitOr bitor Or for bool i8 i16 i32 i64 u8 u16 u32 u64;
    BitXor bitxor Xor for bool i8 i16 i32 i64 u8 u16 u32 u64;
    Shl shl Shl for i8 i16 i32 i64 u8 u16 u32 u64;
    Shr shr Shr for i8 i16 i32 i64 u8 u16 u32 u64;
}
