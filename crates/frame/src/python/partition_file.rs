//! Writes the rows of a query as the Parquet file that `to_parquet` would make of one partition.
//!
//! `COPY` takes types and nullability from its query, and cannot store pandas' metadata. Here the client prescribes the
//! whole schema, so that a dataset may also have files from Python's tasks.

use std::fs::{self, File};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::exec_err;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::file::metadata::KeyValue;
use datafusion::parquet::file::properties::{EnabledStatistics, WriterProperties};
use datafusion::physical_plan::ExecutionPlan;
use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_files::output_commit::{TempFile, random};
use starling_macros::task;
use starling_runtime::parts::Parts;

use super::convert::with_schema;
use super::request::read_schema;
use crate::exec::exchange::batches_of;
use crate::exec::failure::from_client_error;
use crate::persist::compute_and_store;

/// A column whose dictionary exceeds this falls back to plain encoding. With the default of 1 MiB, most of the time
/// goes into dictionaries that save nothing.
const DICTIONARY_BYTES_MAX: usize = 256 << 10;

/// A row group stays in memory until it is complete, so wide rows end it early.
const ROW_GROUP_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PartitionFile {
    /// In a directory that exists.
    path: String,
    /// An Arrow stream without rows. The query's columns are cast to its types, by position.
    schema: Vec<u8>,
    /// Such as `snappy` or `zstd(1)`.
    compression: String,
}

impl PartitionFile {
    /// The file with this number in the directory at `path`.
    pub(super) fn numbered(&self, number: i64) -> PartitionFile {
        PartitionFile { path: format!("{}/{number}", self.path), ..self.clone() }
    }
}

/// Makes a scan of one file a single task, so that its rows keep their order.
pub(super) fn scan_in_order(state: &mut SessionState) {
    let options = state.config_mut().options_mut();
    options.execution.target_partitions = 1;
    options.optimizer.repartition_file_scans = false;
}

/// Runs the plan, and waits until the file is complete.
pub(super) async fn write_rows(
    cluster: Cluster,
    state: Box<SessionState>,
    plan: Arc<dyn ExecutionPlan>,
    file: PartitionFile,
) -> Result<()> {
    let (outputs, _) = compute_and_store(plan, &state).await?;
    cluster.submit(write_partition::task(file, outputs)).wait().await.map_err(from_client_error)
}

#[task(crate = starling_runtime, json = false)]
fn write_partition(file: &PartitionFile, outputs: Vec<Arc<Parts>>) -> Result<()> {
    let mut writer = PartitionWriter::create(file)?;
    let outputs = outputs.iter().map(|output| batches_of(output, 0)).collect::<Result<Vec<_>>>()?;
    for batch in outputs.iter().flat_map(|batches| batches.iter()) {
        writer.write(&batch?)?;
    }
    writer.finish()
}

/// Writes a file under a temporary name, which is removed unless the file is completed.
pub(super) struct PartitionWriter {
    writer: ArrowWriter<File>,
    schema: SchemaRef,
    path: String,
    temp_path: String,
    _temp_file_guard: TempFile,
}

impl PartitionWriter {
    pub(super) fn create(file: &PartitionFile) -> Result<PartitionWriter> {
        let schema = read_schema(&file.schema)?;
        let metadata = schema.metadata().iter().map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
        let properties = WriterProperties::builder()
            .set_compression(file.compression.parse()?)
            .set_dictionary_page_size_limit(DICTIONARY_BYTES_MAX)
            .set_statistics_enabled(EnabledStatistics::Chunk)
            // Dask takes the statistics of an index as its divisions.
            .set_statistics_truncate_length(None)
            .set_key_value_metadata(Some(metadata.collect()));
        // A worker that was declared lost may still be writing the same file.
        let temp_path = format!("{}.{:016x}", file.path, random());
        let guard = TempFile::new(temp_path.clone());
        let writer = ArrowWriter::try_new(File::create(&temp_path)?, Arc::clone(&schema), Some(properties.build()))?;
        Ok(PartitionWriter { writer, schema, path: file.path.clone(), temp_path, _temp_file_guard: guard })
    }

    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let columns = self.schema.fields().len();
        if batch.num_columns() != columns {
            return exec_err!("the query has {} columns, and its file {columns}", batch.num_columns());
        }
        self.writer.write(&with_schema(batch, &self.schema)?)?;
        if self.writer.in_progress_size() > ROW_GROUP_BYTES_MAX {
            self.writer.flush()?;
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Result<()> {
        finish(self.writer)?;
        Ok(fs::rename(&self.temp_path, &self.path)?)
    }
}

/// A file without rows gets an empty row group, as from pyarrow. One of Dask's readers fails without it.
fn finish(writer: ArrowWriter<File>) -> Result<()> {
    let (mut writer, _) = writer.into_serialized_writer()?;
    if writer.flushed_row_groups().is_empty() {
        let mut group = writer.next_row_group()?;
        while let Some(column) = group.next_column()? {
            column.close()?;
        }
        group.close()?;
    }
    writer.close()?;
    Ok(())
}
