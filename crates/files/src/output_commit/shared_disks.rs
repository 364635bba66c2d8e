//! Finds out if one node's removal of a file would remove that of another node.
//!
//! A FUSE mount may answer a lookup from a cached listing, so a node that misses another's file may still share its
//! disk. Here no node looks for a name that it has not created itself.
//!
//! ```text
//!  writer:  creates a marker                                renames it, which fails on a shared disk
//!  node:                      creates it too, removes it
//! ```

use std::collections::BTreeSet;
use std::fs;
use std::io;

use futures::future::try_join_all;
use starling_client::{Cluster, CurrentNode};
use starling_macros::task;
use starling_runtime::task::{Call, ClientError};
use starling_runtime::value::Data;

use super::{ByNode, RunningWrite, WriteError, WriteRegistry, remove_files, run_only_on, temp_file_name};

/// A node that has old files, and one that has written new files with their paths.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodePair {
    pub node: String,
    pub writer: String,
}

/// The pairs that turn out to share a directory, whose path ends with a slash. The
/// cleanup of the write removes the markers.
pub async fn find_shared_disks(
    cluster: &Cluster,
    write: u64,
    directory: &str,
    pairs: BTreeSet<NodePair>,
) -> Result<BTreeSet<NodePair>, ClientError> {
    let mut markers = Vec::new();
    let (mut by_writer, mut by_node): (ByNode<String>, ByNode<String>) = (ByNode::new(), ByNode::new());
    for pair in pairs {
        let marker = format!("{directory}{}", temp_file_name(write));
        by_writer.entry(pair.writer.clone()).or_default().push(marker.clone());
        by_node.entry(pair.node.clone()).or_default().push(marker.clone());
        markers.push((marker, pair));
    }
    run_on_each(cluster, &by_writer, |paths| create_markers::task(write, paths)).await?;
    run_on_each(cluster, &by_node, |paths| create_markers::task(write, paths)).await?;
    run_on_each(cluster, &by_node, remove_files::task).await?;
    let removed = run_on_each(cluster, &by_writer, |paths| find_removed_markers::task(write, paths)).await?;
    let removed: BTreeSet<String> = removed.into_iter().flatten().collect();
    Ok(markers.into_iter().filter(|(marker, _)| removed.contains(marker)).map(|(_, pair)| pair).collect())
}

/// Runs a task on each node with its paths. Returns the results of the nodes that have not left.
async fn run_on_each<R: Data>(
    cluster: &Cluster,
    paths_by_node: &ByNode<String>,
    call: impl Fn(Vec<String>) -> Call<R>,
) -> Result<Vec<R>, ClientError> {
    let mut runs = Vec::new();
    for (node, paths) in paths_by_node {
        runs.push(run_only_on(cluster, node, call(paths.clone())));
    }
    Ok(try_join_all(runs).await?.into_iter().flatten().collect())
}

/// Makes the cleanup of the write wait for this task, so that it misses no marker.
fn begin_task(write: u64) -> Result<Option<RunningWrite>, WriteError> {
    CurrentNode::get().map(|node| WriteRegistry::of(&node).begin(write)).transpose()
}

#[task(crate = starling_runtime, json = false)]
fn create_markers(write: u64, paths: Vec<String>) -> Result<(), WriteError> {
    let _running = begin_task(write)?;
    for path in &paths {
        // A mount of an object store uploads the file when it is synced.
        fs::File::create(path).and_then(|file| file.sync_all()).map_err(WriteError::io(path))?;
    }
    Ok(())
}

/// Returns those of this node's markers that another node has removed.
#[task(crate = starling_runtime, json = false)]
fn find_removed_markers(write: u64, paths: Vec<String>) -> Result<Vec<String>, WriteError> {
    let _running = begin_task(write)?;
    let mut removed = Vec::new();
    for path in &paths {
        // No cache can answer a rename to another name.
        match fs::rename(path, format!("{path}.seen")) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => removed.push(path.clone()),
            Err(error) => return Err(WriteError::io(path)(error)),
        }
    }
    Ok(removed)
}
