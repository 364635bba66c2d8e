//! Errors that name a file.

use bytes::Bytes;
use starling_files::plain::shown_url;
use starling_kernels::{Chunk, DType};

use crate::error::ArrayError;

/// An error about a file.
pub(crate) fn file_error(path: &str, reason: impl Into<String>) -> ArrayError {
    ArrayError::File { path: shown_url(path), reason: reason.into() }
}

/// Wraps bytes that were read from a file as a chunk.
pub(super) fn as_chunk(path: &str, dtype: DType, shape: &[usize], bytes: Bytes) -> Result<Chunk, ArrayError> {
    Chunk::of_bytes(dtype, shape, bytes).map_err(|error| file_error(path, error.to_string()))
}
