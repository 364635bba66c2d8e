//! Element types (dtypes) and typed scalars.

use std::fmt;

use bytemuck::Pod;
use num_complex::{Complex32, Complex64};
use serde::{Deserialize, Serialize};

/// The type of an array's elements. It displays as NumPy's name, such as `float64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DType {
    /// `bool`, one byte each, 0 or 1.
    Bool,
    /// `i8`.
    Int8,
    /// `i16`.
    Int16,
    /// `i32`.
    Int32,
    /// `i64`.
    Int64,
    /// `u8`.
    UInt8,
    /// `u16`.
    UInt16,
    /// `u32`.
    UInt32,
    /// `u64`.
    UInt64,
    /// `f32`.
    Float32,
    /// `f64`.
    Float64,
    /// Two `f32`.
    Complex64,
    /// Two `f64`.
    Complex128,
}

/// The kinds of element types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// `bool`.
    Bool,
    /// Signed integers.
    Signed,
    /// Unsigned integers.
    Unsigned,
    /// Floating-point numbers.
    Float,
    /// Complex numbers.
    Complex,
}

/// Runs `$body` with `$T` as the Rust type of the elements of a [`DType`]. All branches must have the same type.
#[macro_export]
macro_rules! with_element {
    ($dtype:expr, $T:ident => $body:expr) => {
        $crate::with_element!(@match $dtype, $T => $body;
            Bool bool, Int8 i8, Int16 i16, Int32 i32, Int64 i64, UInt8 u8, UInt16 u16, UInt32 u32, UInt64 u64,
            Float32 f32, Float64 f64, Complex64 $crate::Complex32, Complex128 $crate::Complex64)
    };
    (@match $dtype:expr, $T:ident => $body:expr; $($name:ident $type:ty),*) => {
        match $dtype {
            $($crate::DType::$name => {
                type $T = $type;
                $body
            })*
        }
    };
}

impl DType {
    /// All types.
    pub const ALL: [DType; 13] = [
        DType::Bool,
        DType::Int8,
        DType::Int16,
        DType::Int32,
        DType::Int64,
        DType::UInt8,
        DType::UInt16,
        DType::UInt32,
        DType::UInt64,
        DType::Float32,
        DType::Float64,
        DType::Complex64,
        DType::Complex128,
    ];

    /// The size of an element in bytes.
    pub fn nbytes(self) -> usize {
        with_element!(self, T => size_of::<T>())
    }

    /// The kind of the type.
    pub fn kind(self) -> Kind {
        match self {
            DType::Bool => Kind::Bool,
            DType::Int8 | DType::Int16 | DType::Int32 | DType::Int64 => Kind::Signed,
            DType::UInt8 | DType::UInt16 | DType::UInt32 | DType::UInt64 => Kind::Unsigned,
            DType::Float32 | DType::Float64 => Kind::Float,
            DType::Complex64 | DType::Complex128 => Kind::Complex,
        }
    }

    /// True for integers, signed or not.
    pub fn is_integer(self) -> bool {
        matches!(self.kind(), Kind::Signed | Kind::Unsigned)
    }

    /// True for floating-point and complex numbers.
    pub fn is_inexact(self) -> bool {
        matches!(self.kind(), Kind::Float | Kind::Complex)
    }

    /// The dtype of the real and imaginary parts of a complex dtype. Other dtypes are returned unchanged.
    pub fn part(self) -> DType {
        match self {
            DType::Complex64 => DType::Float32,
            DType::Complex128 => DType::Float64,
            other => other,
        }
    }

    /// NumPy's name of the type.
    pub fn name(self) -> &'static str {
        match self {
            DType::Bool => "bool",
            DType::Int8 => "int8",
            DType::Int16 => "int16",
            DType::Int32 => "int32",
            DType::Int64 => "int64",
            DType::UInt8 => "uint8",
            DType::UInt16 => "uint16",
            DType::UInt32 => "uint32",
            DType::UInt64 => "uint64",
            DType::Float32 => "float32",
            DType::Float64 => "float64",
            DType::Complex64 => "complex64",
            DType::Complex128 => "complex128",
        }
    }

    /// Looks up a dtype by its NumPy name.
    pub fn named(name: &str) -> Option<DType> {
        DType::ALL.into_iter().find(|dtype| dtype.name() == name)
    }
}

impl fmt::Display for DType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

mod sealed {
    pub trait Sealed {}
}

/// A Rust type that an array can hold: `bool`, the integers up to 64 bits, `f32`, `f64`, [`Complex32`] and
/// [`Complex64`].
pub trait Element:
    Copy + Default + PartialEq + fmt::Debug + fmt::Display + Send + Sync + 'static + sealed::Sealed
{
    /// The element type.
    const DTYPE: DType;
    /// The type in memory: `u8` for `bool`, and the type itself for all others.
    type Stored: Pod + Default + PartialEq + fmt::Debug + Send + Sync;

    /// Converts to the in-memory representation.
    fn to_stored(self) -> Self::Stored;
    /// Converts from the in-memory representation. Any non-zero byte is `true`.
    fn of_stored(stored: Self::Stored) -> Self;
    /// Converts the value as NumPy's `astype` does. A number that does not fit into an integer type becomes the nearest
    /// integer that does, NaN becomes 0, and complex numbers lose their imaginary part.
    fn cast<T: Element>(self) -> T;
    /// Converts an integer.
    fn of_i64(value: i64) -> Self;
    /// Converts an integer.
    fn of_u64(value: u64) -> Self;
    /// Converts a number.
    fn of_f32(value: f32) -> Self;
    /// Converts a number.
    fn of_f64(value: f64) -> Self;
    /// Converts a complex number.
    fn of_complex(value: Complex64) -> Self;
}

macro_rules! impl_element_for_real {
    ($($type:ident $dtype:ident $wide:ident $of_wide:ident;)*) => {
        $(impl sealed::Sealed for $type {}

        impl Element for $type {
            const DTYPE: DType = DType::$dtype;
            type Stored = $type;

            #[inline(always)]
            fn to_stored(self) -> $type {
                self
            }

            #[inline(always)]
            fn of_stored(stored: $type) -> $type {
                stored
            }

            #[inline(always)]
            fn cast<T: Element>(self) -> T {
                T::$of_wide(self as $wide)
            }

            #[inline(always)]
            fn of_i64(value: i64) -> $type {
                value as $type
            }

            #[inline(always)]
            fn of_u64(value: u64) -> $type {
                value as $type
            }

            #[inline(always)]
            fn of_f32(value: f32) -> $type {
                value as $type
            }

            #[inline(always)]
            fn of_f64(value: f64) -> $type {
                value as $type
            }

            #[inline(always)]
            fn of_complex(value: Complex64) -> $type {
                value.re as $type
            }
        })*
    };
}

impl_element_for_real! {
    i8 Int8 i64 of_i64;
    i16 Int16 i64 of_i64;
    i32 Int32 i64 of_i64;
    i64 Int64 i64 of_i64;
    u8 UInt8 u64 of_u64;
    u16 UInt16 u64 of_u64;
    u32 UInt32 u64 of_u64;
    u64 UInt64 u64 of_u64;
    f32 Float32 f32 of_f32;
    f64 Float64 f64 of_f64;
}

impl sealed::Sealed for bool {}

impl Element for bool {
    const DTYPE: DType = DType::Bool;
    type Stored = u8;

    #[inline(always)]
    fn to_stored(self) -> u8 {
        self.into()
    }

    #[inline(always)]
    fn of_stored(stored: u8) -> bool {
        stored != 0
    }

    #[inline(always)]
    fn cast<T: Element>(self) -> T {
        T::of_u64(self.into())
    }

    #[inline(always)]
    fn of_i64(value: i64) -> bool {
        value != 0
    }

    #[inline(always)]
    fn of_u64(value: u64) -> bool {
        value != 0
    }

    #[inline(always)]
    fn of_f32(value: f32) -> bool {
        value != 0.0
    }

    #[inline(always)]
    fn of_f64(value: f64) -> bool {
        value != 0.0
    }

    #[inline(always)]
    fn of_complex(value: Complex64) -> bool {
        value != Complex64::default()
    }
}

macro_rules! impl_element_for_complex {
    ($($type:ident $dtype:ident $part:ident;)*) => {
        $(impl sealed::Sealed for $type {}

        impl Element for $type {
            const DTYPE: DType = DType::$dtype;
            type Stored = $type;

            #[inline(always)]
            fn to_stored(self) -> $type {
                self
            }

            #[inline(always)]
            fn of_stored(stored: $type) -> $type {
                stored
            }

            #[inline(always)]
            fn cast<T: Element>(self) -> T {
                T::of_complex(Complex64::new(self.re.into(), self.im.into()))
            }

            #[inline(always)]
            fn of_i64(value: i64) -> $type {
                $type::new(value as $part, 0.0)
            }

            #[inline(always)]
            fn of_u64(value: u64) -> $type {
                $type::new(value as $part, 0.0)
            }

            #[inline(always)]
            fn of_f32(value: f32) -> $type {
                $type::new(value.into(), 0.0)
            }

            #[inline(always)]
            fn of_f64(value: f64) -> $type {
                $type::new(value as $part, 0.0)
            }

            #[inline(always)]
            fn of_complex(value: Complex64) -> $type {
                $type::new(value.re as $part, value.im as $part)
            }
        })*
    };
}

impl_element_for_complex! {
    Complex32 Complex64 f32;
    Complex64 Complex128 f64;
}

/// One value with its type.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Scalar {
    dtype: DType,
    /// The in-memory representation, zero-padded.
    bytes: [u8; 16],
}

impl Scalar {
    /// Wraps a value.
    pub fn new<T: Element>(value: T) -> Scalar {
        let mut bytes = [0; 16];
        let stored = value.to_stored();
        let stored = bytemuck::bytes_of(&stored);
        bytes[..stored.len()].copy_from_slice(stored);
        Scalar { dtype: T::DTYPE, bytes }
    }

    /// The type.
    pub fn dtype(self) -> DType {
        self.dtype
    }

    /// The value, converted to `T` if it has another type.
    pub fn get<T: Element>(self) -> T {
        with_element!(self.dtype, U => {
            let stored = bytemuck::pod_read_unaligned::<<U as Element>::Stored>(&self.bytes[..size_of::<U>()]);
            Element::cast::<T>(<U as Element>::of_stored(stored))
        })
    }

    /// The value as another type.
    pub fn cast(self, dtype: DType) -> Scalar {
        with_element!(dtype, T => Scalar::new(self.get::<T>()))
    }
}

impl fmt::Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        with_element!(self.dtype, T => write!(f, "{}", self.get::<T>()))
    }
}

impl fmt::Debug for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} as {}", self.dtype)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_converted_as_numpy_does() {
        assert_eq!(Scalar::new(-1_i8).get::<u8>(), 255);
        assert_eq!(Scalar::new(2.9_f64).cast(DType::Int32), Scalar::new(2_i32));
        assert!(Scalar::new(0.5_f32).get::<bool>());
        assert_eq!(Scalar::new(true).get::<Complex64>(), Complex64::new(1.0, 0.0));
        assert_eq!(Scalar::new(Complex32::new(3.0, 4.0)).get::<i64>(), 3);
        assert_eq!(Scalar::new(u64::MAX).get::<u64>(), u64::MAX);
        assert_eq!(Scalar::new(i64::MIN + 1).get::<i64>(), i64::MIN + 1);
    }

    #[test]
    fn every_type_is_found_by_its_name() {
        for dtype in DType::ALL {
            assert_eq!(DType::named(dtype.name()), Some(dtype));
            assert_eq!(with_element!(dtype, T => <T as Element>::DTYPE), dtype);
        }
        assert_eq!(DType::named("float16"), None);
    }
}
