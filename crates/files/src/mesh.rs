//! Client-side listing and reading of files on workers' disks.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use futures::future::{BoxFuture, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};
use starling_client::Cluster;
use starling_core::ids::NodeId;
use starling_runtime::task::{Call, ClientError};

use super::error::FilesError;
use super::listing::{Copy, FileEntry, Found, Listing, MeshFile, name_of};
use super::paths::absolute;
use super::read::READ_BYTES_MAX;
use super::tasks;

/// The priority of file tasks. They run ahead of queued tasks, since query planning waits for them.
const PRIORITY: i32 = 1 << 20;
/// The number of paths that one task looks up. Even the longest paths then fit in its arguments.
const PATHS_PER_TASK: usize = 2048;
/// The number of files that all workers look up to find out whether they share a file system.
const SAMPLED_PATHS: usize = 64;
/// The maximum number of chunks in flight per file.
pub(super) const CHUNKS_IN_FLIGHT: usize = 4;

/// Prefers `node` for the call. If the node has left, the task runs on another one and reports the departure, instead
/// of waiting forever.
pub(super) fn on_node<R>(node: NodeId, call: Call<R>) -> Call<R> {
    call.workers([node.hex()]).allow_other_workers().priority(PRIORITY)
}

/// The maximum number of listing rounds. A node may be briefly absent during a scheduler failover.
const ROUNDS_MAX: usize = 3;

/// The names of the workers. Waits until the scheduler knows them.
pub(super) async fn names(cluster: &Cluster) -> Result<BTreeMap<NodeId, String>, FilesError> {
    Ok(cluster.settled_workers().await?.into_iter().map(|info| (info.node, info.name)).collect())
}

/// The name of a node, if it is known at this moment, or else its id.
pub(super) fn node_name(cluster: &Cluster, node: NodeId) -> String {
    let names = cluster.worker_infos().into_iter().map(|info| (info.node, info.name)).collect();
    name_of(&names, [node])
}

/// Lists the workers' files under `path`: a file, a directory with all files below it, or a pattern with `*`, `?`,
/// `[..]` or `**`. A relative path starts from the client's working directory.
///
/// This waits for every worker, and so for a free slot on a busy one. During a scheduler failover, it waits until the
/// workers have rejoined.
///
/// # Errors
/// [`FilesError::NoWorkers`], and [`FilesError::Client`] if a node cannot list the path, as with more than
/// [`FILES_MAX`](super::FILES_MAX) files or a directory without permission. A path that no worker has is not an error
/// here; use [`Listing::check`].
pub async fn list(cluster: &Cluster, path: &str) -> Result<Listing, FilesError> {
    list_boxed(cluster, path).await
}

/// The boxed body of [`list`], so that the calling crate need not compile it.
#[inline(never)]
fn list_boxed<'a>(cluster: &'a Cluster, path: &'a str) -> BoxFuture<'a, Result<Listing, FilesError>> {
    Box::pin(async move {
        let path = absolute(path);
        list_on_all_workers(cluster, &path, || tasks::find::task(path.clone())).await
    })
}

/// Like [`list`], for absolute file paths. Other paths are ignored. The listing is named after the first path.
pub fn list_files<'a>(cluster: &'a Cluster, paths: &'a [String]) -> BoxFuture<'a, Result<Listing, FilesError>> {
    Box::pin(async move {
        let name = paths.first().map_or("", String::as_str);
        let mut chunks = paths.chunks(PATHS_PER_TASK);
        let list_chunk =
            |chunk: &'a [String]| list_on_all_workers(cluster, name, move || tasks::find_files::task(chunk.to_vec()));
        let mut listing = list_chunk(chunks.next().unwrap_or_default()).await?;
        for chunk in chunks {
            let more = list_chunk(chunk).await?;
            listing.asked.extend(more.asked);
            listing.files.extend(more.files);
        }
        listing.files.sort_by(|left, right| left.path.cmp(&right.path));
        listing.files.dedup_by(|left, right| left.path == right.path);
        Ok(listing)
    })
}

/// Like [`list_files`], but if all workers have the same sample of many files, they are taken to share a file system,
/// and divide the paths among them. Each file then has one copy, and no node counts as lacking it.
pub fn list_shared_files<'a>(cluster: &'a Cluster, paths: &'a [String]) -> BoxFuture<'a, Result<Listing, FilesError>> {
    Box::pin(async move {
        if paths.len() > PATHS_PER_TASK && is_sample_shared(cluster, paths).await? {
            let calls =
                paths.chunks(PATHS_PER_TASK).map(|chunk| tasks::find_files::task(chunk.to_vec()).priority(PRIORITY));
            let requests: Vec<_> = calls.map(|call| cluster.submit(call)).collect();
            let mut files = Vec::with_capacity(paths.len());
            for (node, found) in cluster.gather(&requests).await? {
                let (Some(node), Found::Files(entries)) = (node, found) else { continue };
                let file =
                    |FileEntry { path, size, modified }| MeshFile { path, copies: vec![Copy { node, size, modified }] };
                files.extend(entries.into_iter().map(file));
            }
            if files.len() == paths.len() {
                files.sort_by(|left, right| left.path.cmp(&right.path));
                return Ok(Listing { path: paths[0].clone(), asked: BTreeMap::new(), is_directory: true, files });
            }
        }
        list_files(cluster, paths).await
    })
}

/// True if all workers have a sample of these files, with equal sizes and times.
async fn is_sample_shared(cluster: &Cluster, paths: &[String]) -> Result<bool, FilesError> {
    let sample: Vec<String> = paths.iter().step_by(paths.len().div_ceil(SAMPLED_PATHS)).cloned().collect();
    let listing = list_files(cluster, &sample).await?;
    let is_shared = |file: &MeshFile| {
        let equal_copies =
            file.copies.iter().filter(|copy| (copy.size, copy.modified) == (file.size(), file.modified()));
        equal_copies.count() == listing.asked.len()
    };
    Ok(listing.files.len() == sample.len() && listing.files.iter().all(is_shared))
}

async fn list_on_all_workers(
    cluster: &Cluster,
    path: &str,
    list_call: impl Fn() -> Call<(Option<NodeId>, Found)>,
) -> Result<Listing, FilesError> {
    let mut names = names(cluster).await?;
    if names.is_empty() {
        return Err(FilesError::NoWorkers);
    }
    let mut responses = BTreeMap::new();
    let mut pending_nodes: Vec<NodeId> = names.keys().copied().collect();
    for _ in 0..ROUNDS_MAX {
        let requests = pending_nodes.iter().map(|&node| cluster.submit(on_node(node, list_call())));
        let requests: Vec<_> = requests.collect();
        let results = try_join_all(requests.iter().map(|request| request.result())).await?;
        responses.extend(results.into_iter().filter_map(|(node, found)| Some((node?, found))));
        pending_nodes.retain(|node| !responses.contains_key(node));
        if pending_nodes.is_empty() {
            break;
        }
        // Other workers ran the tasks of the missing nodes, which have left or were briefly absent.
        let live_workers = self::names(cluster).await?;
        pending_nodes.retain(|node| live_workers.contains_key(node));
        names.extend(live_workers);
    }
    Ok(Listing::merge(path, &names, responses.into_iter().collect()))
}

/// Reads a range of a file in chunks, spread over the nodes that have it. A failed chunk is retried on the next node.
///
/// # Errors
/// [`FilesError::Changed`] if the file has changed on one of these nodes, and no other has the chunk. Otherwise the
/// last error of a node.
pub async fn read(cluster: &Cluster, file: &MeshFile, range: Range<u64>) -> Result<Bytes, FilesError> {
    let end = range.end.min(file.size());
    let starts = (range.start..end).step_by(READ_BYTES_MAX as usize);
    let chunks = stream::iter(starts.enumerate())
        .map(|(first_copy, start)| read_chunk(cluster, file, first_copy, start..(start + READ_BYTES_MAX).min(end)))
        .buffered(CHUNKS_IN_FLIGHT);
    let mut chunks: Vec<Bytes> = chunks.try_collect().await?;
    if chunks.len() == 1 {
        return Ok(chunks.remove(0));
    }
    let mut contents = BytesMut::with_capacity(end.saturating_sub(range.start) as usize);
    chunks.iter().for_each(|chunk| contents.extend_from_slice(chunk));
    Ok(contents.freeze())
}

/// Reads one chunk. `first_copy` selects the copy that is tried first.
pub(super) async fn read_chunk(
    cluster: &Cluster,
    file: &MeshFile,
    first_copy: usize,
    range: Range<u64>,
) -> Result<Bytes, FilesError> {
    let mut last_error = None;
    let copies = file.copies.len();
    for attempt in 0..2 * copies {
        // All nodes may have been absent during a scheduler failover, so a second round follows if any is back.
        if attempt == copies {
            let live_workers = names(cluster).await?;
            if matches!(last_error, Some(FilesError::Changed { .. }))
                || !file.nodes().any(|node| live_workers.contains_key(&node))
            {
                break;
            }
        }
        let copy = &file.copies[(first_copy + attempt) % file.copies.len()];
        match read_chunk_from(cluster, file, copy, range.clone()).await {
            Ok(bytes) => return Ok(bytes),
            Err(error @ FilesError::Client(ClientError::SchedulerLost(_))) => return Err(error),
            Err(error) => {
                tracing::debug!(path = file.path, node = %copy.node, %error, "a copy of a file could not be read");
                // A change of the file explains other failures, too, so it is the one to report.
                if !matches!(last_error, Some(FilesError::Changed { .. })) {
                    last_error = Some(error);
                }
            }
        }
    }
    Err(last_error.unwrap_or_else(|| FilesError::Nowhere { path: file.path.clone(), asked: "nobody".into() }))
}

pub(super) async fn read_chunk_from(
    cluster: &Cluster,
    file: &MeshFile,
    copy: &Copy,
    range: Range<u64>,
) -> Result<Bytes, FilesError> {
    let call = tasks::read_range::task(copy.node, entry_of(file, copy), range.start, range.end);
    match cluster.submit(on_node(copy.node, call)).result().await? {
        Some(bytes) => Ok(bytes.0),
        None => Err(FilesError::Changed { path: file.path.clone(), node: node_name(cluster, copy.node) }),
    }
}

/// The node's copy of the file, as an entry.
pub(super) fn entry_of(file: &MeshFile, copy: &Copy) -> FileEntry {
    FileEntry { path: file.path.clone(), size: copy.size, modified: copy.modified }
}
