//! Zero-copy results: lends shared memory segments to a Python process, which allocates its result arrays in them.
//!
//! The process sends an 8-byte size on a dedicated socket. The reply is one byte, with a file descriptor unless the
//! request is refused. A loan ends when the descriptor comes back with a result, or when the process releases it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use starling_runtime::os::sockets::send_with_descriptor;
use starling_runtime::value::shared::{self, Segment, SegmentPool, SharedWriter};

use crate::frame::Kind;

/// The maximum segment size. All pages are allocated at once, which the memory guard cannot interrupt.
const SEGMENT_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// The largest number of loans to a process and its forked children.
const LOANS_MAX: usize = 64;
/// The interval at which loans are polled while there are any.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The segments lent to one process, by inode.
#[derive(Default)]
pub(crate) struct Loans(Mutex<BTreeMap<u64, Segment>>);

impl Loans {
    /// Starts a thread that lends segments of up to `nbytes_max` bytes. Returns the files to send to the process.
    pub(crate) fn start(
        self: &Arc<Loans>,
        pool: Arc<SegmentPool>,
        nbytes_max: u64,
    ) -> io::Result<[(Kind, OwnedFd); 2]> {
        let mut library = SharedWriter::create()?;
        library.write_all(starling_allocator::SHARED_LIBRARY)?;
        let (host_end, child_end) = UnixStream::pair()?;
        let loans = Arc::clone(self);
        // After an error the socket is closed, and the process uses memory of its own.
        let serve = move || loans.serve(&host_end, &pool, nbytes_max.min(SEGMENT_BYTES_MAX));
        std::thread::Builder::new().name("python-loans".to_owned()).spawn(serve)?;
        Ok([(Kind::Allocator, library.seal()?.into()), (Kind::Loans, child_end.into())])
    }

    fn serve(&self, mut socket: &UnixStream, pool: &Arc<SegmentPool>, nbytes_max: u64) -> io::Result<()> {
        loop {
            socket.set_read_timeout((!self.0.lock().is_empty()).then_some(POLL_INTERVAL))?;
            let mut request = [0; 8];
            let received = socket.read_exact(&mut request);
            self.reclaim();
            match received {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                received => received?,
            }
            let nbytes = u64::from_le_bytes(request);
            let is_allowed = (1..=nbytes_max).contains(&nbytes) && self.0.lock().len() < LOANS_MAX;
            // An array in a segment has all its pages, even if the task never touches them.
            let is_allowed = is_allowed && self.nbytes() + nbytes <= 2 * nbytes_max;
            match is_allowed.then(|| self.lend(pool, nbytes)) {
                Some(Ok(file)) => send_with_descriptor(socket, &[0], &file.into())?,
                Some(Err(_)) | None => socket.write_all(&[0])?,
            }
        }
    }

    fn lend(&self, pool: &Arc<SegmentPool>, nbytes: u64) -> io::Result<File> {
        let segment = pool.take(nbytes)?;
        let file = segment.lend()?;
        self.0.lock().insert(file.metadata()?.ino(), segment);
        Ok(file)
    }

    /// Returns the segments that the process has released to their pool.
    fn reclaim(&self) {
        self.0.lock().retain(|_, segment| segment.is_lent());
    }

    /// The total size of the current loans, in bytes.
    pub(crate) fn nbytes(&self) -> u64 {
        self.reclaim();
        self.0.lock().values().map(Segment::nbytes).sum()
    }

    /// Maps the shared memory that came with a result: either a lent segment, whose loan ends, or a sealed memory file.
    pub(crate) fn open(&self, descriptor: OwnedFd) -> io::Result<Bytes> {
        let file = File::from(descriptor);
        let segment = self.0.lock().remove(&file.metadata()?.ino());
        segment.map_or_else(|| shared::open(file, u64::MAX), Segment::into_bytes)
    }
}
