//! Finds the faults of Parquet files, and names a corrupt one in errors, which DataFusion does not.

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::error::ArrowError;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, ParquetSource};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::parquet::arrow::ParquetRecordBatchStreamBuilder;
use datafusion::parquet::arrow::arrow_reader::ArrowReaderOptions;
use datafusion::parquet::arrow::async_reader::AsyncFileReader;
use datafusion::parquet::errors::ParquetError;
use datafusion::parquet::file::metadata::{PageIndexPolicy, ParquetMetaData, ParquetMetaDataReader};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use object_store::ObjectStore;
use object_store::path::Path;
use parking_lot::Mutex;

use super::{PANIC_MESSAGE, decoder_fault};
use crate::codec::file_scan::file_scan_config;
use crate::read::json::path_prefix;

/// Decodes all pages of a file, and returns its fault if it has one.
pub(super) async fn find_fault(store: Arc<dyn ObjectStore>, location: Path, size: u64) -> Result<Option<String>> {
    let store_error = Arc::new(Mutex::new(None));
    let file = WatchedObject { store, location, size, store_error: Arc::clone(&store_error) };
    let outcome = AssertUnwindSafe(decode(file)).catch_unwind().await;
    if let Some(error) = store_error.lock().take() {
        return Err(error.into());
    }
    Ok(match outcome {
        Ok(Ok(())) => None,
        Ok(Err(error)) => decoder_fault("Parquet", &error.to_string()),
        Err(_) => decoder_fault("Parquet", PANIC_MESSAGE),
    })
}

async fn decode(file: WatchedObject) -> Result<(), ParquetError> {
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    let mut batches = ParquetRecordBatchStreamBuilder::new_with_options(file, options).await?.build()?;
    while batches.try_next().await?.is_some() {
        // A cancelled task stops here.
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}

/// An object that keeps its store's error, which the decoder would report like one of the content.
struct WatchedObject {
    store: Arc<dyn ObjectStore>,
    location: Path,
    size: u64,
    store_error: Arc<Mutex<Option<object_store::Error>>>,
}

impl AsyncFileReader for WatchedObject {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, ParquetError>> {
        Box::pin(async move { Ok(self.get_byte_ranges(vec![range]).await?.pop().unwrap_or_default()) })
    }

    fn get_byte_ranges(&mut self, ranges: Vec<Range<u64>>) -> BoxFuture<'_, Result<Vec<Bytes>, ParquetError>> {
        Box::pin(async move {
            // The store would refuse these ranges, although the fault is in the footer that has given them.
            if ranges.iter().any(|range| range.start > range.end || range.end > self.size) {
                return Err(ParquetError::EOF("the footer refers to bytes beyond the end of the file".to_owned()));
            }
            let nonempty: Vec<Range<u64>> = ranges.iter().filter(|range| !range.is_empty()).cloned().collect();
            let mut found = match self.store.get_ranges(&self.location, &nonempty).await {
                Ok(found) => found.into_iter(),
                Err(error) => {
                    *self.store_error.lock() = Some(error);
                    return Err(ParquetError::General("the store has failed".to_owned()));
                }
            };
            let bytes_of = |range: &Range<u64>| if range.is_empty() { None } else { found.next() };
            Ok(ranges.iter().map(bytes_of).map(Option::unwrap_or_default).collect())
        })
    }

    fn get_metadata<'a>(
        &'a mut self,
        _: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, Result<Arc<ParquetMetaData>, ParquetError>> {
        Box::pin(async move {
            let size = self.size;
            let reader = ParquetMetaDataReader::new().with_page_index_policy(PageIndexPolicy::Optional);
            reader.load_and_finish(self, size).await.map(Arc::new)
        })
    }
}

/// Adds the path to an error that the Parquet decoder has raised for this file. A store's errors have it already.
pub(crate) fn with_file_name(error: DataFusionError, path: &str) -> DataFusionError {
    if !is_decoder_error(&error) {
        return error;
    }
    error.context(format!(
        "{path} cannot be read as Parquet: copy it again, or leave corrupt files of a folder out (on_bad_file skip)"
    ))
}

fn is_decoder_error(error: &DataFusionError) -> bool {
    match error.find_root() {
        DataFusionError::ParquetError(error) => match &**error {
            ParquetError::External(cause) => !cause.is::<object_store::Error>() && !cause.is::<DataFusionError>(),
            _ => true,
        },
        DataFusionError::ArrowError(error, _) => matches!(**error, ArrowError::ParquetError(_)),
        _ => false,
    }
}

/// Adds the path of a corrupt file to the error of a task's plan. The error does not say which file a scan was reading,
/// so this decodes the task's files until one fails.
pub(crate) async fn name_corrupt_file(
    error: DataFusionError,
    plan: &Arc<dyn ExecutionPlan>,
    context: &TaskContext,
) -> DataFusionError {
    if !is_decoder_error(&error) {
        return error;
    }
    for scan in parquet_scans(plan) {
        let Ok(store) = context.runtime_env().object_store(&scan.object_store_url) else { continue };
        for (location, size) in files_of(scan) {
            let path = format!("{}{location}", path_prefix(scan.object_store_url.as_str()));
            if let Ok(Some(_)) = find_fault(Arc::clone(&store), location, size).boxed().await {
                return with_file_name(error, &path);
            }
        }
    }
    error
}

fn parquet_scans(plan: &Arc<dyn ExecutionPlan>) -> Vec<&FileScanConfig> {
    let scan = file_scan_config(plan).filter(|scan| scan.file_source.is::<ParquetSource>());
    scan.into_iter().chain(plan.children().into_iter().flat_map(parquet_scans)).collect()
}

/// The location and size of each file, although a scan may have several ranges of it.
fn files_of(scan: &FileScanConfig) -> BTreeSet<(Path, u64)> {
    let files = scan.file_groups.iter().flat_map(FileGroup::iter);
    files.map(|file| (file.object_meta.location.clone(), file.object_meta.size)).collect()
}
