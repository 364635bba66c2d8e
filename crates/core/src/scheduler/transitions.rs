//! The consequences of a task's change of state.
//!
//! All functions work on lists and none recurses, since a chain may have ten million tasks.

use std::sync::Arc;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::TaskId;
use crate::protocol::Outputs;
use crate::wire::{Priority, ToClient, ToWorker};

use super::board::Board;
use super::classes::ClassId;
use super::pool::PoolSlot;
use super::record::{JobTable, ProcessingPhase, QueuedAt, StateData};
use super::{Scheduler, TaskState};

impl Scheduler {
    /// Changes a task's state and undoes the effects of the old one: its place in a queue, its assignment, or the
    /// copies in stores. The caller sees to the effects of the new state.
    pub(super) fn transition(&mut self, task: TaskId, next: StateData, effects: &mut Outputs) {
        match self.board.jobs.set_state(task, next) {
            Some(StateData::Queued { at }) => self.board.leave_queue(task, at),
            Some(StateData::NoWorker) => {
                let jobs = &self.board.jobs;
                self.board.parked.forget_one(|task| is_parked(jobs, task));
            }
            Some(StateData::Processing { worker, position, expected_us, phase, .. }) => {
                self.board.end_processing(task, worker, position, expected_us, phase);
                self.board.recall_dependents(task, effects);
                let attempt = self.board.jobs.get(task).map(|record| record.attempt);
                if let (Some(worker), Some(attempt)) = (self.board.pool.get(worker), attempt) {
                    effects.tell_worker(worker.id, ToWorker::Cancel { task, attempt });
                }
            }
            Some(StateData::Memory { nbytes, holders }) => {
                for slot in holders {
                    self.board.free(slot, task, nbytes, effects);
                }
                self.end_moves(task, effects);
                self.copies.forget(task);
            }
            Some(StateData::Released | StateData::Waiting { .. } | StateData::AtClient | StateData::Erred { .. })
            | None => {}
        }
    }

    /// Records that a worker's store holds the output of a task that was being computed.
    pub(super) fn finish(&mut self, task: TaskId, slot: PoolSlot, nbytes: u64) {
        let Some(StateData::Processing { worker, position, expected_us, phase, .. }) =
            self.board.jobs.set_state(task, StateData::Memory { nbytes, holders: [slot].into_iter().collect() })
        else {
            return;
        };
        self.board.end_processing(task, worker, position, expected_us, phase);
        self.board.pool.hold(slot, task, nbytes);
        self.come_into_memory(task);
    }

    /// Updates the neighbours of a task whose output is finished: dependents wait for one input less, and inputs may no
    /// longer be needed.
    pub(super) fn come_into_memory(&mut self, task: TaskId) {
        let Some(job) = self.board.jobs.job_mut(task.job) else { return };
        let Some(record) = job.get_mut(task.index) else { return };
        // The lists are taken out for the loops and put back afterwards. The loops do not look at this record's edges.
        let inputs = std::mem::take(&mut record.inputs);
        let dependents = std::mem::take(&mut record.dependents);
        let (has_copies, is_fired) = (record.replicas > 1, record.is_fired);
        for input in &inputs {
            let Some(input_record) = job.get_mut(*input) else { continue };
            input_record.waiters -= 1;
            if !input_record.is_needed() {
                self.board.due.unneeded.push(TaskId::new(task.job, *input));
            }
        }
        for dependent in &dependents {
            match job.get_mut(*dependent).map(|record| &mut record.state) {
                Some(StateData::Waiting { unfinished }) => {
                    *unfinished -= 1;
                    if *unfinished == 0 {
                        self.board.due.ready.push(TaskId::new(task.job, *dependent));
                    }
                }
                Some(StateData::Processing { worker, expected_us, phase, .. }) => {
                    let ProcessingPhase::Ahead { unfinished } = phase else { continue };
                    *unfinished -= 1;
                    if *unfinished == 0 {
                        self.board.pool.change_phase(
                            *worker,
                            (*phase, *expected_us),
                            (ProcessingPhase::Sent, *expected_us),
                        );
                        *phase = ProcessingPhase::Sent;
                        if self.board.pool.has_much_room_ahead(*worker) {
                            self.board.due.with_room_ahead.push(*worker);
                        }
                    }
                }
                _ => {}
            }
        }
        let mut is_looked_for = false;
        if let Some(record) = job.get_mut(task.index) {
            record.inputs = inputs;
            record.dependents = dependents;
            is_looked_for = record.is_looked_for();
        }
        self.board.clear_failures(task);
        if is_fired {
            self.end_fired(task);
        }
        if has_copies {
            self.look_at_copies(task);
        }
        if is_looked_for {
            self.list_later(task);
        }
    }

    /// Has a released task computed because it is needed, together with its inputs as far as they are lost.
    pub(super) fn require(&mut self, task: TaskId, effects: &mut Outputs) {
        let mut stack = vec![task];
        while let Some(task) = stack.pop() {
            let Some(job) = self.board.jobs.job_mut(task.job) else { continue };
            let Some(record) = job.get_mut(task.index) else { continue };
            if !matches!(record.state, StateData::Released) {
                continue;
            }
            if !record.is_computable() {
                self.require_value(task, effects);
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
                self.board.due.ready.push(task);
            }
        }
    }

    /// Fails a task for good, and with it every task that waits for it.
    pub(super) fn fail(&mut self, task: TaskId, failure: Arc<TaskFailure>, effects: &mut Outputs) {
        let mut stack = vec![task];
        while let Some(task) = stack.pop() {
            let Some(job) = self.board.jobs.job(task.job) else { continue };
            let client = job.client;
            let Some(record) = job.get(task.index) else { continue };
            if matches!(record.state, StateData::Erred { .. }) {
                continue;
            }
            let inputs = if record.state.is_pending() { record.inputs.clone() } else { Default::default() };
            let waiting =
                record.dependents.iter().filter(|at| job.get(**at).is_some_and(|record| record.state.is_pending()));
            stack.extend(waiting.map(|at| TaskId::new(task.job, *at)));
            self.transition(task, StateData::Erred { failure: Arc::clone(&failure) }, effects);
            for input in inputs {
                self.board.drop_waiter(TaskId::new(task.job, input));
            }
            let Some(record) = self.board.jobs.get_mut(task) else { continue };
            record.announced = false;
            if record.wanted {
                effects.tell_client(client, ToClient::Failed { task, failure: (*failure).clone() });
            }
            if record.kept_names > 0 {
                self.kept_outputs.tell_watchers(task, &ToClient::Failed { task, failure: (*failure).clone() }, effects);
            }
            if record.is_fired {
                self.fail_fired(task, &failure, effects);
            }
            self.board.due.unneeded.push(task);
        }
    }

    /// Handles the loss of outputs whose last holders are gone. Tasks that need them wait again, and the outputs are
    /// computed again.
    pub(super) fn recover(&mut self, lost: &[TaskId], effects: &mut Outputs) {
        for task in lost {
            self.lose(*task, effects);
        }
        for task in lost {
            if self.board.jobs.get(*task).is_some_and(|record| record.is_needed()) {
                self.require(*task, effects);
            }
        }
    }

    fn lose(&mut self, task: TaskId, effects: &mut Outputs) {
        self.transition(task, StateData::Released, effects);
        let Some(job) = self.board.jobs.job_mut(task.job) else { return };
        let client = job.client;
        let Some(record) = job.get_mut(task.index) else { return };
        // The client of an output that cannot be computed again is told of the failure instead.
        if record.announced && record.wanted && record.is_computable() {
            effects.tell_client(client, ToClient::Recomputing { task });
        }
        record.announced = false;
        let dependents = record.dependents.clone();
        if record.kept_names > 0 && record.is_computable() {
            self.kept_outputs.tell_watchers(task, &ToClient::Recomputing { task }, effects);
        }
        // The task may be forgotten if nobody needs it and no known task names it.
        self.board.due.unneeded.push(task);
        for dependent in dependents {
            let dependent = TaskId::new(task.job, dependent);
            match self.board.jobs.get_mut(dependent).map(|record| &mut record.state) {
                Some(StateData::Waiting { unfinished }) => *unfinished += 1,
                Some(StateData::Processing { phase: ProcessingPhase::Ahead { unfinished }, .. }) => {
                    let unfinished = *unfinished + 1;
                    self.transition(dependent, StateData::Waiting { unfinished }, effects);
                }
                Some(StateData::Queued { .. } | StateData::NoWorker | StateData::Processing { .. }) => {
                    self.transition(dependent, StateData::Waiting { unfinished: 1 }, effects);
                }
                _ => {}
            }
        }
    }

    /// Drops outputs that nobody needs, and forgets tasks that nobody knows, beginning with `due.unneeded`.
    pub(super) fn settle(&mut self, effects: &mut Outputs) {
        while let Some(task) = self.board.due.unneeded.pop() {
            let Some(record) = self.board.jobs.get(task) else { continue };
            if record.is_needed() {
                continue;
            }
            let is_pending = record.state.is_pending();
            let is_forgotten = record.dependents_live == 0;
            if is_forgotten || is_pending || record.state.is_memory() {
                let inputs = if is_pending && !is_forgotten { record.inputs.clone() } else { Default::default() };
                self.transition(task, StateData::Released, effects);
                for input in inputs {
                    self.board.drop_waiter(TaskId::new(task.job, input));
                }
            }
            if is_forgotten {
                self.board.forget(task, is_pending);
            }
        }
    }

    /// Removes a worker from an output's holders without telling it. Returns true if it was the last holder, and `None`
    /// if it was none.
    pub(super) fn drop_holder(&mut self, task: TaskId, slot: PoolSlot) -> Option<bool> {
        let record = self.board.jobs.get_mut(task)?;
        let has_copies = record.replicas > 1;
        let StateData::Memory { nbytes, holders } = &mut record.state else { return None };
        let position = holders.iter().position(|holder| *holder == slot)?;
        holders.remove(position);
        let (nbytes, was_last) = (*nbytes, holders.is_empty());
        self.board.unhold(slot, nbytes);
        if has_copies {
            self.look_at_copies(task);
        }
        Some(was_last)
    }
}

impl Board {
    /// Removes a task from its position in a worker's list.
    pub(super) fn end_processing(
        &mut self,
        task: TaskId,
        worker: PoolSlot,
        position: u32,
        expected_us: u32,
        phase: ProcessingPhase,
    ) {
        self.give_resources_back(task, worker);
        if let Some(moved) = self.pool.end(worker, position, expected_us, phase, self.now)
            && let Some(record) = self.jobs.get_mut(moved)
            && let StateData::Processing { position: at, .. } = &mut record.state
        {
            *at = position;
        }
        self.due.with_room.push(worker);
        self.look_ahead_later(worker);
    }

    fn give_resources_back(&mut self, task: TaskId, worker: PoolSlot) {
        if self.classes.is_empty() {
            return;
        }
        let class = self.jobs.get(task).map_or(ClassId::ANY, |record| record.class);
        if let Some(class) = self.classes.get(class)
            && let Some(worker) = self.pool.get_mut(worker)
        {
            worker.give_resources_back(&class.requirements);
        }
    }

    /// Marks a worker once it has much room for tasks ahead of their inputs, if some wait for that.
    fn look_ahead_later(&mut self, slot: PoolSlot) {
        let waits = self.pool.get(slot).is_some_and(|worker| !worker.ahead_later.is_empty());
        if waits && self.pool.has_much_room_ahead(slot) {
            self.due.with_room_ahead.push(slot);
        }
    }

    /// Puts a ready task into a queue.
    pub(super) fn enqueue(&mut self, task: TaskId, priority: Priority, at: QueuedAt) {
        let Some(job) = self.jobs.job_mut(task.job) else { return };
        job.set_state(task.index, StateData::Queued { at });
        if let QueuedAt::Worker(slot) = at {
            job.backlog_at = Some(slot);
        }
        if job.counts.get(TaskState::Queued) == 1 {
            self.add_contender(task);
        }
        let rules = self.rules;
        if let Some((queue, _)) = self.queue_mut(at) {
            queue.push(priority, task, rules);
        }
        self.queue_changed(at);
    }

    pub(super) fn leave_queue(&mut self, task: TaskId, at: QueuedAt) {
        if let Some((queue, jobs)) = self.queue_mut(at)
            && let Some(record) = jobs.get(task)
        {
            queue.forget_one((record.priority, task), |task| is_queued(jobs, at, task));
        }
        self.queue_changed(at);
    }

    /// Tells a worker to drop its copy of an output. The caller has removed the worker from the record.
    pub(super) fn free(&mut self, slot: PoolSlot, task: TaskId, nbytes: u64, effects: &mut Outputs) {
        self.unhold(slot, nbytes);
        self.tell_to_free(slot, task, effects);
    }

    /// Tells a worker to drop an output that it has, or may have.
    pub(super) fn tell_to_free(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        if let Some(worker) = self.pool.get_mut(slot) {
            worker.frees_sent = worker.frees_sent.wrapping_add(1);
            effects.tell_worker(worker.id, ToWorker::Free { task });
        }
    }

    /// Tells a worker to drop its copy of an output that others hold. A report that it has the copy may be on its way,
    /// and is then ignored.
    pub(super) fn take_copy_away(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        self.tell_to_free(slot, task, effects);
        if let Some(worker) = self.pool.get_mut(slot) {
            worker.take_away(task);
        }
    }

    fn unhold(&mut self, slot: PoolSlot, nbytes: u64) {
        if self.pool.unhold(slot, nbytes) {
            let jobs = &self.jobs;
            self.pool.weed_held(slot, |task| match jobs.get(task).map(|record| &record.state) {
                Some(StateData::Memory { holders, .. }) => holders.contains(&slot),
                _ => false,
            });
        }
    }

    /// Makes a task ready that is not being computed. As far as is known, its inputs are finished.
    pub(super) fn make_ready(&mut self, task: TaskId) {
        self.jobs.set_state(task, StateData::Waiting { unfinished: 0 });
        self.due.ready.push(task);
    }

    /// Counts one waiting task less for this one.
    fn drop_waiter(&mut self, task: TaskId) {
        let Some(record) = self.jobs.get_mut(task) else { return };
        record.waiters -= 1;
        if !record.is_needed() {
            self.due.unneeded.push(task);
        }
    }

    /// Drops a task's record. The task must not be in any queue, store or list.
    fn forget(&mut self, task: TaskId, was_pending: bool) {
        let Some(job) = self.jobs.job_mut(task.job) else { return };
        let Some(record) = job.remove(task.index) else { return };
        self.live -= 1;
        self.classes.leave(record.class);
        self.failures.forget_task(task);
        for input in record.inputs {
            job.drop_dependent(input);
            let Some(input_record) = job.get_mut(input) else { continue };
            if was_pending {
                input_record.waiters -= 1;
            }
            if !input_record.is_needed() {
                self.due.unneeded.push(TaskId::new(task.job, input));
            }
        }
    }

    /// The failure of an output that nobody holds and that cannot be computed again.
    pub(super) fn data_lost(&self, task: TaskId) -> TaskFailure {
        let name = self.jobs.get(task).map_or_else(String::new, |record| self.kinds.name(record.kind));
        let lacks_function = self.jobs.get(task).is_some_and(|record| record.lacks_function());
        let cause = if lacks_function { FailureCause::UnknownKind } else { FailureCause::DataLost { input: task } };
        TaskFailure { task, name, node: None, cause }
    }
}

/// True if the task is in this queue.
pub(super) fn is_queued(jobs: &JobTable, at: QueuedAt, task: TaskId) -> bool {
    matches!(jobs.get(task).map(|record| &record.state), Some(StateData::Queued { at: queued_at }) if *queued_at == at)
}

/// True if the task waits for a worker that may run it.
pub(super) fn is_parked(jobs: &JobTable, task: TaskId) -> bool {
    matches!(jobs.get(task).map(|record| &record.state), Some(StateData::NoWorker))
}
