//! Input files for `bench bag`. Each is generated once from a fixed seed, together with the expected answer.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use hashbrown::HashSet;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::Serialize;
use serde_json::{Value, json};
use starling_runtime::whole_file::NewFile;

use super::{BENCH, BagCase, accounts_answer, words_answer};
use crate::report::eprint_line;

const SEED: u64 = 6;
/// The number of distinct words, as in a gigabyte of English without capitals.
const VOCABULARY: usize = 500_000;
/// The length at which a line of text ends.
const LINE_BYTES: usize = 72;
/// The largest number of transactions of an account.
const TRANSACTIONS_MAX: u32 = 30;

const NAMES: [&str; 40] = [
    "Alice", "Bob", "Charlie", "Dan", "Edith", "Frank", "George", "Hannah", "Ingrid", "Jerry", "Kevin", "Laura",
    "Michael", "Norbert", "Oliver", "Patricia", "Quinn", "Ray", "Sarah", "Tim", "Ursula", "Victor", "Wendy", "Xavier",
    "Yvonne", "Zelda", "Anna", "Björn", "Chloé", "Dmitri", "Eva", "Fatima", "Gustav", "Hiro", "Isabel", "Jürgen",
    "Karen", "Luis", "Marion", "Noël",
];

/// An input file, and the expected answer of the job that reads it.
pub(super) struct BagInput {
    pub(super) path: PathBuf,
    pub(super) nbytes: u64,
    pub(super) expected: Value,
}

impl BagInput {
    /// The case's file of about this size. It is created unless the cache has it.
    pub(super) fn cached(case: BagCase, size: u64) -> anyhow::Result<BagInput> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.bench").join(BENCH);
        fs::create_dir_all(&directory)?;
        BagInput::in_directory(&directory.canonicalize()?, case, size)
    }

    pub(super) fn in_directory(directory: &Path, case: BagCase, size: u64) -> anyhow::Result<BagInput> {
        let path = directory.join(format!("{}-{size}.{}", case.file(), case.extension()));
        let expected_path = path.with_extension("truth.json");
        if !path.is_file() || !expected_path.is_file() {
            eprint_line(format_args!("{BENCH}: generating {}", path.display()));
            let new_file = NewFile::create(&path)?;
            let mut file = BufWriter::with_capacity(1 << 20, new_file.file());
            let expected = match case {
                BagCase::WordCount => write_words(&mut file, size)?,
                BagCase::Accounts => write_accounts(&mut file, size)?,
            };
            file.flush()?;
            drop(file);
            // The expected answer is written first, so that a file is only ever used with the answer generated with it.
            fs::write(&expected_path, expected.to_string())?;
            new_file.put_in_place()?;
        }
        let expected = serde_json::from_str(&fs::read_to_string(&expected_path)?)
            .with_context(|| format!("{} holds no expected answers: remove it", expected_path.display()))?;
        let nbytes = fs::metadata(&path)?.len();
        Ok(BagInput { path, nbytes, expected })
    }

    pub(super) fn path_text(&self) -> anyhow::Result<&str> {
        self.path.to_str().context("the cache's path is not UTF-8")
    }

    /// Reads the file into the page cache, so that no system has to read it from disk.
    pub(super) fn warm(&self) -> anyhow::Result<()> {
        std::io::copy(&mut File::open(&self.path)?, &mut std::io::sink())?;
        Ok(())
    }
}

/// Writes text whose words follow Zipf's law: the n-th most frequent word is n times rarer than the first.
fn write_words(file: &mut impl Write, size: u64) -> anyhow::Result<Value> {
    let mut random = ChaCha8Rng::seed_from_u64(SEED);
    let vocabulary = vocabulary(&mut random);
    let zipf = Zipf::of(vocabulary.len());
    let mut counts = vec![0_u64; vocabulary.len()];
    let (mut nbytes, mut line) = (0_u64, Vec::new());
    while nbytes < size {
        line.clear();
        while line.len() < LINE_BYTES {
            if !line.is_empty() {
                line.push(b' ');
            }
            let rank = zipf.draw(&mut random);
            counts[rank] += 1;
            line.extend_from_slice(vocabulary[rank].as_bytes());
        }
        line.push(b'\n');
        file.write_all(&line)?;
        nbytes += line.len() as u64;
    }
    Ok(words_answer(vocabulary.into_iter().zip(counts).filter(|(_, count)| *count > 0).collect()))
}

/// Distinct words, the short ones first. One word in a hundred ends in a letter that is not ASCII.
fn vocabulary(random: &mut ChaCha8Rng) -> Vec<String> {
    const CONSONANTS: &[u8] = b"bcdfghjklmnpqrstvwxz";
    const VOWELS: &[u8] = b"aeiouy";
    let mut seen: HashSet<String> = HashSet::new();
    let mut words = Vec::with_capacity(VOCABULARY);
    while words.len() < VOCABULARY {
        let rank = words.len() as f64 + 1.0;
        let letters = (1.5 + 0.8 * rank.log10()) as usize + random.random_range(0..3);
        let mut word = String::new();
        let begins_with_vowel = random.random_range(0..2);
        for position in 0..letters {
            let alphabet = if (position + begins_with_vowel) % 2 == 0 { CONSONANTS } else { VOWELS };
            word.push(char::from(alphabet[random.random_range(0..alphabet.len())]));
        }
        if random.random_range(0..100) == 0 {
            word.push('é');
        }
        // A duplicate word gets another letter, which yields enough short words.
        while !seen.insert(word.clone()) {
            word.push(char::from(CONSONANTS[random.random_range(0..CONSONANTS.len())]));
        }
        words.push(word);
    }
    words
}

/// Draws ranks by Zipf's law, with Walker's alias method.
struct Zipf {
    /// The alias table: for each rank, its acceptance threshold out of 2^32, and its alias.
    columns: Vec<(u32, u32)>,
}

impl Zipf {
    fn of(ranks: usize) -> Zipf {
        let weights = (1..=ranks).map(|rank| 1.0 / rank as f64);
        let mean = weights.clone().sum::<f64>() / ranks as f64;
        let mut shares: Vec<f64> = weights.map(|weight| weight / mean).collect();
        let (mut underfull, mut overfull): (Vec<usize>, Vec<usize>) = (0..ranks).partition(|&rank| shares[rank] < 1.0);
        let mut columns: Vec<(u32, u32)> = (0..ranks).map(|rank| (u32::MAX, rank as u32)).collect();
        while let (Some(small), Some(&large)) = (underfull.pop(), overfull.last()) {
            columns[small] = ((shares[small] * f64::from(u32::MAX)) as u32, large as u32);
            shares[large] -= 1.0 - shares[small];
            if shares[large] < 1.0 {
                overfull.pop();
                underfull.push(large);
            }
        }
        Zipf { columns }
    }

    fn draw(&self, random: &mut ChaCha8Rng) -> usize {
        let column = random.random_range(0..self.columns.len());
        let (threshold, alias) = self.columns[column];
        if random.random::<u32>() <= threshold { column } else { alias as usize }
    }
}

#[derive(Serialize)]
struct GeneratedAccount<'a> {
    id: u64,
    name: &'a str,
    transactions: Vec<GeneratedTransaction>,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct GeneratedTransaction {
    transaction_id: u64,
    amount: i64,
}

/// Writes accounts in JSON lines, like those of Dask's tutorial.
fn write_accounts(file: &mut impl Write, size: u64) -> anyhow::Result<Value> {
    let mut random = ChaCha8Rng::seed_from_u64(SEED + 1);
    let mut sums = vec![(0_u64, 0_i64); NAMES.len()];
    let (mut nbytes, mut id, mut transaction_id, mut line) = (0_u64, 0_u64, 0_u64, Vec::new());
    while nbytes < size {
        let name_index = random.random_range(0..NAMES.len());
        let transactions = (0..random.random_range(0..=TRANSACTIONS_MAX)).map(|_| {
            transaction_id += random.random_range(1..10_u64);
            GeneratedTransaction { transaction_id, amount: random.random_range(-2_000..5_000) }
        });
        let account = GeneratedAccount { id, name: NAMES[name_index], transactions: transactions.collect() };
        sums[name_index].0 += account.transactions.len() as u64;
        sums[name_index].1 += account.transactions.iter().map(|transaction| transaction.amount).sum::<i64>();
        line.clear();
        serde_json::to_writer(&mut line, &account)?;
        line.push(b'\n');
        file.write_all(&line)?;
        nbytes += line.len() as u64;
        id += 1;
    }
    let selected = NAMES.iter().zip(sums).filter(|(name, _)| super::is_wanted(name));
    Ok(accounts_answer(selected.map(|(name, sums)| ((*name).to_owned(), sums)).collect()))
}

/// The answer of word count: the number of words, the number of distinct ones, and a checksum of all counts in the
/// words' order.
pub(super) fn words_summary(mut counts: Vec<(String, u64)>) -> Value {
    counts.sort_unstable();
    let mut checksum = crc32fast::Hasher::new();
    for (word, count) in &counts {
        checksum.update(format!("{word} {count}\n").as_bytes());
    }
    let words: u64 = counts.iter().map(|(_, count)| count).sum();
    json!({ "words": words, "distinct": counts.len(), "crc32": checksum.finalize() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rank_comes_twice_as_often_as_the_second() {
        let zipf = Zipf::of(1_000);
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let mut counts = vec![0_u32; 1_000];
        (0..1_000_000).for_each(|_| counts[zipf.draw(&mut random)] += 1);
        // 1 / (1 + 1/2 + ... + 1/1000) of a million is 133,600.
        assert!(counts[0].abs_diff(133_600) < 3_000 && counts[1].abs_diff(66_800) < 3_000, "{:?}", &counts[..4]);
        assert!(counts[999] < 300);
    }
}
