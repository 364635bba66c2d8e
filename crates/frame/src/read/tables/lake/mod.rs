//! Delta Lake and Iceberg tables. `starling-lake` lists the files of a snapshot, and the usual Parquet scans read them.

mod detect;
mod filter;
mod scan;
mod sizes;

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Schema, SchemaRef, TimeUnit};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::config::{ConfigFileType, TableParquetOptions};
use datafusion::common::{ScalarValue, plan_datafusion_err, plan_err, project_schema};
use datafusion::datasource::file_format::parquet::{ParquetFormat, transform_schema_to_view};
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::dml::InsertOp;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_expr::expressions::{cast, col};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::projection::ProjectionExec;
use futures::StreamExt;
use starling_lake::{AsOf, ColumnMapping, LakeError, LakeFormat, Snapshot, TableFolder};

pub(crate) use self::detect::enclosing_lake_format;
pub(super) use self::detect::{detect, inside_lake_error, reject_if_inside_lake};
use super::error::into_query_error;
use super::locations::{as_directory, display_location, url_of};
use super::options::{FormatOptions, unknown_name};
use crate::async_methods::forward;

/// One snapshot of a table. It is chosen when the table is made, so that all scans of a query agree.
#[derive(Debug)]
pub(super) struct LakeTable {
    format: LakeFormat,
    url: ListingTableUrl,
    snapshot: Arc<dyn Snapshot>,
    schema: SchemaRef,
    mapping: Arc<[ColumnMapping]>,
    parquet: ParquetFormat,
    /// The columns that queries see, if they are not those of `schema`.
    declared: Option<SchemaRef>,
    definition: Option<String>,
}

/// A table that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("the {format} table {folder} cannot be read: {cause}")]
struct LakeTableError {
    format: LakeFormat,
    folder: String,
    #[source]
    cause: LakeError,
}

fn lake_error(format: LakeFormat, url: &ListingTableUrl, cause: LakeError) -> DataFusionError {
    DataFusionError::External(Box::new(LakeTableError { format, folder: display_location(url, url.prefix()), cause }))
}

impl LakeTable {
    pub(super) async fn open(
        state: &dyn Session,
        format: LakeFormat,
        location: &str,
        settings: &FormatOptions,
    ) -> Result<LakeTable> {
        let mut settings = settings.clone();
        let metadata_file = settings.remove("format.metadata_file");
        let as_of = take_as_of(&mut settings)?;
        let parquet = ParquetFormat::new().with_options(parquet_options(state, format, &settings)?);
        let url = as_directory(url_of(location).map_err(into_query_error)?)?;
        let folder =
            TableFolder { store: state.runtime_env().object_store(&url)?, url: url.get_url().clone(), metadata_file };
        let snapshot = Box::pin(starling_lake::open(format, folder, as_of))
            .await
            .map_err(|cause| lake_error(format, &url, cause))?;
        let mut schema = snapshot.schema();
        if parquet.force_view_types() {
            schema = Arc::new(transform_schema_to_view(&schema));
        }
        Ok(LakeTable {
            format,
            url,
            schema,
            mapping: snapshot.mapping().into(),
            snapshot,
            parquet,
            declared: None,
            definition: None,
        })
    }

    /// The table with the declared columns, if there are any. They are found by name.
    pub(super) fn into_provider(
        self,
        declared: Option<&SchemaRef>,
        definition: Option<String>,
    ) -> Result<Arc<dyn TableProvider>> {
        let mut columns = Vec::new();
        for field in declared.iter().flat_map(|declared| declared.fields()) {
            self.schema.index_of(field.name())?;
            columns.push(field.as_ref().clone().with_nullable(true));
        }
        let declared = declared.map(|_| Arc::new(Schema::new(columns)));
        Ok(Arc::new(LakeTable { declared, definition, ..self }))
    }

    async fn plan_read(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        if self.url.scheme() == "file" {
            // One listing fills the store's cache, which saves a request to the workers per manifest and delete file.
            state.runtime_env().object_store(&self.url)?.list(Some(self.url.prefix())).next().await;
        }
        let files = self.snapshot.files(&filter::convert_all(filters, &self.schema)).await;
        let mut files = files.map_err(|cause| lake_error(self.format, &self.url, cause))?;
        let projected = project_schema(&self.schema(), projection)?;
        let names: Vec<&str> = projected.fields().iter().map(|field| field.name().as_str()).collect();
        if files.data.is_empty() {
            return Ok(Arc::new(EmptyExec::new(projected)));
        }
        self.check_sizes(state, &mut files).await?;
        let rows = self.plan_scan(state, files, &names).await?;
        let scan_schema = rows.schema();
        let columns = projected.fields().iter().map(|field| {
            Ok((cast(col(field.name(), &scan_schema)?, &scan_schema, field.data_type().clone())?, field.name().clone()))
        });
        Ok(Arc::new(ProjectionExec::try_new(columns.collect::<Result<Vec<_>>>()?, rows)?))
    }

    async fn plan_insert(
        &self,
        _: &dyn Session,
        _: Arc<dyn ExecutionPlan>,
        _: InsertOp,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        plan_err!("{} tables are read-only: write the rows to another directory with COPY", self.format)
    }
}

/// Removes the options that choose a snapshot.
fn take_as_of(settings: &mut FormatOptions) -> Result<AsOf> {
    let values = ["format.version", "format.timestamp"].map(|name| settings.remove(name));
    Ok(match values {
        [None, None] => AsOf::Latest,
        [Some(version), None] => AsOf::Version(version),
        [None, Some(text)] => {
            match ScalarValue::try_from_string(text.clone(), &DataType::Timestamp(TimeUnit::Millisecond, None)) {
                Ok(ScalarValue::TimestampMillisecond(Some(ms), _)) => AsOf::Timestamp(ms),
                _ => {
                    return plan_err!(
                        "{text} is not a timestamp: write it like 2026-03-31 or 2026-03-31T12:00:00+02:00"
                    );
                }
            }
        }
        _ => return plan_err!("use only one of the options version and timestamp"),
    })
}

fn parquet_options(state: &dyn Session, format: LakeFormat, settings: &FormatOptions) -> Result<TableParquetOptions> {
    let mut options = state.default_table_options();
    options.set_config_format(ConfigFileType::PARQUET);
    options.alter_with_string_hash_map(settings).map_err(|error| match unknown_name(&error.to_string()) {
        Some(name) => plan_datafusion_err!(
            "{format} tables have no option {name}: the options are version, timestamp, metadata_file and those of \
             Parquet"
        ),
        None => error,
    })?;
    options.parquet.global.coerce_int96 = Some("us".to_owned());
    Ok(options.parquet)
}

impl TableProvider for LakeTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(self.declared.as_ref().unwrap_or(&self.schema))
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn get_table_definition(&self) -> Option<&str> {
        self.definition.as_deref()
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    forward!(scan => LakeTable::plan_read);

    forward!(insert_into => LakeTable::plan_insert);
}
