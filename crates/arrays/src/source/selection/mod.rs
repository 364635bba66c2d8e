//! Selections: the indices that a task needs along each axis, and their mapping to blocks.
//!
//! Indices are stored as strided runs: a slice of any length is one run, and an irregular index list needs up to one
//! run per index. The client and the workers use the same functions, so they agree on which blocks a task needs, and in
//! which order.

mod chain;

use std::iter::repeat_n;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use starling_kernels::copy::{AxisTarget, take};
use starling_kernels::{Chunk, Dims, KernelError};

use crate::axis_map::AxisMap;
use crate::grid::{Cuts, Span, Spans};
use crate::view::{StridedRange, View, ViewAxis};

/// An ordered selection of indices along one axis, as a sequence of strided runs. No run is empty, and a run of one
/// index has step 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct AxisSelection(SmallVec<StridedRange, 1>);

/// A rectangular selection: the selected indices along each axis of an array (outer indexing).
pub(crate) type Area = SmallVec<AxisSelection, 4>;

/// The part of an axis selection that falls into one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockPart {
    /// The position of the block.
    pub(crate) block: usize,
    /// The indices in the block.
    pub(crate) from: AxisSelection,
    /// The positions within the selection.
    pub(crate) to: AxisTarget,
}

/// The parts of one axis.
pub(crate) type Parts = SmallVec<BlockPart, 2>;

/// An index map along one axis: an [`AxisMap`] with cumulative run ends, for binary search.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// The identity.
    Same,
    /// Consecutive runs.
    Runs(Arc<[OriginRun]>),
    /// One input index per element.
    List(Arc<[usize]>),
}

/// A run of an [`Origin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OriginRun {
    /// The exclusive end of the run.
    pub(crate) end: usize,
    /// The first input index and the step; `None` if the run has the fill value.
    pub(crate) from: Option<(usize, isize)>,
}

impl From<&AxisMap> for Origin {
    fn from(map: &AxisMap) -> Origin {
        match map {
            AxisMap::Same => Origin::Same,
            AxisMap::List(indices) => Origin::List(Arc::clone(indices)),
            AxisMap::Runs(runs) => {
                let ends = runs.iter().scan(0, |end, run| {
                    *end += run.len;
                    Some(OriginRun { end: *end, from: run.from })
                });
                Origin::Runs(ends.collect())
            }
        }
    }
}

/// The index at position `n` of a run.
fn nth_index(run: &StridedRange, n: usize) -> usize {
    run.start.wrapping_add_signed(run.step.wrapping_mul(n as isize))
}

/// The number of a run's indices, from `position` on, that are in `span`. The index at `position` must be in it.
fn count_in_span(run: &StridedRange, position: usize, span: Span) -> usize {
    let remaining = run.len - position;
    let index = nth_index(run, position);
    let steps_in_span = match run.step {
        0 => remaining,
        step if step > 0 => (span.start + span.len).saturating_sub(index.saturating_add(1)) / step.unsigned_abs(),
        step => index.saturating_sub(span.start) / step.unsigned_abs(),
    };
    remaining.min(steps_in_span.saturating_add(1))
}

/// Converts positions to a copy target, which is a list only if they are not consecutive.
fn target(positions: &AxisSelection) -> AxisTarget {
    match positions.single() {
        Some(run) if run.step == 1 => AxisTarget::From(run.start),
        _ => AxisTarget::List(positions.iter().collect()),
    }
}

/// The maximum number of runs in a chain. Longer selections are not searched run by run.
const CHAIN_RUNS_MAX: usize = 8;

/// `count` plus the duplicates that may be computed to avoid a copy.
pub(super) fn with_duplicates(count: usize) -> usize {
    count.saturating_add(count / 16)
}

impl AxisSelection {
    /// The indices `start`, `start + step` and so on.
    pub(crate) fn run(start: usize, step: isize, len: usize) -> AxisSelection {
        match len {
            0 => AxisSelection::default(),
            1 => AxisSelection(SmallVec::from([StridedRange { start, step: 1, len }])),
            _ => AxisSelection(SmallVec::from([StridedRange { start, step, len }])),
        }
    }

    /// The indices of a span.
    pub(crate) fn of_span(span: Span) -> AxisSelection {
        AxisSelection::run(span.start, 1, span.len)
    }

    /// Concatenates runs, and merges those that continue each other.
    pub(crate) fn of_runs(runs: impl IntoIterator<Item = StridedRange>) -> AxisSelection {
        let mut joined: SmallVec<StridedRange, 1> = SmallVec::new();
        for run in runs.into_iter().filter(|run| run.len > 0) {
            if let Some(last) = joined.last_mut() {
                let distance = run.start.wrapping_sub(last.start) as isize;
                let step = if last.len == 1 { distance } else { last.step };
                let continues = distance == step.wrapping_mul(last.len as isize);
                if continues && (run.len == 1 || run.step == step) {
                    *last = StridedRange { start: last.start, step, len: last.len + run.len };
                    continue;
                }
                // Move the second of two indices to the next run: `[9, 0], [1, 2, 3]` becomes `[9], [0, 1, 2, 3]`.
                let second = nth_index(last, 1);
                if last.len == 2 && run.len > 1 && run.step == 1 && second.wrapping_add(1) == run.start {
                    *last = StridedRange { start: last.start, step: 1, len: 1 };
                    joined.push(StridedRange { start: second, step: 1, len: run.len + 1 });
                    continue;
                }
            }
            joined.push(if run.len == 1 { StridedRange { step: 1, ..run } } else { run });
        }
        AxisSelection(joined)
    }

    /// The number of indices.
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|run| run.len).sum()
    }

    /// The only run, which is empty if there are no indices; `None` if there are several.
    pub(crate) fn single(&self) -> Option<StridedRange> {
        match self.0.as_slice() {
            [] => Some(StridedRange { start: 0, step: 1, len: 0 }),
            [run] => Some(*run),
            _ => None,
        }
    }

    /// The indices in their order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = usize> {
        self.0.iter().flat_map(|run| (0..run.len).map(move |number| nth_index(run, number)))
    }

    /// The smallest span that has all of the indices.
    pub(crate) fn span(&self) -> Span {
        let spans = self.0.iter().map(|run| run.span());
        let enclose = |left: Span, right: Span| {
            let start = left.start.min(right.start);
            Span { start, len: (left.start + left.len).max(right.start + right.len) - start }
        };
        spans.reduce(enclose).unwrap_or(Span { start: 0, len: 0 })
    }

    /// Maps indices of a view to indices of its base array.
    fn to_base(&self, axis: &ViewAxis) -> AxisSelection {
        let base = |run: &StridedRange| StridedRange {
            start: axis.start.wrapping_add_signed((run.start as isize).wrapping_mul(axis.step)),
            step: if run.len == 1 { 1 } else { run.step.wrapping_mul(axis.step) },
            len: run.len,
        };
        AxisSelection(self.0.iter().map(base).collect())
    }

    /// Maps the indices through `origin`. Also returns the positions of the mapped ones, or `None` if all are mapped.
    pub(crate) fn map_through(&self, origin: &Origin) -> (AxisSelection, Option<AxisTarget>) {
        let runs = match origin {
            Origin::Same => return (self.clone(), None),
            Origin::List(indices) => {
                let mapped = self.iter().filter_map(|index| indices.get(index));
                return (
                    AxisSelection::of_runs(mapped.map(|index| StridedRange { start: *index, step: 1, len: 1 })),
                    None,
                );
            }
            Origin::Runs(runs) => runs,
        };
        let (mut mapped, mut positions) = (Vec::new(), Vec::new());
        let mut position = 0;
        for selected in &self.0 {
            let mut offset = 0;
            while offset < selected.len {
                let source_index = nth_index(selected, offset);
                let run_index = runs.partition_point(|run| run.end <= source_index);
                let start = run_index.checked_sub(1).and_then(|before| runs.get(before)).map_or(0, |run| run.end);
                let run = runs
                    .get(run_index)
                    .copied()
                    .unwrap_or(OriginRun { end: source_index.saturating_add(1), from: None });
                let len = count_in_span(selected, offset, Span { start, len: run.end.saturating_sub(start) });
                if let Some((first, step)) = run.from {
                    let start = first.wrapping_add_signed(step.wrapping_mul((source_index - start) as isize));
                    mapped.push(StridedRange { start, step: step.wrapping_mul(selected.step), len });
                    positions.push(StridedRange { start: position, step: 1, len });
                }
                offset += len;
                position += len;
            }
        }
        let (mapped, positions) = (AxisSelection::of_runs(mapped), AxisSelection::of_runs(positions));
        let has_gaps = positions.len() < position;
        (mapped, has_gaps.then(|| target(&positions)))
    }

    /// Splits the selection by block, in block order.
    pub(crate) fn parts(&self, chunks: &Cuts) -> Parts {
        let mut segments: SmallVec<(usize, StridedRange, StridedRange), 2> = SmallVec::new();
        let mut position = 0;
        for run in &self.0 {
            let mut offset = 0;
            while offset < run.len {
                let index = nth_index(run, offset);
                let block = chunks.block_of(index);
                let span = chunks.span(block);
                let len = count_in_span(run, offset, span);
                let from = StridedRange { start: index.wrapping_sub(span.start), step: run.step, len };
                segments.push((block, from, StridedRange { start: position, step: 1, len }));
                offset += len;
                position += len;
            }
        }
        segments.sort_by_key(|part| part.0);
        let blocks = segments.chunk_by(|previous, next| previous.0 == next.0);
        let part = |group: &[(usize, StridedRange, StridedRange)]| BlockPart {
            block: group.first().map_or(0, |part| part.0),
            from: AxisSelection::of_runs(group.iter().map(|part| part.1)),
            to: target(&AxisSelection::of_runs(group.iter().map(|part| part.2))),
        };
        blocks.map(part).collect()
    }

    /// Each run as a separate part.
    pub(super) fn by_run(&self) -> Parts {
        let mut position = 0;
        let part = |(run_index, run): (usize, &StridedRange)| {
            let to = AxisTarget::From(position);
            position += run.len;
            BlockPart { block: run_index, from: AxisSelection(SmallVec::from([*run])), to }
        };
        self.0.iter().enumerate().map(part).collect()
    }

    /// The positions of these indices within `superset`; `None` unless `superset` has few runs and each run is within
    /// one.
    fn positions_in(&self, superset: &AxisSelection) -> Option<AxisSelection> {
        if self == superset {
            return Some(AxisSelection::run(0, 1, self.len()));
        }
        let count = superset.0.len();
        if count > CHAIN_RUNS_MAX {
            return None;
        }
        // An index may occur several times, so first try the run after the previous match.
        let mut next = 0;
        let runs = self.0.iter().map(|run| {
            let mut candidates = (0..count).map(|run_index| (next + run_index) % count);
            let (run_index, found) =
                candidates.find_map(|run_index| Some((run_index, run_positions_in(run, &superset.0[run_index])?)))?;
            next = run_index + 1;
            let before: usize = superset.0[..run_index].iter().map(|run| run.len).sum();
            Some(StridedRange { start: before + found.start, ..found })
        });
        runs.collect::<Option<Vec<StridedRange>>>().map(AxisSelection::of_runs)
    }

    /// A selection that contains both: a chain with few duplicates, or a single ascending run, which may include many
    /// other indices. `None` if there is neither.
    fn union(&self, other: &AxisSelection) -> Option<AxisSelection> {
        let (Some(left), Some(right)) = (self.single(), other.single()) else {
            if !self.is_chain() || !other.is_chain() {
                return None;
            }
            let spanned = || AxisSelection::of_span(self.span()).union(&AxisSelection::of_span(other.span()));
            let chains = [self.extend_chain(other), other.extend_chain(self)];
            let shortest = chains.into_iter().flatten().min_by_key(AxisSelection::len);
            return shortest.filter(|chain| chain.len() <= with_duplicates(chain.span().len)).or_else(spanned);
        };
        let step = match (left.len, right.len) {
            (0 | 1, _) => right.step.unsigned_abs(),
            (_, 0 | 1) => left.step.unsigned_abs(),
            _ => Some(left.step.unsigned_abs()).filter(|step| *step == right.step.unsigned_abs())?,
        };
        let step = step.max(1);
        let (left, right) = (left.span(), right.span());
        let start = left.start.min(right.start);
        let end = (left.start + left.len).max(right.start + right.len);
        let is_aligned = left.start.abs_diff(right.start).is_multiple_of(step);
        is_aligned.then(|| AxisSelection::run(start, step as isize, (end - start).div_ceil(step)))
    }
}

/// The positions of a run's indices within another run, if that has them all.
fn run_positions_in(run: &StridedRange, superset: &StridedRange) -> Option<StridedRange> {
    let position_of = |index: usize| {
        let distance = index.wrapping_sub(superset.start) as isize;
        let position = distance.checked_div(superset.step).filter(|position| position * superset.step == distance)?;
        usize::try_from(position).ok().filter(|position| *position < superset.len)
    };
    let (first, last) = (position_of(run.start)?, position_of(nth_index(run, run.len - 1))?);
    let step = if run.len == 1 { 1 } else { (last as isize - first as isize) / (run.len as isize - 1) };
    // If the steps do not match, the indices between the ends are not in `superset`.
    (run.len == 1 || step * superset.step == run.step).then_some(StridedRange { start: first, step, len: run.len })
}

/// The number of elements in an area.
pub(crate) fn volume(area: &Area) -> usize {
    area.iter().fold(1, |volume: usize, indices| volume.saturating_mul(indices.len()))
}

/// The number of indices along each axis.
pub(crate) fn lens(area: &Area) -> Dims {
    area.iter().map(AxisSelection::len).collect()
}

/// The area of a rectangular region.
pub(crate) fn area_of(spans: &Spans) -> Area {
    spans.iter().map(|span| AxisSelection::of_span(*span)).collect()
}

/// Maps an area of a view to its base array. [`View::apply`] gives those elements the shape of the area.
pub(crate) fn to_base(view: &View, area: &Area) -> Area {
    let base_selection = |axis: &ViewAxis| match axis.axis.and_then(|view_axis| area.get(usize::from(view_axis))) {
        Some(indices) if axis.step != 0 => indices.to_base(axis),
        Some(indices) => AxisSelection::run(axis.start, 1, indices.len().min(1)),
        None => AxisSelection::run(axis.start, 1, 1),
    };
    view.axes.iter().map(base_selection).collect()
}

/// The positions of an area's indices within `superset`; `None` if some are missing there.
pub(crate) fn positions_in(area: &Area, superset: &Area) -> Option<Area> {
    area.iter().zip(superset).map(|(indices, superset)| indices.positions_in(superset)).collect()
}

/// Merges two areas; `None` unless that saves a quarter of their elements. The shifted slices of a stencil are thus
/// read once, and distant slices separately.
pub(crate) fn union(one: &Area, other: &Area) -> Option<Area> {
    let merged: Area = one.iter().zip(other).map(|(one, other)| one.union(other)).collect::<Option<_>>()?;
    let separate_volume = volume(one).saturating_add(volume(other));
    (volume(&merged) <= separate_volume - separate_volume / 4).then_some(merged)
}

/// Selects these indices of a chunk, as a view where possible.
///
/// # Errors
/// If one of them does not exist.
pub(crate) fn pick<'a>(
    chunk: &Chunk,
    indices: impl IntoIterator<Item = &'a AxisSelection>,
) -> Result<Chunk, KernelError> {
    let mut picked = chunk.clone();
    for (axis, indices) in indices.into_iter().enumerate() {
        picked = match indices.single() {
            Some(run) => picked.select(axis, run.start, run.step, run.len)?,
            None => take(&picked, axis, &indices.iter().collect::<Vec<_>>())?,
        };
    }
    Ok(picked)
}

/// Calls `visit` for the Cartesian product of the parts along each axis, in block order. A zero-dimensional array has
/// one empty combination.
///
/// # Errors
/// The first error of `visit`.
pub(crate) fn for_each_combination<E>(
    axes: &[Parts],
    mut visit: impl FnMut(&[&BlockPart]) -> Result<(), E>,
) -> Result<(), E> {
    let Some(mut combination) = axes.iter().map(|parts| parts.first()).collect::<Option<SmallVec<&BlockPart, 4>>>()
    else {
        return Ok(());
    };
    let mut position = Dims::from_iter(repeat_n(0, axes.len()));
    loop {
        visit(&combination)?;
        // Advance the last axis that has another part, and reset the axes after it.
        let Some(axis) = (0..axes.len()).rev().find(|axis| position[*axis] + 1 < axes[*axis].len()) else {
            return Ok(());
        };
        position[axis] += 1;
        position[axis + 1..].fill(0);
        let changed = combination.iter_mut().zip(axes).zip(&position).skip(axis);
        changed.for_each(|((combination, parts), index)| *combination = &parts[*index]);
    }
}
