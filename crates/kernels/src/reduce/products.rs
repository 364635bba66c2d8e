//! Accumulators for `prod`.

use std::ops::MulAssign;

use bytemuck::{Pod, cast_slice};
use smallvec::SmallVec;

use super::fold::{Accumulator, TileSpan, column};
use crate::ops::{Prefetcher, SimdLevel};
use crate::{Chunk, Element, KernelError};

/// Products of inexact numbers.
pub(super) struct Products<T>(Vec<T>);

impl<T: Element> Products<T> {
    pub(super) fn new(len: usize) -> Products<T> {
        Products(vec![T::of_u64(1); len])
    }
}

impl<T: Element<Stored = T> + Pod + MulAssign> Accumulator for Products<T> {
    fn fold_cols(&mut self, prefetcher: &mut Prefetcher<'_>, values: &[u8], span: &TileSpan) {
        prefetcher.prefetch_all(span.rows * span.cols);
        for (row, values) in cast_slice::<u8, T>(values).chunks_exact(span.cols).enumerate() {
            let product = &mut self.0[span.offset + row * span.row_step];
            values.iter().for_each(|value| *product *= *value);
        }
    }

    fn fold_rows(&mut self, simd: SimdLevel, values: &[u8], span: &TileSpan) {
        let products = &mut self.0[span.offset..span.offset + span.cols];
        let values = cast_slice::<u8, T>(values);
        simd.run(
            #[inline(always)]
            || {
                for values in values.chunks_exact(span.cols) {
                    products.iter_mut().zip(values).for_each(|(product, value)| *product *= *value);
                }
            },
        );
    }

    fn merge_partial(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let others = column::<T>(chunks, 0, self.0.len())?;
        self.0.iter_mut().zip(others.iter()).for_each(|(product, other)| *product *= *other);
        Ok(1)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _element_counts: &Chunk) -> Result<SmallVec<Chunk, 3>, KernelError> {
        Ok(SmallVec::from([Chunk::new::<T>(shape, self.0)?]))
    }
}

/// Integer products, as magnitudes and signs. Sign 0 marks an overflow. A later factor of 0 still yields 0, so the
/// order of the blocks does not matter.
pub(super) struct IntegerProducts {
    magnitudes: Vec<u64>,
    signs: Vec<i8>,
    is_signed: bool,
}

impl IntegerProducts {
    pub(super) fn new(len: usize, is_signed: bool) -> IntegerProducts {
        IntegerProducts { magnitudes: vec![1; len], signs: vec![1; len], is_signed }
    }

    fn multiply_at(&mut self, offset: usize, magnitude: u64, sign: i8) {
        let product = self.magnitudes[offset].checked_mul(magnitude);
        (self.magnitudes[offset], self.signs[offset]) = match product {
            Some(0) => (0, 1),
            Some(product) => (product, self.signs[offset] * sign),
            None => (u64::MAX, 0),
        };
    }

    fn multiply_by_value(&mut self, offset: usize, value: i64) {
        let is_negative = self.is_signed && value < 0;
        let magnitude = if is_negative { value.unsigned_abs() } else { value as u64 };
        self.multiply_at(offset, magnitude, if is_negative { -1 } else { 1 });
    }
}

/// The product with this magnitude and sign; `None` if it overflowed.
pub(super) fn value(magnitude: u64, sign: i8) -> Option<i128> {
    (sign != 0).then(|| i128::from(magnitude) * i128::from(sign))
}

impl Accumulator for IntegerProducts {
    fn fold_cols(&mut self, prefetcher: &mut Prefetcher<'_>, values: &[u8], span: &TileSpan) {
        prefetcher.prefetch_all(span.rows * span.cols);
        for (row, values) in cast_slice::<u8, i64>(values).chunks_exact(span.cols).enumerate() {
            values.iter().for_each(|value| self.multiply_by_value(span.offset + row * span.row_step, *value));
        }
    }

    fn fold_rows(&mut self, _simd: SimdLevel, values: &[u8], span: &TileSpan) {
        for values in cast_slice::<u8, i64>(values).chunks_exact(span.cols) {
            values.iter().enumerate().for_each(|(col, value)| self.multiply_by_value(span.offset + col, *value));
        }
    }

    fn merge_partial(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError> {
        let (magnitudes, signs) =
            (column::<u64>(chunks, 0, self.magnitudes.len())?, column::<i8>(chunks, 1, self.signs.len())?);
        for (offset, (magnitude, sign)) in magnitudes.iter().zip(signs.iter()).enumerate() {
            self.multiply_at(offset, *magnitude, sign.signum());
        }
        Ok(2)
    }

    fn chunks(self: Box<Self>, shape: &[usize], _element_counts: &Chunk) -> Result<SmallVec<Chunk, 3>, KernelError> {
        Ok(SmallVec::from([Chunk::new::<u64>(shape, self.magnitudes)?, Chunk::new::<i8>(shape, self.signs)?]))
    }
}
