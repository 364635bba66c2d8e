//! Workers that join and leave, and their messages.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{Attempt, TaskId, WorkerId};
use crate::protocol::{Outputs, WorkerMessage};
use crate::task_stream::TaskOutcome;
use crate::wire::{FromWorker, INLINE_RESULT_BYTES_MAX, ResultAt, ToClient, ToWorker, WorkerInfo, WorkerStatus};

use super::Scheduler;
use super::board::Board;
use super::classes::ClassId;
use super::kinds::is_label;
use super::pool::{NBYTES_MAX, PoolSlot};
use super::record::{ProcessingPhase, QueuedAt, StateData};
use super::transitions::{is_parked, is_queued};
use super::usage::claim_us;

impl Scheduler {
    pub(super) fn on_worker_joined(
        &mut self,
        worker: WorkerId,
        info: WorkerInfo,
        protocol: u32,
        effects: &mut Outputs,
    ) {
        if self.board.pool.slot(worker).is_some() {
            return;
        }
        // The worker is told of itself too, so that it recognizes its own id among holders.
        for (_, other) in self.board.pool.iter() {
            effects.tell_worker(other.id, ToWorker::Worker { worker, node: info.node });
            effects.tell_worker(worker, ToWorker::Worker { worker: other.id, node: other.info.node });
        }
        effects.tell_worker(worker, ToWorker::Worker { worker, node: info.node });
        for client in self.clients.keys() {
            effects.tell_client(*client, ToClient::Worker { worker, info: info.clone() });
        }
        let open_classes = self.board.classes.count_open_to(self.board.pool.len());
        let slot = self.board.pool.insert(worker, info, protocol, self.board.now);
        if let Some(worker) = self.board.pool.get(slot) {
            self.board.classes.add_worker(slot, worker);
        }
        if self.board.classes.count_open_to(self.board.pool.len()) < open_classes {
            // This worker lacks a capability that tasks in the shared queues may need.
            self.board.drain_shared_queues();
        }
        self.copies.look_at_starved();
        self.board.due.with_room.push(slot);
        let jobs = &self.board.jobs;
        for task in self.board.parked.drain(|task| is_parked(jobs, task)) {
            self.board.make_ready(task);
        }
    }

    pub(super) fn on_worker_lost(&mut self, worker: WorkerId, blames_tasks: bool, effects: &mut Outputs) {
        let Some(slot) = self.board.pool.slot(worker) else { return };
        let jobs = &self.board.jobs;
        let mut queued = match self.board.pool.get_mut(slot) {
            Some(entry) => entry.queue.drain(|task| is_queued(jobs, QueuedAt::Worker(slot), task)),
            None => Vec::new(),
        };
        let Some(gone) = self.board.pool.remove(slot) else { return };
        if self.board.pool.is_empty() {
            queued.extend(self.board.roots.drain(|task| is_queued(jobs, QueuedAt::Roots, task)));
        }
        for (_, other) in self.board.pool.iter() {
            effects.tell_worker(other.id, ToWorker::WorkerGone { worker });
        }
        for client in self.clients.keys() {
            effects.tell_client(*client, ToClient::WorkerGone { worker });
        }
        self.board.classes.remove_worker(slot);
        queued.extend(self.board.drain_orphaned_classes());
        for task in queued {
            self.board.make_ready(task);
        }
        let mut given_up = Vec::new();
        for task in &gone.processing {
            let Some(StateData::Processing { phase, .. }) = self.board.jobs.get(*task).map(|record| &record.state)
            else {
                continue;
            };
            // A task that was sent ahead had not begun, so it cannot be the cause of the loss. It waits for its inputs,
            // which this worker had too.
            if let ProcessingPhase::Ahead { unfinished } = *phase {
                self.board.jobs.set_state(*task, StateData::Waiting { unfinished });
                continue;
            }
            self.board.make_ready(*task);
            if blames_tasks && let Some(record) = self.board.jobs.get_mut(*task) {
                record.workers_lost = record.workers_lost.saturating_add(1);
                if u32::from(record.workers_lost) > self.allowed_failures {
                    given_up.push(*task);
                }
            }
        }
        self.orphans.drop_at(slot);
        self.board.drop_pins(slot);
        self.board.failures.forget_worker(slot, worker);
        self.end_moves_of(slot, effects);
        let mut lost = Vec::new();
        for task in gone.held() {
            if self.drop_holder(*task, slot) == Some(true) {
                lost.push(*task);
            }
        }
        // Tasks that are given up fail first, so that nothing is computed again only for them.
        for task in given_up {
            let Some(record) = self.board.jobs.get(task) else { continue };
            let failure = TaskFailure {
                task,
                name: self.board.kinds.name(record.kind),
                node: None,
                cause: FailureCause::WorkersLost { count: u32::from(record.workers_lost) },
            };
            self.fail(task, Arc::new(failure), effects);
        }
        self.recover(&lost, effects);
        self.keep_last_workers(effects);
        self.board.pool.reuse(slot);
    }

    pub(super) fn on_worker_message(&mut self, worker: WorkerId, message: WorkerMessage, effects: &mut Outputs) {
        let Some(slot) = self.board.pool.slot(worker) else { return };
        match message {
            WorkerMessage::Released(message) => self.on_released_report(slot, message, effects),
            WorkerMessage::Pin { task, kind: Some(kind) } => self.on_pinned(slot, task, kind),
            WorkerMessage::Pin { task, kind: None } => self.on_unpinned(slot, task, effects),
            WorkerMessage::ProcessEnded { task, attempt, name, node, message } => {
                let failure = TaskFailure { task, name, node, cause: FailureCause::process_ended(message) };
                self.on_failed(slot, task, attempt, failure, true, effects);
            }
        }
    }

    fn on_released_report(&mut self, slot: PoolSlot, message: FromWorker, effects: &mut Outputs) {
        match message {
            FromWorker::Finished { task, attempt, nbytes, run_us, inline } => {
                self.on_finished(slot, task, attempt, nbytes, run_us, inline, effects);
            }
            FromWorker::Failed { task, attempt, failure } => {
                self.on_failed(slot, task, attempt, failure, false, effects)
            }
            FromWorker::InputsMissing { task, attempt, missing } => {
                self.on_inputs_missing(slot, task, attempt, missing, effects);
            }
            FromWorker::Inventory(inventory) => self.on_inventory(slot, inventory, effects),
            FromWorker::Replica { task, attempt, frees_heard } => {
                self.on_replica(slot, task, attempt, frees_heard, effects);
            }
            FromWorker::StealAnswer { task, attempt, given } => {
                self.board.on_steal_answer(slot, task, attempt, given, effects);
            }
            FromWorker::Suspended { task, attempt } => self.on_suspended(slot, task, attempt),
            FromWorker::Resumed { task, attempt } => self.on_resumed(slot, task, attempt),
            FromWorker::NotAcquired { task } => self.on_not_acquired(slot, task, effects),
            FromWorker::Status(status) => self.on_status(slot, status, effects),
            FromWorker::Leaving => self.on_leaving(slot, effects),
            FromWorker::Stopping { slots } => {
                self.board.pool.set_stopping(slot, slots);
                self.board.due.with_room.push(slot);
            }
        }
    }

    /// Handles a task that waits for tasks which it has submitted. It does not count against the worker's threads.
    fn on_suspended(&mut self, slot: PoolSlot, task: TaskId, attempt: Attempt) {
        if self.board.is_current(slot, task, attempt) {
            self.board.change_phase(task, ProcessingPhase::Suspended, 0);
            self.board.due.with_room.push(slot);
        } else {
            self.orphans.set_suspended(slot, task, attempt, true);
        }
    }

    fn on_resumed(&mut self, slot: PoolSlot, task: TaskId, attempt: Attempt) {
        if !self.board.is_current(slot, task, attempt) {
            return self.orphans.set_suspended(slot, task, attempt, false);
        }
        let Some(record) = self.board.jobs.get(task) else { return };
        if matches!(record.state, StateData::Processing { phase: ProcessingPhase::Suspended, .. }) {
            let expected_us = self.board.expected_us(record.kind);
            self.board.change_phase(task, ProcessingPhase::Begun, expected_us);
        }
    }

    /// Stores a worker's report. If the worker has become paused, its queued tasks go elsewhere.
    fn on_status(&mut self, slot: PoolSlot, status: WorkerStatus, effects: &mut Outputs) {
        if self.board.pool.set_status(slot, status) {
            self.board.drain_queue_of(slot);
            self.board.due.with_room.push(slot);
            if status.paused {
                self.board.ask_back_all(slot, effects);
            } else {
                self.copies.look_at_starved();
            }
        }
    }

    fn on_finished(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        attempt: Attempt,
        nbytes: u64,
        run_us: u64,
        inline: Option<Bytes>,
        effects: &mut Outputs,
    ) {
        let nbytes = nbytes.min(NBYTES_MAX);
        if !self.board.is_current(slot, task, attempt) {
            if !self.orphans.has_ended(slot, task, attempt, Some(nbytes)) {
                self.free_unexpected(slot, task, effects);
            }
            return;
        }
        if run_us == 0 && self.board.is_stale_copy(slot, task) {
            self.board.take_back(task, effects);
            return self.board.tell_to_free(slot, task, effects);
        }
        if run_us > 0 {
            self.stream.record((task, attempt), slot, run_us, nbytes, TaskOutcome::Finished, &self.board);
        }
        self.board.note_completion(task, slot, effects);
        self.finish(task, slot, nbytes);
        self.move_away_if_retiring(slot, task, effects);
        let Some(job) = self.board.jobs.job_mut(task.job) else { return };
        let client = job.client;
        let Some(record) = job.get_mut(task.index) else { return };
        let measured_us = self.board.kinds.measured_us(record.kind);
        // A run time of 0 says that the output existed already.
        if run_us > 0 {
            self.board.kinds.observe(record.kind, run_us);
        }
        if record.wanted {
            record.announced = true;
            let result = match inline.filter(|bytes| bytes.len() <= INLINE_RESULT_BYTES_MAX) {
                Some(bytes) => ResultAt::Inline(bytes),
                None => {
                    let holders = self.board.pool.get(slot).map(|worker| worker.id).into_iter().collect();
                    ResultAt::Try { attempt, holders }
                }
            };
            effects.tell_client(client, ToClient::Finished { task, nbytes, result });
        }
        job.usage.add_run(self.board.now, run_us, measured_us);
        self.tell_watchers_where(task, effects);
    }

    /// Has a worker drop an output that was not expected from it, unless the output will be counted.
    fn free_unexpected(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        let is_counted = match self.board.jobs.get(task).map(|record| &record.state) {
            // The worker has a new assignment of this task, and will report the output under that attempt.
            Some(StateData::Processing { worker, .. }) => *worker == slot,
            Some(StateData::Memory { holders, .. }) => holders.contains(&slot),
            Some(_) => false,
            None => self.orphans.holds(slot, task),
        };
        if !is_counted {
            self.board.tell_to_free(slot, task, effects);
        }
    }

    fn on_failed(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        attempt: Attempt,
        mut failure: TaskFailure,
        has_process_ended: bool,
        effects: &mut Outputs,
    ) {
        if !self.board.is_current(slot, task, attempt) {
            self.orphans.has_ended(slot, task, attempt, None);
            return;
        }
        self.board.take_back(task, effects);
        let is_free = self.board.is_free_return(task, slot);
        let Some(record) = self.board.jobs.get_mut(task) else { return };
        let is_lost = self.board.rules.survives_processes && has_process_ended && !is_free;
        record.workers_lost = record.workers_lost.saturating_add(is_lost.into());
        let is_excused = is_free || (is_lost && u32::from(record.workers_lost) <= self.allowed_failures);
        let is_retried = is_excused || record.retries_left > 0;
        record.retries_left -= u16::from(is_retried && !is_excused);
        let (kind, workers_lost) = (record.kind, record.workers_lost);
        self.board.note_failure(task, slot, &failure.cause, is_retried, effects);
        if is_retried {
            self.stream.record((task, attempt), slot, 0, 0, TaskOutcome::Retried, &self.board);
            return;
        }
        // The worker knows the cause of the failure, and the scheduler knows the task and its node.
        failure.task = task;
        if let FailureCause::Raised { message, .. } = &mut failure.cause
            && is_lost
            && workers_lost > 1
        {
            *message = format!("in the last of {workers_lost} tries, {message}");
        }
        failure.cause = failure.cause.shortened();
        if failure.name.is_empty() || is_label(kind) {
            failure.name = self.board.kinds.name(kind);
        }
        failure.node = self.board.pool.get(slot).map(|worker| worker.info.node);
        self.stream.record((task, attempt), slot, 0, 0, TaskOutcome::Failed, &self.board);
        self.stream.record_failure(&failure);
        self.fail(task, Arc::new(failure), effects);
    }

    fn on_inputs_missing(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        attempt: Attempt,
        missing: Vec<(TaskId, SmallVec<[WorkerId; 2]>)>,
        effects: &mut Outputs,
    ) {
        if !self.board.is_current(slot, task, attempt) {
            return;
        }
        self.board.take_back(task, effects);
        let mut lost = Vec::new();
        for (input, holders) in missing {
            let is_input = input.job == task.job
                && self.board.jobs.get(task).is_some_and(|record| record.inputs.contains(&input.index));
            if is_input && self.drop_holders(input, &holders, effects) {
                lost.push(input);
            }
        }
        self.recover(&lost, effects);
    }

    /// Removes workers that did not deliver an output from its holders, and tells them to drop it in case they have it.
    /// Returns true if no holder is left.
    pub(super) fn drop_holders(&mut self, task: TaskId, holders: &[WorkerId], effects: &mut Outputs) -> bool {
        let mut is_lost = false;
        for worker in holders {
            let Some(slot) = self.board.pool.slot(*worker) else { continue };
            let Some(was_last) = self.drop_holder(task, slot) else { continue };
            is_lost |= was_last;
            self.board.take_copy_away(slot, task, effects);
        }
        is_lost
    }

    fn on_replica(&mut self, slot: PoolSlot, task: TaskId, attempt: Attempt, frees_heard: u32, effects: &mut Outputs) {
        let is_taken_away = self.board.pool.get_mut(slot).is_some_and(|worker| worker.is_taken_away(task, frees_heard));
        let is_pinned = self.board.pin_of(task).is_some();
        let Some(record) = self.board.jobs.get_mut(task) else { return self.free_unexpected(slot, task, effects) };
        let is_other = record.attempt != attempt;
        if let StateData::Memory { nbytes, holders } = &mut record.state {
            if !holders.contains(&slot) {
                // The worker is about to drop the copy, has the output of another attempt, or may not keep it. So it
                // does not have what it was asked for.
                if is_taken_away || is_other || is_pinned {
                    if !is_taken_away {
                        self.board.tell_to_free(slot, task, effects);
                    }
                    return self.on_not_acquired(slot, task, effects);
                }
                holders.push(slot);
                let nbytes = *nbytes;
                self.board.pool.hold(slot, task, nbytes);
            }
            self.on_moved(slot, task, effects);
            // The copy may have come to a worker that is about to leave.
            self.look_at_copies(task);
            self.list_later(task);
            self.move_away_if_retiring(slot, task, effects);
        } else {
            self.free_unexpected(slot, task, effects);
        }
    }
}

impl Board {
    /// Changes the phase of a task that a worker has begun.
    pub(super) fn change_phase(&mut self, task: TaskId, next: ProcessingPhase, next_us: u32) {
        let Some(record) = self.jobs.get(task) else { return };
        let StateData::Processing { worker, position, expected_us, phase, .. } = record.state else { return };
        // A task that was sent ahead has not begun, whatever its worker says.
        if matches!(phase, ProcessingPhase::Ahead { .. }) {
            return;
        }
        self.pool.change_phase(worker, (phase, expected_us), (next, next_us));
        let claim_us = claim_us(next, self.kinds.measured_us(record.kind));
        self.jobs
            .set_state(task, StateData::Processing { worker, position, expected_us: next_us, claim_us, phase: next });
    }

    /// Places the tasks in a worker's queue again.
    pub(super) fn drain_queue_of(&mut self, slot: PoolSlot) {
        let jobs = &self.jobs;
        let Some(worker) = self.pool.get_mut(slot) else { return };
        let queued = worker.queue.drain(|task| is_queued(jobs, QueuedAt::Worker(slot), task));
        self.pool.queue_changed(slot);
        for task in queued {
            self.make_ready(task);
        }
    }

    /// Places the roots and the tasks in the queues of all workers again.
    fn drain_shared_queues(&mut self) {
        for slot in self.pool.iter().map(|(slot, _)| slot).collect::<Vec<_>>() {
            self.drain_queue_of(slot);
        }
        let jobs = &self.jobs;
        for task in self.roots.drain(|task| is_queued(jobs, QueuedAt::Roots, task)) {
            self.make_ready(task);
        }
    }

    /// Empties the queues of classes that have no worker left, or whose tasks other workers may run.
    fn drain_orphaned_classes(&mut self) -> Vec<TaskId> {
        let orphaned: Vec<ClassId> = self
            .classes
            .waiting()
            .filter(|id| {
                let class = self.classes.get(*id);
                class.is_some_and(|class| class.eligible().is_empty() || class.requirements.allow_other_workers)
            })
            .collect();
        let mut tasks = Vec::new();
        for id in orphaned {
            let jobs = &self.jobs;
            if let Some(class) = self.classes.get_mut(id) {
                tasks.extend(class.queue.drain(|task| is_queued(jobs, QueuedAt::Class(id), task)));
            }
            self.classes.queue_changed(id);
        }
        tasks
    }

    /// True if this worker has the task under this attempt.
    pub(super) fn is_current(&self, slot: PoolSlot, task: TaskId, attempt: Attempt) -> bool {
        self.jobs.get(task).is_some_and(|record| {
            record.attempt == attempt && matches!(record.state, StateData::Processing { worker, .. } if worker == slot)
        })
    }

    /// Makes a task that a worker has given back ready again. If it was sent ahead, it waits for its inputs.
    pub(super) fn take_back(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(StateData::Processing { worker, position, expected_us, phase, .. }) =
            self.jobs.get(task).map(|record| &record.state)
        else {
            return;
        };
        let (worker, position, expected_us, phase) = (*worker, *position, *expected_us, *phase);
        let unfinished = if let ProcessingPhase::Ahead { unfinished } = phase { unfinished } else { 0 };
        self.jobs.set_state(task, StateData::Waiting { unfinished });
        self.end_processing(task, worker, position, expected_us, phase);
        self.recall_dependents(task, effects);
        if unfinished == 0 {
            self.due.ready.push(task);
        }
    }
}
