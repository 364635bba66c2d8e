//! The scheduler's messages.

use smallvec::SmallVec;

use crate::ids::{Attempt, TaskId};
use crate::protocol::WorkerEffects;
use crate::spec::PartOf;
use crate::wire::{Assignment, FromWorker, InputAt, Priority, ToWorker};

use super::run::{ResultFate, RunningTask};
use super::{AssignedState, AssignedTask, Effect, Worker};

/// The priority of copies that no assignment waits for. They are fetched after everything else.
const ACQUIRED_PRIORITY: Priority = Priority { user: i32::MAX, submission: u32::MAX, order: u32::MAX };

impl Worker {
    pub(super) fn on_order(&mut self, message: ToWorker, effects: &mut WorkerEffects) {
        match message {
            ToWorker::Worker { worker, node } => self.on_peer(worker, node),
            ToWorker::WorkerGone { worker } => self.on_peer_gone(worker, effects),
            ToWorker::Compute(assignment) if names_parts(&assignment) => {}
            ToWorker::Compute(assignment) => self.on_compute(assignment, effects),
            ToWorker::Cancel { task, attempt } => self.on_cancel(task, attempt, effects),
            ToWorker::Free { task } => self.on_free(task, effects),
            ToWorker::Steal { task, attempt } => self.on_steal(task, attempt, effects),
            ToWorker::Acquire { inputs } => {
                let wholes = inputs.iter().filter(|input| !input.task.is_part());
                wholes.for_each(|input| self.on_acquire(input, effects));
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
                self.tell_if_suspended(task, effects);
                return;
            }
            self.drop_assignment(task, effects);
        }
        if let Some(output) = self.memory.get_mut(&task) {
            output.is_doomed = false;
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
            state: AssignedState::Executing,
        };
        // The same task may still be on a thread that was told to stop.
        if self.running.get(&task).is_some_and(RunningTask::is_dropped) {
            self.free_for_next_try(task, effects);
        }
        let mut inputs = assignment.inputs;
        self.name_parts(assignment.part, &mut inputs);
        assigned.inputs = inputs.iter().map(|input| input.task).collect();
        let mut missing = u32::from(self.stale.contains_key(&task));
        for input in &inputs {
            if let Some(output) = self.memory.get_mut(&input.task) {
                output.users += 1;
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
        for input in inputs {
            self.give_up_if_nowhere(input.task, effects);
        }
    }

    /// Replaces partitioned inputs by the part that the task takes, unless the whole output is here or on its way.
    fn name_parts(&self, part: Option<PartOf>, inputs: &mut [InputAt]) {
        let Some(part) = part else { return };
        for input in inputs.iter_mut().skip(part.from as usize) {
            let is_here = self.memory.contains_key(&input.task)
                || self.assignments.contains_key(&input.task)
                || self.own_id.is_some_and(|own| input.holders.contains(&own));
            if !is_here {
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
            running.fate = ResultFate::Dropped { inputs: assigned.inputs };
            effects.push(Effect::Cancel { task, attempt: running.attempt });
            self.limit_stopping(task);
        }
        self.withdrawn.push(task);
        self.report_copy(task, effects);
    }

    /// Reports or frees the output of a task whose assignment has gone. It may have been fetched while the task ran,
    /// and the completion would have reported it.
    pub(super) fn report_copy(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        match self.memory.get(&task).map(|output| output.is_doomed) {
            Some(false) => self.tell_of_copy(task, effects),
            Some(true) => self.free_if_doomed(task, effects),
            None => {}
        }
    }

    fn on_steal(&mut self, task: TaskId, attempt: Attempt, effects: &mut WorkerEffects) {
        let Some(assigned) = self.assignments.get(&task).filter(|assigned| assigned.attempt == attempt) else { return };
        let given = assigned.state != AssignedState::Executing;
        if given {
            self.drop_assignment(task, effects);
        } else if self.may_not_have_begun()
            && let Some(running) = self.running.get_mut(&task)
        {
            // The threads say first whether the task has begun.
            running.asked_back = Some(attempt);
            effects.push(Effect::TakeBack { task, attempt: running.attempt });
            return;
        }
        effects.push(Effect::ToScheduler(FromWorker::StealAnswer { task, attempt, given }));
    }

    /// Fetches a copy for the scheduler. Two requests for the same output are answered once.
    fn on_acquire(&mut self, input: &InputAt, effects: &mut WorkerEffects) {
        let task = input.task;
        if let Some(output) = self.memory.get_mut(&task) {
            output.is_doomed = false;
            self.tell_of_copy(task, effects);
            return;
        }
        self.await_input(input, None, ACQUIRED_PRIORITY);
        self.give_up_if_nowhere(task, effects);
    }

    fn on_free(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        self.frees_heard = self.frees_heard.wrapping_add(1);
        self.end_acquisition(task, effects);
        if let Some(output) = self.memory.get_mut(&task) {
            output.is_doomed = true;
            self.free_if_doomed(task, effects);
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
fn names_parts(assignment: &Assignment) -> bool {
    assignment.task.is_part() || assignment.inputs.iter().any(|input| input.task.is_part())
}
