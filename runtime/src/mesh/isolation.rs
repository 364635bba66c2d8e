//! Cuts a node off from the network, for the tests of users' programs.
//!
//! Isolation resembles a pulled cable. Open connections go silent in both directions, and their bytes arrive after
//! healing unless the connection was given up meanwhile. Peers do not even see that the node closes a connection. The
//! node's own dials fail at once, and it does not answer those of others.
//!
//! Every TCP connection of the mesh passes the switch. So a mesh with a switch uses no side channels for blocks, and no
//! in-memory links to other nodes.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::{AsyncRead, AsyncWrite};
use libp2p::tcp::tokio::TcpStream;
use parking_lot::{Mutex, RwLock};
use socket2::{SockRef, Socket};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// The largest number of closed connections that are kept open. Beyond it, peers see the oldest one close.
const LINGERING_SOCKETS_MAX: usize = 256;

/// The largest number of bytes that an isolated node can write to a connection.
const UNSENT_BYTES_MAX: usize = 4 << 20;

/// Isolates a mesh, and reconnects it. Clones share the switch.
#[derive(Clone, Debug, Default)]
pub struct NetworkSwitch(Arc<RwLock<Option<Isolation>>>);

#[derive(Debug, Default)]
struct Isolation {
    healed: CancellationToken,
    /// The connections that the node has closed during this isolation.
    lingering: Mutex<VecDeque<Socket>>,
}

impl NetworkSwitch {
    /// Stops all traffic. No byte is read or written once this has returned.
    pub fn isolate(&self) {
        self.0.write().get_or_insert_default();
    }

    /// Lets traffic flow again.
    pub fn heal(&self) {
        let isolation = self.0.write().take();
        if let Some(isolation) = isolation {
            isolation.healed.cancel();
        }
    }

    /// True from [`isolate`](Self::isolate) until [`heal`](Self::heal).
    pub fn is_isolated(&self) -> bool {
        self.0.read().is_some()
    }
}

/// A TCP connection that obeys its mesh's switch, if there is one.
pub(super) struct SwitchedStream {
    stream: TcpStream,
    gate: Option<Box<Gate>>,
}

/// The state of one connection behind a switch.
struct Gate {
    switch: NetworkSwitch,
    /// The bytes that were written during an isolation, and are not sent yet. As in the kernel's buffer, small writes
    /// succeed, so that the node can close the connection.
    unsent: Vec<u8>,
    /// Wakes the connection's task at the end of an isolation. One task drives both directions, and always reads.
    healed: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl SwitchedStream {
    pub(super) fn new(stream: TcpStream, switch: Option<NetworkSwitch>) -> SwitchedStream {
        let gate = switch.map(|switch| Box::new(Gate { switch, unsent: Vec::new(), healed: None }));
        SwitchedStream { stream, gate }
    }
}

impl Gate {
    /// Polls `if_connected` with the socket, or `if_isolated`. Both get the unsent bytes.
    fn poll<T>(
        &mut self,
        stream: &mut TcpStream,
        cx: &mut Context<'_>,
        if_connected: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>, &[u8]) -> Poll<io::Result<T>>,
        if_isolated: impl FnOnce(&mut Vec<u8>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        // The lock is held during the operation, so that `isolate` waits for it.
        let state = self.switch.0.read();
        while let Some(isolation) = &*state {
            let healed = self.healed.get_or_insert_with(|| Box::pin(isolation.healed.clone().cancelled_owned()));
            if healed.as_mut().poll(cx).is_pending() {
                return if_isolated(&mut self.unsent);
            }
            // That was the end of an earlier isolation.
            self.healed = None;
        }
        while !self.unsent.is_empty()
            && let Poll::Ready(count) = Pin::new(&mut *stream).poll_write(cx, &self.unsent)?
        {
            self.unsent.drain(..count);
        }
        if_connected(Pin::new(stream), cx, &self.unsent)
    }
}

impl AsyncRead for SwitchedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let SwitchedStream { stream, gate } = self.get_mut();
        let Some(gate) = gate else { return Pin::new(stream).poll_read(cx, buffer) };
        gate.poll(stream, cx, |stream, cx, _| stream.poll_read(cx, buffer), |_| Poll::Pending)
    }
}

impl AsyncWrite for SwitchedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let SwitchedStream { stream, gate } = self.get_mut();
        let Some(gate) = gate else { return Pin::new(stream).poll_write(cx, bytes) };
        let hold_back = |unsent: &mut Vec<u8>| {
            let count = bytes.len().min(UNSENT_BYTES_MAX - unsent.len());
            unsent.extend_from_slice(&bytes[..count]);
            if count == 0 && !bytes.is_empty() { Poll::Pending } else { Poll::Ready(Ok(count)) }
        };
        gate.poll(stream, cx, |stream, cx, unsent| after(unsent, || stream.poll_write(cx, bytes)), hold_back)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.gate.is_none() {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        }
        self.poll_write(cx, slices.iter().find(|slice| !slice.is_empty()).map_or(&[], |slice| slice))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let SwitchedStream { stream, gate } = self.get_mut();
        let Some(gate) = gate else { return Pin::new(stream).poll_flush(cx) };
        gate.poll(stream, cx, |stream, cx, unsent| after(unsent, || stream.poll_flush(cx)), |_| Poll::Ready(Ok(())))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let SwitchedStream { stream, gate } = self.get_mut();
        let Some(gate) = gate else { return Pin::new(stream).poll_close(cx) };
        gate.poll(stream, cx, |stream, cx, unsent| after(unsent, || stream.poll_close(cx)), |_| Poll::Ready(Ok(())))
    }
}

/// Polls an operation that must not overtake unsent bytes.
fn after<T>(unsent: &[u8], operation: impl FnOnce() -> Poll<T>) -> Poll<T> {
    if unsent.is_empty() { operation() } else { Poll::Pending }
}

impl Drop for SwitchedStream {
    /// Keeps the connection of an isolated node open, since a peer concludes from a hang-up that the process has ended.
    fn drop(&mut self) {
        if let Some(gate) = &self.gate
            && let Some(isolation) = &*gate.switch.0.read()
            && let Ok(socket) = SockRef::from(&self.stream.0).try_clone()
        {
            let mut lingering = isolation.lingering.lock();
            if lingering.len() == LINGERING_SOCKETS_MAX {
                lingering.pop_front();
            }
            lingering.push_back(socket);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    /// A stream behind the switch, and its other end.
    async fn connect(switch: &NetworkSwitch) -> (SwitchedStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (far, _) = listener.accept().await.unwrap();
        (SwitchedStream::new(TcpStream(near), Some(switch.clone())), TcpStream(far))
    }

    async fn stalls(operation: impl Future) -> bool {
        timeout(Duration::from_millis(30), operation).await.is_err()
    }

    #[tokio::test]
    async fn bytes_wait_in_both_directions_during_each_isolation() {
        let switch = NetworkSwitch::default();
        let (mut near, mut far) = connect(&switch).await;
        for number in 0..2 {
            let mut byte = [9];
            switch.isolate();
            far.write_all(&[number]).await.unwrap();
            assert!(stalls(near.read(&mut byte)).await);
            near.write_all(&[number + 2]).await.unwrap();
            near.flush().await.unwrap();
            assert!(stalls(far.read(&mut byte)).await);
            let (read, ()) = tokio::join!(biased; near.read_exact(&mut byte), async { switch.heal() });
            read.unwrap();
            assert_eq!(byte, [number]);
            far.read_exact(&mut byte).await.unwrap();
            assert_eq!(byte, [number + 2]);
        }
    }

    #[tokio::test]
    async fn a_peer_sees_a_hang_up_only_after_healing() {
        let switch = NetworkSwitch::default();
        let (mut near, mut far) = connect(&switch).await;
        switch.isolate();
        near.close().await.unwrap();
        drop(near);
        assert!(stalls(far.read(&mut [0])).await);
        switch.heal();
        assert_eq!(far.read(&mut [0]).await.unwrap(), 0);
    }
}
