//! `bench transfer`: throughput of moving a large value from one worker to another.
//!
//! The scheduler places a task where the fewest bytes have to be moved. So the producer depends on a small value on one
//! worker, and the consumer also depends on a larger anchor value on the other. Both tasks report their pid, so that a
//! value that was not moved counts as a wrong answer, not a fast one.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, ensure};
use arrow_array::cast::AsArray;
use arrow_array::types::UInt64Type;
use arrow_array::{ArrayRef, RecordBatch, UInt64Array};
use arrow_ipc::reader::StreamDecoder;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, DataType, Field, Schema};
use serde::{Deserialize, Serialize};
use starling::{Buffer, Cluster, Future};

use crate::measure::{BenchPlan, Measurements, Repeat};
use crate::peers::{self, PeerCase, PeerSystem};
use crate::processes::NodeProcesses;
use crate::raw_tcp::{self, RAW_TCP, RawTcp};
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};

/// The subcommand's name in the output.
const BENCH: &str = "transfer";
const UNIT: &str = "GB/s";
/// The size of the value.
const NBYTES: u64 = 256 << 20;
const NBYTES_QUICK: u64 = 64 << 20;
/// The stride between checked words: one per transfer block, so the check's cost is negligible.
const CHECKED_WORDS: usize = 64 * 1024 / 8;

/// The kind of value that is moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransferCase {
    /// Plain bytes, written into a buffer.
    Bytes,
    /// A record batch in Arrow's stream format. Its columns are read without a copy.
    Arrow,
    /// Plain bytes that the task had in a `Vec`.
    Vec,
}

impl TransferCase {
    const ALL: [TransferCase; 3] = [TransferCase::Bytes, TransferCase::Arrow, TransferCase::Vec];
    /// The cases for peers, which have only one kind of byte value.
    const OF_PEERS: [TransferCase; 2] = [TransferCase::Bytes, TransferCase::Arrow];

    fn name(self) -> &'static str {
        match self {
            TransferCase::Bytes => "bytes-256m",
            TransferCase::Arrow => "arrow-256m",
            TransferCase::Vec => "vec-256m",
        }
    }

    fn driver_case(self) -> &'static str {
        match self {
            TransferCase::Bytes | TransferCase::Vec => "bytes",
            TransferCase::Arrow => "arrow",
        }
    }
}

/// The consumer's report on the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ReceivedValue {
    /// The pid of the producer.
    producer: u32,
    /// The pid of the consumer.
    consumer: u32,
    /// The number of words.
    words: u64,
    /// The number of checked words that were wrong.
    wrong: u64,
    /// True if the words were read from the memory that the transfer filled.
    in_place: bool,
}

/// The word at this index of a value. Words near each other differ.
fn word(index: usize) -> u64 {
    (index as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// A value of `nbytes` bytes: the id of this process, then words that can be checked.
fn words(nbytes: u64) -> Vec<u64> {
    let mut words: Vec<u64> = (0..(nbytes / 8) as usize).map(word).collect();
    if let Some(first) = words.first_mut() {
        *first = std::process::id().into();
    }
    words
}

/// Checks some of `count` words. `word_at` reads a single word, so that the others cost nothing.
fn check_words(count: usize, word_at: impl Fn(usize) -> u64, in_place: bool) -> ReceivedValue {
    let producer = if count > 0 { word_at(0) as u32 } else { 0 };
    let checked = (0..count).step_by(CHECKED_WORDS).skip(1);
    let wrong = checked.filter(|index| word_at(*index) != word(*index)).count() as u64;
    ReceivedValue { producer, consumer: std::process::id(), words: count as u64, wrong, in_place }
}

fn bytes_of(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

#[starling::task]
fn make_bytes(_seed: &u64, nbytes: u64) -> Result<Buffer, io::Error> {
    Buffer::written(|out| words(nbytes).chunks(CHECKED_WORDS).try_for_each(|words| out.write_all(&bytes_of(words))))
}

#[starling::task]
fn make_vec(_seed: &u64, nbytes: u64) -> Buffer {
    bytes_of(&words(nbytes)).into()
}

/// The anchor only makes the scheduler run this task on the worker that has it.
#[starling::task]
fn take_bytes(value: &Buffer, _anchor: &Buffer) -> ReceivedValue {
    let word_at = |index: usize| {
        let bytes = value[index * 8..].first_chunk::<8>();
        bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes))
    };
    check_words(value.len() / 8, word_at, true)
}

#[starling::task]
fn make_arrow(_seed: &u64, nbytes: u64) -> Result<Buffer, ArrowError> {
    let column: ArrayRef = Arc::new(UInt64Array::from(words(nbytes)));
    let schema = Arc::new(Schema::new(vec![Field::new("word", DataType::UInt64, false)]));
    let batch = RecordBatch::try_new(Arc::clone(&schema), vec![column])?;
    Buffer::written(|out| {
        let mut writer = StreamWriter::try_new(out, &schema)?;
        writer.write(&batch)?;
        writer.finish()
    })
}

#[starling::task]
fn take_arrow(value: &Buffer, _anchor: &Buffer) -> Result<ReceivedValue, ArrowError> {
    let stored = value.as_ptr_range();
    let mut stream = arrow_buffer::Buffer::from(value.0.clone());
    let batch = StreamDecoder::new()
        .decode(&mut stream)?
        .ok_or_else(|| ArrowError::IpcError("the value holds no record batch".into()))?;
    let column = batch.column(0).as_primitive_opt::<UInt64Type>();
    let column = column.ok_or_else(|| ArrowError::SchemaError("the column holds no words".into()))?;
    let in_place = stored.contains(&column.values().inner().as_ptr());
    Ok(check_words(column.len(), |index| column.value(index), in_place))
}

/// Measures the selected cases.
pub(crate) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    ensure!(plan.workers >= 2, "a transfer needs two workers: give --workers 2 or more");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let nbytes = if plan.quick { NBYTES_QUICK } else { NBYTES };
    for case in TransferCase::ALL.into_iter().filter(|case| plan.is_selected(case.name())) {
        eprint_line(format_args!("{BENCH}: {}", case.name()));
        let line = runtime.block_on(measure(plan, case, nbytes));
        report.push(
            line.unwrap_or_else(|error| ResultLine::failed(BENCH, case.name(), STARLING, UNIT, format!("{error:#}"))),
        );
        let line = measure_raw(plan, case, nbytes);
        report.push(
            line.unwrap_or_else(|error| ResultLine::failed(BENCH, case.name(), RAW_TCP, UNIT, format!("{error:#}"))),
        );
    }
    for &peer in peers {
        if peer != PeerSystem::Dask {
            eprint_line(format_args!("{BENCH}: {peer} is not measured"));
            continue;
        }
        let peer_cases = TransferCase::OF_PEERS.map(|case| {
            let mut peer_case = PeerCase::new(case.name(), UNIT, case.driver_case(), nbytes, move |s| rate(nbytes, s));
            peer_case.note = size_note(nbytes);
            peer_case
        });
        peers::measure(peer, BENCH, peer_cases.into(), true, plan, report);
    }
    Ok(())
}

fn rate(nbytes: u64, seconds: f64) -> f64 {
    nbytes as f64 / seconds / 1e9
}

fn size_note(nbytes: u64) -> String {
    if nbytes == NBYTES { String::new() } else { format!("{} MiB instead of {}", nbytes >> 20, NBYTES >> 20) }
}

async fn measure(plan: &BenchPlan, case: TransferCase, nbytes: u64) -> anyhow::Result<ResultLine> {
    let nodes = NodeProcesses::start(plan)?;
    let cluster = nodes.connect().await?;
    let anchors = TransferAnchors::new(&cluster, nbytes).await.context("the two anchor values")?;
    // A warm-up transfer opens the connection and touches the memory.
    let warm = tokio::time::timeout(plan.timeout(), anchors.transfer(&cluster, case, nbytes));
    warm.await.context("the first transfer did not finish in time")??;
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    let mut in_place = true;
    while repeat.should_continue() {
        let transfer = tokio::time::timeout(plan.timeout(), anchors.transfer(&cluster, case, nbytes));
        let (seconds, received) = transfer.await.context("a transfer did not finish in time")??;
        in_place &= received.in_place;
        repeat.add(rate(nbytes, seconds));
    }
    let note = "from the consumer's submission to its result, on one host; the value is made before, cpu_s counts both";
    let line = ResultLine::new(BENCH, case.name(), STARLING, UNIT, &repeat.finish()).note(note).note(size_note(nbytes));
    Ok(if case == TransferCase::Arrow { line.with("zero_copy", in_place) } else { line })
}

/// Two values that make the scheduler run the producer on one worker and the consumer on another.
struct TransferAnchors {
    seed: Future<u64>,
    anchor: Future<Buffer>,
}

impl TransferAnchors {
    async fn new(cluster: &Cluster, nbytes: u64) -> anyhow::Result<TransferAnchors> {
        // Scattered values are placed round-robin.
        let seed = cluster.scatter(1_u64).await?;
        let anchor = cluster.scatter(Buffer::from(vec![1_u8; nbytes as usize + nbytes as usize / 4])).await?;
        Ok(TransferAnchors { seed, anchor })
    }

    /// Produces a value and transfers it. Returns the transfer time in seconds and the consumer's report.
    async fn transfer(
        &self,
        cluster: &Cluster,
        case: TransferCase,
        nbytes: u64,
    ) -> anyhow::Result<(f64, ReceivedValue)> {
        let value = match case {
            TransferCase::Bytes => cluster.submit(make_bytes::task(self.seed.clone(), nbytes)),
            TransferCase::Arrow => cluster.submit(make_arrow::task(self.seed.clone(), nbytes)),
            TransferCase::Vec => cluster.submit(make_vec::task(self.seed.clone(), nbytes)),
        };
        value.wait().await?;
        let started = Instant::now();
        let consumer_future = match case {
            TransferCase::Bytes | TransferCase::Vec => {
                cluster.submit(take_bytes::task(value.clone(), self.anchor.clone()))
            }
            TransferCase::Arrow => cluster.submit(take_arrow::task(value.clone(), self.anchor.clone())),
        };
        let received = consumer_future.result().await?;
        let seconds = started.elapsed().as_secs_f64();
        ensure!(
            received.words == nbytes / 8 && received.wrong == 0,
            "the value that arrived is not the one that was made: {received:?}"
        );
        ensure!(
            received.producer != received.consumer,
            "the value was not moved: process {} made and took it",
            received.consumer
        );
        Ok((seconds, received))
    }
}

/// Moves the same number of bytes over a plain socket between two processes.
fn measure_raw(plan: &BenchPlan, case: TransferCase, nbytes: u64) -> anyhow::Result<ResultLine> {
    let raw = RawTcp::start()?;
    let mut stream = raw.stream()?;
    let mut buffer = vec![0_u8; nbytes as usize];
    raw_tcp::receive(&mut stream, &mut buffer)?;
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    while repeat.should_continue() {
        repeat.add(rate(nbytes, raw_tcp::receive(&mut stream, &mut buffer)?));
    }
    let measured: Measurements = repeat.finish();
    let note = "1 MiB writes and reads on one socket into memory that is warm, neither encrypted nor checked";
    Ok(ResultLine::new(BENCH, case.name(), RAW_TCP, UNIT, &measured).note(note).note(size_note(nbytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrow_columns_are_read_without_a_copy() {
        let value = make_arrow(&1, 1 << 20).unwrap();
        let received = take_arrow(&value, &Buffer::default()).unwrap();
        assert!(received.in_place);
        assert_eq!((received.words, received.wrong, received.producer), (1 << 17, 0, std::process::id()));
    }

    #[test]
    fn a_changed_byte_in_a_checked_word_is_detected() {
        let mut bytes = make_bytes(&1, 1 << 20).unwrap().to_vec();
        assert_eq!(take_bytes(&bytes.clone().into(), &Buffer::default()).wrong, 0);
        bytes[CHECKED_WORDS * 8] ^= 1;
        assert_eq!(take_bytes(&bytes.into(), &Buffer::default()).wrong, 1);
    }

    #[test]
    fn an_invalid_record_batch_is_an_error() {
        assert!(take_arrow(&Buffer::from(vec![1, 2, 3]), &Buffer::default()).is_err());
    }
}
