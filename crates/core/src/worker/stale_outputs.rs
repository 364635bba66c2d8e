//! Reports the fingerprints of outputs, and discards the outputs that the scheduler declares stale.
//!
//! A stale output may be in the store, be read by a cancelled task, or be written by a fetch or a thread at any moment.
//! The rest of the worker takes any value with the right id for the right one. So later orders are deferred until no
//! such copy is left, which takes until the fetches in flight and the cancelled tasks have ended.

use std::collections::{BTreeMap, VecDeque};

use crate::fixed::FixedMap;
use crate::ids::TaskId;
use crate::protocol::{OutputFingerprint, StaleAttempts, WorkerEffects, WorkerEvent, WorkerMessage, WorkerOrder};
use crate::wire::ToWorker;

use super::Worker;

/// The number of fingerprints below which those of dropped outputs are not removed.
const PRUNING_THRESHOLD: usize = 64;

#[derive(Debug, Default)]
pub(super) struct StaleOutputs {
    /// The fingerprints of the outputs that were computed here, for the next scheduler. Some outputs may be gone.
    fingerprints: BTreeMap<TaskId, OutputFingerprint>,
    prune_at_len: usize,
    /// The stale outputs and parts that are still in the store, or may be written to it.
    remaining: Vec<(TaskId, StaleAttempts)>,
    /// The orders that wait until `remaining` is empty. The scheduler's saturation bounds the assignments among them.
    deferred: VecDeque<WorkerOrder>,
}

impl StaleOutputs {
    pub(super) fn defers_orders(&self) -> bool {
        !self.remaining.is_empty()
    }

    pub(super) fn defer(&mut self, order: WorkerOrder) {
        self.deferred.push_back(order);
    }

    pub(super) fn drop_deferred_orders(&mut self) {
        self.deferred.clear();
    }

    pub(super) fn check(&self) {
        assert!(self.defers_orders() || self.deferred.is_empty(), "orders are deferred without a stale output");
    }
}

impl Worker {
    pub(super) fn on_fingerprint(&mut self, output: OutputFingerprint, effects: &mut WorkerEffects) {
        if self.stale_outputs.fingerprints.len() >= self.stale_outputs.prune_at_len {
            self.prune_fingerprints();
        }
        self.stale_outputs.fingerprints.insert(output.task, output);
        effects.extend(self.is_registered.then_some(WorkerMessage::Fingerprint(output)));
    }

    pub(super) fn report_fingerprints(&mut self, effects: &mut WorkerEffects) {
        self.prune_fingerprints();
        effects.extend(self.stale_outputs.fingerprints.values().copied().map(WorkerMessage::Fingerprint));
    }

    fn prune_fingerprints(&mut self) {
        let StaleOutputs { fingerprints, prune_at_len, .. } = &mut self.stale_outputs;
        fingerprints.retain(|task, _| self.memory.contains_key(task) || self.running.contains_key(task));
        *prune_at_len = PRUNING_THRESHOLD.max(2 * fingerprints.len());
    }

    pub(super) fn on_discard(&mut self, outputs: Vec<(TaskId, StaleAttempts)>, effects: &mut WorkerEffects) {
        // After a reconnect, the scheduler may not know of an assignment yet.
        for (task, stale) in &outputs {
            if let Some(attempt) = self.assignments.get(task).map(|assigned| assigned.attempt)
                && stale.contains(attempt)
            {
                self.on_base_order(ToWorker::Cancel { task: *task, attempt }, effects);
            }
        }
        let outputs: FixedMap<TaskId, StaleAttempts> = outputs.into_iter().collect();
        let known = self.memory.keys().chain(self.missing.keys()).chain(self.running.keys()).chain(self.stale.keys());
        let mut remaining: Vec<_> = known.filter_map(|id| Some((*id, *outputs.get(&id.whole())?))).collect();
        remaining.sort_unstable_by_key(|(id, _)| *id);
        self.stale_outputs.remaining = remaining;
    }

    /// Frees the stale outputs that nothing uses any more. After the last one, it handles the deferred orders.
    pub(super) fn discard_stale_outputs(&mut self, effects: &mut WorkerEffects) {
        let mut deferred = std::mem::take(&mut self.stale_outputs.deferred);
        let mut remaining = std::mem::take(&mut self.stale_outputs.remaining);
        remaining.retain(|(id, stale)| !self.try_discard(*id, *stale, effects));
        self.stale_outputs.remaining = remaining;
        while !self.stale_outputs.defers_orders()
            && let Some(order) = deferred.pop_front()
        {
            self.apply(self.now, WorkerEvent::FromScheduler(order), effects);
        }
        self.stale_outputs.deferred = deferred;
    }

    /// Returns true if no stale copy with this id is left, and none can arrive.
    fn try_discard(&mut self, id: TaskId, stale: StaleAttempts, effects: &mut WorkerEffects) -> bool {
        if let Some(output) = self.memory.get_mut(&id).filter(|output| stale.contains(output.value.attempt)) {
            output.is_released = true;
            self.free_if_released(id, effects);
        }
        if self.missing.get(&id).is_some_and(|missing| stale.contains(missing.attempt)) {
            self.end_acquisition(id, effects);
        }
        let attempts = [
            self.memory.get(&id).map(|output| output.value.attempt),
            self.missing.get(&id).map(|missing| missing.attempt),
            self.running.get(&id).map(|running| running.attempt),
        ];
        !self.stale.contains_key(&id) && !attempts.into_iter().flatten().any(|attempt| stale.contains(attempt))
    }
}
