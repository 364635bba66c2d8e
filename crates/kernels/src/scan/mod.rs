//! Cumulative sums, products, minima and maxima along an axis.

use serde::{Deserialize, Serialize};

use crate::copy::{contiguous_slice, to_vec};
use crate::order::SortKey;
use crate::{Chunk, Complex32, Complex64, DType, Dims, Element, KernelError, Kind, with_element};

/// The operation of an inclusive scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Scan {
    /// The sum.
    Sum,
    /// The product.
    Prod,
    /// The smallest element.
    Min,
    /// The largest element.
    Max,
}

impl Scan {
    fn name(self) -> &'static str {
        match self {
            Scan::Sum => "a cumulative sum",
            Scan::Prod => "a cumulative product",
            Scan::Min => "a cumulative minimum",
            Scan::Max => "a cumulative maximum",
        }
    }

    /// The result's dtype. Sums and products widen integers and `bool` to `int64` or `uint64`; other dtypes are
    /// unchanged.
    ///
    /// # Errors
    /// For extremes of complex numbers.
    pub fn result(self, dtype: DType) -> Result<DType, KernelError> {
        match (self, dtype.kind()) {
            (Scan::Min | Scan::Max, Kind::Complex) => Err(KernelError::NoReduction { reduction: self.name(), dtype }),
            (Scan::Sum | Scan::Prod, Kind::Bool | Kind::Signed) => Ok(DType::Int64),
            (Scan::Sum | Scan::Prod, Kind::Unsigned) => Ok(DType::UInt64),
            _ => Ok(dtype),
        }
    }
}

/// Scans along an axis. `carry` is the carry: the last results of the previous block, with length 1 along the axis.
/// With `skips_nan`, NaN is ignored.
///
/// # Errors
/// If the axis does not exist, `carry` has the wrong shape, an integer sum or product overflows 64 bits, or a minimum
/// or maximum of complex numbers is requested.
pub fn scan(
    chunk: &Chunk,
    axis: usize,
    scan: Scan,
    skips_nan: bool,
    carry: Option<&Chunk>,
) -> Result<Chunk, KernelError> {
    match scan.result(chunk.dtype())? {
        result if matches!(scan, Scan::Min | Scan::Max) => {
            with_element!(result, T => extremes::<T>(chunk, axis, scan == Scan::Max, skips_nan, carry))
        }
        DType::Int64 => totals::<i64>(chunk, axis, scan, skips_nan, carry),
        DType::UInt64 => totals::<u64>(chunk, axis, scan, skips_nan, carry),
        DType::Float32 => totals::<f32>(chunk, axis, scan, skips_nan, carry),
        DType::Float64 => totals::<f64>(chunk, axis, scan, skips_nan, carry),
        DType::Complex64 => totals::<Complex32>(chunk, axis, scan, skips_nan, carry),
        _ => totals::<Complex64>(chunk, axis, scan, skips_nan, carry),
    }
}

/// The accumulator type of a sum or product. Each operation also returns an overflow flag.
trait ScanAccumulator: SortKey<Stored = Self> {
    const ONE: Self;

    fn add_checked(self, next: Self) -> (Self, bool);

    fn mul_checked(self, next: Self) -> (Self, bool);
}

macro_rules! total {
    ($($type:ident: $one:expr, $add:expr, $mul:expr;)*) => {
        $(impl ScanAccumulator for $type {
            const ONE: $type = $one;

            #[inline(always)]
            fn add_checked(self, next: $type) -> ($type, bool) {
                $add(self, next)
            }

            #[inline(always)]
            fn mul_checked(self, next: $type) -> ($type, bool) {
                $mul(self, next)
            }
        })*
    };
}

total! {
    i64: 1, i64::overflowing_add, i64::overflowing_mul;
    u64: 1, u64::overflowing_add, u64::overflowing_mul;
    f32: 1.0, |one, next| (one + next, false), |one, next| (one * next, false);
    f64: 1.0, |one, next| (one + next, false), |one, next| (one * next, false);
    Complex32: Complex32::ONE, |one, next| (one + next, false), |one, next| (one * next, false);
    Complex64: Complex64::ONE, |one, next| (one + next, false), |one, next| (one * next, false);
}

/// Sums or products.
fn totals<T: ScanAccumulator>(
    chunk: &Chunk,
    axis: usize,
    scan: Scan,
    skips_nan: bool,
    carry: Option<&Chunk>,
) -> Result<Chunk, KernelError> {
    let dense = chunk.to_contiguous();
    let mut elements: Vec<T> = with_element!(chunk.dtype(), U => {
        contiguous_slice::<U>(&dense)?.iter().map(|element| Element::cast::<T>(<U as Element>::of_stored(*element))).collect()
    });
    let is_sum = scan == Scan::Sum;
    if skips_nan {
        // Replace NaN by the identity.
        let identity = if is_sum { T::default() } else { T::ONE };
        elements.iter_mut().filter(|element| T::is_nan(**element)).for_each(|element| *element = identity);
    }
    let mut has_overflow = false;
    let scanned = scan_with::<T>(chunk.shape(), axis, elements, carry, |previous, next| {
        let (result, overflowed) = if is_sum { previous.add_checked(next) } else { previous.mul_checked(next) };
        has_overflow |= overflowed;
        result
    })?;
    if has_overflow { Err(KernelError::Overflow(scan.name())) } else { Ok(scanned) }
}

/// Smallest or largest elements.
fn extremes<T: SortKey>(
    chunk: &Chunk,
    axis: usize,
    is_max: bool,
    skips_nan: bool,
    carry: Option<&Chunk>,
) -> Result<Chunk, KernelError> {
    scan_with::<T>(chunk.shape(), axis, to_vec::<T>(chunk)?, carry, |previous, next| {
        let keeps_first = match (T::is_nan(previous), T::is_nan(next)) {
            (false, false) => previous == next || (T::key(previous) > T::key(next)) == is_max,
            (is_first_nan, _) => is_first_nan != skips_nan,
        };
        if keeps_first { previous } else { next }
    })
}

/// Scans along an axis with a binary operation.
fn scan_with<T: Element>(
    shape: &[usize],
    axis: usize,
    mut elements: Vec<T::Stored>,
    carry: Option<&Chunk>,
    mut operation: impl FnMut(T::Stored, T::Stored) -> T::Stored,
) -> Result<Chunk, KernelError> {
    let len = *shape.get(axis).ok_or(KernelError::Axis { axis, axes: shape.len() })?;
    let carry = carry.map(Chunk::to_contiguous);
    let mut carry_shape: Dims = shape.into();
    carry_shape[axis] = 1;
    if let Some(invalid) = carry.as_ref().filter(|carry| carry.shape() != carry_shape.as_slice()) {
        let message = format!("the carry of a scan must have the shape {carry_shape:?}, not {:?}", invalid.shape());
        return Err(KernelError::Argument(message));
    }
    let carry = carry.as_ref().map(contiguous_slice::<T>).transpose()?;
    // Each index of the axis covers `width` contiguous elements.
    let width = shape[axis + 1..].iter().product::<usize>();
    if elements.is_empty() {
        return Chunk::new::<T>(shape, elements);
    }
    for (block_index, block) in elements.chunks_mut(len * width).enumerate() {
        if let Some(carry) = carry {
            for (element, carry) in block.iter_mut().zip(&carry[block_index * width..(block_index + 1) * width]) {
                *element = operation(*carry, *element);
            }
        }
        if width == 1 {
            let mut last = block[0];
            for element in &mut block[1..] {
                last = operation(last, *element);
                *element = last;
            }
            continue;
        }
        for index in 1..len {
            let (scanned, rest) = block.split_at_mut(index * width);
            for (element, last) in rest[..width].iter_mut().zip(&scanned[(index - 1) * width..]) {
                *element = operation(*last, *element);
            }
        }
    }
    Chunk::new::<T>(shape, elements)
}

#[cfg(test)]
mod scan_tests;
