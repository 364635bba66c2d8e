//! Reading bags from files: text, CSV, JSON, XML, Avro and Parquet.

use serde::de::DeserializeOwned;
use starling_client::Cluster;
use starling_runtime::value::Data;

use super::Bag;
use super::plan::BagSource;
pub use super::source::TextErrors;
use super::source::{BadRecordPolicy, Reading, SourceFiles, SourceFormat};
use crate::csv_files::{ColumnProjection, CsvFileOptions, CsvFiles, CsvOptions, OnBadRow};
use crate::stackexchange::Post;
pub use starling_files::Paths;
use starling_files::csv_parse::DialectOptions;
use starling_files::input::Compression;
use starling_files::paths::is_url;

/// The default limit for the length of a line.
const LINE_BYTES_MAX: u64 = 256 << 20;

/// Options for reading text files.
#[derive(Clone, Debug)]
pub struct TextOptions {
    /// The size of a partition in bytes. By default, 0, it is 16 to 64 MiB, depending on the size of all files and the
    /// number of the cluster's threads. A compressed file is one partition, and is streamed.
    pub block_bytes: u64,
    /// The compression of the files. By default it depends on their names.
    pub compression: Compression,
    /// How to handle lines that are not UTF-8.
    pub not_utf8: TextErrors,
    /// The largest length of a line in bytes, by default 256 MiB. A line must fit into memory, so a longer one fails
    /// the computation.
    pub line_bytes_max: u64,
}

impl Default for TextOptions {
    fn default() -> TextOptions {
        TextOptions {
            block_bytes: 0,
            compression: Compression::ByName,
            not_utf8: TextErrors::Fail,
            line_bytes_max: LINE_BYTES_MAX,
        }
    }
}

impl TextOptions {
    fn reading(&self, format: SourceFormat) -> Reading {
        Reading {
            format,
            block_bytes: self.block_bytes,
            compression: self.compression,
            line_bytes_max: self.line_bytes_max,
            on_bad_record: BadRecordPolicy::Fail,
            wanted: None,
        }
    }

    fn text(&self, with_path: bool) -> Reading {
        self.reading(SourceFormat::Text { not_utf8: self.not_utf8, with_path })
    }
}

/// How to handle lines that are invalid JSON, such as truncated ones, or that do not match the item type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JsonErrors {
    /// The computation fails. The error names the file, the line, the column and the problem.
    #[default]
    Fail,
    /// Such lines are skipped, and their number is logged. [`read_json_lines_kept`](Bag::read_json_lines_kept) makes
    /// items of them instead.
    Skip,
}

impl JsonErrors {
    fn on_bad_record(self) -> BadRecordPolicy {
        match self {
            JsonErrors::Fail => BadRecordPolicy::Fail,
            JsonErrors::Skip => BadRecordPolicy::Skip,
        }
    }
}

/// Options for reading files of JSON lines.
#[derive(Clone, Debug)]
pub struct JsonOptions {
    /// The size of a partition in bytes. By default, 0, it is 16 to 64 MiB, depending on the size of all files and the
    /// number of the cluster's threads. A compressed file is one partition, and is streamed.
    pub block_bytes: u64,
    /// The compression of the files. By default it depends on their names.
    pub compression: Compression,
    /// How to handle bad lines.
    pub errors: JsonErrors,
    /// The largest length of a line in bytes, by default 256 MiB. A line must fit into memory, so a longer one fails
    /// the computation.
    pub line_bytes_max: u64,
}

impl Default for JsonOptions {
    fn default() -> JsonOptions {
        let TextOptions { block_bytes, compression, line_bytes_max, .. } = TextOptions::default();
        JsonOptions { block_bytes, compression, errors: JsonErrors::Fail, line_bytes_max }
    }
}

impl JsonOptions {
    fn reading(self, on_bad_record: BadRecordPolicy) -> Reading {
        let JsonOptions { block_bytes, compression, line_bytes_max, .. } = self;
        let text = TextOptions { block_bytes, compression, line_bytes_max, ..TextOptions::default() };
        Reading { on_bad_record, ..text.reading(SourceFormat::JsonLines) }
    }
}

fn wanted<T: DeserializeOwned>() -> Option<Vec<String>> {
    match ColumnProjection::of::<T>() {
        ColumnProjection::All => None,
        ColumnProjection::Named(names) => Some(names.iter().map(|name| (*name).to_owned()).collect()),
    }
}

impl<T> Bag<T> {
    fn from_files(cluster: &Cluster, paths: Paths, reading: Reading) -> Bag<T> {
        Bag::from_source(cluster, BagSource::Files(SourceFiles::new(paths, reading)))
    }
}

impl Bag<String> {
    /// The lines of text files, which must be UTF-8. A line ends with `\n` or `\r\n`, which are not part of the item.
    /// Files named `.gz`, `.zst`, `.bz2` or `.xz` are decompressed.
    ///
    /// ```no_run
    /// # use starling_bag::Bag;
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_bag::BagError> {
    /// let lines = Bag::read_text(&cluster, ["logs/*.txt", "logs/old/*.txt.gz"]).count().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn read_text(cluster: &Cluster, paths: impl Into<Paths>) -> Bag<String> {
        Bag::read_text_with(cluster, paths, TextOptions::default())
    }

    /// As [`read_text`](Bag::read_text), with options.
    pub fn read_text_with(cluster: &Cluster, paths: impl Into<Paths>, options: TextOptions) -> Bag<String> {
        Bag::from_files(cluster, paths.into(), options.text(false))
    }

    /// As [`read_text`](Bag::read_text), with partitions of about `block_bytes` bytes.
    pub fn read_text_in_blocks(cluster: &Cluster, paths: impl Into<Paths>, block_bytes: u64) -> Bag<String> {
        Bag::read_text_with(cluster, paths, TextOptions { block_bytes, ..TextOptions::default() })
    }
}

impl Bag<(String, String)> {
    /// The lines of text files, each with its file's path or URL.
    pub fn read_text_and_paths(
        cluster: &Cluster,
        paths: impl Into<Paths>,
        options: TextOptions,
    ) -> Bag<(String, String)> {
        Bag::from_files(cluster, paths.into(), options.text(true))
    }
}

impl CsvFiles {
    /// A bag of the records. `T` is a struct with a field for each column that it needs. Use `#[serde(rename = "..")]`
    /// where the names differ. Other columns are not parsed.
    pub fn records<T: DeserializeOwned>(&self) -> Bag<T> {
        Bag::from_source(self.cluster(), BagSource::Csv { files: self.clone(), wanted: ColumnProjection::of::<T>() })
    }
}

impl<T: Data> Bag<T> {
    /// The records of CSV files. For several queries of the same files make a [`CsvFiles`] once.
    ///
    /// Files are split into blocks. Compressed files (`.gz`, `.zst`, `.bz2`, `.xz`) and URLs are streamed, one
    /// partition each.
    ///
    /// As for tables, the dialect is detected from a file's first records: the delimiter (comma, semicolon, tab, pipe,
    /// or the one in a first line such as `sep=;`), and a title above the header. Duplicate column names
    /// get a suffix (`phone`, `phone_1`). Use [`read_csv_with`](Bag::read_csv_with) to override detection.
    ///
    /// Whitespace around column names is ignored when matching fields of `T`. Values are not trimmed, so a number with
    /// surrounding spaces fails to parse.
    pub fn read_csv(cluster: &Cluster, pattern: &str, options: CsvOptions) -> Bag<T> {
        Bag::read_csv_with(cluster, pattern, options.into())
    }

    /// As [`read_csv`](Bag::read_csv), with the same options as for tables:
    ///
    /// | option | value | default |
    /// |---|---|---|
    /// | `has_header` | true if the first record holds the column names; otherwise they are `column_1` and so on | `true` |
    /// | `delimiter` | the byte between fields | detected |
    /// | `quote` | the quote character | `"` |
    /// | `escape` | the escape character within quoted fields | detected, if it is a backslash |
    /// | `comment` | the comment character | none |
    /// | `encoding` | a name such as `windows-1250`; a byte-order mark overrides it | UTF-8 |
    /// | `decimal`, `thousands` | the decimal and thousands separators | a point, or detected; none |
    /// | `null_values` | strings that mean null, besides the empty string | none |
    /// | `truncated_rows` | true if a record may be too short; its missing fields are then empty | `false` |
    /// | `on_bad_row` | whether a malformed record fails the computation or is skipped | it fails |
    /// | `missing_columns` | true if files may lack columns of `T` | `false` |
    /// | `compression` | the compression of the files | by their names |
    /// | `block_bytes` | the size of a partition in bytes | 16 MiB |
    ///
    /// ```no_run
    /// # use starling_bag::Bag;
    /// # use starling_bag::csv_files::CsvFileOptions;
    /// # #[derive(Clone, serde::Serialize, serde::Deserialize)]
    /// # struct Price { article: String, price: Option<f64> }
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_bag::BagError> {
    /// let null_values = vec!["N/A".to_owned(), "-".to_owned()];
    /// let options = CsvFileOptions { delimiter: Some(b';'), null_values, ..CsvFileOptions::default() };
    /// let prices = Bag::<Price>::read_csv_with(&cluster, "prices/*.csv", options).collect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn read_csv_with(cluster: &Cluster, pattern: &str, options: CsvFileOptions) -> Bag<T> {
        if options.compression.of(pattern) == Compression::None && !is_url(pattern) {
            return CsvFiles::with_options(cluster, pattern, options).records();
        }
        let (missing_columns, dialect_options) = (options.missing_columns, options.dialect_options());
        let format = match dialect_options == DialectOptions::default() {
            true => SourceFormat::Csv { missing_columns },
            false => SourceFormat::CsvAs { missing_columns, given: dialect_options },
        };
        let on_bad_record =
            if options.on_bad_row == OnBadRow::Skip { BadRecordPolicy::Skip } else { BadRecordPolicy::Fail };
        let text = TextOptions { compression: options.compression, ..TextOptions::default() };
        let reading = Reading { wanted: wanted::<T>(), on_bad_record, ..text.reading(format) };
        Bag::from_files(cluster, pattern.into(), reading)
    }

    /// Reads JSON Lines files. Empty lines and fields that `T` lacks are ignored.
    ///
    /// A line that is not valid JSON or not a `T` fails the computation, or is skipped, depending on `options.errors`.
    /// Without a closure before it, `count` counts all lines with valid JSON, also those that are not a `T`.
    /// [`Json`](super::Json) takes any value.
    ///
    /// ```no_run
    /// # use starling_bag::Bag;
    /// # use starling_bag::{JsonErrors, JsonOptions};
    /// # #[derive(Clone, serde::Serialize, serde::Deserialize)]
    /// # struct Account { id: u64, balance: i64 }
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_bag::BagError> {
    /// let options = JsonOptions { errors: JsonErrors::Skip, ..JsonOptions::default() };
    /// let accounts = Bag::<Account>::read_json_lines(&cluster, "accounts/*.jsonl.gz", options).collect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn read_json_lines(cluster: &Cluster, paths: impl Into<Paths>, options: JsonOptions) -> Bag<T> {
        let on_bad_record = options.errors.on_bad_record();
        Bag::from_files(cluster, paths.into(), options.reading(on_bad_record))
    }

    /// The items of files that are one JSON array each. A file is one partition, and is streamed.
    ///
    /// An item that is not valid JSON or not a `T` fails the computation with its file and line, or is skipped,
    /// depending on `options.errors`. If the item's brackets or quotes do not match, the next item cannot be found, and
    /// the computation always fails. An item may have at most `options.line_bytes_max` bytes.
    ///
    /// ```no_run
    /// # use starling_bag::Bag;
    /// # use starling_bag::{JsonErrors, JsonOptions};
    /// # #[derive(Clone, serde::Serialize, serde::Deserialize)]
    /// # struct Account { id: u64, balance: i64 }
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_bag::BagError> {
    /// let options = JsonOptions { errors: JsonErrors::Skip, ..JsonOptions::default() };
    /// let accounts = Bag::<Account>::read_json_array(&cluster, "accounts.json", options).collect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn read_json_array(cluster: &Cluster, paths: impl Into<Paths>, options: JsonOptions) -> Bag<T> {
        let on_bad_record = options.errors.on_bad_record();
        let reading = Reading { format: SourceFormat::JsonArray, ..options.reading(on_bad_record) };
        Bag::from_files(cluster, paths.into(), reading)
    }

    /// The elements of XML files with one `<row .../>` a line and all fields in attributes, such as the dumps of Stack
    /// Exchange. Entities are resolved. Attributes that `T` lacks are ignored. Use an `Option` for attributes that may
    /// be absent.
    pub fn read_xml_rows(cluster: &Cluster, paths: impl Into<Paths>, options: TextOptions) -> Bag<T> {
        let format = SourceFormat::XmlRows { element: "row".to_owned() };
        Bag::from_files(cluster, paths.into(), Reading { wanted: wanted::<T>(), ..options.reading(format) })
    }

    /// The records of Avro files. A file is one partition, and is streamed. Fields that `T` lacks are ignored. Dates
    /// and times are numbers in the file's unit, and decimals are bytes. Needs the feature `avro`.
    pub fn read_avro(cluster: &Cluster, paths: impl Into<Paths>) -> Bag<T> {
        Bag::from_binary_files(cluster, paths.into(), SourceFormat::Avro)
    }

    /// The records of Parquet files. A row group is one partition. Columns that `T` lacks are not read. Dates and times
    /// are numbers in the file's unit. Decimals are strings or numbers, as `T` asks. Needs the feature `parquet`.
    ///
    /// For arithmetic-heavy work, a data frame is faster.
    pub fn read_parquet(cluster: &Cluster, paths: impl Into<Paths>) -> Bag<T> {
        Bag::from_binary_files(cluster, paths.into(), SourceFormat::Parquet)
    }

    fn from_binary_files(cluster: &Cluster, paths: Paths, format: SourceFormat) -> Bag<T> {
        let options = TextOptions { compression: Compression::None, ..TextOptions::default() };
        Bag::from_files(cluster, paths, Reading { wanted: wanted::<T>(), ..options.reading(format) })
    }
}

impl<T: Data> Bag<Result<T, String>> {
    /// As [`read_json_lines`](Bag::read_json_lines), but a line that is not valid JSON or not a `T` becomes an `Err`.
    /// Its text names the file, the byte at which the line starts, the column and the problem. `options.errors` has no
    /// effect.
    pub fn read_json_lines_kept(
        cluster: &Cluster,
        paths: impl Into<Paths>,
        options: JsonOptions,
    ) -> Bag<Result<T, String>> {
        Bag::from_files(cluster, paths.into(), options.reading(BadRecordPolicy::Keep))
    }
}

impl Bag<Post> {
    /// The posts of a Stack Exchange site, from `Posts.xml` of its dump.
    pub fn read_posts_xml(cluster: &Cluster, paths: impl Into<Paths>) -> Bag<Post> {
        Bag::read_xml_rows(cluster, paths, TextOptions::default())
    }
}
