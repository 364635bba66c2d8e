//! Wraps a file scan for serialization, with the options that DataFusion's encoding omits: file compression, JSON
//! options, and the Delta Lake or Iceberg metadata of Parquet files.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::datasource::memory::DataSourceExec;
use datafusion::datasource::physical_plan::{FileScanConfig, FileScanConfigBuilder};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};

use crate::plan::node_macros::fixed_node_methods;
use crate::read::json::{JsonFileSource, JsonScanOptions};
use crate::read::parquet_adapter::{LakeScan, needs_custom_readers, with_readers};

/// A file scan and its extra options.
#[derive(Debug)]
pub(crate) struct ScanExec {
    pub(crate) scan: Arc<dyn ExecutionPlan>,
    pub(crate) options: ScanOptions,
}

/// The options of a scan that DataFusion's encoding leaves out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScanOptions {
    pub(crate) compression: String,
    /// `None` for other formats.
    pub(crate) json: Option<JsonScanOptions>,
    pub(crate) lake: Option<LakeScan>,
}

impl ScanExec {
    /// Wraps a scan; `None` if its encoding is complete.
    ///
    /// # Errors
    /// The scan reads the Arrow IPC stream format, which the encoding cannot distinguish from the file format.
    pub(crate) fn wrap(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<ScanExec>> {
        let Some(scan) = file_scan_config(plan) else { return Ok(None) };
        if scan.file_source.file_type() == "arrow_stream" {
            let what = "workers can read Arrow IPC files, but not IPC streams".to_owned();
            return Err(DataFusionError::NotImplemented(what));
        }
        let compression = scan.file_compression_type;
        let json = JsonFileSource::options_of(&*scan.file_source);
        if compression == FileCompressionType::UNCOMPRESSED && json.is_none() && !needs_custom_readers(scan) {
            return Ok(None);
        }
        let lake = LakeScan::of(scan);
        let scan = match json {
            None => Arc::clone(plan),
            Some(_) => {
                let source = JsonFileSource::datafusion_source(&*scan.file_source)?;
                DataSourceExec::from_data_source(FileScanConfigBuilder::from(scan.clone()).with_source(source).build())
            }
        };
        Ok(Some(ScanExec {
            scan,
            options: ScanOptions { compression: compression.get_variant().to_string(), json, lake },
        }))
    }
}

impl ScanOptions {
    /// Adds the options to the decoded scan.
    pub(crate) fn restore(&self, plan: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let not_a_scan = || DataFusionError::Plan("expected a file scan in the encoded plan".to_owned());
        let scan = file_scan_config(plan).ok_or_else(not_a_scan)?;
        let mut restored = FileScanConfigBuilder::from(scan.clone())
            .with_file_compression_type(FileCompressionType::from_str(&self.compression)?);
        if let Some(options) = self.json {
            restored = restored.with_source(Arc::new(JsonFileSource::of(&*scan.file_source, options)));
        }
        if let Some(lake) = &self.lake {
            restored = restored.with_file_groups(lake.attach(scan)?);
        }
        with_readers(DataSourceExec::from_data_source(restored.build()))
    }
}

/// The configuration of a scan of files; `None` for other plan nodes.
pub(crate) fn file_scan_config(plan: &Arc<dyn ExecutionPlan>) -> Option<&FileScanConfig> {
    plan.downcast_ref::<DataSourceExec>()?.data_source().downcast_ref::<FileScanConfig>()
}

impl DisplayAs for ScanExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.scan.fmt_as(format, f)
    }
}

impl ExecutionPlan for ScanExec {
    fn name(&self) -> &'static str {
        "ScanExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.scan.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fixed_node_methods!();

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.scan.execute(partition, context)
    }
}
