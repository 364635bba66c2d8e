//! The transports for blocks: mesh streams, dedicated TCP connections, and Unix sockets.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};

use super::block::{BlockShape, BlockStream, ReceivedBlock};
use super::direct::CipherStream;
#[cfg(target_os = "linux")]
use super::same_host::{self, FileSocket};
use super::usage::CountedStream;
use crate::value::Encoded;

/// A stream of requests and blocks.
pub(crate) type Blocks = BlockStream<BulkIo>;

/// The transport under a block stream.
pub(crate) enum BulkIo {
    /// A stream of an admitted connection, or one that a third node relays.
    Mesh(CountedStream),
    /// A dedicated TCP connection.
    Direct(Box<CipherStream>),
    /// A socket to a process of the same host.
    #[cfg(target_os = "linux")]
    Host(FileSocket),
}

/// Delegates a method call to the transport.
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
    /// A block stream over this transport. A dedicated connection is authenticated end to end and needs no checksums. A
    /// mesh stream may be relayed, and is then only authenticated hop by hop.
    pub(crate) fn over(io: BulkIo, stall_timeout: Duration) -> Blocks {
        let is_direct = matches!(io, BulkIo::Direct(_));
        let blocks = BlockStream::new(io, stall_timeout);
        if is_direct { blocks.without_checksums() } else { blocks }
    }

    /// Writes a block after its header. For a peer on this host, buffers of at least `shared_bytes_min` bytes are
    /// passed in shared memory.
    #[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
    pub(crate) async fn write_value(&mut self, value: &Encoded, shared_bytes_min: u64) -> io::Result<()> {
        match self.io_mut() {
            BulkIo::Mesh(_) | BulkIo::Direct(_) => self.write_block(value).await,
            #[cfg(target_os = "linux")]
            BulkIo::Host(_) => same_host::write_block(self, value, shared_bytes_min).await,
        }
    }

    /// Reads a block with these lengths that [`write_value`](Blocks::write_value) wrote.
    pub(crate) async fn read_value(&mut self, shape: &BlockShape, bytes_max: u64) -> io::Result<ReceivedBlock> {
        match self.io_mut() {
            BulkIo::Mesh(_) | BulkIo::Direct(_) => self.read_block(shape, bytes_max).await,
            #[cfg(target_os = "linux")]
            BulkIo::Host(_) => same_host::read_block(self, shape, bytes_max).await,
        }
    }
}
