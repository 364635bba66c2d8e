//! Detects the format and compression of a file from its extension.

use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use starling_frame_common::TableFormat;

/// The format and compression of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileKind {
    pub(super) format: TableFormat,
    pub(super) compression: FileCompressionType,
    /// The extension as it is written, with that of the compression.
    pub(super) extension: String,
}

impl FileKind {
    /// Parses a file's name; `None` for an unknown extension.
    pub(crate) fn of(name: &str) -> Option<FileKind> {
        let (stem, compression) = without_compression(name);
        let (_, extension) = stem.rsplit_once('.')?;
        let format = TableFormat::of_extension(extension)?;
        let start = stem.len() - extension.len() - 1;
        Some(FileKind { format, compression, extension: name[start..].to_owned() })
    }

    pub(crate) fn format(&self) -> TableFormat {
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
