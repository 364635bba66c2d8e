//! The plan node that scans CSV files. Each partition is a list of exact byte ranges.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, SchemaBuilder};
use datafusion::arrow::ipc::convert::try_schema_from_ipc_buffer;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{Statistics, internal_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::functions::core::input_file_name::InputFileNameFunc;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_expr_adapter::rewrite::expr_references_scalar_udf;
use datafusion::physical_plan::coop::cooperative;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType, SchedulingType};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties};
use serde::{Deserialize, Serialize};

use super::options::{Format, OnBadRow};
use super::partitioning::{FilePart, TableFile, TableSpec};
use super::source::{self, ScanMetrics};
use crate::plan::width::split_evenly;

/// The name of the added column with file names. No table has such a column.
const FILE_NAME_COLUMN: &str = "__starling_input_file_name";

/// The byte that follows the encoding of a strict scan.
const STRICT_FLAG: u8 = 1;

/// The byte between the encoding of any other scan and its [`EncodedChecks`].
const CHECKS_FLAG: u8 = 2;

/// Scans CSV files. Its partitions are lists of byte ranges that contain whole records.
#[derive(Debug)]
pub struct CsvScanExec {
    table: Arc<TableSpec>,
    partitions: Arc<Vec<Vec<FilePart>>>,
    projection: Option<Vec<usize>>,
    fetch: Option<usize>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

/// The encoded form of the plan.
#[derive(Serialize, Deserialize)]
struct EncodedScan {
    format: Format,
    /// The schema as Arrow IPC.
    schema: Vec<u8>,
    file_columns: usize,
    files: Vec<TableFile>,
    partitions: Vec<Vec<FilePart>>,
    projection: Option<Vec<usize>>,
    fetch: Option<usize>,
}

/// The checks for misread values and rows. They follow the [`EncodedScan`], where workers of 0.5.0 ignore them.
#[derive(Serialize, Deserialize)]
struct EncodedChecks {
    inferred_numbers: BTreeSet<String>,
    /// One for each file.
    rejects_merged_rows: Vec<bool>,
}

impl CsvScanExec {
    pub(super) fn new(
        table: Arc<TableSpec>,
        partitions: Vec<Vec<FilePart>>,
        projection: Option<Vec<usize>>,
        fetch: Option<usize>,
    ) -> Result<CsvScanExec> {
        let schema = match &projection {
            None => Arc::clone(&table.schema),
            Some(columns) => Arc::new(table.schema.project(columns)?),
        };
        let properties = PlanProperties::new(
            EquivalenceProperties::new(schema),
            Partitioning::UnknownPartitioning(partitions.len()),
            EmissionType::Incremental,
            Boundedness::Bounded,
        )
        .with_scheduling_type(SchedulingType::Cooperative);
        Ok(CsvScanExec {
            table,
            partitions: Arc::new(partitions),
            projection,
            fetch,
            properties: Arc::new(properties),
            metrics: ExecutionPlanMetricsSet::new(),
        })
    }

    /// The same scan with an additional last column: the name of each row's file, which `input_file_name()` returns.
    fn with_file_name_column(&self) -> Result<CsvScanExec> {
        let columns = self.table.schema.fields().len();
        let mut schema = SchemaBuilder::from(self.table.schema.as_ref());
        schema.push(Field::new(FILE_NAME_COLUMN, DataType::Utf8, true));
        let files = self.table.files.iter().cloned().map(|mut file| {
            file.partition_values.push(Some(file.location.store_path()));
            file
        });
        let table = TableSpec {
            files: files.collect(),
            format: self.table.format.clone(),
            schema: Arc::new(schema.finish()),
            ..*self.table
        };
        let projection = self.projection.clone().unwrap_or_else(|| (0..columns).collect());
        let projection = projection.into_iter().chain([columns]).collect();
        CsvScanExec::new(Arc::new(table), self.partitions.as_ref().clone(), Some(projection), self.fetch)
    }

    /// Reduces the scan to one of its partitions.
    ///
    /// # Errors
    /// There is no such partition.
    pub fn slice(&self, partition: usize) -> Result<Arc<CsvScanExec>> {
        let Some(parts) = self.partitions.get(partition) else {
            return internal_err!("a CSV scan of {} partitions has no number {partition}", self.partitions.len());
        };
        self.with_parts([&parts[..]]).map(Arc::new)
    }

    /// The same scan, in which each partition is cut into up to this many consecutive ones.
    pub(crate) fn divide_partitions(&self, counts: &[usize]) -> Result<CsvScanExec> {
        let mut partitions = Vec::new();
        for (parts, count) in self.partitions.iter().zip(counts) {
            partitions.extend(split_evenly(parts.clone(), *count, FilePart::nbytes));
        }
        CsvScanExec::new(Arc::clone(&self.table), partitions, self.projection.clone(), self.fetch)
    }

    /// The same scan, in which all other partitions are empty.
    pub(crate) fn with_files_of(&self, partitions: &BTreeSet<usize>) -> Result<CsvScanExec> {
        let numbered = self.partitions.iter().enumerate();
        self.with_parts(
            numbered.map(|(partition, parts)| if partitions.contains(&partition) { &parts[..] } else { &[] }),
        )
    }

    /// A scan of these partitions, whose table has only their files.
    fn with_parts<'a>(&self, partitions: impl IntoIterator<Item = &'a [FilePart]>) -> Result<CsvScanExec> {
        let mut files: Vec<TableFile> = Vec::new();
        let mut last = None;
        let mut renumber = |part: &FilePart| {
            // Parts of the same file follow each other.
            if last != Some(part.file) {
                last = Some(part.file);
                files.extend(self.table.files.get(part.file).cloned());
            }
            FilePart { file: files.len().saturating_sub(1), ..*part }
        };
        let partitions = partitions.into_iter().map(|parts| parts.iter().map(&mut renumber).collect()).collect();
        let table = TableSpec {
            files,
            format: self.table.format.clone(),
            schema: Arc::clone(&self.table.schema),
            ..*self.table
        };
        CsvScanExec::new(Arc::new(table), partitions, self.projection.clone(), self.fetch)
    }

    /// The paths or URLs of the files that a partition reads.
    pub fn paths(&self, partition: usize) -> Vec<String> {
        let parts = self.partitions.get(partition).map_or(&[][..], Vec::as_slice);
        let mut paths: Vec<String> =
            parts.iter().filter_map(|part| Some(self.table.files.get(part.file)?.location.name())).collect();
        paths.dedup();
        paths
    }

    /// True if bad rows are skipped and counted.
    pub fn skips_bad_rows(&self) -> bool {
        self.table.format.on_bad_row == OnBadRow::Skip
    }

    /// The number of bytes that a partition reads.
    pub fn nbytes(&self, partition: usize) -> u64 {
        self.partitions.get(partition).map_or(0, |parts| parts.iter().map(FilePart::nbytes).sum())
    }

    /// Encodes the plan for [`decode`](CsvScanExec::decode).
    ///
    /// # Errors
    /// The schema cannot be encoded.
    pub fn encode(&self) -> Result<Vec<u8>> {
        let mut schema = Vec::new();
        StreamWriter::try_new(&mut schema, &self.table.schema)?.finish()?;
        let encoded = EncodedScan {
            format: self.table.format.clone(),
            schema,
            file_columns: self.table.file_columns,
            files: self.table.files.clone(),
            partitions: self.partitions.as_ref().clone(),
            projection: self.projection.clone(),
            fetch: self.fetch,
        };
        let checks = EncodedChecks {
            inferred_numbers: encoded.format.inferred_numbers.clone(),
            rejects_merged_rows: encoded.files.iter().map(|file| file.rejects_merged_rows).collect(),
        };
        let bytes = match encoded.format.is_strict {
            true => postcard::to_allocvec(&(encoded, STRICT_FLAG)),
            false => postcard::to_allocvec(&(encoded, CHECKS_FLAG, checks)),
        };
        bytes.map_err(|error| DataFusionError::External(Box::new(error)))
    }

    /// Decodes a plan.
    ///
    /// # Errors
    /// The bytes do not come from [`encode`](CsvScanExec::encode).
    pub fn decode(bytes: &[u8], _context: &TaskContext) -> Result<Arc<dyn ExecutionPlan>> {
        let (mut encoded, rest) = postcard::take_from_bytes::<EncodedScan>(bytes)
            .map_err(|error| DataFusionError::External(Box::new(error)))?;
        encoded.format.is_strict = rest == [STRICT_FLAG];
        if let [CHECKS_FLAG, checks @ ..] = rest {
            let checks: EncodedChecks =
                postcard::from_bytes(checks).map_err(|error| DataFusionError::External(Box::new(error)))?;
            encoded.format.inferred_numbers = checks.inferred_numbers;
            for (file, rejects_merged_rows) in encoded.files.iter_mut().zip(checks.rejects_merged_rows) {
                file.rejects_merged_rows = rejects_merged_rows;
            }
        }
        let schema = Arc::new(try_schema_from_ipc_buffer(&encoded.schema)?);
        let columns = schema.fields().len();
        let is_out_of_range = |number: &usize| *number >= columns;
        let has_invalid_parts =
            encoded.partitions.iter().flatten().any(|part| part.file >= encoded.files.len() || part.start > part.end);
        if encoded.file_columns > columns
            || encoded.projection.iter().flatten().any(is_out_of_range)
            || has_invalid_parts
        {
            return internal_err!("the encoding of a CSV scan is malformed");
        }
        let table =
            TableSpec { format: encoded.format, schema, file_columns: encoded.file_columns, files: encoded.files };
        Ok(Arc::new(CsvScanExec::new(Arc::new(table), encoded.partitions, encoded.projection, encoded.fetch)?))
    }
}

impl DisplayAs for CsvScanExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nbytes: u64 = (0..self.partitions.len()).map(|partition| self.nbytes(partition)).sum();
        let schema = self.properties.eq_properties.schema();
        let columns: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        match format {
            DisplayFormatType::Default | DisplayFormatType::Verbose => {
                write!(
                    f,
                    "CsvScanExec: files={}, partitions={}, bytes={nbytes}, projection=[{}]",
                    self.table.files.len(),
                    self.partitions.len(),
                    columns.join(", "),
                )?;
                if let Some(fetch) = self.fetch {
                    write!(f, ", limit={fetch}")?;
                }
                Ok(())
            }
            DisplayFormatType::TreeRender => write!(f, "files={}\nbytes={nbytes}", self.table.files.len()),
        }
    }
}

impl ExecutionPlan for CsvScanExec {
    fn name(&self) -> &str {
        "CsvScanExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    /// Adds the column of file names for `input_file_name()`, since only a scan knows them.
    fn try_swapping_with_projection(&self, projection: &ProjectionExec) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let uses_file_name = |column: &ProjectionExpr| expr_references_scalar_udf::<InputFileNameFunc>(&column.expr);
        if !projection.expr().iter().any(uses_file_name) {
            return Ok(None);
        }
        let scan = self.with_file_name_column()?;
        let name: Arc<dyn PhysicalExpr> = Arc::new(Column::new(FILE_NAME_COLUMN, scan.schema().fields().len() - 1));
        let columns = projection.expr().iter().map(|column| {
            let expr = Arc::clone(&column.expr).transform_up(|expr| {
                let is_call = ScalarFunctionExpr::try_downcast_func::<InputFileNameFunc>(expr.as_ref()).is_some();
                Ok(if is_call { Transformed::yes(Arc::clone(&name)) } else { Transformed::no(expr) })
            });
            Ok(ProjectionExpr { expr: expr.data()?, alias: column.alias.clone() })
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        Ok(Some(Arc::new(ProjectionExec::try_new(columns, Arc::new(scan))?)))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let Some(parts) = self.partitions.get(partition) else {
            return internal_err!("a CSV scan of {} partitions has no number {partition}", self.partitions.len());
        };
        let columns = match &self.projection {
            Some(columns) => columns.clone(),
            None => (0..self.table.schema.fields().len()).collect(),
        };
        let scan = source::PartitionScan {
            table: Arc::clone(&self.table),
            parts: parts.clone(),
            columns,
            schema: self.schema(),
            batch_size: context.session_config().batch_size(),
            limit: self.fetch.unwrap_or(usize::MAX),
            metrics: ScanMetrics::new(&self.metrics, partition),
        };
        let stream = source::stream(scan, context);
        Ok(Box::pin(cooperative(RecordBatchStreamAdapter::new(self.schema(), stream))))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn partition_statistics(&self, partition: Option<usize>) -> Result<Arc<Statistics>> {
        let nbytes = match partition {
            Some(partition) => self.nbytes(partition),
            None => (0..self.partitions.len()).map(|partition| self.nbytes(partition)).sum(),
        };
        let mut statistics = Statistics::new_unknown(&self.schema());
        statistics.total_byte_size = Precision::Inexact(usize::try_from(nbytes).unwrap_or(usize::MAX));
        Ok(Arc::new(statistics))
    }

    fn supports_limit_pushdown(&self) -> bool {
        false
    }

    fn with_fetch(&self, limit: Option<usize>) -> Option<Arc<dyn ExecutionPlan>> {
        let scan =
            CsvScanExec::new(Arc::clone(&self.table), self.partitions.as_ref().clone(), self.projection.clone(), limit);
        scan.ok().map(|scan| Arc::new(scan) as Arc<dyn ExecutionPlan>)
    }

    fn fetch(&self) -> Option<usize> {
        self.fetch
    }
}
