//! A simulated disk with torn writes: completed writes survive a crash, and the last one may survive in part.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use starling_quorum::{Disk, MemoryDisk};
use tokio::time::Instant;

/// A node's disk. Its files outlive the node. A dead node writes nothing more.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimDisk {
    files: MemoryDisk,
    state: Arc<Mutex<SimDiskState>>,
}

#[derive(Debug, Default)]
struct SimDiskState {
    /// The incarnation of the node that may write.
    incarnation: u64,
    /// The number of writes before the one in which the node dies.
    writes_left: Option<u64>,
    /// The share of that last write that is completed.
    written_percent: u64,
    has_crashed: bool,
    /// The time that a write takes.
    latency: Duration,
    /// The start of the write that is waiting.
    blocked_since: Option<Instant>,
    /// The end of the last write. Further calls at that instant are part of it.
    written_at: Option<Instant>,
}

/// A disk as mounted by one incarnation of a node.
pub(crate) struct MountedDisk {
    disk: SimDisk,
    incarnation: u64,
}

impl SimDisk {
    /// Mounts the disk for a starting node. Earlier incarnations can no longer write.
    pub(crate) fn mount(&self) -> MountedDisk {
        let mut state = self.state();
        *state = SimDiskState { incarnation: state.incarnation + 1, ..SimDiskState::default() };
        MountedDisk { disk: self.clone(), incarnation: state.incarnation }
    }

    /// Closes the disk of a node that is dead.
    pub(crate) fn unmount(&self) {
        drop(self.mount());
    }

    /// Schedules a crash after `after` complete writes, when `written_percent` of the next one is on disk.
    pub(crate) fn crash_during_write(&self, after: u64, written_percent: u64) {
        let mut state = self.state();
        (state.writes_left, state.written_percent) = (Some(after), written_percent);
    }

    /// Makes each write take this long, until the node restarts.
    pub(crate) fn set_latency(&self, latency: Duration) {
        self.state().latency = latency;
    }

    pub(crate) fn latency(&self) -> Duration {
        self.state().latency
    }

    /// Returns true if a crash is scheduled.
    pub(crate) fn is_armed(&self) -> bool {
        self.state().writes_left.is_some()
    }

    /// Returns true once the node has died in a write.
    pub(crate) fn has_crashed(&self) -> bool {
        self.state().has_crashed
    }

    fn state(&self) -> MutexGuard<'_, SimDiskState> {
        self.state.lock()
    }
}

impl MountedDisk {
    /// Fails with `WouldBlock` until the disk's latency has passed.
    fn wait(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        let now = Instant::now();
        if state.incarnation != self.incarnation || state.written_at == Some(now) {
            return Ok(());
        }
        if now - *state.blocked_since.get_or_insert(now) < state.latency {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.blocked_since = None;
        state.written_at = Some(now);
        Ok(())
    }

    /// The share of this write that is completed, in percent; an error if the node is dead.
    fn write(&self) -> io::Result<u64> {
        self.wait()?;
        let mut state = self.disk.state();
        if state.incarnation != self.incarnation || state.has_crashed {
            return Err(io::Error::other("the node is dead"));
        }
        match state.writes_left {
            None => Ok(100),
            Some(0) => {
                state.has_crashed = true;
                Ok(state.written_percent)
            }
            Some(remaining) => {
                state.writes_left = Some(remaining - 1);
                Ok(100)
            }
        }
    }

    fn fail_if_torn(written_percent: u64) -> io::Result<()> {
        if written_percent == 100 { Ok(()) } else { Err(io::Error::other("the node has died in this write")) }
    }
}

impl Disk for MountedDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.disk.files.read(name)
    }

    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        let written_percent = self.write()?;
        // The rename is complete or not. The node never learns which.
        if written_percent >= 50 {
            self.disk.files.replace(name, content)?;
        }
        MountedDisk::fail_if_torn(written_percent)
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let written_percent = self.write()?;
        let len = bytes.len() * written_percent as usize / 100;
        self.disk.files.append(name, &bytes[..len])?;
        MountedDisk::fail_if_torn(written_percent)
    }

    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()> {
        let written_percent = self.write()?;
        if written_percent >= 50 {
            self.disk.files.truncate(name, len)?;
        }
        MountedDisk::fail_if_torn(written_percent)
    }

    fn probe(&mut self) -> io::Result<()> {
        self.wait()
    }

    fn display_path(&self, name: &str) -> String {
        format!("/sim/{name}")
    }

    fn is_fast(&self) -> bool {
        true
    }
}
