//! Single-machine baselines: the same jobs without Starling, which give a lower bound on the time.
//!
//! Each thread claims line-aligned ranges of the file, reads them in large blocks and counts in its own hash table.
//! The tables are merged at the end.

use std::borrow::Cow;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Context;
use hashbrown::HashMap;
use serde::Deserialize;

use super::{CountAndSum, is_wanted};

/// The number of ranges per thread. Many small ranges balance the load when a thread is delayed.
const RANGES_PER_THREAD: usize = 16;
const READ_BYTES: usize = 1 << 20;

/// Counts each word.
pub(super) fn word_count(path: &Path, threads: usize) -> anyhow::Result<Vec<(String, u64)>> {
    let tables = fold_in_threads(path, threads, |table: &mut HashMap<Box<str>, u64>, text| {
        for word in text.split_ascii_whitespace() {
            match table.get_mut(word) {
                Some(count) => *count += 1,
                None => drop(table.insert(word.into(), 1)),
            }
        }
        Ok(())
    })?;
    let merged = merge_tables(tables, |count, other| *count += other);
    Ok(merged.into_iter().map(|(word, count)| (word.into_string(), count)).collect())
}

#[derive(Deserialize)]
struct BorrowedAccount<'a> {
    #[serde(borrow)]
    name: Cow<'a, str>,
    transactions: Vec<TransactionAmount>,
}

#[derive(Deserialize)]
struct TransactionAmount {
    amount: i64,
}

/// Counts and sums up the transactions of each selected name.
pub(super) fn accounts(path: &Path, threads: usize) -> anyhow::Result<Vec<(String, CountAndSum)>> {
    let tables = fold_in_threads(path, threads, |table: &mut HashMap<Box<str>, CountAndSum>, text| {
        for line in text.lines() {
            let account: BorrowedAccount<'_> = serde_json::from_str(line)?;
            if !is_wanted(&account.name) {
                continue;
            }
            let amounts = account.transactions.iter().map(|transaction| transaction.amount);
            let totals = (account.transactions.len() as u64, amounts.sum::<i64>());
            match table.get_mut(&*account.name) {
                Some(sums) => *sums = add_totals(*sums, totals),
                None => drop(table.insert(account.name.into(), totals)),
            }
        }
        Ok(())
    })?;
    let merged = merge_tables(tables, |sums, other| *sums = add_totals(*sums, other));
    Ok(merged.into_iter().map(|(name, sums)| (name.into_string(), sums)).collect())
}

fn add_totals(one: CountAndSum, other: CountAndSum) -> CountAndSum {
    (one.0 + other.0, one.1 + other.1)
}

fn merge_tables<V>(tables: Vec<HashMap<Box<str>, V>>, add: impl Fn(&mut V, V)) -> HashMap<Box<str>, V> {
    let mut tables = tables.into_iter();
    let mut merged = tables.next().unwrap_or_default();
    for (key, value) in tables.flatten() {
        match merged.get_mut(&key) {
            Some(sum) => add(sum, value),
            None => drop(merged.insert(key, value)),
        }
    }
    merged
}

/// Runs `process` on the whole file in `threads` threads, and returns the value that each thread has built.
/// `process` receives complete lines.
fn fold_in_threads<T: Default + Send>(
    path: &Path,
    threads: usize,
    process: impl Fn(&mut T, &str) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<Vec<T>> {
    let ranges = split_at_lines(path, threads * RANGES_PER_THREAD)?;
    let next = AtomicUsize::new(0);
    let work = || {
        let mut state = T::default();
        let mut file = File::open(path)?;
        let mut buffer = Vec::new();
        while let Some(range) = ranges.get(next.fetch_add(1, Ordering::Relaxed)) {
            for_each_block(&mut file, range, &mut buffer, |text| process(&mut state, text))?;
        }
        anyhow::Ok(state)
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?).collect()
    })
}

/// Splits the file into `count` ranges of about the same length, which begin and end at line ends.
fn split_at_lines(path: &Path, count: usize) -> anyhow::Result<Vec<Range<u64>>> {
    let mut file = File::open(path)?;
    let len = file.metadata()?.len();
    let mut ends = vec![0];
    let mut buffer = vec![0; READ_BYTES];
    for offset in (1..count as u64).map(|index| len * index / count as u64) {
        file.seek(SeekFrom::Start(offset))?;
        let nread = file.read(&mut buffer)?;
        let newline = memchr::memchr(b'\n', &buffer[..nread]).context("a line is too long")?;
        ends.push(offset + newline as u64 + 1);
    }
    ends.push(len);
    Ok(ends.windows(2).map(|ends| ends[0]..ends[1]).collect())
}

/// Reads the range, and calls `process` with blocks of whole lines.
fn for_each_block(
    file: &mut File,
    range: &Range<u64>,
    buffer: &mut Vec<u8>,
    mut process: impl FnMut(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    file.seek(SeekFrom::Start(range.start))?;
    buffer.resize(2 * READ_BYTES, 0);
    let (mut remaining, mut carried) = (range.end - range.start, 0);
    while remaining > 0 {
        let read_len = remaining.min(READ_BYTES as u64) as usize;
        file.read_exact(&mut buffer[carried..carried + read_len])?;
        remaining -= read_len as u64;
        let filled = carried + read_len;
        let newline = memchr::memrchr(b'\n', &buffer[..filled]).context("a line is too long")?;
        let lines_end = if remaining == 0 { filled } else { newline + 1 };
        process(std::str::from_utf8(&buffer[..lines_end])?)?;
        buffer.copy_within(lines_end..filled, 0);
        carried = filled - lines_end;
        anyhow::ensure!(carried <= READ_BYTES, "a line is too long");
    }
    Ok(())
}
