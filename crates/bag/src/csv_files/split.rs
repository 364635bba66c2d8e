//! Resolves the block scans of a CSV file into record-aligned byte ranges.
//!
//! The parity of all quotes before a block gives its start state, which selects one of its two candidate record ends.
//! A range extends from the end of one block's first record to the end of the next block's. A record that spans blocks
//! belongs to the range in which it starts. A block in which no record ends yields no range.

use serde::{Deserialize, Serialize};

use super::scan::BlockScan;
use starling_files::csv_parse::Punctuation;

/// The bytes `start..end` of a file, which hold whole records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The offset of the first record.
    pub start: u64,
    /// The offset just past the last record.
    pub end: u64,
}

impl Range {
    /// The size in bytes.
    pub fn nbytes(&self) -> u64 {
        self.end - self.start
    }
}

/// A file's header and data ranges, split at record boundaries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split {
    /// The offset where the header ends and the data begins.
    pub header_end: u64,
    /// The ranges of the data, in order and without gaps. None of them is empty.
    pub ranges: Vec<Range>,
}

/// The file ends inside a quoted field, judging by the number of its quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnclosedQuote;

/// Cuts a file of `len` bytes at these record ends. The first one is the end of the header.
pub(crate) fn split(len: u64, mut ends: Vec<u64>) -> Split {
    let header_end = ends.first().copied().unwrap_or(len);
    ends.push(len);
    Split { header_end, ranges: ranges(&ends) }
}

/// The non-empty ranges between consecutive sorted offsets.
pub(super) fn ranges(offsets: &[u64]) -> Vec<Range> {
    let ranges = offsets.windows(2).map(|pair| Range { start: pair[0], end: pair[1] });
    ranges.filter(|range| range.start < range.end).collect()
}

/// The end of the first record in each block, provided that the quoting of the file at `path` is consistent.
///
/// # Errors
/// A warning for the user if it is not. The file must then be read as one range.
pub fn verified_record_ends(
    path: &str,
    marks: Punctuation,
    block_bytes: u64,
    scans: &[BlockScan],
) -> Result<Vec<u64>, String> {
    let (block, problem) = match (first_stray(marks, scans), record_ends(block_bytes, scans)) {
        (None, Ok(ends)) => return Ok(ends),
        (Some(block), _) => (block, "a stray quote; put the field in quotes and write each quote in it twice"),
        (None, Err(UnclosedQuote)) => {
            (scans.len().saturating_sub(1), "a quote that is never closed; close it, or double it if it is text")
        }
    };
    Err(format!(
        "{path}, near byte {}: {problem}, or set the option escape if there is a backslash before it; until then the file is read \
         in one piece, not in parallel",
        block as u64 * block_bytes,
    ))
}

/// The end of the first record in each block in which a record ends.
pub(super) fn record_ends(block_bytes: u64, scans: &[BlockScan]) -> Result<Vec<u64>, UnclosedQuote> {
    let mut in_quotes = false;
    let mut ends = Vec::with_capacity(scans.len() + 1);
    for (block_index, scan) in scans.iter().enumerate() {
        if let Some(end) = scan.end(in_quotes) {
            ends.push(block_index as u64 * block_bytes + end);
        }
        in_quotes ^= scan.quotes_odd;
    }
    if in_quotes { Err(UnclosedQuote) } else { Ok(ends) }
}

/// The number of the block with the file's first stray quote. Parity is right up to there.
fn first_stray(marks: Punctuation, scans: &[BlockScan]) -> Option<usize> {
    let mut in_quotes = false;
    // The start of the file counts as a record boundary.
    let mut previous_byte = b'\n';
    for (block_index, scan) in scans.iter().enumerate() {
        let Some(first) = scan.first else { continue };
        let is_stray_close = previous_byte == marks.quote && !in_quotes && !marks.is_edge(first);
        let is_stray_open = first == marks.quote && !in_quotes && !marks.is_edge(previous_byte);
        if is_stray_close || is_stray_open || scan.is_stray(in_quotes) {
            return Some(block_index);
        }
        in_quotes ^= scan.quotes_odd;
        previous_byte = scan.last.unwrap_or(previous_byte);
    }
    None
}
