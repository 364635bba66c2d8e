//! A set of integer keys: a bit for each number of their range, or a Bloom filter if that range is too wide.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::ScalarValue;
use datafusion::common::cast::as_binary_array;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, lit};
use datafusion::physical_plan::ExecutionPlan;
use futures::TryStreamExt;

/// The most keys that a set is made of.
pub(super) const KEYS_MAX: usize = 1 << 23;

/// The bits of a Bloom filter for each key. With them it takes less than one in a hundred other numbers for keys.
const BLOOM_BITS: usize = 16;

/// A set has a bit for each number if that takes at most this many bits for each key, or [`SMALL_BITS`] in all.
const EXACT_BITS: u64 = 512;
const SMALL_BITS: u64 = 1 << 20;

/// The bits of the largest set: 16 MiB.
const BITS_MAX: u64 = (KEYS_MAX * BLOOM_BITS) as u64;

/// Has all keys that it was made of, and perhaps some others.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeySet {
    least: i64,
    /// Less than `least` if there are no keys.
    largest: i64,
    /// True if bit `n` stands for `least + n`. The last bit is then 0, and stands for all numbers outside the range.
    is_exact: bool,
    /// Never empty. A Bloom filter has a power of two of them.
    words: Vec<u64>,
}

/// True if the values of this type are keys.
pub(super) fn is_key(data_type: &DataType) -> bool {
    data_type.is_integer() && *data_type != DataType::UInt64 || *data_type == DataType::Date32
}

impl KeySet {
    pub(super) fn of(keys: &[i64]) -> KeySet {
        let (least, largest) = (keys.iter().copied().min().unwrap_or(0), keys.iter().copied().max().unwrap_or(-1));
        let span = largest.abs_diff(least);
        let is_exact = span < (keys.len() as u64 * EXACT_BITS).clamp(SMALL_BITS, BITS_MAX);
        let words = match is_exact {
            true => (span as usize + 2).div_ceil(64),
            false => (keys.len() * BLOOM_BITS).div_ceil(64).next_power_of_two(),
        };
        let mut set = KeySet { least, largest, is_exact, words: vec![0; words] };
        for key in keys {
            let (word, bits) = if is_exact { set.exact_bit(*key) } else { set.bloom_bits(*key) };
            set.words[word] |= bits;
        }
        set
    }

    /// The set that has every number.
    pub(super) fn full() -> KeySet {
        KeySet { least: i64::MIN, largest: i64::MAX, is_exact: false, words: vec![u64::MAX] }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.largest < self.least
    }

    /// For each value whether the set has it. It does not have NULL.
    pub(crate) fn has_each(&self, values: &ArrayRef) -> Result<BooleanBuffer> {
        let values = cast(values, &DataType::Int64)?;
        let keys: &[i64] = values.as_primitive::<Int64Type>().values();
        let are_set = |(word, bits): (usize, u64)| self.words[word] & bits == bits;
        let found = match self.is_exact {
            true => BooleanBuffer::collect_bool(keys.len(), |at| are_set(self.exact_bit(keys[at]))),
            false => BooleanBuffer::collect_bool(keys.len(), |at| are_set(self.bloom_bits(keys[at]))),
        };
        Ok(values.nulls().map_or_else(|| found.clone(), |nulls| &found & nulls.inner()))
    }

    /// The terms that say that a column of this type is in the range of the keys.
    pub(crate) fn range_of(
        &self,
        column: &Arc<dyn PhysicalExpr>,
        data_type: &DataType,
    ) -> impl Iterator<Item = Arc<dyn PhysicalExpr>> {
        [(Operator::GtEq, self.least), (Operator::LtEq, self.largest)].into_iter().filter_map(|(operator, key)| {
            // An end that the type cannot hold excludes nothing.
            let key = ScalarValue::from(key).cast_to(data_type).ok()?;
            Some(Arc::new(BinaryExpr::new(Arc::clone(column), operator, lit(key))) as _)
        })
    }

    fn exact_bit(&self, key: i64) -> (usize, u64) {
        let bit = (key.wrapping_sub(self.least) as u64).min(self.words.len() as u64 * 64 - 1);
        ((bit / 64) as usize, 1 << (bit % 64))
    }

    /// Four bits of one word, so that a key costs one access to memory.
    fn bloom_bits(&self, key: i64) -> (usize, u64) {
        let product = u128::from(key as u64 ^ 0x243f_6a88_85a3_08d3) * 0x9e37_79b9_7f4a_7c15;
        let hash = product as u64 ^ (product >> 64) as u64;
        let bits = [0, 6, 12, 18].iter().fold(0, |bits, shift| bits | 1 << (hash >> shift & 63));
        ((hash >> 32) as usize & (self.words.len() - 1), bits)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let head = [self.least as u64, self.largest as u64, self.is_exact.into()];
        head.iter().chain(&self.words).map(|word| word.to_le_bytes()).collect::<Vec<_>>().into_flattened()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<KeySet> {
        let (head, words) = bytes.as_chunks().0.split_first_chunk().filter(|(_, words)| !words.is_empty())?;
        let [least, largest, is_exact] = head.map(i64::from_le_bytes);
        let words = words.iter().copied().map(u64::from_le_bytes).collect();
        Some(KeySet { least, largest, is_exact: is_exact == 1, words })
    }

    /// Runs a plan whose one row is that of a [`KeySetExec`](super::KeySetExec).
    pub(crate) async fn read(plan: &Arc<dyn ExecutionPlan>, context: &Arc<TaskContext>) -> Result<KeySet> {
        let missing = || DataFusionError::Internal("a stage lacks its set of keys".to_owned());
        let batch = plan.execute(0, Arc::clone(context))?.try_next().await?.ok_or_else(missing)?;
        as_binary_array(batch.column(0))?.iter().next().flatten().and_then(KeySet::decode).ok_or_else(missing)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::Int64Array;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn found(set: &KeySet, keys: impl Into<Int64Array>) -> usize {
        let sent = KeySet::decode(&set.encode()).unwrap();
        sent.has_each(&(Arc::new(keys.into()) as ArrayRef)).unwrap().count_set_bits()
    }

    #[test]
    fn a_set_has_all_its_keys_and_few_others() {
        for seed in 0..63 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let keys: Vec<i64> = (0..500).map(|_| random.random::<i64>() >> seed & !1).collect();
            let set = KeySet::of(&keys);
            assert_eq!(found(&set, keys.clone()), 500, "seed {seed}");
            let others = found(&set, keys.iter().map(|key| key + 1).collect::<Vec<_>>());
            assert!(others <= if set.is_exact { 0 } else { 15 }, "seed {seed}: {others}");
        }
    }

    #[test]
    fn numbers_beyond_the_range_are_no_keys() {
        for largest in 60..70 {
            let set = KeySet::of(&[0, largest]);
            assert_eq!(found(&set, vec![i64::MIN, -1, largest + 1, largest + 64, i64::MAX]), 0);
        }
    }

    #[test]
    fn the_ends_of_the_numbers_are_keys_like_others() {
        assert_eq!(found(&KeySet::of(&[i64::MIN, i64::MAX]), vec![i64::MIN, i64::MAX]), 2);
    }

    #[test]
    fn the_full_set_has_all_but_null_and_the_empty_one_nothing() {
        let values = vec![Some(-1), Some(0), None];
        assert_eq!((found(&KeySet::full(), values.clone()), found(&KeySet::of(&[]), values)), (2, 0));
    }
}
