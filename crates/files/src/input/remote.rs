//! Blocking object store operations: list, range read, write and delete.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::{Error, GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload};
use serde::{Deserialize, Serialize};

use super::error::ReadError;
use super::stores::{StorePath, block_on_store, locate, split_url};
use crate::FILES_MAX;
use crate::csv_parse::CsvError;
use crate::paths::shown_url;
use crate::stores::{is_same_etag, is_writable};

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
        let located = locate(url)?;
        let (store, path) = (located.remote.store.clone(), located.path.clone());
        let found = block_on_store(async move {
            let meta = store.head(&path).await?;
            let has_ranges = meta.size == 0 || store.has_ranges(&path).await?;
            Ok((meta, has_ranges))
        })?;
        match found {
            Ok((meta, has_ranges)) => Ok(vec![RemoteStamp::of(located.url, &meta, has_ranges)]),
            Err(Error::NotFound { .. }) => Err(CsvError::NotFound { pattern: located.url }.into()),
            Err(error) => Err(located.failed(&error)),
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
        let located = locate(&self.url)?;
        Ok(RemoteReader { located, stamp: self.clone(), at: start, prefetch_end, open: None, chunks: VecDeque::new() })
    }
}

fn list_matching(url: &str) -> Result<Vec<RemoteStamp>, ReadError> {
    let (scheme, bucket, pattern) = split_url(url)?;
    let shown = format!("{scheme}://{bucket}/{pattern}");
    let invalid = |message: String| ReadError::from(CsvError::Pattern { pattern: shown.clone(), message });
    let glob = glob::Pattern::new(pattern).map_err(|error| invalid(error.to_string()))?;
    let fixed = &pattern[..pattern.find(['*', '?', '[']).unwrap_or(pattern.len())];
    let folder = fixed.rsplit_once('/').map_or("", |(folder, _)| folder);
    let below = pattern[folder.len()..].trim_start_matches('/');
    // A recursive listing would fail if the user may not read one of the folders below.
    let is_flat = scheme == "hdfs" && !below.contains('/') && !below.contains("**");
    // Any path in the bucket gives its store.
    let located = StorePath {
        url: shown.clone(),
        ..locate(&format!("{scheme}://{bucket}/{}", if folder.is_empty() { "x" } else { folder }))?
    };
    let store = located.remote.store.clone();
    let prefix = (!folder.is_empty()).then(|| located.path.clone());
    let listed = block_on_store(async move {
        let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
        let mut listing: BoxStream<'static, object_store::Result<ObjectMeta>> = if is_flat {
            stream::iter(store.list_with_delimiter(prefix.as_ref()).await?.objects).map(Ok).boxed()
        } else {
            store.list(prefix.as_ref())
        };
        let mut found = Vec::new();
        while let Some(meta) = listing.next().await {
            let meta = meta?;
            if glob.matches_with(meta.location.as_ref(), options) {
                found.push(meta);
            }
            if found.len() > FILES_MAX {
                break;
            }
        }
        Ok::<_, Error>(found)
    })?;
    let mut found = listed.map_err(|error| located.refused(&error, &located.remote.list_remedy))?;
    if found.len() > FILES_MAX {
        return Err(invalid(format!("it matches more than {FILES_MAX} files; name fewer")));
    }
    if found.is_empty() {
        return Err(CsvError::NotFound { pattern: shown }.into());
    }
    found.sort_unstable_by(|a, b| a.location.cmp(&b.location));
    let stamp = |meta: &ObjectMeta| RemoteStamp::of(format!("{scheme}://{bucket}/{}", meta.location), meta, true);
    Ok(found.iter().map(stamp).collect())
}

/// A blocking reader of an object.
pub(super) struct RemoteReader {
    located: StorePath,
    stamp: RemoteStamp,
    /// The offset of the next byte to return.
    at: u64,
    prefetch_end: u64,
    open: Option<ObjectStream>,
    chunks: VecDeque<Bytes>,
}

/// The response to a request, which is being read.
struct ObjectStream {
    stream: BoxStream<'static, object_store::Result<Bytes>>,
    /// The number of remaining bytes.
    left: u64,
}

impl RemoteReader {
    fn changed(&self) -> ReadError {
        CsvError::Changed { path: self.stamp.url.clone() }.into()
    }

    fn request(&self) -> Result<ObjectStream, ReadError> {
        let len = self.stamp.len;
        let end =
            if self.at < self.prefetch_end { self.prefetch_end.min(len) } else { (self.at + TAIL_BYTES).min(len) };
        let end = if self.stamp.has_ranges { end } else { len };
        let options = GetOptions {
            range: self.stamp.has_ranges.then_some(GetRange::Bounded(self.at..end)),
            if_match: self.stamp.etag.clone(),
            ..GetOptions::default()
        };
        let (store, path) = (self.located.remote.store.clone(), self.located.path.clone());
        let result = block_on_store(async move { store.get_opts(&path, options).await })?;
        let result = result.map_err(|error| self.refused(&error))?;
        if !self.stamp.matches(&result.meta) {
            return Err(self.changed());
        }
        Ok(ObjectStream { stream: result.into_stream(), left: end - self.at })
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
            open.left = open.left.checked_sub(nbytes).filter(|_| nbytes > 0).ok_or(Error::Precondition {
                path: String::new(),
                source: "the response and the file differ in length".into(),
            })?;
            Ok((chunks, open))
        })?;
        let (chunks, open) = received.map_err(|error| self.refused(&error))?;
        self.chunks = chunks;
        self.open = Some(open).filter(|open| open.left > 0);
        Ok(())
    }

    fn refused(&self, error: &Error) -> ReadError {
        match error {
            Error::Precondition { .. } | Error::NotModified { .. } => self.changed(),
            Error::NotFound { .. } => CsvError::NotFound { pattern: self.stamp.url.clone() }.into(),
            error => self.located.failed(error),
        }
    }
}

impl Read for RemoteReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() || self.at >= self.stamp.len {
            return Ok(0);
        }
        if self.chunks.is_empty() {
            self.next_chunks().map_err(io::Error::other)?;
        }
        let Some(chunk) = self.chunks.front_mut() else { return Ok(0) };
        let given = chunk.split_to(buffer.len().min(chunk.len()));
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
        buffer[..given.len()].copy_from_slice(&given);
        self.at += given.len() as u64;
        Ok(given.len())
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

/// Writes an object atomically.
pub fn put(url: &str, bytes: impl Into<PutPayload>) -> Result<(), ReadError> {
    check_writable(url)?;
    let located = locate(url)?;
    let (store, path, bytes) = (located.remote.store.clone(), located.path.clone(), bytes.into());
    let put = block_on_store(async move { store.put(&path, bytes).await })?;
    put.map(drop).map_err(|error| located.failed(&error))
}

/// The bytes of an object, or a range of them; `None` if there is no such object. Fewer bytes come if the object ends
/// within the range.
pub(crate) fn get(url: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, ReadError> {
    let located = locate(url)?;
    let (store, path) = (located.remote.store.clone(), located.path.clone());
    let options = GetOptions { range: range.map(GetRange::Bounded), ..GetOptions::default() };
    match block_on_store(async move { store.get_opts(&path, options).await?.bytes().await })? {
        Ok(bytes) => Ok(Some(bytes)),
        Err(Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(located.failed(&error)),
    }
}

/// The size of an object in bytes; `None` if there is no such object.
pub(crate) fn size(url: &str) -> Result<Option<u64>, ReadError> {
    let located = locate(url)?;
    let (store, path) = (located.remote.store.clone(), located.path.clone());
    match block_on_store(async move { store.head(&path).await })? {
        Ok(meta) => Ok(Some(meta.size)),
        Err(Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(located.failed(&error)),
    }
}

/// The names directly below a folder. Those of folders end with a slash. The list is empty if the user may not list the
/// folder.
pub(crate) fn names(url: &str) -> Result<Vec<String>, ReadError> {
    let located = locate(url)?;
    let (store, folder) = (located.remote.store.clone(), located.path.clone());
    match block_on_store(async move { store.list_with_delimiter(Some(&folder)).await })? {
        Ok(found) => {
            let folders = found.common_prefixes.iter().filter_map(|path| Some(format!("{}/", path.filename()?)));
            let files = found.objects.iter().filter_map(|meta| Some(meta.location.filename()?.to_owned()));
            Ok(folders.chain(files).collect())
        }
        Err(Error::NotFound { .. }) => Ok(Vec::new()),
        // `object_store` has no error kind for a forbidden listing.
        Err(error) if error.to_string().contains("403 Forbidden") => Ok(Vec::new()),
        Err(error) => Err(located.refused(&error, &located.remote.list_remedy)),
    }
}

/// Removes all objects below a folder.
pub(crate) fn remove_below(url: &str) -> Result<(), ReadError> {
    let located = locate(url)?;
    let (store, folder) = (located.remote.store.clone(), located.path.clone());
    let removed = block_on_store(async move {
        let found = store.list(Some(&folder)).map_ok(|meta| meta.location).boxed();
        store.delete_stream(found).try_for_each(|_| async { Ok(()) }).await
    })?;
    match removed {
        Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(located.failed(&error)),
    }
}

/// The URLs of the objects in the same folder as this one. The list is empty if the user may write to the folder but
/// not list it.
pub fn beside(url: &str) -> Result<Vec<String>, ReadError> {
    let (scheme, bucket, path) = split_url(url)?;
    let located = locate(url)?;
    let folder =
        path.rsplit_once('/').map(|(folder, _)| locate(&format!("{scheme}://{bucket}/{folder}"))).transpose()?;
    let (store, prefix) = (located.remote.store.clone(), folder.map(|folder| folder.path));
    match block_on_store(async move { store.list_with_delimiter(prefix.as_ref()).await })? {
        Ok(found) => Ok(found.objects.iter().map(|it| format!("{scheme}://{bucket}/{}", it.location)).collect()),
        // `object_store` has no error kind for a forbidden listing.
        Err(error) if error.to_string().contains("403 Forbidden") => {
            tracing::warn!(
                url = shown_url(url),
                "cannot look for files of an earlier run, since the folder may not be listed"
            );
            Ok(Vec::new())
        }
        Err(error) => Err(located.refused(&error, &located.remote.list_remedy)),
    }
}

/// Removes objects, if they still exist.
pub fn remove(urls: &[String]) -> Result<(), ReadError> {
    for url in urls {
        let located = locate(url)?;
        let (store, path) = (located.remote.store.clone(), located.path.clone());
        match block_on_store(async move { store.delete(&path).await })? {
            Ok(()) | Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(located.failed(&error)),
        }
    }
    Ok(())
}
