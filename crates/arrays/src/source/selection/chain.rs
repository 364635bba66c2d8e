//! Chains: selections of a few contiguous ranges, as a `roll` produces at the ends of an axis. Shifted chains are
//! merged into one that contains each of them as a contiguous slice, so that none needs a copy.

use smallvec::SmallVec;

use super::{AxisSelection, CHAIN_RUNS_MAX, nth_index};
use crate::view::StridedRange;

impl AxisSelection {
    /// True if the selection consists of a few ranges with step 1.
    pub(in crate::source) fn is_chain(&self) -> bool {
        self.0.len() <= CHAIN_RUNS_MAX && self.0.iter().all(|run| run.step == 1)
    }

    /// The runs of the `len` indices from position `start` on.
    fn slice_runs(&self, start: usize, len: usize) -> SmallVec<StridedRange, 2> {
        let (mut to_skip, mut remaining) = (start, len);
        let mut runs = SmallVec::new();
        for run in &self.0 {
            let first = to_skip.min(run.len);
            let len = remaining.min(run.len - first);
            to_skip -= first;
            remaining -= len;
            if len > 0 {
                runs.push(StridedRange { start: nth_index(run, first), step: run.step, len });
            }
        }
        runs
    }

    /// Extends this chain by another that starts within it; `None` if they disagree where they overlap.
    pub(super) fn extend_chain(&self, other: &AxisSelection) -> Option<AxisSelection> {
        let first = other.0.first()?.start;
        let mut offset = 0;
        for run in &self.0 {
            let distance = first.checked_sub(run.start).filter(|distance| *distance < run.len);
            let start = distance.map(|distance| offset + distance);
            offset += run.len;
            let Some(start) = start else { continue };
            let overlap = other.len().min(self.len() - start);
            if self.slice_runs(start, overlap) == other.slice_runs(0, overlap) {
                let suffix = other.slice_runs(overlap, other.len() - overlap);
                return Some(AxisSelection::of_runs(self.0.iter().copied().chain(suffix)))
                    .filter(AxisSelection::is_chain);
            }
        }
        None
    }
}
