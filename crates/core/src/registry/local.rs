//! Selects which of this node's outputs are published in the registry: up to its quota, named ones first, then the
//! largest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::TaskId;

use super::Holding;

/// The rank of an output: the lowest is listed first.
type ListingRank = (bool, Reverse<u64>, TaskId);

/// All outputs of this node that may be listed in the registry.
#[derive(Debug, Default)]
pub(super) struct LocalOutputs {
    outputs: BTreeMap<TaskId, Holding>,
    /// The listed outputs, and those over the quota. Every listed output ranks before all unlisted ones.
    listed: BTreeSet<ListingRank>,
    left_out: BTreeSet<ListingRank>,
}

/// A change of the list: an output with its description, or `None` if it is no longer listed.
pub(super) type LocalChange = (TaskId, Option<Holding>);

fn rank(task: TaskId, holding: &Holding) -> ListingRank {
    (holding.places.is_empty(), Reverse(holding.nbytes), task)
}

impl LocalOutputs {
    pub(super) fn left_out(&self) -> u64 {
        self.left_out.len() as u64
    }

    /// Adds an output, or changes its description.
    pub(super) fn insert(&mut self, task: TaskId, holding: Holding, quota: usize) -> Vec<LocalChange> {
        if self.outputs.get(&task) == Some(&holding) {
            return Vec::new();
        }
        let previous = self.outputs.insert(task, holding.clone());
        let was_listed = previous.is_some_and(|previous| self.remove_from_lists(task, &previous));
        self.left_out.insert(rank(task, &holding));
        let mut changes = self.enforce_quota(quota);
        // If the output is listed again, the changes contain its new description. Otherwise it must be withdrawn.
        if was_listed && !changes.iter().any(|(other, _)| *other == task) {
            changes.push((task, None));
        }
        changes
    }

    /// Removes an output.
    pub(super) fn remove(&mut self, task: TaskId, quota: usize) -> Vec<LocalChange> {
        let Some(previous) = self.outputs.remove(&task) else { return Vec::new() };
        let was_listed = self.remove_from_lists(task, &previous);
        let mut changes: Vec<LocalChange> = was_listed.then_some((task, None)).into_iter().collect();
        changes.extend(self.enforce_quota(quota));
        changes
    }

    /// Removes an output from both lists. Returns true if it was listed.
    fn remove_from_lists(&mut self, task: TaskId, previous: &Holding) -> bool {
        let rank = rank(task, previous);
        self.left_out.remove(&rank);
        self.listed.remove(&rank)
    }

    /// Moves outputs between the lists so that the best ones are listed, up to the quota.
    pub(super) fn enforce_quota(&mut self, quota: usize) -> Vec<LocalChange> {
        let mut changed: BTreeMap<TaskId, bool> = BTreeMap::new();
        loop {
            let is_next_better = self.left_out.first() < self.listed.last();
            if self.listed.len() > quota || self.listed.len() == quota && is_next_better && !self.left_out.is_empty() {
                let Some(last) = self.listed.pop_last() else { break };
                // An output that is added and removed within this call causes no change.
                if changed.insert(last.2, false) == Some(true) {
                    changed.remove(&last.2);
                }
                self.left_out.insert(last);
            } else if self.listed.len() < quota
                && let Some(first) = self.left_out.pop_first()
            {
                if changed.insert(first.2, true) == Some(false) {
                    changed.remove(&first.2);
                }
                self.listed.insert(first);
            } else {
                break;
            }
        }
        let holding = |task: &TaskId| self.outputs.get(task).cloned();
        changed.into_iter().map(|(task, is_listed)| (task, holding(&task).filter(|_| is_listed))).collect()
    }

    /// Panics if an output is in neither list or in both.
    pub(super) fn check(&self) {
        let ranked: BTreeSet<&ListingRank> = self.listed.iter().chain(&self.left_out).collect();
        assert_eq!(ranked.len(), self.listed.len() + self.left_out.len(), "an output is listed and left out");
        assert!(ranked.into_iter().copied().eq(self.ranks()), "each output is in a list");
        assert!(self.left_out.is_empty() || self.listed.last() < self.left_out.first(), "the first ones are listed");
    }

    fn ranks(&self) -> BTreeSet<ListingRank> {
        self.outputs.iter().map(|(task, holding)| rank(*task, holding)).collect()
    }
}
