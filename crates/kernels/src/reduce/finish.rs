//! Finalization: converts the partial state of a reduction to its result.

use std::borrow::Cow;

use bytemuck::cast_slice_mut;

use super::fold::column;
use super::{Fold, Partial, Reduction, extremes, products};
use crate::ops::{Prefetcher, cast, quotient};
use crate::{Chunk, Complex64, DType, Element, KernelError, Kind, with_element};

/// The result of a reduction of elements of type `dtype`.
///
/// # Errors
/// If the input was empty and the reduction has no identity, or an integer overflows.
pub(super) fn finish(reduction: Reduction, dtype: DType, partial: &Partial) -> Result<Chunk, KernelError> {
    let first = partial.0.first().ok_or(KernelError::Program("a partial result has no parts"))?;
    let state = PartialState { chunks: &partial.0, shape: first.shape(), to: reduction.result(dtype)? };
    match reduction.fold {
        Fold::Sum | Fold::Prod if !dtype.is_inexact() => state.integers(reduction),
        Fold::Sum | Fold::Prod | Fold::CountNonzero => state.cast_result(first),
        Fold::Any | Fold::All => {
            // `any` counts true elements, and `all` false ones.
            let counts = state.column::<i64>(0)?;
            let is_any = reduction.fold == Fold::Any;
            state.values::<bool>(counts.iter().map(|count| u8::from((*count != 0) == is_any)).collect())
        }
        Fold::Min | Fold::Max => {
            let counts = state.column::<i64>(1)?;
            if !counts.contains(&0) {
                return state.cast_result(first);
            }
            // An empty group yields NaN, as long as another group has elements.
            if dtype.kind() != Kind::Float || counts.iter().all(|count| *count == 0) {
                return Err(KernelError::Empty(reduction.name()));
            }
            let values = state.column::<f64>(0)?;
            let values = values.iter().zip(counts.iter());
            state.values::<f64>(values.map(|(value, count)| if *count == 0 { f64::NAN } else { *value }).collect())
        }
        Fold::ArgMin | Fold::ArgMax => {
            let indices = state.column::<i64>(1)?;
            if indices.contains(&extremes::NO_INDEX) {
                return Err(KernelError::Empty(reduction.name()));
            }
            state.values::<i64>(indices.into_owned())
        }
        Fold::Mean if dtype.kind() == Kind::Complex => {
            let (sums, counts) = (state.column::<Complex64>(0)?, state.column::<i64>(1)?);
            // NumPy divides by a complex count, so one infinite component turns the other into NaN.
            let means = sums.iter().zip(counts.iter()).map(|(sum, count)| quotient(*sum, (*count as f64).into()));
            state.values::<Complex64>(means.collect())
        }
        Fold::Mean => {
            let (sums, counts) = (state.column::<f64>(0)?, state.column::<i64>(1)?);
            state.values::<f64>(sums.iter().zip(counts.iter()).map(|(sum, count)| sum / *count as f64).collect())
        }
        Fold::Var { correction } | Fold::Std { correction } => {
            let counts = state.column::<i64>(2)?;
            let mut variances = match dtype.kind() {
                Kind::Complex => state.column::<Complex64>(1)?.iter().map(|squares| squares.re + squares.im).collect(),
                _ => state.column::<f64>(1)?.into_owned(),
            };
            for (variance, count) in variances.iter_mut().zip(counts.iter()) {
                *variance /= (*count as f64 - correction).max(0.0);
            }
            if let Fold::Std { .. } = reduction.fold {
                variances.iter_mut().for_each(|variance| *variance = variance.sqrt());
            }
            state.values::<f64>(variances)
        }
    }
}

struct PartialState<'a> {
    chunks: &'a [Chunk],
    shape: &'a [usize],
    /// The type of the result.
    to: DType,
}

impl PartialState<'_> {
    fn column<T: Element>(&self, at: usize) -> Result<Cow<'_, [T::Stored]>, KernelError> {
        column::<T>(self.chunks, at, self.shape.iter().product())
    }

    /// Builds the result from these values.
    fn values<T: Element>(&self, values: Vec<T::Stored>) -> Result<Chunk, KernelError> {
        self.cast_result(&Chunk::new::<T>(self.shape, values)?)
    }

    fn cast_result(&self, chunk: &Chunk) -> Result<Chunk, KernelError> {
        if chunk.dtype() == self.to {
            return Ok(chunk.clone());
        }
        let from = chunk.to_bytes();
        with_element!(self.to, T => {
            let mut values = vec![<T as Element>::Stored::default(); chunk.len()];
            if !from.is_empty() {
                cast(chunk.dtype(), self.to)(&mut Prefetcher::new(0), cast_slice_mut(&mut values), [&from; 3]);
            }
            Chunk::new::<T>(self.shape, values)
        })
    }

    /// The sums or products of integers, if all fit into 64 bits.
    fn integers(&self, reduction: Reduction) -> Result<Chunk, KernelError> {
        let values: Vec<Option<i128>> = if reduction.fold == Fold::Sum {
            let (high, low) = (self.column::<i64>(0)?, self.column::<i64>(1)?);
            high.iter().zip(low.iter()).map(|(high, low)| Some((i128::from(*high) << 32) + i128::from(*low))).collect()
        } else {
            let (magnitudes, signs) = (self.column::<u64>(0)?, self.column::<i8>(1)?);
            magnitudes.iter().zip(signs.iter()).map(|(magnitude, sign)| products::value(*magnitude, *sign)).collect()
        };
        let overflow = || KernelError::Overflow(reduction.name());
        let values = values.into_iter();
        if self.to == DType::UInt64 {
            let converted = values.map(|value| u64::try_from(value?).ok()).collect::<Option<_>>();
            return Chunk::new::<u64>(self.shape, converted.ok_or_else(overflow)?);
        }
        let converted = values.map(|value| i64::try_from(value?).ok()).collect::<Option<_>>();
        Chunk::new::<i64>(self.shape, converted.ok_or_else(overflow)?)
    }
}
