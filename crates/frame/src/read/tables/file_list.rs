//! Tables over an explicit list of files, without globs, directories or partition columns. The files are looked up
//! once, in one batch.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::catalog::Session;
use datafusion::common::ScalarValue;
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

/// Looks up paths or URLs of files in one store. There must be at least one.
pub(crate) async fn find_exact(
    state: &dyn Session,
    mesh_files: &MeshFiles,
    paths: &[String],
) -> Result<Vec<ExactFile>, TableError> {
    let urls = paths.iter().map(|path| literal_url(path)).collect::<Result<Vec<_>, _>>()?;
    let store = TableFiles::new(state, urls.iter())?.store;
    if urls[0].scheme() == "file" {
        let locations = urls.iter().map(|url| url.prefix().clone()).collect();
        let found = mesh_files.find_each(locations).await.map_err(DataFusionError::from)?;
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

/// The table of these Parquet files, whatever their names are. With `first_number` it also has the column
/// [`FILE_NUMBER_COLUMN`], which counts the files from there.
pub(crate) async fn open_parquet(
    state: &dyn Session,
    found: Vec<ExactFile>,
    first_number: Option<i64>,
) -> Result<FileTable, TableError> {
    let mut files = TableFiles::new(state, found.iter().map(|file| &file.url))?;
    let mut exact_files = Vec::with_capacity(found.len());
    for (index, ExactFile { url, meta, .. }) in (0..).zip(found) {
        let number = first_number.map(|first| ScalarValue::from(first.saturating_add(index)));
        exact_files.push(PartitionedFile::from(meta.clone()).with_partition_values(Vec::from_iter(number)));
        files.add(url, FileNames::All, FileListing { files: vec![meta], skipped: Vec::new(), is_file: true })?;
    }
    let format = Arc::new(ParquetFormat::default());
    let table = files.into_table(state, TableFormat::Parquet, format, None, Vec::new()).await?;
    let numbers = Vec::from_iter(first_number.map(|_| Field::new(FILE_NUMBER_COLUMN, DataType::Int64, false)));
    let schema =
        TableSchema::builder(Arc::clone(table.schema.file_schema())).with_table_partition_cols(numbers).build();
    Ok(FileTable { exact_files: Some(exact_files), schema, ..table })
}
