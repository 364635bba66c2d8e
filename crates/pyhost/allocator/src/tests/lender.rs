//! A mock node that lends segments over a socket, as `crates/pyhost/src/loans.rs` does.

use std::fs::File;
use std::io::{IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

/// How requests are answered.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Answer {
    #[default]
    Segment,
    Refusal,
    /// A file that cannot be mapped for writing.
    ReadOnlyFile,
}

pub(super) struct Lender {
    socket: UnixStream,
    state: Arc<Mutex<LenderState>>,
}

#[derive(Default)]
struct LenderState {
    answer: Answer,
    requests: usize,
    segments: Vec<File>,
}

impl Lender {
    /// Returns the lender and the process's end of its socket.
    pub(super) fn start() -> (Lender, UnixStream) {
        let (socket, peer) = UnixStream::pair().unwrap();
        let lender = Lender { socket: socket.try_clone().unwrap(), state: Arc::default() };
        let state = Arc::clone(&lender.state);
        std::thread::spawn(move || {
            let mut request = [0; 8];
            while (&socket).read_exact(&mut request).is_ok() {
                state.lock().answer_request(&socket, usize::from_le_bytes(request));
            }
        });
        (lender, peer)
    }

    pub(super) fn answer_with(&self, answer: Answer) {
        self.state.lock().answer = answer;
    }

    pub(super) fn disconnect(&self) {
        self.socket.shutdown(Shutdown::Both).unwrap();
    }

    /// The number of requests so far.
    pub(super) fn requests(&self) -> usize {
        self.state.lock().requests
    }

    /// The number of segments of which the process has a descriptor or a mapping. Either keeps its lock alive.
    pub(super) fn loans(&self) -> usize {
        let segments = &mut self.state.lock().segments;
        segments.retain(|segment| segment.try_lock().is_err());
        segments.len()
    }
}

impl LenderState {
    fn answer_request(&mut self, mut socket: &UnixStream, nbytes: usize) {
        self.requests += 1;
        if self.answer == Answer::Refusal {
            return socket.write_all(&[0]).unwrap();
        }
        // The node reuses segments without clearing them.
        let mut segment = memory_file();
        segment.write_all(&vec![0xdd; nbytes]).unwrap();
        let path = format!("/proc/self/fd/{}", segment.as_raw_fd());
        let lent = File::options().read(true).write(self.answer == Answer::Segment).open(path).unwrap();
        lent.lock_shared().unwrap();
        self.segments.push(segment);

        let descriptors = [lent.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)));
        sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty()).unwrap();
    }
}

pub(super) fn memory_file() -> File {
    memfd_create("test", MemfdFlags::CLOEXEC).unwrap().into()
}
