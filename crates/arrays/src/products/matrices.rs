//! Single-threaded batched matrix multiplication of blocks.
//!
//! Large floating-point matrices use `faer` with the feature `linalg`, and `ndarray` without it. Integers, booleans and
//! small matrices use a naive loop.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use starling_kernels::{Chunk, Complex32, Complex64, Dims, Element, KernelError};

/// Up to this many multiplications, the naive loop beats the setup cost of an optimized kernel.
const NAIVE_MULTIPLICATIONS_MAX: usize = 512;

/// The tile of the right matrix that the naive loop keeps in the cache.
const CACHE_TILE: (usize, usize) = (64, 1024);

/// The roles of two blocks' axes in a batched matrix product.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ProductAxes {
    /// The axes of the left block: batch axes, then row axes, then contracted axes.
    pub(super) left: Dims,
    /// The axes of the right block: batch axes, then contracted axes, then column axes.
    pub(super) right: Dims,
    /// The number of batch axes.
    pub(super) stack: usize,
    /// The number of contracted axes.
    pub(super) summed: usize,
}

/// The sum of `partial_sum` and of the products of each pair of blocks. The result has this shape.
///
/// # Errors
/// If the blocks have incompatible shapes.
pub(super) fn sum_of_products<T: Multiply>(
    partial_sum: Option<&Chunk>,
    pairs: &[(&Chunk, &Chunk)],
    axes: &ProductAxes,
    shape: &[usize],
) -> Result<Chunk, KernelError> {
    let mismatch = || KernelError::Argument("the blocks of a product do not fit each other".to_owned());
    let mut sums = match partial_sum {
        Some(partial_sum) => partial_sum.to_contiguous().elements::<T>().ok_or_else(mismatch)?.to_vec(),
        None => vec![T::Stored::default(); shape.iter().product()],
    };
    for (left, right) in pairs {
        let (left, right) = (left.permuted(&axes.left)?, right.permuted(&axes.right)?);
        let rows = left.shape().len().saturating_sub(axes.stack + axes.summed);
        let (left, right) =
            (to_matrix_layout(left, axes.stack, rows), to_matrix_layout(right, axes.stack, axes.summed));
        let left = MatrixBatch::of::<T>(&left, axes.stack, rows)?;
        let right = MatrixBatch::of::<T>(&right, axes.stack, axes.summed)?;
        let ([count, rows, inner], [right_count, right_inner, columns]) = (left.lens, right.lens);
        if (count, inner) != (right_count, right_inner) || count * rows * columns != sums.len() {
            return Err(mismatch());
        }
        if sums.is_empty() || inner == 0 {
            continue;
        }
        for (matrix_index, sums) in sums.chunks_exact_mut(rows * columns).enumerate() {
            T::add_product(left.matrix(matrix_index), right.matrix(matrix_index), sums);
        }
    }
    Chunk::new::<T>(shape, sums)
}

/// The sum of blocks of the same shape.
///
/// # Errors
/// If their shapes or types differ.
pub(super) fn sum_of_blocks<T: Multiply>(blocks: &[&Chunk]) -> Result<Chunk, KernelError> {
    let Some((first, others)) = blocks.split_first() else { return Err(KernelError::Empty("a sum of blocks")) };
    let mismatch = || KernelError::Argument("the blocks of a sum do not fit each other".to_owned());
    let mut sums = first.to_contiguous().elements::<T>().ok_or_else(mismatch)?.to_vec();
    for other in others {
        let other = other.to_contiguous();
        let terms = other.elements::<T>().filter(|_| other.shape() == first.shape()).ok_or_else(mismatch)?;
        for (sum, term) in sums.iter_mut().zip(terms) {
            *sum = T::add_elements(*sum, *term);
        }
    }
    Chunk::new::<T>(first.shape(), sums)
}

/// A row-major matrix, or a column-major one if `is_transposed`.
#[derive(Clone, Copy)]
pub(crate) struct Matrix<'a, S> {
    /// The elements from the first one on.
    elements: &'a [S],
    rows: usize,
    columns: usize,
    /// The leading dimension: the stride between rows, or between columns if `is_transposed`.
    stride: usize,
    is_transposed: bool,
}

impl<S: Copy> Matrix<'_, S> {
    #[inline(always)]
    fn at(&self, row: usize, column: usize) -> S {
        self.elements[if self.is_transposed { column * self.stride + row } else { row * self.stride + column }]
    }

    /// The elements in row-major order, and the row stride.
    fn row_major_elements(&self) -> (Cow<'_, [S]>, usize) {
        if !self.is_transposed {
            return (Cow::Borrowed(self.elements), self.stride);
        }
        let rows = (0..self.rows).flat_map(|row| (0..self.columns).map(move |column| self.at(row, column)));
        (Cow::Owned(rows.collect()), self.columns)
    }
}

#[cfg(feature = "linalg")]
impl<'a, S> Matrix<'a, S> {
    /// The matrix in the form that `faer` takes.
    pub(crate) fn view(self) -> faer::MatRef<'a, S> {
        let Matrix { elements, rows, columns, stride, is_transposed } = self;
        if is_transposed {
            faer::MatRef::from_column_major_slice_with_stride(elements, rows, columns, stride)
        } else {
            faer::MatRef::from_row_major_slice_with_stride(elements, rows, columns, stride)
        }
    }
}

/// A strided batch of matrices.
pub(crate) struct MatrixBatch<'a, S> {
    /// The underlying buffer.
    elements: &'a [S],
    /// The position of the first element.
    offset: usize,
    /// The number of matrices, of rows and of columns.
    lens: [usize; 3],
    /// The strides of the matrices, rows and columns.
    strides: [isize; 3],
}

/// The chunk in a layout that [`MatrixBatch::of`] accepts. Copies only if necessary.
pub(crate) fn to_matrix_layout(chunk: Chunk, stack: usize, rows: usize) -> Chunk {
    if matrix_strides(&chunk, stack, rows).is_some() { chunk } else { chunk.to_contiguous() }
}

impl<'a, S> MatrixBatch<'a, S> {
    /// Views a chunk as a batch: `stack` batch axes, then `rows` row axes, then the column axes.
    ///
    /// # Errors
    /// If the chunk has another dtype, or is not in the layout that [`to_matrix_layout`] returns.
    pub(crate) fn of<T: Element<Stored = S>>(
        chunk: &'a Chunk,
        stack: usize,
        rows: usize,
    ) -> Result<MatrixBatch<'a, S>, KernelError> {
        let mismatch =
            || KernelError::Argument(format!("a block of shape {:?} is not a stack of matrices", chunk.shape()));
        let [stack, rows, columns] = matrix_strides(chunk, stack, rows).ok_or_else(mismatch)?;
        Ok(MatrixBatch {
            elements: chunk.buffer::<T>()?,
            offset: chunk.offset(),
            lens: [stack.0, rows.0, columns.0],
            strides: [stack.1, rows.1, columns.1],
        })
    }

    /// The matrix at this index of the batch.
    pub(crate) fn matrix(&self, index: usize) -> Matrix<'a, S> {
        let [_, rows, columns] = self.lens;
        let start = self.offset.wrapping_add_signed(index as isize * self.strides[0]);
        let is_transposed = !is_row_major((rows, self.strides[1]), (columns, self.strides[2]));
        // The stride of a single row is arbitrary.
        let (lines, stride, len) =
            if is_transposed { (columns, self.strides[2], rows) } else { (rows, self.strides[1], columns) };
        let stride = if lines > 1 { stride.unsigned_abs() } else { len };
        Matrix { elements: self.elements.get(start..).unwrap_or_default(), rows, columns, stride, is_transposed }
    }
}

/// A length and a stride, in elements.
type LenStride = (usize, isize);

/// True if each row (or column) is contiguous, and they do not overlap.
fn is_row_major(lines: LenStride, elements: LenStride) -> bool {
    (elements.0 <= 1 || elements.1 == 1) && (lines.0 <= 1 || lines.1 >= elements.0 as isize)
}

/// The lengths and strides of the matrices, rows and columns; `None` if the chunk must be copied.
fn matrix_strides(chunk: &Chunk, stack: usize, rows: usize) -> Option<[LenStride; 3]> {
    let axes: Vec<LenStride> = chunk.shape().iter().copied().zip(chunk.strides().iter().copied()).collect();
    let (stack, matrix) = axes.split_at_checked(stack)?;
    let (rows, columns) = matrix.split_at_checked(rows)?;
    let (stack, rows, columns) = (coalesce_axes(stack)?, coalesce_axes(rows)?, coalesce_axes(columns)?);
    (is_row_major(rows, columns) || is_row_major(columns, rows)).then_some([stack, rows, columns])
}

/// Coalesces axes into one; `None` if they have no common stride.
fn coalesce_axes(axes: &[LenStride]) -> Option<LenStride> {
    if axes.iter().any(|axis| axis.0 == 0) {
        return Some((0, 1));
    }
    axes.iter().rev().filter(|axis| axis.0 != 1).try_fold((1, 1), |(len, stride), axis| match len {
        1 => Some(*axis),
        _ => (axis.1 == stride * len as isize).then_some((len * axis.0, stride)),
    })
}

/// An element type for matrix products. Integers wrap around, and booleans use *or* and *and*.
pub(super) trait Multiply: Element {
    fn add_elements(lhs: Self::Stored, rhs: Self::Stored) -> Self::Stored;
    fn multiply_elements(lhs: Self::Stored, rhs: Self::Stored) -> Self::Stored;

    /// Adds the product of two matrices to the row-major `sums`.
    fn add_product(left: Matrix<'_, Self::Stored>, right: Matrix<'_, Self::Stored>, sums: &mut [Self::Stored]) {
        add_product_naive::<Self>(left, right, sums);
    }
}

macro_rules! integers {
    ($($type:ident)*) => {
        $(impl Multiply for $type {
            #[inline(always)]
            fn add_elements(lhs: $type, rhs: $type) -> $type {
                lhs.wrapping_add(rhs)
            }

            #[inline(always)]
            fn multiply_elements(lhs: $type, rhs: $type) -> $type {
                lhs.wrapping_mul(rhs)
            }
        })*
    };
}

macro_rules! inexact {
    ($($type:ident)*) => {
        $(impl Multiply for $type {
            #[inline(always)]
            fn add_elements(lhs: $type, rhs: $type) -> $type {
                lhs + rhs
            }

            #[inline(always)]
            fn multiply_elements(lhs: $type, rhs: $type) -> $type {
                lhs * rhs
            }

            fn add_product(left: Matrix<'_, $type>, right: Matrix<'_, $type>, sums: &mut [$type]) {
                if left.rows.saturating_mul(left.columns).saturating_mul(right.columns) <= NAIVE_MULTIPLICATIONS_MAX {
                    add_product_naive::<$type>(left, right, sums);
                } else {
                    large::add_product(left, right, sums);
                }
            }
        })*
    };
}

integers! { i8 i16 i32 i64 u8 u16 u32 u64 }
inexact! { f32 f64 Complex32 Complex64 }

impl Multiply for bool {
    #[inline(always)]
    fn add_elements(lhs: u8, rhs: u8) -> u8 {
        lhs | rhs
    }

    #[inline(always)]
    fn multiply_elements(lhs: u8, rhs: u8) -> u8 {
        lhs & rhs
    }
}

fn add_product_naive<T: Multiply>(left: Matrix<'_, T::Stored>, right: Matrix<'_, T::Stored>, sums: &mut [T::Stored]) {
    let (elements, stride) = right.row_major_elements();
    for column in (0..right.columns).step_by(CACHE_TILE.1) {
        let columns = column..right.columns.min(column + CACHE_TILE.1);
        for first in (0..right.rows).step_by(CACHE_TILE.0) {
            for (row, sums) in sums.chunks_exact_mut(right.columns).enumerate() {
                let sums = &mut sums[columns.clone()];
                for inner in first..right.rows.min(first + CACHE_TILE.0) {
                    let factor = left.at(row, inner);
                    let terms = &elements[inner * stride..][columns.clone()];
                    for (sum, term) in sums.iter_mut().zip(terms) {
                        *sum = T::add_elements(*sum, T::multiply_elements(factor, *term));
                    }
                }
            }
        }
    }
}

#[cfg(feature = "linalg")]
mod large {
    use faer::linalg::matmul::matmul;
    use faer::traits::ComplexField;
    use faer::{Accum, MatMut, Par};
    use starling_kernels::Element;

    use super::Matrix;

    pub(super) fn add_product<T: Element + ComplexField>(left: Matrix<'_, T>, right: Matrix<'_, T>, sums: &mut [T]) {
        let sums = MatMut::from_row_major_slice_mut(sums, left.rows, right.columns);
        matmul(sums, Accum::Add, left.view(), right.view(), T::of_i64(1), Par::Seq);
    }
}

#[cfg(not(feature = "linalg"))]
mod large {
    use ndarray::linalg::general_mat_mul;
    use ndarray::{ArrayView2, ArrayViewMut2, LinalgScalar, ShapeBuilder, ShapeError};
    use starling_kernels::Element;

    use super::Matrix;

    pub(super) fn add_product<T: Element + LinalgScalar>(left: Matrix<'_, T>, right: Matrix<'_, T>, sums: &mut [T]) {
        let one = T::of_i64(1);
        let mut sums = ArrayViewMut2::from_shape((left.rows, right.columns), sums).unwrap_or_else(mismatch);
        general_mat_mul(one, &view(left), &view(right), one, &mut sums);
    }

    fn view<T>(matrix: Matrix<'_, T>) -> ArrayView2<'_, T> {
        let strides = if matrix.is_transposed { (1, matrix.stride) } else { (matrix.stride, 1) };
        let shape = (matrix.rows, matrix.columns).strides(strides);
        ArrayView2::from_shape(shape, matrix.elements).unwrap_or_else(mismatch)
    }

    fn mismatch<T>(error: ShapeError) -> T {
        unreachable!("a matrix has as many elements as its shape says: {error}")
    }
}
