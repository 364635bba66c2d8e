//! File statistics of tables. The optimizer answers `count`, `min` and `max` from statistics that are marked exact, so
//! these must be correct.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::Session;
use datafusion::common::stats::Precision;
use datafusion::common::{ColumnStatistics, Statistics};
use datafusion::datasource::file_format::parquet::ParquetFormat;
use datafusion::datasource::file_format::{FileFormat, FileMeta};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::FileGroup;
use datafusion::error::Result;
use datafusion::execution::cache::cache_manager::{CachedFileMetadata, SchemaFingerprint, TableScopedPath};
use datafusion::physical_expr::LexOrdering;
use datafusion_datasource::compute_all_files_statistics;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore};

use super::many_files::{CLIENT_FILES_MAX, WorkerFiles};
use crate::plan::cardinality::column_index;
use crate::read::bad_files::with_file_name;

/// The number of files from which the statistics of a larger table are estimated.
const SAMPLED_FILES: usize = 64;

/// Reads the statistics of files, through the session's cache.
pub(super) struct StatisticsReader<'a> {
    state: &'a dyn Session,
    store: &'a Arc<dyn ObjectStore>,
    format: &'a dyn FileFormat,
    /// The table's columns, without the partition columns.
    schema: &'a SchemaRef,
    fingerprint: Arc<SchemaFingerprint>,
    workers: Option<WorkerFiles>,
    /// Turns a location in the store into a path or URL, for errors.
    path_prefix: String,
}

impl<'a> StatisticsReader<'a> {
    pub(super) fn new(
        state: &'a dyn Session,
        store: &'a Arc<dyn ObjectStore>,
        format: &'a dyn FileFormat,
        schema: &'a SchemaRef,
    ) -> StatisticsReader<'a> {
        let fingerprint = Arc::new(SchemaFingerprint::from_schema(schema));
        StatisticsReader { state, store, format, schema, fingerprint, workers: None, path_prefix: String::new() }
    }

    pub(super) fn with_path_prefix(self, path_prefix: String) -> StatisticsReader<'a> {
        StatisticsReader { path_prefix, ..self }
    }

    /// Leaves the footers of many files to these workers.
    pub(super) fn with_workers(self, workers: Option<WorkerFiles>) -> StatisticsReader<'a> {
        StatisticsReader { workers, ..self }
    }

    /// The files with their statistics. With a `limit`, stops once the files have more rows than that.
    pub(super) async fn read_all(
        &self,
        files: Vec<PartitionedFile>,
        limit: Option<usize>,
    ) -> Result<Vec<PartitionedFile>> {
        let concurrency = self.state.config_options().execution.meta_fetch_concurrency.get();
        let mut inferred = if limit.is_none() { Box::pin(self.infer_on_workers(&files)).await } else { HashMap::new() };
        let reads = stream::iter(files).map(move |file: PartitionedFile| {
            let inferred = inferred.remove(&file.object_meta.location);
            self.read(file, inferred).boxed()
        });
        let mut reads = reads.buffered(concurrency).boxed();
        let (mut files, mut rows) = (Vec::new(), 0);
        while limit.is_none_or(|limit| rows <= limit)
            && let Some(file) = reads.try_next().await?
        {
            if let Some(Precision::Exact(count)) = file.statistics.as_ref().map(|statistics| statistics.num_rows) {
                rows += count;
            }
            files.push(file);
        }
        Ok(files)
    }

    /// Inexact statistics of all files together, from an evenly spaced sample. `schema` has the partition columns too.
    pub(super) async fn estimate(&self, files: &[PartitionedFile], schema: SchemaRef) -> Result<Statistics> {
        let step = files.len().div_ceil(SAMPLED_FILES).max(1);
        let sample = files.iter().step_by(step).chain(files.last()).cloned().collect();
        let sample = self.read_all(sample, None).await?;
        let nbytes = |files: &[PartitionedFile]| files.iter().map(|file| file.object_meta.size as f64).sum::<f64>();
        let factor = nbytes(files) / nbytes(&sample).max(1.0);
        let scale = |count: &mut Precision<usize>| *count = count.map(|count| (count as f64 * factor) as usize);
        let is_collected = self.state.config().collect_statistics();
        let (_, mut statistics) =
            compute_all_files_statistics(vec![FileGroup::new(sample)], schema, is_collected, true)?;
        scale(&mut statistics.num_rows);
        scale(&mut statistics.total_byte_size);
        for column in &mut statistics.column_statistics {
            scale(&mut column.null_count);
            scale(&mut column.byte_size);
            (column.sum_value, column.distinct_count) = (Precision::Absent, Precision::Absent);
        }
        Ok(statistics)
    }

    /// The statistics of the files that are not in the cache, if there are many.
    async fn infer_on_workers(&self, files: &[PartitionedFile]) -> HashMap<Path, FileMeta> {
        let needs_workers = files.len() > CLIENT_FILES_MAX && self.state.config().collect_statistics();
        let Some(workers) = self.workers.as_ref().filter(|_| needs_workers) else { return HashMap::new() };
        let missing: Vec<ObjectMeta> =
            files.iter().map(|file| &file.object_meta).filter(|meta| self.cached(meta).is_none()).cloned().collect();
        let inferred = workers.statistics(self.format, self.schema, &missing).await;
        missing.into_iter().zip(inferred).filter_map(|(file, meta)| Some((file.location, meta?))).collect()
    }

    fn cached(&self, file: &ObjectMeta) -> Option<CachedFileMetadata> {
        let cache = self.state.runtime_env().cache_manager.get_file_statistic_cache()?;
        cache.get(&cache_key(file)).filter(|entry| entry.is_valid_for(file, &self.fingerprint))
    }

    /// `inferred` is what a worker has read of the file's footer.
    async fn read(&self, file: PartitionedFile, inferred: Option<FileMeta>) -> Result<PartitionedFile> {
        if !self.state.config().collect_statistics() {
            return Ok(with_statistics(file, Arc::new(Statistics::new_unknown(self.schema))));
        }
        let (cache, meta) = (self.state.runtime_env().cache_manager.get_file_statistic_cache(), &file.object_meta);
        let entry = match self.cached(meta) {
            Some(entry) => entry,
            None => {
                let FileMeta { statistics, ordering, .. } = match inferred {
                    Some(inferred) => inferred,
                    None => {
                        let named = |error| with_file_name(error, &format!("{}{}", self.path_prefix, meta.location));
                        self.infer(meta).await.map_err(named)?
                    }
                };
                let entry = CachedFileMetadata::new(
                    meta.clone(),
                    Arc::clone(&self.fingerprint),
                    Arc::new(statistics),
                    ordering,
                );
                if let Some(cache) = cache {
                    cache.put(&cache_key(meta), entry.clone());
                }
                entry
            }
        };
        Ok(with_statistics(file, entry.statistics).with_ordering(entry.ordering))
    }

    /// Leaves out the columns that have another type in the file: their bounds would be compared as the table's type.
    pub(super) async fn infer(&self, file: &ObjectMeta) -> Result<FileMeta> {
        let mut meta =
            self.format.infer_stats_and_ordering(self.state, self.store, Arc::clone(self.schema), file).await?;
        if !self.format.is::<ParquetFormat>() {
            return Ok(meta);
        }
        let stored = self.format.infer_schema(self.state, self.store, std::slice::from_ref(file)).await?;
        for (index, (field, column)) in
            self.schema.fields().iter().zip(&mut meta.statistics.column_statistics).enumerate()
        {
            // The optimizer would keep this count through a cast that merges values.
            column.distinct_count = column.distinct_count.to_inexact();
            let at_same_index = stored.fields().get(index).filter(|stored| stored.name() == field.name());
            let stored = at_same_index.or_else(|| Some(stored.fields().find(field.name())?.1));
            if stored.is_none_or(|stored| stored.data_type() != field.data_type()) {
                *column = ColumnStatistics::new_unknown().with_byte_size(column.byte_size);
                meta.ordering = None;
            }
        }
        Ok(meta)
    }
}

/// The entries of DataFusion's own tables may have bounds of the wrong type, so these have another key.
fn cache_key(file: &ObjectMeta) -> TableScopedPath {
    TableScopedPath { table: Some(datafusion::common::TableReference::bare("")), path: file.location.clone() }
}

/// Sets the statistics of a file's columns and partition values. DataFusion would assume that no partition value is
/// NULL.
pub(super) fn with_statistics(file: PartitionedFile, statistics: Arc<Statistics>) -> PartitionedFile {
    let (stored, rows) = (statistics.column_statistics.len(), statistics.num_rows);
    let mut file = file.with_statistics(statistics);
    for (index, value) in file.partition_values.iter().enumerate() {
        // An empty file contributes no rows, so its partition value must not become a bound.
        let is_bound = !value.is_null() && matches!(rows, Precision::Exact(1..));
        if let Some(statistics) = file.statistics.as_mut().filter(|_| !is_bound) {
            let nulls = if value.is_null() { rows } else { Precision::Exact(0) };
            Arc::make_mut(statistics).column_statistics[stored + index] =
                ColumnStatistics::new_unknown().with_null_count(nulls);
        }
    }
    file
}

/// The longest sort order that all files declare.
pub(super) fn common_ordering(files: &[PartitionedFile]) -> Option<LexOrdering> {
    let mut common = files.first()?.ordering.as_ref()?.to_vec();
    for file in files {
        let equal = file.ordering.as_ref()?.iter().zip(&common).take_while(|(key, common)| key == common).count();
        common.truncate(equal);
    }
    LexOrdering::new(common)
}

/// The prefix of a sort order that can still hold when the files are concatenated. DataFusion checks that with their
/// min/max statistics, which exclude NULL and NaN.
pub(super) fn ordering_across_files(ordering: LexOrdering, files: &[PartitionedFile]) -> Option<LexOrdering> {
    let has_unbounded_values = |file: &PartitionedFile, column: usize| {
        let column = file.statistics.as_ref().and_then(|statistics| statistics.column_statistics.get(column));
        column.is_some_and(|column| {
            let minimum = column.min_value.get_value();
            minimum.is_some_and(|minimum| minimum.data_type().is_floating() || column.null_count != Precision::Exact(0))
        })
    };
    LexOrdering::new(ordering.into_iter().take_while(|key| {
        let column = column_index(&key.expr).filter(|_| files.len() > 1);
        column.is_none_or(|column| !files.iter().any(|file| has_unbounded_values(file, column)))
    }))
}
