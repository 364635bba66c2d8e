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
//!
//! Object stores have no commit: a task uploads a whole file under its final name. [`WriteCleanup`] serves both kinds of
//! writes. After a failure it stops their tasks, and waits for the uploads in flight.

mod cleanup;
mod dropped;
mod registry;
mod shared_disks;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use starling_client::{Cluster, CurrentNode};
use starling_macros::task;
use starling_runtime::task::{Call, ClientError};
use starling_runtime::value::Data;
use starling_runtime::whole_file::{rename_through_links, sync_directory};

pub use self::cleanup::{WriteCleanup, cleanup_problem, describe_new_files, with_note};
pub use self::dropped::{UnsettledWrite, wait_for_dropped_writes};
pub use self::registry::{RunningWrite, WriteRegistry};
pub use self::shared_disks::{NodePair, find_shared_disks};

/// The priority of commit and cleanup tasks, which run ahead of queued ones.
const PRIORITY: i32 = 1000;

/// An error from committing or cleaning up a write.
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
pub fn temporary_prefix(write: u64) -> String {
    format!(".part-{write:016x}-")
}

/// The write to which a temporary file belongs.
fn write_of(temp_file: &str) -> Option<u64> {
    let name = Path::new(temp_file).file_name()?.to_str()?;
    let (digits, _) = name.strip_prefix(".part-")?.split_once('-')?;
    u64::from_str_radix(digits, 16).ok()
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

/// Commits temporary files by renaming them. Returns the number of files that were not found.
#[task(crate = starling_runtime, json = false, module = "starling_collections::files::drafts")]
fn publish(files: Vec<(String, String)>, are_new: bool) -> Result<u32, WriteError> {
    // The cleanup of a cancelled write must wait for this task, or it could miss a renamed file.
    let write = files.first().and_then(|(temp_file, _)| write_of(temp_file));
    let _running =
        CurrentNode::get().zip(write).map(|(node, write)| WriteRegistry::of(&node).begin(write)).transpose()?;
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
        let renamed = if are_new || from == to {
            fs::rename(from, to)
        } else {
            rename_through_links(Path::new(from), Path::new(to))
        };
        match renamed {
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
    let Some(directory) = directory else { return Ok(()) };
    let mut paths = Vec::new();
    find_written(Path::new(&directory), write, is_good, &mut paths)?;
    paths.sort_unstable();
    let mut failures = paths.iter().filter_map(|path| Some((path, remove(path).err()?)));
    let Some((first, cause)) = failures.next() else { return Ok(()) };
    let files = describe_new_files(1 + failures.count(), &first.display().to_string());
    Err(WriteError::io(directory)(io::Error::other(format!("{files}: {cause}"))))
}

/// Finds the files of a write in a directory. Those with final names may be in its partition directories.
fn find_written(
    directory: &Path,
    write: u64,
    only_temporary: bool,
    paths: &mut Vec<PathBuf>,
) -> Result<(), WriteError> {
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
            paths.push(entry.path());
        } else if !only_temporary && name.contains('=') && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            find_written(&entry.path(), write, false, paths)?;
        }
    }
    Ok(())
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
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
    paths.iter().try_for_each(|path| remove(Path::new(path)).map_err(WriteError::io(path)))
}

/// Prefers `node` for the call. If the node has left, another one runs it, since it may share the disk.
pub fn on<R>(node: &str, call: Call<R>) -> Call<R> {
    call.workers([node]).allow_other_workers().priority(PRIORITY)
}

/// Per-file values, grouped by the node that has the file.
pub type ByNode<T> = BTreeMap<String, Vec<T>>;

/// Commits the temporary files, each on the node that wrote it. Returns the outcome for each node, which is its number
/// of lost files. Set `names_are_unique` if no other write uses the final names.
pub async fn publish_all(
    cluster: &Cluster,
    files: ByNode<(String, String)>,
    names_are_unique: bool,
) -> BTreeMap<String, Result<usize, ClientError>> {
    let mut commits = Vec::new();
    for (node, files) in files {
        let commit = cluster.submit(on(&node, publish::task(files, names_are_unique)));
        commits.push(async move { (node, commit.result().await.map(|lost| lost as usize)) });
    }
    join_all(commits).await.into_iter().collect()
}

/// Removes files from their nodes.
pub async fn remove_all(cluster: &Cluster, files: ByNode<String>) -> Result<(), ClientError> {
    let calls = files.into_iter().map(|(node, files)| on(&node, remove_files::task(files)));
    let removals: Vec<_> = calls.map(|call| cluster.submit(call)).collect();
    join_all(removals.iter().map(|removal| removal.result())).await.into_iter().collect()
}

/// Removes a node's own copies of files. No other node takes over, since its files of these paths must stay.
pub async fn remove_copies(cluster: &Cluster, node: &str, paths: Vec<String>) -> Result<(), ClientError> {
    run_only_on(cluster, node, remove_files::task(paths)).await.map(drop)
}

/// The number of these temporary files that a node does not see. It is 0 if the node has left. They are on other disks,
/// or a FUSE mount has a stale listing, which [`find_shared_disks`] tells apart.
pub async fn count_unseen(cluster: &Cluster, node: &str, temp_files: Vec<String>) -> Result<usize, ClientError> {
    // Renaming a file to its own name changes nothing. Unlike a listing, NFS does not answer it from a stale cache.
    let renames: Vec<(String, String)> = temp_files.into_iter().map(|path| (path.clone(), path)).collect();
    let unseen = run_only_on(cluster, node, publish::task(renames, false)).await?;
    Ok(unseen.unwrap_or(0) as usize)
}

/// `None` if the node has left.
async fn run_only_on<R: Data>(cluster: &Cluster, node: &str, call: Call<R>) -> Result<Option<R>, ClientError> {
    let results = cluster.run_on(call, [node]).await;
    match results.and_then(|results| results.into_values().next().transpose()) {
        Err(ClientError::NoSuchWorker { .. }) => Ok(None),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_write_are_known_by_their_names() {
        let draft = temp_file_name(7);
        assert!(is_of(&draft, 7, true) && is_of(&format!("{draft}#1"), 7, false));
        assert!(!is_of(&draft, 9, false));
        assert_eq!(write_of(&format!("/out/{draft}")), Some(7));
        let part = "part-00003-0000000000000007.csv.gz";
        assert!(is_of(part, 7, false) && !is_of(part, 7, true) && !is_of(part, 3, false));
    }
}
