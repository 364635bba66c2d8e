//! Elementwise loops for integer dtypes. Sums and products wrap around.

use super::{Loop, Prefetcher, scalar_loop, simd_loop};
use crate::{DType, Op};

pub(super) fn find_loop(op: Op, dtype: DType) -> Option<Loop> {
    match dtype {
        DType::Int8 => signed_i8(op),
        DType::Int16 => signed_i16(op),
        DType::Int32 => signed_i32(op),
        DType::Int64 => signed_i64(op),
        DType::UInt8 => unsigned_u8(op),
        DType::UInt16 => unsigned_u16(op),
        DType::UInt32 => unsigned_u32(op),
        DType::UInt64 => unsigned_u64(op),
        _ => None,
    }
}

/// Operations that depend on signedness.
macro_rules! sign_dependent_loop {
    ($op:expr, $Int:ident, $Bits:ident) => {
        match $op {
            Op::Min => simd_loop!(|a: $Int, b: $Int| a.min(b)),
            Op::Max => simd_loop!(|a: $Int, b: $Int| a.max(b)),
            Op::Lt => simd_loop!(|a: $Int, b: $Int| u8::from(a < b)),
            Op::Le => simd_loop!(|a: $Int, b: $Int| u8::from(a <= b)),
            Op::Shr => simd_loop!(|a: $Int, b: $Int| {
                let bit_width = $Int::BITS as $Bits;
                if (b as $Bits) < bit_width {
                    a >> (b as $Bits)
                } else {
                    a >> (bit_width / 2) >> (bit_width / 2 - 1) >> 1
                }
            }),
            _ => return None,
        }
    };
}

macro_rules! unsigned {
    ($($name:ident $Int:ident;)*) => {
        $(fn $name(op: Op) -> Option<Loop> {
            Some(match op {
                Op::Add => simd_loop!(|a: $Int, b: $Int| a.wrapping_add(b)),
                Op::Sub => simd_loop!(|a: $Int, b: $Int| a.wrapping_sub(b)),
                Op::Mul => simd_loop!(|a: $Int, b: $Int| a.wrapping_mul(b)),
                Op::Neg => simd_loop!(|a: $Int| a.wrapping_neg()),
                Op::And => simd_loop!(|a: $Int, b: $Int| a & b),
                Op::Or => simd_loop!(|a: $Int, b: $Int| a | b),
                Op::Xor => simd_loop!(|a: $Int, b: $Int| a ^ b),
                Op::Not => simd_loop!(|a: $Int| !a),
                Op::Shl => simd_loop!(|a: $Int, b: $Int| if b < $Int::BITS as $Int { a << b } else { 0 }),
                Op::Eq => simd_loop!(|a: $Int, b: $Int| u8::from(a == b)),
                Op::Ne => simd_loop!(|a: $Int, b: $Int| u8::from(a != b)),
                Op::FloorDiv => scalar_loop!(|a: $Int, b: $Int| a.checked_div(b).unwrap_or(0)),
                Op::Rem => scalar_loop!(|a: $Int, b: $Int| a.checked_rem(b).unwrap_or(0)),
                Op::Pow => scalar_loop!(|a: $Int, b: $Int| power(a, b.into(), 1, $Int::wrapping_mul)),
                Op::Sign => simd_loop!(|a: $Int| a.min(1)),
                _ => sign_dependent_loop!(op, $Int, $Int),
            })
        })*
    };
}

unsigned! {
    unsigned_u8 u8;
    unsigned_u16 u16;
    unsigned_u32 u32;
    unsigned_u64 u64;
}

macro_rules! signed {
    ($($name:ident $Int:ident $Bits:ident;)*) => {
        $(fn $name(op: Op) -> Option<Loop> {
            Some(match op {
                Op::FloorDiv => scalar_loop!(|a: $Int, b: $Int| if b == 0 {
                    0
                } else {
                    let quotient = a.wrapping_div(b);
                    let remainder = a.wrapping_rem(b);
                    quotient.wrapping_sub((remainder != 0 && (remainder < 0) != (b < 0)).into())
                }),
                Op::Rem => scalar_loop!(|a: $Int, b: $Int| if b == 0 {
                    0
                } else {
                    let remainder = a.wrapping_rem(b);
                    if remainder != 0 && (remainder < 0) != (b < 0) { remainder + b } else { remainder }
                }),
                Op::Pow => scalar_loop!(|a: $Int, b: $Int| match (a, u64::try_from(b)) {
                    (_, Ok(exponent)) => power(a, exponent, 1, $Int::wrapping_mul),
                    (1, Err(_)) => 1,
                    (-1, Err(_)) => 1 - 2 * (b & 1),
                    (_, Err(_)) => 0,
                }),
                Op::Abs => simd_loop!(|a: $Int| a.wrapping_abs()),
                Op::Sign => simd_loop!(|a: $Int| a.signum()),
                _ => sign_dependent_loop!(op, $Int, $Bits),
            })
        })*
    };
}

signed! {
    signed_i8 i8 u8;
    signed_i16 i16 u16;
    signed_i32 i32 u32;
    signed_i64 i64 u64;
}

/// `base` to the power of `exponent`, by squaring.
#[inline(always)]
pub(super) fn power<T: Copy>(mut base: T, mut exponent: u64, one: T, multiply: impl Fn(T, T) -> T) -> T {
    let mut product = one;
    while exponent > 0 {
        if exponent & 1 == 1 {
            product = multiply(product, base);
        }
        base = multiply(base, base);
        exponent >>= 1;
    }
    product
}
