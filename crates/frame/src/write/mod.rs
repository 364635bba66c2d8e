//! Writes files for `COPY ... TO`, `INSERT INTO` and `DataFrame::write_*`. Each partition becomes one file, or one in
//! each partition directory, written by the task that computes it. After a failure, each file is the old one or the
//! whole new one: [`staging`] holds a file back until its sink has succeeded.
//!
//! On a node's disk the files have hidden temporary names until all are complete. [`starling_files::output_commit`]
//! then renames all of them, or none. In an object store a file appears only when it is complete, so tasks write it
//! under its final name. If a directory's write fails, its files are deleted once the uploads in flight have ended.
//! Without a shared disk, each node keeps the files that it wrote.
//!
//! [`WriteFilesExec`] is the worker side, a node of a stage's plan. The client side is in [`exec`], and
//! [`client_sink`] has the writes that the client does itself.

pub(crate) mod client_sink;
pub(crate) mod exec;
pub(crate) mod existing;
pub(crate) mod formulas;
pub(crate) mod partitioned;
mod replaced_partitions;
mod staging;
mod take_back;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::{RecordBatch, StringArray, UInt64Array};
use datafusion::arrow::compute::concat_batches;
use datafusion::arrow::csv::WriterBuilder;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::file_options::csv_writer::CsvWriterOptions;
use datafusion::datasource::file_format::csv::CsvSink;
use datafusion::datasource::file_format::json::JsonSink;
use datafusion::datasource::file_format::parquet::ParquetSink;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::datasource::physical_plan::{FileGroup, FileOutputMode, FileSink, FileSinkConfig};
use datafusion::datasource::sink::{DataSink, DataSinkExec};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::dml::InsertOp;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::execution_plan::execute_input_stream;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties};
use futures::{StreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use serde::{Deserialize, Serialize};
use starling_client::CurrentNode;
use starling_runtime::whole_file::create_replacement;
use url::Url;

use self::partitioned::DirectoryStreams;
use self::staging::{StagedFile, StagedWrite, run_detached, stage};
use crate::files::{FinalCheck, MeshFiles};
use crate::plan::node_macros::unary_node_methods;
use crate::read::json::{JsonRowsSink, as_json_sink};
use crate::read::parquet_adapter::with_writable_types;
use starling_files::output_commit::{RunningWrite, TempFile, WriteError, WriteRegistry, temp_file_name};
use starling_files::stores::StopSignal;

pub(crate) fn write_error(error: WriteError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// A copy of a context, to be changed.
pub(crate) fn copy_context(context: &TaskContext) -> TaskContext {
    TaskContext::new(
        context.task_id(),
        context.session_id(),
        context.session_config().clone(),
        context.scalar_functions().clone(),
        context.higher_order_functions().clone(),
        context.aggregate_functions().clone(),
        context.window_functions().clone(),
        context.runtime_env(),
    )
}

/// Identifies a task within a write attempt. It is stored as a session extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WriteTask {
    /// The id of the write attempt.
    pub(crate) write: u64,
    /// The partition that the task writes. In the client's session it has no meaning.
    pub(crate) partition: u32,
}

/// The destination of a write. The type's name is part of the id of [`fn@take_back::remove`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    /// The store's URL.
    store: String,
    /// The directory's path in the store.
    directory: String,
    /// The URL of the directory, or of the only file.
    url: String,
    /// The name of the only file; `None` if the files go to a directory.
    file: Option<String>,
    /// The extension of the files, without a dot.
    extension: String,
}

impl Target {
    /// `None` if the sink writes no files, or if its files cannot be written one for each partition.
    pub(crate) fn of(sink: &dyn DataSink) -> Option<Target> {
        let config = file_sink_config(sink)?;
        let [url] = &config.table_paths[..] else { return None };
        if config.insert_op != InsertOp::Append || url.get_glob().is_some() {
            return None;
        }
        let mut parts: Vec<String> = url.prefix().parts().map(|part| part.as_ref().to_owned()).collect();
        let is_file = config.table_partition_cols.is_empty() && config.file_output_mode.single_file_output(url);
        let file = is_file.then(|| parts.pop()).flatten();
        Some(Target {
            store: config.object_store_url.as_str().to_owned(),
            directory: parts.join("/"),
            url: url.get_url().to_string(),
            file,
            extension: config.file_extension.clone(),
        })
    }

    /// True if all rows go into one file.
    pub(crate) fn is_file(&self) -> bool {
        self.file.is_some()
    }

    /// True for a path on the nodes' disks.
    pub(crate) fn is_local(&self) -> bool {
        self.store.starts_with("file:")
    }

    /// The name of a partition's file. Names sort by partition.
    pub(crate) fn name(&self, write_id: u64, partition: usize) -> String {
        match &self.file {
            Some(file) => file.clone(),
            None => format!("part-{partition:05}-{write_id:016x}.{}", self.extension),
        }
    }

    /// True if workers can open the store themselves. Other stores exist only in the client's session.
    pub(crate) fn is_accessible_to_workers(&self, files: &MeshFiles) -> bool {
        if Url::parse(&self.store).is_ok_and(|url| files.is_registered(&url)) {
            return false;
        }
        let scheme = self.store.split("://").next().unwrap_or_default();
        self.is_local() || starling_files::stores::is_writable(scheme) || ["http", "https"].contains(&scheme)
    }

    /// The path on the disk of the file with this name.
    pub(crate) fn path_of(&self, name: &str) -> Result<String> {
        path_to_string(self.directory()?.join(name))
    }

    /// If the only file exists, creates the temporary file of this name with its permissions. The sink keeps them.
    fn pass_on_permissions(&self, temp_name: &str) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let path = self.path_of(file)?;
        if Path::new(&path).is_file() {
            let created = create_replacement(Path::new(&self.path_of(temp_name)?), Path::new(&path));
            created.map_err(|source| write_error(WriteError::Io { path, source }))?;
        }
        Ok(())
    }

    /// The directory's path on the disk.
    pub(crate) fn directory_path(&self) -> Result<String> {
        path_to_string(self.directory()?)
    }

    fn directory(&self) -> Result<PathBuf> {
        let directory = ObjectPath::parse(&self.directory)?;
        Ok(LocalFileSystem::new().path_to_filesystem(&directory)?)
    }

    /// The URL of the file with this path in the directory.
    fn url_of(&self, name: &str) -> Result<ListingTableUrl> {
        let malformed = || DataFusionError::Plan(format!("files cannot be written to the URL {}", self.url));
        let mut url = Url::parse(&self.url).map_err(|_| malformed())?;
        {
            let mut segments = url.path_segments_mut().map_err(|()| malformed())?;
            segments.pop_if_empty();
            if self.is_file() {
                segments.pop();
            }
            segments.extend(name.split('/'));
        }
        ListingTableUrl::try_new(url, None)
    }
}

fn path_to_string(path: PathBuf) -> Result<String> {
    path.into_os_string().into_string().map_err(|path| {
        let path = PathBuf::from(path).display().to_string();
        DataFusionError::Execution(format!("the path {path} is not UTF-8: write to another directory"))
    })
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

pub(crate) fn file_sink_config(sink: &dyn DataSink) -> Option<&FileSinkConfig> {
    if let Some(sink) = sink.downcast_ref::<ParquetSink>() {
        return Some(sink.config());
    }
    if let Some(sink) = sink.downcast_ref::<CsvSink>() {
        return Some(sink.config());
    }
    as_json_sink(sink).map(FileSink::config)
}

/// A copy of the sink with a changed configuration.
pub(crate) fn with_config(sink: &dyn DataSink, change: impl FnOnce(&mut FileSinkConfig)) -> Result<Arc<dyn DataSink>> {
    let not_a_file_sink = || DataFusionError::Internal("the sink does not write files".to_owned());
    let mut config = file_sink_config(sink).ok_or_else(not_a_file_sink)?.clone();
    change(&mut config);
    Ok(if let Some(sink) = sink.downcast_ref::<ParquetSink>() {
        Arc::new(ParquetSink::new(config, sink.parquet_options().clone()))
    } else if let Some(sink) = sink.downcast_ref::<CsvSink>() {
        Arc::new(CsvSink::new(config, with_formats(sink.writer_options())))
    } else if let Some(sink) = as_json_sink(sink) {
        Arc::new(JsonRowsSink(JsonSink::new(config, sink.writer_options().clone())))
    } else {
        return Err(not_a_file_sink());
    })
}

/// Replaces empty date and time formats with the defaults. DataFusion encodes a missing format as an empty one, with
/// which every date would be written as an empty string.
fn with_formats(options: &CsvWriterOptions) -> CsvWriterOptions {
    let original = &options.writer_options;
    let mut builder = WriterBuilder::new()
        .with_header(original.header())
        .with_delimiter(original.delimiter())
        .with_quote(original.quote())
        .with_escape(original.escape())
        .with_double_quote(original.double_quote())
        .with_null(original.null().to_owned())
        .with_ignore_leading_whitespace(original.ignore_leading_whitespace())
        .with_ignore_trailing_whitespace(original.ignore_trailing_whitespace())
        .with_quote_style(original.quote_style())
        .with_line_terminator(original.line_terminator().clone());
    let format = |format: Option<&str>| format.filter(|format| !format.is_empty()).map(str::to_owned);
    if let Some(format) = format(original.date_format()) {
        builder = builder.with_date_format(format);
    }
    if let Some(format) = format(original.datetime_format()) {
        builder = builder.with_datetime_format(format);
    }
    if let Some(format) = format(original.time_format()) {
        builder = builder.with_time_format(format);
    }
    if let Some(format) = format(original.timestamp_format()) {
        builder = builder.with_timestamp_format(format);
    }
    if let Some(format) = format(original.timestamp_tz_format()) {
        builder = builder.with_timestamp_tz_format(format);
    }
    CsvWriterOptions { writer_options: builder, ..options.clone() }
}

/// Writes the files of each partition. It returns a row for each file: the number of written rows, the file's path if
/// it has no final name yet, the node, and the partition directory.
#[derive(Debug)]
pub(crate) struct WriteFilesExec {
    input: Arc<dyn ExecutionPlan>,
    /// A [`DataSinkExec`] without rows, which holds the sink.
    sink: Arc<dyn ExecutionPlan>,
    target: Target,
    properties: Arc<PlanProperties>,
    /// The sink of this task's first file, for its metrics.
    first_sink: Arc<OnceLock<Arc<dyn DataSink>>>,
}

fn written_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("count", DataType::UInt64, false),
        Field::new("path", DataType::Utf8, true),
        Field::new("node", DataType::Utf8, false),
        Field::new("directory", DataType::Utf8, false),
    ]))
}

impl WriteFilesExec {
    /// `None` if the sink writes no files.
    pub(crate) fn try_new(sink: &DataSinkExec, input: Arc<dyn ExecutionPlan>) -> Result<Option<WriteFilesExec>> {
        if file_sink_config(sink.sink()).is_none() {
            return Ok(None);
        }
        // The tasks do not need the list of existing files.
        let without_files = with_config(sink.sink(), |config| config.file_group = FileGroup::default())?;
        let empty = Arc::new(EmptyExec::new(sink.input().schema()));
        WriteFilesExec::of(Arc::new(DataSinkExec::new(empty, without_files, None)), input)
    }

    /// Makes the node from a [`DataSinkExec`] without rows. `None` as in [`try_new`](WriteFilesExec::try_new).
    pub(crate) fn of(sink: Arc<dyn ExecutionPlan>, input: Arc<dyn ExecutionPlan>) -> Result<Option<WriteFilesExec>> {
        let target = sink.downcast_ref::<DataSinkExec>().and_then(|sink| Target::of(sink.sink()));
        let Some(target) = target else { return Ok(None) };
        let properties = PlanProperties::new(
            EquivalenceProperties::new(written_schema()),
            datafusion::physical_expr::Partitioning::UnknownPartitioning(input.output_partitioning().partition_count()),
            input.pipeline_behavior(),
            input.boundedness(),
        );
        Ok(Some(WriteFilesExec { input, sink, target, properties: Arc::new(properties), first_sink: Arc::default() }))
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// The [`DataSinkExec`] without rows that holds the sink.
    pub(crate) fn sink_plan(&self) -> &Arc<dyn ExecutionPlan> {
        &self.sink
    }

    fn sink(&self) -> Result<&dyn DataSink> {
        let no_sink_error = || DataFusionError::Internal("WriteFilesExec has no file sink".to_owned());
        self.sink.downcast_ref::<DataSinkExec>().map(DataSinkExec::sink).ok_or_else(no_sink_error)
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let no_sink_error = || DataFusionError::Internal("WriteFilesExec has no file sink".to_owned());
        Ok(Arc::new(WriteFilesExec::of(Arc::clone(&self.sink), input)?.ok_or_else(no_sink_error)?))
    }
}

impl DisplayAs for WriteFilesExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = if self.target.is_file() { "one" } else { "one a partition" };
        write!(f, "WriteFilesExec: files={files}, sink=")?;
        self.sink().map_err(|_| fmt::Error)?.fmt_as(format, f)
    }
}

impl ExecutionPlan for WriteFilesExec {
    fn name(&self) -> &'static str {
        "WriteFilesExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    unary_node_methods!();

    /// Runs only in a stage's task, whose plan has one partition.
    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let not_in_task = || DataFusionError::Internal("only a stage's task can write files".to_owned());
        let task = context.session_config().get_extension::<WriteTask>().ok_or_else(not_in_task)?;
        let node = CurrentNode::get().ok_or_else(not_in_task)?;
        let files = TaskFiles {
            sink: with_config(self.sink()?, |_| {})?,
            target: self.target.clone(),
            task: *task,
            running: Arc::new(WriteRegistry::of(&node).begin(task.write).map_err(write_error)?),
            node: node.node().hex(),
            context: Arc::clone(&context),
            first_sink: Arc::clone(&self.first_sink),
        };
        // The adapted stream fails for NULLs in columns that may not have them.
        let input = execute_input_stream(Arc::clone(&self.input), Arc::clone(files.sink.schema()), partition, context)?;
        Ok(Box::pin(RecordBatchStreamAdapter::new(written_schema(), stream::once(files.write_all(input)))))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.first_sink.get()?.metrics()
    }
}

/// Writes the files of one task.
struct TaskFiles {
    sink: Arc<dyn DataSink>,
    target: Target,
    task: WriteTask,
    running: Arc<RunningWrite>,
    node: String,
    context: Arc<TaskContext>,
    first_sink: Arc<OnceLock<Arc<dyn DataSink>>>,
}

impl TaskFiles {
    async fn write_all(self, input: SendableRecordBatchStream) -> Result<RecordBatch> {
        let Some(config) = file_sink_config(&*self.sink).filter(|config| !config.table_partition_cols.is_empty())
        else {
            return self.write_file("", Arc::clone(self.sink.schema()), input).await;
        };
        let (directories, mut written) = (DirectoryStreams::new(input, config, Arc::clone(&self.context))?, Vec::new());
        while let Some((directory, rows)) = directories.next().await? {
            written.push(self.write_file(&directory, rows.schema(), rows).await?);
        }
        Ok(concat_batches(&written_schema(), &written)?)
    }

    /// Writes one file, and returns its result row. Temporary files (`TempFile`) stay in the top directory, so that a
    /// failed write creates no subdirectories.
    async fn write_file(
        &self,
        directory: &str,
        schema: SchemaRef,
        rows: SendableRecordBatchStream,
    ) -> Result<RecordBatch> {
        let (name, temp_file) = if self.target.is_local() {
            let name = temp_file_name(self.task.write);
            let temp_file = TempFile::new(self.target.path_of(&name)?);
            self.target.pass_on_permissions(&name)?;
            (name, Some(temp_file))
        } else {
            (directory.to_owned() + &self.target.name(self.task.write, self.task.partition as usize), None)
        };
        let (schema, rows) =
            if self.sink.is::<ParquetSink>() { with_writable_types(schema, rows) } else { (schema, rows) };
        let file = self.target.url_of(&name)?;
        let sink = with_config(&*self.sink, |config| {
            config.table_paths = vec![file];
            config.table_partition_cols.clear();
            config.output_schema = schema;
            config.file_output_mode = FileOutputMode::SingleFile;
        })?;
        self.first_sink.get_or_init(|| Arc::clone(&sink));
        let running = Arc::clone(&self.running);
        let rows = RecordBatchStreamAdapter::new(
            rows.schema(),
            rows.map(move |batch| if running.is_over() { Err(write_error(WriteError::Over)) } else { batch }),
        );
        let StagedWrite { rows: count, files } = stage(&*sink, Box::pin(rows), &self.context, false).await?;
        for file in files {
            self.commit(file).await?;
        }
        Ok(RecordBatch::try_new(
            written_schema(),
            vec![
                Arc::new(UInt64Array::from(vec![count])),
                Arc::new(StringArray::from(vec![temp_file.map(TempFile::keep)])),
                Arc::new(StringArray::from(vec![self.node.as_str()])),
                Arc::new(StringArray::from(vec![directory])),
            ],
        )?)
    }

    async fn commit(&self, file: StagedFile) -> Result<()> {
        if self.target.is_local() {
            // This only completes a temporary file.
            return file.commit(&StopSignal::new(|| false)).await;
        }
        if let Err(error) = self.check_before_upload().await {
            file.abort().await;
            return Err(error);
        }
        // The write's cleanup waits for the upload, even if this task is cancelled.
        let running = Arc::clone(&self.running);
        let upload = |stop| async move {
            let outcome = file.commit(&stop).await;
            drop(running);
            outcome
        };
        run_detached(upload).await
    }

    async fn check_before_upload(&self) -> Result<()> {
        // A single file cannot be taken back, so the task must not fail after it.
        if self.target.is_file()
            && let Some(check) = self.context.session_config().get_extension::<FinalCheck>()
        {
            check.run().await?;
        }
        if self.running.is_over() { Err(write_error(WriteError::Over)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
