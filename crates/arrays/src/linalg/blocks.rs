//! Conversions between blocks and `faer` matrices.

use std::sync::Arc;

use faer::MatRef;
use faer::traits::ComplexField;
use starling_kernels::{Chunk, DType, Element, KernelError};
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::value::Data;

use crate::block::AnyBlock;
use crate::error::BuildError;
use crate::products::matrices::{MatrixBatch, to_matrix_layout};
use crate::sorting::blocks::TaskError;

/// An element type that decompositions support.
pub(super) trait Field: Element<Stored = Self> + ComplexField {}

impl<T: Element<Stored = T> + ComplexField> Field for T {}

/// Runs `$body`, which returns a `Result<_, KernelError>`, with `$T` as the Rust type of the elements.
macro_rules! with_field {
    ($dtype:expr, $T:ident => $body:expr) => {
        match $dtype {
            starling_kernels::DType::Float32 => {
                type $T = f32;
                $body
            }
            starling_kernels::DType::Float64 => {
                type $T = f64;
                $body
            }
            starling_kernels::DType::Complex64 => {
                type $T = starling_kernels::Complex32;
                $body
            }
            starling_kernels::DType::Complex128 => {
                type $T = starling_kernels::Complex64;
                $body
            }
            found => Err(starling_kernels::KernelError::DType { expected: starling_kernels::DType::Float64, found }),
        }
    };
}

pub(super) use with_field;

/// Rejects integers and booleans, which decompositions do not support.
pub(super) fn check_dtype(found: DType) -> Result<(), BuildError> {
    if found.is_inexact() { Ok(()) } else { Err(BuildError::DType { expected: DType::Float64, found }) }
}

/// The machine epsilon of the dtype, or of its components if it is complex.
pub(super) fn machine_epsilon(dtype: DType) -> f64 {
    if dtype.part() == DType::Float32 { f32::EPSILON.into() } else { f64::EPSILON }
}

/// The chunk in a layout that [`matrix`] accepts. Copies only if necessary.
pub(super) fn to_matrix_chunk(chunk: &Chunk) -> Chunk {
    to_matrix_layout(chunk.clone(), 0, 1)
}

/// Views a two-dimensional chunk as a matrix.
pub(super) fn matrix<T: Field>(chunk: &Chunk) -> Result<MatRef<'_, T>, KernelError> {
    Ok(MatrixBatch::of::<T>(chunk, 0, 1)?.matrix(0).view())
}

/// Converts a matrix to a block, keeping `faer`'s column-major layout.
pub(super) fn block<T: Field>(matrix: MatRef<'_, T>) -> Result<AnyBlock, KernelError> {
    let (rows, columns) = matrix.shape();
    let mut elements = Vec::with_capacity(rows * columns);
    for column in matrix.col_iter() {
        match column.try_as_col_major() {
            Some(column) => elements.extend_from_slice(column.as_slice()),
            None => elements.extend(column.iter().copied()),
        }
    }
    Chunk::new::<T>(&[columns, rows], elements)?.permuted(&[1, 0]).map(AnyBlock)
}

/// One part of a task output that has several.
///
/// # Errors
/// If it is missing, or is not a `T`.
pub(super) fn part<T: Data>(parts: &Parts, part_index: usize) -> Result<Arc<T>, TaskError> {
    parts.get(part_index)?.ok_or_else(|| format!("part {part_index} of a decomposition is missing").into())
}

/// Extracts one block from an output with several parts.
#[task(crate = starling_runtime, json = false)]
pub(super) fn pick(parts: &Parts, number: usize) -> Result<AnyBlock, TaskError> {
    part::<AnyBlock>(parts, number).map(Arc::unwrap_or_clone)
}
