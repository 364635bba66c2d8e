//! The client side of a bag's write. After a failure, each file is the old one or the whole new one.
//!
//! ```text
//!  disks:  temporary files -> rename all -> remove the other old files
//!  store:  upload each file            -> remove the other old files
//! ```
//!
//! A file that has replaced an old one cannot be taken back, so the error counts it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use futures::StreamExt;
use futures::future::{BoxFuture, join_all, try_join_all};
use futures::stream::FuturesUnordered;
use starling_client::Cluster;
use starling_files::input::ReadError;
use starling_files::output_commit::{
    ByNode, NodePair, WriteCleanup, count_unseen, describe_new_files, find_shared_disks, on, publish_all, random,
    remove_all, remove_copies, temporary_prefix, with_note,
};
use starling_files::paths::is_url;
use starling_runtime::task::items::Buckets;
use starling_runtime::task::{ClientError, Future};

use super::{ExistingFiles, Targets, Written, WrittenFile, files_there, remove_objects, write_one};
use crate::BagError;

/// A write, over all its attempts.
pub(crate) struct OutputCommit<'a> {
    cluster: &'a Cluster,
    targets: &'a Targets,
    /// On disks, it also has the files of earlier attempts.
    previous: ExistingFiles,
    /// The paths at which readers see files of this write.
    new_files: BTreeSet<String>,
}

/// The written files, and the number of those that were lost with their nodes before the commit.
type Attempt = (Vec<WrittenFile>, usize);

impl<'a> OutputCommit<'a> {
    pub(crate) fn new(cluster: &'a Cluster, targets: &'a Targets, previous: ExistingFiles) -> OutputCommit<'a> {
        OutputCommit { cluster, targets, previous, new_files: BTreeSet::new() }
    }

    /// Writes the partitions, and then removes the earlier files. If any file was lost, all must be written again.
    #[inline(never)]
    pub(crate) fn write(&mut self, outputs: Vec<Future<Buckets>>) -> BoxFuture<'_, Result<Attempt, ClientError>> {
        Box::pin(async move {
            let (write, folder) = (random(), self.targets.folder.clone());
            let mut cleanup;
            let outcome = if is_url(&folder) {
                cleanup = WriteCleanup::in_store(self.cluster, write, folder, None);
                self.write_objects(write, outputs, &mut cleanup).await.map(|files| (files, 0))
            } else {
                cleanup = WriteCleanup::on_disks(self.cluster, write, folder);
                self.write_files(write, outputs).await
            };
            // A failure is logged, and leaves only hidden files.
            let _ = cleanup.end(matches!(outcome, Ok((_, 0)))).await;
            outcome
        })
    }

    /// Adds the new files that stay to the error of the write.
    pub(crate) fn with_new_files(&self, mut error: BagError) -> BagError {
        let Some(first) = self.new_files.first() else { return error };
        let note = describe_new_files(self.new_files.len(), first);
        match error {
            BagError::Client(error) => return with_note(*error, &note).into(),
            BagError::Read(ReadError::Write { ref mut source, .. }) => {
                *source = std::io::Error::new(source.kind(), format!("{source}; {note}"));
            }
            _ => tracing::warn!(note, "a write has failed"),
        }
        error
    }

    fn submit(&self, write: u64, outputs: Vec<Future<Buckets>>) -> Vec<Future<Written>> {
        let call = |(partition, output)| write_one::task(output, self.targets.name(partition), write);
        outputs.into_iter().enumerate().map(call).map(|call| self.cluster.submit(call)).collect()
    }

    async fn write_objects(
        &mut self,
        write: u64,
        outputs: Vec<Future<Buckets>>,
        cleanup: &mut WriteCleanup,
    ) -> Result<Vec<WrittenFile>, ClientError> {
        let tasks = self.submit(write, outputs);
        let mut results = FuturesUnordered::new();
        for (partition, task) in tasks.iter().enumerate() {
            results.push(async move { (partition, task.result().await) });
        }
        // This waits for all tasks even after a failure, to know which have written their files.
        let (mut files, mut first_error) = (BTreeMap::new(), None);
        while let Some((partition, result)) = results.next().await {
            match result {
                Ok(written) => {
                    self.new_files.insert(written.file.path.clone());
                    files.insert(partition, written.file);
                }
                Err(error) if first_error.is_none() => {
                    first_error = Some(error);
                    cleanup.stop_tasks().await;
                }
                Err(_) => {}
            }
        }
        if let Some(error) = first_error {
            // If this fails, the files are counted in the first error.
            let _ = self.take_back_objects(tasks.len(), cleanup).await;
            return Err(error);
        }
        // A bag may have fewer files than partitions, since a grouping of no items has no output.
        let new: HashSet<&String> = files.values().map(|file| &file.path).collect();
        let stale: Vec<String> = self.previous.objects.iter().filter(|url| !new.contains(url)).cloned().collect();
        if !stale.is_empty() {
            cleanup.complete(remove_objects::task(stale)).await.map_err(old_files_error)?;
        }
        Ok(files.into_values().collect())
    }

    /// Removes the new objects that have replaced none.
    async fn take_back_objects(&mut self, partitions: usize, cleanup: &mut WriteCleanup) -> Result<(), ClientError> {
        // Without the first listing, any new object may have replaced an old one.
        if !self.previous.has_all_objects {
            return Ok(());
        }
        let Some(mut added) = self.list_added_objects(partitions).await? else { return Ok(()) };
        let removable: Vec<String> = added.intersection(&self.new_files).cloned().collect();
        // The store may also have completed an upload whose task has got an error.
        self.new_files.extend(added.iter().cloned());
        if removable.is_empty() {
            return Ok(());
        }
        if cleanup.complete(remove_objects::task(removable.clone())).await.is_ok() {
            added.clear();
        } else if let Some(left) = self.list_added_objects(partitions).await? {
            added = left;
        }
        for url in removable.iter().filter(|url| !added.contains(*url)) {
            self.new_files.remove(url);
        }
        Ok(())
    }

    /// The objects with the names of this write that did not exist before it. `None` if they are unknown.
    async fn list_added_objects(&self, partitions: usize) -> Result<Option<BTreeSet<String>>, ClientError> {
        let Some(listed) = self.targets.list_objects(self.cluster).await? else { return Ok(None) };
        let names: HashSet<String> = (0..partitions).map(|partition| self.targets.name(partition)).collect();
        let previous: HashSet<&String> = self.previous.objects.iter().collect();
        Ok(Some(listed.into_iter().filter(|url| names.contains(url) && !previous.contains(url)).collect()))
    }

    async fn write_files(&mut self, write: u64, outputs: Vec<Future<Buckets>>) -> Result<Attempt, ClientError> {
        let tasks = self.submit(write, outputs);
        let written = join_all(tasks.iter().map(|task| task.result())).await;
        let written = written.into_iter().collect::<Result<Vec<Written>, ClientError>>()?;
        let mut renames: ByNode<(String, String)> = ByNode::new();
        for Written { file, node, temp_file } in &written {
            if let Some(temp_file) = temp_file {
                renames.entry(node.clone()).or_default().push((temp_file.clone(), file.path.clone()));
            }
        }
        let mut old_files = self.find_old_files(&written, &renames).await?;
        if !old_files.copies.is_empty() {
            self.protect_shared_files(write, &mut old_files).await?;
        }
        let mut lost = self.publish(write, renames).await?;
        if lost == 0 {
            lost = old_files.remove(self.cluster).await?;
        }
        Ok((written.into_iter().map(|written| written.file).collect(), lost))
    }

    /// Keeps a node that has mistaken a shared disk for its own from removing a new file as its old copy.
    async fn protect_shared_files(&self, write: u64, old_files: &mut OldFiles) -> Result<(), ClientError> {
        let pairs: BTreeSet<NodePair> = old_files.copies.keys().cloned().collect();
        let shared = find_shared_disks(self.cluster, write, &self.targets.folder, pairs).await?;
        old_files.copies.retain(|pair, _| !shared.contains(pair));
        Ok(())
    }

    /// Renames the temporary files, and records those that are then in place. Returns the number of lost files.
    async fn publish(&mut self, write: u64, mut renames: ByNode<(String, String)>) -> Result<usize, ClientError> {
        let outcomes = publish_all(self.cluster, renames.clone(), false).await;
        for (node, outcome) in &outcomes {
            let mut renamed = renames.remove(node).unwrap_or_default();
            match outcome {
                Ok(lost) if *lost == renamed.len() => continue,
                Ok(_) => {}
                Err(_) => {
                    let remaining = self.list_temp_files(node, write).await;
                    renamed.retain(|(temp_file, _)| !remaining.contains(temp_file));
                }
            }
            let paths = renamed.into_iter().map(|(_, path)| path);
            self.new_files.extend(paths.clone());
            self.previous.files.entry(node.clone()).or_default().extend(paths);
        }
        outcomes.into_values().sum()
    }

    /// Empty if they cannot be listed.
    async fn list_temp_files(&self, node: &str, write: u64) -> HashSet<String> {
        let folder = self.targets.folder.clone();
        let pattern = Targets { folder, before: temporary_prefix(write), after: String::new(), is_pattern: true };
        let listed = self.cluster.submit(on(node, files_there::task(pattern))).result().await;
        listed.map(|(_, paths)| paths.into_iter().collect()).unwrap_or_default()
    }

    /// The earlier files that the renames will not replace. It needs the temporary files, so it must run before them.
    async fn find_old_files(
        &self,
        written: &[Written],
        renames: &ByNode<(String, String)>,
    ) -> Result<OldFiles, ClientError> {
        let writers: HashMap<&String, &String> = written.iter().map(|new| (&new.file.path, &new.node)).collect();
        let (mut stale, mut probes) = (ByNode::new(), Vec::new());
        for (node, paths) in &self.previous.files {
            let mut by_writer: ByNode<String> = ByNode::new();
            for path in paths {
                match writers.get(path) {
                    None => stale.entry(node.clone()).or_default().push(path.clone()),
                    Some(&writer) if writer != node => by_writer.entry(writer.clone()).or_default().push(path.clone()),
                    Some(_) => {}
                }
            }
            if !by_writer.is_empty() {
                probes.push(separate_copies(self.cluster, node, by_writer, renames));
            }
        }
        let copies = try_join_all(probes).await?.into_iter().flatten().collect();
        Ok(OldFiles { stale, copies })
    }
}

/// Of a node's old files whose paths other nodes have written, those on a disk that the writer does not seem to share.
/// On a shared disk, the path will be the new file itself.
async fn separate_copies(
    cluster: &Cluster,
    node: &str,
    paths_by_writer: ByNode<String>,
    renames: &ByNode<(String, String)>,
) -> Result<Copies, ClientError> {
    let sample_of = |writer: &String| Some(renames.get(writer)?.first()?.0.clone());
    let samples: Vec<String> = paths_by_writer.keys().filter_map(sample_of).collect();
    // Usually a node shares its disk with all others or with none, which one task finds out.
    let unseen = count_unseen(cluster, node, samples).await?;
    if unseen == 0 {
        return Ok(Copies::new());
    }
    let shares_with_none = unseen == paths_by_writer.len();
    let mut copies = Copies::new();
    for (writer, paths) in paths_by_writer {
        if shares_with_none || count_unseen(cluster, node, Vec::from_iter(sample_of(&writer))).await? > 0 {
            copies.insert(NodePair { node: node.to_owned(), writer }, paths);
        }
    }
    Ok(copies)
}

/// The paths of old files, by the node that has them and the one that has written new files with these paths.
type Copies = BTreeMap<NodePair, Vec<String>>;

/// The earlier files that are left on disks once the new ones are in place.
struct OldFiles {
    /// Those whose paths no new file has.
    stale: ByNode<String>,
    /// Those whose paths new files have on other disks.
    copies: Copies,
}

impl OldFiles {
    /// Returns the number of new files that are missing afterwards, though their paths were removed only elsewhere.
    async fn remove(self, cluster: &Cluster) -> Result<usize, ClientError> {
        let outcome = remove_all_copies(cluster, &self.copies).await;
        remove_all(cluster, self.stale).await.and(outcome).map_err(old_files_error)?;
        // Renaming a file to its own name only checks that it exists.
        let mut checks: ByNode<(String, String)> = ByNode::new();
        for (pair, paths) in self.copies {
            checks.entry(pair.writer).or_default().extend(paths.into_iter().map(|path| (path.clone(), path)));
        }
        publish_all(cluster, checks, false).await.into_values().sum()
    }
}

async fn remove_all_copies(cluster: &Cluster, copies: &Copies) -> Result<(), ClientError> {
    let mut by_node: ByNode<String> = ByNode::new();
    for (pair, paths) in copies {
        by_node.entry(pair.node.clone()).or_default().extend_from_slice(paths);
    }
    let mut removals = Vec::new();
    for (node, paths) in &by_node {
        removals.push(remove_copies(cluster, node, paths.clone()));
    }
    join_all(removals).await.into_iter().collect()
}

fn old_files_error(error: ClientError) -> ClientError {
    with_note(error, "all new files are in place, but old ones could not be removed, and would be read with them")
}
