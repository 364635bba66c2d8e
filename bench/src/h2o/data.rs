//! The tables of h2o.ai's benchmark: `G1_N_1e2_0_0` for grouping and `J1_N_NA_0_0` for joining, without NULLs,
//! unsorted.
//!
//! They follow the rules of its generators, which are written in R, with other random numbers from a fixed seed. A
//! table that should have N / 1e6 rows has at least ten, so that joins of small sizes find rows.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::BENCH;
use crate::queries::{ParquetTable, parquet};

const TABLES: [&str; 5] = ["x", "lhs", "small", "medium", "big"];
const SEED: u64 = 108;
/// The number of different values of the small keys.
const GROUPS: u64 = 100;
const BATCH_ROWS: usize = 8_192;

/// The directory of all tables of this size.
pub(super) fn cached(rows: u64) -> anyhow::Result<PathBuf> {
    parquet::cached(BENCH, &format!("rows-{rows}"), |directory| write(directory, rows))
}

/// The tables of a directory.
pub(super) fn tables(directory: &Path) -> Vec<ParquetTable> {
    TABLES.iter().map(|name| parquet::table(directory, name)).collect()
}

/// Creates all tables.
pub(super) fn write(directory: &Path, rows: u64) -> anyhow::Result<()> {
    write_groups(directory, rows)?;
    write_joins(directory, rows)
}

fn write_groups(directory: &Path, rows: u64) -> anyhow::Result<()> {
    let schema = schema(&[
        ("id1", DataType::Utf8),
        ("id2", DataType::Utf8),
        ("id3", DataType::Utf8),
        ("id4", DataType::Int64),
        ("id5", DataType::Int64),
        ("id6", DataType::Int64),
        ("v1", DataType::Int64),
        ("v2", DataType::Int64),
        ("v3", DataType::Float64),
    ]);
    let mut random = rng_for_table("x");
    let large_groups = (rows / GROUPS).max(1);
    let batches = batch_lengths(rows).map(|length| {
        let mut random_keys =
            |max: u64| (0..length).map(|_| 1 + random.random_range(0..max) as i64).collect::<Vec<_>>();
        let strings: [ArrayRef; 3] = [
            string_array(random_keys(GROUPS).iter().map(|key| format!("id{key:03}"))),
            string_array(random_keys(GROUPS).iter().map(|key| format!("id{key:03}"))),
            string_array(random_keys(large_groups).iter().map(|key| format!("id{key:010}"))),
        ];
        let numbers = [GROUPS, GROUPS, large_groups, 5, 15].map(|max| int_array(random_keys(max).into_iter()));
        let columns = strings.into_iter().chain(numbers).chain([random_floats(&mut random, length)]);
        RecordBatch::try_new(Arc::clone(&schema), columns.collect())
    });
    parquet::write(directory, "x", Arc::clone(&schema), batches)
}

/// The keys of the two sides of a join, which partly overlap.
struct JoinKeys {
    left: Vec<i64>,
    right: Vec<i64>,
}

impl JoinKeys {
    /// Creates `number` keys for each side. A tenth of them is missing on the other side.
    fn split(number: u64, random: &mut ChaCha8Rng) -> JoinKeys {
        let exclusive = (number / 10).max(1);
        let mut keys: Vec<i64> = (1..=(number + exclusive) as i64).collect();
        keys.shuffle(random);
        let (shared, exclusive_keys) = keys.split_at((number - exclusive) as usize);
        let (left, right) = exclusive_keys.split_at(exclusive as usize);
        JoinKeys { left: [shared, left].concat(), right: [shared, right].concat() }
    }
}

/// A shuffled sample of `rows` keys. It has every key at least once, if there are enough rows.
fn sample_all(keys: &[i64], rows: u64, random: &mut ChaCha8Rng) -> Vec<i64> {
    let drawn = (keys.len() as u64..rows).map(|_| keys[random.random_range(0..keys.len())]).collect::<Vec<_>>();
    let mut sample: Vec<i64> = keys.iter().take(rows as usize).copied().chain(drawn).collect();
    sample.shuffle(random);
    sample
}

fn write_joins(directory: &Path, rows: u64) -> anyhow::Result<()> {
    let mut random = rng_for_table("keys");
    let sizes = [(rows / 1_000_000).max(10), (rows / 1_000).max(10), rows];
    let keys = sizes.map(|size| JoinKeys::split(size, &mut random));
    let left = keys.each_ref().map(|keys| keys.left.as_slice());
    let right = keys.each_ref().map(|keys| keys.right.as_slice());
    write_join(directory, "lhs", rows, &left, "v1")?;
    for (number, name) in (1..).zip(["small", "medium", "big"]) {
        write_join(directory, name, sizes[number - 1], &right[..number], "v2")?;
    }
    Ok(())
}

/// Writes a table with an integer column and a string column for each of these keys, and a value column.
fn write_join(directory: &Path, name: &str, rows: u64, keys: &[&[i64]], value: &str) -> anyhow::Result<()> {
    let mut random = rng_for_table(name);
    let int_fields = (1..=keys.len()).map(|number| (format!("id{number}"), DataType::Int64));
    let string_fields = (4..4 + keys.len()).map(|number| (format!("id{number}"), DataType::Utf8));
    let fields: Vec<(String, DataType)> =
        int_fields.chain(string_fields).chain([(value.to_owned(), DataType::Float64)]).collect();
    let schema = schema(&fields.iter().map(|(name, kind)| (name.as_str(), kind.clone())).collect::<Vec<_>>());
    let samples: Vec<Vec<i64>> = keys.iter().map(|keys| sample_all(keys, rows, &mut random)).collect();
    let mut begin = 0;
    let batches = batch_lengths(rows).map(|length| {
        let slices: Vec<&[i64]> = samples.iter().map(|sample| &sample[begin..begin + length]).collect();
        begin += length;
        let columns = slices.iter().map(|slice| int_array(slice.iter().copied()));
        let columns =
            columns.chain(slices.iter().map(|slice| string_array(slice.iter().map(|key| format!("id{key}")))));
        let columns = columns.chain([random_floats(&mut random, length)]).collect();
        RecordBatch::try_new(Arc::clone(&schema), columns)
    });
    parquet::write(directory, name, Arc::clone(&schema), batches)
}

/// Each table has its own stream of random numbers, so that it does not depend on the others.
fn rng_for_table(table: &str) -> ChaCha8Rng {
    let mut random = ChaCha8Rng::seed_from_u64(SEED);
    random.set_stream(table.bytes().fold(0, |stream, byte| stream * 256 + u64::from(byte)));
    random
}

/// The lengths of the batches for this number of rows.
fn batch_lengths(rows: u64) -> impl Iterator<Item = usize> {
    let rows = rows as usize;
    (0..rows).step_by(BATCH_ROWS).map(move |begin| BATCH_ROWS.min(rows - begin))
}

fn int_array(numbers: impl Iterator<Item = i64>) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(numbers))
}

fn string_array(texts: impl Iterator<Item = String>) -> ArrayRef {
    Arc::new(StringArray::from_iter_values(texts))
}

/// Values below 100 with six decimal places.
fn random_floats(random: &mut ChaCha8Rng, length: usize) -> ArrayRef {
    Arc::new(Float64Array::from_iter_values((0..length).map(|_| random.random_range(0..100_000_000) as f64 / 1e6)))
}

fn schema(fields: &[(&str, DataType)]) -> SchemaRef {
    let fields = fields.iter().map(|(name, kind)| Field::new(*name, kind.clone(), false));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::*;
    use crate::queries::QueryAnswer;

    #[test]
    fn the_tables_are_deterministic() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for directory in [&one, &other] {
            write(directory.path(), 20_000).unwrap();
        }
        let mut rows = Vec::new();
        for (one, other) in tables(one.path()).iter().zip(tables(other.path())) {
            assert_eq!(fs::read(&one.path).unwrap(), fs::read(&other.path).unwrap(), "{}", one.name);
            rows.push(QueryAnswer::read(&one.path).unwrap().rows());
        }
        assert_eq!(rows, [20_000, 20_000, 10, 20, 20_000]);
    }

    #[test]
    fn each_side_of_a_join_lacks_a_tenth_of_the_others_keys() {
        let keys = JoinKeys::split(1_000, &mut rng_for_table("test"));
        let left: BTreeSet<i64> = keys.left.iter().copied().collect();
        let right: BTreeSet<i64> = keys.right.iter().copied().collect();
        assert_eq!((left.len(), right.len()), (1_000, 1_000));
        assert_eq!(left.intersection(&right).count(), 900);
        assert_eq!(left.union(&right).copied().collect::<Vec<_>>(), (1..=1_100).collect::<Vec<i64>>());
    }

    #[test]
    fn a_sample_has_every_key_and_the_requested_length() {
        let sample = sample_all(&[3, 5, 7], 100, &mut rng_for_table("test"));
        assert_eq!(sample.len(), 100);
        assert_eq!(sample.into_iter().collect::<BTreeSet<_>>(), BTreeSet::from([3, 5, 7]));
    }

    #[test]
    fn the_batches_have_all_rows() {
        assert_eq!(batch_lengths(2 * BATCH_ROWS as u64 + 1).collect::<Vec<_>>(), [BATCH_ROWS, BATCH_ROWS, 1]);
        assert_eq!(batch_lengths(1).collect::<Vec<_>>(), [1]);
        assert_eq!(batch_lengths(0).count(), 0);
    }
}
