//! Scalar item types, which workers handle without a closure: numbers, strings, characters and booleans.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use starling_runtime::value::Data;

/// A runtime tag for a scalar type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum ScalarKind {
    Bool,
    Char,
    String,
    I8,
    I16,
    I32,
    I64,
    Isize,
    U8,
    U16,
    U32,
    U64,
    Usize,
    F32,
    F64,
}

mod sealed {
    pub trait Sealed {}
}

/// An item that workers can compare without a closure: a number, a string, a character or a boolean.
pub trait Scalar: Data + sealed::Sealed {
    #[doc(hidden)]
    const KIND: ScalarKind;

    /// Returns true if this item replaces `best`. `ordering` selects whether the greater or the lesser item wins.
    #[doc(hidden)]
    fn beats(&self, best: &Self, ordering: Ordering) -> bool;
}

/// An item that can be added up: an integer of at most 64 bits, or a float.
pub trait Number: Scalar + Copy {
    /// The type of a sum: `i64`, `u64` or `f64`.
    type Sum: Data;

    /// The number as an addend, which is exact for integers.
    #[doc(hidden)]
    fn amount(self) -> Addend;

    /// The sum of no numbers.
    #[doc(hidden)]
    fn nothing() -> Total;

    /// Converts the total to a sum; `None` if it does not fit.
    #[doc(hidden)]
    fn sum(total: Total) -> Option<Self::Sum>;
}

/// A number that is added to a [`Total`].
#[doc(hidden)]
pub enum Addend {
    Int(i128),
    Float(f64),
}

impl Addend {
    /// Converts the number to the nearest float.
    pub(crate) fn float(self) -> f64 {
        match self {
            Addend::Int(number) => number as f64,
            Addend::Float(number) => number,
        }
    }
}

/// The sum of the numbers so far.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Total {
    /// An exact sum. There are never enough integers of 64 bits to overflow it.
    Int(i128),
    /// A sum of floats. `rest` collects the rounding errors of the additions (Neumaier's compensated summation).
    Float { sum: f64, rest: f64 },
}

impl Total {
    /// Converts the total to a float.
    pub(crate) fn float(self) -> f64 {
        match self {
            Total::Int(sum) => sum as f64,
            // After an infinity `rest` is NaN.
            Total::Float { sum, .. } if !sum.is_finite() => sum,
            Total::Float { sum, rest } => sum + rest,
        }
    }

    pub(crate) fn add(&mut self, amount: Addend) {
        match (self, amount) {
            (Total::Int(sum), Addend::Int(amount)) => *sum = sum.saturating_add(amount),
            (Total::Float { sum, rest }, Addend::Float(amount)) => {
                let next = *sum + amount;
                *rest += if sum.abs() >= amount.abs() { (*sum - next) + amount } else { (amount - next) + *sum };
                *sum = next;
            }
            // All items of a bag have one type, so these do not mix.
            (Total::Int(_), Addend::Float(_)) | (Total::Float { .. }, Addend::Int(_)) => {}
        }
    }

    /// Adds the total of other numbers, which follow the ones so far.
    pub(crate) fn merge(&mut self, other: Total) {
        match other {
            Total::Int(sum) => self.add(Addend::Int(sum)),
            Total::Float { sum, rest } => {
                self.add(Addend::Float(sum));
                if let Total::Float { rest: compensation, .. } = self {
                    *compensation += rest;
                }
            }
        }
    }
}

macro_rules! scalar {
    ($($ty:ty: $kind:ident),*) => {
        $(
            impl sealed::Sealed for $ty {}

            impl Scalar for $ty {
                const KIND: ScalarKind = ScalarKind::$kind;

                fn beats(&self, best: &$ty, ordering: Ordering) -> bool {
                    self.cmp(best) == ordering
                }
            }
        )*
    };
}

macro_rules! integer {
    ($sum:ty; $($ty:ty: $kind:ident),*) => {
        scalar!($($ty: $kind),*);
        $(
            impl Number for $ty {
                type Sum = $sum;

                fn amount(self) -> Addend {
                    Addend::Int(self as i128)
                }

                fn nothing() -> Total {
                    Total::Int(0)
                }

                fn sum(total: Total) -> Option<$sum> {
                    match total {
                        Total::Int(sum) => <$sum>::try_from(sum).ok(),
                        Total::Float { .. } => None,
                    }
                }
            }
        )*
    };
}

macro_rules! float {
    ($($ty:ty: $kind:ident),*) => {
        $(
            impl sealed::Sealed for $ty {}

            impl Scalar for $ty {
                const KIND: ScalarKind = ScalarKind::$kind;

                // NaN always wins, so that the result does not depend on the order of the items.
                fn beats(&self, best: &$ty, ordering: Ordering) -> bool {
                    !best.is_nan() && (self.is_nan() || self.total_cmp(best) == ordering)
                }
            }

            impl Number for $ty {
                type Sum = f64;

                fn amount(self) -> Addend {
                    Addend::Float(f64::from(self))
                }

                fn nothing() -> Total {
                    Total::Float { sum: 0.0, rest: 0.0 }
                }

                fn sum(total: Total) -> Option<f64> {
                    Some(total.float())
                }
            }
        )*
    };
}

scalar!(bool: Bool, char: Char, String: String);
integer!(i64; i8: I8, i16: I16, i32: I32, i64: I64, isize: Isize);
integer!(u64; u8: U8, u16: U16, u32: U32, u64: U64, usize: Usize);
float!(f32: F32, f64: F64);

/// Evaluates `$body` with `$ty` as the number type that `$kind` names, or `$other` for another kind.
macro_rules! with_number {
    ($kind:expr, $ty:ident => $body:expr, else $other:expr) => {{
        macro_rules! of {
            ($number:ty) => {{
                type $ty = $number;
                $body
            }};
        }
        match $kind {
            ScalarKind::I8 => of!(i8),
            ScalarKind::I16 => of!(i16),
            ScalarKind::I32 => of!(i32),
            ScalarKind::I64 => of!(i64),
            ScalarKind::Isize => of!(isize),
            ScalarKind::U8 => of!(u8),
            ScalarKind::U16 => of!(u16),
            ScalarKind::U32 => of!(u32),
            ScalarKind::U64 => of!(u64),
            ScalarKind::Usize => of!(usize),
            ScalarKind::F32 => of!(f32),
            ScalarKind::F64 => of!(f64),
            ScalarKind::Bool | ScalarKind::Char | ScalarKind::String => $other,
        }
    }};
}

/// Evaluates `$body` with `$ty` as the type that `$kind` names.
macro_rules! with_scalar {
    ($kind:expr, $ty:ident => $body:expr) => {{
        macro_rules! with_type {
            ($text:ty) => {{
                type $ty = $text;
                $body
            }};
        }
        let kind = $kind;
        match kind {
            ScalarKind::Bool => with_type!(bool),
            ScalarKind::Char => with_type!(char),
            ScalarKind::String => with_type!(String),
            _ => $crate::scalar::with_number!(kind, $ty => $body, else with_type!(bool)),
        }
    }};
}

pub(crate) use {with_number, with_scalar};
