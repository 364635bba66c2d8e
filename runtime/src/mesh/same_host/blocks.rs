//! Zero-copy block transfer over a Unix socket.
//!
//! Each block starts with the shared memory locations of its large buffers, and the file descriptors of that memory.
//! The remaining buffers follow inline, as on any block stream. A buffer already in shared memory is not copied.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::FileSocket;
use crate::mesh::block::{BlockShape, ReceivedBlock, invalid_data};
use crate::mesh::bulk_io::{Blocks, BulkIo};
use crate::value::Encoded;
use crate::value::shared::{self, SharedWriter};

/// The largest number of files that come with a block.
const FILES_MAX: usize = 32;

/// The maximum number of bytes of a block that are copied into shared memory. The peer waits during the copy, and would
/// time out on a long one.
const COPIED_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The location of a buffer in shared memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "BufferPlace")]
pub(crate) struct BufferLocation {
    /// The index of the buffer in its block.
    buffer: u32,
    /// The index of the file descriptor among those sent with the block.
    file: u32,
    offset: u64,
}

/// The buffers of a block that go in shared memory.
#[derive(Default)]
struct SharedBuffers {
    files: Vec<Arc<File>>,
    locations: Vec<BufferLocation>,
}

impl SharedBuffers {
    /// Locates the buffers of at least `bytes_min` bytes in shared memory, copying them there if needed. May be slow.
    fn of(buffers: &[Bytes], bytes_min: u64) -> SharedBuffers {
        let large = (0..).zip(buffers).filter(|(_, buffer)| buffer.len() as u64 >= bytes_min);
        let large: Vec<_> = large.map(|(index, buffer)| (index, buffer, shared::shared_location(buffer))).collect();
        let mut used: HashMap<*const File, u64> = HashMap::new();
        for (_, buffer, location) in &large {
            if let Some(location) = location {
                *used.entry(Arc::as_ptr(&location.file)).or_default() += buffer.len() as u64;
            }
        }
        let mut shared_buffers = SharedBuffers::default();
        let mut copied = Vec::new();
        let mut copied_nbytes = 0;
        for (index, buffer, location) in large {
            // The peer keeps the entire segment mapped, so do not share one of which it needs only a small part.
            let location = location.filter(|location| used[&Arc::as_ptr(&location.file)] >= location.memory_nbytes / 2);
            let location = location.filter(|location| location.seal().is_ok());
            let file_and_offset =
                location.and_then(|location| Some((shared_buffers.file_index(&location.file)?, location.offset)));
            if let Some((file, offset)) = file_and_offset {
                shared_buffers.locations.push(BufferLocation { buffer: index, file, offset });
            } else if copied_nbytes + buffer.len() as u64 <= COPIED_BYTES_MAX {
                copied_nbytes += buffer.len() as u64;
                copied.push((index, buffer));
            }
        }
        if !copied.is_empty()
            && let Err(error) = shared_buffers.copy(&copied)
        {
            tracing::debug!(%error, "shared memory is unavailable; sending the buffers inline");
        }
        shared_buffers
    }

    /// The index of a file; `None` at the limit. One index is reserved for copied buffers.
    fn file_index(&mut self, file: &Arc<File>) -> Option<u32> {
        if let Some(index) = self.files.iter().position(|existing| Arc::ptr_eq(existing, file)) {
            return Some(index as u32);
        }
        let has_capacity = self.files.len() + 1 < FILES_MAX;
        has_capacity.then(|| {
            self.files.push(Arc::clone(file));
            self.files.len() as u32 - 1
        })
    }

    fn copy(&mut self, buffers: &[(u32, &Bytes)]) -> io::Result<()> {
        let mut writer = SharedWriter::for_at_least(buffers.iter().map(|(_, bytes)| bytes.len()).sum())?;
        let file = self.files.len() as u32;
        let mut locations = Vec::with_capacity(buffers.len());
        for &(buffer, bytes) in buffers {
            locations.push(BufferLocation { buffer, file, offset: writer.append_buffer(bytes)? });
        }
        self.files.push(Arc::new(writer.seal()?));
        self.locations.append(&mut locations);
        Ok(())
    }
}

fn socket(blocks: &mut Blocks) -> io::Result<&mut FileSocket> {
    match blocks.io_mut() {
        BulkIo::Host(socket) => Ok(socket),
        BulkIo::Mesh(_) | BulkIo::Direct(_) => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Writes a block. Buffers of at least `bytes_min` bytes are passed in shared memory.
pub(crate) async fn write_block(blocks: &mut Blocks, value: &Encoded, bytes_min: u64) -> io::Result<()> {
    if value.buffers.iter().all(|buffer| (buffer.len() as u64) < bytes_min) {
        blocks.write_header(&(0_u32, Vec::<BufferLocation>::new())).await?;
        return blocks.write_block(value).await;
    }
    let buffers = value.buffers.clone();
    let locating = tokio::task::spawn_blocking(move || SharedBuffers::of(&buffers, bytes_min));
    let shared_buffers = locating.await.map_err(io::Error::other)?;
    blocks.write_header(&(shared_buffers.files.len() as u32, &shared_buffers.locations)).await?;
    // Each file descriptor is sent with one byte of its own.
    blocks.write_out().await?;
    for file in shared_buffers.files {
        socket(blocks)?.send_next(file);
        blocks.write_byte(0).await?;
    }
    let mut inline = value.clone();
    for location in &shared_buffers.locations {
        inline.buffers[location.buffer as usize] = Bytes::new();
    }
    blocks.write_block(&inline).await
}

/// Reads a block with these lengths that [`write_block`] wrote.
pub(crate) async fn read_block(blocks: &mut Blocks, shape: &BlockShape, bytes_max: u64) -> io::Result<ReceivedBlock> {
    shape.check(bytes_max)?;
    let (files, locations): (u32, Vec<BufferLocation>) = blocks.read_header().await?;
    if files as usize > FILES_MAX || locations.is_empty() && files > 0 {
        return Err(invalid_data("too many file descriptors with a block"));
    }
    if locations.is_empty() {
        return blocks.read_block(shape, bytes_max).await;
    }
    let mut mappings = Vec::with_capacity(files as usize);
    for _ in 0..files {
        blocks.read_byte().await?;
        let file = socket(blocks)?.take_file().ok_or_else(|| invalid_data("a file descriptor is missing"))?;
        // At least half of each segment belongs to the block.
        let mapping = tokio::task::spawn_blocking(move || shared::open(file, bytes_max.saturating_mul(2)));
        mappings.push(mapping.await.map_err(io::Error::other)??);
    }
    let mut inline = shape.clone();
    let mut buffers = Vec::with_capacity(locations.len());
    for BufferLocation { buffer, file, offset } in locations {
        let buffer = buffer as usize;
        let length = inline.buffers.get_mut(buffer).map(std::mem::take);
        let bytes = length.and_then(|length| checked_slice(mappings.get(file as usize)?, offset, length));
        buffers.push((buffer, bytes.ok_or_else(|| invalid_data("a shared buffer has an invalid location"))?));
    }
    let mut received = blocks.read_block(&inline, bytes_max).await?;
    if let ReceivedBlock::Valid(value) = &mut received {
        for (buffer, bytes) in buffers {
            value.buffers[buffer] = bytes;
        }
    }
    Ok(received)
}

/// A slice of a mapping; `None` if it is out of bounds.
fn checked_slice(mapping: &Bytes, offset: u64, length: u64) -> Option<Bytes> {
    let (start, end) = (usize::try_from(offset).ok()?, usize::try_from(offset.checked_add(length)?).ok()?);
    (end <= mapping.len()).then(|| mapping.slice(start..end))
}

#[cfg(test)]
#[path = "blocks_tests.rs"]
mod tests;
