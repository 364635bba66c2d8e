//! The index of a spilled value with parts. It stays in memory, so that reading a part costs only that part.
//!
//! It takes 16 bytes per part, and about 8 per buffer.

use bytes::Bytes;

use super::disk::BlockSection;
use crate::parts::{PartsLayout, encode_only};
use crate::value::{CodecError, Encoded};

pub(super) struct PartIndex {
    /// The number of parts, absent ones included.
    len: u32,
    /// The parts that are present, in the order of their numbers.
    entries: Box<[PartEntry]>,
    /// For each of them the list of its sections (postcard).
    tables: Box<[u8]>,
}

struct PartEntry {
    number: u32,
    /// The start of the part's list in `tables`.
    table_start: u32,
    /// The offset of the part's first section in the block. The others follow it without gaps.
    offset: u64,
}

impl PartIndex {
    /// The index of a block with this head and these sections. `None` unless it encodes a value with parts.
    pub(super) fn new(head: &[u8], sections: &[BlockSection]) -> Option<PartIndex> {
        let PartsLayout { len, entries: parts } = PartsLayout::of(head)?;
        let (mut entries, mut tables) = (Vec::with_capacity(parts.len()), Vec::new());
        let (mut offset, mut next_buffer) = (sections.first()?.0, 0);
        for (number, part_head, buffers) in parts {
            let numbers = next_buffer..next_buffer + 1 + buffers.len();
            let is_contiguous = [part_head].into_iter().chain(buffers).map(|it| it as usize).eq(numbers.clone());
            let table = sections.get(numbers.start + 1..numbers.end + 1).filter(|_| is_contiguous)?;
            entries.push(PartEntry { number, table_start: tables.len().try_into().ok()?, offset });
            tables = postcard::to_extend(table, tables).ok()?;
            offset += table.iter().map(|section| section.0).sum::<u64>();
            next_buffer = numbers.end;
        }
        let is_sorted = entries.is_sorted_by(|a, b| a.number < b.number);
        is_sorted.then(|| PartIndex { len, entries: entries.into(), tables: tables.into() })
    }

    /// The offset of a part in the block, and its sections. `None` if the part is absent.
    pub(super) fn locate(&self, number: u32) -> Option<(u64, Vec<BlockSection>)> {
        let entry = &self.entries[self.entries.binary_search_by_key(&number, |entry| entry.number).ok()?];
        Some((entry.offset, postcard::from_bytes(&self.tables[entry.table_start as usize..]).ok()?))
    }

    /// The encoding of the value with only this part, from the contents of its sections.
    pub(super) fn encode(&self, number: u32, sections: Vec<Bytes>) -> Result<Encoded, CodecError> {
        encode_only(self.len, number, sections)
    }
}
