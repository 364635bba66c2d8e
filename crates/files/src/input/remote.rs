//! Blocking object store operations: list, range read, write and delete.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use object_store::{Error, GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, PutOptions, PutPayload};
use serde::{Deserialize, Serialize};
use starling_runtime::executor::Cancellation;

use super::error::ReadError;
use super::stores::{StorePath, block_on_change, block_on_store, locate, split_url};
use crate::FILES_MAX;
use crate::csv_parse::CsvError;
use crate::paths::shown_url;
use crate::stores::{StopSignal, is_same_etag, is_unfinished_upload, is_writable, may_match_below, walk_folders};

/// The size of a request past the prefetched range.
const TAIL_BYTES: u64 = 256 << 10;

/// The approximate number of bytes per handoff from the I/O runtime to the reader.
const HANDOFF_BYTES: u64 = 1 << 20;

/// An object and its version at the time of listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteStamp {
    /// The URL of the object, without secret parts.
    pub(super) url: String,
    pub(super) len: u64,
    etag: Option<String>,
    /// The time of the last change, in milliseconds since 1970.
    modified: i64,
    /// Whether the server supports range requests.
    pub(super) has_ranges: bool,
}

impl RemoteStamp {
    /// The objects that a URL names. Except on web servers, `*`, `?`, `[..]` and `**` have the same meaning as in
    /// paths.
    pub(super) fn find(url: &str) -> Result<Vec<RemoteStamp>, ReadError> {
        let (scheme, host, path) = split_url(url)?;
        let is_web = scheme.starts_with("http");
        if !is_web && path.contains(['*', '?', '[']) {
            return list_matching(url);
        }
        if path.contains('*') || path.ends_with('/') {
            return Err(ReadError::BadUrl {
                url: shown_url(url),
                problem: if is_web {
                    "web servers list no files: name each file by its whole URL".to_owned()
                } else {
                    format!("it names a folder: write {scheme}://{host}/FOLDER/* for all its files")
                },
            });
        }
        let store_path = locate(url)?;
        let (store, path) = (store_path.remote.store.clone(), store_path.path.clone());
        let found = block_on_store(async move {
            let meta = store.head(&path).await?;
            let has_ranges = meta.size == 0 || store.has_ranges(&path).await?;
            Ok((meta, has_ranges))
        })?;
        match found {
            Ok((meta, has_ranges)) => Ok(vec![RemoteStamp::of(store_path.url, &meta, has_ranges)]),
            Err(Error::NotFound { .. }) => Err(CsvError::NotFound { pattern: store_path.url }.into()),
            Err(error) => Err(store_path.to_error(&error)),
        }
    }

    fn of(url: String, meta: &ObjectMeta, has_ranges: bool) -> RemoteStamp {
        let modified = meta.last_modified.timestamp_millis();
        RemoteStamp { url, len: meta.size, etag: meta.e_tag.clone(), modified, has_ranges }
    }

    fn matches(&self, meta: &ObjectMeta) -> bool {
        let same_tag = is_same_etag(self.etag.as_deref(), meta.e_tag.as_deref());
        self.len == meta.size && same_tag && self.modified / 1000 == meta.last_modified.timestamp()
    }

    /// Opens the object at byte `start`. One request prefetches everything before `prefetch_end`.
    pub(super) fn open(&self, start: u64, prefetch_end: u64) -> Result<RemoteReader, ReadError> {
        let store_path = locate(&self.url)?;
        Ok(RemoteReader {
            store_path,
            stamp: self.clone(),
            position: start,
            prefetch_end,
            open: None,
            chunks: VecDeque::new(),
        })
    }
}

fn list_matching(url: &str) -> Result<Vec<RemoteStamp>, ReadError> {
    let (scheme, bucket, pattern) = split_url(url)?;
    let redacted_url = format!("{scheme}://{bucket}/{pattern}");
    let invalid = |message: String| ReadError::from(CsvError::Pattern { pattern: redacted_url.clone(), message });
    let glob = glob::Pattern::new(pattern).map_err(|error| invalid(error.to_string()))?;
    let literal_prefix = &pattern[..pattern.find(['*', '?', '[']).unwrap_or(pattern.len())];
    let directory = literal_prefix.rsplit_once('/').map_or("", |(directory, _)| directory);
    let is_hdfs = scheme == "hdfs";
    // Any path in the bucket gives its store.
    let store_path = StorePath {
        url: redacted_url.clone(),
        ..locate(&format!("{scheme}://{bucket}/{}", if directory.is_empty() { "x" } else { directory }))?
    };
    let store = store_path.remote.store.clone();
    let prefix = (!directory.is_empty()).then(|| store_path.path.clone());
    let listed = block_on_store(async move {
        let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
        let mut listing = if is_hdfs {
            walk_folders(&*store, prefix.unwrap_or_default(), |folder| may_match_below(&glob, folder.as_ref()))
        } else {
            store.list(prefix.as_ref())
        };
        let mut found = Vec::new();
        while let Some(meta) = listing.next().await {
            let meta = meta?;
            let is_unfinished = is_hdfs && meta.location.filename().is_some_and(is_unfinished_upload);
            if !is_unfinished && glob.matches_with(meta.location.as_ref(), options) {
                found.push(meta);
            }
            if found.len() > FILES_MAX {
                break;
            }
        }
        Ok::<_, Error>(found)
    })?;
    let mut found = listed.map_err(|error| store_path.error_with_hint(&error, &store_path.remote.list_hint))?;
    if found.len() > FILES_MAX {
        return Err(invalid(format!("it matches more than {FILES_MAX} files; name fewer")));
    }
    if found.is_empty() {
        return Err(CsvError::NotFound { pattern: redacted_url }.into());
    }
    found.sort_unstable_by(|a, b| a.location.cmp(&b.location));
    let stamp = |meta: &ObjectMeta| RemoteStamp::of(format!("{scheme}://{bucket}/{}", meta.location), meta, true);
    Ok(found.iter().map(stamp).collect())
}

/// A blocking reader of an object.
pub(super) struct RemoteReader {
    store_path: StorePath,
    stamp: RemoteStamp,
    /// The offset of the next byte to return.
    position: u64,
    prefetch_end: u64,
    open: Option<ObjectStream>,
    chunks: VecDeque<Bytes>,
}

/// The response to a request, which is being read.
struct ObjectStream {
    stream: BoxStream<'static, object_store::Result<Bytes>>,
    /// The number of remaining bytes.
    remaining_bytes: u64,
}

impl RemoteReader {
    fn changed_error(&self) -> ReadError {
        CsvError::Changed { path: self.stamp.url.clone() }.into()
    }

    fn request(&self) -> Result<ObjectStream, ReadError> {
        let len = self.stamp.len;
        let end = if self.position < self.prefetch_end {
            self.prefetch_end.min(len)
        } else {
            (self.position + TAIL_BYTES).min(len)
        };
        let end = if self.stamp.has_ranges { end } else { len };
        let options = GetOptions {
            range: self.stamp.has_ranges.then_some(GetRange::Bounded(self.position..end)),
            if_match: self.stamp.etag.clone(),
            ..GetOptions::default()
        };
        let (store, path) = (self.store_path.remote.store.clone(), self.store_path.path.clone());
        let result = block_on_store(async move { store.get_opts(&path, options).await })?;
        let result = result.map_err(|error| self.read_error(&error))?;
        if !self.stamp.matches(&result.meta) {
            return Err(self.changed_error());
        }
        Ok(ObjectStream { stream: result.into_stream(), remaining_bytes: end - self.position })
    }

    fn next_chunks(&mut self) -> Result<(), ReadError> {
        let mut open = match self.open.take() {
            Some(open) => open,
            None => self.request()?,
        };
        let received = block_on_store(async move {
            let mut chunks = VecDeque::new();
            let mut nbytes = 0;
            while nbytes < HANDOFF_BYTES {
                match open.stream.next().await {
                    Some(Ok(chunk)) => {
                        nbytes += chunk.len() as u64;
                        chunks.push_back(chunk);
                    }
                    Some(Err(error)) => return Err(error),
                    None => break,
                }
            }
            open.remaining_bytes =
                open.remaining_bytes.checked_sub(nbytes).filter(|_| nbytes > 0).ok_or(Error::Precondition {
                    path: String::new(),
                    source: "the response and the file differ in length".into(),
                })?;
            Ok((chunks, open))
        })?;
        let (chunks, open) = received.map_err(|error| self.read_error(&error))?;
        self.chunks = chunks;
        self.open = Some(open).filter(|open| open.remaining_bytes > 0);
        Ok(())
    }

    fn read_error(&self, error: &Error) -> ReadError {
        match error {
            Error::Precondition { .. } | Error::NotModified { .. } => self.changed_error(),
            Error::NotFound { .. } => CsvError::NotFound { pattern: self.stamp.url.clone() }.into(),
            error => self.store_path.to_error(error),
        }
    }
}

impl Read for RemoteReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() || self.position >= self.stamp.len {
            return Ok(0);
        }
        if self.chunks.is_empty() {
            self.next_chunks().map_err(io::Error::other)?;
        }
        let Some(chunk) = self.chunks.front_mut() else { return Ok(0) };
        let bytes_read = chunk.split_to(buffer.len().min(chunk.len()));
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
        buffer[..bytes_read.len()].copy_from_slice(&bytes_read);
        self.position += bytes_read.len() as u64;
        Ok(bytes_read.len())
    }
}

/// Fails if files cannot be written at this URL.
///
/// # Errors
/// [`ReadError::BadUrl`].
pub fn check_writable(url: &str) -> Result<(), ReadError> {
    if url.split_once("://").is_some_and(|(scheme, _)| is_writable(scheme)) {
        return Ok(());
    }
    let problem = "files can be written to paths, s3://, gs://, az://, abfss:// and hdfs:// only".to_owned();
    Err(ReadError::BadUrl { url: shown_url(url), problem })
}

/// Writes an object atomically. If the task is cancelled, no further request is sent.
pub fn put(url: &str, bytes: impl Into<PutPayload>) -> Result<(), ReadError> {
    check_writable(url)?;
    let store_path = locate(url)?;
    let (store, path, bytes) = (store_path.remote.store.clone(), store_path.path.clone(), bytes.into());
    let cancellation = Cancellation::current();
    let mut options = PutOptions::default();
    options.extensions.insert(StopSignal::new(move || cancellation.is_cancelled()));
    let put = block_on_change(async move { store.put_opts(&path, bytes, options).await })?;
    put.map(drop).map_err(|error| store_path.to_error(&error))
}

/// Reads an object or a range of it; `None` if it does not exist. The range is truncated at the end of the object.
pub(crate) fn get(url: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, ReadError> {
    let store_path = locate(url)?;
    let (store, path) = (store_path.remote.store.clone(), store_path.path.clone());
    let options = GetOptions { range: range.map(GetRange::Bounded), ..GetOptions::default() };
    match block_on_store(async move { store.get_opts(&path, options).await?.bytes().await })? {
        Ok(bytes) => Ok(Some(bytes)),
        Err(Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(store_path.to_error(&error)),
    }
}

/// The size of an object in bytes; `None` if there is no such object.
pub(crate) fn size(url: &str) -> Result<Option<u64>, ReadError> {
    let store_path = locate(url)?;
    let (store, path) = (store_path.remote.store.clone(), store_path.path.clone());
    match block_on_store(async move { store.head(&path).await })? {
        Ok(meta) => Ok(Some(meta.size)),
        Err(Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(store_path.to_error(&error)),
    }
}

/// Lists a directory's direct children. Directory names end with a slash. The list is empty if listing is forbidden.
pub(crate) fn names(url: &str) -> Result<Vec<String>, ReadError> {
    let store_path = locate(url)?;
    let (store, directory) = (store_path.remote.store.clone(), store_path.path.clone());
    match block_on_store(async move { store.list_with_delimiter(Some(&directory)).await })? {
        Ok(found) => {
            let directories = found.common_prefixes.iter().filter_map(|path| Some(format!("{}/", path.filename()?)));
            let files = found.objects.iter().filter_map(|meta| Some(meta.location.filename()?.to_owned()));
            Ok(directories.chain(files).collect())
        }
        Err(Error::NotFound { .. }) => Ok(Vec::new()),
        // `object_store` has no error kind for a forbidden listing.
        Err(error) if error.to_string().contains("403 Forbidden") => Ok(Vec::new()),
        Err(error) => Err(store_path.error_with_hint(&error, &store_path.remote.list_hint)),
    }
}

/// The URLs of all objects below a directory, sorted.
pub fn below(url: &str) -> Result<Vec<String>, ReadError> {
    let (scheme, bucket, _) = split_url(url)?;
    let store_path = locate(url)?;
    let (store, directory) = (store_path.remote.store.clone(), store_path.path.clone());
    let listed = block_on_store(async move { store.list(Some(&directory)).try_collect::<Vec<_>>().await })?;
    let listed = listed.map_err(|error| store_path.error_with_hint(&error, &store_path.remote.list_hint))?;
    let mut urls: Vec<String> = listed.iter().map(|meta| format!("{scheme}://{bucket}/{}", meta.location)).collect();
    urls.sort_unstable();
    Ok(urls)
}

/// Removes all objects below a directory.
pub(crate) fn remove_below(url: &str) -> Result<(), ReadError> {
    let store_path = locate(url)?;
    let (store, directory) = (store_path.remote.store.clone(), store_path.path.clone());
    let removed = block_on_store(async move {
        let found = store.list(Some(&directory)).map_ok(|meta| meta.location).boxed();
        let mut deletions = store.delete_stream(found);
        while let Some(deletion) = deletions.next().await {
            match deletion {
                // GCS and Azure answer so to a delete that is repeated.
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    })?;
    removed.map_err(|error| store_path.to_error(&error))
}

/// Lists the URLs of an object's siblings. The list is empty if the user may write to the directory but not list it.
pub fn beside(url: &str) -> Result<Vec<String>, ReadError> {
    Ok(list_siblings(url)?.unwrap_or_default())
}

/// As [`beside`], but `None` if the directory may not be listed.
pub fn list_siblings(url: &str) -> Result<Option<Vec<String>>, ReadError> {
    let (scheme, bucket, path) = split_url(url)?;
    let store_path = locate(url)?;
    let directory =
        path.rsplit_once('/').map(|(directory, _)| locate(&format!("{scheme}://{bucket}/{directory}"))).transpose()?;
    let (store, prefix) = (store_path.remote.store.clone(), directory.map(|directory| directory.path));
    match block_on_store(async move { store.list_with_delimiter(prefix.as_ref()).await })? {
        Ok(found) => {
            Ok(Some(found.objects.iter().map(|object| format!("{scheme}://{bucket}/{}", object.location)).collect()))
        }
        // `object_store` has no error kind for a forbidden listing.
        Err(error) if error.to_string().contains("403 Forbidden") => {
            tracing::warn!(
                url = shown_url(url),
                "cannot look for files of an earlier run, since the folder may not be listed"
            );
            Ok(None)
        }
        Err(error) => Err(store_path.error_with_hint(&error, &store_path.remote.list_hint)),
    }
}

/// Removes objects, if they still exist.
pub fn remove(urls: &[String]) -> Result<(), ReadError> {
    for url in urls {
        let store_path = locate(url)?;
        let (store, path) = (store_path.remote.store.clone(), store_path.path.clone());
        match block_on_change(async move { store.delete(&path).await })? {
            Ok(()) | Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(store_path.to_error(&error)),
        }
    }
    Ok(())
}
