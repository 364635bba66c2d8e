//! Infers the schema of listed files, and creates a [`FileTable`] over them.

use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::catalog::Session;
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStore};

use super::file_table::{Declaration, FileTable};
use super::listing::{FileListing, FileNames, relative_path};
use super::locations::{as_directory, display_location};
use super::many_files::WorkerFiles;
use super::{TableError, TableFormat, parquet_types, schema_merge};
use crate::read::bad_files::{self, BadFileFilter, FileContent};
use crate::read::hive::{self, PartitionColumns, PartitionPath};

/// The number of files that are inspected concurrently.
pub(super) const FILE_CONCURRENCY: usize = 32;

/// The files that a table has when it is made.
pub(super) struct TableFiles {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) locations: Vec<(ListingTableUrl, FileNames)>,
    pub(super) files: Vec<ObjectMeta>,
    /// For each file its partition directories.
    pub(super) paths: Vec<PartitionPath>,
    /// For each file its path below its location.
    relative_paths: Vec<String>,
    /// The format that the files must have, if those that cannot be decoded are left out.
    pub(super) checked_content: Option<FileContent>,
}

impl TableFiles {
    /// Creates an empty list for the store of these URLs.
    pub(super) fn new<'a>(
        state: &dyn Session,
        mut urls: impl Iterator<Item = &'a ListingTableUrl>,
    ) -> Result<TableFiles, TableError> {
        let first = urls.next().ok_or(TableError::NoLocation)?;
        if let Some(other) = urls.find(|url| url.object_store() != first.object_store()) {
            return Err(TableError::Stores { first: first.to_string(), second: other.to_string() });
        }
        let store = state.runtime_env().object_store(first)?;
        Ok(TableFiles {
            store,
            locations: Vec::new(),
            files: Vec::new(),
            paths: Vec::new(),
            relative_paths: Vec::new(),
            checked_content: None,
        })
    }

    pub(super) fn add(&mut self, url: ListingTableUrl, names: FileNames, listing: FileListing) -> Result<()> {
        let url = if listing.is_file || listing.files.is_empty() { url } else { as_directory(url)? };
        for file in listing.files {
            self.paths.push(PartitionPath::parse(relative_path(&url, &file)));
            self.relative_paths.push(relative_path(&url, &file).to_owned());
            self.files.push(file);
        }
        self.locations.push((url, names));
        Ok(())
    }

    /// The path or URL of a file.
    pub(super) fn display_path(&self, file: &ObjectMeta) -> String {
        display_location(&self.locations[0].0, &file.location)
    }

    /// The keys of the partition directories, which must be the same for all files.
    pub(super) fn partition_keys(&self) -> Result<Vec<String>, TableError> {
        let expected = self.paths.first().map(PartitionPath::keys).unwrap_or_default();
        match self.files.iter().zip(&self.paths).find(|(_, path)| path.keys() != expected) {
            Some((file, path)) => {
                Err(TableError::Partitions { path: self.display_path(file), found: path.keys(), expected })
            }
            None => Ok(expected),
        }
    }

    /// Makes the table. Without `declared_schema` the columns in the files are inferred.
    pub(super) async fn into_table(
        self,
        state: &dyn Session,
        kind: TableFormat,
        format: Arc<dyn FileFormat>,
        declared_schema: Option<SchemaRef>,
        mut partitions: PartitionColumns,
    ) -> Result<FileTable, TableError> {
        let mut files = self.files.clone();
        let bad_files =
            self.checked_content.clone().map(|content| BadFileFilter::new(content, format.compression_type()));
        if let Some(filter) = bad_files.as_ref().filter(|_| declared_schema.is_none()) {
            // Each scan reports the files that it leaves out.
            let store = self.locations[0].0.object_store();
            let skipped = filter.remove_bad(state.task_ctx(), &store, &mut files, |file| file).await?;
            if let Some(first) = skipped.first().filter(|_| files.is_empty()) {
                return Err(bad_files::all_bad_error(first).into());
            }
        }
        // An empty file has no columns, and would be an error in some formats. JSON gets all files, so that its warning
        // can name them if all are empty.
        files.retain(|file| file.size > 0 || kind == TableFormat::Json);
        let has_several_files = files.len() > 1;
        let workers = self.locations.first().and_then(|(url, _)| WorkerFiles::of(state.config(), url.object_store()));
        if let Some(workers) = workers.filter(|_| declared_schema.is_none()) {
            files = Box::pin(workers.with_distinct_schemas(&*format, &files)).await;
        }
        let format = parquet_types::with_int96_unit(state, &*self.store, &files, format).await;
        let file_schema = match declared_schema {
            Some(schema) => schema,
            None if kind == TableFormat::Parquet && has_several_files => {
                let merged = self.infer_schema(state, kind, &*format, &files).await?;
                Arc::new(schema_merge::with_wide_keys(Arc::unwrap_or_clone(merged)))
            }
            None => self.infer_schema(state, kind, &*format, &files).await?,
        };
        if kind == TableFormat::Arrow {
            // The Arrow reader matches columns by position, and cannot omit one.
            partitions.retain(|(name, _)| file_schema.fields().find(name).is_none());
        }
        let file_columns = hive::resolve_stored(&file_schema, &mut partitions, &self.paths);
        let file_columns =
            Arc::new(file_schema.project(&file_columns).map_err(|error| TableError::Read(error.into()))?);
        let has_canonical_paths = self.are_canonical(&partitions);
        let partitions: Vec<Field> = partitions.into_iter().map(|(name, kind)| Field::new(name, kind, true)).collect();
        let schema = TableSchema::builder(file_columns).with_table_partition_cols(partitions).build();
        Ok(FileTable {
            locations: self.locations,
            exact_files: None,
            format,
            schema,
            has_canonical_paths,
            bad_files,
            declaration: Declaration::default(),
        })
    }

    /// True if there are files, and each path starts with its partition directories, with values in canonical form.
    fn are_canonical(&self, partitions: &PartitionColumns) -> bool {
        let is_canonical = |(path, relative): (&PartitionPath, &String)| {
            partitions.iter().zip(relative.split('/')).all(|((name, data_type), directory)| {
                let value = hive::parse_value(path.get(name).flatten(), data_type);
                let text = directory.strip_prefix(name).and_then(|rest| rest.strip_prefix('='));
                value.ok().zip(text).is_some_and(|(value, text)| value.is_null() || value.to_string() == text)
            })
        };
        !self.files.is_empty() && self.paths.iter().zip(&self.relative_paths).all(is_canonical)
    }

    /// The columns of all files together.
    async fn infer_schema(
        &self,
        state: &dyn Session,
        kind: TableFormat,
        format: &dyn FileFormat,
        files: &[ObjectMeta],
    ) -> Result<SchemaRef, TableError> {
        // JSON values of all types can share a column.
        if kind == TableFormat::Json {
            return Ok(format.infer_schema(state, &self.store, files).await?);
        }
        let reads = stream::iter(files).map(|file| self.schema_of(state, kind, format, file).boxed());
        let mut schemas = reads.buffered(FILE_CONCURRENCY).boxed();
        let mut merged = schemas.try_next().await?.map_or_else(Schema::empty, Arc::unwrap_or_clone);
        for file in files.iter().skip(1) {
            let Some(schema) = schemas.try_next().await?.filter(|schema| **schema != merged) else { continue };
            merged = merge_schemas(kind, merged, &schema).map_err(|problem| TableError::Schemas {
                path: self.display_path(file),
                first: self.display_path(&files[0]),
                problem: problem.into(),
            })?;
        }
        Ok(Arc::new(merged))
    }

    async fn schema_of(
        &self,
        state: &dyn Session,
        kind: TableFormat,
        format: &dyn FileFormat,
        file: &ObjectMeta,
    ) -> Result<SchemaRef> {
        let schema = format.infer_schema(state, &self.store, std::slice::from_ref(file)).await;
        let schema = schema.map_err(|error| bad_files::with_file_name(error, &self.display_path(file)))?;
        match kind {
            TableFormat::Parquet => parquet_types::with_month_intervals(state, &*self.store, file, schema).await,
            _ => Ok(schema),
        }
    }
}

fn merge_schemas(kind: TableFormat, merged: Schema, file: &Schema) -> Result<Schema, ArrowError> {
    let mut pairs = merged.fields().iter().zip(file.fields());
    match kind {
        // Only this reader converts a file's types to the table's.
        TableFormat::Parquet => schema_merge::merge_by_name(&merged, file),
        TableFormat::Arrow if pairs.any(|(one, other)| one.name() != other.name()) => {
            Err(ArrowError::SchemaError("Arrow files must have the same columns in the same order".to_owned()))
        }
        _ => Schema::try_merge([merged.clone(), file.clone()]),
    }
}
