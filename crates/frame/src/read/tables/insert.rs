//! `INSERT INTO` a table of files: new files beside the existing ones.

use std::sync::Arc;

use datafusion::arrow::datatypes::{FieldRef, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::{SchemaExt, plan_err};
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::datasource::physical_plan::{FileGroup, FileOutputMode, FileSinkConfig};
use datafusion::error::Result;
use datafusion::logical_expr::dml::InsertOp;
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_plan::ExecutionPlan;

/// Where and how the new files of a table are written.
pub(crate) struct Insertion<'a> {
    pub(crate) url: ListingTableUrl,
    pub(crate) format: &'a dyn FileFormat,
    /// The extension by which the table finds its files, without the first dot.
    pub(crate) extension: String,
    /// All columns of the table.
    pub(crate) schema: SchemaRef,
    pub(crate) partition_columns: &'a [FieldRef],
    /// The order that each file must have.
    pub(crate) order: Option<LexOrdering>,
}

impl Insertion<'_> {
    pub(crate) async fn plan(
        self,
        state: &dyn Session,
        input: Arc<dyn ExecutionPlan>,
        insert_op: InsertOp,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        self.schema.logically_equivalent_names_and_types(&input.schema())?;
        if !self.url.is_collection() {
            return plan_err!(
                "rows cannot be inserted into a table backed by a single file: name a directory, with a / at its end"
            );
        }
        let names =
            self.url.get_glob().as_ref().and_then(|glob| glob::Pattern::new(glob.as_str().rsplit('/').next()?).ok());
        if let Some(names) = names.filter(|names| !names.matches(&format!("new.{}", self.extension))) {
            return plan_err!(
                "new files would not match the table's pattern {names}: insert into a table of the directory"
            );
        }
        let partitions = self.partition_columns.iter().map(|field| (field.name().clone(), field.data_type().clone()));
        let sink = FileSinkConfig {
            original_url: self.url.to_string(),
            object_store_url: self.url.object_store(),
            table_paths: vec![self.url],
            table_partition_cols: partitions.collect(),
            keep_partition_by_columns: state.config_options().execution.keep_partition_by_columns,
            output_schema: self.schema,
            file_extension: self.extension,
            file_group: FileGroup::default(),
            file_output_mode: FileOutputMode::Directory,
            insert_op,
        };
        self.format.create_writer_physical_plan(input, state, sink, self.order.map(Into::into)).await
    }
}
