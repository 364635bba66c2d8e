//! Tables over an explicit list of files, without globs, directories or partition columns. The files are looked up
//! once, in one batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::catalog::Session;
use datafusion::common::{ScalarValue, plan_datafusion_err};
use datafusion::datasource::file_format::parquet::ParquetFormat;
use datafusion::datasource::listing::{ListingTableUrl, PartitionedFile};
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::DataFusionError;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStoreExt};
use starling_files::MeshFile;

use super::listing::{FileListing, FileNames};
use super::locations::literal_url;
use super::schema_inference::{FILE_CONCURRENCY, TableFiles};
use super::{FileTable, TableError, TableFormat};
use crate::files::MeshFiles;

/// Unlike `input_file_name()`, which works only in a scan, a column can be used anywhere in a query.
const FILE_NUMBER_COLUMN: &str = "__starling_file";

/// An explicitly named file, with its metadata.
pub(crate) struct ExactFile {
    pub(crate) url: ListingTableUrl,
    pub(crate) meta: ObjectMeta,
    /// Its copies, if it is on the workers' disks.
    pub(crate) on_disk: Option<MeshFile>,
}

/// Looks up paths or URLs of files in one store, each appended to `prefix`. There must be at least one.
pub(crate) async fn find_exact(
    state: &dyn Session,
    mesh_files: &MeshFiles,
    prefix: &str,
    paths: &[String],
) -> Result<Vec<ExactFile>, TableError> {
    let urls = paths.iter().map(|path| literal_url(&format!("{prefix}{path}"))).collect::<Result<Vec<_>, _>>()?;
    let store = TableFiles::new(state, urls.iter())?.store;
    if urls[0].scheme() == "file" {
        let locations = urls.iter().map(|url| url.prefix().clone()).collect();
        let found = mesh_files.find_shared(locations).await.map_err(DataFusionError::from)?;
        let found = urls.into_iter().zip(found);
        return Ok(found.map(|(url, (meta, file))| ExactFile { url, meta, on_disk: Some(file) }).collect());
    }
    let mut lookups = Vec::with_capacity(urls.len());
    for url in urls {
        let store = Arc::clone(&store);
        let lookup = async move {
            let meta = store.head(url.prefix()).await.map_err(DataFusionError::from)?;
            Ok::<_, TableError>(ExactFile { url, meta, on_disk: None })
        };
        lookups.push(lookup.boxed());
    }
    stream::iter(lookups).buffered(FILE_CONCURRENCY).try_collect().await
}

/// Fails if this machine has one of these files in another size than the workers. Dask has planned its tasks from this
/// machine's copies, so the Python package, which recognizes the message, runs those instead. The call blocks.
pub(crate) fn check_client_copies(files: &[ExactFile]) -> Result<(), DataFusionError> {
    for file in files.iter().filter_map(|file| file.on_disk.as_ref()) {
        let path = &file.path;
        let Ok(metadata) = std::fs::metadata(path) else { continue };
        if metadata.is_file() && metadata.len() != file.size() {
            let sizes = format!("{} bytes on the client, {} bytes on the workers", metadata.len(), file.size());
            return Err(plan_datafusion_err!("{path} is not the same file on all nodes: {sizes}"));
        }
    }
    Ok(())
}

/// The table of these Parquet files, whatever their names are. With `first_number` it also has the column
/// [`FILE_NUMBER_COLUMN`], which counts the files from there. Each of `columns` has one value for each file. With
/// `schema_files`, only the files with these indices are read for the schema.
pub(crate) async fn open_parquet(
    state: &dyn Session,
    found: Vec<ExactFile>,
    first_number: Option<i64>,
    columns: &BTreeMap<String, Vec<i64>>,
    schema_files: Option<&[usize]>,
) -> Result<FileTable, TableError> {
    if let Some((name, _)) = columns.iter().find(|(_, values)| values.len() != found.len()) {
        return Err(plan_datafusion_err!("column {name} must have one value for each file").into());
    }
    let schema_files: Option<BTreeSet<&usize>> = schema_files.map(|indices| indices.iter().collect());
    let mut files = TableFiles::new(state, found.iter().map(|file| &file.url))?;
    let mut exact_files = Vec::with_capacity(found.len());
    for (index, ExactFile { url, meta, .. }) in found.into_iter().enumerate() {
        let number = first_number.map(|first| first.saturating_add(index as i64));
        let values = number.into_iter().chain(columns.values().map(|values| values[index]));
        exact_files
            .push(PartitionedFile::from(meta.clone()).with_partition_values(values.map(ScalarValue::from).collect()));
        if index == 0 || schema_files.as_ref().is_none_or(|indices| indices.contains(&index)) {
            files.add(url, FileNames::All, FileListing::of_file(meta))?;
        }
    }
    let format = Arc::new(ParquetFormat::default());
    let table = files.into_table(state, TableFormat::Parquet, format, None, Vec::new()).await?;
    let names = first_number.map(|_| FILE_NUMBER_COLUMN).into_iter().chain(columns.keys().map(String::as_str));
    let fields: Vec<Field> = names.map(|name| Field::new(name, DataType::Int64, false)).collect();
    let schema = TableSchema::builder(Arc::clone(table.schema.file_schema())).with_table_partition_cols(fields).build();
    Ok(FileTable { exact_files: Some(exact_files), schema, ..table })
}
