//! Handlers for the scheduler's messages: compute, cancel, steal, acquire and free.

use smallvec::SmallVec;

use crate::ids::{Attempt, TaskId};
use crate::protocol::WorkerEffects;
use crate::spec::PartOf;
use crate::wire::{Assignment, FromWorker, InputAt, Priority, ToWorker};

use super::execute::{ResultPolicy, RunningTask};
use super::{AssignedState, AssignedTask, Effect, Worker};

/// The priority of copies that no assignment waits for. They are fetched after everything else.
const ACQUIRED_PRIORITY: Priority = Priority { user: i32::MAX, submission: u32::MAX, order: u32::MAX };

impl Worker {
    pub(super) fn on_scheduler_message(&mut self, message: ToWorker, effects: &mut WorkerEffects) {
        match message {
            ToWorker::Worker { worker, node } => self.on_peer(worker, node),
            ToWorker::WorkerGone { worker } => self.on_peer_gone(worker, effects),
            ToWorker::Compute(assignment) if has_part_ids(&assignment) => {}
            ToWorker::Compute(assignment) => self.on_compute(self.input_sets.expand(assignment), effects),
            ToWorker::Cancel { task, attempt } => self.on_cancel(task, attempt, effects),
            ToWorker::Free { task } => self.on_free(task, effects),
            ToWorker::Steal { task, attempt } => self.on_steal(task, attempt, effects),
            ToWorker::Acquire { inputs } => {
                let outputs = inputs.iter().filter(|input| !input.task.is_part());
                outputs.for_each(|input| self.on_acquire(input, effects));
            }
            ToWorker::Leave => effects.push(Effect::Leave),
            ToWorker::List { sets, outputs } => self.on_list(&sets, outputs, effects),
        }
    }

    fn on_compute(&mut self, assignment: Assignment, effects: &mut WorkerEffects) {
        let (task, attempt) = (assignment.task, assignment.attempt);
        if let Some(assigned) = self.assignments.get_mut(&task) {
            if attempt <= assigned.attempt {
                return;
            }
            if assigned.state == AssignedState::Executing {
                assigned.attempt = attempt;
                assigned.inline_result = assignment.inline_result;
                assigned.may_be_told_late = assignment.may_be_told_late;
                self.report_if_suspended(task, effects);
                return;
            }
            self.drop_assignment(task, effects);
        }
        if let Some(output) = self.memory.get_mut(&task) {
            output.is_released = false;
            output.value.attempt = attempt;
            let (nbytes, run_us) = (output.value.nbytes, 0);
            effects.push(Effect::ToScheduler(FromWorker::Finished { task, attempt, nbytes, run_us, inline: None }));
            return;
        }
        self.serial += 1;
        let mut assigned = AssignedTask {
            attempt,
            serial: self.serial,
            kind: assignment.kind,
            payload: assignment.payload,
            inputs: SmallVec::new(),
            priority: assignment.priority,
            inline_result: assignment.inline_result,
            may_be_told_late: assignment.may_be_told_late,
            timeout_ms: assignment.timeout_ms,
            requirements: assignment.requirements,
            part: assignment.part,
            step: None,
            state: AssignedState::Executing,
        };
        // The same task may still be on a thread that was told to stop.
        if self.running.get(&task).is_some_and(RunningTask::is_dropped) {
            self.prepare_rerun(task, effects);
        }
        let mut inputs = assignment.inputs;
        self.select_parts(assignment.part, &mut inputs);
        assigned.inputs = inputs.iter().map(|input| input.task).collect();
        let mut missing = u32::from(self.stale.contains_key(&task));
        for input in &inputs {
            if let Some(output) = self.memory.get_mut(&input.task) {
                output.ref_count += 1;
            } else {
                self.await_input(input, Some((task, assigned.serial)), assigned.priority);
                missing += 1;
            }
        }
        assigned.state = AssignedState::Waiting { missing };
        let is_ready = missing == 0;
        self.assignments.insert(task, assigned);
        if is_ready {
            self.make_ready(task);
        }
        self.request_reservation(task);
        for input in inputs {
            self.hand_back_if_unavailable(input.task, effects);
        }
    }

    /// Replaces partitioned inputs by the part that the task takes, unless the whole output is here or on its way.
    fn select_parts(&self, part: Option<PartOf>, inputs: &mut [InputAt]) {
        let Some(part) = part else { return };
        for input in inputs.iter_mut().skip(part.from as usize) {
            let is_local = self.memory.contains_key(&input.task)
                || self.assignments.contains_key(&input.task)
                || self.own_id.is_some_and(|own_id| input.holders.contains(&own_id));
            if !is_local {
                input.task = input.task.part(part.index);
            }
        }
    }

    fn on_cancel(&mut self, task: TaskId, attempt: Attempt, effects: &mut WorkerEffects) {
        let Some(assigned) = self.assignments.get(&task).filter(|assigned| assigned.attempt == attempt) else { return };
        if assigned.state != AssignedState::Executing {
            self.drop_assignment(task, effects);
            return;
        }
        if let (Some(assigned), Some(running)) = (self.assignments.remove(&task), self.running.get_mut(&task)) {
            // The inputs stay here until the thread is done.
            running.result_policy = ResultPolicy::Dropped { inputs: assigned.inputs };
            effects.push(Effect::Cancel { task, attempt: running.attempt });
            self.set_cancel_deadline(task);
        }
        self.withdrawn.push(task);
        self.report_or_free_replica(task, effects);
    }

    /// Reports or frees the output of a task whose assignment has gone. It may have been fetched while the task ran,
    /// and the completion would have reported it.
    pub(super) fn report_or_free_replica(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        match self.memory.get(&task).map(|output| output.is_released) {
            Some(false) => self.send_replica_report(task, effects),
            Some(true) => self.free_if_released(task, effects),
            None => {}
        }
    }

    fn on_steal(&mut self, task: TaskId, attempt: Attempt, effects: &mut WorkerEffects) {
        let Some(assigned) = self.assignments.get(&task).filter(|assigned| assigned.attempt == attempt) else { return };
        let given = assigned.state != AssignedState::Executing;
        if self.postpone_steal(task) {
            return;
        }
        if given {
            self.drop_assignment(task, effects);
        } else if self.may_have_unstarted()
            && let Some(running) = self.running.get_mut(&task)
        {
            // Only the executor knows whether the task has started.
            running.steal_request = Some(attempt);
            effects.push(Effect::TakeBack { task, attempt: running.attempt });
            return;
        }
        effects.push(Effect::ToScheduler(FromWorker::StealAnswer { task, attempt, given }));
    }

    /// Fetches a copy for the scheduler. Two requests for the same output are answered once.
    fn on_acquire(&mut self, input: &InputAt, effects: &mut WorkerEffects) {
        let task = input.task;
        if let Some(output) = self.memory.get_mut(&task) {
            output.is_released = false;
            self.send_replica_report(task, effects);
            return;
        }
        self.await_input(input, None, ACQUIRED_PRIORITY);
        self.hand_back_if_unavailable(task, effects);
    }

    fn on_free(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        self.frees_heard = self.frees_heard.wrapping_add(1);
        self.end_acquisition(task, effects);
        if let Some(output) = self.memory.get_mut(&task) {
            output.is_released = true;
            self.free_if_released(task, effects);
        } else if !self.may_be_written(task) {
            // A value may have come into the store without this machine's knowledge. It is not freed while something
            // may be writing it.
            effects.push(Effect::Free { task });
        }
    }

    /// Drops an assignment that is not on a thread. Inputs that only this task needed are no longer fetched.
    pub(super) fn drop_assignment(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        if let Some(assigned) = self.assignments.remove(&task) {
            self.withdrawn.push(task);
            self.release_inputs(&assigned.inputs, effects);
        }
    }
}

/// True if an assignment names parts as if they were tasks, which no correct scheduler does.
fn has_part_ids(assignment: &Assignment) -> bool {
    assignment.task.is_part() || assignment.inputs.iter().any(|input| input.task.is_part())
}
