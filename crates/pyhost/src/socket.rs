//! Reading and writing frames on a Unix socket.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use starling_runtime::os::sockets::{receive, send_with_descriptor, try_send};
use starling_runtime::value::Buffer;

use crate::error::HostError;
use crate::frame::{BODY_BYTES_MAX, Frame, HEADER_BYTES, Header, Kind};
use crate::inputs::{InputIdentity, UNBATCHED_INPUTS_MAX};
use crate::value::{BATCH_LEN_MAX, PyValue, write_pieces};

/// The number of bytes that are read or written at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// The outcome of waiting for a frame.
#[derive(Debug)]
pub(crate) enum Received {
    Frame(Frame),
    /// The socket's read timeout has expired.
    TimedOut,
    /// The other process has closed the socket, or has exited.
    Eof,
}

/// The reading side of a socket.
pub(crate) struct FrameReader {
    socket: UnixStream,
    /// The socket's read timeout; -1 for none.
    timeout_ms: i32,
    chunk: Vec<u8>,
    received: BytesMut,
    /// Descriptors that came before the frames that they belong to were complete.
    descriptors: VecDeque<OwnedFd>,
}

impl FrameReader {
    pub(crate) fn new(socket: UnixStream) -> FrameReader {
        let timeout_ms = socket.read_timeout().ok().flatten().map_or(-1, |timeout| timeout.as_millis() as i32);
        FrameReader {
            socket,
            timeout_ms,
            chunk: vec![0; CHUNK_BYTES],
            received: BytesMut::new(),
            descriptors: VecDeque::new(),
        }
    }

    /// True if no received bytes are buffered.
    pub(crate) fn is_empty(&self) -> bool {
        self.received.is_empty()
    }

    /// True if at least part of a frame has arrived, or the socket is closed or has failed.
    pub(crate) fn is_readable(&self) -> bool {
        let peek = || recv(&self.socket, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        !self.is_empty() || !matches!(peek(), Err(Errno::AGAIN | Errno::INTR))
    }

    /// Waits for the next frame.
    pub(crate) fn next(&mut self) -> Result<Received, HostError> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Ok(Received::Frame(frame));
            }
            match self.read() {
                Ok(0) => return Ok(Received::Eof),
                Ok(_) => {}
                Err(error) => match error.kind() {
                    ErrorKind::Interrupted => {}
                    ErrorKind::WouldBlock | ErrorKind::TimedOut => return Ok(Received::TimedOut),
                    ErrorKind::ConnectionReset => return Ok(Received::Eof),
                    _ => return Err(error.into()),
                },
            }
        }
    }

    fn take_frame(&mut self) -> Result<Option<Frame>, HostError> {
        let Some(header) = Header::decode(&self.received)? else { return Ok(None) };
        let Header { length, kind, has_descriptor, flags, number } = header;
        if self.received.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        let descriptor = if has_descriptor {
            let missing = || HostError::Protocol("a message without its shared memory".to_owned());
            Some(self.descriptors.pop_front().ok_or_else(missing)?)
        } else {
            None
        };
        self.received.advance(HEADER_BYTES);
        if length > BODY_BYTES_MAX {
            let rest = BytesMut::from(&self.received[length..]);
            let body = std::mem::replace(&mut self.received, rest).freeze().slice(..length);
            return Ok(Some(Frame { kind, flags, number, body, descriptor }));
        }
        // A copy, so that a small value does not keep a large chunk in memory.
        let body = Bytes::copy_from_slice(&self.received[..length]);
        self.received.advance(length);
        Ok(Some(Frame { kind, flags, number, body, descriptor }))
    }

    /// Waits for data or EOF. A thread blocked in `recvmsg` would also be woken whenever the other side reads.
    #[allow(unsafe_code)]
    fn poll(&self) -> io::Result<()> {
        let mut polled = libc::pollfd { fd: self.socket.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: the pointer is to one local entry.
        match unsafe { libc::poll(&raw mut polled, 1, self.timeout_ms) } {
            ..0 => Err(io::Error::last_os_error()),
            0 => Err(ErrorKind::TimedOut.into()),
            1.. => Ok(()),
        }
    }

    /// Reads the available bytes, and returns their number.
    fn read(&mut self) -> io::Result<usize> {
        self.poll()?;
        let nbytes = receive(&self.socket, &mut self.chunk, &mut self.descriptors)?;
        self.received.extend_from_slice(&self.chunk[..nbytes]);
        Ok(nbytes)
    }
}

/// Appends a frame, whose body consists of `body` and the value. Returns the shared memory that has to go with it.
pub(crate) fn append(
    frames: &mut Vec<u8>,
    kind: Kind,
    number: u64,
    body: &[u8],
    value: Option<&PyValue>,
) -> io::Result<Option<OwnedFd>> {
    let start = frames.len();
    frames.extend_from_slice(&[0; HEADER_BYTES]);
    frames.extend_from_slice(body);
    let descriptor = match value {
        Some(value) if kind == Kind::Input => value.write_input(frames)?,
        Some(value) => value.write(frames)?,
        None => None,
    };
    let length = frames.len() - start - HEADER_BYTES;
    let is_unshared = value.is_some() && descriptor.is_none() && body.len() <= BODY_BYTES_MAX;
    if length > if is_unshared { u32::MAX as usize } else { BODY_BYTES_MAX } {
        frames.truncate(start);
        return Err(io::Error::new(ErrorKind::InvalidData, format!("a message of {length} bytes is too long")));
    }
    let header = Header { length, kind, has_descriptor: descriptor.is_some(), flags: 0, number };
    frames[start..start + HEADER_BYTES].copy_from_slice(&header.encode());
    Ok(descriptor)
}

/// Passes the frames of a task to `emit`, with the arguments of [`append`].
pub(crate) fn task_frames(
    call: &PyValue,
    mut inputs: &[Arc<PyValue>],
    mut emit: impl FnMut(Kind, &[u8], Option<&PyValue>) -> io::Result<()>,
) -> io::Result<()> {
    let (all_inputs, has_few) = (inputs, inputs.len() <= UNBATCHED_INPUTS_MAX);
    while let Some(first) = inputs.first() {
        // A repeated input needs a frame of its own for its id.
        let batched = inputs.iter().take(BATCH_LEN_MAX).take_while(|input| !(has_few && input.identity.was_sent()));
        let small: Vec<&Buffer> = batched.map_while(|input| input.as_small()).collect();
        if small.len() > 1 {
            let mut body = Vec::new();
            write_pieces(&small, &mut body);
            emit(Kind::Inputs, &body, None)?;
        } else {
            emit(Kind::Input, &[], Some(first))?;
        }
        inputs = &inputs[small.len().max(1)..];
    }
    all_inputs.iter().for_each(|input| InputIdentity::mark_sent(input));
    emit(Kind::Run, &[], Some(call))
}

/// The writing side of a socket. Frames are buffered until [`flush`](FrameWriter::flush).
pub(crate) struct FrameWriter {
    socket: UnixStream,
    pending: Vec<u8>,
}

impl FrameWriter {
    pub(crate) fn new(socket: UnixStream) -> FrameWriter {
        FrameWriter { socket, pending: Vec::new() }
    }

    /// Adds a frame, whose body consists of `body` and the value.
    pub(crate) fn frame(&mut self, kind: Kind, number: u64, body: &[u8], value: Option<&PyValue>) -> io::Result<()> {
        let start = self.pending.len();
        match append(&mut self.pending, kind, number, body, value)? {
            Some(descriptor) => self.send_with(start, &descriptor),
            None if self.pending.len() >= CHUNK_BYTES => self.flush(),
            None => Ok(()),
        }
    }

    /// Flushes the buffer, and sends an empty frame that carries a copy of this descriptor.
    pub(crate) fn send_descriptor(&mut self, kind: Kind, descriptor: &OwnedFd) -> io::Result<()> {
        let start = self.pending.len();
        let header = Header { length: 0, kind, has_descriptor: true, flags: 0, number: 0 };
        self.pending.extend_from_slice(&header.encode());
        self.send_with(start, descriptor)
    }

    /// Adds frames encoded by [`append`]. They have no descriptors.
    pub(crate) fn frames(&mut self, frames: &[u8]) {
        self.pending.extend_from_slice(frames);
    }

    /// Writes the buffer, blocking until the socket has accepted all of it.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let written = self.socket.write_all(&self.pending);
        self.pending.clear();
        self.pending.shrink_to(BODY_BYTES_MAX);
        written
    }

    /// Writes as much of the buffer as possible without blocking. Returns true if nothing is left.
    pub(crate) fn try_flush(&mut self) -> bool {
        let nbytes = try_send(&self.socket, &self.pending);
        self.pending.drain(..nbytes);
        self.is_flushed()
    }

    pub(crate) fn is_flushed(&self) -> bool {
        self.pending.is_empty()
    }

    /// Signals EOF to the other process.
    pub(crate) fn close(&self) {
        // If this fails, the other process has closed the socket.
        let _ = self.socket.shutdown(Shutdown::Write);
    }

    /// Writes the buffer, attaching a descriptor to the frame at offset `start`.
    fn send_with(&mut self, start: usize, descriptor: &OwnedFd) -> io::Result<()> {
        let pending = std::mem::take(&mut self.pending);
        self.socket.write_all(&pending[..start])?;
        send_with_descriptor(&self.socket, &pending[start..], descriptor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip_frames(frames: &[(Kind, u64, &[u8], Option<PyValue>)]) -> Vec<(Kind, u64, Bytes, bool)> {
        let (left, right) = UnixStream::pair().unwrap();
        let mut writer = FrameWriter::new(left);
        for (kind, number, body, value) in frames {
            writer.frame(*kind, *number, body, value.as_ref()).unwrap();
        }
        writer.flush().unwrap();
        drop(writer);
        let mut reader = FrameReader::new(right);
        let mut received = Vec::new();
        while let Received::Frame(frame) = reader.next().unwrap() {
            received.push((frame.kind, frame.number, frame.body, frame.descriptor.is_some()));
        }
        received
    }

    #[test]
    fn frames_come_in_their_order() {
        let received = round_trip_frames(&[(Kind::Hello, 0, b"one", None), (Kind::Run, 7, b"", None)]);
        let expected = [(Kind::Hello, 0, Bytes::from_static(b"one"), false), (Kind::Run, 7, Bytes::new(), false)];
        assert_eq!(received, expected);
    }

    #[test]
    fn a_descriptor_comes_with_its_own_frame() {
        let large = PyValue::read(
            {
                let mut body = 1_u32.to_le_bytes().to_vec();
                body.extend_from_slice(&(1_u64 << 20).to_le_bytes());
                body.resize(body.len() + (1 << 20), 5);
                body.into()
            },
            None,
        );
        let received = round_trip_frames(&[
            (Kind::Hello, 0, b"one", None),
            (Kind::Run, 7, b"", Some(large.unwrap())),
            (Kind::Run, 8, b"", None),
        ]);
        assert_eq!(received.iter().map(|frame| frame.3).collect::<Vec<_>>(), [false, true, false]);
    }

    #[test]
    fn small_inputs_that_follow_each_other_share_a_frame() {
        let input = |nbytes| Arc::new(PyValue::of(vec![0; nbytes].into()));
        let mut inputs = vec![input(1), input(5_000)];
        inputs.resize(BATCH_LEN_MAX + 4, input(1));
        let mut kinds = Vec::new();
        let record = |kind, _: &[u8], _: Option<&PyValue>| {
            kinds.push(kind);
            Ok(())
        };
        task_frames(&PyValue::default(), &inputs, record).unwrap();
        assert_eq!(kinds, [Kind::Input, Kind::Input, Kind::Inputs, Kind::Inputs, Kind::Run]);
    }

    #[test]
    fn a_closed_writer_ends_the_other_side() {
        let (left, right) = UnixStream::pair().unwrap();
        let writer = FrameWriter::new(left);
        writer.close();
        assert!(matches!(FrameReader::new(right).next().unwrap(), Received::Eof));
    }

    #[test]
    fn a_time_limit_ends_the_wait() {
        let (_left, right) = UnixStream::pair().unwrap();
        right.set_read_timeout(Some(std::time::Duration::from_millis(1))).unwrap();
        assert!(matches!(FrameReader::new(right).next().unwrap(), Received::TimedOut));
    }
}
