//! Chains: selections of a few contiguous ranges, as a `roll` produces at the ends of an axis. Shifted chains are
//! merged into one that contains each of them as a contiguous slice, so that none needs a copy.

use smallvec::SmallVec;

use super::{AxisSelection, CHAINED_MAX, nth_index};
use crate::view::Steps;

impl AxisSelection {
    /// True if the selection consists of a few ranges with step 1.
    pub(in crate::source) fn is_chain(&self) -> bool {
        self.0.len() <= CHAINED_MAX && self.0.iter().all(|run| run.step == 1)
    }

    /// The runs of the `len` indices from position `start` on.
    fn cut(&self, start: usize, len: usize) -> SmallVec<[Steps; 2]> {
        let (mut skipped, mut left) = (start, len);
        let mut runs = SmallVec::new();
        for run in &self.0 {
            let first = skipped.min(run.len);
            let len = left.min(run.len - first);
            skipped -= first;
            left -= len;
            if len > 0 {
                runs.push(Steps { start: nth_index(run, first), step: run.step, len });
            }
        }
        runs
    }

    /// Extends this chain by another that starts within it; `None` if they disagree where they overlap.
    pub(super) fn extend_chain(&self, other: &AxisSelection) -> Option<AxisSelection> {
        let first = other.0.first()?.start;
        let mut before = 0;
        for run in &self.0 {
            let distance = first.checked_sub(run.start).filter(|distance| *distance < run.len);
            let start = distance.map(|distance| before + distance);
            before += run.len;
            let Some(start) = start else { continue };
            let shared = other.len().min(self.len() - start);
            if self.cut(start, shared) == other.cut(0, shared) {
                let further = other.cut(shared, other.len() - shared);
                return Some(AxisSelection::of_runs(self.0.iter().copied().chain(further)))
                    .filter(AxisSelection::is_chain);
            }
        }
        None
    }
}
