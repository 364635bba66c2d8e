//! Counts the streams of a connection, so that it is closed only when nobody uses it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::{AsyncRead, AsyncWrite};
use parking_lot::{Mutex, MutexGuard};

/// The use of one connection. Clones share it.
#[derive(Clone)]
pub(crate) struct ConnUsage(Arc<Mutex<StreamCount>>);

struct StreamCount {
    open: usize,
    last_closed: Instant,
}

impl ConnUsage {
    pub(crate) fn new() -> ConnUsage {
        ConnUsage(Arc::new(Mutex::new(StreamCount { open: 0, last_closed: Instant::now() })))
    }

    pub(crate) fn count<S>(&self, stream: S) -> CountedStream<S> {
        self.lock().open += 1;
        CountedStream { stream, _guard: UsageGuard(self.clone()) }
    }

    pub(crate) fn open_streams(&self) -> usize {
        self.lock().open
    }

    /// True if the connection has had no stream for this time.
    pub(crate) fn is_idle_for(&self, duration: Duration) -> bool {
        let streams = self.lock();
        streams.open == 0 && streams.last_closed.elapsed() >= duration
    }

    fn lock(&self) -> MutexGuard<'_, StreamCount> {
        self.0.lock()
    }
}

struct UsageGuard(ConnUsage);

impl Drop for UsageGuard {
    fn drop(&mut self) {
        let mut streams = self.0.lock();
        streams.open -= 1;
        streams.last_closed = Instant::now();
    }
}

/// A stream that keeps its connection in use.
pub(crate) struct CountedStream<S = libp2p::Stream> {
    stream: S,
    _guard: UsageGuard,
}

impl<S> CountedStream<S> {
    pub(crate) fn uncounted(self) -> S {
        self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}
