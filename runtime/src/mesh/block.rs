//! The wire format of blocks (encoded values): a header with the lengths, the raw bytes, and a checksum.
//!
//! Only headers are postcard-encoded. Small blocks are coalesced into one write; large buffers are written and read
//! without intermediate copies.

use std::io;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use crc32fast::Hasher;
use futures::io::BufReader;
use futures::{AsyncBufRead, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_core::ids::TaskId;

use crate::message;
use crate::value::Encoded;

/// The largest header in bytes. It bounds the number of buffers of a block, and of tasks of a request.
const HEADER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The number of bytes that are checked, written or read at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// The largest buffer in bytes that is coalesced with others into one write.
const SMALL_BYTES: usize = 32 * 1024;

/// The number of bytes that are read ahead, for headers and small parts.
const READ_AHEAD: usize = 64 * 1024;

/// The number of bytes after which a transfer yields to other tasks: about a millisecond on a fast stream.
const YIELD_BYTES: usize = 1024 * 1024;

/// The lengths of a block's parts in bytes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BlockShape {
    head: u64,
    pub(crate) buffers: Vec<u64>,
}

impl BlockShape {
    pub(crate) fn of(value: &Encoded) -> BlockShape {
        let buffers = value.buffers.iter().map(|buffer| buffer.len() as u64).collect();
        BlockShape { head: value.head.len() as u64, buffers }
    }

    /// Fails if the block is larger than the limit.
    pub(crate) fn check(&self, bytes_max: u64) -> io::Result<()> {
        let is_within = self.nbytes().is_some_and(|nbytes| nbytes <= bytes_max);
        if is_within { Ok(()) } else { Err(invalid_data("a block is larger than the limit")) }
    }

    fn nbytes(&self) -> Option<u64> {
        self.buffers.iter().try_fold(self.head, |checksum, &length| checksum.checked_add(length))
    }
}

/// The response for one task of a request. Responses are in request order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BlockHeader {
    pub(crate) task: TaskId,
    /// The lengths of the block that follows; `None` if there is none.
    pub(crate) shape: Option<BlockShape>,
}

/// A received block.
pub(crate) enum ReceivedBlock {
    Valid(Encoded),
    /// The checksum does not match the bytes. The next block can still be read.
    Corrupt,
}

/// A stream of headers and blocks, with a stall timeout on each operation.
pub(crate) struct BlockStream<S> {
    io: BufReader<S>,
    /// The write buffer, which coalesces small parts.
    write_buffer: Vec<u8>,
    /// A reusable buffer for headers.
    header: Vec<u8>,
    /// The number of bytes since the last yield.
    bytes_since_yield: usize,
    /// False if checksums are disabled, and sent as 0.
    has_checksums: bool,
    stall_timeout: Duration,
}

impl<S: AsyncRead + AsyncWrite + Unpin> BlockStream<S> {
    pub(crate) fn new(io: S, stall_timeout: Duration) -> BlockStream<S> {
        let io = BufReader::with_capacity(READ_AHEAD, io);
        BlockStream {
            io,
            write_buffer: Vec::new(),
            header: Vec::new(),
            bytes_since_yield: 0,
            has_checksums: true,
            stall_timeout,
        }
    }

    /// Disables checksums. The underlying stream must detect corruption itself, and the peer must disable them too.
    pub(crate) fn without_checksums(self) -> BlockStream<S> {
        BlockStream { has_checksums: false, ..self }
    }

    /// The underlying stream.
    pub(crate) fn io_mut(&mut self) -> &mut S {
        self.io.get_mut()
    }

    /// Buffers a header for writing.
    pub(crate) async fn write_header(&mut self, header: &impl Serialize) -> io::Result<()> {
        self.header.clear();
        message::append(header, &mut self.header).map_err(io::Error::other)?;
        if self.header.len() > HEADER_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the header is too large"));
        }
        self.write_buffer.extend_from_slice(&(self.header.len() as u32).to_le_bytes());
        self.write_buffer.extend_from_slice(&self.header);
        self.write_if_full().await
    }

    /// Adds the bytes of a block, which follow the header with their lengths.
    pub(crate) async fn write_block(&mut self, value: &Encoded) -> io::Result<()> {
        let mut crc = Hasher::new();
        for part in std::iter::once(&value.head).chain(&value.buffers) {
            if part.len() <= SMALL_BYTES {
                self.update_checksum(&mut crc, part);
                self.write_buffer.extend_from_slice(part);
                self.write_if_full().await?;
                continue;
            }
            self.write_out().await?;
            for chunk in part.chunks(CHUNK_BYTES) {
                // Checksum each chunk just before writing it, while it is in the CPU cache.
                self.update_checksum(&mut crc, chunk);
                with_stall_timeout(self.stall_timeout, self.io.write_all(chunk)).await?;
                self.yield_periodically(chunk.len()).await;
            }
        }
        self.write_buffer.extend_from_slice(&crc.finalize().to_le_bytes());
        self.write_if_full().await
    }

    /// Adds bytes to the checksum of their block.
    fn update_checksum(&self, crc: &mut Hasher, bytes: &[u8]) {
        if self.has_checksums {
            crc.update(bytes);
        }
    }

    /// Writes the buffered bytes, and flushes the underlying stream.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.write_out().await?;
        with_stall_timeout(self.stall_timeout, self.io.flush()).await
    }

    async fn write_if_full(&mut self) -> io::Result<()> {
        if self.write_buffer.len() >= CHUNK_BYTES { self.write_out().await } else { Ok(()) }
    }

    /// Writes the buffered bytes without flushing the underlying stream.
    pub(crate) async fn write_out(&mut self) -> io::Result<()> {
        if !self.write_buffer.is_empty() {
            with_stall_timeout(self.stall_timeout, self.io.write_all(&self.write_buffer)).await?;
            self.yield_periodically(self.write_buffer.len()).await;
            self.write_buffer.clear();
        }
        Ok(())
    }

    /// Counts transferred bytes, and yields to other tasks periodically. A fast stream is always ready, so the transfer
    /// would otherwise never yield.
    async fn yield_periodically(&mut self, nbytes: usize) {
        self.bytes_since_yield += nbytes;
        if self.bytes_since_yield >= YIELD_BYTES {
            self.bytes_since_yield = 0;
            tokio::task::yield_now().await;
        }
    }

    /// Writes a single-byte message. The write buffer must be empty.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) async fn write_byte(&mut self, byte: u8) -> io::Result<()> {
        with_stall_timeout(self.stall_timeout, self.io.write_all(&[byte])).await
    }

    /// Reads what [`write_byte`](BlockStream::write_byte) wrote.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) async fn read_byte(&mut self) -> io::Result<u8> {
        let mut byte = [0];
        with_stall_timeout(self.stall_timeout, self.io.read_exact(&mut byte)).await?;
        Ok(byte[0])
    }

    /// Waits without a timeout until the stream is readable. Returns false if the peer has closed it.
    pub(crate) async fn wait(&mut self) -> io::Result<bool> {
        let readable = std::future::poll_fn(|cx| {
            std::pin::Pin::new(&mut self.io).poll_fill_buf(cx).map(|filled| filled.map(|bytes| !bytes.is_empty()))
        });
        readable.await
    }

    pub(crate) async fn read_header<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut length = [0; 4];
        with_stall_timeout(self.stall_timeout, self.io.read_exact(&mut length)).await?;
        let length = u32::from_le_bytes(length) as usize;
        if length > HEADER_BYTES_MAX {
            return Err(invalid_data("a header is too large"));
        }
        self.header.resize(length, 0);
        with_stall_timeout(self.stall_timeout, self.io.read_exact(&mut self.header)).await?;
        let header = postcard::from_bytes(&self.header);
        if length > READ_AHEAD {
            // An idle stream does not keep the memory of a large header.
            self.header = Vec::new();
        }
        header.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Reads the bytes of a block with these lengths.
    pub(crate) async fn read_block(&mut self, shape: &BlockShape, bytes_max: u64) -> io::Result<ReceivedBlock> {
        shape.check(bytes_max)?;
        let mut crc = Hasher::new();
        let head = self.read_part(shape.head, &mut crc).await?;
        let mut buffers = Vec::with_capacity(shape.buffers.len());
        for &length in &shape.buffers {
            buffers.push(self.read_part(length, &mut crc).await?);
        }
        let mut checksum = [0; 4];
        with_stall_timeout(self.stall_timeout, self.io.read_exact(&mut checksum)).await?;
        let is_valid = crc.finalize() == u32::from_le_bytes(checksum);
        Ok(if is_valid { ReceivedBlock::Valid(Encoded { head, buffers }) } else { ReceivedBlock::Corrupt })
    }

    async fn read_part(&mut self, length: u64, crc: &mut Hasher) -> io::Result<Bytes> {
        let length = usize::try_from(length).map_err(|_| invalid_data("a block is larger than memory"))?;
        let mut part: Vec<u8> = Vec::new();
        part.try_reserve_exact(length)?;
        #[cfg(target_os = "linux")]
        super::huge_pages::advise(&mut part);
        while part.len() < length {
            // Zero one chunk at a time: it is then in the CPU cache when it is filled, and a claimed length alone
            // commits no memory.
            let filled = part.len();
            part.resize(length.min(filled + CHUNK_BYTES), 0);
            let chunk = &mut part[filled..];
            with_stall_timeout(self.stall_timeout, self.io.read_exact(chunk)).await?;
            self.update_checksum(crc, chunk);
            self.yield_periodically(chunk.len()).await;
        }
        Ok(Bytes::from(part))
    }
}

pub(crate) fn invalid_data(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Awaits an I/O operation, and fails if it does not complete within `stall_timeout`.
pub(crate) async fn with_stall_timeout<T>(
    stall_timeout: Duration,
    operation: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let mut operation = std::pin::pin!(operation);
    // Most operations only copy some bytes, which takes less time than reading the clock.
    if let Poll::Ready(outcome) = futures::poll!(&mut operation) {
        return outcome;
    }
    tokio::time::timeout(stall_timeout, operation).await.unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("the transfer stalled for {} s", stall_timeout.as_secs())))
    })
}

#[cfg(test)]
#[path = "block_tests.rs"]
mod tests;
