//! Task state transitions, and their propagation to dependencies and dependents.
//!
//! All functions use work lists instead of recursion, since a chain may have ten million tasks.

use std::sync::Arc;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::TaskId;
use crate::protocol::Outputs;
use crate::wire::{Priority, ToClient, ToWorker};

use super::classes::ClassId;
use super::cluster_state::ClusterState;
use super::pool::PoolSlot;
use super::record::{JobTable, ProcessingPhase, QueueId, SchedulerTask, StateData};
use super::{Scheduler, TaskState};

impl Scheduler {
    /// Changes a task's state and cleans up after the old one: its queue entry, its assignment, or its replicas. The
    /// caller sets up the new state, but need not count the incomplete [sets](super::input_sets) of a reader.
    pub(super) fn transition(&mut self, task: TaskId, mut next: StateData, effects: &mut Outputs) {
        if let StateData::Waiting { unfinished } = &mut next
            && self.cluster.phase_of(task).is_some()
        {
            *unfinished += self.cluster.incomplete_sets(task);
        }
        self.cluster.end_set(task, effects);
        match self.cluster.jobs.set_state(task, next) {
            Some(StateData::Queued { queue_id }) => self.cluster.leave_queue(task, queue_id),
            Some(StateData::NoWorker) => {
                let jobs = &self.cluster.jobs;
                self.cluster.unrunnable.mark_removed(|task| is_unrunnable(jobs, task));
            }
            Some(StateData::Processing { worker, position, expected_us, phase, .. }) => {
                self.cluster.end_processing(task, worker, position, expected_us, phase);
                self.cluster.recall_dependents(task, effects);
                let attempt = self.cluster.jobs.get(task).map(|record| record.attempt);
                if let (Some(worker), Some(attempt)) = (self.cluster.pool.get(worker), attempt) {
                    effects.send_to_worker(worker.id, ToWorker::Cancel { task, attempt });
                }
            }
            Some(StateData::Memory { nbytes, holders }) => {
                for slot in holders {
                    self.cluster.free(slot, task, nbytes, effects);
                }
                self.cancel_transfers(task, effects);
                self.replication.forget(task);
            }
            Some(
                StateData::Released | StateData::Waiting { .. } | StateData::AwaitingResend | StateData::Erred { .. },
            )
            | None => {}
        }
    }

    /// Records that a worker's store holds the output of a task that was being computed.
    pub(super) fn finish(&mut self, task: TaskId, slot: PoolSlot, nbytes: u64) {
        let Some(StateData::Processing { worker, position, expected_us, phase, .. }) =
            self.cluster.jobs.set_state(task, StateData::Memory { nbytes, holders: [slot].into_iter().collect() })
        else {
            return;
        };
        self.cluster.end_processing(task, worker, position, expected_us, phase);
        self.cluster.pool.add_output(slot, task, nbytes);
        self.propagate_completion(task);
    }

    /// Updates the neighbours of a task whose output is finished: dependents wait for one input less, and inputs may no
    /// longer be needed.
    pub(super) fn propagate_completion(&mut self, task: TaskId) {
        let Some(job) = self.cluster.jobs.job_mut(task.job) else { return };
        let Some(record) = job.get_mut(task.index) else { return };
        // The lists are taken out for the loops and put back afterwards. The loops do not examine this record's edges.
        let inputs = std::mem::take(&mut record.inputs);
        let dependents = std::mem::take(&mut record.dependents);
        let (is_replicated, is_fire_and_forget) = (record.replicas > 1, record.is_fire_and_forget);
        for input in &inputs {
            let Some(input_record) = job.get_mut(*input) else { continue };
            input_record.waiters -= 1;
            if !input_record.is_needed() {
                self.cluster.pending.unneeded.push(TaskId::new(task.job, *input));
            }
        }
        for dependent in &dependents {
            match job.get_mut(*dependent).map(|record| &mut record.state) {
                Some(StateData::Waiting { unfinished }) => {
                    *unfinished -= 1;
                    if *unfinished == 0 {
                        self.cluster.pending.ready.push(TaskId::new(task.job, *dependent));
                    }
                }
                Some(StateData::Processing { worker, expected_us, phase, .. }) => {
                    let ProcessingPhase::Ahead { unfinished } = phase else { continue };
                    *unfinished -= 1;
                    if *unfinished == 0 {
                        self.cluster.pool.change_phase(
                            *worker,
                            (*phase, *expected_us),
                            (ProcessingPhase::Sent, *expected_us),
                        );
                        *phase = ProcessingPhase::Sent;
                        if self.cluster.pool.is_ahead_budget_half_free(*worker) {
                            self.cluster.pending.with_ahead_capacity.push(*worker);
                        }
                    }
                }
                _ => {}
            }
        }
        let mut should_be_listed = false;
        if let Some(record) = job.get_mut(task.index) {
            record.inputs = inputs;
            record.dependents = dependents;
            should_be_listed = record.should_be_listed();
        }
        self.cluster.clear_failures(task);
        if is_fire_and_forget {
            self.finish_fire_and_forget(task);
        }
        if is_replicated {
            self.queue_replica_check(task);
        }
        if should_be_listed {
            self.schedule_listing(task);
        }
    }

    /// Schedules a released task that is needed again, together with its released dependencies.
    pub(super) fn require(&mut self, task: TaskId, effects: &mut Outputs) {
        let mut stack = vec![task];
        while let Some(task) = stack.pop() {
            let Some(job) = self.cluster.jobs.job_mut(task.job) else { continue };
            let Some(record) = job.get_mut(task.index) else { continue };
            if !matches!(record.state, StateData::Released) {
                continue;
            }
            if !record.is_computable() {
                self.require_value(task, effects);
                continue;
            }
            if record.has_lost_actor && record.persist_count == 0 {
                self.fail_lost_actor(task, effects);
                continue;
            }
            let inputs = record.inputs.clone();
            let mut unfinished = 0;
            let mut failure = None;
            for input in inputs {
                let Some(input_record) = job.get_mut(input) else { continue };
                input_record.waiters += 1;
                match &input_record.state {
                    StateData::Memory { .. } => continue,
                    StateData::Erred { failure: cause } => failure = Some(Arc::clone(cause)),
                    StateData::Released => stack.push(TaskId::new(task.job, input)),
                    _ => {}
                }
                unfinished += 1;
            }
            job.set_state(task.index, StateData::Waiting { unfinished });
            if let Some(failure) = failure {
                self.fail(task, failure, effects);
            } else if unfinished == 0 {
                self.cluster.pending.ready.push(task);
            }
        }
    }

    /// Fails a task permanently, and with it every task that waits for it.
    pub(super) fn fail(&mut self, task: TaskId, failure: Arc<TaskFailure>, effects: &mut Outputs) {
        let mut stack = vec![task];
        while let Some(task) = stack.pop() {
            let Some(job) = self.cluster.jobs.job(task.job) else { continue };
            let client = job.client;
            let Some(record) = job.get(task.index) else { continue };
            if matches!(record.state, StateData::Erred { .. }) {
                continue;
            }
            let inputs = if record.needs_inputs() { record.inputs.clone() } else { Default::default() };
            let waiting = record
                .dependents
                .iter()
                .filter(|dependent| job.get(**dependent).is_some_and(SchedulerTask::needs_inputs));
            stack.extend(waiting.map(|dependent| TaskId::new(task.job, *dependent)));
            if matches!(failure.cause, FailureCause::Cancelled) {
                self.cluster.let_call_finish(task, effects);
            } else if failure.task == task {
                self.failure_history.add(&failure, self.cluster.now, &self.cluster.pool);
            }
            self.transition(task, StateData::Erred { failure: Arc::clone(&failure) }, effects);
            for input in inputs {
                self.cluster.drop_waiter(TaskId::new(task.job, input));
            }
            let Some(record) = self.cluster.jobs.get_mut(task) else { continue };
            record.announced = false;
            if record.wanted {
                effects.send_to_client(client, ToClient::Failed { task, failure: (*failure).clone() });
            }
            if record.persist_count > 0 {
                self.persisted_outputs.notify_watchers(
                    task,
                    &ToClient::Failed { task, failure: (*failure).clone() },
                    effects,
                );
            }
            if record.is_fire_and_forget {
                self.fail_fire_and_forget(task, &failure, effects);
            }
            self.cluster.pending.unneeded.push(task);
        }
    }

    /// Handles the loss of outputs whose last holders are gone. Tasks that need them wait again, and the outputs are
    /// recomputed.
    pub(super) fn recompute_lost(&mut self, lost: &[TaskId], effects: &mut Outputs) {
        for task in lost {
            self.mark_lost(*task, effects);
        }
        for task in lost {
            if self.cluster.jobs.get(*task).is_some_and(|record| record.is_needed()) {
                self.require(*task, effects);
            }
        }
    }

    fn mark_lost(&mut self, task: TaskId, effects: &mut Outputs) {
        // A set is lost only with its members.
        if self.cluster.jobs.get(task).is_some_and(|record| record.is_set) {
            return;
        }
        self.transition(task, StateData::Released, effects);
        let Some(job) = self.cluster.jobs.job_mut(task.job) else { return };
        let client = job.client;
        let Some(record) = job.get_mut(task.index) else { return };
        // If the output cannot be recomputed, its client receives the failure instead.
        if record.announced && record.wanted && record.is_computable() {
            effects.send_to_client(client, ToClient::Recomputing { task });
        }
        record.announced = false;
        let dependents = record.dependents.clone();
        if record.persist_count > 0 && record.is_computable() {
            self.persisted_outputs.notify_watchers(task, &ToClient::Recomputing { task }, effects);
        }
        // The task may be forgotten if nobody needs it and no known task names it.
        self.cluster.pending.unneeded.push(task);
        self.cluster.record_holder_change(task);
        for dependent in dependents {
            let dependent = TaskId::new(task.job, dependent);
            match self.cluster.jobs.get_mut(dependent).map(|record| &mut record.state) {
                Some(StateData::Waiting { unfinished }) => *unfinished += 1,
                Some(StateData::Processing { phase: ProcessingPhase::Ahead { unfinished }, .. }) => {
                    let unfinished = *unfinished + 1;
                    self.transition(dependent, StateData::Waiting { unfinished }, effects);
                }
                Some(StateData::Queued { .. } | StateData::NoWorker | StateData::Processing { .. }) => {
                    self.transition(dependent, StateData::Waiting { unfinished: 1 }, effects);
                }
                Some(StateData::Memory { .. }) => self.interrupt_set(dependent, effects),
                _ => {}
            }
        }
    }

    /// Releases unneeded outputs and forgets unreferenced tasks, starting from `pending.unneeded`.
    pub(super) fn release_unneeded(&mut self, effects: &mut Outputs) {
        while let Some(task) = self.cluster.pending.unneeded.pop() {
            let Some(record) = self.cluster.jobs.get(task) else { continue };
            if record.is_needed() || (record.is_set && self.cluster.sets.retains(&self.cluster.jobs, task)) {
                continue;
            }
            let is_pending = record.needs_inputs();
            let is_forgotten = record.dependents_live == 0;
            if is_forgotten || is_pending || record.state.is_memory() {
                let inputs = if is_pending && !is_forgotten { record.inputs.clone() } else { Default::default() };
                if is_pending {
                    self.cluster.let_call_finish(task, effects);
                }
                if is_forgotten && !self.fingerprints.jobs.is_empty() {
                    self.forget_fingerprint(task, effects);
                }
                self.transition(task, StateData::Released, effects);
                for input in inputs {
                    self.cluster.drop_waiter(TaskId::new(task.job, input));
                }
            }
            if is_forgotten {
                self.cluster.forget(task, is_pending);
            }
        }
    }

    /// Removes a worker from an output's holders without notifying it. Returns whether it was the last holder; `None`
    /// if it was not a holder.
    pub(super) fn drop_holder(&mut self, task: TaskId, slot: PoolSlot) -> Option<bool> {
        let record = self.cluster.jobs.get_mut(task)?;
        let is_replicated = record.replicas > 1;
        let StateData::Memory { nbytes, holders } = &mut record.state else { return None };
        let position = holders.iter().position(|holder| *holder == slot)?;
        holders.remove(position);
        let (nbytes, was_last) = (*nbytes, holders.is_empty());
        self.cluster.remove_output(slot, nbytes);
        // The caller reports the loss of the last holder.
        if !was_last {
            self.cluster.record_holder_change(task);
        }
        if is_replicated {
            self.queue_replica_check(task);
        }
        Some(was_last)
    }
}

impl ClusterState {
    /// Removes a task from its position in a worker's list.
    pub(super) fn end_processing(
        &mut self,
        task: TaskId,
        worker: PoolSlot,
        position: u32,
        expected_us: u32,
        phase: ProcessingPhase,
    ) {
        self.release_resources(task, worker, phase);
        if let Some(moved) = self.pool.remove_task(worker, position, expected_us, phase, self.now)
            && let Some(record) = self.jobs.get_mut(moved)
            && let StateData::Processing { position: moved_position, .. } = &mut record.state
        {
            *moved_position = position;
        }
        self.pending.with_capacity.push(worker);
        self.wake_deferred_ahead(worker);
    }

    fn release_resources(&mut self, task: TaskId, worker: PoolSlot, phase: ProcessingPhase) {
        if self.classes.is_empty() {
            return;
        }
        let class = self.jobs.get(task).map_or(ClassId::ANY, |record| record.class);
        if let Some(class) = self.classes.get(class)
            && let Some(worker) = self.pool.get_mut(worker)
        {
            worker.release_resources(&class.requirements, phase);
        }
    }

    /// Flags a worker that has deferred send-ahead tasks, once half of its send-ahead budget is free.
    fn wake_deferred_ahead(&mut self, slot: PoolSlot) {
        let has_deferred = self.pool.get(slot).is_some_and(|worker| !worker.deferred_ahead.is_empty());
        if has_deferred && self.pool.is_ahead_budget_half_free(slot) {
            self.pending.with_ahead_capacity.push(slot);
        }
    }

    /// Puts a ready task into a queue.
    pub(super) fn enqueue(&mut self, task: TaskId, priority: Priority, queue_id: QueueId) {
        let Some(job) = self.jobs.job_mut(task.job) else { return };
        job.set_state(task.index, StateData::Queued { queue_id });
        if let QueueId::Worker(slot) = queue_id {
            job.backlog_at = Some(slot);
        }
        if job.counts.get(TaskState::Queued) == 1 {
            self.add_competing_job(task);
        }
        let rules = self.rules;
        if let Some((queue, _)) = self.queue_mut(queue_id) {
            queue.push(priority, task, rules);
        }
        self.queue_changed(queue_id);
    }

    pub(super) fn leave_queue(&mut self, task: TaskId, queue_id: QueueId) {
        if let Some((queue, jobs)) = self.queue_mut(queue_id)
            && let Some(record) = jobs.get(task)
        {
            queue.mark_removed((record.priority, task), |task| is_queued(jobs, queue_id, task));
        }
        self.queue_changed(queue_id);
    }

    /// Tells a worker to drop its copy of an output. The caller has removed the worker from the record.
    pub(super) fn free(&mut self, slot: PoolSlot, task: TaskId, nbytes: u64, effects: &mut Outputs) {
        self.remove_output(slot, nbytes);
        self.send_free(slot, task, effects);
    }

    /// Tells a worker to drop an output that it has, or may have.
    pub(super) fn send_free(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        if let Some(worker) = self.pool.get_mut(slot) {
            worker.frees_sent = worker.frees_sent.wrapping_add(1);
            effects.send_to_worker(worker.id, ToWorker::Free { task });
        }
    }

    /// Tells a worker to drop its copy of an output that others hold. A report that it has the copy may be on its way,
    /// and is then ignored.
    pub(super) fn drop_replica(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        self.send_free(slot, task, effects);
        if let Some(worker) = self.pool.get_mut(slot) {
            worker.record_pending_drop(task);
        }
    }

    fn remove_output(&mut self, slot: PoolSlot, nbytes: u64) {
        if self.pool.remove_output(slot, nbytes) {
            let jobs = &self.jobs;
            self.pool.compact_outputs(slot, |task| match jobs.get(task).map(|record| &record.state) {
                Some(StateData::Memory { holders, .. }) => holders.contains(&slot),
                _ => false,
            });
        }
    }

    /// Marks an unassigned task as ready. Its inputs must be in memory, except for sets, for which it then waits.
    pub(super) fn make_ready(&mut self, task: TaskId) {
        let unfinished = self.incomplete_sets(task);
        self.jobs.set_state(task, StateData::Waiting { unfinished });
        self.pending.ready.push(task);
    }

    /// Decrements a task's waiter count.
    fn drop_waiter(&mut self, task: TaskId) {
        let Some(record) = self.jobs.get_mut(task) else { return };
        record.waiters -= 1;
        if !record.is_needed() {
            self.pending.unneeded.push(task);
        }
    }

    /// Drops a task's record. The task must not be in any queue, store or list.
    fn forget(&mut self, task: TaskId, was_pending: bool) {
        let Some(job) = self.jobs.job_mut(task.job) else { return };
        let Some(record) = job.remove(task.index) else { return };
        self.live -= 1;
        self.classes.release(record.class);
        self.failures.forget_task(task);
        for input in record.inputs {
            job.drop_dependent(input);
            let Some(input_record) = job.get_mut(input) else { continue };
            if was_pending {
                input_record.waiters -= 1;
            }
            if !input_record.is_needed() {
                self.pending.unneeded.push(TaskId::new(task.job, input));
            }
        }
    }

    /// The failure of an output that nobody holds and that cannot be recomputed.
    pub(super) fn data_lost(&self, task: TaskId) -> TaskFailure {
        let name = self.jobs.get(task).map_or_else(String::new, |record| self.kinds.name(record.kind));
        let lacks_function = self.jobs.get(task).is_some_and(|record| record.lacks_function());
        let cause = if lacks_function { FailureCause::UnknownKind } else { FailureCause::DataLost { input: task } };
        TaskFailure { task, name, node: None, cause }
    }
}

/// True if the task is in this queue.
pub(super) fn is_queued(jobs: &JobTable, queue_id: QueueId, task: TaskId) -> bool {
    let state = jobs.get(task).map(|record| &record.state);
    matches!(state, Some(StateData::Queued { queue_id: current }) if *current == queue_id)
}

/// True if the task waits for a worker that may run it.
pub(super) fn is_unrunnable(jobs: &JobTable, task: TaskId) -> bool {
    matches!(jobs.get(task).map(|record| &record.state), Some(StateData::NoWorker))
}
