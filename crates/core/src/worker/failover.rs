//! Scheduler failover: drops unstarted work when the connection is lost, and sends an inventory on reconnecting.

use crate::ids::{Attempt, TaskId};
use crate::protocol::{WorkerEffect, WorkerEffects};
use crate::wire::{FromWorker, INVENTORY_MAX, Inventory, StillRunning};

use super::input_sets::InputSets;
use super::ready::ReadyTasks;
use super::{AssignedState, Effect, Worker};

impl Worker {
    pub(super) fn on_scheduler_lost(&mut self, effects: &mut WorkerEffects) {
        self.is_registered = false;
        self.stale_outputs.drop_deferred_orders();
        for batch in self.batches.values_mut().filter(|batch| !batch.is_stale) {
            batch.is_stale = true;
            for (task, _) in &batch.tasks {
                *self.stale.entry(*task).or_default() += 1;
            }
        }
        for (task, lookup) in self.lookups.iter_mut().filter(|(_, lookup)| !lookup.is_stale) {
            lookup.is_stale = true;
            *self.stale.entry(*task).or_default() += 1;
        }
        self.pending_lookups.clear();
        // Running tasks have their inputs, so all missing inputs belong to tasks that are dropped.
        self.missing.clear();
        let unstarted = self.assignments.iter().filter(|entry| entry.1.state != AssignedState::Executing);
        let mut unstarted: Vec<TaskId> = unstarted.map(|entry| *entry.0).collect();
        unstarted.sort_unstable();
        for task in unstarted {
            if let Some(assigned) = self.assignments.remove(&task) {
                self.release_inputs(&assigned.inputs, effects);
            }
        }
        self.ready = ReadyTasks::default();
        self.constrained.clear();
        self.peers.clear();
        self.input_sets = InputSets::default();
        self.fetchable_peers.clear();
        self.own_id = None;
        self.stopping_reported = 0;
        self.running.values_mut().for_each(|running| running.steal_request = None);
        self.recall_unstarted(effects);
    }

    pub(super) fn on_registered(&mut self, effects: &mut WorkerEffects) {
        if self.is_registered {
            self.on_scheduler_lost(effects);
        }
        self.is_registered = true;
        self.frees_heard = 0;
        self.await_listing_renewal();
        // The scheduler may place the dependents of an output as soon as it has the inventory.
        self.report_pins(effects);
        self.report_fingerprints(effects);
        effects.extend(self.inventory().into_iter().map(|chunk| Effect::ToScheduler(FromWorker::Inventory(chunk))));
        self.status.forget_report();
        self.report_status(effects);
        if self.wants_to_leave {
            effects.push(Effect::ToScheduler(FromWorker::Leaving));
        }
    }

    /// The worker's outputs and running tasks, sorted and chunked. An output whose task is still assigned is reported
    /// by that task's completion instead.
    fn inventory(&self) -> Vec<Inventory> {
        let outputs = self
            .memory
            .iter()
            .filter(|(task, output)| !output.is_released && !task.is_part() && !self.assignments.contains_key(*task));
        let mut outputs: Vec<_> =
            outputs.map(|(task, output)| (*task, output.value.attempt, output.value.nbytes)).collect();
        outputs.sort_unstable();
        let mut running: Vec<_> = self
            .running
            .iter()
            .filter_map(|(task, running)| {
                let attempt = self.assignments.get(task)?.attempt;
                Some(StillRunning { task: *task, attempt, is_suspended: running.is_suspended })
            })
            .collect();
        running.sort_unstable_by_key(|running| running.task);
        split_inventory(outputs, running)
    }
}

/// Splits the entries into chunks. There is at least one, and the last one is marked.
fn split_inventory(outputs: Vec<(TaskId, Attempt, u64)>, running: Vec<StillRunning>) -> Vec<Inventory> {
    let (mut chunks, mut chunk) = (Vec::new(), Inventory::default());
    for output in outputs {
        flush_if_full(&mut chunk, &mut chunks);
        chunk.outputs.push(output);
    }
    for running in running {
        flush_if_full(&mut chunk, &mut chunks);
        chunk.running.push(running);
    }
    chunk.is_last = true;
    chunks.push(chunk);
    chunks
}

fn flush_if_full(chunk: &mut Inventory, chunks: &mut Vec<Inventory>) {
    if chunk.outputs.len() + chunk.running.len() >= INVENTORY_MAX {
        chunks.push(std::mem::take(chunk));
    }
}

/// Discards the messages to the scheduler from position `from` on, because there is no connection.
pub(super) fn discard_scheduler_messages(effects: &mut WorkerEffects, from: usize) {
    let mut number = 0;
    effects.0.retain(|effect| {
        number += 1;
        number <= from
            || !matches!(
                effect,
                WorkerEffect::ToScheduler(_) | WorkerEffect::Base(Effect::ToScheduler(_) | Effect::ToSchedulerSoon(_))
            )
    });
}
