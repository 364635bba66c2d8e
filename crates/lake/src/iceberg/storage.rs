//! An iceberg-rust `Storage` adapter over an `ObjectStore`. It also resolves the absolute URIs in metadata to paths.

use std::collections::HashSet;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use iceberg::io::{
    FileIO, FileIOBuilder, FileMetadata, FileRead, FileWrite, InputFile, OutputFile, Storage, StorageConfig,
    StorageFactory,
};
use iceberg::spec::TableMetadata;
use iceberg::{Error, ErrorKind, Result};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use serde::{Deserialize, Deserializer, Serialize};

use super::manifest_list::with_counts;
use crate::{LakeError, LakeFormat, TableFolder};

/// The storage of one table. iceberg-rust's traits require serde, but it is never serialized.
#[derive(Clone, Debug, Serialize)]
pub(super) struct TableStorage {
    #[serde(skip)]
    folder: TableFolder,
    #[serde(skip)]
    root: Path,
    /// The table location recorded in the metadata. It differs from the folder if the table was copied or moved.
    recorded_location: Option<String>,
    /// The URIs of the manifest lists, once the metadata is read.
    #[serde(skip)]
    manifest_lists: Arc<HashSet<String>>,
}

impl TableStorage {
    pub(super) fn new(folder: TableFolder) -> std::result::Result<TableStorage, LakeError> {
        let root = Path::from_url_path(folder.url.path()).map_err(LakeError::read)?;
        Ok(TableStorage { folder, root, recorded_location: None, manifest_lists: Arc::default() })
    }

    pub(super) fn with_recorded_location(self, location: &str) -> TableStorage {
        TableStorage { recorded_location: Some(location.to_owned()), ..self }
    }

    pub(super) fn with_manifest_lists(self, metadata: &TableMetadata) -> TableStorage {
        let lists = metadata.snapshots().map(|snapshot| snapshot.manifest_list().to_owned());
        TableStorage { manifest_lists: Arc::new(lists.collect()), ..self }
    }

    pub(super) fn log_folder(&self) -> Path {
        self.root.clone().join(LakeFormat::Iceberg.log_folder())
    }

    pub(super) fn store(&self) -> &dyn ObjectStore {
        &*self.folder.store
    }

    pub(super) fn file_io(&self) -> FileIO {
        FileIOBuilder::new(Arc::new(self.clone())).build()
    }

    /// Resolves a user-supplied location to a path in the store. Relative paths start at the table's folder.
    pub(super) fn path_of_option(&self, location: &str) -> std::result::Result<Path, LakeError> {
        if is_relative(location) {
            return Path::parse(format!("{}/{}", self.root, split_uri(location).1)).map_err(LakeError::read);
        }
        self.path_of(location)
    }

    /// Resolves a URI in the metadata to a path in the store.
    pub(super) fn path_of(&self, uri: &str) -> std::result::Result<Path, LakeError> {
        let (authority, path) = split_uri(uri);
        let table = self.recorded_location.as_deref().map(split_uri).filter(|(other, _)| *other == authority);
        let relative_path = table.and_then(|(_, table)| path.strip_prefix(table)?.strip_prefix('/'));
        let path = match relative_path {
            Some(relative_path) => Path::parse(format!("{}/{}", self.root, relative_path.trim_start_matches('/'))),
            None if is_relative(uri) => {
                // The path begins at the writer's working directory, as the table's location does.
                let base = table.and_then(|(_, table)| self.root.as_ref().strip_suffix(table));
                let unsupported_error = || LakeError::Unsupported(format!("a relative path outside the table ({uri})"));
                Path::parse(format!("{}{path}", base.filter(|base| base.ends_with('/')).ok_or_else(unsupported_error)?))
            }
            None => self.folder.check_store(authority).map(|()| Path::parse(path))?,
        };
        path.map_err(LakeError::read)
    }

    pub(super) async fn read_file(&self, uri: &str) -> std::result::Result<Bytes, LakeError> {
        self.read_path(&self.path_of(uri)?).await
    }

    pub(super) async fn read_path(&self, path: &Path) -> std::result::Result<Bytes, LakeError> {
        let file = self.store().get(path).await.map_err(LakeError::read)?;
        file.bytes().await.map_err(LakeError::read)
    }
}

fn is_relative(uri: &str) -> bool {
    !uri.starts_with('/') && !uri.contains(":/")
}

/// Splits a URI into authority and path. Iceberg paths are not percent-encoded, so a URL parser would alter them.
fn split_uri(uri: &str) -> (&str, &str) {
    let (authority, path) = match uri.split_once("://") {
        Some((_, rest)) => rest.split_once('/').unwrap_or((rest, "")),
        None => ("", uri.strip_prefix("file:").unwrap_or(uri)),
    };
    (authority, path.trim_start_matches("./").trim_matches('/'))
}

impl<'de> Deserialize<'de> for TableStorage {
    fn deserialize<D: Deserializer<'de>>(_: D) -> std::result::Result<TableStorage, D::Error> {
        Err(serde::de::Error::custom("table storage is not serializable"))
    }
}

#[typetag::serde]
impl StorageFactory for TableStorage {
    fn build(&self, _: &StorageConfig) -> Result<Arc<dyn Storage>> {
        Ok(Arc::new(self.clone()))
    }
}

/// The error for all operations except reading a whole file, which is all that scan planning needs.
fn unsupported<T>() -> Result<T> {
    Err(Error::new(ErrorKind::FeatureUnsupported, "this storage only reads whole files"))
}

#[async_trait]
#[typetag::serde]
impl Storage for TableStorage {
    async fn read(&self, uri: &str) -> Result<Bytes> {
        let to_error = |error| Error::new(ErrorKind::DataInvalid, "metadata cannot be read").with_source(error);
        let bytes = self.read_file(uri).await.map_err(to_error)?;
        Ok(if self.manifest_lists.contains(uri) { with_counts(bytes) } else { bytes })
    }

    fn new_input(&self, uri: &str) -> Result<InputFile> {
        Ok(InputFile::new(Arc::new(self.clone()), uri.to_owned()))
    }

    async fn exists(&self, _: &str) -> Result<bool> {
        unsupported()
    }

    async fn metadata(&self, _: &str) -> Result<FileMetadata> {
        unsupported()
    }

    async fn reader(&self, _: &str) -> Result<Box<dyn FileRead>> {
        unsupported()
    }

    async fn write(&self, _: &str, _: Bytes) -> Result<()> {
        unsupported()
    }

    async fn writer(&self, _: &str) -> Result<Box<dyn FileWrite>> {
        unsupported()
    }

    async fn delete(&self, _: &str) -> Result<()> {
        unsupported()
    }

    async fn delete_prefix(&self, _: &str) -> Result<()> {
        unsupported()
    }

    async fn delete_stream(&self, _: BoxStream<'static, String>) -> Result<()> {
        unsupported()
    }

    fn new_output(&self, _: &str) -> Result<OutputFile> {
        unsupported()
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[test]
    fn files_move_with_their_table_and_stay_in_its_store() {
        let folder = TableFolder {
            store: Arc::new(InMemory::new()),
            url: "s3://lake/copy/".parse().unwrap(),
            metadata_file: None,
        };
        let storage = TableStorage::new(folder).unwrap().with_recorded_location("file:/old/t/");
        let path = |uri| storage.path_of(uri).map(String::from).ok();
        assert_eq!(path("file:///old/t/data/k=a%2Fb/1.parquet").unwrap(), "copy/data/k=a%2Fb/1.parquet");
        assert_eq!(path("/old/t/1.parquet").unwrap(), "copy/1.parquet");
        assert_eq!(path("s3a://lake/added/1.parquet").unwrap(), "added/1.parquet");
        for elsewhere in ["file:/old/t2/1.parquet", "s3://other/old/t/1.parquet", "/old/t/../1.parquet"] {
            assert_eq!(path(elsewhere), None, "{elsewhere}");
        }
    }
}
