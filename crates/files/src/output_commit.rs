//! The output commit protocol for local disks. Tasks write temporary files ([`TempFile`]), which are renamed once all
//! are complete, or removed on failure.
//!
//! ```text
//!  task:    content -> .part-WRITE-RANDOM.tmp   in the write's directory, synced to the disk
//!  client:  all tasks are done -> the files are renamed, on the nodes that wrote them
//!           otherwise          -> every file with WRITE in its name is removed, on all nodes
//! ```
//!
//! `WRITE` is the id of the write. A task that runs twice writes two temporary files, of which one is committed. If a
//! node is lost before the commit, another node that shares its disk renames the files. If there is none, the files are
//! lost, and the entire write must be repeated.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fs;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use parking_lot::{Condvar, Mutex, MutexGuard};
use starling_client::{Cluster, CurrentNode};
use starling_macros::task;
use starling_runtime::task::{Call, ClientError};
use starling_runtime::whole_file::sync_directory;

/// The number of finished writes that a node remembers, to reject their straggling tasks.
const FINISHED_WRITES_MAX: usize = 4096;
/// The priority of commit and cleanup tasks, which run ahead of queued ones.
const PRIORITY: i32 = 1000;

/// An error from committing or cleaning up a write.
#[derive(Debug, thiserror::Error)]
#[allow(clippy::exhaustive_enums)]
pub enum WriteError {
    /// A file could not be renamed or removed.
    #[error("{path}: {source}")]
    Io {
        path: String,
        #[source]
        source: io::Error,
    },
    /// The write has failed or was cancelled while one of its tasks ran.
    #[error("this write has already finished or was cancelled")]
    Over,
    /// Files were lost before the commit.
    #[error("{files} written files were lost with their nodes at each attempt: write again once no node leaves")]
    Lost { files: usize },
}

impl WriteError {
    pub(crate) fn io(path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> WriteError {
        move |source| WriteError::Io { path: path.as_ref().display().to_string(), source }
    }
}

/// Generates a random id for a write or a temporary file.
pub fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// The name prefix of a write's temporary files. Listings ignore such files.
fn temporary_prefix(write: u64) -> String {
    format!(".part-{write:016x}-")
}

/// Generates a unique temporary file name for this write.
pub fn temp_file_name(write: u64) -> String {
    format!("{}{:016x}.tmp", temporary_prefix(write), random())
}

/// A temporary file, which is removed on drop unless it is kept.
pub struct TempFile {
    path: String,
    is_persisted: bool,
}

impl TempFile {
    pub fn new(path: String) -> TempFile {
        TempFile { path, is_persisted: false }
    }

    /// Keeps the completed file and returns its path.
    pub fn keep(mut self) -> String {
        self.is_persisted = true;
        std::mem::take(&mut self.path)
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.is_persisted {
            // If this fails, the write's final cleanup removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// A node's registry of running and finished writes.
#[derive(Debug, Default)]
pub struct WriteRegistry {
    state: Mutex<WritesState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct WritesState {
    running: HashMap<u64, usize>,
    finished_ids: VecDeque<u64>,
}

/// A running task of a write.
pub struct RunningWrite {
    writes: Arc<WriteRegistry>,
    write: u64,
}

impl WriteRegistry {
    pub fn of(node: &CurrentNode) -> Arc<WriteRegistry> {
        node.extension(WriteRegistry::default)
    }

    fn lock(&self) -> MutexGuard<'_, WritesState> {
        self.state.lock()
    }

    pub fn begin(self: Arc<Self>, write: u64) -> Result<RunningWrite, WriteError> {
        let mut state = self.lock();
        if state.finished_ids.contains(&write) {
            return Err(WriteError::Over);
        }
        *state.running.entry(write).or_default() += 1;
        drop(state);
        Ok(RunningWrite { writes: self, write })
    }

    fn is_over(&self, write: u64) -> bool {
        self.lock().finished_ids.contains(&write)
    }

    /// Rejects new tasks of the write and waits for the running ones, which fail at their next batch of rows.
    fn end(&self, write: u64) {
        let mut state = self.lock();
        if !state.finished_ids.contains(&write) {
            state.finished_ids.push_back(write);
            if state.finished_ids.len() > FINISHED_WRITES_MAX {
                state.finished_ids.pop_front();
            }
        }
        let is_running = |state: &mut WritesState| state.running.contains_key(&write);
        self.changed.wait_while(&mut state, is_running);
    }
}

impl RunningWrite {
    /// Returns true if the write is over, so that the task must stop.
    pub fn is_over(&self) -> bool {
        self.writes.is_over(self.write)
    }
}

impl Drop for RunningWrite {
    fn drop(&mut self) {
        let mut state = self.writes.lock();
        if let Some(running) = state.running.get_mut(&self.write) {
            *running -= 1;
            if *running == 0 {
                state.running.remove(&self.write);
            }
        }
        drop(state);
        self.writes.changed.notify_all();
    }
}

/// Commits temporary files by renaming them. Returns the number of files that were not found.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::drafts")]
fn publish(files: Vec<(String, String)>, are_new: bool) -> Result<u32, WriteError> {
    let mut lost = 0;
    let mut directories = BTreeSet::new();
    for (from, to) in &files {
        // The final path may be in a partition subdirectory.
        let write_directory = Path::new(from).parent();
        let parent =
            Path::new(to).parent().filter(|parent| Some(*parent) != write_directory && Path::new(from).exists());
        if let Some(parent) = parent {
            fs::create_dir_all(parent).map_err(WriteError::io(parent))?;
            directories.extend(parent.ancestors().take_while(|ancestor| {
                write_directory.is_some_and(|write_directory| ancestor.starts_with(write_directory))
            }));
        }
        // `put_in_place` would sync each file and directory. These files are synced already, and each directory needs
        // it only once.
        match fs::rename(from, to) {
            Ok(()) => {
                directories.extend(Path::new(to).parent());
            }
            // A lost node has renamed the file, but its result did not arrive.
            Err(error) if error.kind() == io::ErrorKind::NotFound && are_new && Path::new(to).exists() => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => lost += 1,
            Err(error) => return Err(WriteError::io(to)(error)),
        }
    }
    for directory in directories {
        sync_directory(directory).map_err(WriteError::io(directory))?;
    }
    Ok(lost)
}

/// Finishes a write on this node: stops its tasks and removes its files from the directory. On success (`is_good`),
/// committed files are kept.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::drafts")]
fn finish(write: u64, directory: Option<String>, is_good: bool) -> Result<(), WriteError> {
    if let Some(node) = CurrentNode::get() {
        WriteRegistry::of(&node).end(write);
    }
    directory.map_or(Ok(()), |directory| remove_written(Path::new(&directory), write, is_good))
}

/// Removes the files of a write from a directory. Those with final names may be in its partition directories.
fn remove_written(directory: &Path, write: u64, only_temporary: bool) -> Result<(), WriteError> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        // Nothing was written on this node.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return Ok(()),
        Err(error) => return Err(WriteError::io(directory)(error)),
    };
    for entry in entries {
        let entry = entry.map_err(WriteError::io(directory))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_of(&name, write, only_temporary) {
            remove(&entry.path())?;
        } else if !only_temporary && name.contains('=') && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_written(&entry.path(), write, false)?;
        }
    }
    Ok(())
}

fn remove(path: &Path) -> Result<(), WriteError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(WriteError::io(path)(error)),
        _ => Ok(()),
    }
}

/// Returns true if a file of this name belongs to the write. With `only_temporary`, committed files do not count.
pub fn is_of(name: &str, write: u64, only_temporary: bool) -> bool {
    name.starts_with(&temporary_prefix(write))
        || !only_temporary && name.starts_with("part-") && name.contains(&format!("-{write:016x}."))
}

/// Removes files, if they still exist.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::drafts")]
fn remove_files(paths: Vec<String>) -> Result<(), WriteError> {
    paths.iter().try_for_each(|path| remove(Path::new(path)))
}

/// Prefers `node` for the call. If the node has left, another one runs it, since it may share the disk.
pub fn on<R>(node: &str, call: Call<R>) -> Call<R> {
    call.workers([node]).allow_other_workers().priority(PRIORITY)
}

/// Per-file values, grouped by the node that has the file.
pub type ByNode<T> = BTreeMap<String, Vec<T>>;

/// Commits the temporary files, each on the node that wrote it. Returns the number of lost files. Set
/// `names_are_unique` if no other write uses the final names.
pub async fn publish_all(
    cluster: &Cluster,
    files: ByNode<(String, String)>,
    names_are_unique: bool,
) -> Result<usize, ClientError> {
    let calls = files.into_iter().map(|(node, files)| on(&node, publish::task(files, names_are_unique)));
    let commits: Vec<_> = calls.map(|call| cluster.submit(call)).collect();
    let lost = try_join_all(commits.iter().map(|commits| commits.result())).await?;
    Ok(lost.into_iter().sum::<u32>() as usize)
}

/// Removes files from their nodes.
pub async fn remove_all(cluster: &Cluster, files: ByNode<String>) -> Result<(), ClientError> {
    let calls = files.into_iter().map(|(node, files)| on(&node, remove_files::task(files)));
    let removals: Vec<_> = calls.map(|call| cluster.submit(call)).collect();
    try_join_all(removals.iter().map(|removals| removals.result())).await.map(drop)
}

/// A guard that cleans up after a write when it is finished or dropped.
pub struct WriteCleanup {
    cluster: Cluster,
    write: u64,
    /// The directory on nodes' disks; `None` if the files go elsewhere.
    directory: Option<String>,
    /// Removes files that were written elsewhere, after a failure.
    undo: Option<Call<()>>,
    is_over: bool,
}

impl WriteCleanup {
    pub fn new(cluster: &Cluster, write: u64, directory: Option<String>, undo: Option<Call<()>>) -> WriteCleanup {
        WriteCleanup { cluster: cluster.clone(), write, directory, undo, is_over: false }
    }

    /// Stops the write's running tasks and removes its files. On success (`succeeded`), committed files are kept.
    pub async fn end(mut self, succeeded: bool) {
        self.is_over = true;
        if !succeeded || self.directory.is_some() {
            self.clean_up(succeeded).await;
        }
    }

    fn clean_up(&mut self, succeeded: bool) -> impl Future<Output = ()> + Send + use<> {
        let (cluster, write, directory) = (self.cluster.clone(), self.write, self.directory.clone());
        let undo = self.undo.take().filter(|_| !succeeded);
        async move {
            let warn = |error: ClientError| {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(directory, error, "unwanted files of a write may be left");
            };
            let finish = |node: String| on(&node, finish::task(write, directory.clone(), succeeded));
            let workers = match cluster.settled_workers().await {
                Ok(workers) => workers,
                Err(error) => return warn(error),
            };
            let finished = workers.into_iter().map(|worker| cluster.submit(finish(worker.node.hex())));
            let finished: Vec<_> = finished.collect();
            let finished = join_all(finished.iter().map(|finished| finished.result())).await;
            finished.into_iter().filter_map(Result::err).for_each(warn);
            if let Some(undo) = undo {
                cluster.submit(undo.priority(PRIORITY)).result().await.unwrap_or_else(warn);
            }
        }
    }
}

impl Drop for WriteCleanup {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(self.clean_up(false))),
            Err(_) => tracing::warn!(
                directory = self.directory,
                "a write was dropped outside of a runtime, so its unfinished files are left"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_write_stops_and_awaits_its_tasks() {
        let writes = Arc::new(WriteRegistry::default());
        let running = Arc::clone(&writes).begin(1).unwrap();
        let ending = std::thread::spawn({
            let writes = Arc::clone(&writes);
            move || writes.end(1)
        });
        while !running.is_over() {
            std::thread::yield_now();
        }
        assert!(!ending.is_finished());
        drop(running);
        ending.join().unwrap();
        assert!(matches!(Arc::clone(&writes).begin(1), Err(WriteError::Over)));
        assert!(writes.begin(2).is_ok());
    }

    #[test]
    fn the_files_of_a_write_are_known_by_their_names() {
        let draft = temp_file_name(7);
        assert!(is_of(&draft, 7, true) && is_of(&format!("{draft}#1"), 7, false));
        assert!(!is_of(&draft, 9, false));
        let part = "part-00003-0000000000000007.csv.gz";
        assert!(is_of(part, 7, false) && !is_of(part, 7, true) && !is_of(part, 3, false));
    }
}
