//! An open Parquet file, and the scan's current window of rows in it.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::array::{RecordBatch, RecordBatchOptions, UInt32Array};
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::parquet::{
    ParquetAccessPlan, ParquetFileMetrics, RowGroupAccessPlanFilter, apply_file_schema_type_coercions,
};
use datafusion::error::Result;
use datafusion::parquet::arrow::arrow_reader::RowSelector;
use datafusion::parquet::arrow::{parquet_column, parquet_to_arrow_schema};
use datafusion::parquet::errors::ParquetError;
use datafusion::parquet::file::metadata::ParquetMetaData;
use datafusion::parquet::file::reader::{ChunkReader, Length};
use datafusion::parquet::file::serialized_reader::SerializedPageReader;
use datafusion::physical_expr::utils::reassign_expr_columns;
use datafusion::physical_optimizer::pruning::{PruningPredicate, build_pruning_predicate};
use datafusion::physical_plan::metrics::Count;

use super::column::{ColumnReader, WindowValues};
use super::plain::PhysicalLayout;
use super::unsupported_error;

/// The number of bytes that are read at a time for the header of a page.
const HEADER_BYTES: usize = 512;

/// A file whose rows are read in windows.
pub(super) struct FilteredFile {
    bytes: Arc<FileBytes>,
    metadata: Arc<ParquetMetaData>,
    /// All columns of the file.
    schema: Schema,
    /// The columns that the scan uses, as the table has them.
    used_schema: SchemaRef,
    columns: Vec<FileColumn>,
    /// The row groups that are still to be read, the current one included.
    groups: ParquetAccessPlan,
    group: usize,
    /// The rows of the window in the current row group.
    window: Range<usize>,
    metrics: ParquetFileMetrics,
}

struct FileColumn {
    /// The index among the file's leaf columns.
    leaf: usize,
    layout: PhysicalLayout,
    /// Made when a window of the current row group first needs the column.
    reader: Option<ColumnReader>,
    /// The decoded values of the current window, once they were needed.
    window_values: Option<WindowValues>,
}

impl FilteredFile {
    /// # Errors
    /// The file lacks a column of `used_schema`, or has it with another type, or in an unsupported representation.
    pub(super) fn new(
        file: File,
        partitioned_file: &PartitionedFile,
        metadata: Arc<ParquetMetaData>,
        used_schema: SchemaRef,
        metrics: ParquetFileMetrics,
    ) -> Result<FilteredFile> {
        let leaves = metadata.file_metadata().schema_descr();
        let schema = parquet_to_arrow_schema(leaves, metadata.file_metadata().key_value_metadata())?;
        let schema = apply_file_schema_type_coercions(&used_schema, &schema).unwrap_or(schema);
        let columns = used_schema.fields().iter().map(|target| {
            let (leaf, field) = parquet_column(leaves, &schema, target.name())?;
            let column = leaves.column(leaf);
            let is_flat = column.max_rep_level() == 0 && column.max_def_level() <= 1;
            let layout = PhysicalLayout::of(&column, target.data_type())?;
            let is_same = is_flat && field.data_type() == target.data_type();
            is_same.then_some(FileColumn { leaf, layout, reader: None, window_values: None })
        });
        let columns = columns.collect::<Option<_>>().ok_or_else(|| unsupported_error("this column type"))?;
        let mut groups = RowGroupAccessPlanFilter::new(ParquetAccessPlan::new_all(metadata.num_row_groups()));
        if let Some(range) = &partitioned_file.range {
            groups.prune_by_range(metadata.row_groups(), range);
        }
        let bytes = FileBytes {
            file: Arc::new(file),
            len: partitioned_file.object_meta.size,
            read: metrics.bytes_scanned.clone(),
        };
        let (bytes, groups) = (Arc::new(bytes), groups.build());
        Ok(FilteredFile { bytes, metadata, schema, used_schema, columns, groups, group: 0, window: 0..0, metrics })
    }

    /// True if the file has a Bloom filter of one of these columns.
    pub(super) fn has_bloom_filter(&self, names: &[String]) -> bool {
        let first = self.metadata.row_groups().first();
        let mut columns = names.iter().filter_map(|name| self.columns.get(self.used_schema.index_of(name).ok()?));
        columns.any(|column| first.is_some_and(|group| group.column(column.leaf).bloom_filter_offset().is_some()))
    }

    /// Drops the row groups whose statistics show that the predicate holds for none of their rows.
    pub(super) fn prune(&mut self, predicate: &Arc<PruningPredicate>) {
        let Some(predicate) = &self.in_file_order(predicate) else { return };
        let mut groups = RowGroupAccessPlanFilter::new(self.groups.clone());
        let (leaves, all) = (self.metadata.file_metadata().schema_descr(), self.metadata.row_groups());
        groups.prune_by_statistics(&self.schema, leaves, all, predicate, &self.metrics);
        self.groups = ParquetAccessPlan::new(groups.build().into_inner());
    }

    /// The predicate with the indices that its columns have in this file, which may not be those of the table.
    fn in_file_order(&self, predicate: &Arc<PruningPredicate>) -> Option<Arc<PruningPredicate>> {
        let reassigned = reassign_expr_columns(Arc::clone(predicate.orig_expr()), &self.schema).ok()?;
        if reassigned.eq(predicate.orig_expr()) {
            return Some(Arc::clone(predicate));
        }
        build_pruning_predicate(reassigned, &Arc::new(self.schema.clone()), &Count::new())
    }

    /// The number of rows in the current row group.
    pub(super) fn group_rows(&self) -> usize {
        self.metadata.row_groups().get(self.group).map_or(0, |group| group.num_rows().max(0) as usize)
    }

    /// True if the next window begins a row group.
    pub(super) fn is_between_groups(&self) -> bool {
        self.window.end == 0 || self.window.end == self.group_rows()
    }

    /// Moves the window to the next rows, and returns their number; `None` at the end of the file.
    pub(super) fn next_window(&mut self, rows_max: usize) -> Option<usize> {
        self.columns.iter_mut().for_each(|column| column.window_values = None);
        while self.group < self.groups.len() {
            if self.groups.should_scan(self.group) && self.window.end < self.group_rows() {
                self.window = self.window.end..self.group_rows().min(self.window.end + rows_max);
                return Some(self.window.len());
            }
            self.groups.skip(self.group);
            self.columns.iter_mut().for_each(|column| column.reader = None);
            (self.group, self.window) = (self.group + 1, 0..0);
        }
        None
    }

    /// The values of the current window in used column `index`. They are decoded on first use.
    pub(super) fn window_values(&mut self, index: usize) -> Result<&WindowValues> {
        let rows = self.group_rows();
        let FileColumn { leaf, layout, reader, window_values } = &mut self.columns[index];
        let reader = match reader {
            Some(reader) => reader,
            None => {
                let chunk = self.metadata.row_group(self.group).column(*leaf);
                let pages = SerializedPageReader::new(Arc::clone(&self.bytes), chunk, rows, None)?;
                let data_type = self.used_schema.field(index).data_type().clone();
                let is_optional = chunk.column_descr().max_def_level() == 1;
                reader.insert(ColumnReader::new(Box::new(pages), layout.clone(), data_type, is_optional))
            }
        };
        match window_values {
            Some(window_values) => Ok(window_values),
            None => Ok(window_values.insert(reader.read(self.window.clone())?)),
        }
    }

    /// Materializes `columns` for the selected rows of the window, or for all of them.
    pub(super) fn batch(&mut self, columns: &ColumnSubset, rows: Option<&UInt32Array>) -> Result<RecordBatch> {
        let options = RecordBatchOptions::new().with_row_count(Some(rows.map_or(self.window.len(), UInt32Array::len)));
        let values = columns.indices.iter().map(|index| self.window_values(*index)?.of(rows)).collect::<Result<_>>()?;
        Ok(RecordBatch::try_new_with_options(Arc::clone(&columns.schema), values, &options)?)
    }

    /// An access plan for the remaining rows, starting with the current window, for DataFusion's reader.
    pub(super) fn into_remaining_plan(mut self) -> ParquetAccessPlan {
        if self.window.start > 0 {
            let (rows_read, rows_left) = (self.window.start, self.group_rows() - self.window.start);
            self.groups
                .scan_selection(self.group, vec![RowSelector::skip(rows_read), RowSelector::select(rows_left)].into());
        }
        self.groups
    }
}

/// A subset of the columns that a scan uses.
pub(super) struct ColumnSubset {
    /// Their indices among the used columns.
    pub(super) indices: Vec<usize>,
    pub(super) schema: SchemaRef,
}

/// A `ChunkReader` over a local file.
struct FileBytes {
    file: Arc<File>,
    len: u64,
    read: Count,
}

/// Reads a file from an offset on.
struct FileCursor {
    file: Arc<File>,
    position: u64,
}

impl Read for FileCursor {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(bytes, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Length for FileBytes {
    fn len(&self) -> u64 {
        self.len
    }
}

impl ChunkReader for FileBytes {
    type T = BufReader<FileCursor>;

    fn get_read(&self, position: u64) -> Result<Self::T, ParquetError> {
        Ok(BufReader::with_capacity(HEADER_BYTES, FileCursor { file: Arc::clone(&self.file), position }))
    }

    fn get_bytes(&self, position: u64, length: usize) -> Result<Bytes, ParquetError> {
        if length as u64 > self.len.saturating_sub(position) {
            return Err(ParquetError::EOF("a page ends beyond its file".to_owned()));
        }
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, position)?;
        self.read.add(length);
        Ok(bytes.into())
    }
}
