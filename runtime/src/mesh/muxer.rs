//! A yamux stream multiplexer with large frames.
//!
//! libp2p's yamux wrapper fixes the frame size at 16 KiB, which halves bulk throughput. This is an equivalent adapter
//! around the same crate, with the same protocol name and a larger frame size. It also limits the bytes that an
//! unauthenticated peer may send, and the rate of inbound streams.

use std::collections::VecDeque;
use std::future::{Ready, ready};
use std::io;
use std::iter;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};
use tokio::time::{Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::accounts::{RateLimit, STREAMS_PER_SECOND};

/// The maximum frame payload in bytes. It equals yamux's initial receive window, so a larger one would not help.
const FRAME_BYTES_MAX: usize = 256 * 1024;

/// The largest number of streams of one connection. A peer that opens more loses the connection.
const STREAMS_MAX: usize = 512;

/// The maximum number of inbound streams waiting for the swarm, which equals yamux's limit on unacknowledged streams.
/// Further streams are reset.
const INBOUND_WAITING_MAX: usize = 256;

/// The largest number of bytes that a peer may send before it is admitted. The handshake takes less than a KiB of it.
const PRE_AUTH_BYTES_MAX: usize = 64 * 1024;

/// The upgrade of an authenticated connection to a multiplexed one.
#[derive(Clone, Debug)]
pub(crate) struct YamuxUpgrade {
    config: yamux::Config,
    admitted: Arc<AtomicBool>,
}

impl YamuxUpgrade {
    /// An upgrade that accepts few bytes from the peer until `admitted` is true.
    pub(crate) fn new(admitted: Arc<AtomicBool>) -> YamuxUpgrade {
        let mut config = yamux::Config::default();
        config.set_split_send_size(FRAME_BYTES_MAX);
        config.set_max_num_streams(STREAMS_MAX);
        YamuxUpgrade { config, admitted }
    }

    fn muxer<C: AsyncRead + AsyncWrite + Send + Unpin + 'static>(self, io: C, mode: yamux::Mode) -> Muxer<C> {
        let closed = CancellationToken::new();
        let io = PreAuthLimit { io, admitted: self.admitted, bytes_received: 0, closed: closed.clone() };
        let connection = yamux::Connection::new(io, self.config, mode);
        Muxer {
            connection,
            closed,
            inbound: VecDeque::new(),
            inbound_waker: None,
            accept_rate: RateLimit::new(STREAMS_PER_SECOND),
            pause: None,
        }
    }
}

/// A connection that fails if an unauthenticated peer sends more than a handshake needs.
pub(crate) struct PreAuthLimit<C> {
    io: C,
    admitted: Arc<AtomicBool>,
    /// The number of bytes received before the admission.
    bytes_received: usize,
    /// Cancelled when this side closes the connection.
    closed: CancellationToken,
}

impl<C> PreAuthLimit<C> {
    /// When both sides close at once, the last frames find no reader. yamux would log that as a warning.
    fn unless_closed<T>(&self, outcome: Poll<io::Result<T>>, discarded: T) -> Poll<io::Result<T>> {
        match outcome {
            Poll::Ready(Err(_)) if self.closed.is_cancelled() => Poll::Ready(Ok(discarded)),
            outcome => outcome,
        }
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for PreAuthLimit<C> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        let count = ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        if !self.admitted.load(Ordering::Acquire) {
            self.bytes_received += count;
            if self.bytes_received > PRE_AUTH_BYTES_MAX {
                return Poll::Ready(Err(io::Error::other("the peer sent too much before its admission")));
            }
        }
        Poll::Ready(Ok(count))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for PreAuthLimit<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.io).poll_write(cx, buf);
        self.unless_closed(outcome, buf.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.io).poll_flush(cx);
        self.unless_closed(outcome, ())
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.io).poll_close(cx);
        self.unless_closed(outcome, ())
    }
}

impl UpgradeInfo for YamuxUpgrade {
    type Info = &'static str;
    type InfoIter = iter::Once<&'static str>;

    fn protocol_info(&self) -> Self::InfoIter {
        iter::once("/yamux/1.0.0")
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for YamuxUpgrade {
    type Output = Muxer<C>;
    type Error = io::Error;
    type Future = Ready<io::Result<Muxer<C>>>;

    fn upgrade_inbound(self, io: C, _: &'static str) -> Self::Future {
        ready(Ok(self.muxer(io, yamux::Mode::Server)))
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for YamuxUpgrade {
    type Output = Muxer<C>;
    type Error = io::Error;
    type Future = Ready<io::Result<Muxer<C>>>;

    fn upgrade_outbound(self, io: C, _: &'static str) -> Self::Future {
        ready(Ok(self.muxer(io, yamux::Mode::Client)))
    }
}

/// A multiplexed connection.
pub(crate) struct Muxer<C> {
    connection: yamux::Connection<PreAuthLimit<C>>,
    /// Cancelled when this side closes the connection, or drops it.
    closed: CancellationToken,
    /// Inbound streams that came while the connection was driven for another purpose.
    inbound: VecDeque<yamux::Stream>,
    /// The waker of the task that waits for an inbound stream.
    inbound_waker: Option<Waker>,
    accept_rate: RateLimit,
    /// The time until the next inbound stream is accepted, if they come too fast.
    pause: Option<Pin<Box<Sleep>>>,
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> Muxer<C> {
    fn substream(&self, stream: yamux::Stream) -> Substream {
        let on_close = || Box::pin(self.closed.clone().cancelled_owned());
        Substream { stream, read_closed: on_close(), write_closed: on_close() }
    }

    /// Drives the connection until there is a new inbound stream. yamux makes progress on all its streams only here.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<yamux::Stream>> {
        self.connection.poll_next_inbound(cx).map(|next| match next {
            Some(next) => next.map_err(io_error),
            None => Err(io_error(yamux::ConnectionError::Closed)),
        })
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> StreamMuxer for Muxer<C> {
    type Substream = Substream;
    type Error = io::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        let next = match self.inbound.pop_front() {
            Some(stream) => Poll::Ready(Ok(stream)),
            None => self.poll_next(cx),
        };
        if next.is_pending() {
            self.inbound_waker = Some(cx.waker().clone());
        } else {
            self.pause = self.accept_rate.take(Instant::now(), 1).map(|delay| Box::pin(sleep(delay)));
        }
        next.map_ok(|stream| self.substream(stream))
    }

    fn poll_outbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
        let next = self.connection.poll_new_outbound(cx);
        next.map_ok(|stream| self.substream(stream)).map_err(io_error)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.closed.cancel();
        self.connection.poll_close(cx).map_err(io_error)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        match self.poll_next(cx) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Ready(Ok(stream)) if self.inbound.len() < INBOUND_WAITING_MAX => self.inbound.push_back(stream),
            Poll::Ready(Ok(stream)) => drop(stream),
        }
        if let Some(waker) = self.inbound_waker.take() {
            waker.wake();
        }
        // More streams may be waiting, but other tasks get a turn first.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<C> Drop for Muxer<C> {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

/// A stream that ends with its connection, whichever side closes that.
pub(crate) struct Substream {
    stream: yamux::Stream,
    /// The end of the connection, once for each half of the stream, since different tasks may poll them.
    read_closed: Pin<Box<WaitForCancellationFutureOwned>>,
    write_closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Substream {
    /// Returns the result of polling the stream, or `closed_result` if it is pending on a closed connection and so
    /// would never complete.
    fn or_closed<T>(
        on_close: &mut Pin<Box<WaitForCancellationFutureOwned>>,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
        closed_result: impl FnOnce() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        if outcome.is_pending() && on_close.as_mut().poll(cx).is_ready() {
            Poll::Ready(closed_result())
        } else {
            outcome
        }
    }
}

impl AsyncRead for Substream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_read(cx, buf);
        Substream::or_closed(&mut self.read_closed, cx, outcome, || Ok(0))
    }
}

impl AsyncWrite for Substream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write(cx, buf);
        Substream::or_closed(&mut self.write_closed, cx, outcome, || Err(io::ErrorKind::BrokenPipe.into()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.stream).poll_flush(cx);
        Substream::or_closed(&mut self.write_closed, cx, outcome, || Err(io::ErrorKind::BrokenPipe.into()))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.stream).poll_close(cx);
        Substream::or_closed(&mut self.write_closed, cx, outcome, || Ok(()))
    }
}

fn io_error(error: yamux::ConnectionError) -> io::Error {
    match error {
        yamux::ConnectionError::Io(error) => error,
        error => io::Error::other(error),
    }
}
