//! An insertion-ordered hash table of encoded keys, for grouping and counting.
//!
//! Most keys are short strings or numbers, and lookups dominate the cost of grouping. So a short key is stored inline
//! in its entry, as one `u128` to hash and compare, and the index stores 32 bits of each hash to reject mismatches
//! without loading the entry.

use super::block::{BlockBuilder, ItemBlock, encode_to};
use starling_core::failure::FailureCause;

const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

const fn mix(hash: u64, word: u64) -> u64 {
    let product = (hash ^ word) as u128 * MULTIPLIER as u128;
    (product as u64) ^ ((product >> 64) as u64)
}

const fn seed(len: u64) -> u64 {
    mix(0x243f_6a88_85a3_08d3, len)
}

/// A hash of an encoded key that is stable across nodes, since it partitions keys among tasks. It is fast and unkeyed:
/// adversarial keys can collide, which only costs time.
pub fn key_hash(key: &[u8]) -> u64 {
    let mut hash = seed(key.len() as u64);
    let (chunks, rest) = key.as_chunks::<8>();
    for chunk in chunks {
        hash = mix(hash, u64::from_le_bytes(*chunk));
    }
    let mut tail = [0; 8];
    tail[..rest.len()].copy_from_slice(rest);
    mix(mix(hash, u64::from_le_bytes(tail)), MULTIPLIER)
}

/// The maximum length of an inline key, in bytes.
const SHORT_MAX: usize = 16;

/// [`key_hash`] of a short key, from its bytes as a little-endian word.
fn short_hash(word: u128, len: usize) -> u64 {
    const SEEDS: [u64; SHORT_MAX + 1] = {
        let mut seeds = [0; SHORT_MAX + 1];
        let mut len = 0;
        while len <= SHORT_MAX {
            seeds[len] = seed(len as u64);
            len += 1;
        }
        seeds
    };
    let mut hash = mix(SEEDS[len], word as u64);
    if len >= 8 {
        hash = mix(hash, (word >> 64) as u64);
    }
    if len == SHORT_MAX {
        hash = mix(hash, 0);
    }
    mix(hash, MULTIPLIER)
}

/// The bytes of a short key as a little-endian word; `None` for a long key. Reads whole words that overlap, which is
/// faster than copying so few bytes.
fn short_word(key: &[u8]) -> Option<u128> {
    let len = key.len();
    Some(if let (Some(first), Some(last)) = (key.first_chunk::<8>(), key.last_chunk::<8>()) {
        if len > SHORT_MAX {
            return None;
        }
        u128::from(u64::from_le_bytes(*first)) | u128::from(u64::from_le_bytes(*last)) << ((len - 8) * 8)
    } else if let (Some(first), Some(last)) = (key.first_chunk::<4>(), key.last_chunk::<4>()) {
        u128::from(u64::from(u32::from_le_bytes(*first)) | u64::from(u32::from_le_bytes(*last)) << ((len - 4) * 8))
    } else if let (Some(first), Some(last)) = (key.first(), key.last()) {
        let middle = u32::from(key[len / 2]) << (len / 2 * 8);
        u128::from(u32::from(*first) | middle | u32::from(*last) << ((len - 1) * 8))
    } else {
        0
    })
}

/// The bucket of a key, out of `count`. It uses the middle bits of the hash, because tables index by the low half,
/// which must still vary within one bucket.
pub fn bucket_of(key: &[u8], count: u32) -> usize {
    let middle = (key_hash(key) >> 16) as u32;
    ((u64::from(middle) * u64::from(count.max(1))) >> 32) as usize
}

/// A key that is being looked up.
#[derive(Clone, Copy)]
struct KeyProbe<'a> {
    hash: u32,
    len: u32,
    /// The bytes of a short key as a little-endian word; 0 for a long key.
    word: u128,
    /// The bytes of a long key; unused for a short key.
    long: &'a [u8],
}

impl<'a> KeyProbe<'a> {
    fn of(key: &'a [u8]) -> Result<KeyProbe<'a>, FailureCause> {
        Ok(match short_word(key) {
            Some(word) => KeyProbe::short(word, key.len()),
            None => {
                let len = u32::try_from(key.len()).map_err(|_| FailureCause::Codec {
                    message: format!("a key of {} bytes is too large: the limit is 4 GiB", key.len()),
                })?;
                KeyProbe { hash: key_hash(key) as u32, len, word: 0, long: key }
            }
        })
    }

    fn short(word: u128, len: usize) -> KeyProbe<'static> {
        KeyProbe { hash: short_hash(word, len) as u32, len: len as u32, word, long: &[] }
    }

    fn is_short(&self) -> bool {
        self.len as usize <= SHORT_MAX
    }
}

/// A key and its value.
struct KeyEntry<V> {
    /// The bytes of a short key; for a long key its offset in `KeyTable::long`.
    key: [u8; SHORT_MAX],
    len: u32,
    hash: u32,
    value: V,
}

impl<V> KeyEntry<V> {
    fn key<'a>(&'a self, long: &'a [u8]) -> &'a [u8] {
        let len = self.len as usize;
        if len <= SHORT_MAX { &self.key[..len] } else { &long[self.long_key_offset()..][..len] }
    }

    /// The offset of a long key.
    fn long_key_offset(&self) -> usize {
        u128::from_le_bytes(self.key) as usize
    }

    fn is(&self, probe: &KeyProbe<'_>, long: &[u8]) -> bool {
        self.len == probe.len
            && if probe.is_short() { u128::from_le_bytes(self.key) == probe.word } else { self.key(long) == probe.long }
    }
}

/// A table with a value for each key.
pub struct KeyTable<V> {
    /// An open-addressing index whose size is a power of two. A slot is 0 if vacant. Otherwise its high half is the low
    /// half of the key's hash, and its low half is the entry's index plus 1.
    index: Vec<u64>,
    entries: Vec<KeyEntry<V>>,
    /// The bytes of the long keys.
    long: Vec<u8>,
}

impl<V> Default for KeyTable<V> {
    fn default() -> KeyTable<V> {
        KeyTable { index: Vec::new(), entries: Vec::new(), long: Vec::new() }
    }
}

/// The result of looking a key up.
enum ProbeResult {
    /// The key has the entry with this number.
    Occupied(usize),
    /// The key is absent, and belongs in this slot of the index.
    Vacant(usize),
}

impl<V> KeyTable<V> {
    /// The value of `key`.
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        if self.index.is_empty() {
            return None;
        }
        match self.find(&KeyProbe::of(key).ok()?) {
            ProbeResult::Occupied(entry_index) => Some(&self.entries[entry_index].value),
            ProbeResult::Vacant(_) => None,
        }
    }

    /// The value of `key`, made by `init` if the key is new.
    pub fn get_or_insert_with(&mut self, key: &[u8], init: impl FnOnce() -> V) -> Result<&mut V, FailureCause> {
        self.entry(&KeyProbe::of(key)?, init)
    }

    fn entry(&mut self, probe: &KeyProbe<'_>, init: impl FnOnce() -> V) -> Result<&mut V, FailureCause> {
        self.reserve(1)?;
        let entry_index = match self.find(probe) {
            ProbeResult::Occupied(entry_index) => entry_index,
            ProbeResult::Vacant(position) => {
                let entry_index = self.entries.len();
                let key = if probe.is_short() { probe.word } else { self.long.len() as u128 };
                self.long.extend_from_slice(probe.long);
                self.entries.push(KeyEntry { key: key.to_le_bytes(), len: probe.len, hash: probe.hash, value: init() });
                self.index[position] = slot(probe.hash, entry_index);
                entry_index
            }
        };
        Ok(&mut self.entries[entry_index].value)
    }

    fn find(&self, probe: &KeyProbe<'_>) -> ProbeResult {
        let mask = self.index.len() - 1;
        let mut position = probe.hash as usize & mask;
        loop {
            let slot = self.index[position];
            if slot == 0 {
                return ProbeResult::Vacant(position);
            }
            let entry_index = (slot as u32 - 1) as usize;
            if (slot >> 32) as u32 == probe.hash && self.entries[entry_index].is(probe, &self.long) {
                return ProbeResult::Occupied(entry_index);
            }
            position = (position + 1) & mask;
        }
    }

    /// Reserves capacity for `additional` keys. The load factor stays at most 3/4, to keep probe sequences short.
    fn reserve(&mut self, additional: usize) -> Result<(), FailureCause> {
        while self.entries.len() + additional > self.index.len() / 4 * 3 {
            self.grow()?;
        }
        Ok(())
    }

    fn grow(&mut self) -> Result<(), FailureCause> {
        let size = (self.index.len() * 2).max(64);
        if size as u64 > 1 << 32 {
            return Err(FailureCause::Error {
                message: "more than 3 billion keys in one partition: use more partitions".into(),
                sources: Vec::new(),
            });
        }
        let mask = size - 1;
        self.index.clear();
        self.index.resize(size, 0);
        for (entry_index, entry) in self.entries.iter().enumerate() {
            let mut position = entry.hash as usize & mask;
            while self.index[position] != 0 {
                position = (position + 1) & mask;
            }
            self.index[position] = slot(entry.hash, entry_index);
        }
        Ok(())
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// True if there are no keys.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The keys and values, the keys in the order in which they were first seen.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &V)> {
        self.entries.iter().map(|entry| (entry.key(&self.long), &entry.value))
    }

    /// Keys and values as a task's output, split into `count` buckets by key.
    pub fn into_buckets(
        self,
        count: u32,
        mut encode: impl FnMut(&V, &mut BlockBuilder) -> Result<(), FailureCause>,
    ) -> Result<super::Buckets, FailureCause> {
        let mut buckets: Vec<(BlockBuilder, BlockBuilder)> = Vec::new();
        buckets.resize_with(count.max(1) as usize, Default::default);
        for (key, value) in self.iter() {
            let (keys, items) = &mut buckets[if count > 1 { bucket_of(key, count) } else { 0 }];
            keys.push(key)?;
            encode(value, items)?;
        }
        Ok(super::Buckets(
            buckets.into_iter().map(|(keys, items)| keyed_bucket(keys.finish(), items.finish())).collect(),
        ))
    }
}

/// The number of short keys that are looked up together.
const LOOKUP_BATCH: usize = 32;

/// Adds up counts for each key.
///
/// In a large table, nearly every lookup misses the cache twice, in the index and in the entries. Short keys are
/// therefore looked up in batches, so that the misses overlap.
#[derive(Default)]
pub struct Counts {
    table: KeyTable<u64>,
    pending: Vec<(u64, KeyProbe<'static>)>,
}

impl Counts {
    /// Adds to a key's count.
    pub fn add(&mut self, key: &[u8], count: u64) -> Result<(), FailureCause> {
        match short_word(key) {
            Some(word) => self.defer(KeyProbe::short(word, key.len()), count),
            None => {
                // Flush the pending keys first, to preserve insertion order.
                self.flush_pending()?;
                *self.table.get_or_insert_with(key, || 0)? += count;
                Ok(())
            }
        }
    }

    /// Adds to the count of the key that is the encoding of `text`.
    pub fn add_text(&mut self, text: &str, count: u64) -> Result<(), FailureCause> {
        // A short string is encoded as a one-byte length followed by its bytes.
        if text.len() < SHORT_MAX
            && let Some(word) = short_word(text.as_bytes())
        {
            return self.defer(KeyProbe::short(word << 8 | text.len() as u128, text.len() + 1), count);
        }
        let mut encoded = Vec::with_capacity(text.len() + 5);
        encode_to(text, &mut encoded)?;
        self.add(&encoded, count)
    }

    fn defer(&mut self, probe: KeyProbe<'static>, count: u64) -> Result<(), FailureCause> {
        self.pending.push((count, probe));
        if self.pending.len() == LOOKUP_BATCH { self.flush_pending() } else { Ok(()) }
    }

    /// Applies the pending counts.
    fn flush_pending(&mut self) -> Result<(), FailureCause> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.table.reserve(self.pending.len())?;
        let KeyTable { index, entries, .. } = &mut self.table;
        let mask = index.len() - 1;
        let mut slots = [0; LOOKUP_BATCH];
        for (slot, (_, probe)) in slots.iter_mut().zip(&self.pending) {
            *slot = index[probe.hash as usize & mask];
        }
        // Most keys already exist, and are found by the first probe.
        let mut is_hit = [false; LOOKUP_BATCH];
        for ((is_hit, slot), (_, probe)) in is_hit.iter_mut().zip(slots).zip(&self.pending) {
            let entry = entries.get((slot as u32).wrapping_sub(1) as usize);
            *is_hit = entry.is_some_and(|entry| entry.is(probe, &[]));
        }
        for ((is_hit, slot), (count, probe)) in is_hit.into_iter().zip(slots).zip(&self.pending) {
            if is_hit {
                self.table.entries[(slot as u32 - 1) as usize].value += count;
            } else {
                *self.table.entry(probe, || 0)? += count;
            }
        }
        self.pending.clear();
        Ok(())
    }

    /// Applies the pending counts, and returns the table.
    pub fn finish(mut self) -> Result<KeyTable<u64>, FailureCause> {
        self.flush_pending()?;
        Ok(self.table)
    }
}

fn slot(hash: u32, entry_index: usize) -> u64 {
    u64::from(hash) << 32 | (entry_index as u64 + 1)
}

fn keyed_bucket(keys: ItemBlock, items: ItemBlock) -> super::Bucket {
    super::Bucket { keys: Some(keys), items }
}
