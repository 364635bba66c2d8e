//! Decompression of table files, with the same decoders as bags. DataFusion's own decoders stop after the first member
//! of a multi-member stream, and fail on padding and large windows.

use std::io::{self, BufReader, Read};

use bytes::Bytes;
use datafusion::common::parsers::CompressionTypeVariant;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::error::{DataFusionError, Result};
use futures::StreamExt;
use futures::stream::BoxStream;

use starling_files::input::{self, Compression, ReadError};

fn compression_of(file_type: FileCompressionType) -> Compression {
    match file_type.get_variant() {
        CompressionTypeVariant::GZIP => Compression::Gzip,
        CompressionTypeVariant::BZIP2 => Compression::Bzip2,
        CompressionTypeVariant::XZ => Compression::Xz,
        CompressionTypeVariant::ZSTD => Compression::Zstd,
        CompressionTypeVariant::UNCOMPRESSED => Compression::None,
    }
}

fn to_datafusion_error(error: ReadError) -> DataFusionError {
    DataFusionError::External(error.into())
}

/// Decompresses `input`, the file at `path`. Errors are [`ReadError`]s with that path.
pub(crate) fn decompress_reader(
    file_type: FileCompressionType,
    path: &str,
    input: impl Read + Send + 'static,
) -> Result<Box<dyn Read + Send>> {
    let compression = compression_of(file_type);
    let input = compression.unpack(BufReader::with_capacity(1 << 18, input)).map_err(to_datafusion_error)?;
    Ok(Box::new(PathAnnotatedReader { compression, path: path.to_owned(), input }))
}

struct PathAnnotatedReader {
    compression: Compression,
    path: String,
    input: Box<dyn Read + Send>,
}

impl Read for PathAnnotatedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.input.read(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::Interrupted => error,
            _ => io::Error::other(self.compression.io_error(&self.path, error)),
        })
    }
}

/// The error for a file that cannot be decompressed.
pub(crate) fn decompression_error(file_type: FileCompressionType, path: &str, source: io::Error) -> DataFusionError {
    to_datafusion_error(compression_of(file_type).io_error(path, source))
}

/// Decompresses the bytes of the file at `path`.
pub(crate) fn decompress_stream(
    file_type: FileCompressionType,
    path: String,
    bytes: BoxStream<'static, Result<Bytes>>,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    if !file_type.is_compressed() {
        return Ok(bytes);
    }
    let decompressed = input::unpacked(compression_of(file_type), bytes).map_err(to_datafusion_error)?;
    let with_path = move |decompressed: Result<Bytes>| {
        decompressed.map_err(|error| match error {
            DataFusionError::IoError(source) => decompression_error(file_type, &path, source),
            other => other,
        })
    };
    Ok(decompressed.map(with_path).boxed())
}
