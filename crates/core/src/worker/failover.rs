//! The loss of the scheduler, and the report to the next one.

use crate::ids::{Attempt, TaskId};
use crate::protocol::{WorkerEffect, WorkerEffects};
use crate::wire::{FromWorker, INVENTORY_MAX, Inventory, StillRunning};

use super::ready::ReadyTasks;
use super::{AssignedState, Effect, Worker};

impl Worker {
    pub(super) fn on_scheduler_lost(&mut self, effects: &mut WorkerEffects) {
        self.is_registered = false;
        for batch in self.batches.values_mut().filter(|batch| !batch.is_stale) {
            batch.is_stale = true;
            for (task, _) in &batch.tasks {
                *self.stale.entry(*task).or_default() += 1;
            }
        }
        for (task, search) in self.searches.iter_mut().filter(|(_, search)| !search.is_stale) {
            search.is_stale = true;
            *self.stale.entry(*task).or_default() += 1;
        }
        self.to_seek.clear();
        // Running tasks have their inputs, so all missing inputs belong to tasks that are dropped.
        self.missing.clear();
        let not_begun = self.assignments.iter().filter(|entry| entry.1.state != AssignedState::Executing);
        let mut not_begun: Vec<TaskId> = not_begun.map(|entry| *entry.0).collect();
        not_begun.sort_unstable();
        for task in not_begun {
            if let Some(assigned) = self.assignments.remove(&task) {
                self.release_inputs(&assigned.inputs, effects);
            }
        }
        self.ready = ReadyTasks::default();
        self.held_back.clear();
        self.peers.clear();
        self.askable.clear();
        self.own_id = None;
        self.stopping_reported = 0;
        self.running.values_mut().for_each(|running| running.asked_back = None);
        self.take_all_back(effects);
    }

    pub(super) fn on_registered(&mut self, effects: &mut WorkerEffects) {
        if self.is_registered {
            self.on_scheduler_lost(effects);
        }
        self.is_registered = true;
        self.frees_heard = 0;
        self.expect_lists();
        // The scheduler may place the dependents of an output as soon as it has the inventory.
        self.report_pins(effects);
        effects.extend(self.inventory().into_iter().map(|piece| Effect::ToScheduler(FromWorker::Inventory(piece))));
        self.status.forget_report();
        self.tell_status(effects);
        if self.wants_to_leave {
            effects.push(Effect::ToScheduler(FromWorker::Leaving));
        }
    }

    /// The worker's outputs and running tasks, in order and in pieces. An output whose task is still assigned is
    /// reported by that task's completion instead.
    fn inventory(&self) -> Vec<Inventory> {
        let outputs = self
            .memory
            .iter()
            .filter(|(task, output)| !output.is_doomed && !task.is_part() && !self.assignments.contains_key(*task));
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
        in_pieces(outputs, running)
    }
}

/// Splits the entries into pieces. There is at least one, and the last one is marked.
fn in_pieces(outputs: Vec<(TaskId, Attempt, u64)>, running: Vec<StillRunning>) -> Vec<Inventory> {
    let (mut pieces, mut piece) = (Vec::new(), Inventory::default());
    for output in outputs {
        turn_over_if_full(&mut piece, &mut pieces);
        piece.outputs.push(output);
    }
    for running in running {
        turn_over_if_full(&mut piece, &mut pieces);
        piece.running.push(running);
    }
    piece.is_last = true;
    pieces.push(piece);
    pieces
}

fn turn_over_if_full(piece: &mut Inventory, pieces: &mut Vec<Inventory>) {
    if piece.outputs.len() + piece.running.len() >= INVENTORY_MAX {
        pieces.push(std::mem::take(piece));
    }
}

/// Removes the messages to the scheduler from the effects behind position `from`, because there is no scheduler.
pub(super) fn leave_unsaid(effects: &mut WorkerEffects, from: usize) {
    let mut number = 0;
    effects.0.retain(|effect| {
        number += 1;
        number <= from
            || !matches!(
                effect,
                WorkerEffect::ToScheduler(_)
                    | WorkerEffect::Released(Effect::ToScheduler(_) | Effect::ToSchedulerSoon(_))
            )
    });
}
