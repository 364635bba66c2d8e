//! Pinned outputs: handles to state that lives on one worker, such as an object in a Python process.
//!
//! That worker is the only holder. The output is never replicated or moved, and is recomputed when the worker leaves or
//! the state is lost. Workers report their pins to each new scheduler, so the ledger does not store them.
//!
//! An actor's state is not a function of its inputs, so its task fails instead. Only a named actor, whose task is
//! persisted, starts again.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::TaskId;
use crate::protocol::Outputs;
use crate::wire::PinKind;

use super::Scheduler;
use super::cluster_state::ClusterState;
use super::pool::PoolSlot;
use super::record::StateData;

/// The pins that workers have reported. A pin is valid only while its worker holds the output.
#[derive(Debug, Default)]
pub(super) struct PinTable {
    /// No worker has an empty map.
    by_worker: BTreeMap<PoolSlot, BTreeMap<TaskId, PinKind>>,
    /// True once a task was sent to its pinned input's worker regardless of free resources. The worker delays it.
    pub(super) may_overcommit: bool,
}

impl PinTable {
    fn get(&self, slot: PoolSlot, task: TaskId) -> Option<PinKind> {
        self.by_worker.get(&slot)?.get(&task).copied()
    }

    /// The tasks whose outputs this worker has reported as pinned.
    pub(super) fn tasks_at(&self, slot: PoolSlot) -> impl Iterator<Item = TaskId> {
        self.by_worker.get(&slot).into_iter().flat_map(BTreeMap::keys).copied()
    }
}

impl Scheduler {
    pub(super) fn on_pinned(&mut self, slot: PoolSlot, task: TaskId, kind: PinKind) {
        self.cluster.pins.by_worker.entry(slot).or_default().insert(task, kind);
    }

    /// Handles the end of a pin. If the output is still needed, it is lost.
    pub(super) fn on_unpinned(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        let is_lost = self.cluster.pin_of(task).is_some_and(|(holder, _)| holder == slot);
        let Some(pins) = self.cluster.pins.by_worker.get_mut(&slot) else { return };
        let kind = pins.remove(&task);
        if pins.is_empty() {
            self.cluster.pins.by_worker.remove(&slot);
        }
        self.cluster.mark_pin_lost(task, kind);
        if is_lost {
            self.recompute_lost(&[task], effects);
        }
    }

    /// Fails the task of a lost actor that is needed again, and its dependents.
    pub(super) fn fail_lost_actor(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(record) = self.cluster.jobs.get(task) else { return };
        let message = "the actor has ended or lost its worker, and its state is lost: submit it again".to_owned();
        let cause = FailureCause::Error { message, sources: Vec::new() };
        let failure = TaskFailure { task, name: self.cluster.kinds.name(record.kind), node: None, cause };
        self.fail(task, Arc::new(failure), effects);
    }
}

impl ClusterState {
    /// The worker to which an output in memory is pinned.
    pub(super) fn pin_of(&self, task: TaskId) -> Option<(PoolSlot, PinKind)> {
        let StateData::Memory { holders, .. } = &self.jobs.get(task)?.state else { return None };
        holders.iter().find_map(|slot| Some((*slot, self.pins.get(*slot, task)?)))
    }

    /// The number of outputs that are pinned to this worker, and lose their state if it leaves.
    pub(super) fn pinned_at(&self, slot: PoolSlot) -> usize {
        self.pins.tasks_at(slot).filter(|task| self.pin_of(*task).is_some_and(|(holder, _)| holder == slot)).count()
    }

    /// The worker on which a task has to run because of an input. `None` also if its requirements forbid that worker:
    /// then it fails elsewhere, with a message from the code that has pinned the input.
    pub(super) fn pinned_worker(&self, task: TaskId) -> Option<PoolSlot> {
        if self.pins.by_worker.is_empty() {
            return None;
        }
        let record = self.jobs.get(task)?;
        let mut pins = record.inputs.iter().filter_map(|input| self.pin_of(TaskId::new(task.job, *input)));
        let (slot, _) = pins.find(|(_, kind)| *kind == PinKind::Local)?;
        self.classes.get(record.class).is_none_or(|class| class.allows(slot)).then_some(slot)
    }

    /// Forgets the pins of a worker that is gone.
    pub(super) fn drop_pins(&mut self, slot: PoolSlot) {
        for (task, kind) in self.pins.by_worker.remove(&slot).unwrap_or_default() {
            self.mark_pin_lost(task, Some(kind));
        }
    }

    fn mark_pin_lost(&mut self, task: TaskId, kind: Option<PinKind>) {
        if let Some(record) = self.jobs.get_mut(task) {
            record.has_lost_pin = true;
            record.has_lost_actor |= kind == Some(PinKind::Handle) && self.rules.fails_lost_actors;
        }
    }

    /// True if an output that this worker found in its store refers to state that no longer exists.
    pub(super) fn is_stale_copy(&self, slot: PoolSlot, task: TaskId) -> bool {
        self.jobs.get(task).is_some_and(|record| record.has_lost_pin) && self.pins.get(slot, task).is_none()
    }
}
