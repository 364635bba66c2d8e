//! The benchmark cases, written with the public array API.

use std::path::Path;

use anyhow::{Context, bail};
use futures::future::try_join_all;
use starling::array::files::{ZarrCompression, ZarrOptions};
use starling::array::{compute_all, random};
use starling::prelude::*;
use tempfile::TempDir;

use super::numbers::{FIRST_STRIDES, PERIOD, SECOND_STRIDES, SWEEPS, Strides, sample_positions};
use super::{ArrayCase, SMALL_BLOCK, TALL_COLUMNS};

/// A case on a cluster.
pub(super) struct Computation {
    cluster: Cluster,
    case: ArrayCase,
    size: usize,
    /// Arrays whose blocks are on the workers already.
    inputs: Vec<Array<f64>>,
    /// The file that is read.
    file: String,
    /// The directory of the Zarr array.
    zarr: TempDir,
}

/// The result of a run.
pub(super) enum RunOutput {
    Values(Vec<f64>),
    /// An array whose blocks are on the workers, or in files.
    Persisted(Array<f64>),
}

/// Persists an array on the workers, and waits for it.
async fn persist_and_wait(array: &Array<f64>) -> anyhow::Result<Array<f64>> {
    let array = array.persist().await?;
    let blocks = array.to_futures().await?;
    try_join_all(blocks.iter().map(|block| block.wait())).await?;
    Ok(array)
}

/// A matrix with the elements of `numbers`.
async fn matrix(cluster: &Cluster, shape: [usize; 2], strides: Strides, blocks: Blocks) -> anyhow::Result<Array<f64>> {
    let [rows, columns] = shape.map(|len| Array::arange(cluster, 0_i64, len as i64, 1, Blocks::Auto));
    let indices = rows.expand_dims(-1) * strides.0 as i64 + columns * strides.1 as i64;
    let numbers = (indices % PERIOD as i64).astype::<f64>() / PERIOD as f64;
    persist_and_wait(&numbers.rechunk(blocks)).await
}

impl Computation {
    /// Creates the inputs. The case writes its files into `directory`; they are removed afterwards.
    pub(super) async fn new(
        cluster: &Cluster,
        case: ArrayCase,
        size: usize,
        file: &Path,
        directory: &Path,
    ) -> anyhow::Result<Computation> {
        let square = [size, size];
        let inputs = match case {
            ArrayCase::NormalMean | ArrayCase::SmallBlocks | ArrayCase::BeyondMemory => Vec::new(),
            ArrayCase::Matmul => vec![
                matrix(cluster, square, FIRST_STRIDES, Blocks::Auto).await?,
                matrix(cluster, square, SECOND_STRIDES, Blocks::Auto).await?,
            ],
            ArrayCase::Qr | ArrayCase::Svd => {
                vec![matrix(cluster, [size, TALL_COLUMNS], FIRST_STRIDES, Blocks::Whole(vec![1])).await?]
            }
            ArrayCase::Rechunk => vec![matrix(cluster, square, FIRST_STRIDES, Blocks::Whole(vec![1])).await?],
            _ => vec![matrix(cluster, square, FIRST_STRIDES, Blocks::Auto).await?],
        };
        let file = file.to_str().context("the cache's path is not UTF-8")?.to_owned();
        let zarr = tempfile::tempdir_in(directory)?;
        let computation = Computation { cluster: cluster.clone(), case, size, inputs, file, zarr };
        if let (ArrayCase::ZarrRead, [x, ..]) = (case, computation.inputs.as_slice()) {
            computation.write_zarr(x).await?;
        }
        Ok(computation)
    }

    fn zarr_path(&self) -> String {
        self.zarr.path().join("numbers").display().to_string()
    }

    async fn write_zarr(&self, x: &Array<f64>) -> anyhow::Result<()> {
        let options = ZarrOptions { compression: ZarrCompression::None, overwrite: true, ..ZarrOptions::default() };
        Ok(x.to_zarr(&self.zarr_path(), options).await?)
    }

    /// Runs the case once.
    pub(super) async fn run(&self) -> anyhow::Result<RunOutput> {
        let (cluster, size) = (&self.cluster, self.size);
        let values = match (self.case, self.inputs.as_slice()) {
            (ArrayCase::ChainSum, [x, ..]) => vec![((x * 2.0 + 1.0) * x - 0.5).sum(All).value().await?],
            (ArrayCase::SinCos, [x, ..]) => vec![(x.sin().square() + x.cos().square()).sum(All).value().await?],
            (ArrayCase::TransposeMean, [x, ..]) => vec![(x + x.t()).mean(All).value().await?],
            (ArrayCase::MeanStd, [x, ..]) => {
                let statistics = compute_all([&x.mean(0), &x.std(0)]).await?;
                let indices = [1, size - 1].into_iter();
                indices.flat_map(|column| statistics.iter().map(move |values| values[[column]])).collect()
            }
            (ArrayCase::Stencil, [x, ..]) => {
                let mut x = x.clone();
                for _ in 0..SWEEPS {
                    let neighbors = x.roll(1, 0) + x.roll(-1, 0) + x.roll(1, 1) + x.roll(-1, 1);
                    x = x * 0.5 + neighbors * 0.125;
                }
                return Ok(RunOutput::Persisted(persist_and_wait(&x).await?));
            }
            (ArrayCase::Matmul, [x, y, ..]) => return Ok(RunOutput::Persisted(persist_and_wait(&x.matmul(y)).await?)),
            #[cfg(feature = "linalg")]
            (ArrayCase::Qr, [x, ..]) => return Ok(RunOutput::Persisted(persist_and_wait(&x.qr().0).await?)),
            #[cfg(feature = "linalg")]
            (ArrayCase::Svd, [x, ..]) => return Ok(RunOutput::Persisted(persist_and_wait(&x.svd().0).await?)),
            #[cfg(feature = "linalg")]
            (ArrayCase::SvdCompressed, [x, ..]) => {
                vec![x.svd_compressed(super::COMPRESSED_RANK, 1).1.compute().await?[[0]]]
            }
            (ArrayCase::Rechunk, [x, ..]) => {
                return Ok(RunOutput::Persisted(persist_and_wait(&x.rechunk(Blocks::Whole(vec![0]))).await?));
            }
            (ArrayCase::ZarrWrite, [x, ..]) => {
                self.write_zarr(x).await?;
                return Ok(RunOutput::Persisted(Array::from_zarr(cluster, &self.zarr_path()).await?));
            }
            (ArrayCase::ZarrRead, _) => {
                vec![Array::<f64>::from_zarr(cluster, &self.zarr_path()).await?.sum(All).value().await?]
            }
            (ArrayCase::SmallBlocks, _) => vec![self.sum_of_small_blocks().value().await?],
            (ArrayCase::BeyondMemory, _) => {
                let x = Array::<f64>::from_npy(cluster, &self.file).await?;
                let largest = (&x - x.mean(0)).abs().max(0).compute().await?;
                vec![largest[[1]], largest[[size - 1]]]
            }
            (ArrayCase::NormalMean, _) => {
                let numbers = random::normal(cluster, [size, size], 0.0, 1.0, None, Blocks::Auto);
                vec![numbers.mean(All).value().await?]
            }
            _ => bail!("decompositions need a bench that was built with --features linalg"),
        };
        Ok(RunOutput::Values(values))
    }

    /// The expression of the case with small blocks.
    pub(super) fn sum_of_small_blocks(&self) -> Array<f64> {
        let count = (self.size * SMALL_BLOCK) as f64;
        Array::arange(&self.cluster, 0.0, count, 1.0, [SMALL_BLOCK]).sum(All)
    }

    /// The answer of a run. For an array result, only a few elements are sampled.
    pub(super) async fn answer(&self, output: RunOutput) -> anyhow::Result<Vec<f64>> {
        let array = match output {
            RunOutput::Values(values) => return Ok(values),
            RunOutput::Persisted(array) => array,
        };
        if matches!(self.case, ArrayCase::Qr | ArrayCase::Svd) {
            return Ok(vec![array.square().sum(All).value().await?]);
        }
        let mut values = Vec::new();
        for [row, column] in sample_positions(self.size) {
            values.push(array.at(0, row as isize).at(0, column as isize).value().await?);
        }
        Ok(values)
    }
}
