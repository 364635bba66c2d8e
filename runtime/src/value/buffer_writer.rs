//! Builds a [`Buffer`] incrementally in shared memory, so that other workers on the host can read it without copying.

use std::io::{self, Write};

use super::Buffer;
use super::shared::SharedWriter;

/// The number of bytes that are buffered before moving to shared memory. A smaller result stays on the heap.
const BUFFERED_BYTES_MAX: usize = 256 * 1024;

impl Buffer {
    /// A buffer of the bytes that `write` writes. Workers on the same host read a large one in place, while the buffer
    /// of a `Vec` is copied for them.
    ///
    /// ```
    /// # use starling_runtime::value::Buffer;
    /// let buffer = Buffer::written(|out| write!(out, "{} birds", 3))?;
    /// assert_eq!(*buffer, *b"3 birds");
    /// # Ok::<(), std::io::Error>(())
    /// ```
    ///
    /// # Errors
    /// Those of `write`, and if there is no memory.
    pub fn written<E: From<io::Error>>(write: impl FnOnce(&mut dyn Write) -> Result<(), E>) -> Result<Buffer, E> {
        let mut writer = BufferWriter { is_heap_only: crate::os::is_portable(), ..BufferWriter::default() };
        write(&mut writer)?;
        Ok(writer.finish()?)
    }
}

#[derive(Default)]
struct BufferWriter {
    /// Set once the buffer is large, if shared memory is available.
    shared_writer: Option<SharedWriter>,
    /// The bytes that follow those in `shared_writer`.
    buffered: Vec<u8>,
    /// True if shared memory is unavailable or exhausted.
    is_heap_only: bool,
}

impl BufferWriter {
    /// Writes the gathered bytes and `bytes` to shared memory. After an error, `bytes` are not written.
    fn write_shared(&mut self, bytes: &[u8]) -> io::Result<()> {
        let shared_writer = match &mut self.shared_writer {
            Some(shared_writer) => shared_writer,
            none => none.insert(SharedWriter::create()?),
        };
        shared_writer.append(&self.buffered)?;
        self.buffered.clear();
        shared_writer.append(bytes)
    }

    fn move_to_heap(&mut self, error: &io::Error) -> io::Result<()> {
        tracing::debug!(%error, "a buffer is not shared with other processes");
        self.is_heap_only = true;
        if let Some(shared_writer) = self.shared_writer.take() {
            let pending = std::mem::replace(&mut self.buffered, shared_writer.copy_to_heap()?);
            self.buffered.extend_from_slice(&pending);
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<Buffer> {
        if self.shared_writer.is_some()
            && let Err(error) = self.write_shared(&[])
        {
            self.move_to_heap(&error)?;
        }
        match self.shared_writer {
            Some(shared_writer) => Ok(Buffer(shared_writer.finish()?)),
            None => Ok(self.buffered.into()),
        }
    }
}

impl Write for BufferWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_heap_only && self.buffered.len() + bytes.len() > BUFFERED_BYTES_MAX {
            match self.write_shared(bytes) {
                Ok(()) => return Ok(bytes.len()),
                Err(error) => self.move_to_heap(&error)?,
            }
        }
        self.buffered.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(count: usize) -> Vec<u8> {
        (0..count).map(|index| (index / 251) as u8).collect()
    }

    #[test]
    fn a_large_buffer_has_all_bytes_in_order_whatever_the_sizes_of_the_writes() {
        let data = numbers(2_000_000);
        for size in [1000, BUFFERED_BYTES_MAX - 1, BUFFERED_BYTES_MAX + 1] {
            let buffer = Buffer::written(|out| data.chunks(size).try_for_each(|chunk| out.write_all(chunk))).unwrap();
            assert!(*buffer == *data, "in writes of {size}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn only_a_large_buffer_lies_in_shared_memory() {
        let is_shared = |nbytes| {
            let buffer = Buffer::written(|out| out.write_all(&numbers(nbytes))).unwrap();
            crate::value::shared::shared_location(&buffer.0).is_some()
        };
        assert_eq!((is_shared(BUFFERED_BYTES_MAX), is_shared(BUFFERED_BYTES_MAX + 1)), (false, true));
    }

    #[test]
    fn a_buffer_is_complete_after_shared_memory_runs_out() {
        let data = numbers(BUFFERED_BYTES_MAX * 3);
        let mut writer = BufferWriter::default();
        let (shared, private) = data.split_at(BUFFERED_BYTES_MAX * 2);
        writer.write_all(shared).unwrap();
        writer.move_to_heap(&io::ErrorKind::StorageFull.into()).unwrap();
        writer.write_all(private).unwrap();
        assert!(*writer.finish().unwrap() == *data);
    }

    #[test]
    fn the_callback_error_is_returned() {
        let failed = Buffer::written(|_| Err(io::Error::other("no bytes")));
        assert_eq!(failed.unwrap_err().to_string(), "no bytes");
    }
}
