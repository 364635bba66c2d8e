//! Splits JSON text into records: consecutive objects, on separate lines or not, or the items of an array.

use std::ops::Range;

use memchr::{memchr_iter, memrchr};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::encoding::marked_utf_16;
use super::repair::{RepairedEnd, is_cut_off, repair_record};
use super::value::JsonValue;
use starling_bag::csv_files::BYTE_ORDER_MARK;
use starling_files::input::{ItemEnd, ItemScan};

/// The layout of the records in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RecordLayout {
    /// Objects that follow each other.
    Lines,
    /// The items of an array.
    Array,
    /// Unknown, to be detected from the start of the file.
    Either,
}

/// A record, and its position in the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonRecord<'a> {
    pub(super) value: JsonValue<'a>,
    /// The number of lines before it in the text that was read.
    pub(super) lines: u64,
    /// The offset in the file of the line on which the record begins.
    pub(super) line_start: u64,
}

/// Text that is not a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MalformedRecord {
    /// The number of lines before it in the text that was read.
    pub(super) lines: u64,
    /// The offset in the file of the line on which the text begins.
    pub(super) line_start: u64,
    pub(super) message: String,
    pub(super) resume: ResumeAt,
    pub(super) fault: RecordFault,
}

/// The kind of a malformed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordFault {
    Syntax,
    /// The input ends within the record.
    Truncated,
    /// The text is not UTF-8.
    Encoding,
}

/// Where reading can resume after a malformed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResumeAt {
    /// The cursor is at the start of the malformed text, whose length is unknown.
    MalformedText,
    /// The cursor is already past the malformed text.
    NextText,
    /// Reading cannot resume, since the next record cannot be found.
    Never,
}

/// Splits bytes into records.
pub(super) struct RecordSplitter {
    layout: RecordLayout,
    buffer: Vec<u8>,
    /// The last record as valid JSON, if it needed a repair.
    repaired: Vec<u8>,
    /// The read position in the buffer.
    cursor: usize,
    /// The offset of the buffer's first byte in the file.
    offset: u64,
    /// The offset in the file of the current line.
    line_start: u64,
    /// An incomplete record is parsed again once this many of its bytes are buffered.
    retry_at_bytes: usize,
    /// The number of newlines that were read.
    lines: u64,
    /// If set, the rest of the current line is skipped.
    skips_line: bool,
    /// Set after a malformed object: the next record is a line that is indented by at most this much.
    indent_max: Option<u64>,
    /// The broken item of an array that is being skipped, and its error.
    malformed_item: Option<(ItemScan, MalformedRecord)>,
    /// True between the brackets of the array.
    is_in_array: bool,
    /// True after the end of the array, where only whitespace may follow.
    is_closed: bool,
    /// True if there are no more bytes.
    at_end: bool,
}

impl RecordSplitter {
    /// Splits the lines that begin at byte `start` or later. The input must begin one byte earlier, to show whether a
    /// line begins at `start`.
    pub(super) fn new(layout: RecordLayout, start: u64) -> RecordSplitter {
        let offset = start.saturating_sub(1);
        RecordSplitter {
            layout,
            buffer: Vec::new(),
            repaired: Vec::new(),
            cursor: 0,
            offset,
            line_start: offset,
            retry_at_bytes: 0,
            lines: 0,
            skips_line: start > 0,
            indent_max: None,
            malformed_item: None,
            is_in_array: false,
            is_closed: false,
            at_end: false,
        }
    }

    /// Adds the next bytes of the text.
    pub(super) fn fill(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.cursor);
        self.offset += self.cursor as u64;
        self.cursor = 0;
        self.buffer.extend_from_slice(bytes);
    }

    /// Signals the end of the input.
    pub(super) fn end(&mut self) {
        self.at_end = true;
    }

    /// Stops reading, and discards the buffered input.
    pub(super) fn close(&mut self) {
        self.cursor = self.buffer.len();
        self.at_end = true;
        self.layout = RecordLayout::Lines;
    }

    /// True if there are no more bytes.
    pub(super) fn is_at_end(&self) -> bool {
        self.at_end
    }

    /// The next record; `None` if it needs more bytes, or there are no more records.
    pub(super) fn next(&mut self) -> Result<Option<JsonRecord<'_>>, MalformedRecord> {
        if !self.find_record()? {
            return Ok(None);
        }
        let start = self.cursor;
        let (lines, line_start) = (self.lines, self.line_start);
        if self.buffer.len() - start < self.retry_at_bytes && !self.at_end {
            return Ok(None);
        }
        let malformed = |lines: u64, message: String, fault: RecordFault| MalformedRecord {
            lines,
            line_start,
            message,
            resume: ResumeAt::MalformedText,
            fault,
        };
        let bytes = &self.buffer[start..];
        // In UTF-16, one byte of an ASCII character is zero.
        if matches!(bytes, [1..=0x7f, 0, ..] | [0, 1..=0x7f, ..]) || marked_utf_16(bytes).is_some() {
            let message = "the text is in UTF-16, which is read only in whole files with a byte-order mark: convert \
                           the file to UTF-8";
            return Err(malformed(lines, message.to_owned(), RecordFault::Encoding));
        }
        if bytes.first() != Some(&b'{') {
            let is_array = bytes.first() == Some(&b'[');
            let what = if is_array { "an array" } else { "something else" };
            let message = format!("Not valid JSON records: expected an object, found {what}");
            return Err(malformed(lines, message, RecordFault::Syntax));
        }
        let mut values = serde_json::Deserializer::from_slice(bytes).into_iter::<IgnoredAny>();
        let mut is_repaired = false;
        let length = match values.next() {
            None => return Ok(None),
            Some(Ok(_)) => values.byte_offset(),
            Some(Err(error)) if !self.at_end && is_cut_off(bytes, &error) => {
                self.retry_at_bytes = 2 * bytes.len();
                return Ok(None);
            }
            Some(Err(error)) => match repair_record(bytes, &error, &mut self.repaired) {
                RepairedEnd::At(length) => {
                    is_repaired = true;
                    length
                }
                RepairedEnd::Incomplete if !self.at_end => {
                    self.retry_at_bytes = 2 * bytes.len();
                    return Ok(None);
                }
                end @ (RepairedEnd::Incomplete | RepairedEnd::Never) => {
                    let is_truncated = matches!(end, RepairedEnd::Incomplete) || is_cut_off(bytes, &error);
                    let fault = if is_truncated { RecordFault::Truncated } else { RecordFault::Syntax };
                    let (line, column) = (error.line() as u64, error.column());
                    let text = error.to_string();
                    let text = text.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&text);
                    let message = format!("Not valid JSON: {text} (character {column})");
                    return Err(malformed(lines + line.saturating_sub(1), message, fault));
                }
            },
        };
        let range = start..start + length;
        self.advance(range.clone());
        self.retry_at_bytes = 0;
        match std::str::from_utf8(if is_repaired { &self.repaired } else { &self.buffer[range] }) {
            Ok(text) => Ok(Some(JsonRecord { value: JsonValue::new(text), lines, line_start })),
            Err(_) => {
                let message = "the text is not UTF-8; convert the file".to_owned();
                Err(MalformedRecord {
                    lines,
                    line_start,
                    message,
                    resume: ResumeAt::NextText,
                    fault: RecordFault::Encoding,
                })
            }
        }
    }

    /// Moves to the beginning of the next record; false if there is none in the buffer.
    fn find_record(&mut self) -> Result<bool, MalformedRecord> {
        if self.skips_line && !self.skip_line() {
            return Ok(false);
        }
        if !self.skip_malformed_item()? {
            return Ok(false);
        }
        if self.offset == 0 && self.cursor == 0 {
            // The file may begin with a byte-order mark.
            let has_enough_bytes = self.buffer.len() >= BYTE_ORDER_MARK.len() || self.at_end;
            if !has_enough_bytes && BYTE_ORDER_MARK.starts_with(&self.buffer) {
                return Ok(false);
            }
            if self.buffer.starts_with(BYTE_ORDER_MARK) {
                self.cursor = BYTE_ORDER_MARK.len();
            }
        }
        loop {
            let rest = &self.buffer[self.cursor..];
            let space = rest.iter().position(|byte| !byte.is_ascii_whitespace()).unwrap_or(rest.len());
            let next = rest.get(space).copied();
            self.advance(self.cursor..self.cursor + space);
            let Some(next) = next else {
                if self.at_end && self.is_in_array && !self.is_closed {
                    return Err(self.array_error("Not valid JSON: the array is not closed".to_owned()));
                }
                return Ok(false);
            };
            let is_first = !self.is_in_array && !self.is_closed;
            match (self.layout, next) {
                (RecordLayout::Either, _) => {
                    self.layout = if next == b'[' { RecordLayout::Array } else { RecordLayout::Lines };
                    continue;
                }
                (RecordLayout::Lines, _) if self.is_inside_malformed(next) => {
                    if !self.skip_line() {
                        return Ok(false);
                    }
                    continue;
                }
                (RecordLayout::Lines, _) => {
                    self.indent_max = None;
                    return Ok(true);
                }
                (RecordLayout::Array, b'[') if is_first => self.is_in_array = true,
                (RecordLayout::Array, b',') if self.is_in_array => {}
                (RecordLayout::Array, b']') if self.is_in_array => (self.is_in_array, self.is_closed) = (false, true),
                (RecordLayout::Array, _) if self.is_in_array => return Ok(true),
                (RecordLayout::Array, _) => {
                    return Err(
                        self.array_error(format!("Not valid JSON: {:?} outside of the array", char::from(next)))
                    );
                }
            }
            self.cursor += 1;
        }
    }

    /// The error for a malformed array, after which reading cannot resume.
    fn array_error(&self, message: String) -> MalformedRecord {
        let (lines, line_start) = (self.lines, self.line_start);
        MalformedRecord { lines, line_start, message, resume: ResumeAt::Never, fault: RecordFault::Syntax }
    }

    /// Skips a malformed record: to the next line that may begin a record, or to the array's next item. Returns false
    /// if reading cannot resume.
    pub(super) fn skip_malformed(&mut self, malformed: &MalformedRecord) -> bool {
        self.retry_at_bytes = 0;
        match (self.layout, malformed.resume) {
            (_, ResumeAt::Never) => return false,
            (RecordLayout::Lines, _) => {
                // An object can span several lines. Nested objects on them are not records.
                self.indent_max = (self.buffer.get(self.cursor) == Some(&b'{')).then(|| self.column());
                self.skips_line = true;
            }
            (_, ResumeAt::MalformedText) => self.malformed_item = Some((ItemScan::default(), malformed.clone())),
            (_, ResumeAt::NextText) => {}
        }
        true
    }

    /// Moves to the end of the broken item that is being skipped, if there is one; false if that is not in the buffer.
    ///
    /// # Errors
    /// The end of the item cannot be found.
    fn skip_malformed_item(&mut self) -> Result<bool, MalformedRecord> {
        let Some((scan, malformed)) = &mut self.malformed_item else { return Ok(true) };
        let reason = match scan.end(&self.buffer[self.cursor..]) {
            ItemEnd::At(end) => {
                self.malformed_item = None;
                self.advance(self.cursor..self.cursor + end);
                return Ok(true);
            }
            ItemEnd::ToCome if !self.at_end => {
                self.advance(self.cursor..self.buffer.len());
                return Ok(false);
            }
            ItemEnd::ToCome => "the file ends in it",
            ItemEnd::Lost(reason) => reason,
        };
        let message = format!("{}; the array's next item cannot be found, since {reason}", malformed.message);
        Err(MalformedRecord { message, resume: ResumeAt::Never, ..malformed.clone() })
    }

    /// The number of bytes of the current line that were read.
    fn column(&self) -> u64 {
        (self.offset + self.cursor as u64).saturating_sub(self.line_start)
    }

    fn is_inside_malformed(&self, next: u8) -> bool {
        self.indent_max.is_some_and(|indent_max| next != b'{' || self.column() > indent_max)
    }

    /// Moves to the next line; false if it does not begin in the buffer.
    fn skip_line(&mut self) -> bool {
        let newline = memchr::memchr(b'\n', &self.buffer[self.cursor..]);
        let end = newline.map_or(self.buffer.len(), |newline| self.cursor + newline + 1);
        self.advance(self.cursor..end);
        self.skips_line = newline.is_none();
        newline.is_some()
    }

    /// Advances past these bytes, and counts their lines.
    fn advance(&mut self, range: Range<usize>) {
        self.cursor = range.end;
        let bytes = &self.buffer[range.clone()];
        if let Some(newline) = memrchr(b'\n', bytes) {
            self.lines += memchr_iter(b'\n', bytes).count() as u64;
            self.line_start = self.offset + (range.start + newline) as u64 + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::json::value::JsonKind;

    /// The records of a text that arrives in pieces of `chunk_size` bytes, each with its line, counted from 0.
    fn records(layout: RecordLayout, text: &str, chunk_size: usize) -> Result<Vec<(u64, String)>, MalformedRecord> {
        let mut records = RecordSplitter::new(layout, 0);
        let mut found = Vec::new();
        for chunk in text.as_bytes().chunks(chunk_size.max(1)).map(Some).chain([None]) {
            match chunk {
                Some(chunk) => records.fill(chunk),
                None => records.end(),
            }
            while let Some(record) = records.next()? {
                assert_eq!(record.value.kind(), JsonKind::Object);
                found.push((record.lines, record.value.raw().to_owned()));
            }
        }
        Ok(found)
    }

    #[test]
    fn records_do_not_depend_on_chunk_size() {
        let expected = [(0, r#"{"a":"}\n"}"#), (2, "{\"a\": {\n}}"), (3, "{\"n\": [-1.5e-3, true]}"), (5, "{}")];
        let expected: Vec<_> = expected.map(|(line, text)| (line, text.to_owned())).to_vec();
        let lines = "\u{feff}{\"a\":\"}\\n\"}\n\n{\"a\": {\n}} {\"n\": [-1.5e-3, true]}\r\n\n{}";
        let array = "\u{feff}[{\"a\":\"}\\n\"}\n,\n{\"a\": {\n}}, {\"n\": [-1.5e-3, true]}\r\n,\n{}]\n";
        for chunk_size in [1, 2, 3, 7, 1000] {
            for layout in [RecordLayout::Lines, RecordLayout::Either] {
                assert_eq!(records(layout, lines, chunk_size).unwrap(), expected, "{chunk_size}");
            }
            for layout in [RecordLayout::Array, RecordLayout::Either] {
                assert_eq!(records(layout, array, chunk_size).unwrap(), expected, "{chunk_size}");
            }
            assert!(records(RecordLayout::Either, " \n", chunk_size).unwrap().is_empty());
            assert!(records(RecordLayout::Either, "[]", chunk_size).unwrap().is_empty());
        }
    }

    #[test]
    fn tabs_in_strings_need_no_escape() {
        let text = "{\"a\\\"\": \"x\ty\", \"b\": [\"\t}\"]}\n{}\n";
        for chunk_size in [1, 3, 1000] {
            let found = records(RecordLayout::Lines, text, chunk_size).unwrap();
            let expected = r#"{"a\"": "x\u0009y", "b": ["\u0009}"]}"#;
            assert_eq!(found, [(0, expected.to_owned()), (1, "{}".to_owned())], "{chunk_size}");
        }
    }

    #[test]
    fn bare_floats_are_replaced() {
        let text = "{\"NaN\": NaN, \"b\": [-Infinity,Infinity, -1], \"c\": \"a NaN\"}\n{\"a\":-Infinity}";
        let expected = [r#"{"NaN": null, "b": ["-Infinity","Infinity", -1], "c": "a NaN"}"#, r#"{"a":"-Infinity"}"#];
        for chunk_size in 1..=text.len() {
            let found = records(RecordLayout::Lines, text, chunk_size).unwrap();
            assert_eq!(found, [(0, expected[0].to_owned()), (1, expected[1].to_owned())], "{chunk_size}");
        }
        for broken in ["{\"a\": NaNa}\n{}", "{\"a\": Nan}\n{}", "{\"a\": NaN\n{}\n{}"] {
            assert_eq!(records(RecordLayout::Lines, broken, 1000).unwrap_err().fault, RecordFault::Syntax, "{broken}");
        }
    }

    #[test]
    fn a_record_that_is_cut_anywhere_is_truncated() {
        let text = r#"{"a": -1.5e3, "b": [true, NaN, -Infinity], "c": "x\u00e9", "d": {"e": 2.5}}"#;
        for end in 1..text.len() {
            let fault = records(RecordLayout::Lines, &text[..end], 1000).unwrap_err().fault;
            assert_eq!(fault, RecordFault::Truncated, "{}", &text[..end]);
        }
        assert_eq!(records(RecordLayout::Lines, "{\"a\": 1,}", 1000).unwrap_err().fault, RecordFault::Syntax);
    }

    #[test]
    fn a_broken_record_is_reported_with_its_line() {
        let cases = [
            (RecordLayout::Lines, "{}\n{\"a\": 1,}\n{}", 1),
            (RecordLayout::Lines, "{}\n\n{\"a\": \n 1 2}\n", 3),
            (RecordLayout::Lines, "{}\n[1]\n", 1),
            (RecordLayout::Lines, "{}\n{\"a\": 1", 1),
            (RecordLayout::Array, "[{},\n{}", 1),
            (RecordLayout::Array, "[{}]\n{}", 1),
            (RecordLayout::Lines, "7", 0),
            (RecordLayout::Lines, "{}\n{\"a\": \"open\t}\n{\"a\": \"\"}", 1),
            (RecordLayout::Lines, "{\"a\": \"\t\" 7}\n{}", 0),
        ];
        for (layout, text, line) in cases {
            for chunk_size in [1, 1000] {
                assert_eq!(records(layout, text, chunk_size).unwrap_err().lines, line, "{text}");
            }
        }
    }

    #[test]
    fn a_range_of_a_utf_16_file_is_an_error() {
        let text: Vec<u8> = "{}\n{\"n\": 1}\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for start in [0, 1] {
            let mut records = RecordSplitter::new(RecordLayout::Lines, start);
            records.fill(&text);
            let error = records.next().unwrap_err();
            assert!(error.message.starts_with("the text is in UTF-16"), "{error:?}");
        }
    }

    /// The records of a text that arrives in pieces, the errors of the skipped ones, and the error that ended the
    /// reading, if any.
    fn read_skipping_errors(
        layout: RecordLayout,
        text: &str,
        chunk_size: usize,
    ) -> (Vec<String>, Vec<String>, Option<MalformedRecord>) {
        let mut records = RecordSplitter::new(layout, 0);
        let (mut found, mut skipped) = (Vec::new(), Vec::new());
        for chunk in text.as_bytes().chunks(chunk_size).map(Some).chain([None]) {
            match chunk {
                Some(chunk) => records.fill(chunk),
                None => records.end(),
            }
            loop {
                let next = records.next().map(|next| next.map(|record| record.value.raw().to_owned()));
                match next {
                    Ok(Some(record)) => found.push(record.replace(['\n', ' '], "")),
                    Ok(None) => break,
                    Err(malformed) if records.skip_malformed(&malformed) => {
                        skipped.push(format!("{}: {}", malformed.lines, malformed.message));
                    }
                    Err(malformed) => return (found, skipped, Some(malformed)),
                }
            }
        }
        (found, skipped, None)
    }

    #[test]
    fn only_the_broken_items_of_an_array_are_skipped() {
        let arrays = [
            ("[{\"n\": 1}, {bro ken}, {\"n\": 3}]", 1),
            ("[\n{\"n\": 1},\n{\"n\": 2,},\n{\"n\" 2, \"a\": [{\"n\": 0}]},\n7,\n{\"n\": 3}\n]\n", 3),
            ("[{\"n\": 1}, {\"n\": \"],{}\\\"\" 2}, {\"n\": 3}, {\"n\": }]", 2),
        ];
        for (text, count) in arrays {
            for chunk_size in [1, 3, 1000] {
                let (found, skipped, end) = read_skipping_errors(RecordLayout::Either, text, chunk_size);
                assert_eq!(
                    (found, end),
                    (vec!["{\"n\":1}".to_owned(), "{\"n\":3}".to_owned()], None),
                    "{text} by {chunk_size}"
                );
                assert_eq!(skipped.len(), count, "{skipped:?}");
            }
        }
        let (_, skipped, _) = read_skipping_errors(RecordLayout::Array, "[{},\n{\n1 2}\n, {}]", 2);
        assert_eq!(skipped, ["2: Not valid JSON: key must be a string (character 1)"]);
    }

    #[test]
    fn an_item_without_a_clear_end_is_an_error() {
        let arrays = [
            ("[{\"n\": 1},\n{\"n\": 2, {\"n\": 3}]\n", "its brackets do not match"),
            ("[{\"n\": 1},\n{\"n\": \"2},\n{\"n\": 3}]", "a string in it is not closed"),
            ("[{\"n\": 1},\n{\"n\": 2", "the file ends in it"),
        ];
        for (text, reason) in arrays {
            for chunk_size in [1, 1000] {
                let (found, skipped, end) = read_skipping_errors(RecordLayout::Array, text, chunk_size);
                assert_eq!((found.len(), skipped.len()), (1, 1), "{text} by {chunk_size}");
                let end = end.unwrap();
                assert_eq!(end.lines, 1, "{text} by {chunk_size}");
                assert!(end.message.starts_with("Not valid JSON: "), "{end:?}");
                assert!(
                    end.message.ends_with(&format!("the array's next item cannot be found, since {reason}")),
                    "{end:?}"
                );
            }
        }
    }

    #[test]
    fn reading_resumes_after_a_broken_record() {
        let malformed = [
            ("{\"n\": 1}\n{\"n\": 2,}\n{\"n\": 3}\n", 1),
            ("{\"n\": 1}\n--\n\n[]\n{\"n\": 3}\n{\"n\": \"2", 3),
            ("{\"n\": 1}\n{\"n\": 2, \"open\n{\"n\": 3}", 1),
            ("{\n  \"n\": 1\n}\n{\n  \"n\": 2,,\n  \"a\": [\n    {\"n\": 0}\n  ]\n}\n{\n  \"n\": 3\n}\n", 1),
            ("  {\"n\": 1}\n  {\"n\" 2}\n  {\"n\": 3}\n", 1),
        ];
        for (text, count) in malformed {
            for chunk_size in [1, 3, 1000] {
                let (found, skipped, end) = read_skipping_errors(RecordLayout::Lines, text, chunk_size);
                assert_eq!(
                    (found, end),
                    (vec!["{\"n\":1}".to_owned(), "{\"n\":3}".to_owned()], None),
                    "{text} by {chunk_size}"
                );
                assert_eq!(skipped.len(), count, "{skipped:?}");
            }
        }
    }

    #[test]
    fn a_text_that_begins_within_a_line_is_read_from_the_next_one_on() {
        let mut records = RecordSplitter::new(RecordLayout::Lines, 5);
        records.fill(b"{}\n{\"b\": 1}\n{}\n");
        let second = records.next().unwrap().unwrap();
        assert_eq!((second.value.raw(), second.line_start, second.lines), ("{\"b\": 1}", 7, 1));
        assert_eq!(records.next().unwrap().unwrap().line_start, 16);
        assert!(records.next().unwrap().is_none());
    }
}
