//! Options for reading CSV files.

use std::collections::BTreeSet;

use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::datasource::file_format::csv::CsvFormat;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use serde::{Deserialize, Serialize};

use super::CsvTableError;

use super::type_inference::{DecimalSeparator, NumberFormat};
pub use starling_bag::csv_files::OnBadRow;
use starling_files::csv_parse::{DialectOptions, ENCODING_NAMES, Encoding, Punctuation};

/// Options for reading CSV files. By default the files have a header line, and their syntax is inferred.
#[derive(Clone, Debug)]
pub struct CsvReadOptions {
    /// Whether the first record of each file has the column names. Otherwise they are `column_1` and so on.
    pub has_header: bool,
    /// The separator of fields.
    pub delimiter: u8,
    /// If set, and `delimiter` is a comma that yields only one column, semicolon, tab and pipe are tried.
    pub find_delimiter: bool,
    /// The encoding of the files, such as `windows-1250`. The default is UTF-8. A byte-order mark overrides both.
    pub encoding: Option<String>,
    /// The decimal separator: a point or a comma. The default is a point. If commas do not separate fields, a decimal
    /// comma is inferred from unambiguous columns.
    pub decimal: Option<u8>,
    /// The thousands separator. By default there is none, and `1,200` is a string.
    pub thousands: Option<u8>,
    /// The quote around fields that contain separators, quotes or newlines. Within such a field it is doubled.
    pub quote: u8,
    /// The escape character within quoted fields. With this option, each file is read sequentially.
    pub escape: Option<u8>,
    /// The first character of comment lines. Files with such an option are not read in parallel.
    pub comment: Option<u8>,
    /// Strings that mean NULL. The empty string always does, and so do pandas' null markers, such as `NA`, in columns
    /// that are not text.
    pub null_values: Vec<String>,
    /// The columns in the order of the files, which replace the names in the header. By default they are inferred.
    pub schema: Option<SchemaRef>,
    /// The types of some columns by their names. Other types are inferred.
    pub types: Vec<(String, DataType)>,
    /// The number of records of each file from which types are inferred. With 0 all columns are text.
    pub schema_infer_max_rec: usize,
    /// If set, missing fields at the end of a record are NULL.
    pub truncated_rows: bool,
    /// The treatment of records with a wrong number of fields, or with a value that does not fit its column's type.
    pub on_bad_row: OnBadRow,
    /// If set, corrupt and truncated files are left out.
    pub skips_bad_files: bool,
    /// If set, the files may have different columns, which are NULL in the files that lack them. The columns of
    /// `schema` are then found by name, and not by position.
    pub union_by_name: bool,
    /// If set, a quoted field may hold lines that look like rows. By default that is an error, since two stray quotes
    /// are the usual cause.
    pub allow_merged_rows: bool,
    /// The compression of the files. By default it is detected from their extensions.
    pub compression: Option<FileCompressionType>,
    /// The extension of files in directories, without that of the compression.
    pub file_extension: String,
    /// If set, files such as `orders.csv.1` in a directory are left out. By default they are an error.
    pub ignore_other_extensions: bool,
    /// The columns that come from the names of directories, such as `year=2024/`. By default all such columns are
    /// taken, as text.
    pub partition_columns: Option<Vec<(String, DataType)>>,
    /// The approximate smallest size of a scan's partition in bytes.
    pub partition_bytes_min: u64,
    /// If set, the split points and types that an earlier scan of this client found in a file are reused.
    pub reuse_cuts: bool,
}

impl Default for CsvReadOptions {
    fn default() -> CsvReadOptions {
        CsvReadOptions {
            has_header: true,
            delimiter: b',',
            find_delimiter: true,
            encoding: None,
            decimal: None,
            thousands: None,
            quote: b'"',
            escape: None,
            comment: None,
            null_values: Vec::new(),
            schema: None,
            types: Vec::new(),
            schema_infer_max_rec: 1000,
            truncated_rows: false,
            on_bad_row: OnBadRow::Fail,
            skips_bad_files: false,
            union_by_name: false,
            allow_merged_rows: false,
            compression: None,
            file_extension: ".csv".to_owned(),
            ignore_other_extensions: false,
            partition_columns: None,
            partition_bytes_min: 1 << 20,
            reuse_cuts: true,
        }
    }
}

impl CsvReadOptions {
    /// DataFusion's format for writing such files.
    pub(super) fn format(&self) -> CsvFormat {
        CsvFormat::default()
            .with_has_header(self.has_header)
            .with_delimiter(self.delimiter)
            .with_quote(self.quote)
            .with_escape(self.escape)
            .with_file_compression_type(self.compression.unwrap_or(FileCompressionType::UNCOMPRESSED))
    }
}

/// The options for parsing rows. The type's name is part of the id of the task `sample_file`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Format {
    pub(super) has_header: bool,
    pub(super) delimiter: u8,
    pub(super) find_delimiter: bool,
    pub(super) encoding: Option<Encoding>,
    pub(super) decimal: Option<u8>,
    pub(super) thousands: Option<u8>,
    pub(super) quote: u8,
    pub(super) escape: Option<u8>,
    pub(super) comment: Option<u8>,
    pub(super) null_values: Vec<String>,
    pub(super) truncated_rows: bool,
    pub(super) on_bad_row: OnBadRow,
    /// If set, the rules of [`strict`](super::strict) apply. Skipped, because stored task calls are encoded without it.
    #[serde(skip)]
    pub(super) is_strict: bool,
    /// If set, files are sampled so that workers of 0.5.0 read the same rows. Skipped, because it selects the task.
    #[serde(skip)]
    pub(super) has_old_nodes: bool,
    /// The names of the numeric columns whose type was inferred. Skipped, because scans encode it separately.
    #[serde(skip)]
    pub(super) inferred_numbers: BTreeSet<String>,
}

impl Format {
    /// Takes the options for reading rows.
    ///
    /// # Errors
    /// The encoding is unknown.
    pub(super) fn of(options: &CsvReadOptions) -> Result<Format, CsvTableError> {
        let encoding = |name: &String| {
            Encoding::of_name(name).ok_or_else(|| CsvTableError::Option {
                name: "encoding".to_owned(),
                value: name.clone(),
                expected: ENCODING_NAMES,
            })
        };
        Ok(Format {
            has_header: options.has_header,
            delimiter: options.delimiter,
            find_delimiter: options.find_delimiter,
            encoding: options.encoding.as_ref().map(encoding).transpose()?,
            decimal: options.decimal,
            thousands: options.thousands,
            quote: options.quote,
            escape: options.escape,
            comment: options.comment,
            null_values: options.null_values.clone(),
            truncated_rows: options.truncated_rows,
            on_bad_row: options.on_bad_row,
            is_strict: false,
            has_old_nodes: false,
            inferred_numbers: BTreeSet::new(),
        })
    }

    /// The options that the user gave, which are not inferred from the file.
    pub(super) fn dialect_options(&self) -> DialectOptions {
        DialectOptions {
            encoding: self.encoding.clone(),
            delimiter: Some(self.delimiter).filter(|delimiter| !self.find_delimiter || *delimiter != b','),
            quote: self.quote,
            escape: self.escape,
            comment: self.comment,
            has_header: self.has_header,
            ..DialectOptions::default()
        }
    }

    /// The number format of a file with this delimiter.
    pub(super) fn number_format(&self, delimiter: u8) -> NumberFormat {
        let decimals = match (self.decimal, self.thousands) {
            (Some(b','), _) | (None, Some(b'.')) => DecimalSeparator::Comma,
            (None, None | Some(b' ' | b'\'')) if delimiter != b',' => DecimalSeparator::Inferred,
            _ => DecimalSeparator::Point,
        };
        NumberFormat { decimals, thousands: self.thousands, keeps_markers: self.has_old_nodes }
    }

    pub(super) fn marks(&self) -> Punctuation {
        Punctuation { quote: self.quote, delimiter: self.delimiter }
    }
}

/// The compression of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Compression {
    None,
    Gzip,
    Bzip2,
    Xz,
    Zstd,
}

impl Compression {
    /// The compression that a file's extension indicates.
    pub(super) fn of_name(path: &str) -> Compression {
        let extensions = [
            (".gz", Compression::Gzip),
            (".bz2", Compression::Bzip2),
            (".xz", Compression::Xz),
            (".zst", Compression::Zstd),
        ];
        let path = path.to_ascii_lowercase();
        extensions
            .iter()
            .find(|(extension, _)| path.ends_with(extension))
            .map_or(Compression::None, |(_, compression)| *compression)
    }

    pub(super) fn of(file_type: FileCompressionType) -> Compression {
        match file_type {
            FileCompressionType::GZIP => Compression::Gzip,
            FileCompressionType::BZIP2 => Compression::Bzip2,
            FileCompressionType::XZ => Compression::Xz,
            FileCompressionType::ZSTD => Compression::Zstd,
            _ => Compression::None,
        }
    }

    pub(super) fn file_type(self) -> FileCompressionType {
        match self {
            Compression::None => FileCompressionType::UNCOMPRESSED,
            Compression::Gzip => FileCompressionType::GZIP,
            Compression::Bzip2 => FileCompressionType::BZIP2,
            Compression::Xz => FileCompressionType::XZ,
            Compression::Zstd => FileCompressionType::ZSTD,
        }
    }

    pub(super) fn is_none(self) -> bool {
        self == Compression::None
    }
}
