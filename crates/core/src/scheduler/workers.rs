//! Worker handlers: registration, loss, task completions, failures and replica reports.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{Attempt, TaskId, WorkerId};
use crate::protocol::{Outputs, WorkerMessage};
use crate::task_stream::TaskOutcome;
use crate::wire::{FromWorker, INLINE_RESULT_BYTES_MAX, ResultAt, ToClient, ToWorker, WorkerInfo, WorkerStatus};

use super::Scheduler;
use super::classes::ClassId;
use super::cluster_state::ClusterState;
use super::kinds::is_label;
use super::pool::{NBYTES_MAX, PoolSlot};
use super::record::{ProcessingPhase, QueueId, StateData};
use super::transitions::{is_queued, is_unrunnable};
use super::usage::claim_us;

impl Scheduler {
    pub(super) fn on_worker_joined(
        &mut self,
        worker: WorkerId,
        info: WorkerInfo,
        protocol: u32,
        effects: &mut Outputs,
    ) {
        if self.cluster.pool.slot(worker).is_some() {
            return;
        }
        // The worker is also introduced to itself, so that it recognizes its own id among holders.
        for (_, other) in self.cluster.pool.iter() {
            effects.send_to_worker(other.id, ToWorker::Worker { worker, node: info.node });
            effects.send_to_worker(worker, ToWorker::Worker { worker: other.id, node: other.info.node });
        }
        effects.send_to_worker(worker, ToWorker::Worker { worker, node: info.node });
        self.send_all_discards(worker, effects);
        for client in self.clients.keys() {
            effects.send_to_client(*client, ToClient::Worker { worker, info: info.clone() });
        }
        let build = self.add_build(worker, &info, protocol, effects);
        let universal_classes = self.cluster.classes.count_met_by_all(self.cluster.pool.len());
        let slot = self.cluster.pool.insert(worker, info, protocol, build, self.cluster.now);
        if let Some(worker) = self.cluster.pool.get(slot) {
            self.cluster.classes.add_worker(slot, worker);
        }
        if self.cluster.classes.count_met_by_all(self.cluster.pool.len()) < universal_classes {
            // This worker lacks a capability that tasks in the shared queues may need.
            self.cluster.drain_shared_queues();
        }
        self.cluster.review_builds();
        self.replication.requeue_starved();
        self.cluster.pending.with_capacity.push(slot);
        self.cluster.retry_unrunnable();
    }

    pub(super) fn on_worker_lost(&mut self, worker: WorkerId, blames_tasks: bool, effects: &mut Outputs) {
        let Some(slot) = self.cluster.pool.slot(worker) else { return };
        let jobs = &self.cluster.jobs;
        let mut queued = match self.cluster.pool.get_mut(slot) {
            Some(entry) => entry.queue.drain(|task| is_queued(jobs, QueueId::Worker(slot), task)),
            None => Vec::new(),
        };
        let Some(lost_worker) = self.cluster.pool.remove(slot) else { return };
        self.cluster.kinds.remove_worker(&lost_worker.build);
        self.cluster.build_changes.note(self.cluster.now, &lost_worker.build);
        if self.cluster.pool.is_empty() {
            queued.extend(self.cluster.roots.drain(|task| is_queued(jobs, QueueId::Roots, task)));
        }
        for (_, other) in self.cluster.pool.iter() {
            effects.send_to_worker(other.id, ToWorker::WorkerGone { worker });
        }
        for client in self.clients.keys() {
            effects.send_to_client(*client, ToClient::WorkerGone { worker });
        }
        self.cluster.classes.remove_worker(slot);
        queued.extend(self.cluster.drain_orphaned_classes());
        for task in queued {
            self.cluster.make_ready(task);
        }
        let mut exhausted = Vec::new();
        for task in &lost_worker.processing {
            let Some(StateData::Processing { phase, .. }) = self.cluster.jobs.get(*task).map(|record| &record.state)
            else {
                continue;
            };
            // A task that was sent ahead had not started, so it cannot be the cause of the loss. It waits for its
            // inputs, which this worker had too.
            if let ProcessingPhase::Ahead { unfinished } = *phase {
                self.cluster.jobs.set_state(*task, StateData::Waiting { unfinished });
                continue;
            }
            self.cluster.make_ready(*task);
            if blames_tasks && let Some(record) = self.cluster.jobs.get_mut(*task) {
                record.workers_lost = record.workers_lost.saturating_add(1);
                if u32::from(record.workers_lost) > self.allowed_failures {
                    exhausted.push(*task);
                }
            }
        }
        self.orphans.remove_worker(slot);
        self.cluster.drop_pins(slot);
        self.cluster.failures.forget_worker(slot, worker);
        self.cluster.note_departure(&lost_worker.build);
        self.cluster.review_builds();
        self.cancel_transfers_of(slot, effects);
        let mut lost = Vec::new();
        for task in lost_worker.outputs() {
            if self.drop_holder(*task, slot) == Some(true) {
                lost.push(*task);
            }
        }
        // Fail the tasks that exceeded `allowed_failures` first, so that nothing is recomputed only for them.
        for task in exhausted {
            let Some(record) = self.cluster.jobs.get(task) else { continue };
            let failure = TaskFailure {
                task,
                name: self.cluster.kinds.name(record.kind),
                node: None,
                cause: FailureCause::WorkersLost { count: u32::from(record.workers_lost) },
            };
            self.fail(task, Arc::new(failure), effects);
        }
        self.recompute_lost(&lost, effects);
        self.abort_retirements_if_none_remain(effects);
        self.cluster.pool.reuse(slot);
    }

    pub(super) fn on_worker_message(&mut self, worker: WorkerId, message: WorkerMessage, effects: &mut Outputs) {
        let Some(slot) = self.cluster.pool.slot(worker) else { return };
        match message {
            WorkerMessage::Base(message) => self.on_base_worker_message(slot, message, effects),
            WorkerMessage::ExchangeEvents(events) => {
                events.into_iter().for_each(|event| self.exchanges.record(event, &self.cluster));
            }
            WorkerMessage::Fingerprint(output) => self.on_fingerprint(slot, output, effects),
            WorkerMessage::FailedStep { task, attempt, step } => {
                if self.cluster.is_current(slot, task, attempt) {
                    self.cluster.failures.steps.announce(task, step);
                }
            }
            WorkerMessage::Pin { task, kind: Some(kind) } => self.on_pinned(slot, task, kind),
            WorkerMessage::Pin { task, kind: None } => self.on_unpinned(slot, task, effects),
            WorkerMessage::ProcessEnded { task, attempt, name, node, message } => {
                let failure = TaskFailure { task, name, node, cause: FailureCause::process_ended(message) };
                self.on_failed(slot, task, attempt, failure, true, effects);
            }
        }
    }

    fn on_base_worker_message(&mut self, slot: PoolSlot, message: FromWorker, effects: &mut Outputs) {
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
                self.cluster.on_steal_answer(slot, task, attempt, given, effects);
            }
            FromWorker::Suspended { task, attempt } => self.on_suspended(slot, task, attempt),
            FromWorker::Resumed { task, attempt } => self.on_resumed(slot, task, attempt),
            FromWorker::NotAcquired { task } => self.on_not_acquired(slot, task, effects),
            FromWorker::Status(status) => self.on_status(slot, status, effects),
            FromWorker::Leaving => self.on_leaving(slot, effects),
            FromWorker::Stopping { slots } => {
                self.cluster.pool.set_stopping(slot, slots);
                self.cluster.pending.with_capacity.push(slot);
            }
        }
    }

    /// Handles a task that waits for tasks which it has submitted. It does not count against the worker's threads.
    fn on_suspended(&mut self, slot: PoolSlot, task: TaskId, attempt: Attempt) {
        if self.cluster.is_current(slot, task, attempt) {
            self.cluster.change_phase(task, ProcessingPhase::Suspended, 0);
            self.cluster.pending.with_capacity.push(slot);
        } else {
            self.orphans.set_suspended(slot, task, attempt, true);
        }
    }

    fn on_resumed(&mut self, slot: PoolSlot, task: TaskId, attempt: Attempt) {
        if !self.cluster.is_current(slot, task, attempt) {
            return self.orphans.set_suspended(slot, task, attempt, false);
        }
        let Some(record) = self.cluster.jobs.get(task) else { return };
        if matches!(record.state, StateData::Processing { phase: ProcessingPhase::Suspended, .. }) {
            let expected_us = self.cluster.slot_time_us(task);
            self.cluster.change_phase(task, ProcessingPhase::Started, expected_us);
            // The task no longer blocks requests for its devices.
            if self.cluster.pool.get(slot).is_some_and(|worker| worker.devices.is_some()) {
                self.cluster.pending.with_capacity.push(slot);
            }
        }
    }

    /// Stores a worker's report. If the worker has become paused, its queued tasks go elsewhere.
    fn on_status(&mut self, slot: PoolSlot, status: WorkerStatus, effects: &mut Outputs) {
        if self.cluster.pool.set_status(slot, status) {
            self.cluster.drain_queue_of(slot);
            self.cluster.pending.with_capacity.push(slot);
            if status.paused {
                self.cluster.steal_all_from(slot, effects);
            } else {
                self.replication.requeue_starved();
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
        if !self.cluster.is_current(slot, task, attempt) {
            if !self.orphans.complete_execution(slot, task, attempt, Some(nbytes)) {
                self.free_unexpected(slot, task, effects);
            }
            return;
        }
        if run_us == 0 && self.cluster.is_stale_copy(slot, task) {
            self.cluster.unassign_task(task, effects);
            return self.cluster.send_free(slot, task, effects);
        }
        if run_us > 0 {
            self.stream.record((task, attempt), slot, run_us, nbytes, TaskOutcome::Finished, &self.cluster);
        }
        self.cluster.record_completion(task, slot, effects);
        self.finish(task, slot, nbytes);
        self.evacuate_if_retiring(slot, task, effects);
        let Some(job) = self.cluster.jobs.job_mut(task.job) else { return };
        let client = job.client;
        let Some(record) = job.get_mut(task.index) else { return };
        let measured_us = self.cluster.kinds.measured_us(record.kind);
        // A run time of 0 means that the output already existed.
        if run_us > 0 {
            self.cluster.kinds.observe(record.kind, run_us);
        }
        let slots = self.cluster.classes.slots(record.class);
        if record.wanted {
            record.announced = true;
            let result = match inline.filter(|bytes| bytes.len() <= INLINE_RESULT_BYTES_MAX) {
                Some(bytes) => ResultAt::Inline(bytes),
                None => {
                    let holders = self.cluster.pool.get(slot).map(|worker| worker.id).into_iter().collect();
                    ResultAt::Try { attempt, holders }
                }
            };
            effects.send_to_client(client, ToClient::Finished { task, nbytes, result });
        }
        job.usage.add_run(self.cluster.now, run_us.saturating_mul(slots.into()), measured_us);
        self.notify_watchers_finished(task, effects);
    }

    /// Frees an unexpected output on a worker, unless the scheduler tracks it or is about to.
    pub(super) fn free_unexpected(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        let is_counted = match self.cluster.jobs.get(task).map(|record| &record.state) {
            // The worker has a new assignment of this task, and will report the output under that attempt.
            Some(StateData::Processing { worker, .. }) => *worker == slot,
            Some(StateData::Memory { holders, .. }) => holders.contains(&slot),
            Some(_) => false,
            None => self.orphans.holds(slot, task),
        };
        if !is_counted {
            self.cluster.send_free(slot, task, effects);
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
        if !self.cluster.is_current(slot, task, attempt) {
            self.orphans.complete_execution(slot, task, attempt, None);
            return;
        }
        self.cluster.unassign_task(task, effects);
        if self.cluster.try_another_build(task, slot, &failure.cause) {
            self.cluster.failures.steps.take_announced(task);
            return;
        }
        let is_free_fallback = self.cluster.is_free_fallback(task, slot);
        let Some(record) = self.cluster.jobs.get_mut(task) else { return };
        let is_lost = self.cluster.rules.retries_after_process_exit && has_process_ended && !is_free_fallback;
        record.workers_lost = record.workers_lost.saturating_add(is_lost.into());
        let is_free_retry = is_free_fallback || (is_lost && u32::from(record.workers_lost) <= self.allowed_failures);
        let steps = &mut self.cluster.failures.steps;
        let step = steps.take_announced(task);
        let is_free_retry = is_free_retry || step.is_some_and(|step| steps.count(task, step));
        let is_retried = is_free_retry || record.retries_left > 0;
        record.retries_left -= u16::from(is_retried && !is_free_retry);
        let (kind, workers_lost) = (record.kind, record.workers_lost);
        self.cluster.record_failure(task, slot, &failure.cause, is_retried, effects);
        if is_retried {
            self.stream.record((task, attempt), slot, 0, 0, TaskOutcome::Retried, &self.cluster);
            return;
        }
        // The worker knows the cause of the failure, and the scheduler knows the task and its node.
        failure.task = task;
        if let FailureCause::Raised { message, .. } = &mut failure.cause
            && is_lost
            && workers_lost > 1
        {
            *message = format!("in the last of {workers_lost} attempts, {message}");
        }
        failure.cause = failure.cause.shortened();
        if failure.name.is_empty() || is_label(kind) {
            failure.name = self.cluster.kinds.name(kind);
        }
        failure.node = self.cluster.pool.get(slot).map(|worker| worker.info.node);
        self.stream.record((task, attempt), slot, 0, 0, TaskOutcome::Failed, &self.cluster);
        self.stream.record_failure(&failure, &self.cluster);
        self.fail(task, Arc::new(failure), effects);
    }

    fn on_inputs_missing(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        attempt: Attempt,
        missing: Vec<(TaskId, SmallVec<WorkerId, 2>)>,
        effects: &mut Outputs,
    ) {
        if !self.cluster.is_current(slot, task, attempt) {
            return;
        }
        self.cluster.unassign_task(task, effects);
        let mut lost = Vec::new();
        for (input, holders) in missing {
            let is_input = input.job == task.job
                && self.cluster.jobs.get(task).is_some_and(|record| record.inputs.contains(&input.index));
            let is_input = is_input || self.cluster.is_member_for(task, input);
            if is_input && self.drop_holders(input, &holders, effects) {
                lost.push(input);
            }
        }
        self.recompute_lost(&lost, effects);
    }

    /// Removes workers that did not deliver an output from its holders, and tells them to drop it in case they have it.
    /// Returns true if no holder is left.
    pub(super) fn drop_holders(&mut self, task: TaskId, holders: &[WorkerId], effects: &mut Outputs) -> bool {
        let mut is_lost = false;
        for worker in holders {
            let Some(slot) = self.cluster.pool.slot(*worker) else { continue };
            let Some(was_last) = self.drop_holder(task, slot) else { continue };
            is_lost |= was_last;
            self.cluster.drop_replica(slot, task, effects);
        }
        is_lost
    }

    fn on_replica(&mut self, slot: PoolSlot, task: TaskId, attempt: Attempt, frees_heard: u32, effects: &mut Outputs) {
        let is_drop_pending =
            self.cluster.pool.get_mut(slot).is_some_and(|worker| worker.is_drop_pending(task, frees_heard));
        let is_pinned = self.cluster.pin_of(task).is_some();
        let Some(record) = self.cluster.jobs.get_mut(task) else { return self.free_unexpected(slot, task, effects) };
        let is_other_attempt = record.attempt != attempt || record.is_set;
        if let StateData::Memory { nbytes, holders } = &mut record.state {
            if !holders.contains(&slot) {
                // The worker is about to drop the replica, has the output of another attempt, or must not keep it.
                // Treat the transfer as failed.
                if is_drop_pending || is_other_attempt || is_pinned {
                    if !is_drop_pending {
                        self.cluster.send_free(slot, task, effects);
                    }
                    return self.on_not_acquired(slot, task, effects);
                }
                holders.push(slot);
                let nbytes = *nbytes;
                self.cluster.pool.add_output(slot, task, nbytes);
                self.cluster.record_holder_change(task);
            }
            self.on_transfer_done(slot, task, effects);
            // The copy may have come to a retiring worker.
            self.queue_replica_check(task);
            self.schedule_listing(task);
            self.evacuate_if_retiring(slot, task, effects);
        } else {
            self.free_unexpected(slot, task, effects);
        }
    }
}

impl ClusterState {
    /// Changes the phase of a task that a worker has started.
    pub(super) fn change_phase(&mut self, task: TaskId, next: ProcessingPhase, next_us: u32) {
        let Some(record) = self.jobs.get(task) else { return };
        let StateData::Processing { worker, position, expected_us, phase, .. } = record.state else { return };
        // A sent-ahead task cannot have started, whatever its worker reports.
        if matches!(phase, ProcessingPhase::Ahead { .. }) {
            return;
        }
        if let Some((class, worker)) = self.classes.get(record.class).zip(self.pool.get_mut(worker)) {
            worker.release_resources(&class.requirements, phase);
            worker.acquire_resources(&class.requirements, next);
        }
        self.pool.change_phase(worker, (phase, expected_us), (next, next_us));
        let claim_us =
            claim_us(next, self.kinds.measured_us(record.kind)).saturating_mul(self.classes.slots(record.class));
        self.jobs
            .set_state(task, StateData::Processing { worker, position, expected_us: next_us, claim_us, phase: next });
    }

    /// Places the tasks in a worker's queue again.
    pub(super) fn drain_queue_of(&mut self, slot: PoolSlot) {
        let jobs = &self.jobs;
        let Some(worker) = self.pool.get_mut(slot) else { return };
        let queued = worker.queue.drain(|task| is_queued(jobs, QueueId::Worker(slot), task));
        self.pool.queue_changed(slot);
        for task in queued {
            self.make_ready(task);
        }
    }

    /// Places the tasks in state no-worker again.
    pub(super) fn retry_unrunnable(&mut self) {
        let jobs = &self.jobs;
        for task in self.unrunnable.drain(|task| is_unrunnable(jobs, task)) {
            self.make_ready(task);
        }
    }

    /// Places the roots and the tasks in the queues of all workers again.
    pub(super) fn drain_shared_queues(&mut self) {
        for slot in self.pool.iter().map(|(slot, _)| slot).collect::<Vec<_>>() {
            self.drain_queue_of(slot);
        }
        let jobs = &self.jobs;
        for task in self.roots.drain(|task| is_queued(jobs, QueueId::Roots, task)) {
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
                tasks.extend(class.queue.drain(|task| is_queued(jobs, QueueId::Class(id), task)));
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

    /// Unassigns a task and makes it ready again. If it was sent ahead, it waits for its inputs.
    pub(super) fn unassign_task(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(StateData::Processing { worker, position, expected_us, phase, .. }) =
            self.jobs.get(task).map(|record| &record.state)
        else {
            return;
        };
        let (worker, position, expected_us, phase) = (*worker, *position, *expected_us, *phase);
        let unfinished =
            if let ProcessingPhase::Ahead { unfinished } = phase { unfinished } else { self.incomplete_sets(task) };
        self.jobs.set_state(task, StateData::Waiting { unfinished });
        self.end_processing(task, worker, position, expected_us, phase);
        self.recall_dependents(task, effects);
        if unfinished == 0 {
            self.pending.ready.push(task);
        }
    }
}
