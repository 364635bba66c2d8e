//! Tables of exactly the given files: no globs, directories or partition columns. The files are looked up once, all
//! together.

use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::datasource::file_format::parquet::ParquetFormat;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::error::DataFusionError;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStoreExt};
use starling_files::MeshFile;

use super::columns::{FILES_AT_ONCE, TableFiles};
use super::listing::{FileNames, Listed};
use super::locations::literal_url;
use super::{FileTable, TableError, TableFormat};
use crate::files::MeshFiles;

/// A file as it was found.
pub(crate) struct ExactFile {
    pub(crate) url: ListingTableUrl,
    pub(crate) meta: ObjectMeta,
    /// Its copies, if it is on the workers' disks.
    pub(crate) on_disk: Option<MeshFile>,
}

/// Looks up paths or URLs of files in one store. There must be at least one.
pub(crate) async fn find_exact(
    state: &dyn Session,
    disks: &MeshFiles,
    paths: &[String],
) -> Result<Vec<ExactFile>, TableError> {
    let urls = paths.iter().map(|path| literal_url(path)).collect::<Result<Vec<_>, _>>()?;
    let store = TableFiles::new(state, urls.iter())?.store;
    if urls[0].scheme() == "file" {
        let locations = urls.iter().map(|url| url.prefix().clone()).collect();
        let found = disks.find_each(locations).await.map_err(DataFusionError::from)?;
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
    stream::iter(lookups).buffered(FILES_AT_ONCE).try_collect().await
}

/// The table of these Parquet files, whatever their names are.
pub(crate) async fn open_parquet(state: &dyn Session, found: Vec<ExactFile>) -> Result<FileTable, TableError> {
    let mut files = TableFiles::new(state, found.iter().map(|file| &file.url))?;
    for ExactFile { url, meta, .. } in found {
        files.add(url, FileNames::All, Listed { files: vec![meta], skipped: Vec::new(), is_file: true })?;
    }
    let exact_files = Some(files.files.clone());
    let format = Arc::new(ParquetFormat::default());
    let table = files.into_table(state, TableFormat::Parquet, format, None, Vec::new()).await?;
    Ok(FileTable { exact_files, ..table })
}
