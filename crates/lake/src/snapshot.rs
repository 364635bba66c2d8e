//! What the formats have in common: a snapshot, and its files.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::SystemTime;

use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use object_store::ObjectStore;
use object_store::path::Path;
use url::Url;

use crate::{ColumnMapping, DeletedRows, Filter, LakeError};

/// A table at one point of its history.
#[async_trait]
pub trait Snapshot: Debug + Send + Sync {
    /// The columns, with the partition columns in their places.
    fn schema(&self) -> SchemaRef;

    /// How files name the columns of the schema.
    fn mapping(&self) -> &[ColumnMapping];

    /// The files that may have rows for which the filter holds.
    async fn files(&self, filter: &Filter) -> Result<SnapshotFiles, LakeError>;
}

/// The folder of a table.
#[derive(Clone, Debug)]
pub struct TableFolder {
    /// The store of all its files.
    pub store: Arc<dyn ObjectStore>,
    /// Its URL, with a slash at the end.
    pub url: Url,
    /// The Iceberg metadata file, if the user names it.
    pub metadata_file: Option<String>,
}

impl TableFolder {
    /// Fails unless a file that the log names is in the table's store. Schemes are not compared, since a store has
    /// several: `s3` and `s3a`.
    #[cfg(feature = "readers")]
    pub(crate) fn check_store(&self, authority: &str) -> Result<(), LakeError> {
        if authority == self.url.authority() {
            return Ok(());
        }
        let other = if authority.is_empty() { "a local disk" } else { authority };
        Err(LakeError::Unsupported(format!("a table with files in another store ({other})")))
    }
}

/// The choice of a snapshot.
#[derive(Clone, Debug)]
pub enum AsOf {
    /// The current one.
    Latest,
    /// A version of Delta Lake, or a snapshot id, branch or tag of Iceberg.
    Version(String),
    /// The one that was current at this time, in milliseconds since 1970.
    Timestamp(i64),
}

/// The files that a scan reads.
#[derive(Debug, Default)]
pub struct SnapshotFiles {
    /// The files with the rows.
    pub data: Vec<DataFile>,
    /// The keys of rows that are deleted from them.
    pub equality_deletes: Vec<EqualityDeletes>,
}

/// A Parquet file of a table.
#[derive(Debug, Default)]
pub struct DataFile {
    /// Its path in the table's store.
    pub path: Path,
    /// Its size in bytes.
    pub size: u64,
    /// The time of its last change, if the caller has looked it up.
    pub modified: Option<SystemTime>,
    /// The number of its rows without those in `deleted`, if the log has it.
    pub rows: Option<u64>,
    /// Its partition values by the index of their column, each an array of one element. The file may lack these columns.
    pub constants: BTreeMap<usize, ArrayRef>,
    /// The rows that are deleted by their position.
    pub deleted: Option<DeletedRows>,
    /// Orders the files by their commits. For a file of keys it is that of the last data file to which it applies.
    pub sequence_number: i64,
    /// A number that all and only the files of one partition share, if there are equality deletes.
    pub partition: i64,
}

/// Files of keys. A key deletes the equal rows of the data files up to its file's `sequence_number`. NULL equals NULL.
#[derive(Debug)]
pub struct EqualityDeletes {
    /// The indices of the key's columns.
    pub columns: Vec<usize>,
    /// True if keys apply to all partitions, and false if only to that of their file.
    pub is_global: bool,
    /// The files.
    pub files: Vec<DataFile>,
}
