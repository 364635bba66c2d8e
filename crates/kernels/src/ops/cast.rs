//! Loops that cast between dtypes.

use num_complex::{Complex32, Complex64};

use super::{Loop, Prefetcher, scalar_unary, simd_unary};
use crate::{DType, Element, with_element};

/// The loop that converts elements.
pub(crate) fn cast(from: DType, to: DType) -> Loop {
    // An integer cast yields the same bits for a signed and an unsigned target.
    let to = if from.is_inexact() { to } else { unsigned(to) };
    match from {
        DType::Bool | DType::UInt8 => integer_cast_loop::<u8>(to),
        DType::UInt16 => integer_cast_loop::<u16>(to),
        DType::UInt32 => integer_cast_loop::<u32>(to),
        DType::UInt64 => integer_cast_loop::<u64>(to),
        DType::Int8 => integer_cast_loop::<i8>(to),
        DType::Int16 => integer_cast_loop::<i16>(to),
        DType::Int32 => integer_cast_loop::<i32>(to),
        DType::Int64 => integer_cast_loop::<i64>(to),
        DType::Float32 => with_element!(to, T => convert::<f32, T> as Loop),
        DType::Float64 => with_element!(to, T => convert::<f64, T> as Loop),
        DType::Complex64 => with_element!(to, T => convert_complex::<Complex32, T> as Loop),
        DType::Complex128 => with_element!(to, T => convert_complex::<Complex64, T> as Loop),
    }
}

/// The unsigned integer dtype of the same size. Other dtypes are returned unchanged.
pub(crate) fn unsigned(dtype: DType) -> DType {
    match dtype {
        DType::Int8 => DType::UInt8,
        DType::Int16 => DType::UInt16,
        DType::Int32 => DType::UInt32,
        DType::Int64 => DType::UInt64,
        other => other,
    }
}

fn integer_cast_loop<T: Element>(to: DType) -> Loop {
    match to {
        DType::Bool => convert::<T, bool>,
        DType::UInt8 => convert::<T, u8>,
        DType::UInt16 => convert::<T, u16>,
        DType::UInt32 => convert::<T, u32>,
        DType::Float32 => convert::<T, f32>,
        DType::Float64 => convert::<T, f64>,
        DType::Complex64 => convert_complex::<T, Complex32>,
        DType::Complex128 => convert_complex::<T, Complex64>,
        _ => convert::<T, u64>,
    }
}

fn convert<T: Element, U: Element>(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, _, _]: [&[u8]; 3]) {
    simd_unary(
        prefetcher,
        out,
        a,
        #[inline(always)]
        |a: T::Stored| T::of_stored(a).cast::<U>().to_stored(),
    );
}

/// Complex casts are rare, so they are not compiled per instruction set.
fn convert_complex<T: Element, U: Element>(prefetcher: &mut Prefetcher<'_>, out: &mut [u8], [a, _, _]: [&[u8]; 3]) {
    scalar_unary(prefetcher, out, a, |a: T::Stored| T::of_stored(a).cast::<U>().to_stored());
}
