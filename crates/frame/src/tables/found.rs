//! Finds the files of a table, their format and their columns.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::TableReference;
use datafusion::datasource::file_format::arrow::ArrowFormat;
use datafusion::datasource::file_format::avro::AvroFormat;
use datafusion::datasource::file_format::parquet::{ParquetFormat, ParquetFormatFactory};
use datafusion::datasource::file_format::{FileFormat, FileFormatFactory};
use datafusion::datasource::listing::{ListingOptions, ListingTable, ListingTableConfig, ListingTableUrl};
use datafusion::error::DataFusionError;
use datafusion::execution::cache::cache_manager::TableScopedPath;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStore};

use super::TableError;
use super::TableFormat;
use super::error::{some_of, unknown_format};
use super::kind::{FileKind, without_compression};
use super::locations::{is_here, shown, url_beside, urls_of};
use super::options::{Settings, explained, unknown};
use super::partitions::Partitions;
use super::widened::{self, WidenedFiles};
use super::{TableOptions, TableSource};
use crate::csv::{self, CsvReadOptions, OnBadRow};
use crate::json::JsonTables;
use starling_files::FilesError;

/// The number of files that are looked at at the same time.
const FILES_AT_ONCE: usize = 16;

/// The files of a [`TableSource`], with their format.
pub(super) struct ResolvedSource {
    store: Arc<dyn ObjectStore>,
    urls: Vec<ListingTableUrl>,
    files: Vec<ObjectMeta>,
    kind: FileKind,
    /// The extension of the table's files in directories. If empty, all files there belong to the table.
    extension: String,
    /// True if each file has its own URL, because its directory has other files too. Later files are not in the table
    /// then.
    are_named: bool,
    /// The columns that come from the names of directories.
    partitions: Vec<(String, DataType)>,
}

impl ResolvedSource {
    pub(super) async fn find(
        state: &dyn Session,
        source: &TableSource,
        name: Option<&TableReference>,
    ) -> Result<ResolvedSource, TableError> {
        let first = source.locations.first().ok_or(TableError::NoLocation)?;
        let urls: Vec<Vec<ListingTableUrl>> =
            source.locations.iter().map(|location| urls_of(location)).collect::<Result<_, _>>()?;
        let one = &urls[0][0];
        let store = state.runtime_env().object_store(one)?;
        if let Some(other) = urls.iter().flatten().find(|url| url.object_store() != one.object_store()) {
            return Err(TableError::Stores { first: one.to_string(), second: other.to_string() });
        }
        let mut found = ResolvedSource {
            store,
            urls: Vec::new(),
            files: Vec::new(),
            kind: FileKind::as_format("", TableFormat::Csv),
            extension: String::new(),
            are_named: false,
            partitions: Vec::new(),
        };
        let mut kind: Option<FileKind> = None;
        let mut partitions = Partitions::default();
        let mut others = Vec::new();
        for (location, urls) in source.locations.iter().zip(urls) {
            let is_one = urls.len() == 1;
            for url in urls {
                let url = match name {
                    Some(name) => url.with_table_ref(name.clone()),
                    None => url,
                };
                forget(state, &url, name);
                let listed = list(state, &*found.store, &url, location).await?;
                let is_file = listed.len() == 1 && listed[0].location == *url.prefix();
                let (files_before, others_before) = (found.files.len(), others.len());
                for file in listed {
                    let name = file.location.filename().unwrap_or_default();
                    let of_file = match source.format {
                        Some(format) => Some(FileKind::as_format(name, format)),
                        None => FileKind::of(name),
                    };
                    let Some(of_file) = of_file else {
                        if is_file {
                            let path = if is_one { location.clone() } else { shown(&url, &file) };
                            return Err(unknown_format(path));
                        }
                        others.push(name.to_owned());
                        continue;
                    };
                    check(&url, &file, location, &of_file, kind.as_ref())?;
                    partitions.add(&url, &file)?;
                    if !is_file {
                        found.extension.clone_from(&of_file.extension);
                    }
                    kind = Some(of_file);
                    found.files.push(file);
                }
                let others_here = others.get(others_before..).unwrap_or_default();
                if found.files.len() == files_before {
                    return Err(TableError::OtherFiles { location: location.clone(), files: some_of(others_here) });
                }
                if !others_here.is_empty() {
                    let files = some_of(others_here);
                    tracing::warn!("{location} has files without a known extension, which are skipped: {files}");
                }
                found.urls.push(url);
            }
        }
        found.kind = kind.ok_or_else(|| TableError::NoFiles { location: first.clone() })?;
        found.partitions = partitions.columns();
        found.settle_endings(source, !others.is_empty(), name)?;
        Ok(found)
    }

    /// Makes sure that the table has all files, also those with an extension in capitals: DataFusion only finds files
    /// that end exactly like the table's extension.
    fn settle_endings(
        &mut self,
        source: &TableSource,
        has_others: bool,
        table: Option<&TableReference>,
    ) -> Result<(), TableError> {
        let names = || self.files.iter().filter_map(|file| file.location.filename());
        if names().all(|name| name.ends_with(&self.extension)) {
            return Ok(());
        }
        let extension_of = |name: &str| FileKind::of(name).map_or_else(|| name.to_owned(), |kind| kind.extension);
        let is_other = |extension: &String| !extension.eq_ignore_ascii_case(&self.extension);
        let other = names().map(extension_of).find(is_other).filter(|_| source.format.is_none());
        // Directories do not give columns to files that are named one by one.
        let cannot_be_named = has_others && !self.partitions.is_empty();
        if other.is_some() || cannot_be_named {
            let first = other.unwrap_or_else(|| self.extension.to_ascii_uppercase());
            return Err(TableError::Mixed {
                location: source.locations.first().cloned().unwrap_or_default(),
                first: first.trim_start_matches('.').to_owned(),
                second: self.extension.trim_start_matches('.').to_owned(),
            });
        }
        self.extension.clear();
        if has_others {
            self.urls = self.files.iter().map(|file| self.url_of(file, table)).collect::<Result<_, _>>()?;
            self.are_named = true;
        }
        Ok(())
    }

    /// The URL of a single file.
    fn url_of(&self, file: &ObjectMeta, table: Option<&TableReference>) -> Result<ListingTableUrl, TableError> {
        let Some(beside) = self.urls.first() else { return Err(TableError::NoLocation) };
        let url = ListingTableUrl::try_new(url_beside(beside.get_url(), &file.location), None)?;
        Ok(match table {
            Some(table) => url.with_table_ref(table.clone()),
            None => url,
        })
    }

    /// The locations for the CSV reader.
    pub(super) fn locations(&self, source: &TableSource) -> Vec<String> {
        let named = |url: &ListingTableUrl| match url.scheme() {
            "file" => format!("/{}", url.prefix()),
            _ => url.to_string(),
        };
        if self.are_named { self.urls.iter().map(named).collect() } else { source.locations.clone() }
    }

    /// DataFusion's format for the files; `None` for CSV, which has its own reader.
    pub(super) fn format(
        &self,
        state: &dyn Session,
        source: &TableSource,
    ) -> Result<Option<Arc<dyn FileFormat>>, TableError> {
        let TableOptions { infer_rows, on_bad_row, .. } = source.options;
        let (format, settings) = (self.kind.format, &source.settings);
        let can_skip = matches!(format, TableFormat::Csv | TableFormat::Tsv | TableFormat::Json);
        if on_bad_row == OnBadRow::Skip && !can_skip {
            return Err(TableError::NoSkipping { format });
        }
        Ok(Some(match format {
            TableFormat::Csv | TableFormat::Tsv => return Ok(None),
            TableFormat::Json => {
                let mut given = Settings::from([
                    ("format.schema_infer_max_rec".to_owned(), infer_rows.to_string()),
                    ("format.compression".to_owned(), self.kind.compression.get_variant().to_string()),
                ]);
                if on_bad_row == OnBadRow::Skip {
                    given.insert("format.on_bad_row".to_owned(), "skip".to_owned());
                }
                given.extend(settings.clone());
                let tables = JsonTables::of_options(state, &given).map_err(|error| explained(error, format))?;
                Arc::new(tables.with_extension(&self.extension))
            }
            TableFormat::Parquet if settings.is_empty() => Arc::new(ParquetFormat::default()),
            TableFormat::Parquet => {
                ParquetFormatFactory::new().create(state, settings).map_err(|error| explained(error, format))?
            }
            TableFormat::Avro | TableFormat::Arrow if !settings.is_empty() => {
                let name = settings.keys().min().map_or("", String::as_str);
                return Err(unknown(name, format));
            }
            TableFormat::Avro => Arc::new(AvroFormat),
            TableFormat::Arrow => Arc::new(ArrowFormat),
        }))
    }

    /// Makes the table that DataFusion reads.
    pub(super) async fn listing(
        self,
        state: &dyn Session,
        format: Arc<dyn FileFormat>,
        source: &TableSource,
    ) -> Result<Arc<dyn TableProvider>, TableError> {
        let is_parquet = self.kind.format == TableFormat::Parquet;
        let (schema, are_widened) = match &source.options.schema {
            Some(schema) => (Arc::clone(schema), is_parquet),
            None => self.schema(state, &*format).await?,
        };
        let format: Arc<dyn FileFormat> = if are_widened { Arc::new(WidenedFiles(format)) } else { format };
        let options =
            ListingOptions::new(format).with_file_extension(self.extension).with_table_partition_cols(self.partitions);
        let config =
            ListingTableConfig::new_with_multi_paths(self.urls).with_listing_options(options).with_schema(schema);
        // The cached statistics of a file may have the types of another table.
        let cache = state.runtime_env().cache_manager.get_file_statistic_cache().filter(|_| !are_widened);
        Ok(Arc::new(ListingTable::try_new(config)?.with_cache(cache)))
    }

    /// The options for the CSV reader. Only options that the user gave are set; the reader infers the others.
    pub(super) fn csv_options(&self, state: &dyn Session, source: &TableSource) -> Result<CsvReadOptions, TableError> {
        let TableOptions { has_header, delimiter, quote, schema, infer_rows, on_bad_row } = source.options.clone();
        let default = TableOptions::default();
        let mut given = Settings::new();
        let mut set = |name: &str, value: String| {
            given.insert(format!("format.{name}"), value);
        };
        if let Some(delimiter) = delimiter.or((self.kind.format == TableFormat::Tsv).then_some(b'\t')) {
            set("delimiter", written(delimiter));
        }
        if !has_header || !state.config_options().catalog.has_header {
            set("has_header", has_header.to_string());
        }
        if quote != default.quote {
            set("quote", written(quote));
        }
        if infer_rows != default.infer_rows {
            set("schema_infer_max_rec", infer_rows.to_string());
        }
        if on_bad_row == OnBadRow::Skip {
            set("on_bad_row", "skip".to_owned());
        }
        given.extend(source.settings.clone());
        let (options, _) = csv::options_of(state, &given).map_err(|error| explained(error, self.kind.format))?;
        Ok(CsvReadOptions {
            schema,
            compression: options.compression.or(Some(self.kind.compression)),
            file_extension: without_compression(&self.extension).0.to_owned(),
            partition_columns: Some(self.partitions.clone()),
            ..options
        })
    }

    /// The common columns of all files, and a flag that some files have other types.
    async fn schema(&self, state: &dyn Session, format: &dyn FileFormat) -> Result<(SchemaRef, bool), TableError> {
        // An empty file has no columns, and would be an error in some formats. JSON gets all files, so that its warning
        // can name them if all are empty.
        let is_json = self.kind.format == TableFormat::Json;
        let files: Vec<ObjectMeta> = self.files.iter().filter(|file| file.size > 0 || is_json).cloned().collect();
        // Only the Parquet reader converts a file's types to the table's.
        let can_widen = self.kind.format == TableFormat::Parquet;
        let together = format.infer_schema(state, &self.store, &files).await;
        // A column that may not be NULL must be in all files, which DataFusion has not checked.
        let may_be_missing = |schema: &SchemaRef| schema.fields().iter().any(|field| !field.is_nullable());
        let is_settled = match &together {
            Ok(schema) => !can_widen || files.len() < 2 || !may_be_missing(schema),
            // JSON values of all types can share a column.
            Err(_) => is_json,
        };
        if is_settled {
            return Ok((together?, false));
        }
        let Some(schemas) = schemas_of(state, format, &self.store, &files).await else { return Ok((together?, false)) };
        let mut merged = schemas.first().cloned().unwrap_or_else(Schema::empty);
        for (file, schema) in files.iter().zip(&schemas).skip(1) {
            let both = match can_widen {
                true => widened::merged(&merged, schema),
                false => Schema::try_merge([merged, schema.clone()]),
            };
            merged = both.map_err(|problem| TableError::Schemas {
                path: self.shown(file),
                first: self.shown(&files[0]),
                problem: problem.into(),
            })?;
        }
        match together {
            Ok(schema) if widened::are_same(&schema, &merged) => Ok((schema, false)),
            Err(error) if !can_widen => Err(error.into()),
            _ => Ok((Arc::new(merged), true)),
        }
    }

    /// The path or URL of a file.
    fn shown(&self, file: &ObjectMeta) -> String {
        shown(&self.urls[0], file)
    }
}

/// Writes a byte as an option's value. A digit would be read as a number, so it is written as its code.
fn written(byte: u8) -> String {
    if byte.is_ascii() && !byte.is_ascii_digit() { char::from(byte).to_string() } else { byte.to_string() }
}

/// The columns of each file; `None` if one cannot be read.
async fn schemas_of(
    state: &dyn Session,
    format: &dyn FileFormat,
    store: &Arc<dyn ObjectStore>,
    files: &[ObjectMeta],
) -> Option<Vec<Schema>> {
    let looks: Vec<_> = files.iter().map(|file| of_file(state, format, store, file).boxed()).collect();
    let schemas: Vec<Option<Schema>> = stream::iter(looks).buffered(FILES_AT_ONCE).collect().await;
    schemas.into_iter().collect()
}

async fn of_file(
    state: &dyn Session,
    format: &dyn FileFormat,
    store: &Arc<dyn ObjectStore>,
    file: &ObjectMeta,
) -> Option<Schema> {
    let schema = format.infer_schema(state, store, std::slice::from_ref(file)).await.ok()?;
    Some(schema.as_ref().clone())
}

/// Fails if a file cannot be read, or has another format than the files before it.
fn check(
    url: &ListingTableUrl,
    file: &ObjectMeta,
    location: &str,
    kind: &FileKind,
    before: Option<&FileKind>,
) -> Result<(), TableError> {
    if kind.compression.is_compressed() && !kind.format.may_be_compressed() {
        return Err(TableError::Compressed { path: shown(url, file), format: kind.format });
    }
    let is_other = |before: &&FileKind| before.format != kind.format || before.compression != kind.compression;
    match before.filter(is_other) {
        Some(before) => Err(TableError::Mixed {
            location: location.to_owned(),
            first: before.extension.trim_start_matches('.').to_owned(),
            second: kind.extension.trim_start_matches('.').to_owned(),
        }),
        None => Ok(()),
    }
}

/// The names of the files in a directory, without the hidden ones.
pub(super) async fn names_in(state: &dyn Session, directory: &str) -> Result<Vec<String>, TableError> {
    let mut names = Vec::new();
    for url in urls_of(directory)? {
        let store = state.runtime_env().object_store(&url)?;
        forget(state, &url, None);
        let files = list(state, &*store, &url, directory).await;
        forget(state, &url, None);
        names.extend(files?.iter().filter_map(|file| file.location.filename().map(str::to_owned)));
    }
    Ok(names)
}

/// Drops the cached listing of a URL, which DataFusion would keep as long as the session.
fn forget(state: &dyn Session, url: &ListingTableUrl, name: Option<&TableReference>) {
    if let Some(cache) = state.runtime_env().cache_manager.get_list_files_cache() {
        cache.remove(&TableScopedPath { table: name.cloned(), path: url.prefix().clone() });
    }
}

/// The files at a URL, without hidden ones.
async fn list(
    state: &dyn Session,
    store: &dyn ObjectStore,
    url: &ListingTableUrl,
    location: &str,
) -> Result<Vec<ObjectMeta>, TableError> {
    let no_files = || {
        let location = location.to_owned();
        if is_here(url) { TableError::OnlyHere { location } } else { TableError::NoFiles { location } }
    };
    let listed = async { url.list_all_files(state, store, "").await?.try_collect().await };
    let listed: Result<Vec<ObjectMeta>, DataFusionError> = listed.await;
    let mut files = listed.map_err(|error| if is_nowhere(&error) { no_files() } else { error.into() })?;
    let is_hidden = |file: &ObjectMeta| {
        let mut parts = url.strip_prefix(&file.location).into_iter().flatten();
        parts.any(|part| part.starts_with(['.', '_']) && !part.contains('='))
    };
    files.retain(|file| !is_hidden(file));
    if files.is_empty() {
        return Err(no_files());
    }
    files.sort_by(|a, b| a.location.cmp(&b.location));
    Ok(files)
}

/// True if the error's cause is that no worker has the file.
fn is_nowhere(error: &DataFusionError) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    causes.any(|cause| matches!(cause.downcast_ref(), Some(FilesError::Nowhere { .. })))
}
