//! Converts JSON text in UTF-16, which some Windows programs write, to UTF-8. It must have a byte-order mark.

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use crate::read::utf8::transcode_to_utf8;
use starling_files::csv_parse::Encoding;

/// The encoding of a text that begins with the byte-order mark of UTF-16.
pub(super) fn marked_utf_16(text: &[u8]) -> Option<Encoding> {
    Encoding::of_mark(text).map(|(encoding, _)| encoding).filter(|encoding| *encoding != Encoding::Utf8)
}

/// Converts a stream of a whole JSON text to UTF-8.
pub(super) fn json_in_utf8(mut chunks: BoxStream<'static, Result<Bytes>>) -> BoxStream<'static, Result<Bytes>> {
    let text = async move {
        let mut first = Bytes::new();
        while first.len() < 2 {
            let Some(next) = chunks.try_next().await? else { break };
            first = if first.is_empty() { next } else { [&first[..], &next[..]].concat().into() };
        }
        let encoding = marked_utf_16(&first);
        let all = stream::iter([Ok(first)]).chain(chunks).boxed();
        Ok::<_, DataFusionError>(transcode_to_utf8(encoding.and_then(|encoding| encoding.transcoder()), all))
    };
    stream::once(text).try_flatten().boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn utf_16_does_not_depend_on_chunk_size() {
        let text = "{\"town\": \"Łódź\"}\n{\"town\": \"東京\"}\n";
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(to_bytes).collect();
            for chunk_size in [1, 3, 1000] {
                let chunks: Vec<_> = bytes.chunks(chunk_size).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
                let converted = json_in_utf8(stream::iter(chunks).boxed()).map_ok(|chunk| chunk.to_vec());
                let converted: Vec<Vec<u8>> = converted.try_collect().await.unwrap();
                assert_eq!(String::from_utf8(converted.concat()).unwrap(), text, "by {chunk_size}");
            }
        }
    }

    #[tokio::test]
    async fn text_in_utf_8_stays_as_it_is() {
        for text in ["", "7", "{\"town\": \"Łódź\"}\n", "\u{feff}{}"] {
            let chunks: Vec<_> = text.as_bytes().chunks(1).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
            let converted = json_in_utf8(stream::iter(chunks).boxed()).map_ok(|chunk| chunk.to_vec());
            let converted: Vec<Vec<u8>> = converted.try_collect().await.unwrap();
            assert_eq!(String::from_utf8(converted.concat()).unwrap(), text);
        }
    }
}
