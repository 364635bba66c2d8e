//! Options for reading CSV files.

use serde::{Deserialize, Serialize};

use starling_files::csv_parse::{Encoding, Given};
use starling_files::input::Compression;

/// Options for reading CSV files that show their dialect.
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

/// All options for reading CSV files. The first records of each file show what is not set. Tables have options of the
/// same names.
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
    /// The byte between fields. By default it is the first of comma, semicolon, tab and bar that makes a table of the
    /// first records.
    pub delimiter: Option<u8>,
    /// The byte around fields that hold delimiters, quotes or newlines. Within such a field it is written twice.
    pub quote: u8,
    /// The byte that makes the next one in a quoted field plain text.
    pub escape: Option<u8>,
    /// The first byte of lines that are not records.
    pub comment: Option<u8>,
    /// The encoding of the files, by a name such as `windows-1250`. By default it is the one that they show: UTF-8,
    /// UTF-16, or else Windows-1252 with a warning.
    pub encoding: Option<String>,
    /// The byte before the decimals of numbers: a point or a comma. By default it is a point, or a comma if the
    /// delimiter is another byte and the first values of the column leave no doubt. These values also decide if the
    /// column holds numbers.
    pub decimal: Option<u8>,
    /// The byte between the thousands of numbers; none by default.
    pub thousands: Option<u8>,
    /// Strings that stand for no value, besides the empty one. They become `None` in a field that is an `Option`.
    pub null_values: Vec<String>,
    /// If set, a record may be too short, and its missing fields are empty.
    pub truncated_rows: bool,
    /// The treatment of a record that has another number of fields, or does not fit the items' type.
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
    pub(crate) fn given(&self) -> Given {
        let encoding = |name: &String| Encoding::of_name(name).unwrap_or_else(|| Encoding::Other(name.clone()));
        Given {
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

/// The treatment of a row of a table, or a record of a bag, that does not fit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OnBadRow {
    /// The query or the computation of the bag fails, and the error names the row's place.
    #[default]
    Fail,
    /// The row is left out. The metric `bad_rows_skipped` of a table's scan counts such rows. For bags their number is
    /// logged.
    Skip,
}
