//! A table of Parquet, JSON, Avro or Arrow files. Each scan lists its locations again.
//!
//! DataFusion's `ListingTable` has other rules for hidden files and subdirectories, and no NULL in partition columns.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use datafusion::arrow::datatypes::{FieldRef, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{Constraints, ScalarValue, plan_datafusion_err, plan_err, project_schema};
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::file_format::avro::AvroFormat;
use datafusion::datasource::listing::helpers::evaluate_partition_prefix;
use datafusion::datasource::listing::{ListingTableUrl, PartitionedFile};
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder};
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use datafusion::logical_expr::dml::InsertOp;
use datafusion::logical_expr::{CreateExternalTable, Expr, SortExpr, TableProviderFilterPushDown, TableType};
use datafusion::physical_expr::{LexOrdering, create_lex_ordering};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::prelude::SessionConfig;
use datafusion_datasource::compute_all_files_statistics;
use futures::future::try_join_all;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore};

use super::avro_ends;
use super::error::into_query_error;
use super::insert::Insertion;
use super::listing::{FileListing, FileNames, list_location, look_up_files, relative_path};
use super::locations::display_location;
use super::many_files::WorkerFiles;
use super::statistics::{StatisticsReader, common_ordering, ordering_across_files};
use crate::async_methods::forward;
use crate::notes::NoteScope;
use crate::read::bad_files::BadFileFilter;
use crate::read::hive::{self, PartitionPath};
use crate::read::json::path_prefix;
use crate::read::parquet_adapter;

/// With more files, the plan has the statistics of only a sample, and scans read the other footers. Exact statistics
/// answer `count`, `min` and `max` without a scan, and a table of the session caches them for later queries.
const STATISTICS_FILES_MAX: usize = 4096;
const SINGLE_QUERY_STATISTICS_FILES_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct FileTable {
    /// At least one, all in one store.
    pub(super) locations: Vec<(ListingTableUrl, FileNames)>,
    /// The fixed file list of a single-query table, whose scans do not list the locations.
    pub(super) exact_files: Option<Vec<PartitionedFile>>,
    pub(super) format: Arc<dyn FileFormat>,
    pub(super) schema: TableSchema,
    /// True if a filter such as `month = 1` determines the only directory to list, because no `month=01` exists.
    pub(super) has_canonical_paths: bool,
    /// Set if corrupt and truncated files are left out.
    pub(super) bad_files: Option<BadFileFilter>,
    pub(super) declaration: Declaration,
}

/// The parts of a `CREATE EXTERNAL TABLE` statement that a table keeps.
#[derive(Debug, Default)]
pub(crate) struct Declaration {
    pub(crate) definition: Option<String>,
    pub(crate) constraints: Constraints,
    pub(crate) column_defaults: HashMap<String, Expr>,
    orderings: Vec<Vec<SortExpr>>,
}

impl Declaration {
    pub(crate) fn of(command: &CreateExternalTable) -> Declaration {
        Declaration {
            definition: command.definition.clone(),
            constraints: command.constraints.clone(),
            column_defaults: command.column_defaults.clone(),
            orderings: command.order_exprs.clone(),
        }
    }
}

impl FileTable {
    pub(crate) fn partition_columns(&self) -> &[FieldRef] {
        self.schema.table_partition_cols()
    }

    /// The current files that pass the partition filters.
    async fn files(
        &self,
        state: &dyn Session,
        store: &dyn ObjectStore,
        filters: &[Expr],
    ) -> Result<Vec<PartitionedFile>> {
        let mut files = match &self.exact_files {
            Some(files) => files.clone(),
            None => self.list_files(state.config(), store, filters).await?,
        };
        let value_of = |file: &PartitionedFile, column: usize| Ok(file.partition_values[column].clone());
        hive::prune(state, self.partition_columns(), filters, &mut files, value_of)?;
        Ok(files)
    }

    async fn list_files(
        &self,
        config: &SessionConfig,
        store: &dyn ObjectStore,
        filters: &[Expr],
    ) -> Result<Vec<PartitionedFile>> {
        let subdirectory = &self.directory_for(filters);
        let urls: Vec<&ListingTableUrl> = self.locations.iter().map(|(url, _)| url).collect();
        let found = &look_up_files(config, urls).await?;
        let mut listings = Vec::with_capacity(self.locations.len());
        for (url, names) in &self.locations {
            listings.push(async move {
                if let Some(file) = found.get(url.prefix()) {
                    return Ok(FileListing::of_file(file.clone()));
                }
                let name_filter = |name: &str| names.matches(name);
                Box::pin(list_location(config, store, url, subdirectory.as_ref(), &name_filter)).await
            });
        }
        let (mut files, mut seen) = (Vec::new(), HashSet::new());
        for (listing, (url, names)) in try_join_all(listings).await?.into_iter().zip(&self.locations) {
            // A log may have been rotated since the table was made.
            let location = display_location(url, url.prefix());
            names.check_skipped(&location, &listing).map_err(|error| into_query_error(error.into()))?;
            // An empty file has no rows, but it may have to be reported as a bad one.
            let is_needed = |file: &ObjectMeta| file.size > 0 || self.bad_files.is_some();
            for file in listing.files.into_iter().filter(|file| is_needed(file) && seen.insert(file.location.clone())) {
                let values = self.partition_values(url, &file)?;
                files.push(PartitionedFile::from(file).with_partition_values(values));
            }
        }
        Ok(files)
    }

    /// The subdirectory that has all files which pass the filters.
    fn directory_for(&self, filters: &[Expr]) -> Option<Path> {
        let columns = self.partition_columns().iter().map(|field| (field.name().clone(), field.data_type().clone()));
        let directory = evaluate_partition_prefix(&columns.collect::<Vec<_>>(), filters)?;
        // Writers differ in which other characters they encode.
        let is_plain = directory.as_ref().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_=/".contains(&byte));
        (self.has_canonical_paths && is_plain).then_some(directory)
    }

    fn partition_values(&self, url: &ListingTableUrl, file: &ObjectMeta) -> Result<Vec<ScalarValue>> {
        let path = PartitionPath::parse(relative_path(url, file));
        let values = self.partition_columns().iter().map(|column| {
            let (name, data_type, file) = (column.name(), column.data_type(), || display_location(url, &file.location));
            let Some(text) = path.get(name) else {
                return plan_err!("{} is not in a directory {name}=...: move it into one, or out of the table", file());
            };
            let value = hive::parse_value(text, data_type).ok();
            value.filter(|value| column.is_nullable() || !value.is_null()).ok_or_else(|| {
                plan_datafusion_err!(
                    "the value of {name} in {} is not of type {data_type}: declare another type",
                    file()
                )
            })
        });
        values.collect()
    }

    fn declared_orderings(&self, state: &dyn Session) -> Result<Vec<LexOrdering>> {
        create_lex_ordering(self.schema.table_schema(), &self.declaration.orderings, state.execution_props())
    }

    /// Distributes the files to the partitions of a scan.
    fn group(&self, state: &dyn Session, files: Vec<PartitionedFile>, order: Option<&LexOrdering>) -> Vec<FileGroup> {
        let count = state.config().target_partitions().max(1);
        let groups = FileGroup::new(files).split_files(count);
        let order = order.filter(|_| state.config_options().execution.split_file_groups_by_statistics);
        let sorted = order.and_then(|order| {
            FileScanConfig::split_groups_by_statistics_with_target_partitions(&self.schema(), &groups, order, count)
                .ok()
        });
        sorted.filter(|sorted| sorted.len() <= count).unwrap_or(groups)
    }

    async fn plan_read(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let store_url = self.locations[0].0.object_store();
        let store = state.runtime_env().object_store(&store_url)?;
        let mut files = self.files(state, &*store, filters).await?;
        if let Some(filter) = &self.bad_files {
            let skipped = filter.remove_bad(state.task_ctx(), &store_url, &mut files, |file| &file.object_meta).await?;
            NoteScope::current().skip_files(&skipped);
            files.retain(|file| file.object_meta.size > 0);
        } else if self.format.is::<AvroFormat>() {
            Box::pin(avro_ends::check_all(&*store, &store_url, &files)).await?;
        }
        if files.is_empty() {
            return Ok(Arc::new(EmptyExec::new(project_schema(&self.schema(), projection)?)));
        }
        let keeps_all_rows = filters.iter().all(|filter| hive::is_partition_filter(self.partition_columns(), filter));
        let listed_count = files.len();
        let reader = StatisticsReader::new(state, &store, &*self.format, self.schema.file_schema())
            .with_path_prefix(path_prefix(store_url.as_str()))
            .with_workers(WorkerFiles::of(state.config(), store_url.clone()));
        let files_max =
            if self.exact_files.is_some() { SINGLE_QUERY_STATISTICS_FILES_MAX } else { STATISTICS_FILES_MAX };
        let (files, estimate) = match limit.filter(|_| keeps_all_rows) {
            None if listed_count > files_max && self.declaration.orderings.is_empty() => {
                let estimate = reader.estimate(&files, self.schema()).await?;
                (files, Some(estimate))
            }
            limit => (reader.read_all(files, limit).await?, None),
        };
        let is_partial = files.len() < listed_count;

        let mut orderings = self.declared_orderings(state)?;
        if orderings.is_empty() {
            orderings.extend(common_ordering(&files));
        }
        let orderings: Vec<_> = orderings.into_iter().filter_map(|keys| ordering_across_files(keys, &files)).collect();
        let groups = self.group(state, files, orderings.first());
        let (groups, statistics) = match estimate {
            Some(statistics) => (groups, statistics),
            None => {
                compute_all_files_statistics(groups, self.schema(), state.config().collect_statistics(), is_partial)?
            }
        };
        let scan = FileScanConfigBuilder::new(store_url, self.format.file_source(self.schema.clone()))
            .with_file_groups(groups)
            .with_statistics(statistics)
            .with_output_ordering(orderings)
            .with_constraints(self.declaration.constraints.clone())
            .with_projection_indices(projection.cloned())?
            .with_limit(limit);
        parquet_adapter::with_readers(self.format.create_physical_plan(state, scan.build()).await?)
    }

    async fn plan_insert(
        &self,
        state: &dyn Session,
        input: Arc<dyn ExecutionPlan>,
        op: InsertOp,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let mut extension = self.format.get_ext();
        if let Some(compression) = self.format.compression_type().filter(|_| !extension.contains('.')) {
            extension += &datafusion::common::GetExt::get_ext(&compression);
        }
        let insertion = Insertion {
            url: self.locations[0].0.clone(),
            format: &*self.format,
            extension,
            schema: self.schema(),
            partition_columns: self.partition_columns(),
            order: self.declared_orderings(state)?.into_iter().next(),
        };
        insertion.plan(state, input, op).await
    }
}

impl TableProvider for FileTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(self.schema.table_schema())
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn constraints(&self) -> Option<&Constraints> {
        Some(&self.declaration.constraints)
    }

    fn get_table_definition(&self) -> Option<&str> {
        self.declaration.definition.as_deref()
    }

    fn get_column_default(&self, column: &str) -> Option<&Expr> {
        self.declaration.column_defaults.get(column)
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let support = |filter: &&Expr| match hive::is_partition_filter(self.partition_columns(), filter) {
            true => TableProviderFilterPushDown::Exact,
            false => TableProviderFilterPushDown::Inexact,
        };
        Ok(filters.iter().map(support).collect())
    }

    forward!(scan => FileTable::plan_read);

    forward!(insert_into => FileTable::plan_insert);
}
