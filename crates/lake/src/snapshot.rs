//! The format-independent interface to a table snapshot and its files.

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
    /// The table schema, including partition columns.
    fn schema(&self) -> SchemaRef;

    /// The column mapping from the schema to data files.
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

/// Selects a snapshot, for time travel.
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
    /// The data files.
    pub data: Vec<DataFile>,
    /// The equality deletes that apply to the data files.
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
    /// The row count excluding `deleted`, if the log records it.
    pub rows: Option<u64>,
    /// Its partition values by the index of their column, each an array of one element. The file may lack these columns.
    pub constants: BTreeMap<usize, ArrayRef>,
    /// The rows that are deleted by their position.
    pub deleted: Option<DeletedRows>,
    /// The commit order. An equality delete file has the number of the newest data file to which it applies.
    pub sequence_number: i64,
    /// A partition id, unique within the scan. Only equality deletes use it.
    pub partition: i64,
}

/// Equality delete files. A key deletes matching rows in data files up to its `sequence_number`. NULL equals NULL.
#[derive(Debug)]
pub struct EqualityDeletes {
    /// The indices of the key's columns.
    pub columns: Vec<usize>,
    /// True if the deletes apply to all partitions, rather than only to the delete file's partition.
    pub is_global: bool,
    /// The files.
    pub files: Vec<DataFile>,
}
