//! The companion: a subprocess of the user's Python program that acts as its cluster client.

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
use crate::session::{ClientLocation, Session, no_sql_reason, watch_for_suspensions};
use crate::slot::SharedFrameWriter;
use crate::socket::{FrameReader, FrameWriter, Received};

/// The connection to the parent Python program.
pub struct Companion {
    socket: UnixStream,
    frame_writer: SharedFrameWriter,
}

/// Describes to the program the nodes that run in the companion.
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
    /// The node id of the worker, if the companion hosts one worker of a cluster that runs elsewhere.
    pub worker: Option<String>,
}

/// Why a program cannot get a cluster. Python's `ClusterLost.code` has these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum JoinFailure {
    /// No node listens at the address, perhaps because the scheduler has yet to start.
    NobodyListens,
    /// This machine has no secret of the cluster.
    NoSecret,
    /// The port on which the companion should listen is taken.
    PortInUse,
    /// The secret or the ticket is not usable, or the nodes do not admit each other.
    Refused,
    /// Any other reason.
    Other,
}

impl Companion {
    /// Opens the inherited socket with this file descriptor.
    ///
    /// # Errors
    /// The file descriptor is not open.
    pub fn open(descriptor: u16) -> io::Result<Companion> {
        let socket = UnixStream::from(dup_inherited_fd(descriptor)?);
        let frame_writer = Arc::new(Mutex::new(FrameWriter::new(socket.try_clone()?)));
        Ok(Companion { socket, frame_writer })
    }

    /// Reports to the program why it cannot get a cluster.
    pub fn refuse(&self, code: JoinFailure, error: &str) {
        // The program may have exited.
        let _ = self.handshake(&json!({"protocol": PROTOCOL, "error": error, "code": code}));
    }

    /// Serves the program's requests until it exits or closes the socket.
    ///
    /// # Errors
    /// The program violates the protocol, or the socket fails.
    pub fn serve(self, cluster: Cluster, hosted: Option<HostedInfo>, runtime: Handle) -> Result<(), HostError> {
        let is_viewer = cluster.mesh().access() == Access::Viewer;
        self.handshake(&json!({
            "counts_tasks": true,
            "protocol": PROTOCOL, "hosted": hosted, "is_viewer": is_viewer, "no_sql_reason": no_sql_reason(),
            "finishes_calls": true,
            "finishes_writes": true,
            "lists_unneeded_calls": true,
        }))?;
        let is_local = hosted.is_some_and(|hosted| hosted.is_local);
        let location = if is_local { ClientLocation::WithWorkers } else { ClientLocation::OwnProcess };
        if location == ClientLocation::OwnProcess {
            runtime.spawn(watch_for_suspensions());
        }
        let session = Session::new(cluster, self.frame_writer, runtime, location)?;
        let mut reader = FrameReader::new(self.socket);
        loop {
            match reader.next()? {
                Received::Frame(frame) => session.handle(frame)?,
                Received::TimedOut => {}
                Received::Eof => return Ok(()),
            }
        }
    }

    fn handshake(&self, hello: &serde_json::Value) -> io::Result<()> {
        let mut writer = self.frame_writer.lock();
        writer.frame(Kind::Hello, 0, hello.to_string().as_bytes(), None)?;
        writer.flush()
    }
}

/// Duplicates a file descriptor that this process has inherited.
#[allow(unsafe_code)]
pub(crate) fn dup_inherited_fd(descriptor: u16) -> std::io::Result<OwnedFd> {
    // SAFETY: the number is used only to duplicate the file, which fails if nothing is open under it.
    unsafe { BorrowedFd::borrow_raw(descriptor.into()) }.try_clone_to_owned()
}
