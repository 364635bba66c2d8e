//! Puts the files of one write on nodes' disks. They get their names once all of them are whole; otherwise none is
//! left.
//!
//! ```text
//!  task:    content -> .part-WRITE-RANDOM.tmp   in the write's directory, synced to the disk
//!  client:  all tasks are done -> their files get their names, on the nodes that wrote them
//!           otherwise          -> every file with WRITE in its name is removed, on all nodes
//! ```
//!
//! `WRITE` is the number of the write. A task that runs twice writes two files, and one of them gets a name. If a node
//! is lost before its files have names, another node that sees the same disk renames them. If there is none, the files
//! are lost, and all of them must be written again.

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

/// The number of finished writes that a node remembers. It stops their tasks that still run or arrive late.
const ENDED_MAX: usize = 4096;
/// The priority of the tasks that end a write. They go before tasks that wait.
const PRIORITY: i32 = 1000;

/// The failure of a write's files.
#[derive(Debug, thiserror::Error)]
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
    /// Files were lost before they got their names.
    #[error("{files} written files were lost with their nodes at each attempt: write again once no node leaves")]
    Lost { files: usize },
}

impl WriteError {
    pub(crate) fn io(path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> WriteError {
        move |source| WriteError::Io { path: path.as_ref().display().to_string(), source }
    }
}

/// A number that no other write has.
pub fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// The beginning of the names of a write's files until they get their final names. Listings ignore such files.
fn draft_prefix(write: u64) -> String {
    format!(".part-{write:016x}-")
}

/// A new name for a file that a task of the write makes.
pub fn draft_name(write: u64) -> String {
    format!("{}{:016x}.tmp", draft_prefix(write), random())
}

/// A file that is being written. It is removed when this is dropped, unless it is kept.
pub struct Draft {
    path: String,
    is_kept: bool,
}

impl Draft {
    pub fn new(path: String) -> Draft {
        Draft { path, is_kept: false }
    }

    /// Keeps the file, which is whole, and returns its path.
    pub fn keep(mut self) -> String {
        self.is_kept = true;
        std::mem::take(&mut self.path)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_kept {
            // If the file cannot be removed, the end of the write removes it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// The writes that have running tasks on a node, and those that are over.
#[derive(Debug, Default)]
pub struct Writes {
    state: Mutex<WritesState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct WritesState {
    running: HashMap<u64, usize>,
    over: VecDeque<u64>,
}

/// A running task of a write.
pub struct RunningWrite {
    writes: Arc<Writes>,
    write: u64,
}

impl Writes {
    pub fn of(node: &CurrentNode) -> Arc<Writes> {
        node.extension(Writes::default)
    }

    fn lock(&self) -> MutexGuard<'_, WritesState> {
        self.state.lock()
    }

    pub fn begin(self: Arc<Self>, write: u64) -> Result<RunningWrite, WriteError> {
        let mut state = self.lock();
        if state.over.contains(&write) {
            return Err(WriteError::Over);
        }
        *state.running.entry(write).or_default() += 1;
        drop(state);
        Ok(RunningWrite { writes: self, write })
    }

    fn is_over(&self, write: u64) -> bool {
        self.lock().over.contains(&write)
    }

    /// Lets no more tasks of the write begin, and waits for the running ones. These fail at their next rows.
    fn end(&self, write: u64) {
        let mut state = self.lock();
        if !state.over.contains(&write) {
            state.over.push_back(write);
            if state.over.len() > ENDED_MAX {
                state.over.pop_front();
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

/// Gives files their names. Returns the number of files that were not found.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::drafts")]
fn publish(files: Vec<(String, String)>, are_new: bool) -> Result<u32, WriteError> {
    let mut lost = 0;
    let mut directories = BTreeSet::new();
    for (from, to) in &files {
        // The final path may be in partition directories below the draft's.
        let top = Path::new(from).parent();
        let parent = Path::new(to).parent().filter(|parent| Some(*parent) != top && Path::new(from).exists());
        if let Some(parent) = parent {
            fs::create_dir_all(parent).map_err(WriteError::io(parent))?;
            directories.extend(parent.ancestors().take_while(|above| top.is_some_and(|top| above.starts_with(top))));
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

/// Ends a write on this node. Stops its tasks and removes its files from the directory. After a successful write
/// (`is_good`) the files with final names stay.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::drafts")]
fn finish(write: u64, directory: Option<String>, is_good: bool) -> Result<(), WriteError> {
    if let Some(node) = CurrentNode::get() {
        Writes::of(&node).end(write);
    }
    directory.map_or(Ok(()), |directory| remove_written(Path::new(&directory), write, is_good))
}

/// Removes the files of a write from a directory. Those with final names may be in its partition directories.
fn remove_written(directory: &Path, write: u64, only_drafts: bool) -> Result<(), WriteError> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        // Nothing was written on this node.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return Ok(()),
        Err(error) => return Err(WriteError::io(directory)(error)),
    };
    for entry in entries {
        let entry = entry.map_err(WriteError::io(directory))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_of(&name, write, only_drafts) {
            remove(&entry.path())?;
        } else if !only_drafts && name.contains('=') && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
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

/// Returns true if the write made a file with this name. With `only_drafts`, files with
/// final names do not count.
pub fn is_of(name: &str, write: u64, only_drafts: bool) -> bool {
    name.starts_with(&draft_prefix(write))
        || !only_drafts && name.starts_with("part-") && name.contains(&format!("-{write:016x}."))
}

/// Removes files, if they still exist.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::drafts")]
fn remove_files(paths: Vec<String>) -> Result<(), WriteError> {
    paths.iter().try_for_each(|path| remove(Path::new(path)))
}

/// Sends the call to this node. If the node has left, another one runs it, since it may see the same disk.
pub fn on<R>(node: &str, call: Call<R>) -> Call<R> {
    call.workers([node]).allow_other_workers().priority(PRIORITY)
}

/// Values for files, by the node that has the files.
pub type ByNode<T> = BTreeMap<String, Vec<T>>;

/// Gives the files their names, each on the node that wrote it. Returns the number of lost files. `are_new` is set if
/// only this write can have made files with these names.
pub async fn publish_all(
    cluster: &Cluster,
    files: ByNode<(String, String)>,
    are_new: bool,
) -> Result<usize, ClientError> {
    let calls = files.into_iter().map(|(node, files)| on(&node, publish::task(files, are_new)));
    let published: Vec<_> = calls.map(|call| cluster.submit(call)).collect();
    let lost = try_join_all(published.iter().map(|published| published.result())).await?;
    Ok(lost.into_iter().sum::<u32>() as usize)
}

/// Removes files from their nodes.
pub async fn remove_all(cluster: &Cluster, files: ByNode<String>) -> Result<(), ClientError> {
    let calls = files.into_iter().map(|(node, files)| on(&node, remove_files::task(files)));
    let removed: Vec<_> = calls.map(|call| cluster.submit(call)).collect();
    try_join_all(removed.iter().map(|removed| removed.result())).await.map(drop)
}

/// Ends a write when it is finished or dropped.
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

    /// Stops the running tasks of the write and removes its files. After a successful write (`is_good`) the files with
    /// final names stay.
    pub async fn end(mut self, is_good: bool) {
        self.is_over = true;
        if !is_good || self.directory.is_some() {
            self.ended(is_good).await;
        }
    }

    fn ended(&mut self, is_good: bool) -> impl Future<Output = ()> + Send + use<> {
        let (cluster, write, directory) = (self.cluster.clone(), self.write, self.directory.clone());
        let undo = self.undo.take().filter(|_| !is_good);
        async move {
            let warn = |error: ClientError| {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(directory, error, "unwanted files of a write may be left");
            };
            let finish = |node: String| on(&node, finish::task(write, directory.clone(), is_good));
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
            Ok(runtime) => drop(runtime.spawn(self.ended(false))),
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
    fn a_write_that_is_over_stops_its_tasks_and_waits_for_them() {
        let writes = Arc::new(Writes::default());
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
        let draft = draft_name(7);
        assert!(is_of(&draft, 7, true) && is_of(&format!("{draft}#1"), 7, false));
        assert!(!is_of(&draft, 9, false));
        let part = "part-00003-0000000000000007.csv.gz";
        assert!(is_of(part, 7, false) && !is_of(part, 7, true) && !is_of(part, 3, false));
    }
}
