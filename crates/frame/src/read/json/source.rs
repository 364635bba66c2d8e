//! The DataFusion `FileSource` for JSON. It reads line-aligned byte ranges, and builds only the projected columns.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{BooleanArray, RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::filter;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{FileOpenFuture, FileOpener, FileScanConfig, FileSource, JsonSource};
use datafusion::datasource::projection::{ProjectionOpener, SplitProjection};
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::projection::ProjectionExprs;
use datafusion::physical_plan::apply_expression_roots;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use futures::{StreamExt, stream};
use object_store::ObjectStore;
use serde::{Deserialize, Serialize};

use super::columns::{ObjectColumn, TypeOrigin};
use super::mismatch::{JsonColumnError, LateMismatches};
use super::reader::{JsonFile, RecordReader, path_prefix};
use super::records::{JsonRecord, RecordLayout};
use crate::read::csv::OnBadRow;
use crate::read::skipped_rows::SkipCounter;

/// A batch ends when its records have this many bytes, even with fewer rows.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// The options for reading JSON files, apart from those that DataFusion has for all files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JsonScanOptions {
    pub(super) layout: RecordLayout,
    pub(super) type_origin: TypeOrigin,
    pub(super) on_bad_row: OnBadRow,
}

/// The source of the rows of JSON files.
#[derive(Clone)]
pub(crate) struct JsonFileSource {
    schema: TableSchema,
    options: JsonScanOptions,
    batch_size: usize,
    projection: SplitProjection,
    metrics: ExecutionPlanMetricsSet,
}

impl JsonFileSource {
    pub(super) fn new(schema: TableSchema, options: JsonScanOptions) -> JsonFileSource {
        let projection = SplitProjection::unprojected(&schema);
        JsonFileSource { schema, options, batch_size: 8192, projection, metrics: ExecutionPlanMetricsSet::new() }
    }

    /// The options of a JSON source; `None` for other formats. DataFusion's own source does not expose its options, so
    /// the layout is detected from the files.
    pub(crate) fn options_of(source: &dyn FileSource) -> Option<JsonScanOptions> {
        match source.downcast_ref::<JsonFileSource>() {
            Some(json_source) => Some(json_source.options),
            None if source.is::<JsonSource>() => Some(JsonScanOptions {
                layout: RecordLayout::Either,
                type_origin: TypeOrigin::DialectOptions,
                on_bad_row: OnBadRow::Fail,
            }),
            None => None,
        }
    }

    /// True for a source of JSON that skips bad rows.
    pub(crate) fn skips_bad_rows(source: &dyn FileSource) -> bool {
        JsonFileSource::options_of(source).is_some_and(|options| options.on_bad_row == OnBadRow::Skip)
    }

    /// The same source with other options.
    pub(crate) fn of(source: &dyn FileSource, options: JsonScanOptions) -> JsonFileSource {
        let mut json_source = JsonFileSource::new(source.table_schema().clone(), options);
        if let Some(projection) = source.projection() {
            json_source.project(projection);
        }
        json_source
    }

    /// The equivalent DataFusion source, which can be serialized.
    pub(crate) fn datafusion_source(source: &dyn FileSource) -> Result<Arc<dyn FileSource>> {
        let plain: Arc<dyn FileSource> = Arc::new(JsonSource::new(source.table_schema().clone()));
        let projected = source.projection().map(|projection| plain.try_pushdown_projection(projection)).transpose()?;
        Ok(projected.flatten().unwrap_or(plain))
    }

    fn project(&mut self, projection: &ProjectionExprs) {
        self.projection = SplitProjection::new(self.schema.file_schema(), projection);
    }
}

impl FileSource for JsonFileSource {
    fn create_file_opener(
        &self,
        store: Arc<dyn ObjectStore>,
        config: &FileScanConfig,
        partition: usize,
    ) -> Result<Arc<dyn FileOpener>> {
        let schema = Arc::clone(self.schema.file_schema());
        let opener = JsonOpener {
            store,
            compression: config.file_compression_type,
            projected: Arc::new(schema.project(&self.projection.file_indices)?),
            projection_indices: self.projection.file_indices.clone(),
            // Records may repeat the partition columns, which are not unknown keys.
            schema: Arc::clone(self.schema.table_schema()),
            options: self.options,
            batch_size: self.batch_size.max(1),
            root: path_prefix(config.object_store_url.as_str()),
            skip_counter: SkipCounter::new(&self.metrics, partition),
        };
        ProjectionOpener::try_new(self.projection.clone(), Arc::new(opener), &schema)
    }

    fn table_schema(&self) -> &TableSchema {
        &self.schema
    }

    fn with_batch_size(&self, batch_size: usize) -> Arc<dyn FileSource> {
        Arc::new(JsonFileSource { batch_size, ..self.clone() })
    }

    fn try_pushdown_projection(&self, projection: &ProjectionExprs) -> Result<Option<Arc<dyn FileSource>>> {
        let mut projected = self.clone();
        projected.project(&self.projection.source.try_merge(projection)?);
        Ok(Some(Arc::new(projected)))
    }

    fn projection(&self) -> Option<&ProjectionExprs> {
        Some(&self.projection.source)
    }

    fn metrics(&self) -> &ExecutionPlanMetricsSet {
        &self.metrics
    }

    fn file_type(&self) -> &str {
        "json"
    }

    fn supports_repartitioning(&self) -> bool {
        self.options.layout == RecordLayout::Lines
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        apply_expression_roots(self.projection.source.iter(), visit)
    }
}

/// Opens the files of a scan.
struct JsonOpener {
    store: Arc<dyn ObjectStore>,
    compression: FileCompressionType,
    /// The schema of the projected columns.
    projected: SchemaRef,
    projection_indices: Vec<usize>,
    /// The schema of all columns.
    schema: SchemaRef,
    options: JsonScanOptions,
    batch_size: usize,
    /// The prefix that turns a location in the store into a path or URL.
    root: String,
    skip_counter: SkipCounter,
}

impl FileOpener for JsonOpener {
    fn open(&self, file: PartitionedFile) -> Result<FileOpenFuture> {
        let size = file.object_meta.size;
        let range = file.range.as_ref().map_or(0..size, |range| {
            u64::try_from(range.start).unwrap_or_default()..u64::try_from(range.end).unwrap_or_default()
        });
        let file = JsonFile {
            store: Arc::clone(&self.store),
            root: self.root.clone(),
            location: file.object_meta.location,
            size,
            compression: self.compression,
        };
        let reader = JsonBatchReader {
            reader: RecordReader::open(file, range, self.options.layout, self.options.on_bad_row)?,
            columns: ObjectColumn::new(
                self.schema.fields(),
                &self.projection_indices,
                self.options.type_origin,
                self.batch_size,
            )?,
            schema: Arc::clone(&self.projected),
            batch_size: self.batch_size,
            options: self.options,
            skip_counter: self.skip_counter.clone(),
        };
        let batches = stream::try_unfold(reader, |mut reader| async move {
            let batch = reader.next().await?;
            Ok(batch.map(|batch| (batch, reader)))
        });
        Ok(Box::pin(async move { Ok(batches.boxed()) }))
    }
}

/// Reads the rows of a file, or of a part of it, as batches.
struct JsonBatchReader {
    reader: RecordReader,
    columns: ObjectColumn,
    schema: SchemaRef,
    batch_size: usize,
    options: JsonScanOptions,
    skip_counter: SkipCounter,
}

impl JsonBatchReader {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        let JsonScanOptions { type_origin, on_bad_row, .. } = self.options;
        let JsonBatchReader { reader, columns, batch_size, .. } = self;
        // For each row the number of lines before it, for errors.
        let mut positions = Vec::with_capacity(*batch_size);
        let mut nbytes = 0;
        let consume = |record: JsonRecord<'_>| {
            columns.push(record.value)?;
            positions.push(record.lines);
            nbytes += record.value.raw().len();
            let is_full = positions.len() >= *batch_size || nbytes >= BATCH_BYTES_MAX;
            Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        reader.read(type_origin, consume).await?;
        if positions.is_empty() {
            return Ok(None);
        }
        let position_of = |row: usize| positions.get(row).copied().unwrap_or_default();
        let mut late_mismatches = LateMismatches { is_collecting: on_bad_row == OnBadRow::Skip, rows: Vec::new() };
        let mut columns = match columns.finish_columns(&mut late_mismatches) {
            Ok(columns) => columns,
            Err(JsonColumnError::Arrow(error)) => return Err(error.into()),
            Err(JsonColumnError::Mismatch(row, mismatch)) => {
                return Err(reader.mismatch(position_of(row), mismatch, type_origin).await.into());
            }
        };
        let mut rows = positions.len();
        if !late_mismatches.rows.is_empty() {
            let mut is_valid = vec![true; rows];
            for (row, mismatch) in late_mismatches.rows {
                // A row is counted once, even if it does not fit in several columns.
                if is_valid.get_mut(row).is_some_and(std::mem::take) {
                    reader.skip(position_of(row), mismatch);
                }
            }
            rows = is_valid.iter().filter(|is_valid| **is_valid).count();
            let is_valid = BooleanArray::from(is_valid);
            columns = columns.iter().map(|column| filter(column, &is_valid)).collect::<Result<_, _>>()?;
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        Ok(Some(RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)?))
    }
}

impl Drop for JsonBatchReader {
    /// Reports the skipped rows, also if the query stopped early.
    fn drop(&mut self) {
        self.reader.report_skipped(&self.skip_counter);
    }
}
