//! A keeper's snapshots: one file for each actor, if the node has a data directory.
//!
//! The states that are in memory belong to the node's cache, which may evict them. The store remembers their versions.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use starling_client::DataError;
use starling_core::directory::Incarnation;
use starling_core::ids::NodeId;
use starling_core::protocol::V16;
use starling_remote::{Actors, SNAPSHOTS_BYTES_MAX, Version};
use starling_runtime::whole_file;
use tokio::sync::Semaphore;

use super::file;
use super::wire::{Replica, SUPERSEDED, SnapshotRecord};

/// The name of the folder in the data directory.
pub(in crate::node) const FOLDER: &str = "snapshots";
/// The largest number of threads that wait for the disk.
const DISK_THREADS_MAX: usize = 64;

pub(super) struct SnapshotStore {
    folder: Option<PathBuf>,
    actors: Actors,
    /// The actors by spec id.
    entries: Mutex<HashMap<u64, IndexEntry>>,
    disk_threads: Arc<Semaphore>,
}

#[derive(Default)]
struct IndexEntry {
    /// The node that has last sent a snapshot, if one has since this node's start.
    host: Option<NodeId>,
    /// Locked while the actor's file is used.
    stored: Arc<Mutex<StoredActor>>,
}

#[derive(Default)]
struct StoredActor {
    /// The version in the actor's file.
    file: Option<Version>,
    /// The latest snapshot since this node's start, without its state, and whether it had one.
    received: Option<(SnapshotRecord, bool)>,
    /// An incarnation that has loaded the actor's state, and has no file yet. Earlier incarnations are refused.
    fence: Option<Incarnation>,
    /// The latest fence that could be written to a file.
    fence_file: Option<Incarnation>,
    is_accepted: bool,
    is_deleted: bool,
}

impl StoredActor {
    fn latest(&self) -> Option<Version> {
        self.received.as_ref().map(|(record, _)| record.version).max(self.file)
    }

    /// The earliest incarnation whose snapshots are accepted.
    fn current_incarnation(&self) -> Option<Incarnation> {
        self.latest().map(|latest| latest.incarnation).max(self.fence)
    }

    /// Sets a fence whose file is written, or removes the fence. Deletes the file of the previous fence.
    fn replace_fence(&mut self, folder: Option<&Path>, spec: u64, fence: Option<Incarnation>) {
        self.fence = fence;
        if let Some((folder, previous)) = folder.zip(std::mem::replace(&mut self.fence_file, fence)) {
            remove_path(&folder.join(file::fence_name(spec, previous)));
        }
    }
}

impl SnapshotStore {
    /// Lists the files of a data directory, and removes those that a crash has left behind.
    pub(super) fn open(data_dir: Option<&Path>, actors: Actors) -> Result<SnapshotStore, DataError> {
        let folder = data_dir.map(|data_dir| data_dir.join(FOLDER));
        let mut entries = HashMap::<u64, IndexEntry>::new();
        if let Some(folder) = &folder {
            let files = list_files(folder).map_err(|source| DataError::Io { path: folder.clone(), source })?;
            for version in files.snapshots {
                let older = entries.entry(version.spec).or_default().stored.lock().file.replace(version);
                remove_file(folder, older);
            }
            for (spec, incarnation) in files.fences {
                entries.entry(spec).or_default().stored.lock().replace_fence(Some(folder), spec, Some(incarnation));
            }
        }
        let disk_threads = Arc::new(Semaphore::new(DISK_THREADS_MAX));
        Ok(SnapshotStore { folder, actors, entries: Mutex::new(entries), disk_threads })
    }

    /// Succeeds once this snapshot, or a later one of its incarnation, is synced. After an error it is at most in memory.
    pub(super) async fn store(
        &self,
        host: NodeId,
        protocol: u32,
        name: &str,
        record: SnapshotRecord,
    ) -> Result<(), String> {
        let version = record.version;
        if let Some(state) = &record.state {
            self.actors.cache_snapshot(name, version, state.clone());
        }
        self.entries.lock().entry(version.spec).or_default().host = Some(host);
        let stored = self.with_actor(version.spec, move |stored, folder| {
            // A host of protocol 15 would go on answering after a refusal, although the later start may have failed.
            let is_fenced = stored.fence > Some(version.incarnation);
            let is_replaced = stored.latest().is_some_and(|latest| latest.incarnation > version.incarnation);
            if is_replaced || (is_fenced && protocol >= V16) {
                return Err(SUPERSEDED.to_owned());
            }
            if stored.is_deleted {
                return Err("the actor was stopped".to_owned());
            }
            if Some(version) < stored.latest() {
                let is_synced = folder.is_none() || stored.file >= Some(version);
                return if is_synced { Ok(()) } else { Err("a later snapshot could not be written".to_owned()) };
            }
            stored.received = Some((SnapshotRecord { state: None, ..record.clone() }, record.state.is_some()));
            stored.is_accepted = false;
            let Some(folder) = folder.filter(|_| stored.file != Some(version)) else { return Ok(()) };
            write_record(folder, &record)
                .map_err(|error| format!("{} cannot be written: {error}", folder.display()))?;
            remove_file(folder, stored.file.replace(version));
            if !is_fenced {
                stored.replace_fence(Some(folder), version.spec, None);
            }
            Ok(())
        });
        stored.await.unwrap_or_else(|| Err("the actor was stopped, or the node is shutting down".to_owned()))
    }

    /// Refuses the snapshots of earlier incarnations from now on. Fails if the actor is neither known here nor in the
    /// ledger, which bounds the disk space.
    pub(super) async fn fence(&self, spec: u64, incarnation: Incarnation, is_in_ledger: bool) -> Result<(), String> {
        if is_in_ledger {
            self.entries.lock().entry(spec).or_default();
        }
        let fenced = self.with_actor(spec, move |stored, folder| {
            if stored.is_deleted || stored.current_incarnation() >= Some(incarnation) {
                return;
            }
            // The actor can still start with a full disk, and the fence then lasts until this node restarts.
            if let Some(Err(error)) = folder.map(|folder| write_file(folder, &file::fence_name(spec, incarnation), &[]))
            {
                tracing::warn!(%error, "the start of an actor could not be recorded in the data directory");
                stored.fence = Some(incarnation);
            } else {
                stored.replace_fence(folder, spec, Some(incarnation));
            }
        });
        fenced.await.ok_or_else(|| "it does not know the actor yet".to_owned())
    }

    /// The latest snapshot of an actor, and its file if that differs or the other is evicted.
    pub(super) async fn load(&self, name: &str, spec: u64) -> Vec<Replica> {
        let (actors, name) = (self.actors.clone(), name.to_owned());
        let replicas = self.with_actor(spec, move |stored, folder| {
            let (mut replicas, is_accepted) = (Vec::new(), stored.is_accepted);
            if let Some((mut record, has_state)) = stored.received.clone() {
                // The cache gets each version first, and then no longer has the one that was received last.
                let cached = actors.cached_snapshot(&name, spec);
                if let Some(later) =
                    cached.as_ref().filter(|cached| folder.is_none() && cached.version > record.version)
                {
                    (record.version, record.is_final) = (later.version, false);
                }
                let version = record.version;
                let record = match cached.filter(|cached| cached.version == version) {
                    None if has_state => Err(format!(
                        "it was evicted from memory, which holds {} MiB of snapshots: give the voters data directories",
                        SNAPSHOTS_BYTES_MAX >> 20
                    )),
                    cached => Ok(SnapshotRecord { state: cached.map(|cached| cached.state), ..record }),
                };
                replicas.push(Replica { version, record, is_current: true, is_accepted });
            }
            if let Some((folder, version)) = folder.zip(stored.file)
                && !replicas.iter().any(|replica| replica.version == version && replica.record.is_ok())
            {
                let is_current = replicas.pop_if(|replica| replica.version == version).is_some();
                replicas.push(Replica { version, record: read_file(folder, version), is_current, is_accepted });
            }
            replicas
        });
        replicas.await.unwrap_or_default()
    }

    /// Lets an actor start from this node's snapshot, until a later one arrives. False if there is no readable one.
    pub(super) async fn accept(&self, name: &str, spec: u64) -> bool {
        self.load(name, spec).await.iter().any(|replica| replica.record.is_ok())
            && self.with_actor(spec, |stored, _| stored.is_accepted = true).await.is_some()
    }

    pub(super) async fn delete(&self, spec: u64) {
        let deleted = self.with_actor(spec, move |stored, folder| {
            stored.is_deleted = true;
            stored.replace_fence(folder, spec, None);
            if let Some(folder) = folder {
                remove_file(folder, stored.file.take());
            }
        });
        deleted.await;
        self.entries.lock().remove(&spec);
        self.actors.uncache_snapshot(spec);
    }

    /// The spec ids of all actors, and whether a snapshot of each has arrived since this node's start.
    pub(super) fn specs(&self) -> Vec<(u64, bool)> {
        self.entries.lock().iter().map(|(spec, entry)| (*spec, entry.host.is_some())).collect()
    }

    /// The nodes that send snapshots to this one.
    pub(super) fn hosts(&self) -> BTreeSet<NodeId> {
        self.entries.lock().values().filter_map(|entry| entry.host).collect()
    }

    /// Calls `work` on a thread that may block. `None` if the actor is unknown, or the runtime is shutting down.
    async fn with_actor<T: Send + 'static>(
        &self,
        spec: u64,
        work: impl FnOnce(&mut StoredActor, Option<&Path>) -> T + Send + 'static,
    ) -> Option<T> {
        let (stored, folder) = (self.entries.lock().get(&spec)?.stored.clone(), self.folder.clone());
        let permit = self.disk_threads.clone().acquire_owned().await.ok()?;
        let done = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work(&mut stored.lock(), folder.as_deref())
        });
        done.await.ok()
    }
}

/// The files of a folder, in ascending order.
#[derive(Default)]
struct Listing {
    snapshots: BTreeSet<Version>,
    /// The spec id and the incarnation of each fence.
    fences: BTreeSet<(u64, Incarnation)>,
}

/// Also removes unfinished files.
fn list_files(folder: &Path) -> io::Result<Listing> {
    let mut listing = Listing::default();
    let files = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(listing),
        files => files?,
    };
    for entry in files {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        match name.strip_suffix(".new").and_then(file::parse_name) {
            Some(_) => fs::remove_file(folder.join(&*name))?,
            None => {
                listing.snapshots.extend(file::parse_name(&name));
                listing.fences.extend(file::parse_fence_name(&name));
            }
        }
    }
    Ok(listing)
}

fn write_record(folder: &Path, record: &SnapshotRecord) -> io::Result<()> {
    write_file(folder, &file::name(record.version), &file::encode(record).map_err(io::Error::other)?)
}

fn write_file(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    if !folder.is_dir() {
        // Not recursive: a data directory that was deleted must not come back.
        whole_file::create_private_directory(folder)
            .or_else(|error| if folder.is_dir() { Ok(()) } else { Err(error) })?;
        whole_file::sync_directory(&folder.join(".."))?;
    }
    whole_file::write_private(&folder.join(name), bytes)
}

fn read_file(folder: &Path, version: Version) -> Result<SnapshotRecord, String> {
    let path = folder.join(file::name(version));
    let bytes = fs::read(&path).map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
    let record = file::decode(&bytes)
        .and_then(|record| if record.version == version { Ok(record) } else { Err(file::FileError::Damaged) });
    record.map_err(|error| format!("{} {error}", path.display()))
}

fn remove_file(folder: &Path, version: Option<Version>) {
    if let Some(version) = version {
        remove_path(&folder.join(file::name(version)));
    }
}

fn remove_path(path: &Path) {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "an obsolete snapshot could not be deleted");
    }
}
