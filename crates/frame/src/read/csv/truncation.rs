//! Finds the fault of a CSV file for `on_bad_file`. A malformed record within a file is no fault of the file.

use bytes::{Buf, Bytes};
use datafusion::error::Result;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use starling_files::csv_parse::{Dialect, NextRecord, RecordBuffer, SNIFF_BYTES, count_fields_trimmed, is_blank};

use super::options::Format;
use crate::read::utf8::transcode_to_utf8;

/// The options that determine where the records of a file end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CsvSyntax(Format);

impl CsvSyntax {
    pub(super) fn of(format: &Format) -> CsvSyntax {
        CsvSyntax(format.clone())
    }

    /// The reason why a file is truncated: it ends within a quoted field, or in a short record without a line end.
    /// `bytes` are the decompressed ones.
    pub(crate) async fn find_fault(
        &self,
        path: &str,
        mut bytes: BoxStream<'static, Result<Bytes>>,
    ) -> Result<Option<String>> {
        let (mut first, mut is_whole) = (Vec::new(), false);
        while !is_whole && (first.len() as u64) < SNIFF_BYTES {
            match bytes.try_next().await? {
                Some(chunk) => first.extend_from_slice(&chunk),
                None => is_whole = true,
            }
        }
        let rest = if is_whole { stream::empty().boxed() } else { bytes };
        let sniffed = &first[..first.len().min(SNIFF_BYTES as usize)];
        let Ok((dialect, _)) = Dialect::sniff(path, sniffed, is_whole, &self.0.dialect_options()) else {
            // That is the table's error. But corrupt compressed data looks the same until its checksum fails.
            rest.try_for_each(|_| async { Ok(()) }).await?;
            return Ok(None);
        };
        let all = stream::iter([Ok(Bytes::from(first))]).chain(rest).boxed();
        self.check_last_record(&dialect, transcode_to_utf8(dialect.encoding.transcoder(), all)).await
    }

    async fn check_last_record(
        &self,
        dialect: &Dialect,
        mut text: BoxStream<'static, Result<Bytes>>,
    ) -> Result<Option<String>> {
        // The header is read as a record, since it has the number of fields.
        let mut records = RecordBuffer::new(dialect, false, &[], 0, Vec::new());
        let (mut chunk, mut expected, mut is_last_cut) = (Bytes::new(), None, false);
        loop {
            match records.advance::<false>() {
                NextRecord::Record { bytes, fields } => {
                    let record = &records.text()[bytes];
                    let delimiter = dialect.marks.delimiter;
                    let expected = *expected.get_or_insert_with(|| count_fields_trimmed(record, fields, 1, delimiter));
                    is_last_cut =
                        fields < expected && !matches!(record.last(), Some(b'\n' | b'\r')) && !is_blank(record);
                }
                NextRecord::More => {
                    while chunk.is_empty()
                        && let Some(next) = text.try_next().await?
                    {
                        chunk = next;
                    }
                    let room = records.room();
                    let nbytes = chunk.len().min(room.len());
                    chunk.copy_to_slice(&mut room[..nbytes]);
                    records.filled(nbytes);
                }
                NextRecord::Unclosed(_) => return Ok(Some("it ends within a quoted field".to_owned())),
                NextRecord::Done if is_last_cut && !self.0.truncated_rows => {
                    return Ok(Some("it ends within a record, which has too few fields and no line end".to_owned()));
                }
                NextRecord::Done => return Ok(None),
            }
        }
    }
}
