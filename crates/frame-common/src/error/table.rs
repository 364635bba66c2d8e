//! Errors of opening files as tables.

use datafusion_common::DataFusionError;
use starling_runtime::command::command_name;

use crate::table_format::TableFormat;

/// The file extensions that are known.
const EXTENSIONS: &str = ".csv, .tsv, .json, .jsonl, .ndjson, .parquet, .pq, .avro, .arrow or .feather, the text \
                       formats also with .gz, .zst, .bz2 or .xz appended; or name the format \
                       (--format, TableSource::format)";

/// The advice for a file with an unsupported extension.
fn extension_advice(path: &str) -> String {
    match path.rsplit_once('.').map(|(_, extension)| extension.to_ascii_lowercase()).as_deref() {
        Some("xlsx" | "xlsm" | "xlsb" | "xls" | "ods") => {
            "is that of a spreadsheet, which cannot be read: save the sheet as CSV, or convert it with \
             pandas.read_excel(...).to_parquet(...)"
                .to_owned()
        }
        Some("orc") => {
            "is that of an ORC file, which cannot be read: convert it with dask.dataframe.read_orc(...).to_parquet(...)"
                .to_owned()
        }
        _ => format!("has no known extension: it should end in {EXTENSIONS}"),
    }
}

/// Files that a table would leave out, although their names contain its extension.
#[derive(Debug, thiserror::Error)]
#[error(
    "{location} also holds {files}, whose rows would be missing, since the names do not end in the table's extension: \
     rename them, read all files with a pattern and their format (--format, TableSource::format, STORED AS), or leave \
     them out: option ignore_other_extensions=true"
)]
pub struct SkippedDataFiles {
    /// The directory.
    pub location: String,
    /// The names of some of the files.
    pub files: String,
}

/// The reason why files cannot be a table. Nothing was registered.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// No location was given.
    #[error("a table needs at least one file: pass its path")]
    NoLocation,
    /// There is no file at the location.
    #[error("there is no file at {location}, neither here nor on a worker")]
    NoFiles {
        /// The location that was given.
        location: String,
    },
    /// The client's machine has the files, and no worker does.
    #[error(
        "{location} is on this machine, but the workers, which read it, do not have it: copy it to them with \
         `{command} put FILE --to all`, or leave out --join to read it here",
        command = command_name()
    )]
    OnlyHere {
        /// The location that was given.
        location: String,
    },
    /// No name on the client's machine matches a glob.
    #[error(
        "no file on this machine matches {location}; if only workers have the files, name their directory, with a / at its end"
    )]
    NoMatch {
        /// The location that was given.
        location: String,
    },
    /// The location is neither a path nor a URL.
    #[error("{location} is neither a path nor a URL: {problem}")]
    Location {
        /// The location that was given.
        location: String,
        /// The problem.
        problem: String,
    },
    /// The file's name has no known extension.
    #[error("the name of {path} {}", extension_advice(path))]
    UnknownFormat {
        /// The file.
        path: String,
    },
    /// No file at the location has a known extension.
    #[error(
        "{location} holds {files}, whose names have no known extension: they should end in {extensions}",
        extensions = EXTENSIONS
    )]
    OtherFiles {
        /// The location that was given.
        location: String,
        /// The names of some of the files.
        files: String,
    },
    /// The location has files that seem to belong to the table, but have another extension.
    #[error(transparent)]
    SkippedFiles(#[from] SkippedDataFiles),
    /// The file is an archive of other files.
    #[error("{path} is an archive: unpack it, and name the files that were in it")]
    Archive {
        /// The archive.
        path: String,
    },
    /// The location has files of several formats.
    #[error("{location} holds {first} files and {second} files: choose one kind with a glob, such as *.{first}")]
    Mixed {
        /// The location that was given.
        location: String,
        /// The extension of some files.
        first: String,
        /// The extension of others.
        second: String,
    },
    /// The file is compressed, but its format has its own compression.
    #[error("{path}: {format} files are compressed internally and are not read from a compressed file: decompress it")]
    Compressed {
        /// The file.
        path: String,
        /// The file's format.
        format: TableFormat,
    },
    /// The locations are in several stores.
    #[error("{first} and {second} are in different stores: make a table of each, and a view of both with UNION ALL")]
    Stores {
        /// One of the stores.
        first: String,
        /// Another store.
        second: String,
    },
    /// The directories of the files give different columns.
    #[error("{path} is in partition directories for the columns {found:?}, and others for {expected:?}")]
    Partitions {
        /// A file that differs.
        path: String,
        /// The columns of its directories.
        found: Vec<String>,
        /// The columns of the first file's directories.
        expected: Vec<String>,
    },
    /// A glob selects some of the directories that give columns.
    #[error(
        "{location} chooses among partition directories: name the directory above them or write {key}=*, and choose \
         with WHERE"
    )]
    PartitionGlob {
        /// The location that was given.
        location: String,
        /// The column's name.
        key: String,
    },
    /// The columns of two files cannot be combined.
    #[error("the columns of {path} cannot be combined with those of {first}: {problem}")]
    Schemas {
        /// The file that does not fit.
        path: String,
        /// The first file.
        first: String,
        /// The difference.
        problem: DataFusionError,
    },
    /// The format has no such option.
    #[error("{format} files have no option {name}: {known}")]
    Option {
        /// The name that was given.
        name: String,
        /// The format.
        format: TableFormat,
        /// The options that the format has.
        known: String,
    },
    /// Bad rows are to be skipped, but the format's reader cannot do that.
    #[error("bad rows cannot be skipped in {format} files: remove that option")]
    NoSkipping {
        /// The format.
        format: TableFormat,
    },
    /// The files could not be listed or read.
    #[error(transparent)]
    Read(#[from] DataFusionError),
}
