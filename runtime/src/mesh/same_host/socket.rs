//! An async Unix socket with file descriptor passing (`SCM_RIGHTS`).

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::{AsyncRead, AsyncWrite};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// The maximum number of received descriptors that are not yet consumed. Exceeding it closes the socket.
const PENDING_FILES_MAX: usize = 64;

/// A connected socket.
pub(crate) struct FileSocket {
    stream: UnixStream,
    /// A file that goes with the next byte that is written.
    outgoing: Option<Arc<File>>,
    /// The files that came with the bytes that were read, in order.
    incoming: VecDeque<File>,
}

impl FileSocket {
    pub(super) fn new(stream: UnixStream) -> FileSocket {
        FileSocket { stream, outgoing: None, incoming: VecDeque::new() }
    }

    /// Sends `file` with the next byte that is written.
    pub(super) fn send_next(&mut self, file: Arc<File>) {
        self.outgoing = Some(file);
    }

    /// Takes the first file that came with the bytes read so far.
    pub(super) fn take_file(&mut self) -> Option<File> {
        self.incoming.pop_front()
    }
}

fn receive(socket: impl AsFd, buf: &mut [u8], files: &mut VecDeque<File>) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = recvmsg(socket, &mut [IoSliceMut::new(buf)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(sent) = message {
            files.extend(sent.map(File::from));
        }
    }
    if files.len() > PENDING_FILES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "too many file descriptors were sent"));
    }
    Ok(received.bytes)
}

fn send(socket: impl AsFd, bytes: &[u8], file: Option<&File>) -> io::Result<usize> {
    let files = file.map(|file| [file.as_fd()]);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if let Some(files) = &files
        && !control.push(SendAncillaryMessage::ScmRights(files))
    {
        return Err(io::Error::other("a file descriptor does not fit into a message"));
    }
    Ok(sendmsg(socket, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
}

impl AsyncRead for FileSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        let FileSocket { stream, incoming, .. } = &mut *self;
        loop {
            ready!(stream.poll_read_ready(cx))?;
            match stream.try_io(Interest::READABLE, || receive(&*stream, buf, incoming)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                outcome => return Poll::Ready(outcome),
            }
        }
    }
}

impl AsyncWrite for FileSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let FileSocket { stream, outgoing, .. } = &mut *self;
        loop {
            ready!(stream.poll_write_ready(cx))?;
            match stream.try_io(Interest::WRITABLE, || send(&*stream, buf, outgoing.as_deref())) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                outcome => {
                    *outgoing = None;
                    return Poll::Ready(outcome);
                }
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(rustix::net::shutdown(&self.stream, rustix::net::Shutdown::Write)?))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek, Write};

    use futures::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn file(text: &str) -> Arc<File> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.rewind().unwrap();
        Arc::new(file)
    }

    #[tokio::test]
    async fn files_arrive_in_order_with_the_bytes_around_them() {
        let (sender, receiver) = UnixStream::pair().unwrap();
        let (mut sender, mut receiver) = (FileSocket::new(sender), FileSocket::new(receiver));
        sender.write_all(b"before ").await.unwrap();
        for text in ["one", "two"] {
            sender.send_next(file(text));
            sender.write_all(b"!").await.unwrap();
        }
        sender.write_all(b" after").await.unwrap();
        sender.close().await.unwrap();
        let mut bytes = Vec::new();
        receiver.read_to_end(&mut bytes).await.unwrap();
        let mut texts = Vec::new();
        while let Some(mut file) = receiver.take_file() {
            let mut text = String::new();
            file.read_to_string(&mut text).unwrap();
            texts.push(text);
        }
        assert_eq!((&bytes[..], texts), (&b"before !! after"[..], vec!["one".to_owned(), "two".to_owned()]));
    }
}
