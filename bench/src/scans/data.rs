//! A generated table of page views with 50 columns, from a fixed seed. Values are skewed, as real visitors and pages
//! are: small numbers, and the strings derived from them, are much more frequent than large ones.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int32Array, Int64Array, RecordBatch, StringArray};
use datafusion::arrow::error::ArrowError;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::BENCH;
use crate::queries::{ParquetTable, parquet};

const TABLE: &str = "views";
const SEED: u64 = 43;
const BATCH_ROWS: u64 = 8_192;
/// The number of columns of small numbers, `n00` and so on.
const FILLERS: u32 = 42;
const MONTH_SECONDS: i64 = 30 * 24 * 3_600;

/// The directory of the table of this size.
pub(super) fn cached(rows: u64) -> anyhow::Result<PathBuf> {
    parquet::cached(BENCH, &format!("rows-{rows}"), |directory| write(directory, rows))
}

pub(super) fn table(directory: &Path) -> ParquetTable {
    parquet::table(directory, TABLE)
}

pub(super) fn write(directory: &Path, rows: u64) -> anyhow::Result<()> {
    let mut random = ChaCha8Rng::seed_from_u64(SEED);
    let schema = batch(0..0, &mut random)?.schema();
    let ids = (0..rows).step_by(BATCH_ROWS as usize).map(|first| first as i64..rows.min(first + BATCH_ROWS) as i64);
    parquet::write(directory, TABLE, schema, ids.map(|ids| batch(ids, &mut random)))
}

fn batch(ids: std::ops::Range<i64>, random: &mut ChaCha8Rng) -> Result<RecordBatch, ArrowError> {
    let seconds = Int64Array::from_iter_values(ids.clone().map(|_| random.random_range(0..MONTH_SECONDS)));
    let mut skewed = |max: f64| ids.clone().map(|_| max.powf(random.random()) as i32 - 1).collect::<Vec<_>>();
    let numbers = |numbers: Vec<i32>| Arc::new(Int32Array::from(numbers)) as ArrayRef;
    let visitors = skewed(1e8).into_iter().map(|number| i64::from(number).wrapping_mul(0x2545_f491_4f6c_dd1d));
    let pages =
        skewed(1e7).into_iter().map(|page| format!("https://site{}.example/articles/{page}?from=list", page % 97));
    let phrases = skewed(1e6).into_iter().map(|phrase| match phrase {
        ..100_000 => String::new(),
        _ => format!("how to find {}", phrase / 10),
    });
    let named_columns: [(&str, ArrayRef); 8] = [
        ("id", Arc::new(Int64Array::from_iter_values(ids.clone()))),
        ("seconds", Arc::new(seconds)),
        ("visitor", Arc::new(Int64Array::from_iter_values(visitors))),
        ("site", numbers(skewed(5e3))),
        ("region", numbers(skewed(9e3))),
        ("engine", numbers(skewed(1e3).iter().map(|number| (number - 980).max(0)).collect())),
        ("page", Arc::new(StringArray::from_iter_values(pages))),
        ("phrase", Arc::new(StringArray::from_iter_values(phrases))),
    ];
    let fillers = (0..FILLERS).map(|index| (format!("n{index:02}"), numbers(skewed(f64::from(4 << (index % 10))))));
    RecordBatch::try_from_iter(named_columns.map(|(name, values)| (name.to_owned(), values)).into_iter().chain(fillers))
}
