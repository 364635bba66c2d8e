//! Detects the record layout of JSON files from their first bytes. Only newline-delimited files can be split.

use std::sync::Arc;

use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::error::{DataFusionError, Result};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStore};
use serde::de::IgnoredAny;

use super::encoding::marked_utf_16;
use super::records::RecordLayout;
use crate::read::decompress::decompress_stream;
use starling_bag::csv_files::BYTE_ORDER_MARK;

/// The number of files that are sampled. If another file has a different layout, reading it fails.
const FILES_MAX: usize = 16;
const FILE_CONCURRENCY: usize = 8;

/// The number of bytes sampled from an uncompressed and a compressed file. Most lines are shorter, and so are the
/// blocks of all compression formats.
const SAMPLE_BYTES: u64 = 64 << 10;
const COMPRESSED_SAMPLE_BYTES: u64 = 8 << 20;

/// The common layout of the files, or [`RecordLayout::Either`] if they differ.
pub(super) async fn layout_of(
    store: &Arc<dyn ObjectStore>,
    files: &[ObjectMeta],
    compression: FileCompressionType,
) -> Result<RecordLayout> {
    let files = files.iter().filter(|file| file.size > 0).take(FILES_MAX);
    let samples: Vec<_> =
        files.map(|file| detect_layout(Arc::clone(store), file.clone(), compression).boxed()).collect();
    let layouts: Vec<Option<RecordLayout>> = stream::iter(samples).buffered(FILE_CONCURRENCY).try_collect().await?;
    let mut layouts = layouts.into_iter().flatten();
    let first = layouts.next().unwrap_or(RecordLayout::Lines);
    Ok(if layouts.all(|layout| layout == first) { first } else { RecordLayout::Either })
}

async fn detect_layout(
    store: Arc<dyn ObjectStore>,
    file: ObjectMeta,
    compression: FileCompressionType,
) -> Result<Option<RecordLayout>> {
    let nbytes = if compression.is_compressed() { COMPRESSED_SAMPLE_BYTES } else { SAMPLE_BYTES };
    let prefix_range = 0..file.size.min(nbytes);
    let bytes = store.get_ranges(&file.location, std::slice::from_ref(&prefix_range)).await?;
    let bytes = stream::iter(bytes.into_iter().map(Ok::<_, DataFusionError>)).boxed();
    let mut chunks = decompress_stream(compression, file.location.to_string(), bytes)?;
    let mut text = Vec::new();
    // The sample is truncated, so ignore errors. The scan will report a corrupt file.
    while let Ok(Some(chunk)) = chunks.try_next().await {
        text.extend_from_slice(&chunk);
    }
    Ok(layout_of_prefix(&text))
}

/// The layout of a file that begins with this text; `None` for an empty one.
fn layout_of_prefix(text: &[u8]) -> Option<RecordLayout> {
    if marked_utf_16(text).is_some() {
        // Only whole files are converted to UTF-8.
        return Some(RecordLayout::Either);
    }
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text).trim_ascii_start();
    if *text.first()? == b'[' {
        return Some(RecordLayout::Array);
    }
    let line = memchr::memchr(b'\n', text).and_then(|end| text.get(..end));
    let mut values = serde_json::Deserializer::from_slice(line.unwrap_or_default()).into_iter::<IgnoredAny>();
    let is_multiline = matches!(values.next(), Some(Err(error)) if error.is_eof());
    Some(if is_multiline { RecordLayout::Either } else { RecordLayout::Lines })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_detected_from_the_first_bytes() {
        let layouts = [
            ("{\"n\": 1}\n{\"n\": 2}", Some(RecordLayout::Lines)),
            ("\u{feff}\n {\"n\": 1}\n", Some(RecordLayout::Lines)),
            ("{\"n\": ", Some(RecordLayout::Lines)),
            ("{\"n\" 1}\n{\"n\": 2}\n", Some(RecordLayout::Lines)),
            ("\u{feff} [\n{\"n\": 1}]", Some(RecordLayout::Array)),
            ("[]", Some(RecordLayout::Array)),
            ("{\n  \"n\": 1\n}\n{", Some(RecordLayout::Either)),
            (" \n", None),
            ("", None),
        ];
        for (text, layout) in layouts {
            assert_eq!(layout_of_prefix(text.as_bytes()), layout, "{text:?}");
        }
        for utf_16 in [b"\xff\xfe{\0", b"\xfe\xff\0["] {
            assert_eq!(layout_of_prefix(utf_16), Some(RecordLayout::Either));
        }
    }
}
