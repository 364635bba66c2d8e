//! Converts streamed files to UTF-8.

use bytes::Bytes;
use datafusion::error::Result;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use starling_files::csv_parse::Transcoder;

/// Converts the bytes of a file with `transcoder`. Without one they are in UTF-8 already.
pub(crate) fn transcode_to_utf8(
    transcoder: Option<Transcoder>,
    bytes: BoxStream<'static, Result<Bytes>>,
) -> BoxStream<'static, Result<Bytes>> {
    let Some(transcoder) = transcoder else { return bytes };
    let texts = stream::try_unfold(Some((bytes, transcoder)), |state| async move {
        let Some((mut bytes, mut transcoder)) = state else { return Ok(None) };
        let chunk = bytes.try_next().await?;
        let mut text = Vec::new();
        transcoder.push(chunk.as_deref().unwrap_or_default(), chunk.is_none(), &mut text);
        let state = chunk.is_some().then_some((bytes, transcoder));
        Ok(Some((Bytes::from(text), state)))
    });
    texts.boxed()
}
