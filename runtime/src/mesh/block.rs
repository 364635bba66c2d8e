//! Blocks on a stream: a header with the lengths, the bytes as they are, then their checksum.
//!
//! Only headers are encoded by postcard. Many small blocks share a write; a large buffer is written from the memory
//! where it lies, and read into the memory where it stays.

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

/// The largest part in bytes that shares a write with others.
const SMALL_BYTES: usize = 32 * 1024;

/// The number of bytes that are read ahead, for headers and small parts.
const READ_AHEAD: usize = 64 * 1024;

/// The number of bytes after which other tasks of the thread get a turn: what a fast stream moves in a millisecond.
const TURN_BYTES: usize = 1024 * 1024;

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
        if is_within { Ok(()) } else { Err(invalid("a block is larger than the limit")) }
    }

    fn nbytes(&self) -> Option<u64> {
        self.buffers.iter().try_fold(self.head, |sum, &length| sum.checked_add(length))
    }
}

/// The answer for one task of a request. Answers come in the order of the request's tasks.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BlockHeader {
    pub(crate) task: TaskId,
    /// The lengths of the block that follows; `None` if there is none.
    pub(crate) shape: Option<BlockShape>,
}

/// A received block.
pub(crate) enum Received {
    Sound(Encoded),
    /// The checksum does not match the bytes. The next block can still be read.
    Damaged,
}

/// A stream of headers and blocks, on which each operation fails if it stands still for too long.
pub(crate) struct BlockStream<S> {
    io: BufReader<S>,
    /// Small parts that wait to be written together with others.
    out: Vec<u8>,
    /// The last header that was read or written, whose memory is used for the next.
    header: Vec<u8>,
    /// The number of bytes since other tasks last had a turn.
    turn_nbytes: usize,
    /// False if the checksum of every block is 0, and nobody computes it.
    has_checksums: bool,
    stall: Duration,
}

impl<S: AsyncRead + AsyncWrite + Unpin> BlockStream<S> {
    pub(crate) fn new(io: S, stall: Duration) -> BlockStream<S> {
        let io = BufReader::with_capacity(READ_AHEAD, io);
        BlockStream { io, out: Vec::new(), header: Vec::new(), turn_nbytes: 0, has_checksums: true, stall }
    }

    /// The same stream for blocks without checksums. The stream below has to notice every changed byte, and the peer has
    /// to do the same.
    pub(crate) fn without_checksums(self) -> BlockStream<S> {
        BlockStream { has_checksums: false, ..self }
    }

    /// The stream below.
    pub(crate) fn io_mut(&mut self) -> &mut S {
        self.io.get_mut()
    }

    /// Adds a header to the bytes that are to be written.
    pub(crate) async fn write_header(&mut self, header: &impl Serialize) -> io::Result<()> {
        self.header.clear();
        message::append(header, &mut self.header).map_err(io::Error::other)?;
        if self.header.len() > HEADER_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the header is too large"));
        }
        self.out.extend_from_slice(&(self.header.len() as u32).to_le_bytes());
        self.out.extend_from_slice(&self.header);
        self.write_if_much().await
    }

    /// Adds the bytes of a block, which follow the header with their lengths.
    pub(crate) async fn write_block(&mut self, value: &Encoded) -> io::Result<()> {
        let mut crc = Hasher::new();
        for part in std::iter::once(&value.head).chain(&value.buffers) {
            if part.len() <= SMALL_BYTES {
                self.add_to(&mut crc, part);
                self.out.extend_from_slice(part);
                self.write_if_much().await?;
                continue;
            }
            self.write_out().await?;
            for chunk in part.chunks(CHUNK_BYTES) {
                // A chunk is checked just before it is written, while it is in the processor's cache.
                self.add_to(&mut crc, chunk);
                within(self.stall, self.io.write_all(chunk)).await?;
                self.take_turns(chunk.len()).await;
            }
        }
        self.out.extend_from_slice(&crc.finalize().to_le_bytes());
        self.write_if_much().await
    }

    /// Adds bytes to the checksum of their block.
    fn add_to(&self, crc: &mut Hasher, bytes: &[u8]) {
        if self.has_checksums {
            crc.update(bytes);
        }
    }

    /// Writes all bytes that wait.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.write_out().await?;
        within(self.stall, self.io.flush()).await
    }

    async fn write_if_much(&mut self) -> io::Result<()> {
        if self.out.len() >= CHUNK_BYTES { self.write_out().await } else { Ok(()) }
    }

    /// Writes all bytes that wait, without telling the stream below to send them at once.
    pub(crate) async fn write_out(&mut self) -> io::Result<()> {
        if !self.out.is_empty() {
            within(self.stall, self.io.write_all(&self.out)).await?;
            self.take_turns(self.out.len()).await;
            self.out.clear();
        }
        Ok(())
    }

    /// Counts bytes that were read or written, and lets other tasks run now and then. A fast stream is always ready, so
    /// that nothing else interrupts the transfer.
    async fn take_turns(&mut self, nbytes: usize) {
        self.turn_nbytes += nbytes;
        if self.turn_nbytes >= TURN_BYTES {
            self.turn_nbytes = 0;
            tokio::task::yield_now().await;
        }
    }

    /// Writes a byte that is a message of its own. No other bytes may wait.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) async fn write_byte(&mut self, byte: u8) -> io::Result<()> {
        within(self.stall, self.io.write_all(&[byte])).await
    }

    /// Reads what [`write_byte`](BlockStream::write_byte) wrote.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) async fn read_byte(&mut self) -> io::Result<u8> {
        let mut byte = [0];
        within(self.stall, self.io.read_exact(&mut byte)).await?;
        Ok(byte[0])
    }

    /// Waits, for as long as it takes, until there is something to read. Returns false if the peer has closed the
    /// stream.
    pub(crate) async fn wait(&mut self) -> io::Result<bool> {
        let ahead = std::future::poll_fn(|cx| {
            std::pin::Pin::new(&mut self.io).poll_fill_buf(cx).map(|filled| filled.map(|bytes| !bytes.is_empty()))
        });
        ahead.await
    }

    pub(crate) async fn read_header<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut length = [0; 4];
        within(self.stall, self.io.read_exact(&mut length)).await?;
        let length = u32::from_le_bytes(length) as usize;
        if length > HEADER_BYTES_MAX {
            return Err(invalid("a header is too large"));
        }
        self.header.resize(length, 0);
        within(self.stall, self.io.read_exact(&mut self.header)).await?;
        let header = postcard::from_bytes(&self.header);
        if length > READ_AHEAD {
            // An idle stream does not keep the memory of a large header.
            self.header = Vec::new();
        }
        header.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Reads the bytes of a block with these lengths.
    pub(crate) async fn read_block(&mut self, shape: &BlockShape, bytes_max: u64) -> io::Result<Received> {
        shape.check(bytes_max)?;
        let mut crc = Hasher::new();
        let head = self.read_part(shape.head, &mut crc).await?;
        let mut buffers = Vec::with_capacity(shape.buffers.len());
        for &length in &shape.buffers {
            buffers.push(self.read_part(length, &mut crc).await?);
        }
        let mut sum = [0; 4];
        within(self.stall, self.io.read_exact(&mut sum)).await?;
        let sound = crc.finalize() == u32::from_le_bytes(sum);
        Ok(if sound { Received::Sound(Encoded { head, buffers }) } else { Received::Damaged })
    }

    async fn read_part(&mut self, length: u64, crc: &mut Hasher) -> io::Result<Bytes> {
        let length = usize::try_from(length).map_err(|_| invalid("a block is larger than memory"))?;
        let mut part: Vec<u8> = Vec::new();
        part.try_reserve_exact(length)?;
        #[cfg(target_os = "linux")]
        super::huge_pages::ask_for(&mut part);
        while part.len() < length {
            // Only as many bytes are zeroed as come next. So they are in the processor's cache when they are filled, and
            // a length alone takes no memory.
            let filled = part.len();
            part.resize(length.min(filled + CHUNK_BYTES), 0);
            let chunk = &mut part[filled..];
            within(self.stall, self.io.read_exact(chunk)).await?;
            self.add_to(crc, chunk);
            self.take_turns(chunk.len()).await;
        }
        Ok(Bytes::from(part))
    }
}

pub(crate) fn invalid(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The outcome of an operation that makes progress, or an error if it makes none for the time `stall`.
pub(crate) async fn within<T>(stall: Duration, operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut operation = std::pin::pin!(operation);
    // Most operations only copy some bytes, which takes less time than reading the clock.
    if let Poll::Ready(outcome) = futures::poll!(&mut operation) {
        return outcome;
    }
    tokio::time::timeout(stall, operation).await.unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("the transfer stalled for {} s", stall.as_secs())))
    })
}

#[cfg(test)]
#[path = "block_tests.rs"]
mod tests;
