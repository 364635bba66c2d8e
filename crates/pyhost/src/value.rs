//! A serialized Python value: a list of opaque buffers ("pieces"), transferred inline or through shared memory.

use std::borrow::Borrow;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_runtime::value::Buffer;
use starling_runtime::value::shared::{self, SharedLocation, SharedWriter};

use crate::error::HostError;
use crate::frame::{take, take_u32, take_u64};
use crate::inputs::InputIdentity;

/// From this size on, a value goes through shared memory and not through the socket.
pub(crate) const SHARED_BYTES_MIN: usize = 256 * 1024;
/// The maximum number of bytes sent inline so that the other buffers can be passed in their existing shared memory.
const INLINE_BYTES_MAX: usize = 1024 * 1024;
/// The largest size of a value that shares a frame with others.
const SMALL_BYTES_MAX: usize = 4 * 1024;
/// The largest number of values that share a frame.
pub(crate) const BATCH_LEN_MAX: usize = 1024;
/// A special offset: the buffer is inline in the frame's body.
const IN_BODY: u64 = u64::MAX;

/// A pickle and its out-of-band buffers. Clones share the buffers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PyValue {
    pieces: Vec<Buffer>,
    #[serde(skip)]
    pub(crate) identity: InputIdentity,
}

impl PyValue {
    fn new(pieces: Vec<Buffer>) -> PyValue {
        PyValue { pieces, identity: InputIdentity::default() }
    }

    /// Reads the value that is the rest of a frame's body.
    pub(crate) fn read(body: Bytes, descriptor: Option<OwnedFd>) -> Result<PyValue, HostError> {
        PyValue::read_from(body, descriptor.map(|descriptor| shared::open(descriptor.into(), u64::MAX)).transpose()?)
    }

    /// As [`PyValue::read`], with the bytes of the frame's shared memory.
    pub(crate) fn read_from(mut body: Bytes, memory: Option<Bytes>) -> Result<PyValue, HostError> {
        let count = take_u32(&mut body)? as usize;
        let mut lengths = take(&mut body, count.saturating_mul(8))?;
        let mut offsets = take(&mut body, if memory.is_some() { count * 8 } else { 0 })?;
        let mut pieces = Vec::with_capacity(count);
        for _ in 0..count {
            let length = take_u64(&mut lengths)? as usize;
            let offset = if memory.is_some() { take_u64(&mut offsets)? } else { IN_BODY };
            pieces.push(Buffer(match memory.as_ref().filter(|_| offset != IN_BODY) {
                Some(memory) => slice_piece(memory, offset as usize, length)?,
                None => take(&mut body, length)?,
            }));
        }
        Ok(PyValue::new(pieces))
    }

    /// A value with a single buffer.
    pub(crate) fn of(piece: Bytes) -> PyValue {
        PyValue::new(vec![Buffer(piece)])
    }

    pub(crate) fn pieces(&self) -> &[Buffer] {
        &self.pieces
    }

    /// Inserts a buffer at this position.
    pub(crate) fn insert_piece(&mut self, index: usize, piece: Bytes) {
        self.pieces.insert(index, Buffer(piece));
    }

    /// Removes the last buffer, and returns it as a value.
    pub(crate) fn split_off_last(&mut self) -> PyValue {
        PyValue::new(self.pieces.pop().into_iter().collect())
    }

    /// The value's only buffer, if it is small enough to be batched with other values in one frame.
    pub(crate) fn as_small(&self) -> Option<&Buffer> {
        match &self.pieces[..] {
            [piece] if piece.len() <= SMALL_BYTES_MAX => Some(piece),
            _ => None,
        }
    }

    /// Splits a multi-part value, whose first buffer lists the number of buffers in each part.
    pub(crate) fn into_parts(self) -> Result<Vec<PyValue>, HostError> {
        let mut pieces = self.pieces.into_iter();
        let mut counts = pieces.next().unwrap_or_default().0;
        let mut parts = Vec::with_capacity(counts.len() / 4);
        while !counts.is_empty() {
            let count = take_u32(&mut counts)? as usize;
            let pieces: Vec<Buffer> = pieces.by_ref().take(count).collect();
            if pieces.len() < count {
                return Err(HostError::Protocol("a multi-part output with missing buffers".to_owned()));
            }
            parts.push(PyValue::new(pieces));
        }
        Ok(parts)
    }

    /// The fingerprint of a multi-part value: the buffer after those of the parts, if there is one.
    pub(crate) fn fingerprint_of_parts(&self) -> Option<u64> {
        let (counts, pieces) = self.pieces.split_first()?;
        let count: usize = counts.as_chunks::<4>().0.iter().map(|count| u32::from_le_bytes(*count) as usize).sum();
        Some(u64::from_le_bytes(*pieces.get(count)?.first_chunk()?))
    }

    /// The total size in bytes.
    pub(crate) fn nbytes(&self) -> usize {
        self.pieces.iter().map(|piece| piece.len()).sum()
    }

    /// The same value, which [`PyValue::write`] need not copy to shared memory. Unchanged if that cannot be had.
    pub(crate) fn into_shared(self) -> PyValue {
        if self.nbytes() < SHARED_BYTES_MIN || self.locate_in_shared().is_some() || !shared::can_map() {
            return self;
        }
        let Ok((file, offsets)) = self.copy_to_shared() else { return self };
        let Ok(memory) = shared::open(file, u64::MAX) else { return self };
        let slice = |(piece, offset): (&Buffer, u64)| match offset {
            IN_BODY => Buffer::default(),
            _ => Buffer(memory.slice(offset as usize..offset as usize + piece.len())),
        };
        PyValue::new(self.pieces.iter().zip(offsets).map(slice).collect())
    }

    /// Appends the value to a frame's body. Returns the shared memory that has to go with the frame.
    pub(crate) fn write(&self, body: &mut Vec<u8>) -> io::Result<Option<OwnedFd>> {
        self.write_with(body, |location| location.seal().and_then(|()| location.file.try_clone()))
    }

    /// As [`PyValue::write`], for a task of this worker. The shared memory can be reused afterwards.
    pub(crate) fn write_input(&self, body: &mut Vec<u8>) -> io::Result<Option<OwnedFd>> {
        self.write_with(body, SharedLocation::file_for_task)
    }

    fn write_with(
        &self,
        body: &mut Vec<u8>,
        file_of: fn(&SharedLocation) -> io::Result<File>,
    ) -> io::Result<Option<OwnedFd>> {
        if self.nbytes() < SHARED_BYTES_MIN {
            write_pieces(&self.pieces, body);
            return Ok(None);
        }
        write_lengths(&self.pieces, body);
        let (memory, offsets) = match self.locate_in_shared() {
            Some((location, offsets)) if let Ok(memory) = file_of(&location) => (memory, offsets),
            _ => match self.copy_to_shared() {
                // `ulimit -f` applies to shared memory, too.
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                    self.pieces.iter().for_each(|piece| body.extend_from_slice(piece));
                    return Ok(None);
                }
                copied => copied?,
            },
        };
        offsets.iter().for_each(|offset| body.extend_from_slice(&offset.to_le_bytes()));
        let rest = self.pieces.iter().zip(offsets).filter(|(_, offset)| *offset == IN_BODY);
        rest.for_each(|(piece, _)| body.extend_from_slice(piece));
        Ok(Some(memory.into()))
    }

    /// Zero-copy: the shared memory of the largest buffer, and each buffer's offset. `None` if too much lies outside
    /// it.
    fn locate_in_shared(&self) -> Option<(SharedLocation, Vec<u64>)> {
        let largest = self.pieces.iter().max_by_key(|piece| piece.len())?;
        let memory = shared::shared_location(&largest.0)?;
        let mut inline_bytes = 0;
        let offset = |piece: &Buffer| match shared::shared_location(&piece.0) {
            Some(location) if Arc::ptr_eq(&location.file, &memory.file) => location.offset,
            _ => {
                inline_bytes += piece.len();
                IN_BODY
            }
        };
        let offsets = self.pieces.iter().map(offset).collect();
        (inline_bytes <= INLINE_BYTES_MAX).then_some((memory, offsets))
    }

    /// Copies all buffers to new shared memory, and returns it with their offsets.
    fn copy_to_shared(&self) -> io::Result<(File, Vec<u64>)> {
        let mut memory = SharedWriter::for_at_least(self.nbytes())?;
        // An empty buffer would get an offset past the end of the memory.
        let append = |piece: &Buffer| if piece.is_empty() { Ok(IN_BODY) } else { memory.append_buffer(piece) };
        let offsets = self.pieces.iter().map(append).collect::<io::Result<_>>()?;
        Ok((memory.seal()?, offsets))
    }
}

/// Appends a value with these buffers to a frame's body, without shared memory.
pub(crate) fn write_pieces(pieces: &[impl Borrow<Buffer>], body: &mut Vec<u8>) {
    write_lengths(pieces, body);
    pieces.iter().for_each(|piece| body.extend_from_slice(piece.borrow()));
}

fn write_lengths(pieces: &[impl Borrow<Buffer>], body: &mut Vec<u8>) {
    body.extend_from_slice(&(pieces.len() as u32).to_le_bytes());
    for piece in pieces {
        body.extend_from_slice(&(piece.borrow().len() as u64).to_le_bytes());
    }
}

fn slice_piece(memory: &Bytes, offset: usize, length: usize) -> Result<Bytes, HostError> {
    match offset.checked_add(length) {
        Some(end) if end <= memory.len() => Ok(memory.slice(offset..end)),
        _ => Err(HostError::Protocol("a value with less shared memory than it needs".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn value(nbytes: usize) -> PyValue {
        PyValue::new(vec![vec![1; 10].into(), vec![2; nbytes].into(), Buffer::default()])
    }

    fn round_trip(value: &PyValue) -> PyValue {
        let mut body = Vec::new();
        let descriptor = value.write(&mut body).unwrap();
        PyValue::read(body.into(), descriptor).unwrap()
    }

    #[test]
    fn a_small_value_round_trips() {
        assert_eq!(round_trip(&value(100)), value(100));
    }

    #[test]
    fn a_large_value_round_trips() {
        assert_eq!(round_trip(&value(1 << 20)), value(1 << 20));
    }

    #[test]
    fn a_large_value_is_not_in_the_body() {
        let mut body = Vec::new();
        value(1 << 20).write(&mut body).unwrap();
        assert_eq!(body.len(), 4 + 2 * 3 * 8);
    }

    /// True if the value's large buffer would be passed to a process without copying.
    fn is_zero_copy(value: &PyValue) -> bool {
        let inode = |file: &File| file.metadata().unwrap().ino();
        let sent = File::from(value.write(&mut Vec::new()).unwrap().unwrap());
        assert_eq!(round_trip(value), *value);
        inode(&sent) == inode(&shared::shared_location(&value.pieces[1].0).unwrap().file)
    }

    #[test]
    fn a_slice_of_shared_memory_is_zero_copy_and_small_buffers_are_inline() {
        let large = round_trip(&value(4 << 20)).pieces[1].0.slice(1 << 20..2 << 20);
        assert!(is_zero_copy(&PyValue::new(vec![vec![3; 100].into(), Buffer(large)])));
    }

    #[test]
    fn a_value_that_was_moved_to_shared_memory_is_zero_copy() {
        let moved = value(1 << 20).into_shared();
        assert_eq!(moved, value(1 << 20));
        assert!(is_zero_copy(&moved));
    }

    #[test]
    fn large_buffers_from_two_regions_are_copied_into_one() {
        let pieces = [2 << 20, 3 << 20].map(|nbytes| round_trip(&value(nbytes)).pieces[1].clone());
        assert!(!is_zero_copy(&PyValue::new(pieces.into())));
    }

    #[test]
    fn an_out_of_bounds_buffer_is_refused() {
        let mut body = Vec::new();
        let descriptor = value(1 << 20).write(&mut body).unwrap();
        // The offset of the large buffer.
        body[4 + 4 * 8] += 1;
        assert!(matches!(PyValue::read(body.into(), descriptor), Err(HostError::Protocol(_))));
    }

    fn in_parts(counts: [u32; 2]) -> PyValue {
        let counts = counts.map(u32::to_le_bytes).concat();
        PyValue::new(vec![counts.into(), vec![1].into(), vec![2].into(), vec![3].into()])
    }

    #[test]
    fn each_part_has_its_own_buffers() {
        let parts = in_parts([1, 2]).into_parts().unwrap();
        assert_eq!(parts.iter().map(|part| part.pieces.len()).collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn parts_with_missing_buffers_are_refused() {
        assert!(matches!(in_parts([1, 3]).into_parts(), Err(HostError::Protocol(_))));
    }

    #[test]
    fn a_truncated_value_is_refused() {
        let mut body = Vec::new();
        value(100).write(&mut body).unwrap();
        body.pop();
        assert!(matches!(PyValue::read(body.into(), None), Err(HostError::Protocol(_))));
    }
}
