//! Streaming reader for files that hold one JSON array.

use std::io::{self, Read};

use starling_runtime::executor::Cancellation;
use starling_runtime::task::items::{Content, RawSink, Record, RecordPosition, Stop};

use super::read::{FeedError, SkippedRecords};
use super::{BadRecordPolicy, FileRange};
use crate::csv_files::BYTE_ORDER_MARK;
use starling_files::input::{ItemEnd, ItemScan};

const ERROR_HINT: &str = "; correct the item, or set JsonOptions::errors to JsonErrors::Skip to leave such items out";

/// The number of bytes that are read at a time.
const READ_BYTES: u64 = 256 << 10;

/// Pushes each item to `sink`.
pub(super) fn feed(range: &FileRange, sink: &mut dyn RawSink) -> Result<(), FeedError> {
    let FileRange { file, reading, .. } = range;
    let compression = reading.compression_of(file);
    let io = |source| file.io_error(compression, source);
    let mut items = ArrayItems::new(file.unpacked(compression)?, reading.line_bytes_max);
    let mut skipped = SkippedRecords::default();
    let cancellation = Cancellation::current();
    while let Some((offset, item)) = items.next().map_err(io)? {
        cancellation.stop_if_cancelled();
        let place = RecordPosition::Byte(offset);
        let text = item.map_err(|message| range.record_error(place, message, ""))?;
        let errors_as_items = reading.on_bad_record == BadRecordPolicy::Keep;
        match sink.push_record(&Record { content: Content::Json(text), errors_as_items, path: file.path(), place }) {
            Ok(()) => {}
            Err(Stop::BadRecord(message)) if reading.on_bad_record == BadRecordPolicy::Skip => {
                skipped.add(|| format!("{place}: {message}"));
            }
            Err(Stop::BadRecord(message)) => return Err(range.record_error(place, message.into(), ERROR_HINT).into()),
            Err(stop) => return Err(stop.into()),
        }
    }
    skipped.log(file.path());
    Ok(())
}

/// The position in the array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArrayState {
    /// Before the array.
    Start,
    /// Among its items.
    Items,
    /// After the array.
    End,
}

/// An item's byte offset and its bytes, or an error message. No items follow an error.
type ArrayItem<'a> = (u64, Result<&'a [u8], String>);

/// An incremental parser that yields the items of one JSON array.
pub(super) struct ArrayItems<R> {
    input: R,
    buffer: Vec<u8>,
    /// The read position in `buffer`.
    cursor: usize,
    /// The input offset of the buffer's first byte.
    offset: u64,
    state: ArrayState,
    item_bytes_max: u64,
}

impl<R: Read> ArrayItems<R> {
    pub(super) fn new(input: R, item_bytes_max: u64) -> ArrayItems<R> {
        ArrayItems { input, buffer: Vec::new(), cursor: 0, offset: 0, state: ArrayState::Start, item_bytes_max }
    }

    pub(super) fn next(&mut self) -> io::Result<Option<ArrayItem<'_>>> {
        while let Some(next) = self.peek()? {
            match (self.state, next) {
                (ArrayState::Start, b'[') => self.state = ArrayState::Items,
                (ArrayState::Items, b',') => {}
                (ArrayState::Items, b']') => self.state = ArrayState::End,
                (ArrayState::Items, _) => return self.item().map(Some),
                (ArrayState::Start, _) => return Ok(Some(self.error_here("the file is not a JSON array"))),
                (ArrayState::End, _) => return Ok(Some(self.error_here("there is something after the JSON array"))),
            }
            self.cursor += 1;
        }
        let is_open = self.state == ArrayState::Items;
        Ok(is_open.then(|| self.error_here("the JSON array is not closed")))
    }

    /// Skips white space and returns the next byte without consuming it; `None` at the end.
    fn peek(&mut self) -> io::Result<Option<u8>> {
        loop {
            if self.offset == 0 && self.cursor == 0 && self.buffer.starts_with(BYTE_ORDER_MARK) {
                self.cursor = BYTE_ORDER_MARK.len();
            }
            let rest = self.buffer.get(self.cursor..).unwrap_or_default();
            if let Some(space) = rest.iter().position(|byte| !byte.is_ascii_whitespace()) {
                self.cursor += space;
                return Ok(self.buffer.get(self.cursor).copied());
            }
            self.cursor = self.buffer.len();
            if !self.fill()? {
                return Ok(None);
            }
        }
    }

    /// Reads more into the buffer. Returns `false` at the end of the input.
    fn fill(&mut self) -> io::Result<bool> {
        self.buffer.drain(..self.cursor);
        self.offset += self.cursor as u64;
        self.cursor = 0;
        Ok(self.input.by_ref().take(READ_BYTES).read_to_end(&mut self.buffer)? > 0)
    }

    /// Reads the item that begins here.
    fn item(&mut self) -> io::Result<ArrayItem<'_>> {
        let start = self.offset + self.cursor as u64;
        let (mut scan, mut scanned) = (ItemScan::default(), 0);
        let problem_text = loop {
            match scan.end(&self.buffer[self.cursor + scanned..]) {
                ItemEnd::At(end) => {
                    let item = self.cursor..self.cursor + scanned + end;
                    self.cursor = item.end;
                    return Ok((start, Ok(self.buffer[item].trim_ascii_end())));
                }
                ItemEnd::Lost(problem_text) => {
                    break format!(
                        "not valid JSON: the array's next item cannot be found after this one, since {problem_text}"
                    );
                }
                ItemEnd::ToCome => scanned = self.buffer.len() - self.cursor,
            }
            if scanned as u64 > self.item_bytes_max {
                let limit = self.item_bytes_max;
                break format!("the item is longer than {limit} bytes; set line_bytes_max of the options higher");
            }
            if !self.fill()? {
                break "not valid JSON: the file ends in the item".to_owned();
            }
        };
        Ok((start, Err(problem_text)))
    }

    fn error_here(&self, problem: &str) -> ArrayItem<'_> {
        (self.offset + self.cursor as u64, Err(problem.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};
    use starling_client::Cluster;

    use super::*;
    use crate::{Bag, JsonErrors, JsonOptions};

    /// A reader that returns at most three bytes at a time.
    struct SlowReader<'a>(&'a [u8]);

    impl Read for SlowReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let nbytes = self.0.len().min(buffer.len()).min(3);
            let (chunk, rest) = self.0.split_at(nbytes);
            buffer[..nbytes].copy_from_slice(chunk);
            self.0 = rest;
            Ok(nbytes)
        }
    }

    /// The items of a string with their offsets, or the offset and text of the error.
    fn items(text: &str, item_bytes_max: u64) -> Result<Vec<(u64, String)>, (u64, String)> {
        let mut items = ArrayItems::new(SlowReader(text.as_bytes()), item_bytes_max);
        let mut found = Vec::new();
        while let Some((offset, item)) = items.next().unwrap() {
            let item = item.map_err(|message| (offset, message))?;
            found.push((offset, String::from_utf8(item.to_vec()).unwrap()));
        }
        Ok(found)
    }

    #[test]
    fn array_items_are_split_across_reads() {
        let item = |cursor, text: &str| (cursor, text.to_owned());
        let found = items("\u{feff} [{\"a\": \"], \\\"\"} ,\n7,[1, 2]\n,{bro ken}]\n", 100).unwrap();
        assert_eq!(found, [item(5, "{\"a\": \"], \\\"\"}"), item(22, "7"), item(24, "[1, 2]"), item(32, "{bro ken}")]);
        assert!(items("[]", 100).unwrap().is_empty() && items(" \n", 100).unwrap().is_empty());
        // This item is longer than one read.
        let long = format!("\"{}\"", "x".repeat(300 << 10));
        assert_eq!(items(&format!("[{long}, 1]"), 1 << 20).unwrap()[0].1, long);
    }

    #[test]
    fn invalid_array_error_has_offset() {
        let cases = [
            ("{\"a\": 1}", 0, "is not a JSON array"),
            ("[1] 2", 4, "something after"),
            ("[1, 2", 4, "the file ends in the item"),
            ("[1, ", 4, "is not closed"),
            ("[1, {\"a\": [}, 2]", 4, "cannot be found after this one, since its brackets do not match"),
        ];
        for (text, place, problem) in cases {
            let (offset, message) = items(text, 100).unwrap_err();
            assert!(offset == place && message.contains(problem), "{text}: {offset}: {message}");
        }
        let long = format!("[\"{}\", 1]", "x".repeat(300 << 10));
        assert!(items(&long, 1000).unwrap_err().1.contains("longer than 1000 bytes"));
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Account {
        id: u64,
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn skip_drops_only_the_invalid_item() {
        let cluster = Cluster::local(1).await.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("accounts.json").display().to_string();
        std::fs::write(&path, "[\n  {\"id\": 1},\n  {bro ken},\n  {\"id\": -2},\n  {\"id\": 3}\n]\n").unwrap();
        let read =
            |errors| Bag::<Account>::read_json_array(&cluster, &path, JsonOptions { errors, ..JsonOptions::default() });
        assert_eq!(read(JsonErrors::Skip).collect().await.unwrap(), [Account { id: 1 }, Account { id: 3 }]);
        let error = read(JsonErrors::Fail).collect().await.unwrap_err().reason();
        assert!(error.contains(&format!("{path}, line 3: column 2: key must be a string")), "{error}");
        assert!(error.contains("JsonErrors::Skip"), "{error}");
    }
}
