//! The process beside a user's Python program: a client of the cluster that carries out the program's requests.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::json;
use starling_client::Cluster;
use starling_runtime::mesh::Access;
use tokio::runtime::Handle;

use crate::error::HostError;
use crate::frame::{Kind, PROTOCOL};
use crate::session::{Session, Whereabouts, no_sql_reason, watch_for_suspensions};
use crate::slot::Outlet;
use crate::socket::{FrameReader, FrameWriter, Received};

/// The socket to the program that has started this one.
pub struct Companion {
    socket: UnixStream,
    outlet: Outlet,
}

/// What the program learns of a cluster whose scheduler is in its companion.
#[derive(Debug, Serialize)]
pub struct HostedInfo {
    /// A file on this machine with the cluster's secret.
    pub secret_file: Option<PathBuf>,
    /// The number of threads of each worker in this process.
    pub threads: u32,
    /// The memory limit of each such worker in bytes; 0 for none.
    pub memory_limit: u64,
    /// True if the workers are in this process, and none is expected from other machines.
    pub is_local: bool,
}

impl Companion {
    /// Takes the open socket with this number.
    ///
    /// # Errors
    /// No file with this number is open.
    pub fn open(descriptor: u16) -> io::Result<Companion> {
        let socket = UnixStream::from(inherited(descriptor)?);
        let outlet = Arc::new(Mutex::new(FrameWriter::new(socket.try_clone()?)));
        Ok(Companion { socket, outlet })
    }

    /// Tells the program why there is no cluster for it.
    pub fn refuse(&self, error: &str) {
        // The program may have ended.
        let _ = self.greet(&json!({"protocol": PROTOCOL, "error": error}));
    }

    /// Carries out the program's requests until it ends or closes the socket.
    ///
    /// # Errors
    /// The program does not keep to the protocol, or the socket fails.
    pub fn serve(self, cluster: Cluster, hosted: Option<HostedInfo>, runtime: Handle) -> Result<(), HostError> {
        let is_viewer = cluster.mesh().access() == Access::Viewer;
        self.greet(&json!({
            "protocol": PROTOCOL, "hosted": hosted, "is_viewer": is_viewer, "no_sql_reason": no_sql_reason(),
        }))?;
        let is_local = hosted.is_some_and(|hosted| hosted.is_local);
        let whereabouts = if is_local { Whereabouts::WithWorkers } else { Whereabouts::Apart };
        if whereabouts == Whereabouts::Apart {
            runtime.spawn(watch_for_suspensions());
        }
        let session = Session::new(cluster, self.outlet, runtime, whereabouts)?;
        let mut reader = FrameReader::new(self.socket);
        loop {
            match reader.next()? {
                Received::Frame(frame) => session.handle(frame)?,
                Received::Nothing => {}
                Received::End => return Ok(()),
            }
        }
    }

    fn greet(&self, hello: &serde_json::Value) -> io::Result<()> {
        let mut writer = self.outlet.lock();
        writer.frame(Kind::Hello, 0, hello.to_string().as_bytes(), None)?;
        writer.flush()
    }
}

/// A copy of the open file with this number, which this process was started with.
#[allow(unsafe_code)]
pub(crate) fn inherited(descriptor: u16) -> std::io::Result<OwnedFd> {
    // SAFETY: the number is used only to duplicate the file, which fails if nothing is open under it.
    unsafe { BorrowedFd::borrow_raw(descriptor.into()) }.try_clone_to_owned()
}
