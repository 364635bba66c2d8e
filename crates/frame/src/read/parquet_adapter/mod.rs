//! Adapts Parquet scans to files that differ from their table: the column mapping and deleted rows of Delta Lake and
//! Iceberg, and intervals with months.
//!
//! ```text
//!  table:    files with a LakeFile each -> with_readers
//!  encoding: LakeScan::of -> bytes -> LakeScan::attach -> with_readers      DataFusion's encoding drops both
//!  task:     with_row_selections, for its own files only
//! ```

mod convert;
mod empty_structs;
mod footer;
mod write_intervals;

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::internal_datafusion_err;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::parquet::ParquetRowSelection;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use starling_lake::{ColumnMapping, DeletedRows};

use self::convert::{ConversionFactory, has_interval};
pub use self::empty_structs::{schema_without_empty_structs, without_empty_structs};
use self::footer::FooterRewriter;
use self::write_intervals::with_writable_intervals;
use crate::codec::file_scan::file_scan_config;

/// A file's metadata from the table's log, attached to its `PartitionedFile` as an extension.
pub(crate) struct LakeFile {
    /// The same for all files of a scan.
    pub(crate) mapping: Arc<[ColumnMapping]>,
    pub(crate) deleted: Option<DeletedRows>,
}

/// The serialized form of a scan's [`LakeFile`]s.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LakeScan {
    mapping: Arc<[ColumnMapping]>,
    /// By the path of their file.
    deleted: BTreeMap<String, DeletedRows>,
}

impl LakeScan {
    /// `None` for a scan of plain files.
    pub(crate) fn of(scan: &FileScanConfig) -> Option<LakeScan> {
        let mapping = Arc::clone(&files_of(scan).next()?.extension::<LakeFile>()?.mapping);
        let deleted = files_of(scan).filter_map(|file| Some((file.path().to_string(), deleted_rows(file)?.clone())));
        Some(LakeScan { mapping, deleted: deleted.collect() })
    }

    /// The files of a decoded scan, with their extensions.
    pub(crate) fn attach(&self, scan: &FileScanConfig) -> Result<Vec<FileGroup>> {
        map_files(scan, |file| {
            let deleted = self.deleted.get(file.path().as_ref()).cloned();
            Ok(file.with_extension(LakeFile { mapping: Arc::clone(&self.mapping), deleted }))
        })
    }
}

pub(crate) fn deleted_rows(file: &PartitionedFile) -> Option<&DeletedRows> {
    file.extension::<LakeFile>()?.deleted.as_ref()
}

pub(crate) fn is_lake(scan: &FileScanConfig) -> bool {
    files_of(scan).next().is_some_and(|file| file.extension::<LakeFile>().is_some())
}

/// True if DataFusion's own readers would misread the files of this scan.
pub(crate) fn needs_custom_readers(scan: &FileScanConfig) -> bool {
    let has_intervals = || scan.file_schema().fields().iter().any(|field| has_interval(field.data_type()));
    scan.file_source.is::<ParquetSource>() && (is_lake(scan) || has_intervals())
}

/// Installs the footer rewriter and type conversions in a scan that needs them.
pub(crate) fn with_readers(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let Some(scan) = file_scan_config(&plan).filter(|scan| needs_custom_readers(scan)) else { return Ok(plan) };
    let no_readers = || internal_datafusion_err!("a Parquet scan has no reader factory");
    let source = scan.file_source.downcast_ref::<ParquetSource>().ok_or_else(no_readers)?;
    let readers = Arc::clone(source.parquet_file_reader_factory().ok_or_else(no_readers)?);
    let source =
        source.clone().with_parquet_file_reader_factory(Arc::new(FooterRewriter::new(readers, scan.file_schema())));
    let mapping = files_of(scan).next().and_then(|file| Some(Arc::clone(&file.extension::<LakeFile>()?.mapping)));
    let conversions = ConversionFactory { mapping: mapping.unwrap_or_default() };
    let scan = FileScanConfigBuilder::from(scan.clone()).with_source(Arc::new(source));
    Ok(DataSourceExec::from_data_source(scan.with_expr_adapter(Some(Arc::new(conversions))).build()))
}

/// Makes the scans of a plan skip deleted rows. Selections are much larger than bitmaps, so this is done just before a
/// plan runs.
pub(crate) fn with_row_selections(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let selected = plan.transform_down(|node| {
        let scan = file_scan_config(&node).filter(|scan| files_of(scan).any(|file| deleted_rows(file).is_some()));
        let Some(scan) = scan else { return Ok(Transformed::no(node)) };
        let groups = map_files(scan, |file| match deleted_rows(&file).map(DeletedRows::selection) {
            Some(Ok(selection)) => Ok(file.with_extension(ParquetRowSelection::new(selection))),
            Some(Err(error)) => Err(DataFusionError::External(Box::new(error))),
            None => Ok(file),
        })?;
        let scan = FileScanConfigBuilder::from(scan.clone()).with_file_groups(groups).build();
        Ok(Transformed::yes(DataSourceExec::from_data_source(scan)))
    });
    selected.data()
}

/// Converts the columns whose types Parquet's writer lacks.
pub(crate) fn with_writable_types(
    schema: SchemaRef,
    rows: SendableRecordBatchStream,
) -> (SchemaRef, SendableRecordBatchStream) {
    let (schema, rows) = with_writable_intervals(schema, rows);
    let writable = schema_without_empty_structs(&schema);
    if writable == schema {
        return (schema, rows);
    }
    let rows = rows.map(|batch| Ok(without_empty_structs(&batch?)?));
    (Arc::clone(&writable), Box::pin(RecordBatchStreamAdapter::new(writable, rows)))
}

fn files_of(scan: &FileScanConfig) -> impl Iterator<Item = &PartitionedFile> {
    scan.file_groups.iter().flat_map(FileGroup::iter)
}

fn map_files(
    scan: &FileScanConfig,
    change: impl Fn(PartitionedFile) -> Result<PartitionedFile>,
) -> Result<Vec<FileGroup>> {
    let changed = |group: &FileGroup| Ok(FileGroup::new(group.iter().cloned().map(&change).collect::<Result<_>>()?));
    scan.file_groups.iter().map(changed).collect()
}
