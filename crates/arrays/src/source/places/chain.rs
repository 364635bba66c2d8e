//! Chains: a few ascending runs, as wanted at the ends of an axis whose elements were rolled. Shifted chains are joined
//! to one in which each of them is a single run of positions, so that none is copied.

use smallvec::SmallVec;

use super::{CHAINED_MAX, Places, place};
use crate::view::Steps;

impl Places {
    /// True if these are a few ascending runs without gaps.
    pub(in crate::source) fn is_chain(&self) -> bool {
        self.0.len() <= CHAINED_MAX && self.0.iter().all(|run| run.step == 1)
    }

    /// The runs of `len` indices from position `start` on.
    fn cut(&self, start: usize, len: usize) -> SmallVec<[Steps; 2]> {
        let (mut skipped, mut left) = (start, len);
        let mut runs = SmallVec::new();
        for run in &self.0 {
            let first = skipped.min(run.len);
            let len = left.min(run.len - first);
            skipped -= first;
            left -= len;
            if len > 0 {
                runs.push(Steps { start: place(run, first), step: run.step, len });
            }
        }
        runs
    }

    /// The chain that begins with this one and goes on with another, which begins within it; `None` if they differ
    /// where both have indices.
    pub(super) fn continued(&self, other: &Places) -> Option<Places> {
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
                return Some(Places::of_runs(self.0.iter().copied().chain(further))).filter(Places::is_chain);
            }
        }
        None
    }
}
