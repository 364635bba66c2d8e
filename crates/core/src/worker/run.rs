//! The running tasks. Whenever a slot is free, the next [ready](super::ready) task runs.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::failure::TaskFailure;
use crate::ids::{Attempt, TaskId, Time};
use crate::protocol::{WorkerEffects, WorkerMessage};
use crate::spec::Requirements;
use crate::wire::FromWorker;

use super::inputs::ValueInfo;
use super::{AssignedState, Effect, Execution, Outcome, Worker};

/// The largest number of tasks that are handed out at once for each thread, however short they are.
pub const HANDED_OUT_PER_THREAD_MAX: u32 = 256;

/// The amount of work that is handed out before a thread is free for it.
#[derive(Debug, Default)]
pub(super) struct HandOutBudget {
    /// The amount of each thread's time, in microseconds; 0 to hand out only to free threads.
    pub(super) micros: u64,
    /// The running mean of the run times, in nanoseconds; `None` before the first task has ended.
    mean_ns: Option<u64>,
}

impl HandOutBudget {
    fn measure(&mut self, run_us: u64) {
        // Run times are whole microseconds. A shorter time counts as half a microsecond.
        let run_ns = run_us.saturating_mul(1000).max(500);
        let mean_ns = self.mean_ns.map_or(run_ns, |mean| mean - mean / 8 + run_ns / 8);
        self.mean_ns = Some(mean_ns);
    }

    pub(super) fn mean_us(&self) -> Option<u64> {
        self.mean_ns.map(|mean_ns| mean_ns / 1000)
    }

    /// The number of tasks that may be handed out at once: one for each thread, and more if tasks are short.
    pub(super) fn tasks_max(&self, nthreads: u32) -> usize {
        let ahead = self.mean_ns.map_or(0, |mean| self.micros.saturating_mul(1000) / mean.max(1));
        nthreads as usize * (1 + ahead.min(u64::from(HANDED_OUT_PER_THREAD_MAX) - 1) as usize)
    }
}

/// A task on a thread.
#[derive(Debug)]
pub(super) struct RunningTask {
    /// The attempt under which the task was handed out.
    pub(super) attempt: Attempt,
    pub(super) fate: ResultFate,
    /// True if the task waits for tasks that it has submitted, and has no slot.
    pub(super) is_suspended: bool,
    /// The attempt that the scheduler wants back, until the threads have said whether the task has begun.
    pub(super) asked_back: Option<Attempt>,
    /// The time limit, in milliseconds; 0 for no limit.
    pub(super) timeout_ms: u32,
    /// The time when the task must have ended.
    pub(super) deadline: Option<Time>,
    /// The requirements whose resources the task uses.
    pub(super) requirements: Option<Arc<Requirements>>,
}

/// The treatment of the result that a thread is computing.
#[derive(Debug)]
pub(super) enum ResultFate {
    /// The result is reported. There is an assignment, which has the inputs.
    Reported,
    /// The result is dropped. The assignment was cancelled, and the thread was told to stop.
    Dropped { inputs: SmallVec<[TaskId; 3]> },
    /// The thread is given up, because the task ran out of time or the next try waits for its end. If the result came
    /// first, it is a copy like any other.
    Abandoned,
}

impl RunningTask {
    /// True if the assignment was cancelled and the thread is not done with it.
    pub(super) fn is_dropped(&self) -> bool {
        matches!(self.fate, ResultFate::Dropped { .. })
    }

    /// True if the task uses some of the worker's resources.
    pub(super) fn has_resource(&self) -> bool {
        self.requirements.as_ref().is_some_and(|required| !required.resources.is_empty())
    }
}

impl Worker {
    pub(super) fn make_ready(&mut self, task: TaskId) {
        let Some(assigned) = self.assignments.get_mut(&task) else { return };
        assigned.state = AssignedState::Ready;
        self.ready.push((assigned.priority, task, assigned.serial));
    }

    /// The number of tasks that have a slot, including those that were handed out before a thread was free.
    pub(super) fn slots_taken(&self) -> usize {
        self.running.len() - self.suspended
    }

    /// True if some of the tasks that were handed out still wait for a thread.
    pub(super) fn may_not_have_begun(&self) -> bool {
        self.slots_taken() > self.config.nthreads as usize
    }

    pub(super) fn start_executions(&mut self, effects: &mut WorkerEffects) {
        let Some((first, ..)) = self.ready.peek() else { return };
        if first.user < self.handed_out_user_max {
            self.make_way_for(first.user, effects);
        }
        let handed_out_max = self.hand_out_budget.tasks_max(self.config.nthreads);
        // Tasks that were handed out as short ones have turned out to be long, and another job would wait for them all.
        if handed_out_max == self.config.nthreads as usize && !self.has_made_way && self.ready.changes_job() {
            self.has_made_way = true;
            self.take_all_back(effects);
        }
        while !self.status.is_paused() && self.slots_taken() < handed_out_max {
            let Some(entry @ (_, task, serial)) = self.ready.peek() else { break };
            let assigned = self.assignments.get(&task);
            let assigned = assigned.filter(|it| it.serial == serial && it.state == AssignedState::Ready);
            let Some(assigned) = assigned else {
                self.ready.pop();
                continue;
            };
            if assigned.timeout_ms > 0 && self.slots_taken() >= self.config.nthreads as usize {
                break;
            }
            let has_room = self.has_room_for(&assigned.requirements);
            self.ready.pop();
            if has_room {
                self.hand_out(task, effects);
            } else {
                self.held_back.push(entry);
            }
        }
    }

    /// Asks for the tasks back that have not begun and whose user priority comes after this one. They are handed out
    /// again in the order in which they return, behind the task that overtakes them.
    fn make_way_for(&mut self, user: i32, effects: &mut WorkerEffects) {
        if !self.may_not_have_begun() {
            return;
        }
        self.handed_out_user_max = user;
        let later = self.running.iter().filter_map(|(task, running)| {
            let priority = self.assignments.get(task)?.priority;
            (priority.user > user && !running.is_suspended).then_some((priority, *task, running.attempt))
        });
        let mut later: Vec<_> = later.collect();
        later.sort_unstable();
        effects.extend(later.into_iter().map(|(_, task, attempt)| Effect::TakeBack { task, attempt }));
    }

    fn hand_out(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        let Some(assigned) = self.assignments.get_mut(&task) else { return };
        assigned.state = AssignedState::Executing;
        self.handed_out_user_max = self.handed_out_user_max.max(assigned.priority.user);
        self.has_made_way = false;
        let timeout_us = u64::from(assigned.timeout_ms) * 1000;
        let running = RunningTask {
            attempt: assigned.attempt,
            fate: ResultFate::Reported,
            is_suspended: false,
            asked_back: None,
            timeout_ms: assigned.timeout_ms,
            deadline: (timeout_us > 0).then(|| Time(self.now.0.saturating_add(timeout_us))),
            requirements: assigned.requirements.clone(),
        };
        effects.push(Effect::Execute(Execution {
            task,
            attempt: assigned.attempt,
            kind: assigned.kind,
            payload: std::mem::take(&mut assigned.payload),
            inputs: assigned.inputs.clone(),
            part: assigned.part,
            inline_result: assigned.inline_result,
            user_priority: assigned.priority.user.saturating_neg(),
        }));
        self.deadlines.extend(running.deadline.map(|deadline| (deadline, task)));
        self.take_resources(&running.requirements);
        self.running.insert(task, running);
    }

    /// Removes a task of this attempt from the threads, and frees its slot and resources.
    pub(super) fn take_off(&mut self, task: TaskId, attempt: Attempt) -> Option<RunningTask> {
        if self.running.get(&task).is_none_or(|running| running.attempt != attempt) {
            return None;
        }
        let running = self.running.remove(&task)?;
        self.suspended -= usize::from(running.is_suspended);
        if let Some(deadline) = running.deadline {
            self.deadlines.remove(&(deadline, task));
        }
        self.give_resources_back(&running.requirements);
        Some(running)
    }

    pub(super) fn on_executed(
        &mut self,
        task: TaskId,
        attempt: Attempt,
        run_us: u64,
        outcome: Outcome,
        effects: &mut WorkerEffects,
    ) {
        let Some(running) = self.take_off(task, attempt) else { return };
        // The run time of a task that was told to stop says nothing about others.
        if matches!(running.fate, ResultFate::Reported) {
            self.hand_out_budget.measure(run_us);
        }
        match running.fate {
            ResultFate::Reported => self.on_result(task, run_us, outcome, effects),
            ResultFate::Dropped { inputs } => {
                self.release_inputs(&inputs, effects);
                self.drop_result(task, attempt, outcome, effects);
            }
            ResultFate::Abandoned => {
                if let Outcome::Stored { nbytes, .. } = outcome {
                    self.on_written(task, ValueInfo { attempt, nbytes }, effects);
                }
                self.end_stale(task, effects);
            }
        }
    }

    fn on_result(&mut self, task: TaskId, run_us: u64, outcome: Outcome, effects: &mut WorkerEffects) {
        let Some(assigned) = self.assignments.remove(&task) else { return };
        self.release_inputs(&assigned.inputs, effects);
        let attempt = assigned.attempt;
        match outcome {
            Outcome::Stored { nbytes, inline } => {
                let inline = inline.filter(|_| assigned.inline_result);
                let finished = FromWorker::Finished { task, attempt, nbytes, run_us, inline };
                // While this worker has other work, a late report keeps nobody waiting.
                let may_be_late = assigned.may_be_told_late && self.is_busy();
                effects.push(if may_be_late {
                    Effect::ToSchedulerSoon(finished)
                } else {
                    Effect::ToScheduler(finished)
                });
                self.take_in(task, ValueInfo { attempt, nbytes }, false, effects);
            }
            Outcome::Failed { name, cause } => {
                let failure = TaskFailure { task, name, node: Some(self.config.node), cause };
                effects.push(WorkerMessage::failed(task, attempt, failure));
                self.withdrawn.push(task);
                self.report_copy(task, effects);
            }
        }
    }

    /// Handles the end of a cancelled execution.
    fn drop_result(&mut self, task: TaskId, attempt: Attempt, outcome: Outcome, effects: &mut WorkerEffects) {
        let Outcome::Stored { nbytes, .. } = outcome else { return self.free_if_doomed(task, effects) };
        let value = ValueInfo { attempt, nbytes };
        if let Some(output) = self.memory.get_mut(&task) {
            output.value = value;
        } else {
            let missing = self.missing.get(&task);
            let is_needed = missing.is_some_and(|missing| missing.users > 0);
            let is_acquired = missing.is_some_and(|missing| missing.is_acquired);
            self.take_in(task, value, !is_needed, effects);
            if is_needed && !is_acquired {
                self.tell_of_copy(task, effects);
            }
        }
        self.free_if_doomed(task, effects);
    }

    /// Handles a task that has given up its slot.
    pub(super) fn on_suspended(&mut self, task: TaskId, attempt: Attempt, effects: &mut WorkerEffects) {
        let running = self.running.get_mut(&task).filter(|it| it.attempt == attempt && !it.is_suspended);
        let Some(running) = running else { return };
        running.is_suspended = true;
        self.suspended += 1;
        self.tell_if_suspended(task, effects);
    }

    /// Tells the scheduler if an assigned task is suspended.
    pub(super) fn tell_if_suspended(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        if self.running.get(&task).is_some_and(|it| it.is_suspended && matches!(it.fate, ResultFate::Reported))
            && let Some(assigned) = self.assignments.get(&task)
        {
            effects.push(Effect::ToScheduler(FromWorker::Suspended { task, attempt: assigned.attempt }));
        }
    }

    /// Gives a task its slot again, whether or not one is free.
    pub(super) fn on_resumed(&mut self, task: TaskId, attempt: Attempt, effects: &mut WorkerEffects) {
        let running = self.running.get_mut(&task).filter(|it| it.attempt == attempt && it.is_suspended);
        let Some(running) = running else { return };
        running.is_suspended = false;
        self.suspended -= 1;
        if matches!(running.fate, ResultFate::Reported)
            && let Some(assigned) = self.assignments.get(&task)
        {
            effects.push(Effect::ToScheduler(FromWorker::Resumed { task, attempt: assigned.attempt }));
        }
    }

    /// Asks for all tasks back that have not begun, in order.
    pub(super) fn take_all_back(&self, effects: &mut WorkerEffects) {
        if !self.may_not_have_begun() {
            return;
        }
        let mut handed_out: Vec<_> = self.running.iter().map(|(task, running)| (*task, running.attempt)).collect();
        handed_out.sort_unstable();
        effects.extend(handed_out.into_iter().map(|(task, attempt)| Effect::TakeBack { task, attempt }));
    }

    /// Handles the threads' answer whether a task had begun. A task that had not begun is treated by its current fate.
    pub(super) fn on_taken_back(
        &mut self,
        task: TaskId,
        attempt: Attempt,
        execution: Option<Execution>,
        effects: &mut WorkerEffects,
    ) {
        let Some(execution) = execution else { return self.on_not_taken_back(task, attempt, effects) };
        let Some(running) = self.take_off(task, attempt) else { return };
        match running.fate {
            ResultFate::Reported => self.on_not_begun(task, running.asked_back, execution, effects),
            ResultFate::Dropped { inputs } => {
                self.release_inputs(&inputs, effects);
                self.free_if_doomed(task, effects);
            }
            ResultFate::Abandoned => self.end_stale(task, effects),
        }
    }

    fn on_not_taken_back(&mut self, task: TaskId, attempt: Attempt, effects: &mut WorkerEffects) {
        let Some(running) = self.running.get_mut(&task).filter(|running| running.attempt == attempt) else { return };
        let asked_back = running.asked_back.take();
        if let Some(assigned) = self.assignments.get(&task).filter(|it| Some(it.attempt) == asked_back) {
            let attempt = assigned.attempt;
            effects.push(Effect::ToScheduler(FromWorker::StealAnswer { task, attempt, given: false }));
        }
    }

    /// Handles an assigned task that had not begun. It is given back if the scheduler wants it, dropped if there is no
    /// scheduler, and otherwise ready again.
    fn on_not_begun(
        &mut self,
        task: TaskId,
        asked_back: Option<Attempt>,
        execution: Execution,
        effects: &mut WorkerEffects,
    ) {
        let Some(assigned) = self.assignments.get_mut(&task) else { return };
        let attempt = assigned.attempt;
        if asked_back == Some(attempt) || !self.is_registered {
            self.drop_assignment(task, effects);
            effects.push(Effect::ToScheduler(FromWorker::StealAnswer { task, attempt, given: true }));
            self.report_copy(task, effects);
            return;
        }
        assigned.payload = execution.payload;
        self.make_ready(task);
        // The output may have been fetched meanwhile.
        if let Some(value) = self.memory.get(&task).map(|output| output.value) {
            self.on_written(task, value, effects);
        }
    }
}
