//! The option `on_bad_file`, which leaves corrupt and truncated files out of a table.
//!
//! A scan cannot take back the rows that it has emitted. So a task first decodes each file completely, without keeping
//! anything, and inference and scans get only the files that have passed. A *fault* is the reason why content cannot be
//! decoded. Any other error, such as one of a disk or a store, fails the query.

mod binary;
mod parquet;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::plan_err;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::runtime_env::RuntimeEnv;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_files::input::ReadError;
use starling_macros::task;

pub(crate) use self::parquet::{name_corrupt_file, with_file_name};
use super::csv::CsvSyntax;
use super::decompress::decompress_stream;
use super::json::{self, path_prefix};
use super::tables::TableFormat;
use crate::exec::cancellation::unless_cancelled;
use crate::exec::failure::from_client_error;
use crate::exec::mesh_exec::MeshSession;
use crate::exec::node;
use crate::notes::SkippedFile;

/// The name of the option among those of a reader.
const OPTION: &str = "format.on_bad_file";

/// The number of files that are checked at a time: by workers, and by the client.
const TASKS_MAX: usize = 1024;
const CLIENT_CHECKS_MAX: usize = 8;

/// A table forgets its checks when it has made this many, since it cannot tell which files still exist.
const REMEMBERED_FILES_MAX: usize = 1 << 20;

/// Removes the option `on_bad_file` from those of a reader. Returns true if it is `skip`.
pub(crate) fn take_option(options: &mut HashMap<String, String>) -> Result<bool> {
    match options.remove(OPTION).map(|value| value.to_ascii_lowercase()).as_deref() {
        None | Some("fail") => Ok(false),
        Some("skip") => Ok(true),
        Some(other) => plan_err!("on_bad_file is {other}; it may be fail or skip"),
    }
}

/// The error for a table whose columns cannot be inferred, because all its files are left out.
pub(crate) fn all_bad_error(first: &SkippedFile) -> DataFusionError {
    let SkippedFile { file, reason } = first;
    DataFusionError::Plan(format!(
        "all files of the table are corrupt or truncated, so its columns are unknown: {file}: {reason}"
    ))
}

/// The format that a file should have.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum FileContent {
    Parquet,
    Arrow,
    Avro,
    Json,
    Csv(CsvSyntax),
}

impl FileContent {
    /// `None` for CSV, whose syntax depends on its options.
    pub(crate) fn of(format: TableFormat) -> Option<FileContent> {
        match format {
            TableFormat::Parquet => Some(FileContent::Parquet),
            TableFormat::Arrow => Some(FileContent::Arrow),
            TableFormat::Avro => Some(FileContent::Avro),
            TableFormat::Json => Some(FileContent::Json),
            TableFormat::Csv | TableFormat::Tsv => None,
        }
    }
}

/// A file to decode.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FileCheck {
    /// The URL of the file's store.
    pub(crate) store: String,
    /// The path in the store.
    pub(crate) location: String,
    pub(crate) size: u64,
    /// The name of a [`FileCompressionType`]'s variant.
    pub(crate) compression: String,
    pub(crate) content: FileContent,
}

impl FileCheck {
    /// The path or URL that the user knows.
    fn path(&self) -> String {
        format!("{}{}", path_prefix(&self.store), self.location)
    }

    async fn find_fault(&self, runtime: &RuntimeEnv) -> Result<Option<String>> {
        let compression: FileCompressionType = self.compression.parse()?;
        if self.size == 0 {
            // Only plain text is valid without any bytes.
            let is_text = matches!(self.content, FileContent::Json | FileContent::Csv(_));
            return Ok((!is_text || compression.is_compressed()).then(|| "it is empty".to_owned()));
        }
        let store = runtime.object_store(ObjectStoreUrl::parse(&self.store)?)?;
        let location = Path::parse(&self.location)?;
        let outcome = match &self.content {
            FileContent::Parquet => parquet::find_fault(store, location, self.size).boxed().await,
            FileContent::Arrow => binary::find_fault(store.get(&location).await?, "Arrow", binary::decode_arrow).await,
            FileContent::Avro => binary::find_fault(store.get(&location).await?, "Avro", binary::decode_avro).await,
            FileContent::Json => {
                json::find_fault(store, path_prefix(&self.store), location, self.size, compression).boxed().await
            }
            FileContent::Csv(syntax) => {
                let bytes = store.get(&location).await?.into_stream().map_err(DataFusionError::from).boxed();
                let text = decompress_stream(compression, self.path(), bytes)?;
                syntax.find_fault(&self.path(), text).boxed().await
            }
        };
        outcome.or_else(|error| decompression_fault(&error).map(Some).ok_or(error))
    }
}

/// The fault, if the error is that of a decompressor. The errors of its input have other types.
fn decompression_fault(error: &DataFusionError) -> Option<String> {
    let DataFusionError::External(cause) = error else { return None };
    let ReadError::Unpack { compression, source, .. } = cause.downcast_ref::<ReadError>()? else { return None };
    Some(format!("it is not a complete {compression} file: {source}"))
}

/// Decodes a file, and returns its fault if it has one.
#[task(crate = starling_runtime, json = false)]
fn check_file(check: &FileCheck) -> Result<Option<String>> {
    let runtime_env = node::node_runtime_env()?;
    node::with_runtime(|runtime| runtime.block_on(unless_cancelled(check.find_fault(&runtime_env).boxed())))?
}

/// The fault of each file, if it has one. Workers decode the files, unless only the client's session has their store.
pub(crate) async fn find_faults(context: &TaskContext, checks: Vec<FileCheck>) -> Result<Vec<Option<String>>> {
    let Some(first) = checks.first() else { return Ok(Vec::new()) };
    let store = ObjectStoreUrl::parse(&first.store)?;
    let session = context.session_config().get_extension::<MeshSession>();
    let session = session.filter(|session| !session.files.is_registered(store.as_ref()));
    let cluster = session.as_ref().and_then(|session| session.cluster.upgrade());
    let workers = session.zip(cluster);
    let concurrency = if workers.is_some() { TASKS_MAX } else { CLIENT_CHECKS_MAX };
    let mut faults: Vec<BoxFuture<'_, Result<Option<String>>>> = Vec::with_capacity(checks.len());
    for check in checks {
        let workers = workers.as_ref();
        faults.push(Box::pin(async move {
            let Some((session, cluster)) = workers else {
                return check.find_fault(&context.runtime_env()).boxed().await;
            };
            let holders = session.files.placement(&check.path());
            let call = match holders {
                Some(nodes) => check_file::task(check).workers(nodes.iter().map(NodeId::hex)),
                None => check_file::task(check),
            };
            cluster.submit(call).result().await.map_err(from_client_error)
        }));
    }
    stream::iter(faults).buffered(concurrency).boxed().try_collect().await
}

/// Finds the bad files of a table that lists its files for each scan. It checks each version of a file once.
#[derive(Debug)]
pub(crate) struct BadFileFilter {
    content: FileContent,
    compression: FileCompressionType,
    /// The version of each file that was checked last, and its fault.
    checked: Mutex<HashMap<Path, (ObjectMeta, Option<String>)>>,
}

impl BadFileFilter {
    pub(crate) fn new(content: FileContent, compression: Option<FileCompressionType>) -> BadFileFilter {
        let compression = compression.unwrap_or(FileCompressionType::UNCOMPRESSED);
        BadFileFilter { content, compression, checked: Mutex::default() }
    }

    /// Removes the bad ones from `files`, and returns those.
    pub(crate) async fn remove_bad<T>(
        &self,
        context: Arc<TaskContext>,
        store: &ObjectStoreUrl,
        files: &mut Vec<T>,
        meta_of: fn(&T) -> &ObjectMeta,
    ) -> Result<Vec<SkippedFile>> {
        let metas: Vec<ObjectMeta> = files.iter().map(meta_of).cloned().collect();
        let faults = self.faults_of(&context, store, metas).boxed().await?;
        let mut skipped = Vec::new();
        for (file, fault) in std::mem::take(files).into_iter().zip(faults) {
            match fault {
                Some(reason) => skipped.push(SkippedFile { file: self.check_of(store, meta_of(&file)).path(), reason }),
                None => files.push(file),
            }
        }
        Ok(skipped)
    }

    async fn faults_of(
        &self,
        context: &TaskContext,
        store: &ObjectStoreUrl,
        files: Vec<ObjectMeta>,
    ) -> Result<Vec<Option<String>>> {
        let (mut faults, mut unchecked) = (vec![None; files.len()], Vec::new());
        for (index, file) in files.iter().enumerate() {
            match self.checked.lock().get(&file.location) {
                Some((version, fault)) if version == file => faults[index].clone_from(fault),
                _ => unchecked.push(index),
            }
        }
        let checks = unchecked.iter().map(|index| self.check_of(store, &files[*index])).collect();
        let found = find_faults(context, checks).await?;
        let mut checked = self.checked.lock();
        if checked.len() >= REMEMBERED_FILES_MAX {
            checked.clear();
        }
        for (index, fault) in unchecked.into_iter().zip(found) {
            checked.insert(files[index].location.clone(), (files[index].clone(), fault.clone()));
            faults[index] = fault;
        }
        Ok(faults)
    }

    fn check_of(&self, store: &ObjectStoreUrl, file: &ObjectMeta) -> FileCheck {
        FileCheck {
            store: store.as_str().to_owned(),
            location: file.location.to_string(),
            size: file.size,
            compression: self.compression.get_variant().to_string(),
            content: self.content.clone(),
        }
    }
}

/// The fault for which a decoder has failed. `None` if the file only has a feature that the decoder lacks, which is the
/// scan's error to report.
fn decoder_fault(format: &str, message: &str) -> Option<String> {
    const UNSUPPORTED: [&str; 4] = ["NYI", "Not yet implemented", "encrypt", "feature"];
    let is_unsupported = UNSUPPORTED.iter().any(|sign| message.contains(sign));
    (!is_unsupported).then(|| format!("it cannot be decoded as {format}: {message}"))
}

/// The message in place of a decoder's error, if it has panicked. Some do on invalid lengths and offsets.
const PANIC_MESSAGE: &str = "its structure is invalid";
