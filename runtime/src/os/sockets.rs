//! Unix socket pairs for child processes, and file descriptor passing.

use std::io::{self, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::time::Duration;

use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::net::{
    self, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};

use super::is_portable;

/// About the default of Linux. macOS gives a stream 8 KiB, and refuses datagrams of more than 2 KiB.
const BUFFER_BYTES: usize = 256 * 1024;

/// Two connected streams with buffers for bulk data.
pub fn stream_pair() -> io::Result<(UnixStream, UnixStream)> {
    return_on_linux!(UnixStream::pair());
    let (one, other) = UnixStream::pair()?;
    Ok((with_large_buffers(one)?, with_large_buffers(other)?))
}

/// A non-blocking socket pair that preserves message boundaries. The portable fallback uses datagrams instead of
/// `SOCK_SEQPACKET`, so a reader may not notice that the other end was closed.
pub fn packet_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    return_on_linux!({
        let flags = net::SocketFlags::CLOEXEC | net::SocketFlags::NONBLOCK;
        Ok(net::socketpair(net::AddressFamily::UNIX, net::SocketType::SEQPACKET, flags, None)?)
    });
    let (one, other) = UnixDatagram::pair()?;
    one.set_nonblocking(true)?;
    other.set_nonblocking(true)?;
    Ok((with_large_buffers(one)?.into(), with_large_buffers(other)?.into()))
}

fn with_large_buffers<S: AsFd>(socket: S) -> io::Result<S> {
    net::sockopt::set_socket_send_buffer_size(&socket, BUFFER_BYTES)?;
    net::sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES)?;
    Ok(socket)
}

/// Writes to a blocking socket without blocking, and returns the number of bytes written. The portable fallback writes
/// nothing, since macOS may block despite `MSG_DONTWAIT`.
pub fn try_send(socket: &UnixStream, bytes: &[u8]) -> usize {
    if is_portable() { 0 } else { net::send(socket, bytes, SendFlags::DONTWAIT | send_flags()).unwrap_or(0) }
}

/// Writes bytes, and passes a file descriptor with the first one.
pub fn send_with_descriptor(mut socket: &UnixStream, bytes: &[u8], descriptor: &OwnedFd) -> io::Result<()> {
    let descriptors = [descriptor.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let sent = loop {
        match net::sendmsg(socket, &[IoSlice::new(bytes)], &mut control, send_flags()) {
            Err(Errno::INTR) => {}
            // Linux limits a user's in-flight descriptors, and macOS fails instead of waiting for buffer space.
            Err(Errno::TOOMANYREFS | Errno::MSGSIZE) => std::thread::sleep(Duration::from_millis(1)),
            sent => break sent?,
        }
    };
    socket.write_all(&bytes[sent..])
}

/// Reads bytes, and returns their number. Child processes do not inherit the descriptors that came with them.
pub fn receive(socket: &UnixStream, bytes: &mut [u8], descriptors: &mut impl Extend<OwnedFd>) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(16))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = net::recvmsg(socket, &mut [IoSliceMut::new(bytes)], &mut control, receive_flags())?;
    for message in control.drain() {
        let RecvAncillaryMessage::ScmRights(rights) = message else { continue };
        for descriptor in rights {
            if is_portable() {
                fcntl_setfd(&descriptor, FdFlags::CLOEXEC)?;
            }
            descriptors.extend([descriptor]);
        }
    }
    Ok(received.bytes)
}

fn send_flags() -> SendFlags {
    return_on_linux!(SendFlags::NOSIGNAL);
    // Rust programs ignore SIGPIPE by default.
    SendFlags::empty()
}

fn receive_flags() -> RecvFlags {
    return_on_linux!(RecvFlags::CMSG_CLOEXEC);
    RecvFlags::empty()
}
