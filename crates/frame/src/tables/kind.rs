//! The formats of tables, and the extensions of their files.

use std::fmt;

use datafusion::datasource::file_format::file_compression_type::FileCompressionType;

/// A file format of tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TableFormat {
    /// Fields separated by commas. Fields with commas, quotes or newlines are in quotes.
    Csv,
    /// Like CSV, but separated by tabs.
    Tsv,
    /// JSON: one object per line, or an array of objects.
    Json,
    /// Apache Parquet.
    Parquet,
    /// Apache Avro's object container.
    Avro,
    /// Arrow IPC, as a file or a stream; also called Feather.
    Arrow,
}

impl TableFormat {
    /// All formats.
    pub const ALL: [TableFormat; 6] = [
        TableFormat::Csv,
        TableFormat::Tsv,
        TableFormat::Json,
        TableFormat::Parquet,
        TableFormat::Avro,
        TableFormat::Arrow,
    ];

    /// The name of the format in options.
    pub fn name(self) -> &'static str {
        match self {
            TableFormat::Csv => "csv",
            TableFormat::Tsv => "tsv",
            TableFormat::Json => "json",
            TableFormat::Parquet => "parquet",
            TableFormat::Avro => "avro",
            TableFormat::Arrow => "arrow",
        }
    }

    pub(in crate::frame) fn of_extension(extension: &str) -> Option<TableFormat> {
        Some(match extension.to_ascii_lowercase().as_str() {
            "csv" => TableFormat::Csv,
            "tsv" => TableFormat::Tsv,
            "json" | "jsonl" | "ndjson" => TableFormat::Json,
            "parquet" => TableFormat::Parquet,
            "avro" => TableFormat::Avro,
            "arrow" | "feather" => TableFormat::Arrow,
            _ => return None,
        })
    }

    /// True for text formats, whose files may be compressed as a whole.
    pub(super) fn may_be_compressed(self) -> bool {
        matches!(self, TableFormat::Csv | TableFormat::Tsv | TableFormat::Json)
    }
}

impl fmt::Display for TableFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The format and compression that a file's name tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::frame) struct FileKind {
    pub(super) format: TableFormat,
    pub(super) compression: FileCompressionType,
    /// The extension as it is written, with that of the compression.
    pub(super) extension: String,
}

impl FileKind {
    /// Parses a file's name; `None` for an unknown extension.
    pub(in crate::frame) fn of(name: &str) -> Option<FileKind> {
        let (stem, compression) = without_compression(name);
        let (_, extension) = stem.rsplit_once('.')?;
        let format = TableFormat::of_extension(extension)?;
        let start = stem.len() - extension.len() - 1;
        Some(FileKind { format, compression, extension: name[start..].to_owned() })
    }

    pub(in crate::frame) fn format(&self) -> TableFormat {
        self.format
    }

    /// The kind of a file with a given format. Only the compression comes from its name.
    pub(super) fn as_format(name: &str, format: TableFormat) -> FileKind {
        let (stem, compression) = without_compression(name);
        let start = stem.rfind('.').filter(|start| *start > 0).unwrap_or(stem.len());
        FileKind { format, compression, extension: name[start..].to_owned() }
    }
}

/// The name without the extension of a compression, and that compression.
pub(super) fn without_compression(name: &str) -> (&str, FileCompressionType) {
    let plain = (name, FileCompressionType::UNCOMPRESSED);
    let Some((stem, end)) = name.rsplit_once('.') else { return plain };
    match end.to_ascii_lowercase().as_str() {
        "gz" => (stem, FileCompressionType::GZIP),
        "zst" => (stem, FileCompressionType::ZSTD),
        "bz2" => (stem, FileCompressionType::BZIP2),
        "xz" => (stem, FileCompressionType::XZ),
        _ => plain,
    }
}
