//! The file formats of tables.

use std::fmt;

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

    #[doc(hidden)]
    pub fn of_extension(extension: &str) -> Option<TableFormat> {
        Some(match extension.to_ascii_lowercase().as_str() {
            "csv" => TableFormat::Csv,
            "tsv" => TableFormat::Tsv,
            "json" | "jsonl" | "ndjson" => TableFormat::Json,
            "parquet" | "parq" | "pq" => TableFormat::Parquet,
            "avro" => TableFormat::Avro,
            "arrow" | "feather" | "ipc" => TableFormat::Arrow,
            _ => return None,
        })
    }

    /// True for text formats, whose files may be compressed as a whole.
    #[doc(hidden)]
    pub fn may_be_compressed(self) -> bool {
        matches!(self, TableFormat::Csv | TableFormat::Tsv | TableFormat::Json)
    }
}

impl fmt::Display for TableFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
