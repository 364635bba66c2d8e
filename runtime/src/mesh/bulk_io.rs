//! The streams that carry blocks: those of the mesh, connections for blocks alone, and sockets within a host.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};

use super::block::{BlockShape, BlockStream, Received};
use super::direct::CipherStream;
#[cfg(target_os = "linux")]
use super::same_host::{self, FileSocket};
use super::usage::CountedStream;
use crate::value::Encoded;

/// A stream of requests and blocks.
pub(crate) type Blocks = BlockStream<BulkIo>;

/// The bytes below a stream of blocks.
pub(crate) enum BulkIo {
    /// A stream of an admitted connection, or one that a third node relays.
    Mesh(CountedStream),
    /// A connection for blocks alone.
    Direct(Box<CipherStream>),
    /// A socket to a process of the same host.
    #[cfg(target_os = "linux")]
    Host(FileSocket),
}

/// Calls the same method of whatever carries the bytes.
macro_rules! delegate {
    ($io:expr, $method:ident($($arg:expr),*)) => {
        match $io.get_mut() {
            BulkIo::Mesh(stream) => Pin::new(stream).$method($($arg),*),
            BulkIo::Direct(stream) => Pin::new(stream).$method($($arg),*),
            #[cfg(target_os = "linux")]
            BulkIo::Host(socket) => Pin::new(socket).$method($($arg),*),
        }
    };
}

impl AsyncRead for BulkIo {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        delegate!(self, poll_read(cx, buf))
    }
}

impl AsyncWrite for BulkIo {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write(cx, buf))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_flush(cx))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_close(cx))
    }
}

impl Blocks {
    /// Blocks on this stream. A connection for blocks alone notices itself if a byte was changed between the two nodes.
    /// A stream of the mesh may be relayed, and only notices it on the way to the relay and from there.
    pub(crate) fn on(io: BulkIo, stall: Duration) -> Blocks {
        let is_direct = matches!(io, BulkIo::Direct(_));
        let blocks = BlockStream::new(io, stall);
        if is_direct { blocks.without_checksums() } else { blocks }
    }

    /// Writes a block that follows the header with its lengths. Buffers from `shared_bytes_min` bytes on go in shared
    /// memory if the peer is on this host.
    #[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
    pub(crate) async fn write_value(&mut self, value: &Encoded, shared_bytes_min: u64) -> io::Result<()> {
        match self.io_mut() {
            BulkIo::Mesh(_) | BulkIo::Direct(_) => self.write_block(value).await,
            #[cfg(target_os = "linux")]
            BulkIo::Host(_) => same_host::write_block(self, value, shared_bytes_min).await,
        }
    }

    /// Reads a block with these lengths that [`write_value`](Blocks::write_value) wrote.
    pub(crate) async fn read_value(&mut self, shape: &BlockShape, bytes_max: u64) -> io::Result<Received> {
        match self.io_mut() {
            BulkIo::Mesh(_) | BulkIo::Direct(_) => self.read_block(shape, bytes_max).await,
            #[cfg(target_os = "linux")]
            BulkIo::Host(_) => same_host::read_block(self, shape, bytes_max).await,
        }
    }
}
