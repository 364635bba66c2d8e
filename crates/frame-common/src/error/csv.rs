//! Errors of CSV tables.

use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use datafusion_common::DataFusionError;
use starling_runtime::task::ClientError;

use starling_bag::csv_files::CsvError;
use starling_files::FilesError;

use super::table::SkippedDataFiles;

/// The reason why a CSV table cannot be opened or read. Nothing was changed; the same files give the same error.
#[derive(Debug, thiserror::Error)]
pub enum CsvTableError {
    /// A file cannot be read, or is not valid CSV.
    #[error(transparent)]
    File(#[from] CsvError),
    /// The files are not where workers can read them.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// A directory has files that seem to belong to the table, but have another extension.
    #[error(transparent)]
    SkippedFiles(#[from] SkippedDataFiles),
    /// A string does not fit its column's type.
    #[error(
        "{path}, line {line}: {value:?} in column {column} is not of type {data_type}; {}give the column another type (option types), or \
         skip bad rows",
        value_advice(.value, .data_type)
    )]
    Value {
        /// The file.
        path: String,
        /// The physical line on which the record starts, from 1.
        line: u64,
        /// The column's name.
        column: String,
        /// The text.
        value: String,
        /// The column's type.
        data_type: DataType,
    },
    /// A field is empty in a column that may not have NULLs.
    #[error("{path}, line {line}: column {column} is empty, but may not be NULL; make it nullable in the schema")]
    Null {
        /// The file.
        path: String,
        /// The physical line on which the record starts, from 1.
        line: u64,
        /// The column's name.
        column: String,
    },
    /// A quoted field holds lines that look like rows.
    #[error(
        "{path}, line {line}: a quote joins lines that look like rows into one field; if the quote is text, put its \
         field in quotes and write it twice, or name another character (option quote); if the lines are one value, \
         say so: option allow_merged_rows=true"
    )]
    MergedRows {
        /// The file.
        path: String,
        /// The physical line on which the record starts, from 1.
        line: u64,
    },
    /// Two files of a table have different columns.
    #[error(
        "{path} has other columns than {first}{}{}; read them as separate tables, or fill the missing columns with \
         NULL: option union_by_name=true",
        list_columns(" it lacks ", .missing), list_columns(" it adds ", .added)
    )]
    Columns {
        /// The file.
        path: String,
        /// The file that it was compared with.
        first: String,
        /// The columns that only the first file has.
        missing: Vec<String>,
        /// The columns that only the other file has.
        added: Vec<String>,
    },
    /// A column has different types in two files of a table. It is read as text, and this error is logged as a warning.
    #[error(
        "column {column} is {data_type} in {path}, but {first_type} in {first}; it is read as text unless a type is given"
    )]
    Types {
        /// The column's name.
        column: String,
        /// The file.
        path: String,
        /// The column's type there.
        data_type: DataType,
        /// The file that it was compared with.
        first: String,
        /// The column's type there.
        first_type: DataType,
    },
    /// An option has an invalid value.
    #[error("the option {name} is {value:?}; it may be {expected}")]
    Option {
        /// The option's name.
        name: String,
        /// Its value.
        value: String,
        /// The valid values.
        expected: &'static str,
    },
    /// A type is given for an unknown column.
    #[error("there is no column {column}, for which a type is given; the columns are {}", .known.join(", "))]
    NoColumn {
        /// The name.
        column: String,
        /// The columns of the table.
        known: Vec<String>,
    },
    /// The given schema has another number of columns than a file.
    #[error(
        "the schema has {expected} columns, but {path} has {found}; provide a schema of the file's columns, in their \
         order"
    )]
    ColumnCount {
        /// The file.
        path: String,
        /// The number of columns in the schema.
        expected: usize,
        /// The number of columns in the file.
        found: usize,
    },
    /// A file is not in directories that give the partition columns, as other files of the table are.
    #[error("{path} is not in directories for the columns {}; move it there, or leave it out", .expected.join(", "))]
    PartitionColumns {
        /// The file.
        path: String,
        /// The partition columns.
        expected: Vec<String>,
    },
    /// The value in a directory's name does not fit its column's type.
    #[error("{path}: the value {value:?} of column {column}, from the name of a directory, is not of type {data_type}")]
    PartitionValue {
        /// The file.
        path: String,
        /// The column's name.
        column: String,
        /// The value.
        value: String,
        /// The column's type.
        data_type: DataType,
    },
    /// An object store failed.
    #[error("{url} cannot be read: {source}")]
    Store {
        /// The URL that was read.
        url: String,
        /// The store's error.
        source: DataFusionError,
    },
    /// Arrow or a decompressor failed.
    #[error("{path}, near line {line}, cannot be read: {source}")]
    Arrow {
        /// The file.
        path: String,
        /// The physical line, from 1.
        line: u64,
        /// The error.
        source: ArrowError,
    },
    /// The cluster cannot be reached, or a task failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// The advice for a string that is not a number: an option to read it as one, or as NULL.
fn value_advice(value: &str, data_type: &DataType) -> &'static str {
    let unsigned = value.trim().trim_start_matches('-');
    let is_digits = value.trim().bytes().all(|byte| byte.is_ascii_digit());
    let is_padded = matches!(unsigned.as_bytes(), [b'0', b'0'..=b'9', ..]) && unsigned.parse::<f64>().is_ok();
    if data_type.is_numeric() && (is_digits || is_padded) {
        return "that type would not keep all its digits, so ";
    }
    match value.bytes().any(|byte| byte.is_ascii_digit()) {
        true if value.contains([',', '.']) => {
            "set the decimal separator (option decimal) and the thousands separator (option thousands), "
        }
        true => "",
        false => "name that string in the option nulls if it means NULL, ",
    }
}

fn list_columns(what: &str, columns: &[String]) -> String {
    if columns.is_empty() { String::new() } else { format!(",{what}{}", columns.join(", ")) }
}

impl From<CsvTableError> for DataFusionError {
    fn from(error: CsvTableError) -> DataFusionError {
        DataFusionError::External(Box::new(error))
    }
}
