//! Distributed selection: finds the elements of given ranks in sorted runs on many workers, without gathering the runs.
//!
//! ```text
//! per run     takes evenly spaced samples
//! once        sorts the samples, and picks two splitters (`Marks`) that are sure to bracket each rank
//! per run     extracts the elements between each pair of splitters: one window per rank
//! per rank    sorts its windows, and selects the element
//! ```
//!
//! Ties are broken by run, then by index within the run. Every rank thus belongs to exactly one element, and an array
//! with few distinct values is partitioned as evenly as any other.

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_kernels::copy::take;
use starling_kernels::{Chunk, DType, Element, KernelError, Scalar, order, with_element};
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use super::blocks::{TaskError, concatenate_chunks, join, to_indices};
use crate::block::AnyBlock;

/// The largest number of samples of all runs together.
const SAMPLES_MAX: usize = 1 << 22;

/// Sorted elements of a part of an array.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SortedRun {
    pub(super) values: AnyBlock,
    /// An optional payload per element: its index in the array, or its count.
    pub(super) numbers: Option<AnyBlock>,
}

/// The target ranks of a selection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Wanted {
    /// The ranks at which to partition.
    Cuts(Vec<usize>),
    /// The elements on both sides of each quantile.
    Quantiles { at: Vec<f64>, skips_nan: bool },
}

/// Evenly spaced samples of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Samples {
    values: AnyBlock,
    /// The index of each sample in the run.
    places: Vec<usize>,
    /// The length of the run.
    len: usize,
    /// The number of NaN in the run.
    nans: usize,
}

/// Splitters: the samples that bracket the requested ranks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Marks {
    /// The values of the splitters.
    values: AnyBlock,
    /// The run of each splitter, and its index there.
    places: Vec<(usize, usize)>,
    brackets: Vec<Bracket>,
}

/// The splitters that enclose a few consecutive ranks.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Bracket {
    /// The first rank.
    from: usize,
    /// The interpolation weight of a quantile; NaN if the quantile is undefined.
    fraction: f64,
    /// The last splitter that is certainly at or before the first rank, if any.
    low: Option<usize>,
    /// The first splitter that is certainly after the last rank, if any.
    high: Option<usize>,
}

/// The elements of a run within a bracket.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Window {
    /// The offset of the window in its run.
    start: usize,
    values: AnyBlock,
}

impl Samples {
    /// The run index of this sample, or the run's length if there is no such sample.
    fn index(&self, sample_index: usize) -> usize {
        self.places.get(sample_index).copied().unwrap_or(self.len)
    }
}

impl SortedRun {
    /// The elements `start..end`, without a copy.
    pub(super) fn between(&self, start: usize, end: usize) -> Result<SortedRun, KernelError> {
        let part = |block: &AnyBlock| block.0.select(0, start, 1, end.saturating_sub(start)).map(AnyBlock);
        Ok(SortedRun { values: part(&self.values)?, numbers: self.numbers.as_ref().map(part).transpose()? })
    }
}

impl Marks {
    /// Split points in a run near the requested ranks, chosen by value so that equal elements stay in one partition.
    pub(super) fn split_points_by_value(&self, run: &Chunk) -> Result<Vec<usize>, KernelError> {
        let before = to_indices(&order::search_sorted(run, &self.values.0, false)?)?;
        let index = |bracket: &Bracket| bracket.low.and_then(|splitter| before.get(splitter).copied()).unwrap_or(0);
        Ok(self.brackets.iter().map(index).collect())
    }
}

/// Submits the tasks that find the splitters. `target_count` is the number of ranks.
pub(super) fn submit_splitters(
    cluster: &Cluster,
    runs: &[Future<SortedRun>],
    targets: &Wanted,
    target_count: usize,
) -> Future<Marks> {
    // A window spans about three sample intervals, so all windows together cover about a tenth of a run.
    let count = (32 * target_count).max(1024).min(SAMPLES_MAX / runs.len().max(1)).max(16);
    let samples = cluster.map(runs.iter().map(|run| samples::task(run, count)));
    cluster.submit(marks::task(samples, targets))
}

/// Submits the tasks that find where to split each run, so that the parts form consecutive ranges of the global order.
/// The result has a row per split point and a column per run.
pub(super) fn submit_split_points(
    cluster: &Cluster,
    runs: &[Future<SortedRun>],
    split_ranks: Vec<usize>,
) -> Future<AnyBlock> {
    let count = split_ranks.len();
    let splitters = submit_splitters(cluster, runs, &Wanted::Cuts(split_ranks), count);
    let windows = submit_windows(cluster, runs, &splitters);
    let rows = (0..count).map(|target| {
        let call = cut::task(&splitters, windows.clone(), target);
        cluster.submit(call.part(target, count, 1))
    });
    cluster.submit(join::task(rows.collect::<Vec<_>>(), 0))
}

/// Submits the search for quantiles. The result has one element for each.
pub(super) fn quantiles(
    cluster: &Cluster,
    runs: &[Future<SortedRun>],
    probabilities: &[f64],
    skips_nan: bool,
) -> Future<AnyBlock> {
    let splitters = submit_splitters(
        cluster,
        runs,
        &Wanted::Quantiles { at: probabilities.to_vec(), skips_nan },
        probabilities.len(),
    );
    let windows = submit_windows(cluster, runs, &splitters);
    let values = (0..probabilities.len()).map(|target| {
        let call = quantile::task(&splitters, windows.clone(), target);
        cluster.submit(call.part(target, probabilities.len(), 1))
    });
    cluster.submit(join::task(values.collect::<Vec<_>>(), 0))
}

fn submit_windows(cluster: &Cluster, runs: &[Future<SortedRun>], splitters: &Future<Marks>) -> Vec<Future<Parts>> {
    cluster.map(runs.iter().enumerate().map(|(run_index, run)| windows::task(run, splitters, run_index)))
}

/// Takes up to `count` evenly spaced elements.
#[task(crate = starling_runtime, json = false)]
fn samples(run: &SortedRun, count: usize) -> Result<Samples, KernelError> {
    let values = &run.values.0;
    let len = values.len();
    let count = count.min(len);
    let indices: Vec<usize> = (0..count).map(|sample_index| (2 * sample_index + 1) * len / (2 * count)).collect();
    Ok(Samples { values: AnyBlock(take(values, 0, &indices)?), places: indices, len, nans: count_nans(values)? })
}

/// The number of NaN among sorted elements.
fn count_nans(sorted: &Chunk) -> Result<usize, KernelError> {
    if !sorted.dtype().is_inexact() {
        return Ok(0);
    }
    let contiguous = sorted.to_contiguous();
    with_element!(sorted.dtype(), T => {
        let elements = contiguous.elements::<T>().ok_or(KernelError::Misaligned)?;
        let is_number = |stored: &<T as Element>::Stored| !Element::cast::<f64>(<T as Element>::of_stored(*stored)).is_nan();
        Ok(elements.len() - elements.partition_point(is_number))
    })
}

#[task(crate = starling_runtime, json = false)]
fn marks(samples: &[Arc<Samples>], wanted: &Wanted) -> Result<Marks, KernelError> {
    let sample_values: Vec<&Chunk> = samples.iter().map(|samples| &samples.values.0).collect();
    let sample_values = concatenate_chunks(&sample_values, 0)?;
    let order = to_indices(&order::argsort(&sample_values, 0, false)?)?;
    let locations = samples.iter().enumerate();
    let locations: Vec<(usize, usize)> =
        locations.flat_map(|(run, samples)| samples.places.iter().map(move |index| (run, *index))).collect();
    let sorted: Vec<(usize, usize)> = order.iter().filter_map(|position| locations.get(*position).copied()).collect();
    let bounds = rank_bounds(samples, &sorted);

    let mut chosen = Vec::new();
    let mut splitter = |position: Option<usize>| {
        position.map(|position| {
            chosen.push(position);
            chosen.len() - 1
        })
    };
    let brackets = target_ranks(samples, wanted).into_iter().map(|(from, to, fraction)| {
        let low = bounds.partition_point(|(_, upper)| *upper <= from).checked_sub(1);
        let high = Some(bounds.partition_point(|(lower, _)| *lower < to)).filter(|position| *position < bounds.len());
        Bracket { from, fraction, low: splitter(low), high: splitter(high) }
    });
    let brackets = brackets.collect();
    let sample_indices: Vec<usize> = chosen.iter().filter_map(|position| order.get(*position).copied()).collect();
    let places = chosen.iter().filter_map(|position| sorted.get(*position).copied()).collect();
    Ok(Marks { values: AnyBlock(take(&sample_values, 0, &sample_indices)?), places, brackets })
}

/// The lower and upper bound of each sample's global rank. `sorted` has each sample's run and index in that run. Both
/// bounds are non-decreasing.
fn rank_bounds(samples: &[Arc<Samples>], sorted: &[(usize, usize)]) -> Vec<(usize, usize)> {
    // Between `lower` and `upper` elements of this run precede the next sample.
    struct RunBounds {
        samples_seen: usize,
        lower: usize,
        upper: usize,
    }
    let run_bounds = samples.iter().map(|samples| RunBounds { samples_seen: 0, lower: 0, upper: samples.index(0) });
    let mut run_bounds: Vec<RunBounds> = run_bounds.collect();
    let (mut lower, mut upper) = (0, run_bounds.iter().map(|run_bounds| run_bounds.upper).sum::<usize>());
    let bounds = sorted.iter().map(|(run, index)| {
        let run_bounds = &mut run_bounds[*run];
        let bounds = (lower - run_bounds.lower + index, upper);
        run_bounds.samples_seen += 1;
        let after = samples[*run].index(run_bounds.samples_seen);
        lower += index + 1 - run_bounds.lower;
        upper += after - run_bounds.upper;
        (run_bounds.lower, run_bounds.upper) = (index + 1, after);
        bounds
    });
    bounds.collect()
}

/// For each target: the start and exclusive end of its ranks, and the interpolation weight of a quantile.
fn target_ranks(samples: &[Arc<Samples>], targets: &Wanted) -> Vec<(usize, usize, f64)> {
    let (probabilities, skips_nan) = match targets {
        Wanted::Cuts(split_ranks) => return split_ranks.iter().map(|cut| (*cut, *cut, 0.0)).collect(),
        Wanted::Quantiles { at: probabilities, skips_nan } => (probabilities, *skips_nan),
    };
    let nans: usize = samples.iter().map(|samples| samples.nans).sum();
    let len = samples.iter().map(|samples| samples.len).sum::<usize>() - if skips_nan { nans } else { 0 };
    if len == 0 || (nans > 0 && !skips_nan) {
        return vec![(0, 0, f64::NAN); probabilities.len()];
    }
    let rank = |probabilities: &f64| {
        let index = probabilities * (len - 1) as f64;
        let from = (index.floor() as usize).min(len - 1);
        (from, (from + 2).min(len), index - from as f64)
    };
    probabilities.iter().map(rank).collect()
}

/// Extracts each bracket's window from the run with this number.
#[task(crate = starling_runtime, json = false)]
fn windows(run: &SortedRun, marks: &Marks, number: usize) -> Result<Parts, KernelError> {
    let values = &run.values.0;
    let before = to_indices(&order::search_sorted(values, &marks.values.0, false)?)?;
    let through = to_indices(&order::search_sorted(values, &marks.values.0, true)?)?;
    let offsets = marks.places.iter().zip(before.iter().zip(&through));
    let offsets = offsets.map(|((run, index), (before, through))| match number.cmp(run) {
        Ordering::Less => *through,
        Ordering::Equal => *index,
        Ordering::Greater => *before,
    });
    let offsets: Vec<usize> = offsets.collect();
    let index = |splitter: Option<usize>| splitter.and_then(|splitter| offsets.get(splitter).copied());
    let windows = marks.brackets.iter().map(|bracket| {
        let start = index(bracket.low).unwrap_or(0);
        let end = index(bracket.high).unwrap_or(values.len());
        let values = values.select(0, start, 1, end.saturating_sub(start))?;
        Ok(Window { start, values: AnyBlock(values) })
    });
    Ok(Parts::live(windows.collect::<Result<Vec<Window>, KernelError>>()?))
}

/// The windows of one bracket, in the order of their runs.
struct BracketWindows {
    bracket: Bracket,
    windows: Vec<Arc<Window>>,
    /// All elements of the windows, and their order.
    values: Chunk,
    order: Vec<usize>,
}

impl BracketWindows {
    fn of(splitters: &Marks, parts: &[Arc<Parts>], target: usize) -> Result<BracketWindows, TaskError> {
        let missing = || format!("part {target} of a sorted block is missing");
        let bracket = *splitters.brackets.get(target).ok_or_else(missing)?;
        let windows = parts.iter().map(|parts| Ok(parts.get::<Window>(target)?.ok_or_else(missing)?));
        let windows = windows.collect::<Result<Vec<Arc<Window>>, TaskError>>()?;
        let values: Vec<&Chunk> = windows.iter().map(|window| &window.values.0).collect();
        let values = concatenate_chunks(&values, 0)?;
        let order = to_indices(&order::argsort(&values, 0, false)?)?;
        Ok(BracketWindows { bracket, windows, values, order })
    }

    /// The number of elements in the windows that are before the bracket's first rank.
    fn count_before(&self) -> usize {
        self.bracket.from.saturating_sub(self.windows.iter().map(|window| window.start).sum())
    }
}

/// The split point in each run for one rank, as a row.
#[task(crate = starling_runtime, json = false)]
fn cut(marks: &Marks, windows: &[Arc<Parts>], target: usize) -> Result<AnyBlock, TaskError> {
    let bracket_windows = BracketWindows::of(marks, windows, target)?;
    let mut end = 0;
    let ends = bracket_windows.windows.iter().map(|window| {
        end += window.values.0.len();
        end
    });
    let ends: Vec<usize> = ends.collect();
    let mut offsets: Vec<i64> = bracket_windows.windows.iter().map(|window| window.start as i64).collect();
    for position in bracket_windows.order.iter().take(bracket_windows.count_before()) {
        if let Some(index) = offsets.get_mut(ends.partition_point(|end| end <= position)) {
            *index += 1;
        }
    }
    Ok(AnyBlock(Chunk::new::<i64>(&[1, offsets.len()], offsets)?))
}

/// One quantile, as an array with one element.
#[task(crate = starling_runtime, json = false)]
fn quantile(marks: &Marks, windows: &[Arc<Parts>], target: usize) -> Result<AnyBlock, TaskError> {
    let bracket_windows = BracketWindows::of(marks, windows, target)?;
    if bracket_windows.bracket.fraction.is_nan() {
        let dtype = if bracket_windows.values.dtype() == DType::Float32 { DType::Float32 } else { DType::Float64 };
        return Ok(AnyBlock(Chunk::full(&[1], Scalar::new(f64::NAN).cast(dtype))));
    }
    // Interpolate between the two elements next to the quantile.
    let neighbours: Vec<usize> =
        bracket_windows.order.iter().skip(bracket_windows.count_before()).take(2).copied().collect();
    let neighbours = take(&bracket_windows.values, 0, &neighbours)?;
    Ok(AnyBlock(order::quantiles(&neighbours, 0, &[bracket_windows.bracket.fraction], false)?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sorted(mut elements: Vec<f64>) -> SortedRun {
        elements.sort_by(f64::total_cmp);
        SortedRun { values: AnyBlock(Chunk::new::<f64>(&[elements.len()], elements).unwrap()), numbers: None }
    }

    /// The splitters of some runs, and their windows.
    fn find_windows(runs: &[SortedRun], targets: &Wanted, count: usize) -> (Marks, Vec<Arc<Parts>>) {
        let samples: Vec<_> = runs.iter().map(|run| Arc::new(samples(run, count).unwrap())).collect();
        let marks = marks(&samples, targets).unwrap();
        let windows = runs.iter().enumerate().map(|(number, run)| windows(run, &marks, number).unwrap());
        let windows = windows.map(Arc::new).collect();
        (marks, windows)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn split_points_match_the_global_order(
            runs in prop::collection::vec(prop::collection::vec(0..6_i32, 0..40), 1..6),
            split_ranks in prop::collection::vec(0.0..=1.0, 1..4),
            count in 1..8_usize,
        ) {
            let runs: Vec<SortedRun> =
                runs.into_iter().map(|run| sorted(run.into_iter().map(f64::from).collect())).collect();
            let mut global = Vec::new();
            for (run_index, run) in runs.iter().enumerate() {
                global.extend(run.values.0.elements::<f64>().unwrap().iter().map(|value| (*value as i32, run_index)));
            }
            global.sort();
            let mut split_ranks: Vec<usize> =
                split_ranks.iter().map(|cut: &f64| (cut * global.len() as f64) as usize).collect();
            split_ranks.sort();
            let (marks, windows) = find_windows(&runs, &Wanted::Cuts(split_ranks.clone()), count);
            for (target, rank) in split_ranks.into_iter().enumerate() {
                let offsets = to_indices(&cut(&marks, &windows, target).unwrap().0).unwrap();
                let expected =
                    (0..runs.len()).map(|run| global[..rank].iter().filter(|(_, source)| *source == run).count());
                prop_assert_eq!(offsets, expected.collect::<Vec<_>>());
            }
        }

        #[test]
        fn quantiles_of_many_runs_are_those_of_all_elements(
            runs in prop::collection::vec(prop::collection::vec(-50..50_i32, 0..40), 1..6),
            at in 0.0..=1.0,
            count in 1..8_usize,
        ) {
            let runs: Vec<Vec<f64>> = runs.into_iter().map(|run| run.into_iter().map(f64::from).collect()).collect();
            let all = runs.concat();
            prop_assume!(!all.is_empty());
            let runs: Vec<SortedRun> = runs.into_iter().map(sorted).collect();
            let (marks, windows) = find_windows(&runs, &Wanted::Quantiles { at: vec![at], skips_nan: false }, count);
            let value = quantile(&marks, &windows, 0).unwrap().0;
            let all = Chunk::new::<f64>(&[all.len()], all).unwrap();
            let expected = order::quantiles(&all, 0, &[at], false).unwrap();
            let (value, expected) = (value.get(&[0]).unwrap().get::<f64>(), expected.get(&[0]).unwrap().get::<f64>());
            prop_assert!((value - expected).abs() < 1e-9, "{} is not {}", value, expected);
        }
    }

    #[test]
    fn windows_are_small_even_if_all_elements_are_equal() {
        let runs = vec![sorted(vec![1.0; 10_000]); 8];
        let (_, windows) = find_windows(&runs, &Wanted::Cuts(vec![40_000]), 100);
        let lengths = windows.iter().map(|parts| parts.get::<Window>(0).unwrap().unwrap().values.0.len());
        assert!(lengths.sum::<usize>() < 4_000);
    }

    #[test]
    fn nan_is_the_quantile_unless_it_is_skipped() {
        let runs = [sorted(vec![1.0, 2.0, f64::NAN]), sorted(vec![4.0, f64::NAN])];
        let value = |skips_nan| {
            let (marks, windows) = find_windows(&runs, &Wanted::Quantiles { at: vec![0.5], skips_nan }, 2);
            quantile(&marks, &windows, 0).unwrap().0.get(&[0]).unwrap().get::<f64>()
        };
        assert!(value(false).is_nan());
        assert_eq!(value(true), 2.0);
    }
}
