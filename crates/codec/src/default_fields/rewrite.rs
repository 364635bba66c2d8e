//! Copies a message without its default fields, and optionally in a canonical order.
//!
//! Digests of the canonical form are stored, so that form must never change.

use std::ops::Range;

use super::Cursor;
use crate::cbor_reader::{Head, LIST, MAP, Malformed, Reader, Remaining};

/// In the first byte of a header, this says that a length of eight bytes follows.
const LONG_LENGTH: u8 = 27;

/// The order of the entries of maps and the elements of hash sets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Kept,
    /// By their rewritten bytes.
    Sorted,
}

/// Returns the first item of `message` as CBOR in which each list and map has a length of eight bytes.
pub(crate) fn rewrite(message: &[u8], defaults: Cursor<'_>, order: Order) -> Result<Vec<u8>, Malformed> {
    let mut rewriter = Rewriter { reader: Reader::new(message), order, output: Vec::with_capacity(message.len() + 32) };
    rewriter.value(defaults)?;
    Ok(rewriter.output)
}

struct Rewriter<'a> {
    reader: Reader<'a>,
    order: Order,
    output: Vec<u8>,
}

/// A list or map that is being written.
struct Container {
    /// The offset of its first part in the output.
    start: usize,
    length: u64,
    /// The ranges of its parts in the output. `None` if they keep their order.
    parts: Option<Vec<Range<usize>>>,
}

impl Rewriter<'_> {
    fn value(&mut self, defaults: Cursor<'_>) -> Result<(), Malformed> {
        let start = self.reader.offset();
        match self.reader.head()? {
            Head::List(remaining) => self.list(remaining, defaults)?,
            Head::Map(remaining) => self.map(remaining, defaults)?,
            Head::Text(_) | Head::Other => self.output.extend_from_slice(self.reader.since(start)),
        }
        Ok(())
    }

    fn list(&mut self, mut remaining: Remaining, defaults: Cursor<'_>) -> Result<(), Malformed> {
        let mut list = self.begin(LIST, if defaults.is_set() { self.order } else { Order::Kept });
        while self.reader.has_next(&mut remaining) {
            let start = self.output.len();
            self.value(defaults.element(list.length))?;
            list.add_part(start..self.output.len());
        }
        self.finish(list);
        Ok(())
    }

    fn map(&mut self, mut remaining: Remaining, mut defaults: Cursor<'_>) -> Result<(), Malformed> {
        let mut map = self.begin(MAP, self.order);
        while self.reader.has_next(&mut remaining) {
            let (start, name) = (self.output.len(), self.reader.peek_text());
            self.value(Cursor::EMPTY)?;
            let value_defaults = defaults.entry(name, &self.reader);
            if value_defaults.is_default() {
                self.output.truncate(start);
                self.reader.skip()?;
            } else {
                self.value(value_defaults)?;
                map.add_part(start..self.output.len());
            }
        }
        self.finish(map);
        Ok(())
    }

    /// Writes a header, whose length [`Rewriter::finish`] fills in.
    fn begin(&mut self, major: u8, order: Order) -> Container {
        self.output.push((major << 5) | LONG_LENGTH);
        self.output.extend_from_slice(&[0; size_of::<u64>()]);
        Container { start: self.output.len(), length: 0, parts: (order == Order::Sorted).then(Vec::new) }
    }

    fn finish(&mut self, Container { start, length, parts }: Container) {
        self.output[start - size_of::<u64>()..start].copy_from_slice(&length.to_be_bytes());
        if let Some(parts) = parts.filter(|parts| parts.len() > 1) {
            let mut parts: Vec<&[u8]> = parts.into_iter().map(|range| &self.output[range]).collect();
            parts.sort_unstable();
            let sorted = parts.concat();
            self.output[start..].copy_from_slice(&sorted);
        }
    }
}

impl Container {
    fn add_part(&mut self, range: Range<usize>) {
        self.length += 1;
        if let Some(parts) = &mut self.parts {
            parts.push(range);
        }
    }
}
