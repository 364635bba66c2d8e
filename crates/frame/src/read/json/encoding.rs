//! Converts JSON text in UTF-16, which some Windows programs write, to UTF-8.

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use crate::read::utf8::transcode_to_utf8;
use starling_files::csv_parse::Encoding;

/// Detects UTF-16 from the first bytes of a JSON text; `None` for UTF-8. Without a byte-order mark it relies on the
/// first character being ASCII, so that one of its two bytes is zero.
pub(super) fn utf_16_name(text: &[u8]) -> Option<&'static str> {
    match text {
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => Some("utf-16le"),
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => Some("utf-16be"),
        _ => None,
    }
}

/// Converts a stream of a whole JSON text to UTF-8.
pub(super) fn json_in_utf8(mut chunks: BoxStream<'static, Result<Bytes>>) -> BoxStream<'static, Result<Bytes>> {
    let text = async move {
        let mut first = Bytes::new();
        while first.len() < 2 {
            let Some(next) = chunks.try_next().await? else { break };
            first = if first.is_empty() { next } else { [&first[..], &next[..]].concat().into() };
        }
        let encoding = utf_16_name(&first).and_then(Encoding::of_name);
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
            for bom in ["", "\u{feff}"] {
                let bytes: Vec<u8> = format!("{bom}{text}").encode_utf16().flat_map(to_bytes).collect();
                for chunk_size in [1, 3, 1000] {
                    let chunks: Vec<_> =
                        bytes.chunks(chunk_size).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
                    let converted = json_in_utf8(stream::iter(chunks).boxed()).map_ok(|chunk| chunk.to_vec());
                    let converted: Vec<Vec<u8>> = converted.try_collect().await.unwrap();
                    assert_eq!(String::from_utf8(converted.concat()).unwrap(), text, "{bom:?} by {chunk_size}");
                }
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
