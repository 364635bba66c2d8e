//! A sans-I/O buffer that splits CSV text into records, for both bags and tables.
//!
//! Whenever [`RecordBuffer::advance`] needs more input, the caller reads into the spare capacity that
//! [`RecordBuffer::room`] returns. Field counts and conversions are left to the caller.

use std::ops::Range;

use super::dialect::Dialect;
use super::fields::{FieldSpan, FoundRecord, Splitter};
use super::marks::BYTE_ORDER_MARK;
use crate::scratch::READ_BYTES;

/// The text that is read but not yet split, and the fields of the current record. All indices refer to
/// [`text`](RecordBuffer::text).
pub struct RecordBuffer {
    splitter: Splitter,
    spans: Vec<FieldSpan>,
    buffer: Vec<u8>,
    /// The buffer index to which `spans` are relative.
    spans_start: usize,
    /// `buffer[start..end]` is filled and not yet split.
    start: usize,
    end: usize,
    at_end: bool,
    /// The length of the unfinished record when it was last scanned.
    scanned_bytes: usize,
    /// True until a long unfinished record has doubled in size. Rescanning after each short read would be quadratic.
    defers_rescan: bool,
    preamble: Preamble,
    title_bytes: usize,
    has_header: bool,
}

/// The result of [`RecordBuffer::advance`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextRecord {
    /// A record with this many fields. `bytes` includes its line end, or a part of that.
    Record { bytes: Range<usize>, fields: usize },
    /// The buffer needs more text, or the call `filled(0)` at the end.
    More,
    /// The text has ended.
    Done,
    /// The quote at this index is never closed.
    Unclosed(usize),
}

/// The next thing to skip before the first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Preamble {
    /// A byte-order mark, if there is one.
    ByteOrderMark,
    /// This many bytes of titles and empty lines.
    Title(usize),
    Header,
    Skipped,
}

impl RecordBuffer {
    /// Creates a buffer that projects the distinct column indices `projection`. The text starts at byte `offset` of its
    /// file, which is a record boundary or 0. `buffer` is an allocation to reuse.
    pub fn new(
        dialect: &Dialect,
        has_header: bool,
        projection: &[usize],
        offset: u64,
        buffer: Vec<u8>,
    ) -> RecordBuffer {
        RecordBuffer {
            splitter: Splitter::new(dialect.marks, dialect.escape, dialect.comment, projection),
            spans: vec![FieldSpan::default(); projection.len()],
            buffer,
            spans_start: 0,
            start: 0,
            end: 0,
            at_end: false,
            scanned_bytes: 0,
            defers_rescan: false,
            preamble: if offset == 0 { Preamble::ByteOrderMark } else { Preamble::Skipped },
            title_bytes: usize::try_from(dialect.head).unwrap_or(usize::MAX),
            has_header,
        }
    }

    /// Moves to the next record. With `KEEPS_EMPTY_LINES`, an empty line is a record of one empty field.
    #[inline(always)]
    pub fn advance<const KEEPS_EMPTY_LINES: bool>(&mut self) -> NextRecord {
        if self.defers_rescan {
            return NextRecord::More;
        }
        if self.preamble != Preamble::Skipped
            && let Some(stop) = self.skip_preamble()
        {
            return stop;
        }
        let bytes = &self.buffer[self.start..self.end];
        let found = if KEEPS_EMPTY_LINES {
            self.splitter.record_or_empty_line(bytes, self.at_end, &mut self.spans)
        } else {
            self.splitter.record(bytes, self.at_end, &mut self.spans)
        };
        self.consume(found)
    }

    #[inline(always)]
    fn consume(&mut self, found: FoundRecord) -> NextRecord {
        let base = self.start;
        self.spans_start = base;
        let (nbytes, next) = match found {
            FoundRecord::Record { start, end, fields } => {
                (end, NextRecord::Record { bytes: base + start..base + end, fields })
            }
            FoundRecord::Nothing(nbytes) => (nbytes, NextRecord::Done),
            FoundRecord::More(nbytes) => {
                self.scanned_bytes = self.end - base - nbytes;
                (nbytes, NextRecord::More)
            }
            FoundRecord::Unclosed(index) => (0, NextRecord::Unclosed(base + index)),
        };
        self.start += nbytes;
        next
    }

    /// Skips everything before the first record, or returns the reason why it cannot.
    #[cold]
    fn skip_preamble(&mut self) -> Option<NextRecord> {
        loop {
            let bytes = &self.buffer[self.start..self.end];
            match self.preamble {
                Preamble::ByteOrderMark if bytes.len() < BYTE_ORDER_MARK.len() && !self.at_end => {
                    return Some(NextRecord::More);
                }
                Preamble::ByteOrderMark => {
                    if bytes.starts_with(BYTE_ORDER_MARK) {
                        self.start += BYTE_ORDER_MARK.len();
                    }
                    self.preamble = Preamble::Title(self.title_bytes);
                }
                Preamble::Title(remaining) => {
                    let nbytes = remaining.min(bytes.len());
                    self.start += nbytes;
                    if nbytes < remaining && !self.at_end {
                        self.preamble = Preamble::Title(remaining - nbytes);
                        return Some(NextRecord::More);
                    }
                    self.preamble = if self.has_header { Preamble::Header } else { Preamble::Skipped };
                }
                Preamble::Header => {
                    let found = self.splitter.record(bytes, self.at_end, &mut self.spans);
                    match self.consume(found.with_line_end(bytes, self.at_end)) {
                        NextRecord::Record { .. } | NextRecord::Done => self.preamble = Preamble::Skipped,
                        stop => return Some(stop),
                    }
                }
                Preamble::Skipped => return None,
            }
        }
    }

    /// The spans of the current record's projected fields, and the bytes to which they refer. A field that the record
    /// lacks has the span of an earlier record.
    #[inline(always)]
    pub fn fields(&self) -> (&[FieldSpan], &[u8]) {
        (&self.spans, &self.buffer[self.spans_start..self.end])
    }

    /// The splitter, which also unescapes fields.
    #[inline(always)]
    pub fn splitter(&self) -> &Splitter {
        &self.splitter
    }

    /// All text in the buffer.
    #[inline(always)]
    pub fn text(&self) -> &[u8] {
        &self.buffer[..self.end]
    }

    /// The already parsed prefix of the text, which [`room`](RecordBuffer::room) drops.
    pub fn consumed(&self) -> &[u8] {
        &self.buffer[..self.start]
    }

    /// Drops the consumed text, and returns the free space to read into.
    pub fn room(&mut self) -> &mut [u8] {
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
        }
        self.end -= self.start;
        (self.start, self.spans_start) = (0, 0);
        if self.buffer.len() - self.end < READ_BYTES / 2 {
            self.buffer.resize((self.buffer.len() * 2).max(READ_BYTES), 0);
        }
        &mut self.buffer[self.end..]
    }

    /// Records that `nbytes` bytes were read into the free space; 0 means end of input.
    pub fn filled(&mut self, nbytes: usize) {
        self.end += nbytes;
        self.at_end |= nbytes == 0;
        self.defers_rescan =
            !self.at_end && self.scanned_bytes > READ_BYTES && self.end - self.start < 2 * self.scanned_bytes;
    }

    /// Takes the memory for reuse, unless it has grown for a very long record. The text is lost.
    pub fn take_buffer(&mut self) -> Vec<u8> {
        (self.start, self.spans_start, self.end) = (0, 0, 0);
        let buffer = std::mem::take(&mut self.buffer);
        if buffer.len() <= 4 * READ_BYTES { buffer } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::csv_parse::DialectOptions;

    /// Feeds `text` in 1 KiB chunks. Returns the record lengths and the final result.
    fn split(text: &str) -> (Vec<usize>, NextRecord) {
        let (dialect, _) = Dialect::sniff("a.csv", b"a,b\n1,2\n", true, &DialectOptions::default()).unwrap();
        let mut records = RecordBuffer::new(&dialect, true, &[0, 1], 0, Vec::new());
        let (mut chunks, mut lengths) = (text.as_bytes().chunks(1024), Vec::new());
        loop {
            match records.advance::<false>() {
                NextRecord::Record { bytes, .. } => lengths.push(bytes.len()),
                NextRecord::More => {
                    let chunk = chunks.next().unwrap_or_default();
                    records.room()[..chunk.len()].copy_from_slice(chunk);
                    records.filled(chunk.len());
                }
                stop => return (lengths, stop),
            }
        }
    }

    /// Rescanning after each chunk would process 128 GiB here.
    #[test]
    fn a_long_record_in_short_reads_is_split_in_linear_time() {
        let long = "x".repeat(16 << 20);
        assert_eq!(split(&format!("a,b\n1,\"{long}\"\n2,3\n")), (vec![long.len() + 5, 4], NextRecord::Done));
        assert_eq!(split(&format!("a,b\n2,3\n1,\"{long}")), (vec![4], NextRecord::Unclosed(2)));
    }
}
