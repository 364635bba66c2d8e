//! Tests that a file gives the same rows however it is cut, and the same as DataFusion's own reader.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::concat_batches;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::physical_plan::{ExecutionPlan, collect_partitioned};
use datafusion::prelude::{CsvReadOptions as DataFusionCsvOptions, SessionConfig, SessionContext};
use starling_client::Cluster;
use tempfile::TempDir;

use super::{CsvReadOptions, CsvScanExec, CsvTable};

mod dialects;
mod errors;
mod exports;
mod files;
mod plan;
mod positions;
mod remote;
mod types;
mod values;

/// A folder of files, and a cluster that reads them.
struct Fixture {
    temp_dir: TempDir,
    cluster: Cluster,
}

impl Fixture {
    async fn new() -> Fixture {
        Fixture { temp_dir: tempfile::tempdir().unwrap(), cluster: Cluster::local(2).await.unwrap() }
    }

    fn path(&self, name: &str) -> String {
        self.temp_dir.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        let path: PathBuf = self.temp_dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap_or(Path::new("/"))).unwrap();
        fs::write(&path, bytes).unwrap();
        self.path(name)
    }

    async fn open(&self, path: &str, options: CsvReadOptions) -> Arc<CsvTable> {
        CsvTable::open(&self.cluster, vec![path.to_owned()], options).await.unwrap()
    }

    async fn open_error(&self, paths: &[&str], options: CsvReadOptions) -> String {
        let paths = paths.iter().map(|path| (*path).to_owned()).collect();
        error_chain(&CsvTable::open(&self.cluster, paths, options).await.unwrap_err())
    }

    /// Reads the whole table in up to this many partitions.
    async fn read(&self, table: &Arc<CsvTable>, partitions: usize) -> Result<RecordBatch, String> {
        let context = context(partitions);
        let plan = table.scan(&context.state(), None, &[], None).await.map_err(|error| error_chain(&error))?;
        rows(&context, plan).await
    }

    async fn read_error(&self, path: &str, options: CsvReadOptions, partitions: usize) -> String {
        let table = self.open(path, options).await;
        self.read(&table, partitions).await.unwrap_err()
    }
}

/// Options with which small files are cut as finely as possible.
fn finest_splits() -> CsvReadOptions {
    CsvReadOptions { partition_bytes_min: 1, ..CsvReadOptions::default() }
}

fn context(partitions: usize) -> SessionContext {
    SessionContext::new_with_config(SessionConfig::new().with_target_partitions(partitions).with_batch_size(100))
}

/// The text of an error and its causes.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = format!("{text}: {error}");
        source = error.source();
    }
    text
}

/// All rows of a plan, in the order of the partitions.
async fn rows(context: &SessionContext, plan: Arc<dyn ExecutionPlan>) -> Result<RecordBatch, String> {
    let schema = plan.schema();
    let partitions = collect_partitioned(plan, context.task_ctx()).await.map_err(|error| error_chain(&error))?;
    Ok(concat_rows(&schema, &partitions.concat()))
}

fn concat_rows(schema: &SchemaRef, batches: &[RecordBatch]) -> RecordBatch {
    concat_batches(schema, batches).unwrap()
}

/// Reads a file with DataFusion's own reader.
async fn read_with_datafusion(path: &str, options: DataFusionCsvOptions<'_>) -> RecordBatch {
    let context = context(1);
    let extension = path.rsplit_once('.').map_or(String::new(), |(_, extension)| format!(".{extension}"));
    let options = options.newlines_in_values(true).file_extension(&extension);
    let frame = context.read_csv(path, options).await.unwrap();
    let schema = Arc::new(frame.schema().as_arrow().clone());
    concat_rows(&schema, &frame.collect().await.unwrap())
}

/// Reads a file with DataFusion's own reader and the schema that Arrow infers. DataFusion 55 infers the schema from
/// pieces that it cuts at newlines, even within quotes, and fails on files such as Stack Overflow's.
async fn read_with_arrow_schema(path: &str) -> RecordBatch {
    read_with_datafusion(path, DataFusionCsvOptions::new().schema(&schema_of(path))).await
}

fn schema_of(path: &str) -> Schema {
    let format = datafusion::arrow::csv::reader::Format::default().with_header(true);
    format.infer_schema(fs::File::open(path).unwrap(), None).unwrap().0
}

#[track_caller]
fn assert_same(actual: &RecordBatch, reference: &RecordBatch, case: &str) {
    for (actual_item, reference_item) in actual.schema().fields().iter().zip(reference.schema().fields()) {
        assert_eq!(actual_item, reference_item, "{case}");
    }
    assert_eq!(actual.num_columns(), reference.num_columns(), "{case}");
    for (number, (actual_item, reference_item)) in actual.columns().iter().zip(reference.columns()).enumerate() {
        assert_eq!(actual_item, reference_item, "{case}: column {number}");
    }
}

fn scan_of(plan: &Arc<dyn ExecutionPlan>) -> &CsvScanExec {
    plan.downcast_ref::<CsvScanExec>().expect("a CSV scan")
}
