//! The CSV tokenizer: finds the fields of a record, following RFC 4180 with the leniency of the csv crate.
//!
//! It neither copies nor decodes. In a quoted field it searches only for the closing quote. In an unquoted one it
//! searches for the next delimiter or line end, eight bytes at a time. Unprojected fields cost only this search.

use memchr::{memchr, memchr_iter, memchr2};

use super::marks::Punctuation;
use super::mask::{WINDOW, mask};

/// The byte range of a projected field within its record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FieldSpan {
    pub start: usize,
    pub end: usize,
    pub form: Form,
}

/// How a field is quoted, which determines the unescaping that it needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// No unescaping is needed.
    #[default]
    Plain,
    /// The field contains doubled quotes or escapes.
    Escaped,
    /// Text follows the closing quote. The span includes the opening quote.
    Tailed,
}

/// The result of searching a buffer for its first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FoundRecord {
    /// A record at `start..end` with this many fields. Empty lines and comments may precede it.
    Record { start: usize, end: usize, fields: usize },
    /// Only empty lines and comments up to this offset, which is the end of the file.
    Nothing(usize),
    /// More input is needed. The bytes before this offset can be dropped.
    More(usize),
    /// The quote at this offset is never closed.
    Unclosed(usize),
}

impl FoundRecord {
    /// Extends a record of `bytes` that ends in a carriage return over the rest of its line end, which would otherwise
    /// look like an empty line.
    #[inline]
    pub fn with_line_end(self, bytes: &[u8], at_end: bool) -> FoundRecord {
        let FoundRecord::Record { start, end, fields } = self else { return self };
        match bytes[end - 1..] {
            [b'\r', b'\n', ..] => FoundRecord::Record { start, end: end + 1, fields },
            // Writing CRLF in text mode on Windows produces this.
            [b'\r', b'\r', b'\n', ..] => FoundRecord::Record { start, end: end + 2, fields },
            [b'\r'] | [b'\r', b'\r'] if !at_end => FoundRecord::More(start),
            _ => self,
        }
    }
}

/// The result of searching for a field's closing quote.
enum ClosingQuote {
    /// The quote's offset, and the form of the text before it.
    At(usize, Form),
    /// The last byte is a quote, and the next one determines whether it is escaped.
    Undecided,
    /// The input has no closing quote.
    Missing,
}

/// The span index of a column that is not projected.
const NOT_PROJECTED: u32 = u32::MAX;

/// Finds the fields of records.
#[derive(Clone, Debug)]
pub struct Splitter {
    delimiter: u8,
    quote: u8,
    escape: Option<u8>,
    comment: Option<u8>,
    /// The span index of each column; [`NOT_PROJECTED`] if it is not projected.
    span_indices: Vec<u32>,
}

impl Splitter {
    /// Creates a splitter that projects the distinct column indices `projection`.
    pub fn new(marks: Punctuation, escape: Option<u8>, comment: Option<u8>, projection: &[usize]) -> Splitter {
        let mut span_indices = vec![NOT_PROJECTED; projection.iter().max().map_or(0, |last| last + 1)];
        for (index, &column) in (0..).zip(projection) {
            span_indices[column] = index;
        }
        Splitter {
            delimiter: marks.delimiter,
            quote: marks.quote,
            escape: escape.filter(|escape| *escape != marks.quote),
            comment,
            span_indices,
        }
    }

    /// Finds the first record in `bytes`, and stores the spans of its projected fields in `spans`. The spans of missing
    /// fields keep their old values. `at_end` is set if the file ends with `bytes`.
    #[inline]
    pub fn record(&self, bytes: &[u8], at_end: bool, spans: &mut [FieldSpan]) -> FoundRecord {
        let start = match self.record_start(bytes, at_end) {
            Ok(start) => start,
            Err(found) => return found,
        };
        let mut cursor = start;
        let mut fields = 0;
        loop {
            let mut span = FieldSpan { start: cursor, end: cursor, form: Form::Plain };
            if bytes.get(cursor) == Some(&self.quote) {
                cursor = match self.scan_quoted(bytes, cursor, at_end, start, &mut span) {
                    Ok(after) => after,
                    Err(found) => return found,
                };
            } else {
                cursor = self.unquoted_end(bytes, cursor);
                span.end = cursor;
            }
            let byte = bytes.get(cursor);
            if byte.is_none() && !at_end {
                return FoundRecord::More(start);
            }
            if let Some(&index) = self.span_indices.get(fields)
                && let Some(slot) = spans.get_mut(index as usize)
            {
                *slot = span;
            }
            fields += 1;
            cursor += 1;
            match byte {
                Some(byte) if *byte == self.delimiter => {}
                Some(_) => return FoundRecord::Record { start, end: cursor, fields },
                None => return FoundRecord::Record { start, end: cursor - 1, fields },
            }
        }
    }

    /// As [`record`](Splitter::record), for a file of one column. There an empty line is a record with an empty field.
    /// `bytes` must not begin within a line end: see [`FoundRecord::with_line_end`].
    #[inline]
    pub fn record_or_empty_line(&self, bytes: &[u8], at_end: bool, spans: &mut [FieldSpan]) -> FoundRecord {
        let mut start = 0;
        while self.comment.is_some() && bytes.get(start) == self.comment.as_ref() {
            let Some(end) = memchr(b'\n', &bytes[start..]) else { break };
            start += end + 1;
        }
        let found = if matches!(bytes.get(start), Some(b'\n' | b'\r')) {
            spans.fill(FieldSpan::default());
            FoundRecord::Record { start, end: start + 1, fields: 1 }
        } else {
            self.record(bytes, at_end, spans)
        };
        found.with_line_end(bytes, at_end)
    }

    /// Skips empty lines and comments.
    #[inline]
    fn record_start(&self, bytes: &[u8], at_end: bool) -> Result<usize, FoundRecord> {
        let mut cursor = 0;
        loop {
            match bytes.get(cursor) {
                Some(b'\n' | b'\r') => cursor += 1,
                Some(byte) if self.comment == Some(*byte) => match memchr(b'\n', &bytes[cursor..]) {
                    Some(end) => cursor += end + 1,
                    None if at_end => return Err(FoundRecord::Nothing(bytes.len())),
                    None => return Err(FoundRecord::More(cursor)),
                },
                Some(_) => return Ok(cursor),
                None if at_end => return Err(FoundRecord::Nothing(cursor)),
                None => return Err(FoundRecord::More(cursor)),
            }
        }
    }

    /// Finds the end of the quoted field that begins at `open`. `start` is the start of its record.
    #[inline]
    fn scan_quoted(
        &self,
        bytes: &[u8],
        open: usize,
        at_end: bool,
        start: usize,
        span: &mut FieldSpan,
    ) -> Result<usize, FoundRecord> {
        let closing = match self.escape {
            None => self.closing_quote(bytes, open + 1, at_end),
            Some(escape) => self.closing_quote_escaped(bytes, open + 1, at_end, escape),
        };
        let (close, form) = match closing {
            ClosingQuote::At(close, form) => (close, form),
            ClosingQuote::Undecided => return Err(FoundRecord::More(start)),
            ClosingQuote::Missing if at_end => return Err(FoundRecord::Unclosed(open)),
            ClosingQuote::Missing => return Err(FoundRecord::More(start)),
        };
        *span = FieldSpan { start: open + 1, end: close, form };
        let after = close + 1;
        match bytes.get(after) {
            None | Some(b'\n' | b'\r') => return Ok(after),
            Some(byte) if *byte == self.delimiter => return Ok(after),
            Some(_) => {}
        }
        // A stray quote. If the field began on an earlier line, the quote there was probably left open.
        if memchr(b'\n', &bytes[open..close]).is_some() {
            return Err(FoundRecord::Unclosed(open));
        }
        let end = self.unquoted_end(bytes, after);
        *span = FieldSpan { start: open, end, form: Form::Tailed };
        Ok(end)
    }

    /// Finds the closing quote of a field whose text begins at `cursor`.
    #[inline]
    fn closing_quote(&self, bytes: &[u8], mut cursor: usize, at_end: bool) -> ClosingQuote {
        let mut form = Form::Plain;
        while let Some(window) = bytes.get(cursor..).and_then(|rest| rest.first_chunk::<WINDOW>()) {
            let mut quotes = mask(window, self.quote);
            let mut next = cursor + WINDOW;
            while quotes != 0 {
                let index = quotes.trailing_zeros();
                if quotes >> index & 3 == 3 {
                    form = Form::Escaped;
                    quotes &= !(3 << index);
                } else if index as usize + 1 < WINDOW {
                    return ClosingQuote::At(cursor + index as usize, form);
                } else {
                    // The last byte of the window is a quote, and the next byte decides what it is.
                    match bytes.get(next) {
                        Some(byte) if *byte == self.quote => {
                            form = Form::Escaped;
                            next += 1;
                        }
                        None if !at_end => return ClosingQuote::Undecided,
                        _ => return ClosingQuote::At(cursor + index as usize, form),
                    }
                    quotes = 0;
                }
            }
            cursor = next;
        }
        loop {
            let Some(found) = bytes.get(cursor..).and_then(|rest| memchr(self.quote, rest)) else {
                return ClosingQuote::Missing;
            };
            match bytes.get(cursor + found + 1) {
                Some(byte) if *byte == self.quote => {
                    form = Form::Escaped;
                    cursor += found + 2;
                }
                // This may be the first half of a doubled quote.
                None if !at_end => return ClosingQuote::Undecided,
                _ => return ClosingQuote::At(cursor + found, form),
            }
        }
    }

    /// Finds the closing quote of a field that uses the escape character `escape`.
    fn closing_quote_escaped(&self, bytes: &[u8], mut cursor: usize, at_end: bool, escape: u8) -> ClosingQuote {
        let mut form = Form::Plain;
        loop {
            let found = bytes.get(cursor..).and_then(|rest| memchr2(self.quote, escape, rest));
            let Some(found) = found.map(|found| cursor + found) else { return ClosingQuote::Missing };
            let is_quote = bytes[found] == self.quote;
            match bytes.get(found + 1) {
                Some(&next) if !is_quote || next == self.quote => {
                    form = Form::Escaped;
                    cursor = found + 2;
                }
                None if !at_end => return ClosingQuote::Undecided,
                None if !is_quote => return ClosingQuote::Missing,
                _ => return ClosingQuote::At(found, form),
            }
        }
    }

    /// The offset of the next delimiter or line end, or the length of `bytes`.
    #[inline]
    fn unquoted_end(&self, bytes: &[u8], mut cursor: usize) -> usize {
        let delimiters = u64::from(self.delimiter) * ONES;
        while let Some(word) = word(bytes, cursor) {
            let matches = zero_byte_mask(word ^ delimiters)
                | zero_byte_mask(word ^ (b'\n' as u64 * ONES))
                | zero_byte_mask(word ^ (b'\r' as u64 * ONES));
            if matches != 0 {
                return cursor + matches.trailing_zeros() as usize / 8;
            }
            cursor += 8;
        }
        let rest = bytes.get(cursor..).unwrap_or_default();
        let is_terminator = |byte: &u8| *byte == self.delimiter || *byte == b'\n' || *byte == b'\r';
        rest.iter().position(is_terminator).map_or(bytes.len(), |found| cursor + found)
    }

    /// Appends a field's text to `text`.
    pub fn unescape(&self, field: &[u8], form: Form, text: &mut Vec<u8>) {
        match form {
            Form::Plain => text.extend_from_slice(field),
            Form::Escaped if self.escape.is_none() => {
                let mut from = 0;
                for quote in memchr_iter(self.quote, field) {
                    // Only the first half of a doubled quote is text.
                    if quote >= from {
                        text.extend_from_slice(&field[from..=quote]);
                        from = quote + 2;
                    }
                }
                text.extend_from_slice(field.get(from..).unwrap_or_default());
            }
            Form::Escaped => {
                self.unescape_quoted(field, text);
            }
            Form::Tailed => {
                let quoted = field.get(1..).unwrap_or_default();
                let tail = self.unescape_quoted(quoted, text);
                text.extend_from_slice(quoted.get(tail..).unwrap_or_default());
            }
        }
    }

    /// Appends the text up to the closing quote of `field`. Returns the offset after that quote, or the field's length
    /// if there is none.
    fn unescape_quoted(&self, field: &[u8], text: &mut Vec<u8>) -> usize {
        let mut cursor = 0;
        while let Some(&byte) = field.get(cursor) {
            let next = field.get(cursor + 1);
            if byte == self.quote && next != Some(&self.quote) {
                return cursor + 1;
            }
            let is_escape = byte == self.quote || self.escape == Some(byte);
            match next {
                Some(&next) if is_escape => {
                    text.push(next);
                    cursor += 2;
                }
                _ => {
                    text.push(byte);
                    cursor += 1;
                }
            }
        }
        field.len()
    }
}

/// The number of fields in a record, without empty ones after the first `expected`. Spreadsheets write such fields if
/// the sheet is wider than the table.
pub fn count_fields_trimmed(record: &[u8], fields: usize, expected: usize, delimiter: u8) -> usize {
    let extra_fields = fields.saturating_sub(expected);
    let end = record.iter().rposition(|byte| !matches!(byte, b'\n' | b'\r')).map_or(0, |last| last + 1);
    let tail = end.checked_sub(extra_fields).and_then(|start| record.get(start..end));
    if tail.is_some_and(|tail| tail.iter().all(|byte| *byte == delimiter)) { fields - extra_fields } else { fields }
}

/// Returns true if a line holds only white space.
pub fn is_blank(record: &[u8]) -> bool {
    record.iter().all(u8::is_ascii_whitespace)
}

const ONES: u64 = u64::from_le_bytes([1; 8]);
const HIGH_BITS: u64 = u64::from_le_bytes([0x80; 8]);

/// The eight bytes from `cursor` on, if there are as many.
#[inline(always)]
fn word(bytes: &[u8], cursor: usize) -> Option<u64> {
    let bytes = bytes.get(cursor..)?.first_chunk::<8>()?;
    Some(u64::from_le_bytes(*bytes))
}

/// Sets the top bit of the lowest byte that is zero. Higher bits have no meaning.
#[inline(always)]
fn zero_byte_mask(word: u64) -> u64 {
    word.wrapping_sub(ONES) & !word & HIGH_BITS
}
