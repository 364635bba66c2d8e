//! The JSON format for DataFusion, with our reader and writer.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::Session;
use datafusion::common::config::ConfigFileType;
use datafusion::common::{GetExt, Statistics, not_impl_err, plan_err};
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::datasource::file_format::json::{JsonFormat, JsonFormatFactory, JsonSink};
use datafusion::datasource::file_format::{DEFAULT_SCHEMA_INFER_MAX_RECORD, FileFormat, FileFormatFactory};
use datafusion::datasource::physical_plan::{FileScanConfig, FileScanConfigBuilder, FileSinkConfig, FileSource};
use datafusion::datasource::sink::DataSinkExec;
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use datafusion::logical_expr::dml::InsertOp;
use datafusion::physical_expr::LexRequirement;
use datafusion::physical_plan::ExecutionPlan;
use object_store::{ObjectMeta, ObjectStore};

use super::columns::TypeOrigin;
use super::records::RecordLayout;
use super::sink::JsonRowsSink;
use super::source::{JsonFileSource, JsonScanOptions};
use super::{infer, layout};
use crate::read::csv::OnBadRow;

/// The option for records that are broken or do not fit: `fail` or `skip`.
const ON_BAD_ROW: &str = "format.on_bad_row";
/// DataFusion's option for the record layout: lines or an array. If it is unset, the layout is detected.
const NEWLINE_DELIMITED: &str = "format.newline_delimited";

/// The format of JSON tables.
#[derive(Debug)]
pub(crate) struct JsonFileFormat {
    /// DataFusion's format, which has the options.
    format: JsonFormat,
    /// The extension of written files.
    extension: String,
    /// True if the columns are inferred from the files.
    is_inferred: AtomicBool,
    /// The layout of records in the files, once it is known.
    layout: OnceLock<RecordLayout>,
    on_bad_row: OnBadRow,
}

impl JsonFileFormat {
    fn new(format: JsonFormat) -> JsonFileFormat {
        let extension = format.get_ext();
        let (is_inferred, layout) = (AtomicBool::new(false), OnceLock::new());
        JsonFileFormat { format, extension, is_inferred, layout, on_bad_row: OnBadRow::Fail }
    }

    /// Makes the format with options by their names.
    pub(crate) fn of_options(state: &dyn Session, options: &HashMap<String, String>) -> Result<JsonFileFormat> {
        let mut datafusion_options = options.clone();
        let on_bad_row = match datafusion_options.remove(ON_BAD_ROW).map(|what| what.to_ascii_lowercase()).as_deref() {
            None | Some("fail") => OnBadRow::Fail,
            Some("skip") => OnBadRow::Skip,
            Some(other) => return plan_err!("on_bad_row is {other}; it may be fail or skip"),
        };
        let mut table = state.default_table_options();
        table.set_config_format(ConfigFileType::JSON);
        table.alter_with_string_hash_map(&datafusion_options)?;
        let is_newline_delimited = table.json.newline_delimited;
        let format = JsonFileFormat::new(JsonFormat::default().with_options(table.json));
        let layout = match datafusion_options.contains_key(NEWLINE_DELIMITED) {
            true if is_newline_delimited => OnceLock::from(RecordLayout::Lines),
            true => OnceLock::from(RecordLayout::Array),
            false => OnceLock::new(),
        };
        Ok(JsonFileFormat { layout, on_bad_row, ..format })
    }

    /// Sets the extension of the table's files. Written files get it too, since the table finds its files by it.
    pub(crate) fn with_extension(mut self, extension: &str) -> JsonFileFormat {
        if !extension.is_empty() {
            self.extension = extension.trim_start_matches('.').to_owned();
        }
        self
    }

    fn compression(&self) -> FileCompressionType {
        self.format.compression_type().unwrap_or(FileCompressionType::UNCOMPRESSED)
    }

    /// The layout of the table's files. `files` are some of them.
    async fn layout_of(&self, store: &Arc<dyn ObjectStore>, files: &[ObjectMeta]) -> Result<RecordLayout> {
        if let Some(layout) = self.layout.get() {
            return Ok(*layout);
        }
        let layout = layout::layout_of(store, files, self.compression()).await?;
        // The table may get its first files later.
        Ok(if files.is_empty() { layout } else { *self.layout.get_or_init(|| layout) })
    }

    fn options(&self, layout: RecordLayout) -> JsonScanOptions {
        let type_origin =
            if self.is_inferred.load(Ordering::Relaxed) { TypeOrigin::Inferred } else { TypeOrigin::DialectOptions };
        JsonScanOptions { layout, type_origin, on_bad_row: self.on_bad_row }
    }
}

#[async_trait]
impl FileFormat for JsonFileFormat {
    fn get_ext(&self) -> String {
        self.extension.clone()
    }

    fn get_ext_with_compression(&self, compression: &FileCompressionType) -> Result<String> {
        self.format.get_ext_with_compression(compression)
    }

    fn compression_type(&self) -> Option<FileCompressionType> {
        self.format.compression_type()
    }

    async fn infer_schema(
        &self,
        state: &dyn Session,
        store: &Arc<dyn ObjectStore>,
        files: &[ObjectMeta],
    ) -> Result<SchemaRef> {
        self.is_inferred.store(true, Ordering::Relaxed);
        let rows = self.format.options().schema_infer_max_rec.unwrap_or(DEFAULT_SCHEMA_INFER_MAX_RECORD);
        let layout = self.layout_of(store, files).await?;
        infer::infer_schema(state, store, files, self.compression(), layout, self.on_bad_row, rows).await
    }

    async fn infer_stats(
        &self,
        state: &dyn Session,
        store: &Arc<dyn ObjectStore>,
        schema: SchemaRef,
        file: &ObjectMeta,
    ) -> Result<Statistics> {
        self.format.infer_stats(state, store, schema, file).await
    }

    async fn create_physical_plan(&self, state: &dyn Session, scan: FileScanConfig) -> Result<Arc<dyn ExecutionPlan>> {
        if self.layout.get().is_some() {
            return self.format.create_physical_plan(state, scan).await;
        }
        // The layout is unknown if the columns were given, since nothing has read the files yet.
        let store = state.runtime_env().object_store(&scan.object_store_url)?;
        let files = scan.file_groups.iter().flat_map(|group| group.files());
        let files: Vec<ObjectMeta> = files.map(|file| file.object_meta.clone()).collect();
        let options = self.options(self.layout_of(&store, &files).await?);
        let source = Arc::new(JsonFileSource::of(&*scan.file_source, options));
        let scan = FileScanConfigBuilder::from(scan).with_source(source).build();
        self.format.create_physical_plan(state, scan).await
    }

    async fn create_writer_physical_plan(
        &self,
        input: Arc<dyn ExecutionPlan>,
        _: &dyn Session,
        sink: FileSinkConfig,
        order: Option<LexRequirement>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        if sink.insert_op != InsertOp::Append {
            return not_impl_err!("a JSON table cannot be overwritten: use COPY with OPTIONS (existing_files replace)");
        }
        let sink = JsonRowsSink(JsonSink::new(sink, self.format.options().try_into()?));
        Ok(Arc::new(DataSinkExec::new(input, Arc::new(sink), order)))
    }

    fn file_source(&self, schema: TableSchema) -> Arc<dyn FileSource> {
        Arc::new(JsonFileSource::new(schema, self.options(self.layout.get().copied().unwrap_or(RecordLayout::Either))))
    }
}

/// Makes [`JsonFileFormat`] for SQL statements.
#[derive(Debug, Default)]
pub(crate) struct JsonFileFormatFactory(JsonFormatFactory);

impl GetExt for JsonFileFormatFactory {
    fn get_ext(&self) -> String {
        self.0.get_ext()
    }
}

impl FileFormatFactory for JsonFileFormatFactory {
    fn create(&self, state: &dyn Session, options: &HashMap<String, String>) -> Result<Arc<dyn FileFormat>> {
        Ok(Arc::new(JsonFileFormat::of_options(state, options)?))
    }

    fn default(&self) -> Arc<dyn FileFormat> {
        Arc::new(JsonFileFormat::new(JsonFormat::default()))
    }
}
