//! An `ObjectStore` over the node's own disk that reads on the calling thread.
//!
//! `LocalFileSystem` hands each read to a thread pool. A query task has its own thread, and switching threads costs
//! more than a read from the page cache. A whole file is returned as an open file, which DataFusion reads directly;
//! ranges are read here. A written file is renamed into place only once it is synced. `LocalFileSystem` does everything
//! else.

use std::fmt;
use std::fs::{self, File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use chrono::{DateTime, Utc};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    Attributes, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result, UploadPart,
};
use starling_runtime::whole_file::NewFile;
use tokio::runtime::{Handle, RuntimeFlavor};

/// The chunk size for streaming a byte range. A range of up to `SINGLE_CHUNK_BYTES_MAX` is read as one chunk, since its
/// reader needs all of it at once.
const CHUNK_BYTES: u64 = 1 << 20;
const SINGLE_CHUNK_BYTES_MAX: u64 = 8 << 20;

/// The store of the node's disk.
#[derive(Debug, Default)]
pub(super) struct LocalStore {
    /// Does everything but reading and writing.
    files: LocalFileSystem,
}

impl LocalStore {
    pub(super) fn new() -> LocalStore {
        LocalStore::default()
    }

    fn open(&self, location: &Path) -> Result<File> {
        File::open(self.files.path_to_filesystem(location)?).map_err(|source| read_error(location, source))
    }
}

impl fmt::Display for LocalStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("local files")
    }
}

/// Converts the error of a read.
pub(super) fn read_error(location: &Path, source: io::Error) -> Error {
    let path = format!("/{location}");
    match source.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::IsADirectory => {
            Error::NotFound { path, source: source.into() }
        }
        io::ErrorKind::PermissionDenied => Error::PermissionDenied { path, source: source.into() },
        _ => Error::Generic { store: "local files", source: format!("{path}: {source}").into() },
    }
}

fn meta_of(location: &Path, metadata: &Metadata) -> Result<ObjectMeta> {
    if metadata.is_dir() {
        return Err(read_error(location, io::ErrorKind::IsADirectory.into()));
    }
    let modified = metadata.modified().map_err(|source| read_error(location, source))?;
    let last_modified = DateTime::<Utc>::from(modified);
    // The same tag as in the local store of `object_store`.
    let e_tag = format!("{:x}-{:x}-{:x}", metadata.ino(), last_modified.timestamp_micros(), metadata.len());
    Ok(ObjectMeta {
        location: location.clone(),
        last_modified,
        size: metadata.len(),
        e_tag: Some(e_tag),
        version: None,
    })
}

/// Reads all bytes of a range.
fn read_range(file: &File, location: &Path, range: &Range<u64>) -> Result<Bytes> {
    let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
    file.read_exact_at(&mut bytes, range.start).map_err(|source| match source.kind() {
        io::ErrorKind::UnexpectedEof => {
            let text = format!("/{location} ends before byte {}: it has become shorter", range.end);
            Error::Generic { store: "local files", source: text.into() }
        }
        _ => read_error(location, source),
    })?;
    Ok(bytes.into())
}

/// Streams a range in chunks. The file may be truncated meanwhile.
fn stream_range(file: File, location: Path, range: Range<u64>) -> BoxStream<'static, Result<Bytes>> {
    let nbytes = range.end.saturating_sub(range.start);
    let step = if nbytes <= SINGLE_CHUNK_BYTES_MAX { nbytes.max(1) } else { CHUNK_BYTES };
    let chunks = range.clone().step_by(step as usize).map(move |start| start..(start + step).min(range.end));
    stream::iter(chunks.map(move |chunk| read_range(&file, &location, &chunk))).boxed()
}

/// An upload of a file.
#[derive(Debug)]
struct LocalUpload {
    location: Path,
    /// `None` after the upload was completed or aborted.
    file: Option<Arc<NewFile>>,
    /// The offset of the next part.
    offset: u64,
}

impl LocalUpload {
    /// Creates the file, and missing directories.
    fn begin(path: PathBuf, location: Path) -> Result<LocalUpload> {
        let created = NewFile::create(&path).or_else(|error| match path.parent() {
            Some(directory) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(directory)?;
                NewFile::create(&path)
            }
            _ => Err(error),
        });
        let file = created.map_err(|source| write_error(&location, source))?;
        Ok(LocalUpload { location, file: Some(Arc::new(file)), offset: 0 })
    }

    fn finished_error(&self) -> Error {
        write_error(&self.location, io::Error::other("the upload has already ended"))
    }
}

#[async_trait]
impl MultipartUpload for LocalUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let Some(file) = self.file.clone() else { return Box::pin(std::future::ready(Err(self.finished_error()))) };
        let (mut offset, location) = (self.offset, self.location.clone());
        self.offset += data.content_length() as u64;
        let write = move || {
            for chunk in &data {
                file.file().write_all_at(chunk, offset)?;
                offset += chunk.len() as u64;
            }
            Ok(())
        };
        Box::pin(async move { run_blocking(write).await.map_err(|source| write_error(&location, source)) })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let file = self.file.take().and_then(Arc::into_inner).ok_or_else(|| self.finished_error())?;
        run_blocking(|| file.put_in_place()).await.map_err(|source| write_error(&self.location, source))?;
        Ok(PutResult { e_tag: None, version: None })
    }

    async fn abort(&mut self) -> Result<()> {
        self.file = None;
        Ok(())
    }
}

fn write_error(location: &Path, source: io::Error) -> Error {
    Error::Generic { store: "local files", source: format!("/{location}: {source}").into() }
}

/// Runs blocking work: on this thread if it is a task's own, otherwise on a thread for blocking work.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => {
            runtime.spawn_blocking(work).await.map_err(io::Error::other)?
        }
        _ => work(),
    }
}

#[async_trait]
impl ObjectStore for LocalStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        if options.mode != PutMode::Overwrite || !options.attributes.is_empty() {
            return self.files.put_opts(location, payload, options).await;
        }
        let mut upload = LocalUpload::begin(self.files.path_to_filesystem(location)?, location.clone())?;
        upload.put_part(payload).await?;
        upload.complete().await
    }

    async fn put_multipart_opts(&self, location: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        let path = self.files.path_to_filesystem(location)?;
        Ok(Box::new(LocalUpload::begin(path, location.clone())?))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let path = self.files.path_to_filesystem(location)?;
        let result =
            |payload, meta: ObjectMeta, range| GetResult { payload, meta, range, attributes: Attributes::default() };
        if options.head {
            let metadata = fs::metadata(&path).map_err(|source| read_error(location, source))?;
            let meta = meta_of(location, &metadata)?;
            options.check_preconditions(&meta)?;
            let range = 0..meta.size;
            return Ok(result(GetResultPayload::Stream(stream::empty().boxed()), meta, range));
        }
        let file = self.open(location)?;
        let meta = meta_of(location, &file.metadata().map_err(|source| read_error(location, source))?)?;
        options.check_preconditions(&meta)?;
        match &options.range {
            None => {
                let range = 0..meta.size;
                Ok(result(GetResultPayload::File(file, path), meta, range))
            }
            Some(range) => {
                let invalid = |source| Error::Generic { store: "local files", source: Box::new(source) };
                let range = range.as_range(meta.size).map_err(invalid)?;
                let payload = GetResultPayload::Stream(stream_range(file, location.clone(), range.clone()));
                Ok(result(payload, meta, range))
            }
        }
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        let file = self.open(location)?;
        ranges.iter().map(|range| read_range(&file, location, range)).collect()
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.files.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.files.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.files.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.files.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.files.rename_opts(from, to, options).await
    }
}
