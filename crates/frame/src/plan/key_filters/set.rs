//! A set of integer keys: a bitmap over their range, or a Bloom filter if the range is too wide.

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

/// The maximum number of keys in a set.
pub(super) const KEYS_MAX: usize = 1 << 23;

/// Bloom filter bits per key, for a false positive rate below 1%.
const BLOOM_BITS: usize = 16;

/// A bitmap is used if it takes at most this many bits per key, or [`SMALL_BITS`] in total.
const EXACT_BITS: u64 = 512;
const SMALL_BITS: u64 = 1 << 20;

/// The bits of the largest set: 16 MiB.
const BITS_MAX: u64 = (KEYS_MAX * BLOOM_BITS) as u64;

/// A set of keys that may have false positives, but no false negatives.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeySet {
    min_key: i64,
    /// Less than `min_key` if the set is empty.
    max_key: i64,
    /// True for a bitmap, in which bit `n` represents `min_key + n`. Its last bit is 0, and represents all values
    /// outside the range.
    is_exact: bool,
    /// Never empty. For a Bloom filter the length is a power of two.
    words: Vec<u64>,
}

/// True if a set can hold values of this type.
pub(super) fn is_key_type(data_type: &DataType) -> bool {
    data_type.is_integer() && *data_type != DataType::UInt64 || *data_type == DataType::Date32
}

impl KeySet {
    pub(super) fn of(keys: &[i64]) -> KeySet {
        let (min_key, max_key) = (keys.iter().copied().min().unwrap_or(0), keys.iter().copied().max().unwrap_or(-1));
        let span = max_key.abs_diff(min_key);
        let is_exact = span < (keys.len() as u64 * EXACT_BITS).clamp(SMALL_BITS, BITS_MAX);
        let words = match is_exact {
            true => (span as usize + 2).div_ceil(64),
            false => (keys.len() * BLOOM_BITS).div_ceil(64).next_power_of_two(),
        };
        let mut set = KeySet { min_key, max_key, is_exact, words: vec![0; words] };
        for key in keys {
            let (word, bits) = if is_exact { set.exact_bit(*key) } else { set.bloom_bits(*key) };
            set.words[word] |= bits;
        }
        set
    }

    /// The set that matches every value.
    pub(super) fn full() -> KeySet {
        KeySet { min_key: i64::MIN, max_key: i64::MAX, is_exact: false, words: vec![u64::MAX] }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.max_key < self.min_key
    }

    /// Tests each value for membership. NULL is never a member.
    pub(crate) fn contains_each(&self, values: &ArrayRef) -> Result<BooleanBuffer> {
        let values = cast(values, &DataType::Int64)?;
        let keys: &[i64] = values.as_primitive::<Int64Type>().values();
        let are_set = |(word, bits): (usize, u64)| self.words[word] & bits == bits;
        let matches = match self.is_exact {
            true => BooleanBuffer::collect_bool(keys.len(), |row| are_set(self.exact_bit(keys[row]))),
            false => BooleanBuffer::collect_bool(keys.len(), |row| are_set(self.bloom_bits(keys[row]))),
        };
        Ok(values.nulls().map_or_else(|| matches.clone(), |nulls| &matches & nulls.inner()))
    }

    /// Predicates that restrict a column of this type to the range of the keys.
    pub(crate) fn range_predicates(
        &self,
        column: &Arc<dyn PhysicalExpr>,
        data_type: &DataType,
    ) -> impl Iterator<Item = Arc<dyn PhysicalExpr>> {
        [(Operator::GtEq, self.min_key), (Operator::LtEq, self.max_key)].into_iter().filter_map(|(operator, key)| {
            // A bound that does not fit the type excludes nothing.
            let key = ScalarValue::from(key).cast_to(data_type).ok()?;
            Some(Arc::new(BinaryExpr::new(Arc::clone(column), operator, lit(key))) as _)
        })
    }

    fn exact_bit(&self, key: i64) -> (usize, u64) {
        let bit = (key.wrapping_sub(self.min_key) as u64).min(self.words.len() as u64 * 64 - 1);
        ((bit / 64) as usize, 1 << (bit % 64))
    }

    /// Four bits in one word, so that a lookup costs one memory access.
    fn bloom_bits(&self, key: i64) -> (usize, u64) {
        let product = u128::from(key as u64 ^ 0x243f_6a88_85a3_08d3) * 0x9e37_79b9_7f4a_7c15;
        let hash = product as u64 ^ (product >> 64) as u64;
        let bits = [0, 6, 12, 18].iter().fold(0, |bits, shift| bits | 1 << (hash >> shift & 63));
        ((hash >> 32) as usize & (self.words.len() - 1), bits)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let header = [self.min_key as u64, self.max_key as u64, self.is_exact.into()];
        header.iter().chain(&self.words).map(|word| word.to_le_bytes()).collect::<Vec<_>>().into_flattened()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<KeySet> {
        let (header, words) = bytes.as_chunks().0.split_first_chunk().filter(|(_, words)| !words.is_empty())?;
        let [min_key, max_key, is_exact] = header.map(i64::from_le_bytes);
        let words = words.iter().copied().map(u64::from_le_bytes).collect();
        Some(KeySet { min_key, max_key, is_exact: is_exact == 1, words })
    }

    /// Runs a plan whose one row is that of a [`KeySetExec`](super::KeySetExec).
    pub(crate) async fn read(plan: &Arc<dyn ExecutionPlan>, context: &Arc<TaskContext>) -> Result<KeySet> {
        let missing = || DataFusionError::Internal("the key set of a key filter is missing".to_owned());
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

    fn count_members(set: &KeySet, keys: impl Into<Int64Array>) -> usize {
        let decoded = KeySet::decode(&set.encode()).unwrap();
        decoded.contains_each(&(Arc::new(keys.into()) as ArrayRef)).unwrap().count_set_bits()
    }

    #[test]
    fn a_set_has_all_its_keys_and_few_others() {
        for seed in 0..63 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let keys: Vec<i64> = (0..500).map(|_| random.random::<i64>() >> seed & !1).collect();
            let set = KeySet::of(&keys);
            assert_eq!(count_members(&set, keys.clone()), 500, "seed {seed}");
            let false_positives = count_members(&set, keys.iter().map(|key| key + 1).collect::<Vec<_>>());
            assert!(false_positives <= if set.is_exact { 0 } else { 15 }, "seed {seed}: {false_positives}");
        }
    }

    #[test]
    fn values_outside_the_range_are_not_members() {
        for max_key in 60..70 {
            let set = KeySet::of(&[0, max_key]);
            assert_eq!(count_members(&set, vec![i64::MIN, -1, max_key + 1, max_key + 64, i64::MAX]), 0);
        }
    }

    #[test]
    fn extreme_integers_are_valid_keys() {
        assert_eq!(count_members(&KeySet::of(&[i64::MIN, i64::MAX]), vec![i64::MIN, i64::MAX]), 2);
    }

    #[test]
    fn the_full_set_has_all_but_null_and_the_empty_one_nothing() {
        let values = vec![Some(-1), Some(0), None];
        assert_eq!((count_members(&KeySet::full(), values.clone()), count_members(&KeySet::of(&[]), values)), (2, 0));
    }
}
