//! Tables over files: locations, format detection and schema inference.
//!
//! A location is a path, a directory with its subdirectories, a glob, or a URL of one of these. All files of a table
//! have the same format. Directories named `key=value` become partition columns. Creating a table lists the files, and
//! reads only what schema inference needs. A folder with a Delta Lake or Iceberg log is read through that log.

mod avro_ends;
mod discovery;
mod error;
mod file_kind;
mod file_list;
mod file_table;
mod insert;
mod lake;
mod listing;
mod locations;
mod many_files;
mod options;
mod parquet_types;
mod quoted_paths;
mod schema_inference;
mod schema_merge;
mod skipped_files;
mod statement;
mod statistics;
mod store_locations;
mod temporary;
#[cfg(test)]
mod tests;
mod working_directory;

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::TableReference;
use datafusion::prelude::DataFrame;
use starling_client::Cluster;
use starling_files::paths::canonical_url;

use self::discovery::ResolvedSource;
pub(crate) use self::file_kind::FileKind;
pub(crate) use self::file_list::{ExactFile, check_client_copies, find_exact, open_parquet};
pub(crate) use self::file_table::{Declaration, FileTable};
pub(crate) use self::insert::Insertion;
use self::lake::LakeTable;
pub(crate) use self::lake::enclosing_lake_format;
pub(crate) use self::listing::{is_hidden, list_location, relative_path};
pub(crate) use self::many_files::FileRequest;
use self::options::{FormatOptions, key_of};
pub(crate) use self::quoted_paths::QuotedPaths;
pub(crate) use self::skipped_files::check_skipped_files;
pub(crate) use self::statement::{
    ExternalTableFactory, as_declared, create_file_table, declared_columns, is_unbounded, string_columns,
};
pub(crate) use self::store_locations::{ClientStorage, resolve_store_locations};
pub(crate) use self::temporary::with_temporary_tables;
pub(crate) use self::working_directory::WorkingDirectory;
use super::bad_files;
use super::csv::{CsvReadOptions, CsvTable, OnBadRow};
use crate::session::Frames;
use starling_frame_common::FrameError;
pub use starling_frame_common::{TableError, TableFormat};

/// Options for reading the files of a table.
#[derive(Clone, Debug)]
pub struct TableOptions {
    /// True if CSV files begin with the names of the columns.
    pub has_header: bool,
    /// The separator of fields in CSV files. The default is a comma, and a tab for TSV.
    pub delimiter: Option<u8>,
    /// The quote around CSV fields that contain separators or newlines.
    pub quote: u8,
    /// The columns, without those that directories give. By default they are inferred.
    pub schema: Option<SchemaRef>,
    /// The number of CSV rows from which the columns are inferred; small files are read whole. JSON files are sampled
    /// up to 256 MiB, or 1 KiB for each of these rows if that is more.
    pub infer_rows: usize,
    /// The treatment of rows that do not fit.
    pub on_bad_row: OnBadRow,
}

impl Default for TableOptions {
    fn default() -> TableOptions {
        TableOptions {
            has_header: true,
            delimiter: None,
            quote: b'"',
            schema: None,
            infer_rows: 1_000,
            on_bad_row: OnBadRow::Fail,
        }
    }
}

/// The files of a table, with options for reading them.
#[derive(Clone, Debug)]
pub struct TableSource {
    locations: Vec<String>,
    format: Option<TableFormat>,
    options: TableOptions,
    settings: FormatOptions,
}

impl TableSource {
    /// Takes the files at a path, a directory, a glob or a URL.
    pub fn new(location: impl Into<String>) -> TableSource {
        TableSource::of([location])
    }

    /// Takes the files at several locations.
    pub fn of(locations: impl IntoIterator<Item = impl Into<String>>) -> TableSource {
        let locations = locations.into_iter().map(|location| canonical_url(&location.into())).collect();
        TableSource { locations, format: None, options: TableOptions::default(), settings: FormatOptions::new() }
    }

    /// Reads the files as `format`, whatever their extensions are.
    pub fn format(self, format: TableFormat) -> TableSource {
        TableSource { format: Some(format), ..self }
    }

    /// Reads the files with these options.
    pub fn options(self, options: TableOptions) -> TableSource {
        TableSource { options, ..self }
    }

    /// Sets an option by its name. It overrides [`TableOptions`]. Names and values are those of `node sql --option`,
    /// and of `OPTIONS (...)` in `CREATE EXTERNAL TABLE`. An option that the format does not have is an error, which
    /// lists the known ones.
    ///
    /// ```
    /// # use starling_frame::TableSource;
    /// let prices = TableSource::new("prices.csv").option("delimiter", ";").option("has_header", "false");
    /// ```
    pub fn option(mut self, name: &str, value: impl Into<String>) -> TableSource {
        self.settings.insert(key_of(name), value.into());
        self
    }
}

impl Frames {
    /// Registers files as a table, replacing any table with this name. The name is lowercased, like an unquoted SQL
    /// identifier.
    ///
    /// ```no_run
    /// # use starling_actors::Cluster;
    /// # use starling_frame::{FrameError, FrameExt, TableSource};
    /// # async fn run(cluster: Cluster) -> Result<(), FrameError> {
    /// let frames = cluster.frames();
    /// frames.register("posts", TableSource::new("data/posts*.csv.gz")).await?;
    /// frames.sql("SELECT count(*) FROM posts").await?.show().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`FrameError::Table`] if the files do not exist or cannot be read as a table.
    pub async fn register(&self, name: &str, source: TableSource) -> Result<(), FrameError> {
        let name = TableReference::from(name);
        let table = self.provider(&source).await?;
        self.context().deregister_table(name.clone())?;
        self.context().register_table(name, table)?;
        Ok(())
    }

    /// Makes a frame from files without registering a table.
    ///
    /// # Errors
    /// As [`Frames::register`].
    pub async fn read(&self, source: TableSource) -> Result<DataFrame, FrameError> {
        let table = self.provider(&source).await?;
        Ok(self.context().read_table(table)?)
    }

    /// Makes the provider through which queries read the files.
    pub(crate) async fn provider(&self, source: &TableSource) -> Result<Arc<dyn TableProvider>, FrameError> {
        open_table(&self.context().state(), self.cluster(), source).await
    }
}

async fn open_table(
    state: &dyn Session,
    cluster: &Cluster,
    source: &TableSource,
) -> Result<Arc<dyn TableProvider>, FrameError> {
    if source.format.is_none_or(|format| format == TableFormat::Parquet)
        && let Some(format) = lake::detect(state, &source.locations, &source.settings).await
    {
        let table = LakeTable::open(state, format, &source.locations[0], &source.settings).await;
        let table = table.and_then(|table| table.into_provider(source.options.schema.as_ref(), None));
        return Ok(table.map_err(TableError::Read)?);
    }
    let source = &mut source.clone();
    let skips_bad_files = bad_files::take_option(&mut source.settings).map_err(TableError::Read)?;
    let resolved = ResolvedSource::find(state, source).await?;
    match resolved.format(state, source)? {
        Some(format) => Ok(resolved.into_table(state, format, source, skips_bad_files).await?),
        None => {
            let options = CsvReadOptions { skips_bad_files, ..resolved.csv_options(state, source)? };
            Ok(CsvTable::open(cluster, resolved.csv_locations, options).await?)
        }
    }
}
