//! An `ObjectStore` wrapper that reads with bounded range requests and read-ahead.
//!
//! ```text
//!  entire file       ranges of 1, 2, 4, 8, 8, ... MiB, with one range of read-ahead
//!  a range           one request, if it has at most 8 MiB
//!  no range support  the file is streamed with backpressure, and everything before the range is skipped
//! ```
//!
//! If a connection breaks, the rest of its range is requested again. The ETag, size and modification time of each
//! response are checked, so that all ranges come from one version of the file.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Buf, Bytes};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Attributes, CopyOptions, Error, GetOptions, GetRange, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::azure::hide_signature;
use super::connection::{AbortOnDrop, RequestOutcome, UNKNOWN_SIZE};
use super::growing_parts::GrowingParts;
use super::retry::PermanentError;
use super::single_deletes::SingleDeletes;
use super::upload::{self, GuardedUpload, StopSignal};

/// The largest range of one request.
pub(super) const RANGE_BYTES: u64 = 8 << 20;
/// The first range. It is smaller, since some readers need only the beginning of a file.
const FIRST_RANGE_BYTES: u64 = 1 << 20;
/// The maximum number of consecutive retries of a range without progress. Each request also has its own retries.
const RANGE_RETRIES_MAX: u32 = 4;

/// The service behind a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreKind {
    /// A web server. It may send only whole files, and cannot list them.
    Web,
    /// S3 or GCS, to which large files are written in parts.
    Bucket,
    /// Azure, which is like a bucket but has no suffix ranges.
    Container,
    /// HDFS, whose client already streams ranges.
    Hdfs,
}

impl StoreKind {
    fn is_cloud(self) -> bool {
        matches!(self, StoreKind::Bucket | StoreKind::Container)
    }
}

/// A remote store for files of any size.
#[derive(Debug)]
pub struct RangedStore {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) runtime: Handle,
    pub(super) service: StoreKind,
    /// Set if `store` deletes in batches, which its server may not support.
    pub(super) single_deletes: Option<Arc<SingleDeletes>>,
}

impl fmt::Display for RangedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

impl RangedStore {
    /// Returns true if the server supports range requests for this file.
    pub(crate) async fn has_ranges(&self, location: &Path) -> Result<bool> {
        if self.service != StoreKind::Web {
            return Ok(true);
        }
        let reader =
            RangeReader::open(&self.store, location, GetOptions::default(), Some(GetRange::Bounded(0..1))).await?;
        Ok(!reader.lacks_ranges)
    }

    /// Distinguishes a missing file from a missing bucket with a list request, since a `HEAD` response has no error
    /// body.
    async fn explain_not_found(&self, location: &Path, not_found: Error) -> Error {
        if !self.service.is_cloud() {
            return not_found;
        }
        match self.store.list(Some(location)).next().await {
            Some(Err(error)) if is_permanent(&error) => error,
            _ => not_found,
        }
    }

    async fn head(&self, location: &Path, mut options: GetOptions) -> Result<GetResult> {
        let (found, outcome) = get_with_outcome(&self.store, location, options.clone()).await;
        match found {
            Ok(found) if found.meta.size != UNKNOWN_SIZE => return Ok(found),
            Ok(_) => {}
            // This server does not support `HEAD` requests.
            Err(_) if matches!(outcome.status(), 405 | 501) => {}
            Err(not_found @ Error::NotFound { .. }) => return Err(self.explain_not_found(location, not_found).await),
            // The response to `HEAD` has no body, so only that to `GET` says why the server refuses.
            Err(error) if self.service.is_cloud() && matches!(outcome.status(), 400 | 401 | 403) => {
                let first_byte = GetOptions { head: false, range: Some(GetRange::Bounded(0..1)), ..options };
                let (found, repeated) = get_with_outcome(&self.store, location, first_byte).await;
                return Err(found.err().filter(|_| repeated.status() == outcome.status()).unwrap_or(error));
            }
            Err(error) => return Err(error),
        }
        options.head = false;
        let meta = RangeReader::open(&self.store, location, options, None).await?.meta;
        let payload = GetResultPayload::Stream(stream::empty().boxed());
        Ok(GetResult { payload, range: 0..meta.size, meta, attributes: Attributes::default() })
    }
}

#[async_trait]
impl ObjectStore for RangedStore {
    async fn get_opts(&self, location: &Path, mut options: GetOptions) -> Result<GetResult> {
        if self.service == StoreKind::Hdfs {
            return self.store.get_opts(location, options).await;
        }
        // Servers reject a weak ETag in `If-Match`, so it is compared here instead.
        let weak_etag = options.if_match.take_if(|tag| tag.starts_with("W/"));
        let response = if options.head {
            self.head(location, options).await?
        } else {
            let mut requested = options.range.take();
            if let (StoreKind::Container, Some(GetRange::Suffix(nbytes))) = (self.service, &requested) {
                let meta = self.head(location, GetOptions { head: true, ..options.clone() }).await?.meta;
                requested = (meta.size > *nbytes).then(|| GetRange::Offset(meta.size - nbytes));
                options.if_match = meta.e_tag;
            }
            RangeReader::open(&self.store, location, options, requested).await?.into_result(&self.runtime)
        };
        match &weak_etag {
            Some(weak_etag) if !is_same_etag(Some(weak_etag), response.meta.e_tag.as_deref()) => {
                Err(changed_error(location))
            }
            _ => Ok(response),
        }
    }

    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        if !self.service.is_cloud() || options.mode != PutMode::Overwrite || !upload::is_large(&payload) {
            return self.store.put_opts(location, payload, options).await;
        }
        let PutOptions { tags, attributes, extensions, .. } = options;
        let stop = extensions.get::<StopSignal>().cloned();
        let options = PutMultipartOptions { tags, attributes, extensions };
        upload::put_multipart(self.put_multipart_opts(location, options).await?, payload, stop).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let (store, location) = (Arc::clone(&self.store), location.clone());
        let (is_cloud, runtime) = (self.service.is_cloud(), self.runtime.clone());
        // The upload must not depend on the caller's runtime, on which HDFS would spawn its writer. And if the caller is
        // dropped meanwhile, the guard still aborts it.
        let begin = self.runtime.spawn(async move {
            let mut upload = store.put_multipart_opts(&location, options).await?;
            if is_cloud {
                upload = Box::new(GrowingParts::new(upload));
            }
            Ok::<_, Error>(GuardedUpload::new(upload, runtime))
        });
        Ok(Box::new(begin.await??))
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let deletions = match &self.single_deletes {
            Some(fallback) => Arc::clone(fallback).delete_stream(Arc::clone(&self.store), locations),
            None => self.store.delete_stream(locations),
        };
        deletions.map_err(hide_signature).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list(prefix)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.store.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.store.rename_opts(from, to, options).await
    }
}

/// Returns true if two ETags identify the same version. A missing ETag matches any other.
pub(crate) fn is_same_etag(one: Option<&str>, other: Option<&str>) -> bool {
    // Azure quotes a tag in a header, but not in a listing.
    let opaque = |tag: &'_ str| tag.trim_start_matches("W/").trim_matches('"').to_owned();
    one.zip(other).is_none_or(|(one, other)| opaque(one) == opaque(other))
}

/// Requests a file, and returns the outcome of the request as well.
async fn get_with_outcome(
    store: &Arc<dyn ObjectStore>,
    location: &Path,
    mut options: GetOptions,
) -> (Result<GetResult>, RequestOutcome) {
    let outcome = RequestOutcome::default();
    options.extensions.insert(outcome.clone());
    (store.get_opts(location, options).await, outcome)
}

/// Returns true if the error is not retryable.
fn is_permanent(error: &Error) -> bool {
    let mut source: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = source {
        if error.is::<PermanentError>() {
            return true;
        }
        source = error.source();
    }
    false
}

fn changed_error(location: &Path) -> Error {
    Error::Precondition { path: location.to_string(), source: "it has changed since it was found".into() }
}

fn transfer_error(text: impl Into<String>) -> Error {
    Error::Generic { store: "remote files", source: text.into().into() }
}

/// Reads a part of a file, or all of it.
struct RangeReader {
    store: Arc<dyn ObjectStore>,
    /// The options of each request, apart from its range.
    options: GetOptions,
    /// The object's metadata from the first response.
    meta: ObjectMeta,
    attributes: Attributes,
    /// The bytes that are still to be read.
    remaining: Range<u64>,
    /// True if the server sends only whole files.
    lacks_ranges: bool,
    /// True if the server sent no length, so that it was measured by reading the file.
    size_was_measured: bool,
    open: Option<OpenRange>,
}

/// The response that is being read.
struct OpenRange {
    stream: BoxStream<'static, Result<Bytes>>,
    /// The bytes of the response that are still to come.
    remaining: Range<u64>,
    outcome: RequestOutcome,
}

impl OpenRange {
    fn new(response: GetResult, outcome: RequestOutcome) -> OpenRange {
        OpenRange { remaining: response.range.clone(), stream: response.into_stream(), outcome }
    }

    /// Reads the next bytes; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>> {
        match (self.stream.try_next().await?, self.outcome.body_error()) {
            (None, Some(body_error)) => Err(transfer_error(body_error)),
            (chunk, _) => Ok(chunk),
        }
    }

    /// Returns true if the response holds more bytes than expected.
    async fn is_longer(&mut self) -> Result<bool> {
        let mut is_longer = self.remaining.start > self.remaining.end;
        while !is_longer {
            let Some(chunk) = self.next().await? else { break };
            is_longer = !chunk.is_empty();
        }
        Ok(is_longer)
    }
}

impl RangeReader {
    async fn open(
        store: &Arc<dyn ObjectStore>,
        location: &Path,
        options: GetOptions,
        requested: Option<GetRange>,
    ) -> Result<RangeReader> {
        let first = |start: u64| GetRange::Bounded(start..start.saturating_add(FIRST_RANGE_BYTES));
        let range = match &requested {
            None => first(0),
            Some(GetRange::Offset(start)) => first(*start),
            Some(GetRange::Bounded(range)) if range.end.saturating_sub(range.start) > RANGE_BYTES => first(range.start),
            Some(range) => range.clone(),
        };
        let ranged = GetOptions { range: Some(range), ..options.clone() };
        let (mut response, mut outcome) = get_with_outcome(store, location, ranged).await;
        let lacks_ranges = match (&response, outcome.status()) {
            (Ok(_), _) => false,
            // The server does not support ranges, or does not say which range it sent.
            (Err(_), 200 | 206) => true,
            // An empty file has no byte that a range could include.
            (Err(_), 416) => requested.is_none(),
            (Err(_), _) => false,
        };
        if lacks_ranges {
            (response, outcome) = get_with_outcome(store, location, options.clone()).await;
        }
        let mut response = response?;
        let size_was_measured = response.meta.size == UNKNOWN_SIZE;
        if size_was_measured {
            // The server sent no length, so read the file once to measure it.
            let mut open = OpenRange::new(response, outcome);
            let mut size = 0;
            while let Some(bytes) = open.next().await? {
                size += bytes.len() as u64;
            }
            let (second, second_outcome) = get_with_outcome(store, location, options.clone()).await;
            response = second?;
            outcome = second_outcome;
            response.meta.size = size;
            response.range = 0..size;
        }
        let invalid = |source| Error::Generic { store: "remote files", source: Box::new(source) };
        let remaining =
            requested.map_or(Ok(0..response.meta.size), |range| range.as_range(response.meta.size)).map_err(invalid)?;
        let tag = response.meta.e_tag.clone().filter(|tag| !tag.starts_with("W/"));
        let options = GetOptions {
            if_match: tag,
            version: options.version,
            extensions: options.extensions,
            ..GetOptions::default()
        };
        Ok(RangeReader {
            store: Arc::clone(store),
            options,
            meta: response.meta.clone(),
            attributes: std::mem::take(&mut response.attributes),
            remaining,
            lacks_ranges,
            size_was_measured,
            open: Some(OpenRange::new(response, outcome)),
        })
    }

    /// The rest of the file, read ahead on `runtime`.
    fn into_result(self, runtime: &Handle) -> GetResult {
        let (meta, range, attributes) = (self.meta.clone(), self.remaining.clone(), self.attributes.clone());
        let (sender, receiver) = mpsc::channel(1);
        let task = AbortOnDrop(runtime.spawn(self.read_ahead(sender)));
        let chunks = ReadAhead { ranges: Some(receiver), current: Vec::new().into_iter(), _task: task };
        let payload = stream::unfold(chunks, |mut chunks| async { chunks.next().await.map(|next| (next, chunks)) });
        GetResult { payload: GetResultPayload::Stream(payload.fuse().boxed()), meta, range, attributes }
    }

    /// Sends the rest of the file range by range, then an empty range. A range is read only once the channel has
    /// capacity for it, so that no connection stalls mid-response.
    async fn read_ahead(mut self, sender: mpsc::Sender<Result<Vec<Bytes>>>) {
        let mut nbytes = FIRST_RANGE_BYTES;
        while let Ok(permit) = sender.reserve().await {
            let read = self.range(nbytes).await;
            let is_last = read.as_ref().map_or(true, Vec::is_empty);
            permit.send(read);
            if is_last {
                return;
            }
            nbytes = (nbytes * 2).min(RANGE_BYTES);
        }
    }

    /// Reads all of the next `nbytes` bytes, or all that the current response holds.
    async fn range(&mut self, nbytes: u64) -> Result<Vec<Bytes>> {
        let response_end =
            self.open.as_ref().map_or(0, |open| open.remaining.end.min(self.remaining.start + RANGE_BYTES));
        let end = (self.remaining.start + nbytes).max(response_end).min(self.remaining.end);
        let mut chunks = Vec::new();
        let mut failures = 0;
        while self.remaining.start < end {
            match self.next_chunk(end).await {
                Ok(chunk) => {
                    failures = 0;
                    chunks.push(chunk);
                }
                Err(error @ Error::Generic { .. }) if failures < RANGE_RETRIES_MAX => {
                    tracing::info!(file = %self.meta.location, byte = self.remaining.start, %error, "retrying a range");
                    self.open = None;
                    tokio::time::sleep(Duration::from_millis(100 << failures)).await;
                    failures += 1;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(chunks)
    }

    /// Reads the next chunk. Without an open response it requests the bytes up to `end`.
    async fn next_chunk(&mut self, end: u64) -> Result<Bytes> {
        loop {
            let open = match &mut self.open {
                Some(open) => open,
                none => none.insert(
                    request_range(&self.store, &self.options, &self.meta, self.remaining.start..end, self.lacks_ranges)
                        .await?,
                ),
            };
            let mut chunk = open.next().await?.ok_or_else(|| transfer_error("the response was truncated"))?;
            let nbytes = chunk.len() as u64;
            // The response with a whole file also holds unwanted bytes.
            chunk.advance(self.remaining.start.saturating_sub(open.remaining.start).min(nbytes) as usize);
            open.remaining.start += nbytes;
            chunk.truncate((self.remaining.end - self.remaining.start).min(chunk.len() as u64) as usize);
            if open.remaining.is_empty() {
                if self.size_was_measured && open.is_longer().await? {
                    return Err(changed_error(&self.meta.location));
                }
                self.open = None;
            }
            if !chunk.is_empty() {
                self.remaining.start += chunk.len() as u64;
                return Ok(chunk);
            }
        }
    }
}

/// Requests more of a file. Fails if the file no longer matches `meta`.
async fn request_range(
    store: &Arc<dyn ObjectStore>,
    options: &GetOptions,
    meta: &ObjectMeta,
    range: Range<u64>,
    lacks_ranges: bool,
) -> Result<OpenRange> {
    let range = (!lacks_ranges).then_some(GetRange::Bounded(range));
    let (response, outcome) = get_with_outcome(store, &meta.location, GetOptions { range, ..options.clone() }).await;
    let response = response?;
    let is_same = (response.meta.size == meta.size || response.meta.size == UNKNOWN_SIZE)
        && response.meta.last_modified == meta.last_modified
        && is_same_etag(response.meta.e_tag.as_deref(), meta.e_tag.as_deref());
    if !is_same {
        return Err(changed_error(&meta.location));
    }
    let mut open = OpenRange::new(response, outcome);
    open.remaining.end = open.remaining.end.min(meta.size);
    Ok(open)
}

/// The receiving side of the read-ahead channel.
struct ReadAhead {
    /// `None` after an error.
    ranges: Option<mpsc::Receiver<Result<Vec<Bytes>>>>,
    current: std::vec::IntoIter<Bytes>,
    _task: AbortOnDrop,
}

impl ReadAhead {
    async fn next(&mut self) -> Option<Result<Bytes>> {
        if let Some(chunk) = self.current.next() {
            return Some(Ok(chunk));
        }
        let range = self.ranges.as_mut()?.recv().await;
        match range.unwrap_or_else(|| Err(transfer_error("the threads for remote files have ended"))) {
            Ok(range) => {
                self.current = range.into_iter();
                self.current.next().map(Ok)
            }
            Err(error) => {
                self.ranges = None;
                Some(Err(error))
            }
        }
    }
}
