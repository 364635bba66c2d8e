//! A disk that loses its unsynced writes when the power fails.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use starling_quorum::{Disk, MemoryDisk};
use tokio::time::Instant;

/// The sync time of a disk that hangs.
pub const HUNG: Duration = Duration::MAX;

/// The disk of one process. Only appends to the log take time, so that other writes could overtake them. An append
/// reaches the files when its sync ends.
#[derive(Clone, Default)]
pub struct VolatileDisk {
    synced: MemoryDisk,
    state: Arc<Mutex<DiskState>>,
}

#[derive(Default)]
struct DiskState {
    sync_time: Duration,
    /// The start of the append in progress, and its data.
    unsynced: Option<(Instant, Vec<u8>)>,
    fails_syncs: bool,
    is_off: bool,
    /// Recorded, since a panic in the task of an append would look like one more crash.
    was_overtaken: bool,
}

impl VolatileDisk {
    pub fn set_sync_time(&self, sync_time: Duration) {
        self.state.lock().sync_time = sync_time;
    }

    /// Makes each sync end with an error, and lose its data.
    pub fn fail_syncs(&self) {
        self.state.lock().fails_syncs = true;
    }

    pub fn has_unsynced_data(&self) -> bool {
        self.state.lock().unsynced.is_some()
    }

    /// Fails all further writes, and returns the disk of the next process. That has this share of the unsynced data.
    pub fn cut_power(&self, kept_percent: usize) -> VolatileDisk {
        let (mut state, mut synced) = (self.state.lock(), self.synced.clone());
        assert!(!state.was_overtaken, "an append has overtaken another");
        state.is_off = true;
        if let Some((_, data)) = state.unsynced.take() {
            synced.append("log", &data[..data.len() * kept_percent / 100]).unwrap();
        }
        VolatileDisk { synced, state: Arc::default() }
    }

    /// Another disk with the same synced files.
    pub fn copy(&self) -> VolatileDisk {
        let mut copy = VolatileDisk::default();
        for name in ["vote", "log", "snapshot", "acknowledged", "halted"] {
            if let Some(content) = self.synced.clone().read(name).unwrap() {
                copy.replace(name, &content).unwrap();
            }
        }
        copy
    }

    fn check_power(&self) -> io::Result<()> {
        if self.state.lock().is_off { Err(io::Error::other("the power is off")) } else { Ok(()) }
    }
}

impl Disk for VolatileDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.synced.read(name)
    }

    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.check_power()?;
        self.synced.replace(name, content)
    }

    /// An overwrite is never synced.
    fn overwrite(&mut self, _: &str, _: &[u8]) -> io::Result<()> {
        self.check_power()
    }

    fn append(&mut self, name: &str, data: &[u8]) -> io::Result<()> {
        self.check_power()?;
        let mut state = self.state.lock();
        let (started, unsynced) = state.unsynced.get_or_insert_with(|| (Instant::now(), data.to_vec()));
        let (started, is_other_append) = (*started, unsynced != data);
        state.was_overtaken |= is_other_append;
        if started.elapsed() < state.sync_time {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.unsynced = None;
        if state.fails_syncs {
            return Err(io::Error::other("the sync has failed"));
        }
        self.synced.append(name, data)
    }

    /// The store truncates the log before it repeats an append.
    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()> {
        self.check_power()?;
        self.synced.truncate(name, len)
    }

    fn display_path(&self, name: &str) -> String {
        name.to_owned()
    }

    fn is_fast(&self) -> bool {
        true
    }
}
