//! Reference counting of task labels. A label lives as long as the client that registered it, or any job that uses it.
//!
//! The ledger stores persisted tasks under their function ids. Their labels follow in a separate entry
//! ([`KeptLabels`]), so that restoring a task never depends on a label.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::ids::{ClientId, JobId, KindId};
use crate::label::{LABELS_MAX, Label};
use crate::ledger::{KeptEntry, KeptLabels};
use crate::protocol::{LedgerEntry, Outputs};
use crate::share::Weight;

use super::Scheduler;
use super::cluster_state::ClusterState;
use super::kinds::is_label;

/// The kind numbers of the labels that each client has registered.
#[derive(Debug, Default)]
pub(super) struct ClientLabels(BTreeMap<ClientId, BTreeSet<u32>>);

impl Scheduler {
    pub(super) fn on_labels(&mut self, client: ClientId, labels: &[Label]) {
        let client_labels = self.labels.0.entry(client).or_default();
        for label in labels {
            if client_labels.len() >= LABELS_MAX {
                return;
            }
            if let Some(kind) = self.cluster.kinds.retain_label(label)
                && !client_labels.insert(kind)
            {
                self.cluster.kinds.release_label(kind);
            }
        }
    }

    /// Releases the label references of a disconnected client.
    pub(super) fn drop_labels_of(&mut self, client: ClientId) {
        for kind in self.labels.0.remove(&client).into_iter().flatten() {
            self.cluster.kinds.release_label(kind);
        }
    }

    /// Panics if a label's reference count is wrong.
    pub(super) fn check_labels(&self) {
        let job_labels = self.cluster.jobs.iter().flat_map(|(_, job)| &job.labels);
        let mut ref_counts: BTreeMap<u32, u32> = BTreeMap::new();
        for kind in self.labels.0.values().flatten().chain(job_labels) {
            *ref_counts.entry(*kind).or_default() += 1;
        }
        assert!(self.cluster.kinds.ref_counts().eq(ref_counts), "the reference counts of labels are wrong");
    }

    /// Writes the labels of persisted tasks, and their job's weight, to the ledger.
    pub(super) fn log_labels(&self, entry: &KeptEntry, effects: &mut Outputs) {
        let Some(job) = self.cluster.jobs.job(entry.job) else { return };
        let mut positions: BTreeMap<u32, u32> = BTreeMap::new();
        let (mut labels, mut tasks) = (Vec::new(), Vec::new());
        for index in entry.tasks.iter().map(|spec| spec.task.index) {
            let Some(kind) = job.get(index).map(|record| record.kind) else { continue };
            let Some(label) = self.cluster.kinds.label(kind) else { continue };
            let position = *positions.entry(kind).or_insert_with(|| {
                labels.push(label.clone());
                labels.len() as u32 - 1
            });
            tasks.push((index, position));
        }
        let has_labels = !labels.is_empty();
        let labels = Arc::new(KeptLabels { name: entry.name.clone(), job: entry.job, labels, tasks });
        if job.usage.weight != Weight::default() {
            effects.to_log.push(LedgerEntry::WeightedLabel(labels, job.usage.weight));
        } else if has_labels {
            effects.to_log.push(LedgerEntry::Label(labels));
        }
    }

    /// Registers the labels of persisted tasks from the ledger. Returns the label ids by task index, and the references
    /// that the caller must release once the tasks are restored.
    pub(super) fn retain_persisted_labels(&mut self, entry: &KeptEntry) -> (BTreeMap<u32, KindId>, Vec<u32>) {
        let Some((stored_labels, weight)) =
            self.recovery.labels.remove(&entry.name).filter(|stored_labels| stored_labels.0.job == entry.job)
        else {
            return Default::default();
        };
        // The weight from a reconnected client takes precedence.
        if let Some(weight) = weight
            && let Some(job) = self.cluster.jobs.job_mut(entry.job).filter(|_| !self.recovery.is_restoring(entry.job))
        {
            job.usage.weight = weight;
        }
        let numbers =
            stored_labels.labels.iter().take(LABELS_MAX).filter_map(|label| self.cluster.kinds.retain_label(label));
        let numbers: Vec<u32> = numbers.collect();
        let id = |position: u32| stored_labels.labels.get(position as usize).map(Label::kind);
        let is_present = |kind: &KindId| self.cluster.kinds.find(*kind).is_some_and(is_label);
        let ids = stored_labels
            .tasks
            .iter()
            .filter_map(|(index, position)| Some((*index, id(*position).filter(is_present)?)));
        (ids.collect(), numbers)
    }
}

impl ClusterState {
    /// Notes that a job has tasks of this function or label. A label then lasts as long as the job.
    pub(super) fn retain_job_label(&mut self, job: JobId, kind: u32) {
        if is_label(kind)
            && let Some(job) = self.jobs.job_mut(job)
            && job.labels.insert(kind)
        {
            self.kinds.retain_number(kind);
        }
    }
}
