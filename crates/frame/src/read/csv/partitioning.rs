//! The files and ranges of a scan, and their distribution to partitions.

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use super::CsvTableError;

use super::options::{Compression, Format};
use super::reader::ColumnOrigin;
use crate::plan::width::{TASK_BYTES, split_evenly};
use starling_bag::csv_files::FileStamp;
use starling_files::csv_parse::{Dialect, Encoding};

/// The location and version of a file.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum FileLocation {
    /// On the disk of the node that reads it.
    Local(FileStamp),
    /// In an object store.
    Remote(RemoteObject),
}

/// An object in a store, in the state in which it was found.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct RemoteObject {
    /// The scheme and authority of the store's URL.
    pub(super) store: String,
    /// The object's path in the store.
    pub(super) path: String,
    pub(super) len: u64,
    pub(super) modified_ms: i64,
    pub(super) etag: Option<String>,
}

impl FileLocation {
    /// The path or URL that the user knows.
    pub(super) fn name(&self) -> String {
        match self {
            FileLocation::Local(stamp) => stamp.path.clone(),
            FileLocation::Remote(object) => {
                format!("{}{}", starling_files::paths::without_references(&object.store), object.path)
            }
        }
    }

    /// The path in the file's object store, as DataFusion reports it.
    pub(super) fn store_path(&self) -> String {
        match self {
            FileLocation::Local(stamp) => match Path::from_absolute_path(&stamp.path) {
                Ok(path) => path.to_string(),
                Err(_) => stamp.path.trim_start_matches('/').to_owned(),
            },
            FileLocation::Remote(object) => object.path.clone(),
        }
    }

    pub(super) fn len(&self) -> u64 {
        match self {
            FileLocation::Local(stamp) => stamp.len,
            FileLocation::Remote(object) => object.len,
        }
    }
}

/// A file of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TableFile {
    #[serde(rename = "place")]
    pub(super) location: FileLocation,
    pub(super) compression: Compression,
    /// The syntax of the file.
    pub(super) dialect: Dialect,
    /// The offset after the header, if the file is in UTF-8 and not compressed.
    pub(super) data_start: u64,
    /// The number of columns.
    pub(super) columns: usize,
    /// The indices of the columns with decimal commas.
    pub(super) commas: Vec<usize>,
    /// For each non-partition column of the table, its index in this file. `None` for the identity mapping.
    pub(super) mapping: Option<Vec<Option<usize>>>,
    /// The values of the columns that come from the path.
    pub(super) partition_values: Vec<Option<String>>,
    /// If set, a record whose lines look like rows is an error. Skipped, because scans encode it separately.
    #[serde(skip)]
    pub(super) rejects_merged_rows: bool,
}

impl TableFile {
    /// True if the bytes of the file are UTF-8 text, so that parts of it can be read.
    pub(super) fn is_text(&self) -> bool {
        self.compression.is_none() && self.dialect.encoding == Encoding::Utf8
    }
}

/// The bytes `start..end` of a file, which hold whole records. If `start` is 0, the header comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FilePart {
    /// The file's index in its table.
    pub(super) file: usize,
    pub(super) start: u64,
    pub(super) end: u64,
}

impl FilePart {
    pub(super) fn nbytes(&self) -> u64 {
        self.end - self.start
    }
}

/// The files and columns of a table, which all partitions of a scan share.
#[derive(Clone, Debug)]
pub(super) struct TableSpec {
    pub(super) format: Format,
    /// The columns of the files, followed by those that come from paths.
    pub(super) schema: SchemaRef,
    /// The number of columns that come from files.
    pub(super) file_columns: usize,
    pub(super) files: Vec<TableFile>,
}

impl TableSpec {
    /// The source in `file` of each of these columns of the table.
    pub(super) fn origins(&self, file: &TableFile, columns: &[usize]) -> Result<Vec<ColumnOrigin>, CsvTableError> {
        let origin = |&number: &usize| {
            let field = self.schema.field(number);
            if let Some(partition) = number.checked_sub(self.file_columns) {
                let value = file.partition_values.get(partition).cloned().flatten();
                return partition_value(&file.location, field.name(), field.data_type(), value)
                    .map(ColumnOrigin::Constant);
            }
            let file_index = match &file.mapping {
                None => Some(number),
                Some(mapping) => mapping.get(number).copied().flatten(),
            };
            Ok(file_index.map_or(ColumnOrigin::Constant(ScalarValue::Null), ColumnOrigin::File))
        };
        columns.iter().map(origin).collect()
    }
}

/// Converts a value from a path to its column's type.
pub(super) fn partition_value(
    location: &FileLocation,
    column: &str,
    data_type: &datafusion::arrow::datatypes::DataType,
    value: Option<String>,
) -> Result<ScalarValue, CsvTableError> {
    let Some(value) = value else { return Ok(ScalarValue::Null) };
    crate::read::hive::parse_value(Some(&value), data_type).map_err(|_| CsvTableError::PartitionValue {
        path: location.name(),
        column: column.to_owned(),
        value,
        data_type: data_type.clone(),
    })
}

/// Distributes byte ranges in order to up to `count` partitions of similar size.
pub(super) fn distribute_ranges(ranges: impl IntoIterator<Item = FilePart>, count: usize) -> Vec<Vec<FilePart>> {
    let partitions = split_evenly(ranges.into_iter().collect(), count, FilePart::nbytes);
    partitions.into_iter().map(merge_adjacent).collect()
}

/// Merges the adjacent ranges of a file, up to the bytes of one task. A partition can later be divided only between its
/// parts, since other offsets need not be the start of a record.
fn merge_adjacent(ranges: Vec<FilePart>) -> Vec<FilePart> {
    let mut parts: Vec<FilePart> = Vec::new();
    for range in ranges {
        match parts.last_mut() {
            Some(part)
                if part.file == range.file && part.end == range.start && range.end - part.start <= TASK_BYTES =>
            {
                part.end = range.end;
            }
            _ => parts.push(range),
        }
    }
    parts
}
