//! The labels of tasks. A label lasts as long as the client that has introduced it, and each job with tasks of it.
//!
//! The ledger keeps the tasks of detached jobs and data sets with their functions only. Their labels follow in an entry
//! of their own ([`KeptLabels`]), so that tasks never depend on a label.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::ids::{ClientId, JobId, KindId};
use crate::label::{LABELS_MAX, Label};
use crate::ledger::{KeptEntry, KeptLabels};
use crate::protocol::{LedgerEntry, Outputs};
use crate::share::Weight;

use super::Scheduler;
use super::board::Board;
use super::kinds::is_label;

/// The numbers of the labels that clients have introduced.
#[derive(Debug, Default)]
pub(super) struct ClientLabels(BTreeMap<ClientId, BTreeSet<u32>>);

impl Scheduler {
    pub(super) fn on_labels(&mut self, client: ClientId, labels: &[Label]) {
        let held = self.labels.0.entry(client).or_default();
        for label in labels {
            if held.len() >= LABELS_MAX {
                return;
            }
            if let Some(kind) = self.board.kinds.hold_label(label)
                && !held.insert(kind)
            {
                self.board.kinds.let_go(kind);
            }
        }
    }

    /// Drops the labels of a client that is gone, except for those that jobs have.
    pub(super) fn drop_labels_of(&mut self, client: ClientId) {
        for kind in self.labels.0.remove(&client).into_iter().flatten() {
            self.board.kinds.let_go(kind);
        }
    }

    /// Panics if the holders of a label are counted wrongly.
    pub(super) fn check_labels(&self) {
        let of_jobs = self.board.jobs.iter().flat_map(|(_, job)| &job.labels);
        let mut holders: BTreeMap<u32, u32> = BTreeMap::new();
        for kind in self.labels.0.values().flatten().chain(of_jobs) {
            *holders.entry(*kind).or_default() += 1;
        }
        assert!(self.board.kinds.holders().eq(holders), "the holders of labels are counted wrongly");
    }

    /// Has the ledger remember the labels of tasks that it keeps, and their job's weight.
    pub(super) fn log_labels(&self, kept: &KeptEntry, effects: &mut Outputs) {
        let Some(job) = self.board.jobs.job(kept.job) else { return };
        let mut places: BTreeMap<u32, u32> = BTreeMap::new();
        let (mut labels, mut tasks) = (Vec::new(), Vec::new());
        for index in kept.tasks.iter().map(|spec| spec.task.index) {
            let Some(kind) = job.get(index).map(|record| record.kind) else { continue };
            let Some(label) = self.board.kinds.label(kind) else { continue };
            let place = *places.entry(kind).or_insert_with(|| {
                labels.push(label.clone());
                labels.len() as u32 - 1
            });
            tasks.push((index, place));
        }
        let has_labels = !labels.is_empty();
        let labels = Arc::new(KeptLabels { name: kept.name.clone(), job: kept.job, labels, tasks });
        if job.usage.weight != Weight::default() {
            effects.to_log.push(LedgerEntry::WeightedLabel(labels, job.usage.weight));
        } else if has_labels {
            effects.to_log.push(LedgerEntry::Label(labels));
        }
    }

    /// Introduces the labels of kept tasks from the ledger. Returns the labels' ids by the tasks' indices, and the
    /// numbers that the caller has to let go once the tasks are taken up.
    pub(super) fn hold_kept_labels(&mut self, kept: &KeptEntry) -> (BTreeMap<u32, KindId>, Vec<u32>) {
        let Some((known, weight)) = self.recovery.labels.remove(&kept.name).filter(|known| known.0.job == kept.job)
        else {
            return Default::default();
        };
        // A client that has come back knows the weight better.
        if let Some(weight) = weight
            && let Some(job) = self.board.jobs.job_mut(kept.job).filter(|_| !self.recovery.awaits(kept.job))
        {
            job.usage.weight = weight;
        }
        let numbers = known.labels.iter().take(LABELS_MAX).filter_map(|label| self.board.kinds.hold_label(label));
        let numbers: Vec<u32> = numbers.collect();
        let id = |place: u32| known.labels.get(place as usize).map(Label::kind);
        let is_there = |kind: &KindId| self.board.kinds.find(*kind).is_some_and(is_label);
        let ids = known.tasks.iter().filter_map(|(index, place)| Some((*index, id(*place).filter(is_there)?)));
        (ids.collect(), numbers)
    }
}

impl Board {
    /// Notes that a job has tasks of this function or label. A label then lasts as long as the job.
    pub(super) fn note_label(&mut self, job: JobId, kind: u32) {
        if is_label(kind)
            && let Some(job) = self.jobs.job_mut(job)
            && job.labels.insert(kind)
        {
            self.kinds.hold(kind);
        }
    }
}
