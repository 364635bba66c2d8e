//! Holds back the files of a sink until it has succeeded.
//!
//! DataFusion's sinks complete their uploads even after an error, which would replace a file by a valid but shorter one.
//! So they get a store that completes nothing. A small file stays in memory, where the sink has buffered it anyway. The
//! parts of a large one are sent at once, and stay invisible until its commit.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::datasource::sink::DataSink;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::object_store::ObjectStoreRegistry;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use futures::stream::BoxStream;
use futures::{FutureExt, TryFutureExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions,
    PutOptions, PutPayload, PutResult, UploadPart,
};
use parking_lot::Mutex;
use starling_files::stores::{StopSignal, io_runtime};
use url::Url;

use super::copy_context;
use super::existing::with_name_marker;

/// The output of a sink that has succeeded. Dropping it leaves the store as it was.
pub(super) struct StagedWrite {
    pub(super) rows: u64,
    pub(super) files: Vec<StagedFile>,
}

/// Runs a sink without changing any file. With `marks_names`, its files get the mark of generated names.
pub(super) async fn stage(
    sink: &dyn DataSink,
    rows: SendableRecordBatchStream,
    context: &TaskContext,
    marks_names: bool,
) -> Result<StagedWrite> {
    let staging = Arc::new(Mutex::new(Staging::default()));
    let mut runtime = RuntimeEnv::clone(&context.runtime_env());
    let registry =
        StagingRegistry { stores: runtime.object_store_registry, staging: Arc::clone(&staging), marks_names };
    runtime.object_store_registry = Arc::new(registry);
    let context = Arc::new(copy_context(context).with_runtime(Arc::new(runtime)));
    let outcome = sink.write_all(rows, &context).await;
    let Staging { files, part_error } = std::mem::take(&mut *staging.lock());
    let error = match (outcome, part_error) {
        (Ok(rows), None) => return Ok(StagedWrite { rows, files }),
        // The sinks of CSV and JSON report another error in place of the store's.
        (_, Some(cause)) => DataFusionError::Execution(cause),
        (Err(error), None) => error,
    };
    for file in files {
        file.abort().await;
    }
    Err(error)
}

/// Runs a commit to its end, even if the caller is dropped. That only sets the signal.
pub(super) async fn run_detached<F>(commit: impl FnOnce(StopSignal) -> F) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let caller = Arc::new(());
    let weak_caller = Arc::downgrade(&caller);
    let task = io_runtime()?.spawn(commit(StopSignal::new(move || weak_caller.strong_count() == 0)));
    let outcome = task.await;
    drop(caller);
    outcome.map_err(|error| DataFusionError::ExecutionJoin(Box::new(error)))?
}

/// A complete file that is not visible yet.
#[derive(Debug)]
pub(super) struct StagedFile {
    pub(super) destination: StagedDestination,
    content: StagedContent,
}

#[derive(Clone, Debug)]
pub(super) struct StagedDestination {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) store_url: Url,
    pub(super) location: Path,
}

#[derive(Debug)]
enum StagedContent {
    Whole(PutPayload, PutOptions),
    Parts(Box<dyn MultipartUpload>),
}

impl StagedFile {
    /// Makes the file visible, unless the signal is set. After an error, the store may have done so nevertheless.
    pub(super) async fn commit(self, stop: &StopSignal) -> Result<()> {
        if let Err(error) = stop.check() {
            self.abort().await;
            return Err(error.into());
        }
        match self.content {
            StagedContent::Whole(payload, mut options) => {
                options.extensions.insert(stop.clone());
                self.destination.store.put_opts(&self.destination.location, payload, options).await?;
            }
            StagedContent::Parts(mut upload) => {
                let completed = stop.scope(upload.complete()).await;
                if let Err(error) = completed {
                    abort_upload(upload).await;
                    return Err(error.into());
                }
            }
        }
        Ok(())
    }

    pub(super) async fn abort(self) {
        if let StagedContent::Parts(upload) = self.content {
            abort_upload(upload).await;
        }
    }
}

async fn abort_upload(mut upload: Box<dyn MultipartUpload>) {
    if let Err(error) = upload.abort().await {
        tracing::warn!(%error, "parts of an incomplete file may be left in its store");
    }
}

#[derive(Debug, Default)]
struct Staging {
    /// The files that the sink has completed.
    files: Vec<StagedFile>,
    /// The first error from beginning a multipart upload, or from sending one of its parts.
    part_error: Option<String>,
}

fn record_error(staging: &Mutex<Staging>, error: &object_store::Error) {
    staging.lock().part_error.get_or_insert_with(|| error.to_string());
}

#[derive(Debug)]
struct StagingRegistry {
    stores: Arc<dyn ObjectStoreRegistry>,
    marks_names: bool,
    staging: Arc<Mutex<Staging>>,
}

impl ObjectStoreRegistry for StagingRegistry {
    fn register_store(&self, url: &Url, store: Arc<dyn ObjectStore>) -> Option<Arc<dyn ObjectStore>> {
        self.stores.register_store(url, store)
    }

    fn get_store(&self, url: &Url) -> Result<Arc<dyn ObjectStore>> {
        let store = self.stores.get_store(url)?;
        Ok(Arc::new(StagingStore {
            store,
            url: url.clone(),
            marks_names: self.marks_names,
            staging: Arc::clone(&self.staging),
        }))
    }
}

/// Stages uploads, and forwards all other calls.
#[derive(Debug)]
struct StagingStore {
    store: Arc<dyn ObjectStore>,
    url: Url,
    marks_names: bool,
    staging: Arc<Mutex<Staging>>,
}

impl StagingStore {
    fn destination(&self, location: &Path) -> object_store::Result<StagedDestination> {
        let location =
            if self.marks_names { Path::parse(with_name_marker(location.as_ref()))? } else { location.clone() };
        Ok(StagedDestination { store: Arc::clone(&self.store), store_url: self.url.clone(), location })
    }
}

impl fmt::Display for StagingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

#[async_trait]
impl ObjectStore for StagingStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        let content = StagedContent::Whole(payload, options);
        self.staging.lock().files.push(StagedFile { destination: self.destination(location)?, content });
        Ok(PutResult { e_tag: None, version: None })
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        let destination = self.destination(location)?;
        let upload = self.store.put_multipart_opts(&destination.location, options).await;
        let upload = Some(upload.inspect_err(|error| record_error(&self.staging, error))?);
        Ok(Box::new(StagingUpload { upload, destination, staging: Arc::clone(&self.staging) }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> object_store::Result<GetResult> {
        self.store.get_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        self.store.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        self.store.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> object_store::Result<ListResult> {
        self.store.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> object_store::Result<()> {
        self.store.copy_opts(from, to, options).await
    }
}

/// Sends its parts, but stages the upload in place of completing it.
#[derive(Debug)]
struct StagingUpload {
    /// `None` once it is staged or aborted.
    upload: Option<Box<dyn MultipartUpload>>,
    destination: StagedDestination,
    staging: Arc<Mutex<Staging>>,
}

fn ended_error() -> object_store::Error {
    object_store::Error::Generic { store: "files", source: "the upload has already ended".into() }
}

#[async_trait]
impl MultipartUpload for StagingUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let Some(upload) = &mut self.upload else { return async { Err(ended_error()) }.boxed() };
        let staging = Arc::clone(&self.staging);
        upload.put_part(data).inspect_err(move |error| record_error(&staging, error)).boxed()
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        let content = StagedContent::Parts(self.upload.take().ok_or_else(ended_error)?);
        self.staging.lock().files.push(StagedFile { destination: self.destination.clone(), content });
        Ok(PutResult { e_tag: None, version: None })
    }

    async fn abort(&mut self) -> object_store::Result<()> {
        self.upload.take().ok_or_else(ended_error)?.abort().await
    }
}
