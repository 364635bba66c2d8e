//! The boundary scan of one CSV block: its quote parity, and the end of its first record for both start states.
//!
//! Whether a block starts inside a quoted field depends on all earlier blocks, which other workers read. So the scan
//! speculates on both states, and `split` picks one once it knows every block's parity. Nothing is parsed, but the
//! bytes around each quote are checked. A quote that does not open or close a field and is not doubled is *stray*.
//! Parity is meaningless after a stray quote, so it is recorded too.

use std::ops::Range;

use memchr::{memchr, memchr_iter, memchr2};
use serde::{Deserialize, Serialize};

use starling_files::csv_parse::{BYTE_ORDER_MARK, Punctuation, WINDOW, mask};

/// The result of the boundary scan of one block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockScan {
    /// True if the block holds an odd number of quotes, so that the next block starts in the other state.
    pub(crate) quotes_odd: bool,
    /// The offset in the block just past its first record, if the block starts outside quotes.
    pub(crate) end_if_outside: Option<u64>,
    /// The offset in the block just past its first record, if the block starts in a quoted field.
    pub(crate) end_if_inside: Option<u64>,
    /// True if the block holds a stray quote, provided that it starts outside quotes.
    pub stray_if_outside: bool,
    /// True if the block holds a stray quote, provided that it starts in a quoted field.
    pub stray_if_inside: bool,
    /// The block's first byte. It may follow a quote at the end of the previous block.
    pub(crate) first: Option<u8>,
    /// The block's last byte. It may precede a quote at the start of the next block.
    pub(crate) last: Option<u8>,
}

impl BlockScan {
    /// The end of the block's first record, if the block starts in this state.
    pub fn end(&self, starts_inside: bool) -> Option<u64> {
        if starts_inside { self.end_if_inside } else { self.end_if_outside }
    }

    /// Returns true if a quote within the block is stray, if the block starts in this state.
    pub(crate) fn is_stray(&self, starts_inside: bool) -> bool {
        if starts_inside { self.stray_if_inside } else { self.stray_if_outside }
    }

    /// Scans the next bytes of the block. The first of them is at `offset` in the block.
    ///
    /// If the block starts outside quotes, a newline after an even number of quotes ends a record. If it starts in a
    /// quoted field, a newline after an odd number does. Once both ends are known, only quotes matter.
    pub fn update(&mut self, marks: Punctuation, offset: u64, bytes: &[u8]) {
        let (Some(&first), Some(&last)) = (bytes.first(), bytes.last()) else { return };
        match self.last {
            // This byte follows the quote that ended the previous chunk.
            Some(byte) if byte == marks.quote => self.check_after_quote(marks.is_edge(first)),
            Some(_) => {}
            None => self.first = Some(first),
        }
        let mut from = 0;
        while self.end_if_outside.is_none() || self.end_if_inside.is_none() {
            let record_end = if self.quotes_odd { &mut self.end_if_inside } else { &mut self.end_if_outside };
            let found = match record_end {
                // The end for this state is known, so only a quote can change anything.
                Some(_) => memchr(marks.quote, &bytes[from..]),
                None => memchr2(marks.quote, b'\n', &bytes[from..]),
            };
            let Some(found) = found.map(|found| from + found) else {
                from = bytes.len();
                break;
            };
            from = found + 1;
            if bytes[found] == b'\n' {
                *record_end = Some(offset + from as u64);
            } else {
                self.scan_quote(marks, bytes, found);
            }
        }
        self.scan_quotes(marks, bytes, from);
        self.last = Some(last);
    }

    /// Scans all quotes from `from` on.
    fn scan_quotes(&mut self, marks: Punctuation, bytes: &[u8], from: usize) {
        let (windows, rest) = bytes[from..].as_chunks::<WINDOW>();
        for (window_index, window) in windows.iter().enumerate() {
            let offset = from + window_index * WINDOW;
            let mut quotes = mask(window, marks.quote);
            while quotes != 0 {
                let index = quotes.trailing_zeros();
                if quotes >> index & 3 == 3 {
                    self.scan_quote_pair(marks, bytes, offset + index as usize);
                    quotes &= !(3 << index);
                } else {
                    self.scan_quote(marks, bytes, offset + index as usize);
                    quotes &= quotes - 1;
                }
            }
        }
        for found in memchr_iter(marks.quote, rest) {
            self.scan_quote(marks, bytes, bytes.len() - rest.len() + found);
        }
    }

    /// Scans two adjacent quotes, the first of them at `index`, as two calls of `scan_quote` would. In one state such a
    /// pair is text. In the other it may be stray, but in most files an earlier quote was, which leaves nothing to
    /// check.
    #[inline(always)]
    fn scan_quote_pair(&mut self, marks: Punctuation, bytes: &[u8], index: usize) {
        let stray = if self.quotes_odd { &mut self.stray_if_inside } else { &mut self.stray_if_outside };
        if !*stray {
            let before = if index == 0 { self.last } else { Some(bytes[index - 1]) };
            let after = bytes.get(index + 2).copied();
            *stray = [before, after].into_iter().flatten().any(|byte| !marks.is_edge(byte));
        }
    }

    /// Scans the quote at `index` in `bytes`. A neighbour outside of `bytes` is checked by the next call, or by
    /// `split`.
    fn scan_quote(&mut self, marks: Punctuation, bytes: &[u8], index: usize) {
        let before = if index == 0 { self.last } else { Some(bytes[index - 1]) };
        if before.is_some_and(|byte| !marks.is_edge(byte)) {
            // The quote can only close a field, or be the first half of a doubled one.
            *(if self.quotes_odd { &mut self.stray_if_inside } else { &mut self.stray_if_outside }) = true;
        }
        self.quotes_odd = !self.quotes_odd;
        if let Some(&after) = bytes.get(index + 1) {
            self.check_after_quote(marks.is_edge(after));
        }
    }

    /// Records a stray quote unless the next byte may follow a closing quote.
    fn check_after_quote(&mut self, is_followed_by_boundary: bool) {
        let stray = if self.quotes_odd { &mut self.stray_if_inside } else { &mut self.stray_if_outside };
        *stray |= !is_followed_by_boundary;
    }
}

/// Scans consecutive blocks of a file, from chunks of any size.
pub struct BlocksScanner {
    marks: Punctuation,
    block_bytes: u64,
    range: Range<u64>,
    /// The offset of the next byte within the range.
    offset: u64,
    scans: Vec<BlockScan>,
}

impl BlocksScanner {
    /// Creates a scanner for `range`, which must start at a block boundary.
    pub fn new(marks: Punctuation, block_bytes: u64, range: Range<u64>) -> BlocksScanner {
        let scans = vec![BlockScan::default(); (range.end - range.start).div_ceil(block_bytes) as usize];
        BlocksScanner { marks, block_bytes, range, offset: 0, scans }
    }

    /// Scans the next bytes of the range.
    pub fn update(&mut self, mut bytes: &[u8]) {
        if self.range.start + self.offset == 0 && bytes.starts_with(BYTE_ORDER_MARK) {
            // A byte-order mark is ignored, since a quote may follow it.
            self.offset = BYTE_ORDER_MARK.len() as u64;
            bytes = &bytes[BYTE_ORDER_MARK.len()..];
        }
        while !bytes.is_empty() {
            let (block, in_block) = (self.offset / self.block_bytes, self.offset % self.block_bytes);
            let chunk_len = usize::try_from(self.block_bytes - in_block).unwrap_or(usize::MAX).min(bytes.len());
            if let Some(scan) = self.scans.get_mut(block as usize) {
                scan.update(self.marks, in_block, &bytes[..chunk_len]);
            }
            self.offset += chunk_len as u64;
            bytes = &bytes[chunk_len..];
        }
    }

    /// The result for each block; `None` if there were not as many bytes as the range has.
    pub fn finish(self) -> Option<Vec<BlockScan>> {
        (self.range.start + self.offset == self.range.end).then_some(self.scans)
    }
}
