//! Finds the files of a [`TableSource`], and their format.

use std::sync::Arc;

use datafusion::catalog::{Session, TableProvider};
use datafusion::datasource::file_format::arrow::ArrowFormat;
use datafusion::datasource::file_format::avro::AvroFormat;
use datafusion::datasource::file_format::parquet::{ParquetFormat, ParquetFormatFactory};
use datafusion::datasource::file_format::{FileFormat, FileFormatFactory};
use datafusion::datasource::listing::ListingTableUrl;
use object_store::{ObjectMeta, ObjectStore};

use super::error::{abbreviate_names, is_missing_on_all_nodes, unknown_files_error, unknown_format};
use super::file_kind::{FileKind, without_compression};
use super::listing::{FileListing, FileNames, list_location, look_up_files};
use super::locations::{display_location, exists_locally, is_local_glob, urls_of};
use super::options::{FormatOptions, explain_option_error, unknown_option_error};
use super::schema_inference::TableFiles;
use super::skipped_files::{OtherExtensions, without_ignore_option};
use super::{TableError, TableFormat, TableOptions, TableSource, lake};
use crate::notes;
use crate::read::bad_files::FileContent;
use crate::read::csv::{self, CsvReadOptions, OnBadRow};
use crate::read::hive::{self, PartitionColumns};
use crate::read::json::JsonFileFormat;

/// The files of a [`TableSource`], with their format.
pub(super) struct ResolvedSource {
    files: TableFiles,
    kind: FileKind,
    /// The extension that all files have, in any case; empty if there is none.
    extension: String,
    partitions: PartitionColumns,
    /// The locations for the CSV reader, whose own globs match no directories.
    pub(super) csv_locations: Vec<String>,
}

impl ResolvedSource {
    pub(super) async fn find(state: &dyn Session, source: &TableSource) -> Result<ResolvedSource, TableError> {
        let urls: Vec<Vec<ListingTableUrl>> =
            source.locations.iter().map(|location| urls_of(location)).collect::<Result<_, _>>()?;
        let mut files = TableFiles::new(state, urls.iter().flatten())?;
        let all_urls: Vec<&ListingTableUrl> = urls.iter().flatten().collect();
        let found = look_up_files(state.config(), all_urls).await?;
        let other_extensions = OtherExtensions::of(&source.settings)?;
        let (mut kind, mut is_uniform) = (None::<FileKind>, true);
        // A file that is named explicitly is read even inside a lake table.
        let (mut searched_urls, mut csv_locations) = (Vec::new(), Vec::new());
        for (location, urls) in source.locations.iter().zip(urls) {
            let is_glob = is_local_glob(location);
            match is_glob && urls.iter().any(|url| url.is_collection() && url.get_glob().is_none()) {
                true => csv_locations.extend(urls.iter().map(|url| display_location(url, url.prefix()))),
                false => csv_locations.push(location.clone()),
            }
            for url in urls {
                let listing = match found.get(url.prefix()) {
                    Some(file) => FileListing::of_file(file.clone()),
                    None => list_nonempty(state, &*files.store, &url, location, source.format).await?,
                };
                for file in &listing.files {
                    let path = || if is_glob { display_location(&url, &file.location) } else { location.clone() };
                    let file_kind = kind_of(file.location.filename().unwrap_or_default(), source.format);
                    let file_kind = file_kind.ok_or_else(|| unknown_format(path()))?;
                    check_file_kind(&url, file, location, &file_kind, kind.as_ref())?;
                    is_uniform &= kind.is_none_or(|kind| kind.extension.eq_ignore_ascii_case(&file_kind.extension));
                    kind = Some(file_kind);
                }
                if is_glob || !listing.is_file {
                    searched_urls.push(url.clone());
                }
                let names = match &kind {
                    Some(kind) if source.format.is_none() => {
                        FileNames::Extension(kind.format, kind.compression, other_extensions)
                    }
                    _ => FileNames::All,
                };
                names.check_skipped(location, &listing)?;
                if !listing.skipped.is_empty() {
                    let skipped = abbreviate_names(&listing.skipped);
                    notes::warn(format!(
                        "{location} has files without a known extension, which are skipped: {skipped}"
                    ));
                }
                files.add(url, names, listing)?;
            }
        }
        let kind = kind.ok_or(TableError::NoLocation)?;
        if kind.format == TableFormat::Parquet {
            lake::reject_if_inside_lake(&*files.store, &searched_urls).await?;
        }
        let keys = files.partition_keys()?.into_iter();
        let partitions = keys.map(|key| (key.clone(), hive::infer_type(&key, &files.paths))).collect();
        let extension = if is_uniform { kind.extension.clone() } else { String::new() };
        Ok(ResolvedSource { files, kind, extension, partitions, csv_locations })
    }

    /// DataFusion's format for the files; `None` for CSV, which has its own reader.
    pub(super) fn format(
        &self,
        state: &dyn Session,
        source: &TableSource,
    ) -> Result<Option<Arc<dyn FileFormat>>, TableError> {
        let TableOptions { infer_rows, on_bad_row, .. } = source.options;
        let (format, settings) = (self.kind.format, &without_ignore_option(&source.settings));
        let can_skip = matches!(format, TableFormat::Csv | TableFormat::Tsv | TableFormat::Json);
        if on_bad_row == OnBadRow::Skip && !can_skip {
            return Err(TableError::NoSkipping { format });
        }
        Ok(Some(match format {
            TableFormat::Csv | TableFormat::Tsv => return Ok(None),
            TableFormat::Json => {
                let mut format_options = FormatOptions::from([
                    ("format.schema_infer_max_rec".to_owned(), infer_rows.to_string()),
                    ("format.compression".to_owned(), self.kind.compression.get_variant().to_string()),
                ]);
                if on_bad_row == OnBadRow::Skip {
                    format_options.insert("format.on_bad_row".to_owned(), "skip".to_owned());
                }
                format_options.extend(settings.clone());
                let json_format = JsonFileFormat::of_options(state, &format_options)
                    .map_err(|error| explain_option_error(error, format))?;
                Arc::new(json_format.with_extension(&self.extension))
            }
            TableFormat::Parquet if settings.is_empty() => Arc::new(ParquetFormat::default()),
            TableFormat::Parquet => ParquetFormatFactory::new()
                .create(state, settings)
                .map_err(|error| explain_option_error(error, format))?,
            TableFormat::Avro | TableFormat::Arrow if !settings.is_empty() => {
                let name = settings.keys().min().map_or("", String::as_str);
                return Err(unknown_option_error(name, format));
            }
            TableFormat::Avro => Arc::new(AvroFormat),
            TableFormat::Arrow => Arc::new(ArrowFormat),
        }))
    }

    /// Makes the table for the format that [`ResolvedSource::format`] gave.
    pub(super) async fn into_table(
        mut self,
        state: &dyn Session,
        format: Arc<dyn FileFormat>,
        source: &TableSource,
        skips_bad_files: bool,
    ) -> Result<Arc<dyn TableProvider>, TableError> {
        self.files.checked_content = FileContent::of(self.kind.format).filter(|_| skips_bad_files);
        let schema = source.options.schema.clone();
        Ok(Arc::new(self.files.into_table(state, self.kind.format, format, schema, self.partitions).await?))
    }

    /// The options for the CSV reader. Only options that the user gave are set; the reader infers the others.
    pub(super) fn csv_options(&self, state: &dyn Session, source: &TableSource) -> Result<CsvReadOptions, TableError> {
        let TableOptions { has_header, delimiter, quote, schema, infer_rows, on_bad_row } = source.options.clone();
        let default = TableOptions::default();
        let mut format_options = FormatOptions::new();
        let mut set = |name: &str, value: String| {
            format_options.insert(format!("format.{name}"), value);
        };
        if let Some(delimiter) = delimiter.or((self.kind.format == TableFormat::Tsv).then_some(b'\t')) {
            set("delimiter", byte_option_value(delimiter));
        }
        if !has_header || !state.config_options().catalog.has_header {
            set("has_header", has_header.to_string());
        }
        if quote != default.quote {
            set("quote", byte_option_value(quote));
        }
        if infer_rows != default.infer_rows {
            set("schema_infer_max_rec", infer_rows.to_string());
        }
        if on_bad_row == OnBadRow::Skip {
            set("on_bad_row", "skip".to_owned());
        }
        format_options.extend(source.settings.clone());
        let (options, _) =
            csv::options_of(state, &format_options).map_err(|error| explain_option_error(error, self.kind.format))?;
        Ok(CsvReadOptions {
            schema,
            compression: options.compression.or(Some(self.kind.compression)),
            file_extension: without_compression(&self.extension).0.to_owned(),
            partition_columns: Some(self.partitions.clone()),
            ..options
        })
    }
}

/// Writes a byte as an option's value. A digit would be read as a number, so it is written as its code.
fn byte_option_value(byte: u8) -> String {
    if byte.is_ascii() && !byte.is_ascii_digit() { char::from(byte).to_string() } else { byte.to_string() }
}

/// Fails if a file cannot be read, or has another format than the files before it.
fn check_file_kind(
    url: &ListingTableUrl,
    file: &ObjectMeta,
    location: &str,
    kind: &FileKind,
    previous: Option<&FileKind>,
) -> Result<(), TableError> {
    if kind.compression.is_compressed() && !kind.format.may_be_compressed() {
        return Err(TableError::Compressed { path: display_location(url, &file.location), format: kind.format });
    }
    let differs = |previous: &&FileKind| previous.format != kind.format || previous.compression != kind.compression;
    match previous.filter(differs) {
        Some(previous) => Err(TableError::Mixed {
            location: location.to_owned(),
            first: previous.extension.trim_start_matches('.').to_owned(),
            second: kind.extension.trim_start_matches('.').to_owned(),
        }),
        None => Ok(()),
    }
}

fn kind_of(name: &str, format: Option<TableFormat>) -> Option<FileKind> {
    format.map(|format| FileKind::as_format(name, format)).or_else(|| FileKind::of(name))
}

/// The files at a URL, at least one.
async fn list_nonempty(
    state: &dyn Session,
    store: &dyn ObjectStore,
    url: &ListingTableUrl,
    location: &str,
    format: Option<TableFormat>,
) -> Result<FileListing, TableError> {
    let listing = match list_location(state.config(), store, url, None, &|name| kind_of(name, format).is_some()).await {
        Err(error) if is_missing_on_all_nodes(&error) => FileListing::default(),
        listing => listing?,
    };
    let location = location.to_owned();
    match (listing.files.is_empty(), listing.skipped.is_empty()) {
        (true, true) if exists_locally(url) => Err(TableError::OnlyHere { location }),
        (true, true) => Err(TableError::NoFiles { location }),
        (true, false) => Err(unknown_files_error(location, &listing.skipped)),
        (false, _) => Ok(listing),
    }
}
