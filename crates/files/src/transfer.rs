//! Copies files from the client to nodes, and back.
//!
//! The client sends each chunk to one worker, from which the others fetch it, so the client's traffic does not grow
//! with the number of copies. At most [`CHUNKS_IN_FLIGHT`] chunks of [`CHUNK_BYTES`] bytes are in flight.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use futures::future::{join_all, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use starling_client::Cluster;
use starling_core::ids::NodeId;
use starling_runtime::value::Buffer;

use super::error::FilesError;
use super::listing::{Copy, MeshFile, name_of};
use super::mesh::{CHUNKS_IN_FLIGHT, entry_of, list, names, node_name, on_node, read_chunk_from};
use super::paths::absolute;
use super::progress::CopyProgress;
use super::read;
use super::stamp::modified;
use super::tasks;
use super::write::{self, Begun};

/// The chunk size in bytes.
const CHUNK_BYTES: u64 = 4 << 20;

/// The workers that get a file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums)]
pub enum Targets {
    /// All workers.
    All,
    /// This many workers: first those that have the file already, then others, sorted by name.
    Some(usize),
    /// These workers, each given by its name or by the first digits of its node's id.
    Named(Vec<String>),
}

/// Options for copying a file to nodes.
#[derive(Clone, Debug, Default)]
#[allow(clippy::exhaustive_structs)]
pub struct PutOptions {
    /// The absolute path on the nodes. By default it is that of the local file.
    pub path: Option<String>,
    /// If set, another file with this path is overwritten.
    pub force: bool,
    /// If set, missing directories are created.
    pub make_directories: bool,
}

/// The result of [`put`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs)]
pub struct Put {
    /// The path on the nodes.
    pub path: String,
    /// Its size in bytes.
    pub size: u64,
    /// The names of the nodes that got a copy.
    pub copied: Vec<String>,
    /// The names of the nodes that had the file already.
    pub had: Vec<String>,
}

/// Options for fetching a file.
#[derive(Clone, Debug, Default)]
#[allow(clippy::exhaustive_structs)]
pub struct GetOptions {
    /// The source node, by name or id prefix. By default it is any node that has the file.
    pub node: Option<String>,
    /// The local file or directory to write to. By default it is the working directory.
    pub to: Option<PathBuf>,
    /// If set, another file there is overwritten.
    pub force: bool,
}

/// The result of [`get`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs)]
pub struct Got {
    /// The path of the local copy.
    pub path: PathBuf,
    /// Its size in bytes.
    pub size: u64,
    /// The name of the source node.
    pub from: String,
}

/// Copies a local file to workers, preserving its modification time. Each copy is renamed into place once its SHA-256
/// is verified.
///
/// # Errors
/// [`FilesError::Exists`] and [`FilesError::NoDirectory`], before anything was written. Later [`FilesError::NotCopied`]
/// or [`FilesError::Damaged`] names a node that has no copy. Its partial file was removed, but other nodes may have the
/// file.
pub async fn put(cluster: &Cluster, file: &Path, to: &Targets, options: &PutOptions) -> Result<Put, FilesError> {
    put_counted(cluster, file, to, options, &CopyProgress::default()).await
}

/// Does the same as [`put`], and counts the copied bytes meanwhile.
///
/// # Errors
/// As [`put`].
pub async fn put_counted(
    cluster: &Cluster,
    file: &Path,
    to: &Targets,
    options: &PutOptions,
    progress: &CopyProgress,
) -> Result<Put, FilesError> {
    let local = file.display().to_string();
    let open = File::open(file).map_err(FilesError::io(&*local))?;
    let metadata = open.metadata().map_err(FilesError::io(&*local))?;
    if metadata.is_dir() {
        return Err(FilesError::IsDirectory { path: local });
    }
    let path = match &options.path {
        Some(path) if !Path::new(path).is_absolute() => return Err(FilesError::Relative { path: path.clone() }),
        Some(path) => path.clone(),
        None => absolute(file.to_str().ok_or_else(|| FilesError::NotUtf8 { path: local.clone() })?),
    };
    let names = names(cluster).await?;
    let nodes = targets(cluster, &names, to, &path).await?;
    let sending = PutTransfer {
        cluster,
        names: &names,
        file: &open,
        path: &path,
        size: metadata.len(),
        transfer: write::transfer_number(),
        progress,
    };
    let (missing_on, had) = match sending.begin(&nodes, options).await {
        Ok(begun) => begun,
        Err(error) => {
            sending.abort(&nodes).await;
            return Err(error);
        }
    };
    let done = if missing_on.is_empty() { Ok(()) } else { sending.send(&missing_on, modified(&metadata)).await };
    if let Err(error) = done {
        sending.abort(&missing_on).await;
        return Err(error);
    }
    let named = |nodes: &[NodeId]| nodes.iter().map(|&node| name_of(&names, [node])).collect();
    Ok(Put { size: metadata.len(), copied: named(&missing_on), had: named(&had), path })
}

/// A file that is being copied to nodes.
struct PutTransfer<'a> {
    cluster: &'a Cluster,
    names: &'a BTreeMap<NodeId, String>,
    file: &'a File,
    path: &'a str,
    size: u64,
    transfer: u64,
    progress: &'a CopyProgress,
}

impl PutTransfer<'_> {
    /// The transfer id for one node. Nodes that share a disk would otherwise write to the same temporary file.
    fn transfer_to(&self, node: NodeId) -> u64 {
        self.transfer ^ node.0.iter().fold(0, |bits: u64, byte| bits.rotate_left(8) ^ u64::from(*byte))
    }

    fn name(&self, node: NodeId) -> String {
        name_of(self.names, [node])
    }

    fn not_copied(&self, node: NodeId) -> impl FnOnce(FilesError) -> FilesError + use<'_> {
        let on = self.name(node);
        move |error| FilesError::NotCopied { path: self.path.to_owned(), on, source: Box::new(error) }
    }

    /// Prepares the nodes. Returns those that need the file, and those that have it.
    async fn begin(&self, nodes: &[NodeId], options: &PutOptions) -> Result<(Vec<NodeId>, Vec<NodeId>), FilesError> {
        let (mut missing_on, mut had, mut others, mut digest) = (Vec::new(), Vec::new(), Vec::new(), None);
        for (node, begun) in self.prepare(nodes, options, false).await? {
            match begun {
                Begun::Ready => missing_on.push(node),
                Begun::Another => others.push(node),
                Begun::SameSize(theirs) => {
                    let ours = match digest {
                        Some(ours) => ours,
                        None => *digest.insert(read::digest(self.file).map_err(FilesError::io(self.path))?),
                    };
                    if ours == theirs { had.push(node) } else { others.push(node) }
                }
                Begun::NoDirectory(_) | Begun::IsDirectory => return Err(self.rejection_error(node, begun)),
            }
        }
        if let Some(&node) = others.first().filter(|_| !options.force) {
            return Err(self.rejection_error(node, Begun::Another));
        }
        for (node, begun) in self.prepare(&others, options, true).await? {
            match begun {
                Begun::Ready => missing_on.push(node),
                begun => return Err(self.rejection_error(node, begun)),
            }
        }
        Ok((missing_on, had))
    }

    /// Prepares the destination on each node, and returns the responses.
    async fn prepare(
        &self,
        nodes: &[NodeId],
        options: &PutOptions,
        overwrite: bool,
    ) -> Result<Vec<(NodeId, Begun)>, FilesError> {
        let begin = |&node: &NodeId| {
            let call = tasks::put_begin::task(
                node,
                self.path.to_owned(),
                self.transfer_to(node),
                self.size,
                overwrite,
                options.make_directories,
            );
            let begun = self.cluster.submit(on_node(node, call));
            async move {
                let begun = begun.result().await.map_err(|error| self.not_copied(node)(error.into()))?;
                Ok((node, begun))
            }
        };
        // This waits for all nodes, so that none begins after an abort.
        join_all(nodes.iter().map(begin)).await.into_iter().collect()
    }

    /// The error for a node that cannot accept the file.
    fn rejection_error(&self, node: NodeId, begun: Begun) -> FilesError {
        let (path, on) = (self.path.to_owned(), self.name(node));
        match begun {
            Begun::NoDirectory(path) => FilesError::NoDirectory { path, on },
            Begun::IsDirectory => FilesError::IsDirectory { path },
            Begun::Ready | Begun::Another | Begun::SameSize(_) => FilesError::Exists { path, on },
        }
    }

    async fn send(&self, nodes: &[NodeId], time: u64) -> Result<(), FilesError> {
        self.progress.begin(self.size);
        let mut hash = Sha256::new();
        // Chunks are hashed in order, but sent concurrently.
        let chunks = (0..self.size).step_by(CHUNK_BYTES as usize).map(|at| {
            let bytes =
                read::read_at(self.file, at, (at + CHUNK_BYTES).min(self.size)).map_err(FilesError::io(self.path));
            let bytes = bytes.and_then(|bytes| {
                let is_whole = bytes.len() as u64 == CHUNK_BYTES.min(self.size - at);
                let changed = || FilesError::Changed { path: self.path.to_owned(), node: "this machine".into() };
                is_whole.then_some(bytes).ok_or_else(changed)
            })?;
            hash.update(&bytes);
            Ok(self.send_chunk(nodes, at, bytes.into()))
        });
        stream::iter(chunks).try_buffer_unordered(CHUNKS_IN_FLIGHT).try_collect::<()>().await?;
        let sent: [u8; 32] = hash.finalize().into();
        let end = |&node: &NodeId| {
            let call = tasks::put_end::task(node, self.path.to_owned(), self.transfer_to(node), sent, time);
            let ended = self.cluster.submit(on_node(node, call));
            async move {
                match ended.result().await {
                    Ok(true) => Ok(()),
                    Ok(false) => Err(FilesError::Damaged { path: self.path.to_owned(), on: self.name(node) }),
                    Err(error) => Err(self.not_copied(node)(error.into())),
                }
            }
        };
        join_all(nodes.iter().map(end)).await.into_iter().collect()
    }

    /// Sends one chunk to all nodes.
    async fn send_chunk(&self, nodes: &[NodeId], at: u64, bytes: Buffer) -> Result<(), FilesError> {
        let nbytes = bytes.len() as u64;
        let bytes = self.cluster.scatter(bytes).await?;
        let written = nodes.iter().map(|&node| {
            let call = tasks::put_piece::task(node, self.path.to_owned(), self.transfer_to(node), at, &bytes);
            let written = self.cluster.submit(on_node(node, call));
            async move { written.result().await.map_err(|error| self.not_copied(node)(error.into())) }
        });
        try_join_all(written).await?;
        self.progress.add(nbytes);
        Ok(())
    }

    /// Removes the partial files. Errors are only logged, since the copy has already failed.
    async fn abort(&self, nodes: &[NodeId]) {
        let abort = |&node: &NodeId| {
            self.cluster
                .submit(on_node(node, tasks::put_abort::task(node, self.path.to_owned(), self.transfer_to(node))))
        };
        let aborted: Vec<_> = nodes.iter().map(abort).collect();
        for (aborted, &node) in join_all(aborted.iter().map(|aborted| aborted.result())).await.iter().zip(nodes) {
            if let Err(error) = aborted {
                tracing::warn!(path = self.path, %node, %error, "the pieces of a file could not be removed");
            }
        }
    }
}

/// The nodes that get a file.
async fn targets(
    cluster: &Cluster,
    names: &BTreeMap<NodeId, String>,
    to: &Targets,
    path: &str,
) -> Result<Vec<NodeId>, FilesError> {
    if names.is_empty() {
        return Err(FilesError::NoWorkers);
    }
    match to {
        Targets::All => Ok(names.keys().copied().collect()),
        Targets::Named(wanted) => {
            let mut nodes = wanted.iter().map(|name| by_name(names, name)).collect::<Result<Vec<_>, _>>()?;
            nodes.sort_unstable();
            nodes.dedup();
            Ok(nodes)
        }
        &Targets::Some(copies) if copies > names.len() => {
            Err(FilesError::TooFewWorkers { workers: names.len(), copies })
        }
        &Targets::Some(copies) => {
            let listing = list(cluster, path).await?;
            let has = |node: &NodeId| listing.files.iter().any(|file| file.nodes().any(|having| having == *node));
            let mut nodes: Vec<NodeId> = names.keys().copied().collect();
            nodes.sort_by_key(|node| (!has(node), names.get(node)));
            nodes.truncate(copies);
            Ok(nodes)
        }
    }
}

/// The worker with this name, or whose node's id begins with it.
fn by_name(names: &BTreeMap<NodeId, String>, wanted: &str) -> Result<NodeId, FilesError> {
    let fits = |(node, name): &(&NodeId, &String)| *name == wanted || node.hex().starts_with(wanted);
    let all =
        |nodes: &[NodeId]| nodes.iter().map(|node| format!("{} ({node})", names[node])).collect::<Vec<_>>().join(", ");
    let matches: Vec<NodeId> = names.iter().filter(fits).map(|(&node, _)| node).collect();
    match matches[..] {
        _ if wanted.is_empty() => Err(FilesError::NoSuchWorker {
            name: "without a name".into(),
            known: all(&names.keys().copied().collect::<Vec<_>>()),
        }),
        [node] => Ok(node),
        [] => Err(FilesError::NoSuchWorker {
            name: wanted.to_owned(),
            known: all(&names.keys().copied().collect::<Vec<_>>()),
        }),
        _ => Err(FilesError::AmbiguousWorker { name: wanted.to_owned(), matching: all(&matches) }),
    }
}

/// Fetches a file from a worker, preserving its modification time. The copy is renamed into place once its SHA-256 is
/// verified.
///
/// # Errors
/// [`FilesError::Nowhere`], [`FilesError::Differs`] if no node is named and copies differ, and [`FilesError::Exists`].
/// After [`FilesError::Changed`] and [`FilesError::Damaged`] nothing is left of the copy.
pub async fn get(cluster: &Cluster, path: &str, options: &GetOptions) -> Result<Got, FilesError> {
    get_counted(cluster, path, options, &CopyProgress::default()).await
}

/// Does the same as [`get`], and counts the copied bytes meanwhile.
///
/// # Errors
/// As [`get`].
pub async fn get_counted(
    cluster: &Cluster,
    path: &str,
    options: &GetOptions,
    progress: &CopyProgress,
) -> Result<Got, FilesError> {
    let names = names(cluster).await?;
    let wanted = options.node.as_deref().map(|name| by_name(&names, name)).transpose()?;
    let path = &absolute(path);
    let mut listing = list(cluster, path).await?;
    if let Some(wanted) = wanted {
        for file in &mut listing.files {
            file.copies.retain(|copy| copy.node == wanted);
        }
        listing.files.retain(|file| !file.copies.is_empty());
        listing.asked.retain(|node, _| *node == wanted);
    }
    listing.check(false)?;
    if listing.is_directory {
        return Err(FilesError::IsDirectory { path: path.clone() });
    }
    // A path that exists and is not a directory is one file.
    let Some(file) = listing.files.first() else {
        return Err(FilesError::Nowhere {
            path: path.to_owned(),
            asked: listing.name_of(listing.asked.keys().copied()),
        });
    };
    let to = local_path(options.to.as_deref(), path);
    let mut failed = None;
    for copy in &file.copies {
        match fetch(cluster, file, copy, &to, options.force, progress).await {
            Ok(()) => return Ok(Got { path: to, size: copy.size, from: listing.name_of([copy.node]) }),
            Err(error @ (FilesError::Client(_) | FilesError::Changed { .. })) => {
                tracing::warn!(path, node = %copy.node, %error, "a copy could not be fetched");
                failed = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    Err(failed.unwrap_or_else(|| FilesError::Nowhere { path: path.to_owned(), asked: String::new() }))
}

fn local_path(to: Option<&Path>, path: &str) -> PathBuf {
    let name = Path::new(path).file_name().unwrap_or_default();
    match to {
        Some(to) if to.is_dir() => to.join(name),
        Some(to) => to.to_owned(),
        None => PathBuf::from(name),
    }
}

/// Fetches one copy of a file.
async fn fetch(
    cluster: &Cluster,
    file: &MeshFile,
    copy: &Copy,
    to: &Path,
    force: bool,
    progress: &CopyProgress,
) -> Result<(), FilesError> {
    let here = || "this machine".to_owned();
    let local = to.to_str().ok_or_else(|| FilesError::NotUtf8 { path: to.display().to_string() })?;
    let local = absolute(local);
    let call = tasks::digest::task(copy.node, entry_of(file, copy));
    let original = cluster.submit(on_node(copy.node, call)).result().await?;
    let changed = || FilesError::Changed { path: file.path.clone(), node: node_name(cluster, copy.node) };
    let original = original.ok_or_else(changed)?;
    let transfer = write::transfer_number();
    match write::begin(&local, transfer, copy.size, force, false)? {
        Begun::Ready => {}
        Begun::SameSize(digest) if digest == original => return Ok(()),
        Begun::SameSize(_) | Begun::Another => return Err(FilesError::Exists { path: local, on: here() }),
        Begun::NoDirectory(path) => return Err(FilesError::NoDirectory { path, on: here() }),
        Begun::IsDirectory => return Err(FilesError::IsDirectory { path: local }),
    }
    progress.begin(copy.size);
    let chunks = (0..copy.size).step_by(CHUNK_BYTES as usize).map(|at| async move {
        Ok::<_, FilesError>((at, read_chunk_from(cluster, file, copy, at..(at + CHUNK_BYTES).min(copy.size)).await?))
    });
    let written = stream::iter(chunks)
        .buffer_unordered(CHUNKS_IN_FLIGHT)
        .try_for_each(|(at, bytes)| {
            let written = write::write_chunk(&local, transfer, at, &bytes);
            progress.add(bytes.len() as u64);
            std::future::ready(written)
        })
        .await;
    let ended = match written {
        Ok(()) => write::end(&local, transfer, original, copy.modified),
        Err(error) => Err(error),
    };
    match ended {
        Ok(true) => Ok(()),
        Ok(false) => Err(FilesError::Damaged { path: file.path.clone(), on: here() }),
        Err(error) => {
            write::abort(&local, transfer);
            Err(error)
        }
    }
}
