//! Slots that are threads of the program that has started a local cluster, as with Dask's `processes=False`.
//!
//! Instead of starting a process, the pool sends the program one end of a new socket, and a thread there serves it.
//! `python/starling/_worker/threads.py` is the other side. Such a [`Process`](crate::process::Process) differs from a
//! real one:
//!
//! - It cannot be killed. Terminating it closes its socket, and its function keeps running.
//! - It has one task at a time, without prefetching.
//! - It shares its memory with all others. So a worker runs each setup call once, any thread can take a result that
//!   cannot be pickled, and the memory guard has nothing to measure.

use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use parking_lot::Mutex;
use starling_core::ids::NodeId;

use crate::frame::Kind;
use crate::slot::SharedFrameWriter;
use crate::socket::FrameWriter;
use crate::state::results::PinnedResults;

/// The program whose threads run the tasks.
pub(crate) struct ThreadHost {
    pub(crate) frame_writer: SharedFrameWriter,
    /// The results that cannot be pickled. They outlast their threads.
    pub(crate) results: Arc<PinnedResults>,
}

impl ThreadHost {
    pub(crate) fn new(socket: UnixStream) -> ThreadHost {
        ThreadHost { frame_writer: Arc::new(Mutex::new(FrameWriter::new(socket))), results: Arc::default() }
    }

    /// Makes the program start a thread that serves this socket.
    pub(crate) fn start_thread(&self, socket: &OwnedFd) -> io::Result<()> {
        self.frame_writer.lock().send_descriptor(Kind::Hello, socket)
    }

    /// Makes the program tear down the plugins of a worker that has stopped.
    pub(crate) fn end_worker(&self, node: NodeId) {
        let mut writer = self.frame_writer.lock();
        // If this fails, the program has closed the cluster.
        let _ = writer.frame(Kind::Cancel, 0, node.hex().as_bytes(), None).and_then(|()| writer.flush());
    }
}

impl fmt::Debug for ThreadHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ThreadHost").finish_non_exhaustive()
    }
}
