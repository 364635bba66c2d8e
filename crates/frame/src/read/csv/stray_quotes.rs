//! Detects stray quotes, which probably shift text into other fields or rows.
//!
//! Scans accept a single stray quote as other readers do, and a file's sample warns about it. Two of them can merge all
//! rows between them into one field. That is valid CSV, but scans refuse it if the lines of the field look like rows.

use std::io::{self, Read};

use csv::ByteRecord;
use memchr::{memchr, memchr_iter, memchr2};
use serde::{Deserialize, Serialize};
use starling_files::csv_parse::{Dialect, Punctuation};

use super::value_types::{InferredType, infer_value_type};

/// The number of bytes that are checked after the sample, which has no records if the user gives a schema.
const AFTER_SAMPLE_BYTES: u64 = 1 << 20;

/// A `Read` adapter that finds the first quote that neither opens nor closes a field.
pub(super) struct QuoteChecker<R> {
    text: R,
    marks: Punctuation,
    /// The escape and the comment character. Each is the quote if the dialect has none.
    escape: u8,
    comment: u8,
    state: QuoteState,
    /// The last byte that was checked, and the line of the next one.
    last: u8,
    line: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum QuoteState {
    Unquoted,
    Comment,
    Quoted,
    AfterEscape,
    /// After a quote that ends a field, unless it is doubled.
    AfterQuote,
    Stray,
}

impl<R> QuoteChecker<R> {
    /// Checks a stream that starts with a record at line `line`.
    pub(super) fn new(text: R, dialect: &Dialect, line: u64) -> QuoteChecker<R> {
        let marks = dialect.marks;
        let (escape, comment) = (dialect.escape.unwrap_or(marks.quote), dialect.comment.unwrap_or(marks.quote));
        QuoteChecker { text, marks, escape, comment, state: QuoteState::Unquoted, last: b'\n', line }
    }

    /// The line of the first stray quote in the text that was read, or soon after it.
    pub(super) fn find_stray(mut self) -> Option<u64>
    where
        R: Read,
    {
        // The scan reports a file that cannot be read.
        let _ = io::copy(&mut self.by_ref().take(AFTER_SAMPLE_BYTES), &mut io::sink());
        self.stray_line()
    }

    fn stray_line(&self) -> Option<u64> {
        (self.state == QuoteState::Stray).then_some(self.line)
    }

    fn check(&mut self, bytes: &[u8]) {
        let mut rest = bytes;
        while !rest.is_empty() {
            let next = match self.state {
                QuoteState::Unquoted => memchr2(self.marks.quote, self.comment, rest),
                QuoteState::Quoted => memchr2(self.marks.quote, self.escape, rest),
                QuoteState::Comment => memchr(b'\n', rest),
                QuoteState::AfterEscape | QuoteState::AfterQuote => Some(0),
                QuoteState::Stray => break,
            };
            if let Some(index) = next {
                self.state = self.state_after(rest[..index].last().copied().unwrap_or(self.last), rest[index]);
            }
            let index = next.unwrap_or(rest.len() - 1);
            self.last = rest[index];
            rest = &rest[index + 1..];
        }
        self.line += memchr_iter(b'\n', &bytes[..bytes.len() - rest.len()]).count() as u64;
    }

    /// The state after a byte that has a meaning in the current one.
    fn state_after(&self, previous: u8, byte: u8) -> QuoteState {
        use QuoteState as S;
        match (self.state, byte == self.marks.quote) {
            (S::Unquoted, true) if self.marks.is_edge(previous) => S::Quoted,
            (S::Unquoted, false) if matches!(previous, b'\n' | b'\r') => S::Comment,
            (S::Unquoted, false) | (S::Comment, _) => S::Unquoted,
            (S::Quoted, true) => S::AfterQuote,
            (S::Quoted, false) => S::AfterEscape,
            (S::AfterEscape, _) | (S::AfterQuote, true) => S::Quoted,
            (S::AfterQuote, false) if self.marks.is_edge(byte) => S::Unquoted,
            (S::Unquoted | S::AfterQuote | S::Stray, _) => S::Stray,
        }
    }
}

impl<R: Read> Read for QuoteChecker<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let nbytes = self.text.read(buffer)?;
        self.check(&buffer[..nbytes]);
        Ok(nbytes)
    }
}

/// Classifies the newlines in a file's quoted fields. Two stray quotes can merge all rows between them into one field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum QuotedNewlines {
    #[default]
    Unseen,
    /// Every record with newlines looks like several merged rows. Holds the line of the first one.
    MergedRows(u64),
    InValues,
}

impl QuotedNewlines {
    /// Adds the record that begins in this line of a file with this many columns.
    pub(super) fn observe(&mut self, record: &ByteRecord, delimiter: u8, columns: usize, line: u64) {
        if *self == QuotedNewlines::InValues || memchr(b'\n', record.as_slice()).is_none() {
            return;
        }
        let text = record.iter().collect::<Vec<_>>().join(&delimiter);
        if !looks_like_rows(&text, delimiter, columns) {
            *self = QuotedNewlines::InValues;
        } else if *self == QuotedNewlines::Unseen {
            *self = QuotedNewlines::MergedRows(line);
        }
    }
}

/// True if each line of a record, whose quotes are removed, has all columns, and all begin with the same type.
pub(super) fn looks_like_rows(text: &[u8], delimiter: u8, columns: usize) -> bool {
    let shape = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == delimiter);
        (infer_value_type(&String::from_utf8_lossy(fields.next().unwrap_or_default())), 1 + fields.count())
    };
    let (first_type, _) = shape(text);
    // Lines of prose often have one comma.
    let columns_min = if first_type == InferredType::Utf8 { 3 } else { 2 };
    columns >= columns_min && text.split(|byte| *byte == b'\n').all(|line| shape(line) == (first_type, columns))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stray_quote_is_found_in_pieces_of_any_size() {
        let dialect = Dialect { escape: Some(b'\\'), comment: Some(b'#'), ..Dialect::default() };
        let valid = "\"a\",b#\r\n# 5\" disks\n\"\"\"x\n\\\"y\",\"\"\n";
        for (last, expected) in [("1,\"2\"", None), ("1,2\"\n\n", Some(5)), ("\n\"1\"2,3\n", Some(6))] {
            let text = format!("{valid}{last}");
            for size in 1..=text.len() {
                let mut checker = QuoteChecker::new((), &dialect, 1);
                text.as_bytes().chunks(size).for_each(|chunk| checker.check(chunk));
                assert_eq!(checker.stray_line(), expected, "{last:?} in pieces of {size}");
            }
        }
    }
}
