//! The files of a bag: names them, detects stale files of earlier runs, and has the tasks that write and remove them.
//!
//! Readers read every file that a path matches, so after a run only that run's files may match. Stale files that it
//! would not overwrite fail the run. [`commit`] puts the new files in place.

mod commit;

use std::collections::HashSet;
use std::io;
use std::path::Path;

use futures::future::{BoxFuture, try_join_all};
use serde::{Deserialize, Serialize};
use starling_client::{Cluster, CurrentNode};
use starling_macros::task;
use starling_runtime::task::ClientError;
use starling_runtime::task::items::Buckets;

pub(super) use self::commit::OutputCommit;
use super::render::decode_rendered;
use super::{Bag, BagError};
#[cfg(feature = "object-store")]
use starling_files::input::remote;
use starling_files::input::{Compression, ReadError, write_new};
use starling_files::output_commit::{
    ByNode, RunningWrite, TempFile, WriteError, WriteRegistry, on, temp_file_name, wait_for_dropped_writes,
};
use starling_files::paths::{absolute, is_url, shown_url};

/// A file that a bag was written to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenFile {
    /// Its path or URL.
    pub path: String,
    /// The name of the node that has the file, or that wrote it to a store.
    pub node: String,
    /// Its size in bytes.
    pub nbytes: u64,
    /// The number of items in the file.
    pub items: u64,
}

/// The paths of a bag's files, one for each partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Targets {
    /// The directory, with a slash at the end.
    folder: String,
    /// The parts of a file's name before and after the partition's number.
    before: String,
    after: String,
    /// True if the user gave a pattern with a `*`, and not only a directory.
    is_pattern: bool,
}

/// The files of earlier runs, which are removed once the new ones are in place.
#[derive(Debug, Default)]
pub(crate) struct ExistingFiles {
    /// The paths, by the nodes that have them. New files may have the same paths, on the same or on other nodes.
    files: ByNode<String>,
    /// The URLs of objects in a store. New objects may have the same ones.
    objects: Vec<String>,
    /// True if the store is known to have allowed the listing, so that there were no other objects.
    has_all_objects: bool,
}

impl Targets {
    /// `path` has a `*` in its last part, or is a directory for files that end in `extension`.
    pub(super) fn new(path: &str, extension: &str) -> Result<Targets, ReadError> {
        if is_url(path) {
            #[cfg(not(feature = "object-store"))]
            return Err(ReadError::NoFeature { what: format!("writing {}", shown_url(path)), feature: "object-store" });
            #[cfg(feature = "object-store")]
            remote::check_writable(path)?;
        }
        let full_path = if is_url(path) { path.to_owned() } else { absolute(path) };
        let (folder, name) = full_path.rsplit_once('/').unwrap_or(("", &full_path));
        match name.matches('*').count() {
            0 if !folder.contains('*') => Ok(Targets {
                folder: format!("{}/", full_path.trim_end_matches('/')),
                before: String::new(),
                after: extension.to_owned(),
                is_pattern: false,
            }),
            1 if !folder.contains('*') => {
                let (before, after) = name.split_once('*').unwrap_or((name, ""));
                let (before, after) = (before.to_owned(), after.to_owned());
                Ok(Targets { folder: format!("{folder}/"), before, after, is_pattern: true })
            }
            _ => Err(ReadError::NoPlace { path: shown_url(path) }),
        }
    }

    /// The path of a partition's file. Paths sort like partitions, up to 100,000 of them.
    fn name(&self, partition: usize) -> String {
        format!("{}{}{partition:05}{}", self.folder, self.before, self.after)
    }

    /// Returns true if a bag may have written a file of this name in the directory.
    fn is_numbered(&self, name: &str) -> bool {
        let number = name.strip_prefix(&*self.before).and_then(|rest| rest.strip_suffix(&*self.after));
        number.is_some_and(|number| number.len() >= 5 && number.bytes().all(|byte| byte.is_ascii_digit()))
    }

    /// Returns true if readers would pick up a file of this name along with the new ones. If the user gave only a
    /// directory, this covers all files that bags write there, in any compression.
    fn matches_output(&self, name: &str) -> bool {
        if self.is_pattern {
            let fits_affixes = name.len() >= self.before.len() + self.after.len();
            let is_hidden = name.starts_with('.') && !self.before.starts_with('.');
            return fits_affixes && !is_hidden && name.starts_with(&*self.before) && name.ends_with(&*self.after);
        }
        let strip_compression = Compression::without_extension;
        let after = strip_compression(&self.after);
        Targets { after: after.to_owned(), ..self.clone() }.is_numbered(strip_compression(name))
    }

    /// Finds the files of earlier runs that match the new ones' path.
    ///
    /// # Errors
    /// [`ReadError::BadUrl`] if the new files would not replace all of them, unless the bag may remove the others.
    pub(super) async fn check_existing_files<T>(&self, bag: &Bag<T>) -> Result<ExistingFiles, BagError> {
        let previous = self.existing(&bag.cluster).await?;
        if previous.files.is_empty() && previous.objects.is_empty() {
            return Ok(previous);
        }
        let partitions = bag.npartitions().await?;
        let new: HashSet<String> = (0..partitions).map(|partition| self.name(partition)).collect();
        let mut stale: Vec<&String> =
            previous.files.values().flatten().chain(&previous.objects).filter(|path| !new.contains(*path)).collect();
        stale.sort_unstable();
        stale.dedup();
        let name = |path: &str| path.strip_prefix(&*self.folder).unwrap_or(path).to_owned();
        let is_foreign = |path: &&&String| self.is_pattern && !self.is_numbered(&name(path));
        let problem = match (stale.iter().find(is_foreign), stale.split_first()) {
            (_, None) => return Ok(previous),
            (Some(foreign), _) => format!(
                "{} exists, which would be read with the new files, and which no bag has written: move it away, or \
                 write to another directory",
                shown_url(foreign)
            ),
            (None, Some(_)) if bag.replaces_files => return Ok(previous),
            (None, Some((first, rest))) => {
                let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
                format!(
                    "{}{more} would stay there from an earlier run and be read with the {partitions} new files: \
                     replace all of them (replace_files() before this step), or write to another directory",
                    shown_url(first)
                )
            }
        };
        let url = shown_url(&format!("{}{}*{}", self.folder, self.before, self.after));
        Err(ReadError::BadUrl { url, problem }.into())
    }

    /// Lists the existing files that match the output path.
    #[inline(never)]
    fn existing<'a>(&'a self, cluster: &'a Cluster) -> BoxFuture<'a, Result<ExistingFiles, BagError>> {
        Box::pin(self.find_existing(cluster))
    }

    async fn find_existing(&self, cluster: &Cluster) -> Result<ExistingFiles, BagError> {
        if is_url(&self.folder) {
            wait_for_dropped_writes(cluster, &self.folder).await;
            let Some(objects) = self.list_objects(cluster).await? else { return Ok(ExistingFiles::default()) };
            return Ok(ExistingFiles { objects, has_all_objects: true, ..ExistingFiles::default() });
        }
        let submit_listing = |node: String| cluster.submit(on(&node, files_there::task(self.clone())));
        // The list of workers may be empty during a scheduler failover.
        let workers = cluster.settled_workers().await?;
        let listings: Vec<_> = workers.into_iter().map(|worker| submit_listing(worker.node.hex())).collect();
        let mut previous = ExistingFiles::default();
        for (node, paths) in try_join_all(listings.iter().map(|listing| listing.result())).await? {
            if !paths.is_empty() {
                previous.files.insert(node, paths);
            }
        }
        Ok(previous)
    }

    /// Lists the objects that match the output path. `None` if the store may have refused that.
    async fn list_objects(&self, cluster: &Cluster) -> Result<Option<Vec<String>>, ClientError> {
        cluster.submit(try_list_objects::task(self.clone())).result().await
    }

    /// As [`list_objects`](Targets::list_objects), on this node.
    fn list_objects_here(&self) -> Result<Option<Vec<String>>, ReadError> {
        #[cfg(feature = "object-store")]
        {
            let Some(mut urls) = remote::list_siblings(&self.name(0))? else { return Ok(None) };
            urls.retain(|url| url.strip_prefix(&*self.folder).is_some_and(|name| self.matches_output(name)));
            Ok(Some(urls))
        }
        #[cfg(not(feature = "object-store"))]
        Err(ReadError::NoFeature { what: format!("writing {}", shown_url(&self.folder)), feature: "object-store" })
    }
}

/// Returns this node's id, and its existing files that match the output path.
#[task(crate = starling_runtime, json = false, module = "starling_collections::bag::targets")]
fn files_there(targets: Targets) -> Result<(String, Vec<String>), ReadError> {
    let node = CurrentNode::get().map_or_else(String::new, |node| node.node().hex());
    let to_error = |source| ReadError::Write { path: targets.folder.clone(), source };
    let mut paths = Vec::new();
    match std::fs::read_dir(&targets.folder) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
        Err(error) => return Err(to_error(error)),
        Ok(entries) => {
            for entry in entries {
                let entry = entry.map_err(to_error)?;
                let name = entry.file_name();
                // Bags write only UTF-8 names, so no bag wrote another one.
                let Some(name) = name.to_str().filter(|name| targets.matches_output(name)) else { continue };
                if !entry.path().is_dir() {
                    paths.push(format!("{}{name}", targets.folder));
                }
            }
        }
    }
    Ok((node, paths))
}

/// Lists the existing objects that match the output path. `None` if the store forbids that.
#[task(crate = starling_runtime, json = false)]
fn try_list_objects(targets: Targets) -> Result<Option<Vec<String>>, ReadError> {
    targets.list_objects_here()
}

/// As [`fn@try_list_objects`], but a forbidden listing is empty. Clients of 0.5.0 may submit this task.
#[task(crate = starling_runtime, json = false, module = "starling_collections::bag::targets")]
fn objects_there(targets: Targets) -> Result<Vec<String>, ReadError> {
    Ok(targets.list_objects_here()?.unwrap_or_default())
}

#[task(crate = starling_runtime, json = false, module = "starling_collections::bag::targets")]
fn remove_objects(urls: Vec<String>) -> Result<(), ReadError> {
    #[cfg(feature = "object-store")]
    return remote::remove(&urls);
    #[cfg(not(feature = "object-store"))]
    Err(ReadError::NoFeature { what: format!("removing {}", urls.join(", ")), feature: "object-store" })
}

/// The file that a task has written.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Written {
    file: WrittenFile,
    /// The id of the node.
    node: String,
    /// The file's temporary path until the commit. Objects in stores have none.
    temp_file: Option<String>,
}

/// Writes the rendered content of a partition.
#[task(crate = starling_runtime, json = false, module = "starling_collections::bag::targets")]
fn write_one(output: &Buckets, path: String, write: u64) -> Result<Written, ReadError> {
    let format = |message| ReadError::Format { path: path.clone(), format: "a partition's file", message };
    let (items, bytes) = decode_rendered(output).map_err(format)?;
    let current_node = CurrentNode::get();
    let (node, name) =
        current_node.as_ref().map_or_else(Default::default, |node| (node.node().hex(), node.name().to_owned()));
    let file = WrittenFile { path: shown_url(&path), node: name, nbytes: bytes.len() as u64, items };
    let to_error = |source| ReadError::Write { path: path.clone(), source };
    let running = current_node.map(|node| WriteRegistry::of(&node).begin(write)).transpose();
    let running = running.map_err(|error| to_error(io::Error::other(error)))?;
    if is_url(&path) {
        #[cfg(feature = "object-store")]
        remote::put(&path, bytes)?;
        return Ok(Written { file, node, temp_file: None });
    }
    if Path::new(&path).is_dir() {
        return Err(to_error(io::ErrorKind::IsADirectory.into()));
    }
    let temporary_path = Path::new(&path).with_file_name(temp_file_name(write));
    let temp_file = TempFile::new(temporary_path.display().to_string());
    write_new(&temporary_path, Path::new(&path), &bytes)?;
    if running.as_ref().is_some_and(RunningWrite::is_over) {
        return Err(to_error(io::Error::other(WriteError::Over)));
    }
    let temp_file = Some(temp_file.keep());
    drop(running);
    Ok(Written { file, node, temp_file })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_go_to_paths_and_to_stores_that_take_them() {
        let first = |path| Targets::new(path, ".txt").map(|targets| targets.name(0)).map_err(|error| error.to_string());
        if cfg!(feature = "object-store") {
            assert_eq!(first("hdfs://namenode:8020/out").unwrap(), "hdfs://namenode:8020/out/00000.txt");
            assert_eq!(first("s3://bucket/out/a*").unwrap(), "s3://bucket/out/a00000");
            let error = first("https://host/out").unwrap_err();
            assert!(
                error.contains("files can be written to paths, s3://, gs://, az://, abfss:// and hdfs:// only"),
                "{error}"
            );
        } else {
            let error = first("hdfs://namenode:8020/out").unwrap_err();
            assert!(error.contains("writing hdfs://namenode:8020/out") && error.contains("\"formats\""), "{error}");
        }
    }

    #[test]
    fn output_pattern_matches_stale_files() {
        let pattern = Targets::new("/out/part-*.jsonl", "").unwrap();
        assert_eq!(pattern.name(7), "/out/part-00007.jsonl");
        for (name, matches_output, is_numbered) in [
            ("part-00012.jsonl", true, true),
            ("part-notes.jsonl", true, false),
            ("part-7.jsonl", true, false),
            ("part-00012.jsonl.gz", false, false),
            ("notes.jsonl", false, false),
        ] {
            assert_eq!(
                (pattern.matches_output(name), pattern.is_numbered(name)),
                (matches_output, is_numbered),
                "{name}"
            );
        }
        assert!(!Targets::new("/out/*.txt", "").unwrap().matches_output(".hidden.txt"));
        let directory = Targets::new("/out", ".txt.gz").unwrap();
        assert_eq!(directory.name(0), "/out/00000.txt.gz");
        for (name, matches_output) in
            [("00001.txt", true), ("00001.txt.zst", true), ("README.txt", false), ("1.txt", false)]
        {
            assert_eq!(directory.matches_output(name), matches_output, "{name}");
        }
    }
}
