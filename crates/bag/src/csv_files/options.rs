//! Options for reading CSV files.

use serde::{Deserialize, Serialize};

use starling_files::csv_parse::{DialectOptions, Encoding};
use starling_files::input::Compression;

/// Basic options for reading CSV files. The dialect is detected.
#[derive(Clone, Debug)]
pub struct CsvOptions {
    /// The size of a block in bytes, at least 1 KiB and by default 16 MiB. Each block is one task.
    pub block_bytes: u64,
    /// If set, files may lack columns of the row's type, which then get its defaults. Later files may also lack columns
    /// of the first one, which are then empty. By default a missing column is an error, since a misspelt name would
    /// give an empty column. Aliases of fields count as columns, too, so a type with `#[serde(alias = "..")]` needs
    /// this option.
    pub missing_columns: bool,
}

impl Default for CsvOptions {
    fn default() -> CsvOptions {
        CsvOptions { block_bytes: 16 << 20, missing_columns: false }
    }
}

/// All options for reading CSV files. Unset options are detected from the first records of each file. Tables have
/// options of the same names.
#[derive(Clone, Debug)]
pub struct CsvFileOptions {
    /// As [`CsvOptions::block_bytes`].
    pub block_bytes: u64,
    /// As [`CsvOptions::missing_columns`].
    pub missing_columns: bool,
    /// The compression of the files. By default it depends on their names.
    pub compression: Compression,
    /// True if the first record of each file holds the column names. Otherwise columns are named `column_1` and so on.
    pub has_header: bool,
    /// The field delimiter. By default it is the first of comma, semicolon, tab and pipe that splits the first records
    /// consistently.
    pub delimiter: Option<u8>,
    /// The quote character. Within a quoted field it is escaped by doubling.
    pub quote: u8,
    /// The escape character within quoted fields.
    pub escape: Option<u8>,
    /// The comment character. Lines that start with it are ignored.
    pub comment: Option<u8>,
    /// The encoding of the files, such as `windows-1250`. The default is UTF-8. A byte-order mark overrides both.
    pub encoding: Option<String>,
    /// The decimal separator: a point or a comma. The default is a point, or a comma if the delimiter is not a comma
    /// and the column's first values are unambiguous. Those values also determine whether the column is numeric.
    pub decimal: Option<u8>,
    /// The thousands separator; none by default.
    pub thousands: Option<u8>,
    /// Strings that mean null, besides the empty string. They become `None` in an `Option` field.
    pub null_values: Vec<String>,
    /// If set, a record may be too short, and its missing fields are empty.
    pub truncated_rows: bool,
    /// How to handle a record that has the wrong number of fields or cannot be deserialized. Text in a wrong
    /// encoding is always an error.
    pub on_bad_row: OnBadRow,
}

impl Default for CsvFileOptions {
    fn default() -> CsvFileOptions {
        CsvOptions::default().into()
    }
}

impl From<CsvOptions> for CsvFileOptions {
    fn from(options: CsvOptions) -> CsvFileOptions {
        let CsvOptions { block_bytes, missing_columns } = options;
        CsvFileOptions {
            block_bytes,
            missing_columns,
            compression: Compression::ByName,
            has_header: true,
            delimiter: None,
            quote: b'"',
            escape: None,
            comment: None,
            encoding: None,
            decimal: None,
            thousands: None,
            null_values: Vec::new(),
            truncated_rows: false,
            on_bad_row: OnBadRow::Fail,
        }
    }
}

impl CsvFileOptions {
    /// The options for the dialect of the files. An unknown encoding becomes an error when a file is inspected.
    pub(crate) fn dialect_options(&self) -> DialectOptions {
        let encoding = |name: &String| Encoding::of_name(name).unwrap_or_else(|| Encoding::Other(name.clone()));
        DialectOptions {
            encoding: self.encoding.as_ref().map(encoding),
            delimiter: self.delimiter,
            quote: self.quote,
            escape: self.escape,
            comment: self.comment,
            has_header: self.has_header,
            decimal: self.decimal,
            thousands: self.thousands,
            null_values: self.null_values.clone(),
            truncated_rows: self.truncated_rows,
            skips_bad_rows: self.on_bad_row == OnBadRow::Skip,
        }
    }
}

/// How to handle a malformed row of a table or record of a bag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OnBadRow {
    /// Fails the query or computation. The error names the row's location.
    #[default]
    Fail,
    /// The row is skipped. The metric `bad_rows_skipped` of a table's scan counts such rows. For bags their number is
    /// logged.
    Skip,
}
