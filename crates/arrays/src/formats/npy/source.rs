//! Reads a region from an `.npy` file.

use std::iter::repeat_n;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_files::plain::{FoundFile, OpenFile, is_url};
use starling_kernels::{Chunk, DType, Dims};
use starling_runtime::executor::stop_if_cancelled;

use super::header::{Header, PREFIX_LEN, header_range};
use super::runs::{Runs, runs};
use crate::error::ArrayError;
use crate::formats::errors::{as_chunk, file_error};
use crate::grid::{Grid, Spans};
use crate::sizes::{auto_grid_aligned, auto_len};

/// An array in an `.npy` file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NpySource {
    file: FoundFile,
    pub(crate) dtype: DType,
    pub(crate) shape: Dims,
    /// True if the byte order is not the native one.
    is_swapped: bool,
    /// True for Fortran order.
    is_fortran: bool,
    /// The byte offset of the first element.
    start: u64,
}

impl NpySource {
    /// Reads the header of a file.
    pub(crate) fn open(file: FoundFile) -> Result<NpySource, ArrayError> {
        let invalid = |reason: String| file_error(file.path(), reason);
        let nbytes = file.nbytes();
        let truncated = |expected: u64| {
            invalid(format!("the file has {nbytes} bytes, and its header declares {expected}: copy it again in full"))
        };
        if nbytes < PREFIX_LEN as u64 {
            return Err(truncated(PREFIX_LEN as u64));
        }
        let open_file = file.open()?;
        let mut prefix = [0; PREFIX_LEN];
        open_file.read_at(0, &mut prefix)?;
        let header_bytes = header_range(&prefix).map_err(invalid)?;
        let start = header_bytes.end as u64;
        if nbytes < start {
            return Err(truncated(start));
        }
        let mut header = vec![0; header_bytes.len()];
        open_file.read_at(header_bytes.start as u64, &mut header)?;
        let Header { dtype, is_swapped, is_fortran, shape } = Header::parse(&header).map_err(invalid)?;
        let size = shape.iter().try_fold(dtype.nbytes() as u64, |size, len| size.checked_mul(*len as u64));
        let end = size.and_then(|size| size.checked_add(start)).unwrap_or(u64::MAX);
        if nbytes < end {
            return Err(truncated(end));
        }
        // An array without elements needs no bytes, but the strides of its other axes must not overflow.
        let span = shape.iter().try_fold(dtype.nbytes(), |span, len| span.checked_mul((*len).max(1)));
        if span.is_none_or(|span| isize::try_from(span).is_err()) {
            return Err(invalid(format!("the shape {shape:?} is too large, so the file is damaged: copy it again")));
        }
        drop(open_file);
        Ok(NpySource { file, dtype, shape, is_swapped, is_fortran, start })
    }

    /// The path or URL.
    pub(crate) fn path(&self) -> &str {
        self.file.path()
    }

    /// The default blocks, which are contiguous in the file as far as their size allows.
    pub(crate) fn grid(&self) -> Grid {
        let mut order: Vec<usize> = (0..self.shape.len()).collect();
        if self.is_fortran {
            order.reverse();
        }
        // Split the outermost axes, down to the first whose slices fit into a block.
        let mut inner = self.shape.iter().fold(1_usize, |count, len| count.saturating_mul(*len));
        let mut units = Dims::from_iter(repeat_n(0, self.shape.len()));
        for axis in order {
            inner /= self.shape[axis].max(1);
            units[axis] = 1;
            if inner <= auto_len(self.dtype) {
                break;
            }
        }
        auto_grid_aligned(&self.shape, self.dtype, &Grid::regular(&self.shape, &units))
    }

    /// Reads a non-empty region that is within bounds.
    pub(crate) fn read(&self, spans: &Spans) -> Result<Chunk, ArrayError> {
        if !self.is_fortran {
            return self.read_rows(&self.shape, spans);
        }
        // The file has the array with its axes in the other order.
        let shape: Dims = self.shape.iter().rev().copied().collect();
        let chunk = self.read_rows(&shape, &spans.iter().rev().copied().collect())?;
        let order: Dims = (0..shape.len()).rev().collect();
        chunk.permuted(&order).map_err(|error| file_error(self.path(), error.to_string()))
    }

    fn read_rows(&self, shape: &[usize], spans: &Spans) -> Result<Chunk, ArrayError> {
        let lens: Dims = spans.iter().map(|span| span.len).collect();
        let element_size = self.dtype.nbytes();
        let mut bytes = vec![0; lens.iter().product::<usize>() * element_size];
        let Runs { len, step, starts } = runs(shape, spans);
        let open_file = self.file.open()?;
        let mut reader = ReadAhead::new(&self.file, &open_file, (step * element_size) as u64);
        for (start, run) in starts.zip(bytes.chunks_exact_mut(len * element_size)) {
            reader.read(self.start + (start * element_size) as u64, run)?;
        }
        open_file.check()?;
        if self.is_swapped {
            swap_bytes(&mut bytes, self.dtype);
        }
        as_chunk(self.path(), self.dtype, &lens, Bytes::from(bytes))
    }
}

/// A read-ahead buffer. It coalesces short, nearby runs, since each read has a high fixed cost.
struct ReadAhead<'a> {
    file: &'a FoundFile,
    open: &'a OpenFile<'a>,
    /// The read-ahead size in bytes; 0 to read each run separately.
    read_ahead_bytes: u64,
    /// The file offset of `bytes`.
    start: u64,
    bytes: Vec<u8>,
}

impl<'a> ReadAhead<'a> {
    /// `step` is the distance of the runs in bytes.
    fn new(file: &'a FoundFile, open: &'a OpenFile<'a>, step: u64) -> ReadAhead<'a> {
        // A request to an object store costs as much as reading megabytes; a disk read as much as kilobytes.
        let read_ahead_bytes: u64 = if is_url(file.path()) { 8 << 20 } else { 1 << 20 };
        let read_ahead_bytes = if !file.has_ranges() {
            file.nbytes()
        } else if step <= read_ahead_bytes / 16 {
            read_ahead_bytes
        } else {
            0
        };
        ReadAhead { file, open, read_ahead_bytes, start: 0, bytes: Vec::new() }
    }

    fn read(&mut self, start: u64, run: &mut [u8]) -> Result<(), ArrayError> {
        let end = start + run.len() as u64;
        if run.len() as u64 >= self.read_ahead_bytes {
            stop_if_cancelled();
            return Ok(self.open.read_at(start, run)?);
        }
        if start < self.start || end > self.start + self.bytes.len() as u64 {
            stop_if_cancelled();
            let len = self.read_ahead_bytes.min(self.file.nbytes().saturating_sub(start)).max(run.len() as u64);
            self.bytes.resize(len as usize, 0);
            self.start = start;
            self.open.read_at(start, &mut self.bytes)?;
        }
        let from = (start - self.start) as usize;
        run.copy_from_slice(&self.bytes[from..from + run.len()]);
        Ok(())
    }
}

/// Swaps the byte order in place. The components of a complex number are swapped separately.
fn swap_bytes(bytes: &mut [u8], dtype: DType) {
    fn swap_words<const N: usize>(bytes: &mut [u8]) {
        bytes.as_chunks_mut::<N>().0.iter_mut().for_each(|number| number.reverse());
    }
    match dtype.part().nbytes() {
        2 => swap_words::<2>(bytes),
        4 => swap_words::<4>(bytes),
        8 => swap_words::<8>(bytes),
        _ => {}
    }
}
