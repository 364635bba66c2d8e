//! The table factory for `CREATE EXTERNAL TABLE ... STORED AS CSV`.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::catalog::{Session, TableProvider, TableProviderFactory};
use datafusion::common::config::{ConfigFileType, CsvOptions};
use datafusion::common::{exec_datafusion_err, plan_err};
use datafusion::datasource::file_format::csv::CsvFormat;
use datafusion::datasource::provider::DefaultTableFactory;
use datafusion::error::Result;
use datafusion::logical_expr::CreateExternalTable;
use starling_client::{Cluster, WeakCluster};

use super::CsvTableError;
use super::options::{CsvReadOptions, Format};
use super::table::CsvTable;
use super::truncation::CsvSyntax;
use crate::async_methods::forward;
use crate::read::bad_files::{self, FileContent};
use crate::read::tables::{TableFormat, create_file_table, declared_columns, is_unbounded};
use starling_bag::csv_files::CsvError;
use starling_files::FilesError;

/// Makes [`CsvTable`]s for SQL statements. It takes DataFusion's options for CSV, except `null_regex`, and those of
/// [`CsvReadOptions::set`].
#[derive(Debug)]
pub struct CsvTableFactory {
    /// The client's session owns the factory, so the factory must not keep the client alive.
    cluster: WeakCluster,
}

impl CsvTableFactory {
    /// Makes tables whose files this cluster reads.
    pub fn new(cluster: &Cluster) -> CsvTableFactory {
        CsvTableFactory { cluster: cluster.downgrade() }
    }

    async fn create_table(&self, state: &dyn Session, command: &CreateExternalTable) -> Result<Arc<dyn TableProvider>> {
        if is_unbounded(command) {
            // The client itself reads such files, which may grow.
            return DefaultTableFactory::new().create(state, command).await;
        }
        let cluster = self.cluster.upgrade();
        let cluster = cluster.ok_or_else(|| exec_datafusion_err!("the session's client has been shut down"))?;
        let mut statement_options = command.options.clone();
        let skips_bad_files = bad_files::take_option(&mut statement_options)?;
        let (mut options, datafusion_options) = options(state, &statement_options)?;
        options.skips_bad_files = skips_bad_files;
        let checked_content = FileContent::Csv(CsvSyntax::of(&Format::of(&options)?));
        (options.schema, options.partition_columns) = declared_columns(command)?;
        let is_declared = options.schema.is_some();
        let format = Arc::new(CsvFormat::default().with_options(datafusion_options));
        match CsvTable::try_open(&cluster, command.locations.clone(), options).await {
            Ok(table) => Ok(Arc::new(table.with_declaration(command, format))),
            // No file exists yet, but rows can be inserted later.
            Err(CsvTableError::Files(FilesError::Nowhere { .. }) | CsvTableError::File(CsvError::NotFound { .. }))
                if is_declared =>
            {
                create_file_table(state, command, TableFormat::Csv, format, skips_bad_files.then_some(checked_content))
                    .await
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl TableProviderFactory for CsvTableFactory {
    forward!(create => CsvTableFactory::create_table);
}

/// The options that DataFusion does not have.
const EXTRA_OPTIONS: [&str; 10] = [
    "on_bad_row",
    "nulls",
    "null_values",
    "union_by_name",
    "encoding",
    "decimal",
    "thousands",
    "types",
    "allow_merged_rows",
    "ignore_other_extensions",
];

/// Parses the options of a statement, for our reader and for DataFusion's writer.
pub(crate) fn options(
    state: &dyn Session,
    statement_options: &HashMap<String, String>,
) -> Result<(CsvReadOptions, CsvOptions)> {
    let is_extra = |name: &str| EXTRA_OPTIONS.contains(&name.strip_prefix("format.").unwrap_or(name));
    let (extra_options, datafusion_options): (HashMap<String, String>, HashMap<String, String>) =
        statement_options.clone().into_iter().partition(|(name, _)| is_extra(name));
    let mut table_options = state.default_table_options();
    table_options.set_config_format(ConfigFileType::CSV);
    table_options.alter_with_string_hash_map(&datafusion_options)?;
    let mut options = CsvReadOptions::of(&table_options.csv, state.config_options().catalog.has_header)?;
    options.find_delimiter =
        !datafusion_options.contains_key("format.delimiter") && !datafusion_options.contains_key("delimiter");
    for (name, value) in &extra_options {
        options.set(name, value)?;
    }
    let datafusion_options = CsvOptions { has_header: Some(options.has_header), ..table_options.csv };
    Ok((options, datafusion_options))
}

impl CsvReadOptions {
    /// Converts DataFusion's options. `has_header` is the session's default.
    ///
    /// # Errors
    /// An option is not supported here.
    pub fn of(datafusion_options: &CsvOptions, has_header: bool) -> Result<CsvReadOptions> {
        let default = CsvReadOptions::default();
        if datafusion_options.null_regex.is_some() {
            return plan_err!("null_regex is not supported; name the strings that are NULL in the option nulls");
        }
        if datafusion_options.terminator.is_some_and(|end| !matches!(end, b'\n' | b'\r')) {
            return plan_err!("the terminator may be a newline or a carriage return: records end with either, or both");
        }
        let compression = datafusion_options.compression.is_compressed().then(|| datafusion_options.compression.into());
        Ok(CsvReadOptions {
            has_header: datafusion_options.has_header.unwrap_or(has_header),
            delimiter: datafusion_options.delimiter,
            quote: datafusion_options.quote,
            escape: datafusion_options.escape,
            comment: datafusion_options.comment,
            schema_infer_max_rec: datafusion_options.schema_infer_max_rec.unwrap_or(default.schema_infer_max_rec),
            truncated_rows: datafusion_options.truncated_rows.unwrap_or(false),
            compression,
            ..default
        })
    }
}
