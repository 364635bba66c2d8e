//! `bench array`: computations over large arrays through the public API, on a multi-process cluster.
//!
//! Some cases also have single-process [`baselines`], which give a lower bound on the time. Inputs are on the
//! workers before timing starts, and every answer is checked.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context;
use serde_json::{Map, Value, json};

use crate::measure::{BenchPlan, Repeat};
use crate::peers::{self, PeerCase, PeerSystem};
use crate::processes::NodeProcesses;
use crate::report::{BenchReport, ResultLine, SIZE, STARLING, eprint_line};
use crate::usage::peak_bytes;

mod baselines;
mod computations;
mod numbers;

use computations::Computation;

/// The subcommand's name in the output.
const BENCH: &str = "array";
/// The number of columns of tall matrices.
const TALL_COLUMNS: usize = 64;
/// The number of singular values that a compressed decomposition finds.
#[cfg(feature = "linalg")]
const COMPRESSED_RANK: usize = 10;
/// The number of elements in each of the small blocks.
const SMALL_BLOCK: usize = 100;
/// The number of small blocks that Dask sums in half a minute.
const SMALL_BLOCKS_DASK: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArrayCase {
    /// Four operations and a sum.
    ChainSum,
    /// The sum of squared sines and cosines.
    SinCos,
    /// The mean of a matrix and its transpose.
    TransposeMean,
    /// The means and standard deviations of columns.
    MeanStd,
    /// Ten sweeps of a five-point stencil with periodic boundaries.
    Stencil,
    /// The mean of random numbers.
    NormalMean,
    /// The product of two matrices.
    Matmul,
    /// The Q factor of a tall-and-skinny matrix.
    Qr,
    /// The left singular vectors of a tall-and-skinny matrix.
    Svd,
    /// The largest singular values of a square matrix, approximately.
    SvdCompressed,
    /// A rechunk from row blocks to column blocks.
    Rechunk,
    /// Writes a matrix as uncompressed Zarr, overwriting the previous one.
    ZarrWrite,
    /// The sum of a matrix that is read from Zarr without compression.
    ZarrRead,
    /// A sum over many blocks.
    SmallBlocks,
    /// The largest distance from the mean in each column, of a file with twice the size of the workers' memory.
    BeyondMemory,
}

impl ArrayCase {
    const ALL: [ArrayCase; 15] = [
        ArrayCase::ChainSum,
        ArrayCase::SinCos,
        ArrayCase::TransposeMean,
        ArrayCase::MeanStd,
        ArrayCase::Stencil,
        ArrayCase::NormalMean,
        ArrayCase::Matmul,
        ArrayCase::Qr,
        ArrayCase::Svd,
        ArrayCase::SvdCompressed,
        ArrayCase::Rechunk,
        ArrayCase::ZarrWrite,
        ArrayCase::ZarrRead,
        ArrayCase::SmallBlocks,
        ArrayCase::BeyondMemory,
    ];

    fn name(self) -> &'static str {
        match self {
            ArrayCase::ChainSum => "chain-sum",
            ArrayCase::SinCos => "sin2-cos2",
            ArrayCase::TransposeMean => "transpose-mean",
            ArrayCase::MeanStd => "mean-std",
            ArrayCase::Stencil => "stencil-10",
            ArrayCase::NormalMean => "normal-mean",
            ArrayCase::Matmul => "matmul",
            ArrayCase::Qr => "qr-tall",
            ArrayCase::Svd => "svd-tall",
            ArrayCase::SvdCompressed => "svd-compressed",
            ArrayCase::Rechunk => "rechunk",
            ArrayCase::ZarrWrite => "zarr-write",
            ArrayCase::ZarrRead => "zarr-read",
            ArrayCase::SmallBlocks => "small-blocks",
            ArrayCase::BeyondMemory => "beyond-memory",
        }
    }

    /// The number of rows (matrices are square unless tall), or the number of small blocks.
    fn size(self, is_quick: bool) -> usize {
        let (size, quick) = match self {
            ArrayCase::Stencil | ArrayCase::Matmul => (8192, 2048),
            ArrayCase::Qr | ArrayCase::Svd => (1_000_000, 100_000),
            ArrayCase::Rechunk => (22_528, 4096),
            ArrayCase::ZarrWrite | ArrayCase::ZarrRead => (12_288, 4096),
            ArrayCase::SmallBlocks => (1_000_000, 100_000),
            ArrayCase::BeyondMemory => (32_768, 16_384),
            _ => (16_384, 4096),
        };
        if is_quick { quick } else { size }
    }

    fn unit(self) -> &'static str {
        if self == ArrayCase::SmallBlocks { "us/block" } else { "s" }
    }

    /// The reported value for a run over an array of this size.
    fn figure(self, size: usize, seconds: f64) -> f64 {
        if self == ArrayCase::SmallBlocks { seconds * 1e6 / size as f64 } else { seconds }
    }

    /// The plan, with a worker memory limit for the out-of-core case.
    fn plan(self, plan: &BenchPlan) -> BenchPlan {
        let nbytes = self.size(plan.quick).pow(2) * size_of::<f64>();
        let limit = nbytes as u64 / 2 / u64::from(plan.workers);
        BenchPlan { worker_memory: (self == ArrayCase::BeyondMemory).then_some(limit), ..plan.clone() }
    }

    /// Describes the input size.
    fn note(self, size: usize) -> String {
        match self {
            ArrayCase::Qr | ArrayCase::Svd => format!("{size} x {TALL_COLUMNS} float64"),
            ArrayCase::SmallBlocks => format!("{size} blocks of {SMALL_BLOCK} float64"),
            ArrayCase::ZarrWrite => format!("{size} x {size} float64; only Starling waits for the disk"),
            _ => format!("{size} x {size} float64"),
        }
    }
}

/// Measures the selected cases.
pub(crate) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    let cases: Vec<ArrayCase> = ArrayCase::ALL.into_iter().filter(|case| plan.is_selected(case.name())).collect();
    let file = match cases.contains(&ArrayCase::BeyondMemory) {
        true => numbers::file(&directory()?, ArrayCase::BeyondMemory.size(plan.quick))?,
        false => PathBuf::new(),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    for case in &cases {
        eprint_line(format_args!("{BENCH}: {}", case.name()));
        let line = runtime.block_on(measure(&case.plan(plan), *case, &file));
        report.push(line.unwrap_or_else(|error| {
            ResultLine::failed(BENCH, case.name(), STARLING, case.unit(), format!("{error:#}"))
        }));
        baselines::measure(plan, *case, report)?;
    }
    for &peer in peers {
        if !matches!(peer, PeerSystem::Dask | PeerSystem::Numpy) {
            eprint_line(format_args!("{BENCH}: {peer} has no arrays"));
            continue;
        }
        // The workers of the last case have less memory.
        let (out_of_core, in_memory): (Vec<ArrayCase>, Vec<ArrayCase>) =
            cases.iter().copied().partition(|case| *case == ArrayCase::BeyondMemory);
        peers::measure(peer, BENCH, peer_cases(peer, &in_memory, plan, &file)?, false, plan, report);
        if peer == PeerSystem::Dask && !out_of_core.is_empty() {
            let cases = peer_cases(peer, &out_of_core, plan, &file)?;
            peers::measure(peer, BENCH, cases, false, &ArrayCase::BeyondMemory.plan(plan), report);
        }
    }
    Ok(())
}

/// The directory for cached inputs and for files that cases write.
fn directory() -> anyhow::Result<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.bench").join(BENCH);
    std::fs::create_dir_all(&directory)?;
    Ok(directory.canonicalize()?)
}

async fn measure(plan: &BenchPlan, case: ArrayCase, file: &Path) -> anyhow::Result<ResultLine> {
    let nodes = NodeProcesses::start(plan)?;
    let measured = measure_on(plan, case, file, &nodes).await;
    measured.with_context(|| format!("the cluster gave no answer{}", nodes.last_output()))
}

async fn measure_on(
    plan: &BenchPlan,
    case: ArrayCase,
    file: &Path,
    nodes: &NodeProcesses,
) -> anyhow::Result<ResultLine> {
    let (cluster, size) = (nodes.connect().await?, case.size(plan.quick));
    let expected = numbers::expected(case, size);
    let computation = Computation::new(&cluster, case, size, file, &directory()?).await.context("the input")?;
    let timeout_message = || format!("no answer within {} s", plan.timeout().as_secs());
    // The first run is a warm-up: first-touch page faults are slow.
    drop(tokio::time::timeout(plan.timeout(), computation.run()).await.with_context(timeout_message)??);
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    let mut is_wrong = false;
    while repeat.should_continue() {
        let started = Instant::now();
        let result = tokio::time::timeout(plan.timeout(), computation.run()).await.with_context(timeout_message)??;
        repeat.add(case.figure(size, started.elapsed().as_secs_f64()));
        is_wrong |= !expected.accepts(&computation.answer(result).await?);
    }
    let line = ResultLine::new(BENCH, case.name(), STARLING, case.unit(), &repeat.finish())
        .with(SIZE, size)
        .wrong(is_wrong)
        .note(if is_wrong { "the answer is wrong" } else { "" })
        .note(case.note(size));
    if case == ArrayCase::SmallBlocks { with_client_metrics(line, &computation).await } else { Ok(line) }
}

/// Adds the cost of small blocks to the client: the time until all tasks are submitted, and the peak memory of this
/// whole process since the runs began. Memory that earlier cases have left counts, too.
async fn with_client_metrics(line: ResultLine, computation: &Computation) -> anyhow::Result<ResultLine> {
    let started = Instant::now();
    let sum = computation.sum_of_small_blocks().persist().await?;
    let submitted_ms = started.elapsed().as_secs_f64() * 1e3;
    sum.value().await?;
    let client_mb = peak_bytes(std::process::id()).context("the client's memory is not known")? / 1_000_000;
    Ok(line
        .with_figure("submitted_ms", submitted_ms)
        .with("client_peak_rss_mb", client_mb)
        .note(format!("all tasks submitted after {submitted_ms:.1} ms, by a client of {client_mb} MB")))
}

fn peer_cases(peer: PeerSystem, cases: &[ArrayCase], plan: &BenchPlan, file: &Path) -> anyhow::Result<Vec<PeerCase>> {
    let mut peer_cases = Vec::new();
    for &case in cases {
        let mut size = case.size(plan.quick);
        if case == ArrayCase::SmallBlocks {
            if peer == PeerSystem::Numpy {
                eprint_line(format_args!("{BENCH}: {peer} has no blocks"));
                continue;
            }
            size = size.min(if plan.quick { SMALL_BLOCKS_DASK / 20 } else { SMALL_BLOCKS_DASK });
        }
        let mut peer_case =
            PeerCase::new(case.name(), case.unit(), case.name(), size as u64, move |s| case.figure(size, s));
        let path = file.to_str().context("the cache's path is not UTF-8")?;
        peer_case.request = Map::from_iter([
            ("path".to_owned(), json!(path)),
            ("folder".to_owned(), json!(directory()?.display().to_string())),
            ("places".to_owned(), json!(numbers::sample_positions(size))),
        ]);
        let expected = numbers::expected(case, size);
        peer_case.check = Box::new(move |answer: &Value| {
            serde_json::from_value::<Vec<f64>>(answer.clone()).is_ok_and(|answer| expected.accepts(&answer))
        });
        peer_case.reports_size = true;
        peer_case.note = case.note(size);
        peer_cases.push(peer_case);
    }
    Ok(peer_cases)
}

#[cfg(test)]
mod tests {
    use starling::Cluster;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_case_is_correct_on_a_cluster_and_in_the_baselines() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::local(2).await.unwrap();
        for case in ArrayCase::ALL {
            let is_tall = matches!(case, ArrayCase::Qr | ArrayCase::Svd);
            if (is_tall || case == ArrayCase::SvdCompressed) && !cfg!(feature = "linalg") {
                continue;
            }
            let size = if is_tall { 5000 } else { 300 };
            let file = numbers::file(directory.path(), size).unwrap();
            let expected = numbers::expected(case, size);
            let computation = Computation::new(&cluster, case, size, &file, directory.path()).await.unwrap();
            let answer = computation.answer(computation.run().await.unwrap()).await.unwrap();
            assert!(expected.accepts(&answer), "{case:?}: {answer:?} instead of {expected:?}");
            for baseline in baselines::baselines(case) {
                let answer = baselines::BaselineInput::new(case, size, 3).unwrap().run(*baseline).unwrap();
                let expected = baseline.expected(case, size);
                assert!(expected.accepts(&answer), "{case:?} by {baseline:?}: {answer:?} instead of {expected:?}");
            }
        }
    }
}
