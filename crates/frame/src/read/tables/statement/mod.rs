//! `CREATE EXTERNAL TABLE`, with the same options and files as programs and the command line.

mod declared;

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider, TableProviderFactory};
use datafusion::common::{plan_datafusion_err, plan_err};
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::datasource::physical_plan::wrap_partition_type_in_dict;
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::CreateExternalTable;
use starling_lake::LakeFormat;

use super::error::{abbreviate_names, into_query_error, is_missing_on_all_nodes};
use super::file_table::Declaration;
use super::lake::{self, LakeTable};
use super::listing::{FileListing, FileNames, list_location};
use super::locations::url_of;
use super::options::{explain_option_error, resolve_alias};
use super::schema_inference::TableFiles;
use super::skipped_files::{OtherExtensions, without_ignore_option};
use super::{TableError, TableFormat};
use crate::async_methods::forward;
use crate::notes;
use crate::read::bad_files::{self, FileContent};
use crate::read::hive::PartitionColumns;

/// The factory for `CREATE EXTERNAL TABLE`. It delegates CSV and unbounded tables to `fallback`.
#[derive(Debug)]
pub(crate) struct ExternalTableFactory {
    fallback: Arc<dyn TableProviderFactory>,
}

impl ExternalTableFactory {
    /// Wraps the session's table factories, and adds `STORED AS DELTA` and `STORED AS ICEBERG`.
    pub(crate) fn install(state: &mut SessionState) {
        let factories = state.table_factories_mut();
        for factory in factories.values_mut() {
            *factory = Arc::new(ExternalTableFactory { fallback: Arc::clone(factory) });
        }
        factories.insert("DELTA".to_owned(), Arc::new(LakeTableFactory(LakeFormat::Delta)));
        factories.insert("ICEBERG".to_owned(), Arc::new(LakeTableFactory(LakeFormat::Iceberg)));
    }

    async fn create_table(&self, state: &dyn Session, command: &CreateExternalTable) -> Result<Arc<dyn TableProvider>> {
        let mut seen = HashSet::new();
        if let Some(location) = command.locations.iter().find(|location| !seen.insert(*location)) {
            return plan_err!("Duplicate location {location}: name it once");
        }
        let mut command = command.clone();
        let options = std::mem::take(&mut command.options);
        command.options = options.into_iter().map(|(name, value)| (resolve_alias(name), value)).collect();
        let Some(kind) = TableFormat::of_extension(&command.file_type) else {
            return self.fallback.create(state, &command).await;
        };
        let explain = |error| into_query_error(explain_option_error(error, kind));
        if kind == TableFormat::Parquet
            && let Some(format) = lake::detect(state, &command.locations, &command.options).await
        {
            return LakeTableFactory(format).create(state, &command).await;
        }
        let session = state.as_any().downcast_ref::<SessionState>();
        match session.and_then(|session| session.get_file_format_factory(kind.name())) {
            Some(factory) if kind != TableFormat::Csv && !is_unbounded(&command) => {
                let skips_bad_files = bad_files::take_option(&mut command.options)?;
                let format = factory.create(state, &without_ignore_option(&command.options)).map_err(explain)?;
                let checked_content = FileContent::of(kind).filter(|_| skips_bad_files);
                create_file_table(state, &command, kind, format, checked_content).await
            }
            _ => self.fallback.create(state, &command).await.map_err(explain),
        }
    }
}

impl TableProviderFactory for ExternalTableFactory {
    forward!(create => ExternalTableFactory::create_table);
}

#[derive(Debug)]
struct LakeTableFactory(LakeFormat);

impl LakeTableFactory {
    async fn create_table(&self, state: &dyn Session, command: &CreateExternalTable) -> Result<Arc<dyn TableProvider>> {
        let [location] = &command.locations[..] else { return plan_err!("{} tables have one location", self.0) };
        let declared = Some(command.schema.inner()).filter(|schema| !schema.fields().is_empty());
        let table = LakeTable::open(state, self.0, location, &command.options).await?;
        table.into_provider(declared, command.definition.clone())
    }
}

impl TableProviderFactory for LakeTableFactory {
    forward!(create => LakeTableFactory::create_table);
}

pub(crate) fn is_unbounded(command: &CreateExternalTable) -> bool {
    let is_set =
        |(key, value): (&String, &String)| key.eq_ignore_ascii_case("unbounded") && value.eq_ignore_ascii_case("true");
    command.unbounded || command.options.iter().any(is_set)
}

/// The columns in the files and the partition columns, as far as the statement declares them.
pub(crate) fn declared_columns(command: &CreateExternalTable) -> Result<(Option<SchemaRef>, Option<PartitionColumns>)> {
    let (all, partition_names) = (command.schema.as_arrow(), &command.table_partition_cols);
    if all.fields().is_empty() {
        return Ok((None, (!partition_names.is_empty()).then(|| string_columns(partition_names.clone()))));
    }
    let file_schema: Vec<FieldRef> =
        all.fields().iter().filter(|field| !partition_names.contains(field.name())).cloned().collect();
    let partitions =
        partition_names.iter().map(|name| Ok((name.clone(), all.field_with_name(name)?.data_type().clone())));
    Ok((Some(Arc::new(Schema::new(file_schema))), Some(partitions.collect::<Result<_>>()?)))
}

/// Replaces columns by their declarations, in which a partition column may be NOT NULL.
pub(crate) fn as_declared(command: &CreateExternalTable, columns: &[FieldRef]) -> Vec<FieldRef> {
    let declared =
        |column: &FieldRef| Arc::clone(command.schema.fields().find(column.name()).map_or(column, |(_, field)| field));
    columns.iter().map(declared).collect()
}

/// Partition columns without a declared type are strings, as in DataFusion.
pub(crate) fn string_columns(names: Vec<String>) -> PartitionColumns {
    names.into_iter().map(|name| (name, wrap_partition_type_in_dict(DataType::Utf8))).collect()
}

/// Makes the table of a statement. With declared columns it need not have files yet. With `checked_content`, it
/// leaves out the files that cannot be decoded as that.
pub(crate) async fn create_file_table(
    state: &dyn Session,
    command: &CreateExternalTable,
    kind: TableFormat,
    format: Arc<dyn FileFormat>,
    checked_content: Option<FileContent>,
) -> Result<Arc<dyn TableProvider>> {
    let (file_schema, partitions) = declared_columns(command)?;
    let compression = format.compression_type().unwrap_or(FileCompressionType::UNCOMPRESSED);
    let mut files = find_files(state, command, kind, compression).await.map_err(into_query_error)?;
    files.checked_content = checked_content;
    let keys = || files.partition_keys().map_err(into_query_error);
    let partitions = match partitions {
        Some(partitions) => partitions,
        None if state.config_options().execution.listing_table_factory_infer_partitions => string_columns(keys()?),
        None => Vec::new(),
    };
    if let Some(path) = files.paths.first()
        && let Some((name, _)) = partitions.iter().find(|(name, _)| path.get(name).is_none())
    {
        return plan_err!("{name} is not among the partition columns: {:?}", keys()?);
    }
    if let Some(file_schema) = &file_schema
        && matches!(kind, TableFormat::Parquet | TableFormat::Avro | TableFormat::Arrow)
    {
        let checked = declared::check_declared_columns(state, &command.name, file_schema, kind, &*format, &files).await;
        checked.map_err(|error| DataFusionError::External(Box::new(error)))?;
    }
    let mut table = files.into_table(state, kind, format, file_schema, partitions).await.map_err(into_query_error)?;
    let mut sort_columns = command.order_exprs.iter().flatten().flat_map(|sort| sort.expr.column_refs());
    if let Some(column) = sort_columns.find(|column| table.schema().fields().find(&column.name).is_none()) {
        return plan_err!("Column {column} is not in schema");
    }
    let partitions = as_declared(command, table.partition_columns());
    table.schema =
        TableSchema::builder(Arc::clone(table.schema.file_schema())).with_table_partition_cols(partitions).build();
    table.declaration = Declaration::of(command);
    Ok(Arc::new(table))
}

async fn find_files(
    state: &dyn Session,
    command: &CreateExternalTable,
    kind: TableFormat,
    compression: FileCompressionType,
) -> Result<TableFiles, TableError> {
    let is_declared = !command.schema.fields().is_empty();
    let urls = command.locations.iter().map(|location| url_of(location)).collect::<Result<Vec<_>, _>>()?;
    let mut files = TableFiles::new(state, urls.iter())?;
    for (location, url) in command.locations.iter().zip(urls) {
        let mut names = FileNames::ExtensionOrPart(kind, compression, OtherExtensions::of(&command.options)?);
        if is_declared || url.get_glob().is_some() {
            names = FileNames::All;
        }
        let mut listing =
            match list_location(state.config(), &*files.store, &url, None, &|name| names.matches(name)).await {
                Err(error) if is_declared && is_missing_on_all_nodes(&error) => FileListing::default(),
                listing => listing?,
            };
        if listing.files.is_empty() && !listing.skipped.is_empty() {
            // No file has a matching extension, so trust the statement's format.
            names = FileNames::All;
            listing = list_location(state.config(), &*files.store, &url, None, &|_| true).await?;
        }
        names.check_skipped(location, &listing)?;
        if !listing.skipped.is_empty() {
            let files = abbreviate_names(&listing.skipped);
            notes::warn(format!("{location} has files with other extensions, which are skipped: {files}"));
        }
        let is_file = listing.is_file || listing.files.is_empty() && !url.is_collection();
        if is_file && !command.table_partition_cols.is_empty() {
            let what = "a partitioned table cannot be backed by a single file";
            return Err(plan_datafusion_err!("{what}: name a directory, with a / at its end").into());
        }
        if listing.files.is_empty() && !is_declared {
            return Err(plan_datafusion_err!("No files found at {url}: add some, or declare the columns").into());
        }
        if kind == TableFormat::Parquet && !is_file {
            lake::reject_if_inside_lake(&*files.store, std::slice::from_ref(&url)).await?;
        }
        files.add(url, names, listing)?;
    }
    Ok(files)
}
