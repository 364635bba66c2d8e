//! Deterministic hash maps: without a random seed, iteration order depends only on the sequence of operations.
//!
//! The state machines must behave identically on every run, but the standard library's default hasher is randomly
//! seeded. Keys are ids that the cluster issues, or names that a program gives its own tasks, so hash flooding is not a
//! concern. Code that iterates over such a map sorts whatever becomes an effect.

use std::hash::{BuildHasherDefault, Hasher};

/// The hasher builder of [`FixedMap`], for other maps.
pub type FixedState = BuildHasherDefault<FixedHasher>;

/// A hash map without a random seed.
#[allow(clippy::disallowed_types, reason = "this is the type with a fixed hasher that the others are told to use")]
pub type FixedMap<K, V> = std::collections::HashMap<K, V, FixedState>;

/// A hash set without a random seed.
#[allow(clippy::disallowed_types, reason = "this is the type with a fixed hasher that the others are told to use")]
pub type FixedSet<K> = std::collections::HashSet<K, FixedState>;

/// A hasher that multiplies and folds each word. It takes a few cycles a word and spreads dense ids and short names
/// well enough.
///
/// Numbers that differ only in their low five bits land in adjacent buckets. Tasks mostly pass through a map in id
/// order, so few lookups miss the CPU cache, however large the map is.
#[derive(Clone, Copy, Debug, Default)]
pub struct FixedHasher(u64);

const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
/// The number of low bits that are added to the hash of the remaining bits.
const LOCALITY_BITS: u32 = 5;
/// The difference between the hashes of consecutive numbers. The standard library's tables take the bucket from the low
/// bits, and the control tag from the top seven.
const LOCALITY_STEP: u64 = 1 | 1 << 57;

impl FixedHasher {
    fn fold_number(&mut self, number: u64) {
        self.fold(number >> LOCALITY_BITS);
        self.0 = self.0.wrapping_add(number % (1 << LOCALITY_BITS) * LOCALITY_STEP);
    }

    fn fold(&mut self, word: u64) {
        let wide = u128::from(self.0 ^ word ^ 0x517c_c1b7_2722_0a95) * u128::from(MULTIPLIER);
        self.0 = (wide as u64) ^ ((wide >> 64) as u64);
    }
}

impl Hasher for FixedHasher {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.fold(u64::from_le_bytes(*word));
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.fold(u64::from_le_bytes(last) ^ ((bytes.len() as u64) << 56));
    }

    fn write_u8(&mut self, value: u8) {
        self.fold(u64::from(value));
    }

    fn write_u32(&mut self, value: u32) {
        self.fold_number(u64::from(value));
    }

    fn write_u64(&mut self, value: u64) {
        self.fold_number(value);
    }

    fn write_usize(&mut self, value: usize) {
        self.fold(value as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::hash::BuildHasher;

    use super::*;
    use crate::ids::{JobId, TaskId};

    /// The number of buckets that 4,096 ids occupy in a table of 65,536.
    fn buckets(id: impl Fn(u32) -> TaskId) -> usize {
        (0..4_096).map(|number| FixedState::default().hash_one(id(number)) as u16).collect::<BTreeSet<_>>().len()
    }

    #[test]
    fn consecutive_tasks_are_neighbours() {
        let hashes = [64, 65, 95].map(|index| FixedState::default().hash_one(TaskId::new(JobId(7), index)) as u16);
        assert_eq!(hashes.map(|hash| hash.wrapping_sub(hashes[0])), [0, 1, 31]);
    }

    #[test]
    fn id_patterns_cause_few_collisions() {
        let task = |job, index| TaskId::new(JobId(job), index);
        let bucket_counts = [
            buckets(|number| task(1, number)),
            buckets(|number| task(1, number * 32)),
            buckets(|number| task(1, number << 16)),
            buckets(|number| task(number, 0)),
            buckets(|number| task(number / 64, number % 64)),
            buckets(|number| task(1, number / 64).part(number % 64)),
        ];
        assert!(bucket_counts.iter().all(|buckets| *buckets > 3_600), "{bucket_counts:?}");
    }
}
