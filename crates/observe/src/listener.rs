//! The connections of the dashboard. Their number and the time for each request are limited, so that nobody can use up
//! the node's open files or keep others out.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep};

/// The largest number of connections. Further ones wait until one of them ends.
const CONNECTIONS_MAX: usize = 256;
/// The longest time in which a request must arrive and its answer begin, and the longest pause in an answer. An idle
/// connection ends after this time, too. All answers take less, and the live stream gives keep-alives.
const QUIET_MAX: Duration = Duration::from_secs(30);

/// Accepts connections as long as there are places.
pub(crate) struct LimitedListener {
    listener: TcpListener,
    places: Arc<Semaphore>,
}

impl LimitedListener {
    pub(crate) fn new(listener: TcpListener) -> LimitedListener {
        LimitedListener { listener, places: Arc::new(Semaphore::new(CONNECTIONS_MAX)) }
    }
}

impl Listener for LimitedListener {
    type Io = PlacedStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (PlacedStream, SocketAddr) {
        // The semaphore is never closed, so there always is a place in the end.
        let place = Arc::clone(&self.places).acquire_owned().await.ok();
        let (stream, addr) = Listener::accept(&mut self.listener).await;
        (PlacedStream::new(stream, place, QUIET_MAX), addr)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// The address of the program that asks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller(pub(crate) SocketAddr);

impl Connected<IncomingStream<'_, LimitedListener>> for Caller {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Caller {
        Caller(*stream.remote_addr())
    }
}

/// A connection that has one of the places. It fails once nothing has been sent to the caller for too long.
pub(crate) struct PlacedStream {
    stream: TcpStream,
    quiet_max: Duration,
    /// Ends with the time for the present request.
    deadline: Pin<Box<Sleep>>,
    /// True from each answer until the next request begins, which gets the whole time.
    has_answered: bool,
    _place: Option<OwnedSemaphorePermit>,
}

impl PlacedStream {
    fn new(stream: TcpStream, place: Option<OwnedSemaphorePermit>, quiet_max: Duration) -> PlacedStream {
        PlacedStream { stream, quiet_max, deadline: Box::pin(sleep(quiet_max)), has_answered: false, _place: place }
    }

    fn begin_anew(&mut self) {
        let deadline = Instant::now() + self.quiet_max;
        self.deadline.as_mut().reset(deadline);
    }

    /// Turns a wait that takes too long into an error.
    fn in_time<T>(&mut self, context: &mut Context<'_>, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if done.is_pending() && self.deadline.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        done
    }
}

impl AsyncRead for PlacedStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let done = Pin::new(&mut self.stream).poll_read(context, into);
        if done.is_ready() && self.has_answered {
            self.has_answered = false;
            self.begin_anew();
        }
        self.in_time(context, done)
    }
}

impl AsyncWrite for PlacedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.stream).poll_write(context, bytes);
        if done.is_ready() {
            self.has_answered = true;
            self.begin_anew();
        }
        self.in_time(context, done)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_request_that_never_ends_is_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut caller = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        caller.write_all(b"GET / HT").await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = PlacedStream::new(stream, None, Duration::from_millis(10));
        let error = stream.read_to_end(&mut Vec::new()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
