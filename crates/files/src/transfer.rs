//! Copies files from the client to nodes, and back.
//!
//! The client sends each chunk to one worker, from which the others fetch it, so the client's traffic does not grow
//! with the number of copies. At most [`CHUNKS_IN_FLIGHT`] chunks of [`CHUNK_BYTES`] bytes are in flight.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use futures::future::{join_all, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use starling_client::Cluster;
use starling_core::ids::NodeId;
use starling_link::question::{NotSpoken, protocol_of};
use starling_runtime::value::Buffer;

use super::error::FilesError;
use super::listing::{Copy, MeshFile, name_of};
use super::mesh::{CHUNKS_IN_FLIGHT, entry_of, list, names, node_name, on_node, read_chunk_from};
use super::paths::absolute;
use super::progress::CopyProgress;
use super::read;
use super::stamp::modified;
use super::tasks;
use super::write::{self, DestinationState};

/// The chunk size in bytes.
const CHUNK_BYTES: u64 = 4 << 20;
/// The first protocol whose nodes can set the mode of a copy.
const MODE_PROTOCOL: u32 = 16;

/// The workers that get a file.
#[derive(Clone, Debug, PartialEq, Eq)]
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
pub struct Got {
    /// The path of the local copy.
    pub path: PathBuf,
    /// Its size in bytes.
    pub size: u64,
    /// The name of the source node.
    pub from: String,
}

/// Copies a local file to workers, preserving its mode and modification time. Each copy is renamed into place once its
/// SHA-256 is verified. It gives the group and others no more permissions than a file that it replaces. A copy that has
/// the same content already gets only the mode.
///
/// # Errors
/// [`FilesError::Exists`] and [`FilesError::NoDirectory`], before anything was written. Later [`FilesError::NotCopied`]
/// or [`FilesError::Damaged`] names a node that has no copy. Its partial file was removed, but other nodes may have the
/// file.
pub async fn put(cluster: &Cluster, file: &Path, to: &Targets, options: &PutOptions) -> Result<Put, FilesError> {
    put_counted(cluster, file, to, options, &CopyProgress::default()).await
}

/// Like [`put`], and reports progress.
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
    let mode = mode_to_send(cluster, &names, &nodes, &local, metadata.mode()).await?;
    let upload = PutTransfer {
        cluster,
        names: &names,
        file: &open,
        path: &path,
        size: metadata.len(),
        mode,
        transfer: write::new_transfer_id(),
        progress,
    };
    let (missing_on, had) = match upload.begin(&nodes, options).await {
        Ok(begun) => begun,
        Err(error) => {
            upload.abort(&nodes).await;
            return Err(error);
        }
    };
    let done = if missing_on.is_empty() { Ok(()) } else { upload.send(&missing_on, modified(&metadata)).await };
    if let Err(error) = done {
        upload.abort(&missing_on).await;
        return Err(error);
    }
    upload.update_mode(&had).await?;
    let names_of = |nodes: &[NodeId]| nodes.iter().map(|&node| name_of(&names, [node])).collect();
    Ok(Put { size: metadata.len(), copied: names_of(&missing_on), had: names_of(&had), path })
}

/// The mode for the copies of the file `local`, or `None` if one of `nodes` cannot set it.
async fn mode_to_send(
    cluster: &Cluster,
    names: &BTreeMap<NodeId, String>,
    nodes: &[NodeId],
    local: &str,
    mode: u32,
) -> Result<Option<u32>, FilesError> {
    let ask = |&node: &NodeId| async move {
        match protocol_of(cluster.mesh(), node).await {
            Ok(protocol) => Ok((node, protocol)),
            Err(error) => Err(FilesError::NotCopied {
                path: local.to_owned(),
                on: name_of(names, [node]),
                source: Box::new(FilesError::io(local)(std::io::Error::other(NotSpoken::Unknown(node, error)))),
            }),
        }
    };
    // A worker that runs this code has the current protocol.
    let others: Vec<NodeId> = nodes.iter().copied().filter(|&node| node != cluster.mesh().node()).collect();
    let protocols = try_join_all(others.iter().map(ask)).await?;
    match protocols.into_iter().find(|&(_, protocol)| protocol < MODE_PROTOCOL) {
        None => Ok(Some(mode)),
        // During an upgrade, a file that all users may read is copied without its mode.
        Some(_) if mode & 0o004 != 0 => Ok(None),
        Some((node, protocol)) => {
            let cause = NotSpoken::Earlier(node, protocol);
            let problem = format!("its copies might become readable by all users, since {cause}");
            Err(FilesError::io(local)(std::io::Error::other(problem)))
        }
    }
}

/// A file that is being copied to nodes.
struct PutTransfer<'a> {
    cluster: &'a Cluster,
    names: &'a BTreeMap<NodeId, String>,
    file: &'a File,
    path: &'a str,
    size: u64,
    /// `None` if some node cannot set it.
    mode: Option<u32>,
    transfer: u64,
    progress: &'a CopyProgress,
}

impl PutTransfer<'_> {
    /// The transfer id for one node. Nodes that share a disk would otherwise write to the same temporary file.
    fn transfer_id_for(&self, node: NodeId) -> u64 {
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
        let (mut missing_on, mut up_to_date, mut conflicting, mut digest) = (Vec::new(), Vec::new(), Vec::new(), None);
        for (node, destination) in self.prepare(nodes, options, false).await? {
            match destination {
                DestinationState::Ready => missing_on.push(node),
                DestinationState::DifferentSize => conflicting.push(node),
                DestinationState::SameSize(remote_digest) => {
                    let local_digest = match digest {
                        Some(local_digest) => local_digest,
                        None => *digest.insert(read::digest(self.file).map_err(FilesError::io(self.path))?),
                    };
                    if local_digest == remote_digest { up_to_date.push(node) } else { conflicting.push(node) }
                }
                DestinationState::NoDirectory(_) | DestinationState::IsDirectory => {
                    return Err(self.rejection_error(node, destination));
                }
            }
        }
        if let Some(&node) = conflicting.first().filter(|_| !options.force) {
            return Err(self.rejection_error(node, DestinationState::DifferentSize));
        }
        for (node, destination) in self.prepare(&conflicting, options, true).await? {
            match destination {
                DestinationState::Ready => missing_on.push(node),
                destination => return Err(self.rejection_error(node, destination)),
            }
        }
        Ok((missing_on, up_to_date))
    }

    /// Prepares the destination on each node, and returns the responses.
    async fn prepare(
        &self,
        nodes: &[NodeId],
        options: &PutOptions,
        overwrite: bool,
    ) -> Result<Vec<(NodeId, DestinationState)>, FilesError> {
        let begin = |&node: &NodeId| {
            let (path, transfer) = (self.path.to_owned(), self.transfer_id_for(node));
            let call = if self.mode.is_some() {
                tasks::put_begin_with_mode::task(node, path, transfer, self.size, overwrite, options.make_directories)
            } else {
                tasks::put_begin::task(node, path, transfer, self.size, overwrite, options.make_directories)
            };
            let destination = self.cluster.submit(on_node(node, call));
            async move {
                let destination = destination.result().await.map_err(|error| self.not_copied(node)(error.into()))?;
                Ok((node, destination))
            }
        };
        // This waits for all nodes, so that none begins after an abort.
        join_all(nodes.iter().map(begin)).await.into_iter().collect()
    }

    /// The error for a node that cannot accept the file.
    fn rejection_error(&self, node: NodeId, destination: DestinationState) -> FilesError {
        let (path, on) = (self.path.to_owned(), self.name(node));
        match destination {
            DestinationState::NoDirectory(path) => FilesError::NoDirectory { path, on },
            DestinationState::IsDirectory => FilesError::IsDirectory { path },
            DestinationState::Ready | DestinationState::DifferentSize | DestinationState::SameSize(_) => {
                FilesError::Exists { path, on }
            }
        }
    }

    async fn send(&self, nodes: &[NodeId], modified_nanos: u64) -> Result<(), FilesError> {
        self.progress.begin(self.size);
        let mut hash = Sha256::new();
        // Chunks are hashed in order, but sent concurrently.
        let chunks = (0..self.size).step_by(CHUNK_BYTES as usize).map(|offset| {
            let bytes = read::read_at(self.file, offset, (offset + CHUNK_BYTES).min(self.size))
                .map_err(FilesError::io(self.path));
            let bytes = bytes.and_then(|bytes| {
                let is_complete = bytes.len() as u64 == CHUNK_BYTES.min(self.size - offset);
                let changed = || FilesError::Changed { path: self.path.to_owned(), node: "this machine".into() };
                is_complete.then_some(bytes).ok_or_else(changed)
            })?;
            hash.update(&bytes);
            Ok(self.send_chunk(nodes, offset, bytes.into()))
        });
        stream::iter(chunks).try_buffer_unordered(CHUNKS_IN_FLIGHT).try_collect::<()>().await?;
        let checksum: [u8; 32] = hash.finalize().into();
        let end = |&node: &NodeId| {
            let (path, transfer) = (self.path.to_owned(), self.transfer_id_for(node));
            let call = match self.mode {
                Some(mode) => tasks::put_end_with_mode::task(node, path, transfer, checksum, modified_nanos, mode),
                None => tasks::put_end::task(node, path, transfer, checksum, modified_nanos),
            };
            let commit = self.cluster.submit(on_node(node, call));
            async move {
                match commit.result().await {
                    Ok(true) => Ok(()),
                    Ok(false) => Err(FilesError::Damaged { path: self.path.to_owned(), on: self.name(node) }),
                    Err(error) => Err(self.not_copied(node)(error.into())),
                }
            }
        };
        join_all(nodes.iter().map(end)).await.into_iter().collect()
    }

    /// Sends one chunk to all nodes.
    async fn send_chunk(&self, nodes: &[NodeId], offset: u64, bytes: Buffer) -> Result<(), FilesError> {
        let nbytes = bytes.len() as u64;
        let bytes = self.cluster.scatter(bytes).await?;
        let written = nodes.iter().map(|&node| {
            let call = tasks::put_piece::task(node, self.path.to_owned(), self.transfer_id_for(node), offset, &bytes);
            let written = self.cluster.submit(on_node(node, call));
            async move { written.result().await.map_err(|error| self.not_copied(node)(error.into())) }
        });
        try_join_all(written).await?;
        self.progress.add(nbytes);
        Ok(())
    }

    /// Sets the mode of copies that have the right content already.
    async fn update_mode(&self, nodes: &[NodeId]) -> Result<(), FilesError> {
        let Some(mode) = self.mode else { return Ok(()) };
        let update = |&node: &NodeId| {
            let updated = self.cluster.submit(on_node(node, tasks::put_mode::task(node, self.path.to_owned(), mode)));
            async move { updated.result().await.map_err(|error| self.not_copied(node)(error.into())) }
        };
        join_all(nodes.iter().map(update)).await.into_iter().collect()
    }

    /// Removes the partial files. Errors are only logged, since the copy has already failed.
    async fn abort(&self, nodes: &[NodeId]) {
        let abort = |&node: &NodeId| {
            self.cluster
                .submit(on_node(node, tasks::put_abort::task(node, self.path.to_owned(), self.transfer_id_for(node))))
        };
        let aborted: Vec<_> = nodes.iter().map(abort).collect();
        for (aborted, &node) in join_all(aborted.iter().map(|aborted| aborted.result())).await.iter().zip(nodes) {
            if let Err(error) = aborted {
                tracing::warn!(path = self.path, %node, %error, "a partial file could not be removed");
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
        Targets::Named(selector) => {
            let mut nodes = selector.iter().map(|name| find_worker(names, name)).collect::<Result<Vec<_>, _>>()?;
            nodes.sort_unstable();
            nodes.dedup();
            Ok(nodes)
        }
        &Targets::Some(copies) if copies > names.len() => {
            Err(FilesError::TooFewWorkers { workers: names.len(), copies })
        }
        &Targets::Some(copies) => {
            let listing = list(cluster, path).await?;
            let has = |node: &NodeId| listing.files.iter().any(|file| file.nodes().any(|holder| holder == *node));
            let mut nodes: Vec<NodeId> = names.keys().copied().collect();
            nodes.sort_by_key(|node| (!has(node), names.get(node)));
            nodes.truncate(copies);
            Ok(nodes)
        }
    }
}

/// The worker with this name, or whose node's id begins with it.
fn find_worker(names: &BTreeMap<NodeId, String>, selector: &str) -> Result<NodeId, FilesError> {
    let is_match = |(node, name): &(&NodeId, &String)| *name == selector || node.has_prefix(selector);
    let describe =
        |nodes: &[NodeId]| nodes.iter().map(|node| format!("{} ({node})", names[node])).collect::<Vec<_>>().join(", ");
    let matches: Vec<NodeId> = names.iter().filter(is_match).map(|(&node, _)| node).collect();
    match matches[..] {
        _ if selector.is_empty() => Err(FilesError::NoSuchWorker {
            name: "without a name".into(),
            known: describe(&names.keys().copied().collect::<Vec<_>>()),
        }),
        [node] => Ok(node),
        [] => Err(FilesError::NoSuchWorker {
            name: selector.to_owned(),
            known: describe(&names.keys().copied().collect::<Vec<_>>()),
        }),
        _ => Err(FilesError::AmbiguousWorker { name: selector.to_owned(), matching: describe(&matches) }),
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

/// Like [`get`], and reports progress.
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
    let source_node = options.node.as_deref().map(|name| find_worker(&names, name)).transpose()?;
    let path = &absolute(path);
    let mut listing = list(cluster, path).await?;
    if let Some(source_node) = source_node {
        for file in &mut listing.files {
            file.copies.retain(|copy| copy.node == source_node);
        }
        listing.files.retain(|file| !file.copies.is_empty());
        listing.asked.retain(|node, _| *node == source_node);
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
    let mut last_error = None;
    for copy in &file.copies {
        match fetch(cluster, file, copy, &to, options.force, progress).await {
            Ok(()) => return Ok(Got { path: to, size: copy.size, from: listing.name_of([copy.node]) }),
            Err(error @ (FilesError::Client(_) | FilesError::Changed { .. })) => {
                tracing::warn!(path, node = %copy.node, %error, "a copy could not be fetched");
                last_error = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    Err(last_error.unwrap_or_else(|| FilesError::Nowhere { path: path.to_owned(), asked: String::new() }))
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
    let local_node_name = || "this machine".to_owned();
    let local = to.to_str().ok_or_else(|| FilesError::NotUtf8 { path: to.display().to_string() })?;
    let local = absolute(local);
    let call = tasks::digest::task(copy.node, entry_of(file, copy));
    let source_digest = cluster.submit(on_node(copy.node, call)).result().await?;
    let changed = || FilesError::Changed { path: file.path.clone(), node: node_name(cluster, copy.node) };
    let source_digest = source_digest.ok_or_else(changed)?;
    let transfer = write::new_transfer_id();
    match write::begin(&local, transfer, copy.size, force, false, false)? {
        DestinationState::Ready => {}
        DestinationState::SameSize(digest) if digest == source_digest => return Ok(()),
        DestinationState::SameSize(_) | DestinationState::DifferentSize => {
            return Err(FilesError::Exists { path: local, on: local_node_name() });
        }
        DestinationState::NoDirectory(path) => return Err(FilesError::NoDirectory { path, on: local_node_name() }),
        DestinationState::IsDirectory => return Err(FilesError::IsDirectory { path: local }),
    }
    progress.begin(copy.size);
    let chunks = (0..copy.size).step_by(CHUNK_BYTES as usize).map(|offset| async move {
        Ok::<_, FilesError>((
            offset,
            read_chunk_from(cluster, file, copy, offset..(offset + CHUNK_BYTES).min(copy.size)).await?,
        ))
    });
    let written = stream::iter(chunks)
        .buffer_unordered(CHUNKS_IN_FLIGHT)
        .try_for_each(|(offset, bytes)| {
            let written = write::write_chunk(&local, transfer, offset, &bytes);
            progress.add(bytes.len() as u64);
            std::future::ready(written)
        })
        .await;
    let commit = match written {
        Ok(()) => write::end(&local, transfer, source_digest, copy.modified, None),
        Err(error) => Err(error),
    };
    match commit {
        Ok(true) => Ok(()),
        Ok(false) => Err(FilesError::Damaged { path: file.path.clone(), on: local_node_name() }),
        Err(error) => {
            write::abort(&local, transfer);
            Err(error)
        }
    }
}
